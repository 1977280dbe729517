//! `cargo xtask pod-test` runs generated pods under Kontiki and under a kubelet with containerd and
//! runc, and compares what can be seen.
//!
//! The work is done in `tests/pods`, which also reads the arguments.

use std::process::Command;

use crate::process::{Failure, path_with_tools, run, workspace};
use crate::{pinned, programs, setup};

pub fn test(rest: &[String]) -> Result<(), Failure> {
    if !setup::is_root() {
        return Err(Failure::new("pod-test needs root"));
    }
    setup::ensure(setup::TESTS)?;
    setup::ensure(setup::CONTAINERD)?;

    let upstream = [
        pinned::from_conda_forge(pinned::KUBELET, "kubelet")?,
        pinned::from_conda_forge(pinned::KUBERNETES_SERVER, "kube-apiserver")?,
    ];
    let tools = path_with_tools();
    let path = std::env::join_paths(upstream.into_iter().chain(std::env::split_paths(&tools)));

    let mut command = Command::new("python3");
    command
        .arg("-B")
        .arg(workspace().join("tests/pods/compare.py"));
    command.env(
        "PATH",
        path.map_err(|error| Failure::new(error.to_string()))?,
    );
    if !rest
        .iter()
        .any(|argument| argument.starts_with("--program") || argument == "--help")
    {
        command
            .arg("--program")
            .arg(programs::kontiki(programs::build()?)?);
    }
    run(command.args(rest))
}
