//! Compiles for aarch64 on another machine.
//!
//! `cargo xtask suite aarch64` only checks the node agent, which has all the code that depends on
//! the architecture: tables of system calls, the calls themselves, and their types. The other
//! crates would take minutes, and a cross compiler for RocksDB.

use std::path::{Path, PathBuf};
use std::process::Command;

use crate::process::{
    Failure, cache, cargo, cargo_at, on_path, output, run, step, target_dir, workspace,
};
use crate::runner::report::Report;
use crate::verdict::Verdict;

pub const TARGET: &str = "aarch64-unknown-linux-gnu";
/// Starts the names of Debian's cross compiler and binutils.
pub const TOOL_PREFIX: &str = "aarch64-linux-gnu-";
/// Where that compiler has its headers and libraries.
pub const SYSROOT: &str = "/usr/aarch64-linux-gnu";
const RUST_VERSION: &str = env!("CARGO_PKG_RUST_VERSION");

/// `cargo xtask suite aarch64`
pub fn command() -> Result<(), Failure> {
    let mut report = Report::default();
    report.run("aarch64", check);
    report.close()
}

pub fn check() -> Result<Verdict, Failure> {
    let Some(mut command) = cross_cargo("check")? else {
        return Ok(Verdict::Skipped(library_is_missing()));
    };

    step("checking the node agent for aarch64 (three minutes on two cores the first time)");
    command.args(["--quiet", "--package=kontiki-node-agent"]);
    // Nothing is linked, so the C code of AWS-LC and zstd need not be compiled.
    command
        .env(format!("CC_{TARGET}"), "true")
        .env(format!("AR_{TARGET}"), "true");
    run(&mut command).map(|()| Verdict::Passed)
}

/// `cargo build` for [`TARGET`], with Debian's cross compiler.
pub fn cargo_build() -> Result<Command, Failure> {
    let mut command = cross_cargo("build")?.ok_or_else(|| Failure::new(library_is_missing()))?;
    command
        .env(
            "CARGO_TARGET_AARCH64_UNKNOWN_LINUX_GNU_LINKER",
            format!("{TOOL_PREFIX}gcc"),
        )
        .env(
            format!("BINDGEN_EXTRA_CLANG_ARGS_{TARGET}"),
            format!("--sysroot={SYSROOT}"),
        );
    Ok(command)
}

fn library_is_missing() -> String {
    format!("Rust's library for {TARGET} is missing; install rustup or micromamba")
}

fn cross_cargo(subcommand: &str) -> Result<Option<Command>, Failure> {
    let Some(mut command) = cargo_with_library(subcommand)? else {
        return Ok(None);
    };

    command.args(["--target", TARGET]);
    // Another compiler must not replace what the tests have built.
    command.arg("--target-dir").arg(target_dir()?.join("cross"));
    Ok(Some(command))
}

/// A cargo that has a standard library for [`TARGET`].
fn cargo_with_library(subcommand: &str) -> Result<Option<Command>, Failure> {
    let mut rustc = Command::new("rustc");
    let library =
        output(
            rustc
                .current_dir(workspace())
                .args(["--print=target-libdir", "--target", TARGET]),
        )?;
    if Path::new(library.trim()).is_dir() {
        return Ok(Some(cargo(subcommand)));
    }

    if let Some(toolchain) = toolchain_with_sources() {
        let mut command = cargo_at(toolchain.join("bin/cargo"), subcommand);
        command
            .env("RUSTC", toolchain.join("bin/rustc"))
            .env("RUSTC_BOOTSTRAP", "1")
            .arg("-Zbuild-std");
        // Through rustup's path, the compiler would load rustup's driver, and look for the sources
        // beside that.
        command.env_remove("LD_LIBRARY_PATH");
        return Ok(Some(command));
    }

    if on_path("rustup").is_none() {
        return Ok(None);
    }
    run(Command::new("rustup")
        .current_dir(workspace())
        .args(["target", "add", TARGET]))?;
    Ok(Some(cargo(subcommand)))
}

/// Gets a toolchain from conda-forge. Its mirrors may lack the compiled library that fits this
/// compiler exactly.
fn toolchain_with_sources() -> Option<PathBuf> {
    let home = cache().join(format!("rust-{RUST_VERSION}"));
    if !home.join("lib/rustlib/src").is_dir() {
        let mut download = Command::new(on_path("micromamba")?);
        step(&format!(
            "installing Rust {RUST_VERSION} with its sources (once per machine)"
        ));
        download
            .args([
                "create",
                "--yes",
                "--quiet",
                "--no-deps",
                "--channel=conda-forge",
                "--prefix",
            ])
            .arg(&home);
        let library = format!("rust-std-{}-unknown-linux-gnu", std::env::consts::ARCH);
        run(download.args(
            ["rust", "rust-src", &library].map(|package| format!("{package}={RUST_VERSION}")),
        ))
        .ok()?;
    }
    Some(home)
}
