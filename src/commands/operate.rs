//! Commands that change a cluster or a machine.
pub mod image;
pub mod import;
pub mod kubeconfig;
pub mod member;
pub mod recover;
pub mod reset;
pub mod rotate;
pub mod snapshot;
pub mod token;
pub mod undo;
pub mod upgrade;
pub mod volume;
