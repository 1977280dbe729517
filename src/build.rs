//! Tells the program which commit it is built from; see `version.rs`.
//!
//! Only this package knows, so that a new commit recompiles no other library. `KONTIKI_GIT_SHA` replaces
//! git's answer. If it is empty, the program names no commit, and a new one recompiles nothing.

#![allow(clippy::disallowed_methods, reason = "a build script does I/O")]

use std::env;
use std::path::Path;
use std::process::Command;

/// Fixed, since git's own abbreviation differs between clones.
const COMMIT_DIGITS: usize = 8;

fn main() {
    println!("cargo::rerun-if-env-changed=KONTIKI_GIT_SHA");
    let commit = env::var("KONTIKI_GIT_SHA").ok().or_else(head);

    let suffix = match commit.as_deref() {
        None | Some("") => String::new(),
        Some(commit) => format!("+{commit:.COMMIT_DIGITS$}"),
    };
    println!("cargo::rustc-env=KONTIKI_VERSION_SUFFIX={suffix}");
}

fn head() -> Option<String> {
    let commit = rev_parse(&["--verify", "HEAD"])?;
    let branch = rev_parse(&["--symbolic-full-name", "HEAD"])?;

    // A packed branch has no file until its next commit.
    let branch = git_path(&branch).or_else(|| git_path("refs/heads"));
    let watched = [git_path("HEAD"), branch, git_path("reftable")];
    for path in watched.into_iter().flatten() {
        println!("cargo::rerun-if-changed={path}");
    }
    Some(commit)
}

/// `None` if it does not exist: cargo would take it for changed in every build.
fn git_path(name: &str) -> Option<String> {
    rev_parse(&["--git-path", name]).filter(|path| Path::new(path).exists())
}

fn rev_parse(arguments: &[&str]) -> Option<String> {
    // Without `--git-dir`, git would find any repository in which a tarball was unpacked.
    let mut git = Command::new("git");
    git.args(["--git-dir=../.git", "rev-parse"]).args(arguments);

    let output = git.output().ok().filter(|output| output.status.success())?;
    Some(String::from_utf8(output.stdout).ok()?.trim().to_owned())
}
