//! Profile-guided optimisation: builds an instrumented release, runs benchmarks on it, and builds
//! again with their profile.

use std::env::consts::ARCH;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use crate::process::{Failure, cargo, entries, output, run, step, target_dir};
use crate::{pinned, programs};

const PROFDATA: &str = "llvm-profdata";
/// Arguments of `kontiki bench`. A member writes its profile only if it gets SIGTERM.
const TRAINING: [&str; 3] = [
    "put:1 put:64 txn get range-1k watch-latency:100 fill leader-term \
     --start --duration=3s --keys=100000 --trials=4",
    "api latency create patch get fan-out",
    "scale deployments",
];

/// Builds the program that is shipped for this machine.
pub fn release() -> Result<PathBuf, Failure> {
    let merger = match profdata() {
        Ok(merger) => merger,
        Err(failure) => {
            eprintln!("xtask: warning: building a slower program, without a profile: {failure}");
            return programs::named_or_release(&[], "dist");
        }
    };

    // The times are those of "Build and tests" in docs/reference/benchmarks.md.
    step("building the release twice (92 CPU minutes, and about 30 more for its dependencies)");
    step("building an instrumented release");
    let instrumented = build("-Cprofile-generate")?;

    let profile = target_dir()?.join("kontiki.profdata");
    let modified = |file: &Path| fs::metadata(file).and_then(|found| found.modified()).ok();
    if modified(&profile) < modified(&instrumented) {
        train(&instrumented, &merger, &profile)?;
    }

    step("building the release with that profile");
    build(&format!("-Cprofile-use={}", profile.display()))
}

fn build(flag: &str) -> Result<PathBuf, Failure> {
    // With a named target, the flag spares build scripts. Unlike RUSTFLAGS, it adds to the others.
    let target = format!("{ARCH}-unknown-linux-gnu");
    let mut command = cargo("build");
    command
        .args(["--release", "--package=kontiki", "--bin=kontiki"])
        .arg(format!("--target={target}"))
        .arg(format!("--config=target.{target}.rustflags=[{flag:?}]"));
    programs::kontiki(programs::built(&mut command)?)
}

fn train(program: &Path, merger: &Path, profile: &Path) -> Result<(), Failure> {
    let raw = profile.with_extension("raw");
    let _ = fs::remove_dir_all(&raw);

    for line in TRAINING {
        step(&format!("training: kontiki bench {line}"));
        run(Command::new(program)
            .arg("bench")
            .args(line.split(' '))
            .env("LLVM_PROFILE_FILE", raw.join("%m.profraw"))
            .stdout(Stdio::null()))?;
    }

    run(Command::new(merger)
        .args(["merge", "--output"])
        .arg(profile)
        .args(entries(&raw)?))
}

/// The tool must be of rustc's LLVM, since the format of raw profiles changes with LLVM.
fn profdata() -> Result<PathBuf, Failure> {
    let libraries = output(Command::new("rustc").arg("--print=target-libdir"))?;
    let of_rustup = Path::new(libraries.trim())
        .with_file_name("bin")
        .join(PROFDATA);
    if of_rustup.is_file() {
        return Ok(of_rustup);
    }

    let versions = output(Command::new("rustc").arg("-vV"))?;
    let major = versions
        .lines()
        .find_map(|line| line.strip_prefix("LLVM version: ")?.split('.').next())
        .ok_or_else(|| Failure::new("rustc names no version of LLVM"))?;
    match pinned::from_conda_forge(&format!("llvm-tools={major}"), PROFDATA) {
        Ok(tools) => Ok(tools.join(PROFDATA)),
        Err(failure) => Err(Failure::new(format!(
            "{failure}; or run `rustup component add llvm-tools`"
        ))),
    }
}
