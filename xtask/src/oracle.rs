//! `cargo xtask generate oracle` records what upstream's API server answers to the cases of
//! `tests/kubernetes/api_conformance.rs`.
//!
//! Only this step needs Kubernetes. `tests/kubernetes/api_conformance/README.md` says how to build
//! and start its API server.

use std::process::Command;

use crate::process::{Failure, cargo, run, step, workspace};

pub fn record(rest: &[String]) -> Result<(), Failure> {
    let [kubeconfig] = rest else {
        return Err(Failure::new(
            "usage: cargo xtask generate oracle <kubeconfig of a kube-apiserver without controllers>",
        ));
    };
    let kubeconfig = std::path::absolute(kubeconfig)
        .map_err(|error| Failure::new(format!("{kubeconfig}: {error}")))?;

    step("generating requests");
    run(Command::new("python3")
        .arg(workspace().join("tests/kubernetes/api_conformance/generate.py")))?;
    step("recording answers");
    run(cargo("test")
        .args(["--package", "kontiki", "--test", "e2e", "api_conformance::"])
        .env("KONTIKI_RECORD_FROM", kubeconfig))
}
