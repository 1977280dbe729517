//! `cargo xtask kubeadm-test` moves a cluster of real kubeadm to Kontiki, and out again.
//!
//! The work is done in `tests/kubeadm`, whose script also reads the options.

use std::process::Command;

use crate::process::{Failure, path_with_tools, run, workspace};
use crate::{pinned, programs, setup};

/// `cargo xtask kubeadm-test [PROGRAM] [OPTION…]`
pub fn test(rest: &[String]) -> Result<(), Failure> {
    if !setup::is_root() {
        return Err(Failure::new("kubeadm-test needs root"));
    }
    setup::ensure(setup::KUBEADM)?;

    let tools = [
        pinned::from_conda_forge(pinned::KUBELET, "kubeadm")?,
        pinned::from_conda_forge(pinned::KUBERNETES_SERVER, "kube-apiserver")?,
        pinned::from_conda_forge(pinned::HELM, "helm")?,
        pinned::from_conda_forge(pinned::COREDNS, "coredns")?,
    ];
    let usual = path_with_tools();
    let path = std::env::join_paths(tools.into_iter().chain(std::env::split_paths(&usual)))
        .map_err(|error| Failure::new(error.to_string()))?;

    let mut command = Command::new("python3");
    command.env("PATH", path).arg("-B");
    for (variable, release) in [
        ("KUBERNETES_OLDEST", pinned::KUBERNETES_OLDEST),
        ("KUBERNETES_PREVIOUS", pinned::KUBERNETES_PREVIOUS),
    ] {
        command.env(
            variable,
            pinned::from_conda_forge(release, "kube-apiserver")?,
        );
    }
    command.arg(workspace().join("tests/kubeadm/run.py"));

    let names_a_program = rest.first().is_some_and(|word| !word.starts_with('-'));
    if !names_a_program {
        command.arg(programs::kontiki(programs::build()?)?);
    }
    run(command.args(rest))
}
