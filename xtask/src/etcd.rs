//! The etcd that Kontiki is compared with, built from its Go module.
//!
//! No distribution has it yet. Go checks the module and its dependencies against its checksum
//! database.

use std::path::PathBuf;
use std::process::Command;

use crate::pinned::CURRENT_ETCD;
use crate::process::{Failure, cache, create_dir, on_path, run, step, write};

const MODULE: &str = "go.etcd.io/etcd/server/v3";
/// `go install` refuses the module's own program, because its `go.mod` replaces modules.
const MAIN: &str = r#"package main

import (
	"os"

	"go.etcd.io/etcd/server/v3/etcdmain"
)

func main() { etcdmain.Main(os.Args) }
"#;

/// The variable that tells `tests/store/conformance.rs` where it is. Without Go there is none, and
/// those tests skip.
pub fn variable() -> Result<Option<(&'static str, PathBuf)>, Failure> {
    on_path("go")
        .map(|_| Ok(("KONTIKI_ETCD_3_7", ensure()?)))
        .transpose()
}

pub fn ensure() -> Result<PathBuf, Failure> {
    release(CURRENT_ETCD)
}

/// Builds a release of 3.5 or later once per machine, with Go's usual optimisations.
pub fn release(version: &str) -> Result<PathBuf, Failure> {
    let home = cache().join(format!("suites/etcd-{version}"));
    let program = home.join("etcd");
    if program.is_file() {
        return Ok(program);
    }
    if on_path("go").is_none() {
        return Err(Failure::new(
            "building etcd needs Go 1.27; or name a program with --etcd-bin",
        ));
    }

    step(&format!("building etcd {version} (once per machine)"));
    create_dir(&home)?;
    write(&home.join("go.mod"), "module etcd\n")?;
    write(&home.join("main.go"), MAIN)?;

    let go = |words: &[&str]| {
        run(Command::new("go")
            .current_dir(&home)
            .env("CGO_ENABLED", "0")
            .args(words))
    };
    go(&["get", &format!("{MODULE}/etcdmain@v{version}")])?;
    go(&["build", "-trimpath", "-buildvcs=false", "-o", "etcd", "."])?;
    Ok(program)
}
