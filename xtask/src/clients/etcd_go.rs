//! Builds `tests/clients/etcd_go` against several releases of etcd's Go client.

use std::path::PathBuf;
use std::process::Command;

use crate::process::{Failure, cache, create_dir, run, step, write};

const MAIN: &str = include_str!("../../../tests/clients/etcd_go/main.go");

const MODULE: &str = "go.etcd.io/etcd/client/v3";
/// Releases of 3.4 are packages of this module, and have no version that Go understands.
const MODULE_OF_3_4: &str = "go.etcd.io/etcd";
const COMMITS_OF_3_4: [(&str, &str); 2] = [
    ("3.4.0", "v0.5.0-alpha.5.0.20190830150955-898bd1351fcf"),
    ("3.4.13", "v0.5.0-alpha.5.0.20200910180754-dd1b699fc489"),
];

const RELEASES: [&str; 8] = [
    "3.4.0", "3.4.13", "3.5.0", "3.5.36", "3.6.0", "3.6.17", "3.7.0", "3.7.5",
];
const SAMPLE: &str = "3.5.0";

/// Returns the variable that names the program of one release.
pub fn sample() -> Result<(&'static str, PathBuf), Failure> {
    Ok(("KONTIKI_ETCD_GO_SAMPLE", build(SAMPLE)?))
}

/// Returns the variable that lists the programs of all releases, as `PATH` does.
pub fn all() -> Result<(&'static str, PathBuf), Failure> {
    let programs = RELEASES
        .into_iter()
        .map(build)
        .collect::<Result<Vec<_>, _>>()?;
    let list = std::env::join_paths(programs)
        .map_err(|error| Failure::new(format!("the cache's path: {error}")))?;
    Ok(("KONTIKI_ETCD_GO", list.into()))
}

fn build(release: &str) -> Result<PathBuf, Failure> {
    step(&format!("building with etcd's Go client {release}"));
    let home = cache().join(format!("suites/etcd-go-{release}"));
    let go = |words: &[&str]| {
        run(Command::new("go")
            .current_dir(&home)
            .env("CGO_ENABLED", "0")
            .args(words))
    };

    let (requirement, source) = match COMMITS_OF_3_4.iter().find(|(name, _)| *name == release) {
        Some((_, commit)) => (
            format!("{MODULE_OF_3_4} {commit}"),
            MAIN.replace("client/v3", "clientv3"),
        ),
        None => (format!("{MODULE} v{release}"), MAIN.to_owned()),
    };
    create_dir(&home)?;
    write(&home.join("main.go"), &source)?;
    if !home.join("go.mod").is_file() {
        write(
            &home.join("go.mod"),
            &format!("module client\n\nrequire {requirement}\n"),
        )?;
    }

    // Skipping optimisation shortens the build.
    let flags = [
        "-mod=mod",
        "-trimpath",
        "-buildvcs=false",
        "-gcflags=all=-N -l -dwarf=false",
    ];
    go(&[&["build", "-o", "client"], &flags[..], &["."]].concat())?;
    if release == SAMPLE {
        go(&[&["vet"], &flags[..], &["."]].concat())?;
    }
    Ok(home.join("client"))
}
