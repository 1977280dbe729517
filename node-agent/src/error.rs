//! Why the agent cannot start or go on.

use std::io;

use crate::runtime::RuntimeError;

#[derive(Debug, thiserror::Error)]
pub enum AgentError {
    #[error("{what}")]
    Config { what: String },
    #[error("{what}: {source}")]
    Io { what: String, source: io::Error },
    #[error("cannot start the runtime: {0}")]
    Runtime(#[from] RuntimeError),
    #[error("cannot create the API client: {0}")]
    Client(#[source] Box<kube::Error>),
    /// What the agent has derived from its Node no longer holds. The caller starts it again.
    #[error("{why}")]
    Outdated { why: String },
}
