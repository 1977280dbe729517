//! Suites that cover both the store and Kubernetes.

mod bench;
mod hostile_clients;
mod python_clients;
