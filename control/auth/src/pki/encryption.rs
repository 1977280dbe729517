//! The keys for encryption at rest, and their files, in the formats of kube-apiserver.
pub mod configuration;
pub mod key;
pub mod keyring;
