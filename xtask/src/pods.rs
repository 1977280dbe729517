//! `cargo xtask pod-test` runs generated pods under Kontiki and under a kubelet with containerd and
//! runc, and compares what can be seen. `cargo xtask program-test` runs real programs in pods, and
//! `cargo xtask add-ons` the add-ons that people install first. `cargo xtask plan-test` compares
//! generated plans with what kubectl and Helm then do, and `cargo xtask controller-test` the
//! controllers with those of Kubernetes. `cargo xtask admission-test` does so for admission.
//!
//! The work is done in the suites' folders in `tests/`, whose scripts also read the arguments.

use std::path::PathBuf;
use std::process::Command;

use crate::process::{Failure, cache, on_path, output, path_with_tools, run, workspace};
use crate::{clients, pinned, programs, setup};

pub fn test(rest: &[String]) -> Result<(), Failure> {
    prepare()?;
    setup::ensure(setup::CONTAINERD)?;

    let upstream = [
        pinned::from_conda_forge(pinned::KUBELET, "kubelet")?,
        pinned::from_conda_forge(pinned::KUBERNETES_SERVER, "kube-apiserver")?,
    ];
    run(&mut script("pods/compare.py", &upstream, rest)?)
}

pub fn test_programs(rest: &[String]) -> Result<(), Failure> {
    prepare()?;

    let mut command = script("pods/programs.py", &[], rest)?;
    run(command.arg("--cache").arg(cache().join("suites/programs")))
}

pub fn test_add_ons(rest: &[String]) -> Result<(), Failure> {
    prepare()?;

    let tools = [
        pinned::from_conda_forge(pinned::HELM, "helm")?,
        pinned::from_conda_forge(pinned::PROMETHEUS, "prometheus")?,
        pinned::from_conda_forge(pinned::TRAEFIK, "traefik")?,
        pinned::from_conda_forge("seaweedfs", "weed")?,
    ];
    let mut command = script("add_ons/run.py", &tools, rest)?;
    run(command.arg("--cache").arg(cache().join("suites/add-ons")))
}

pub fn test_plans(rest: &[String]) -> Result<(), Failure> {
    prepare()?;

    let (_, helms) = clients::prepare()?.variable();
    let mut command = script("plan/compare.py", &[], rest)?;
    run(command.arg("--clients").arg(helms))
}

pub fn test_controllers(rest: &[String]) -> Result<(), Failure> {
    compare_control_planes("controllers/compare.py", rest)
}

pub fn test_admission(rest: &[String]) -> Result<(), Failure> {
    compare_control_planes("admission/compare.py", rest)
}

fn compare_control_planes(name: &str, rest: &[String]) -> Result<(), Failure> {
    setup::ensure(setup::TESTS)?;

    run(&mut script(name, &[control_plane()?], rest)?)
}

/// Builds the Kubernetes that Kontiki follows, and returns the directory of its programs.
fn control_plane() -> Result<PathBuf, Failure> {
    if on_path("go").is_none() {
        return Err(Failure::new(
            "building Kubernetes' control plane needs Go 1.26",
        ));
    }

    let mut build = Command::new("python3");
    build
        .arg("-B")
        .arg(workspace().join("tests/conformance/upstream.py"))
        .arg(cache().join("suites/control-plane"));
    Ok(output(&mut build)?.trim().into())
}

fn prepare() -> Result<(), Failure> {
    if !setup::is_root() {
        return Err(Failure::new("running pods needs root"));
    }
    setup::ensure(setup::TESTS)
}

/// Builds this tree, unless `arguments` name a program. `tools` are directories for its `PATH`.
fn script(name: &str, tools: &[PathBuf], arguments: &[String]) -> Result<Command, Failure> {
    let usual = path_with_tools();
    let path = std::env::join_paths(tools.iter().cloned().chain(std::env::split_paths(&usual)));

    let mut command = Command::new("python3");
    command
        .arg("-B")
        .arg(workspace().join("tests").join(name))
        .args(arguments);
    command.env(
        "PATH",
        path.map_err(|error| Failure::new(error.to_string()))?,
    );

    let needs_no_build =
        |argument: &String| argument.starts_with("--program") || argument == "--help";
    if !arguments.iter().any(needs_no_build) {
        command
            .arg("--program")
            .arg(programs::kontiki(programs::build()?)?);
    }
    Ok(command)
}
