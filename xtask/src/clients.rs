//! `cargo xtask clients`: builds the clients that need Go or Node.js, and runs `tests/kubernetes/clients.rs` with them.

use std::path::Path;
use std::process::Command;

use crate::process::{Failure, cache, create_dir, on_path, run, step, workspace, write};
use crate::{programs, setup};

pub const SUITE: &str = "clients";

/// Programs and their packages. `tests/kubernetes/clients/go/go.mod` has the versions.
const GO_PROGRAMS: [(&str, &str); 4] = [
    ("everyday", "./everyday"),
    ("operator", "./operator"),
    ("helm3", "helm.sh/helm/v3/cmd/helm"),
    ("helm4", "helm.sh/helm/v4/cmd/helm"),
];
const JAVASCRIPT_CLIENT_VERSION: &str = "1.4.0";

/// Runs the tests whose toolchain is installed, and names the others.
pub fn test() -> Result<(), Failure> {
    setup::ensure(setup::ALL)?;
    let home = cache().join("suites/clients");
    create_dir(&home)?;
    let mut arguments = Vec::new();
    if on_path("go").is_some() {
        build_go(&home)?;
    } else {
        step("skipped Helm, client-go and controller-runtime: Go is not installed");
        arguments.push("--skip=go::");
    }
    if on_path("npm").is_some() {
        install_javascript(&home)?;
    } else {
        step("skipped the JavaScript client: Node.js is not installed");
        arguments.push("--skip=javascript::");
    }
    let programs = programs::build()?;
    let suite: Vec<_> = programs.iter().filter(|program| program.name == SUITE).collect();
    let failed = programs::run_all(&suite, 1, &arguments, &[("KONTIKI_CLIENTS", home)]);
    if failed.is_empty() { Ok(()) } else { Err(Failure::new("tests failed: clients")) }
}

fn build_go(home: &Path) -> Result<(), Failure> {
    step("building Helm and the Go clients (about four minutes on two cores the first time)");
    GO_PROGRAMS.iter().try_for_each(|(name, package)| {
        let mut go = Command::new("go");
        // The operator runs in an image without a C library. Skipping optimisation shortens the build.
        go.current_dir(workspace().join("tests/kubernetes/clients/go")).env("CGO_ENABLED", "0");
        go.args(["build", "-trimpath", "-buildvcs=false", "-gcflags=all=-N -l -dwarf=false", "-ldflags=-s -w"]);
        run(go.arg("-o").arg(home.join(name)).arg(package))
    })
}

fn install_javascript(home: &Path) -> Result<(), Failure> {
    let done = home.join(format!("client-node-{JAVASCRIPT_CLIENT_VERSION}"));
    if done.is_file() {
        return Ok(());
    }
    step("installing the JavaScript client (once per machine)");
    let mut npm = Command::new("npm");
    npm.args(["install", "--ignore-scripts", "--no-audit", "--no-fund", "--prefix"]).arg(home);
    run(npm.arg(format!("@kubernetes/client-node@{JAVASCRIPT_CLIENT_VERSION}")))?;
    write(&done, "")
}
