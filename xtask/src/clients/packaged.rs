//! Prepares third-party clients for the suites in `tests/`: the test suite that the `etcd-client`
//! crate publishes, and Python clients in a virtual environment.
//!
//! They come from package registries and are built once per machine. Environment variables tell the
//! tests where they are.

use std::path::{Path, PathBuf};
use std::process::Command;

use crate::process::{Failure, cache, create_dir, registry_source, run, step, write};
use crate::programs::built;
use crate::{pinned, setup};

const ETCD_CLIENT_VERSION: &str = "0.21.1";
/// The suite's test programs, and the environment variables through which
/// `tests/store/etcd_client_suite.rs` finds them.
const ETCD_CLIENT_PROGRAMS: [(&str, &str); 2] = [
    ("client", "KONTIKI_ETCD_CLIENT_TESTS"),
    ("namespace", "KONTIKI_ETCD_CLIENT_NAMESPACE_TESTS"),
];

/// Clients of etcd over gRPC and over the JSON gateway, and the one of Kubernetes.
const PYTHON_CLIENTS: [&str; 3] = ["aetcd==1.0.0", "etcd3gw==2.8.0", "kubernetes==37.0.3"];
const PYTHON: &str = "KONTIKI_PYTHON";

const PATRONI: [&str; 2] = [
    "patroni[etcd3,kubernetes]==4.1.6",
    "psycopg2-binary==2.9.13",
];
const POSTGRESQL: &str = "postgresql=17";

/// Builds the suite unless it exists; returns the variables for the tests.
pub fn etcd_client() -> Result<Vec<(&'static str, PathBuf)>, Failure> {
    let home = cache().join(format!("suites/etcd-client-{ETCD_CLIENT_VERSION}"));
    let programs = home.join("bin");
    let variables = ETCD_CLIENT_PROGRAMS.map(|(name, variable)| (variable, programs.join(name)));
    if variables.iter().all(|(_, program)| program.is_file()) {
        return Ok(variables.into());
    }

    setup::ensure(setup::ETCD_CLIENT)?;
    step(&format!(
        "building the test suite of etcd-client {ETCD_CLIENT_VERSION} (once per machine)"
    ));
    let source = home.join("source");
    unpack_crate(
        "etcd-client",
        ETCD_CLIENT_VERSION,
        &home.join("fetch"),
        &source,
    )?;

    let target = home.join("target");
    let mut build = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    build
        .current_dir(&source)
        .args(["test", "--quiet", "--no-run"])
        .env("CARGO_TARGET_DIR", &target);
    for (name, _) in ETCD_CLIENT_PROGRAMS {
        build.args(["--test", name]);
    }
    let tests = built(&mut build)?;

    create_dir(&programs)?;
    for test in tests.iter().filter(|program| program.is_test) {
        copy(&test.path, &programs.join(&test.name))?;
    }
    std::fs::remove_dir_all(&target)
        .map_err(|error| Failure::new(format!("cannot remove {target:?}: {error}")))
        .map(|()| variables.into())
}

/// Copies a published crate to `source`, to build it outside cargo's registry.
fn unpack_crate(name: &str, version: &str, scratch: &Path, source: &Path) -> Result<(), Failure> {
    for dir in [scratch, source] {
        // Remove the remains of a failed attempt.
        let _ = std::fs::remove_dir_all(dir);
    }

    create_dir(&scratch.join("src"))?;
    let manifest = format!(
        "[package]\nname = \"fetch\"\nedition = \"2024\"\n\n[dependencies]\n{name} = \"={version}\"\n\n[workspace]\n"
    );
    write(&scratch.join("Cargo.toml"), &manifest)?;
    write(&scratch.join("src/lib.rs"), "")?;
    let cargo = std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into());
    run(Command::new(cargo)
        .current_dir(scratch)
        .args(["fetch", "--quiet"]))?;

    let package = registry_source(&format!("{name}-{version}"))?;
    run(Command::new("cp")
        .arg("--recursive")
        .arg(package)
        .arg(source))
}

/// Installs the clients unless they exist; returns the variable for the tests.
pub fn python() -> Result<(&'static str, PathBuf), Failure> {
    Ok((
        PYTHON,
        virtual_environment("suites/python", &PYTHON_CLIENTS)?,
    ))
}

/// Installs Patroni and PostgreSQL unless they exist; returns the variables for the tests.
pub fn patroni() -> Result<[(&'static str, PathBuf); 2], Failure> {
    let python = virtual_environment("suites/patroni", &PATRONI)?;
    Ok([
        ("KONTIKI_PATRONI", python),
        (
            "KONTIKI_POSTGRES",
            pinned::from_conda_forge(POSTGRESQL, "postgres")?,
        ),
    ])
}

/// The interpreter of an environment with these packages, in a folder of the cache.
pub fn virtual_environment(folder: &str, packages: &[&str]) -> Result<PathBuf, Failure> {
    let home = cache().join(folder);
    let python = home.join("bin/python");
    // The marker is named after the packages, so another version rebuilds the environment.
    let done = home.join(packages.join("+"));
    if !done.is_file() {
        setup::ensure(setup::PYTHON)?;
        step(&format!(
            "installing {} (once per machine)",
            packages.join(", ")
        ));
        run(Command::new("python3")
            .args(["-m", "venv", "--clear"])
            .arg(&home))?;
        run(Command::new(&python)
            .args([
                "-m",
                "pip",
                "install",
                "--quiet",
                "--disable-pip-version-check",
            ])
            .args(packages))?;
        write(&done, "")?;
    }
    Ok(python)
}

fn copy(from: &Path, to: &Path) -> Result<(), Failure> {
    let copied = std::fs::copy(from, to);
    copied
        .map(drop)
        .map_err(|error| Failure::new(format!("cannot copy {}: {error}", from.display())))
}
