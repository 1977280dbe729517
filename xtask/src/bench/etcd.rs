//! The etcd that Kontiki is compared with, built from its Go module.
//!
//! No distribution has it yet. Go checks the module and its dependencies against its checksum database.

use std::path::PathBuf;
use std::process::Command;

use crate::pinned::ETCD_FOR_BENCHMARKS;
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

/// Builds it once per machine, with Go's usual optimisations.
pub fn ensure() -> Result<PathBuf, Failure> {
    let home = cache().join(format!("suites/etcd-{ETCD_FOR_BENCHMARKS}"));
    let program = home.join("etcd");
    if program.is_file() {
        return Ok(program);
    }
    if on_path("go").is_none() {
        return Err(Failure::new("building etcd needs Go 1.26; or name a program with --etcd-bin"));
    }
    step(&format!("building etcd {ETCD_FOR_BENCHMARKS} (once per machine)"));
    create_dir(&home)?;
    write(&home.join("go.mod"), "module etcd\n")?;
    write(&home.join("main.go"), MAIN)?;
    let go = |words: &[&str]| run(Command::new("go").current_dir(&home).env("CGO_ENABLED", "0").args(words));
    go(&["get", &format!("{MODULE}/etcdmain@v{ETCD_FOR_BENCHMARKS}")])?;
    go(&["build", "-trimpath", "-buildvcs=false", "-o", "etcd", "."])?;
    Ok(program)
}
