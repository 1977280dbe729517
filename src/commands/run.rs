//! Commands that run until they are stopped.
pub mod control;
pub mod dev;
mod joining;
pub mod kube_apiserver;
pub mod node_agent;
pub mod proxy;
pub mod server;
pub mod store;
pub mod ui;
pub mod up;
mod welcome;
