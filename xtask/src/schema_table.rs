//! `cargo xtask generate schema-table` generates `control/schema/src/table.txt`, the schema of all
//! Kubernetes objects.
//!
//! `xtask/schema-table/main.go` reads it from the sources of Kubernetes' Go types, which alone say
//! everything: JSON and protobuf names, which scalars are pointers, and how lists merge. It needs
//! Go, and downloads the sources.

use std::fs;
use std::process::Command;

use crate::process::{Failure, output, step, workspace};

/// Reads the sources and writes the table.
pub fn generate() -> Result<(), Failure> {
    step("reading Kubernetes' Go types");
    let text = output(
        Command::new("go")
            .args(["run", "."])
            .current_dir(workspace().join("xtask/schema-table")),
    )?;
    let path = workspace().join("control/schema/src/table.txt");
    fs::write(&path, &text).map_err(|e| Failure::new(format!("{}: {e}", path.display())))?;
    step(&format!(
        "{}: {} lines",
        path.display(),
        text.lines().count()
    ));
    Ok(())
}
