//! Errors of the runtime. A [`StartError`] concerns one container and ends up in the pod's status.

use std::io;

use kontiki_rules::errno::errno_text;
use serde::{Deserialize, Serialize};

/// The step at which starting a container failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Stage {
    /// The plan is invalid, e.g. an empty argv, a NUL in a string, an unknown name.
    Plan,
    /// The pod has no sandbox, or its shim does not respond.
    Sandbox,
    Cgroup,
    /// Log file and standard streams.
    Stdio,
    /// Overlay, volumes, devices, `/proc`, masks, `pivot_root`.
    Mount,
    /// `clone3`.
    Clone,
    /// Resource limits, user and group ids, capabilities, seccomp.
    Privileges,
    /// The working directory.
    Cwd,
    /// `execve`: the command does not exist or is not executable.
    Exec,
}

/// Why a container did not start. `message` uses runc's wording where tools match on it, e.g.
/// `exec: "x": executable file not found in $PATH`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[error("{message}")]
pub struct StartError {
    pub stage: Stage,
    /// 0 if the cause was not a system call.
    pub errno: i32,
    pub message: String,
}

impl StartError {
    pub(crate) fn new(stage: Stage, message: impl Into<String>) -> Self {
        Self {
            stage,
            errno: 0,
            message: message.into(),
        }
    }

    pub(crate) fn io(stage: Stage, context: impl std::fmt::Display, error: &io::Error) -> Self {
        Self {
            stage,
            errno: error.raw_os_error().unwrap_or(0),
            message: format!("{context}: {}", errno_text(error)),
        }
    }

    /// Whether the container's configuration is at fault. The kubelet reports this as `StartError`
    /// with exit code 128.
    pub fn is_exec(&self) -> bool {
        matches!(self.stage, Stage::Exec | Stage::Cwd)
    }
}

#[derive(Debug, thiserror::Error)]
pub enum RuntimeError {
    #[error("{context}: {source}")]
    Io { context: String, source: io::Error },
    #[error("pod {0} has no sandbox on this node")]
    NoSandbox(String),
    #[error("pod {pod_uid} has no container {name:?}")]
    NoContainer { pod_uid: String, name: String },
    #[error("the pod network is not ready: the node has no podCIDR yet")]
    NetworkNotReady,
    #[error("no free pod address in {0}")]
    NoFreeAddress(String),
    #[error("lost the shim of pod {pod_uid}: {reason}")]
    ShimLost { pod_uid: String, reason: String },
    /// Uses the words of containerd and runc, which users and tools search for.
    #[error(
        "OCI runtime exec failed: exec failed: unable to start container process: {0}: unknown"
    )]
    Exec(StartError),
    #[error("{0}")]
    Refused(String),
    #[error("invalid plan: {0}")]
    InvalidPlan(String),
}

impl RuntimeError {
    pub(crate) fn io(context: impl Into<String>) -> impl FnOnce(io::Error) -> Self {
        let context = context.into();
        move |source| Self::Io { context, source }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn os_errors_are_worded_as_in_runc() {
        assert_eq!(
            errno_text(&io::Error::from_raw_os_error(libc::ENOENT)),
            "no such file or directory"
        );
        assert_eq!(
            errno_text(&io::Error::from_raw_os_error(libc::EACCES)),
            "permission denied"
        );
    }
}
