//! `cargo xtask figures` measures a release against etcd and Kubernetes, and writes the figures
//! that README and the manual publish.
//!
//! This file provides the programs. `benches/figures` does the work, and reads the arguments.

use std::process::Command;

use crate::process::{Failure, run, target_dir, workspace};
use crate::{etcd, pinned, programs, setup};

pub fn command(rest: &[String]) -> Result<(), Failure> {
    setup::ensure(setup::PYTHON)?;
    let etcd = etcd::ensure()?;
    let kubernetes = pinned::from_conda_forge(pinned::KUBERNETES_SERVER, "kube-apiserver")?;
    let target = target_dir()?;

    let mut script = Command::new("python3");
    script
        .arg("-B")
        .arg(workspace().join("benches/figures/measure.py"))
        .arg("--etcd")
        .arg(etcd)
        .arg("--kubernetes")
        .arg(kubernetes)
        .arg("--results")
        .arg(target.join("figures"));

    if !rest.iter().any(|word| word.starts_with("--program")) {
        setup::ensure(setup::BUILD)?;
        script
            .arg("--program")
            .arg(programs::named_or_release(&[], "figures")?);
    }

    run(script.args(rest))
}
