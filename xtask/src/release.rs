//! Names the releases, and builds the program of one, or of any commit, once per machine for tests
//! of compatibility.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::process::{Failure, cache, cargo, create_dir, output, run, step, workspace};
use crate::{programs, setup};

/// Newest first. A commit cannot name itself, so the commit after a release adds it.
const RELEASES: &[Release] = &[
    // Its program reports 0.6.0-dev.
    Release {
        number: "0.6.0",
        commit: "c634f86e",
    },
    // Its program reports 0.5.0-dev.
    Release {
        number: "0.5.0",
        commit: "3d2a95cc",
    },
    // Its program reports 0.4.0-dev.
    Release {
        number: "0.4.0",
        commit: "3a5767ee",
    },
    // Its program reports 0.2.0.
    Release {
        number: "0.3.0",
        commit: "948e3028",
    },
    Release {
        number: "0.2.0",
        commit: "82fc1aad",
    },
    Release {
        number: "0.1.0",
        commit: "b12b92b8",
    },
];
pub const LATEST: &Release = &RELEASES[0];

pub struct Release {
    pub number: &'static str,
    pub commit: &'static str,
}

/// A program that the user has named.
pub struct Program {
    pub path: PathBuf,
    /// Abbreviated; `None` if it was named as a file.
    pub commit: Option<String>,
}

/// Takes the name of a file, a release's number, or anything that git resolves to a commit.
pub fn resolve(name: &str) -> Result<Program, Failure> {
    if Path::new(name).is_file() {
        let path =
            std::path::absolute(name).map_err(|error| Failure::new(format!("{name}: {error}")))?;
        return Ok(Program { path, commit: None });
    }

    let release = RELEASES.iter().find(|release| release.number == name);
    let name = release.map_or(name, |release| release.commit);

    let mut git = Command::new("git");
    git.current_dir(workspace()).args([
        "rev-parse",
        "--quiet",
        "--verify",
        "--short=8",
        "--end-of-options",
    ]);
    let commit = output(git.arg(format!("{name}^{{commit}}"))).map_err(|_| {
        Failure::new(format!(
            "{name} is no file, release or commit; a shallow clone needs `git fetch --unshallow`"
        ))
    })?;

    let commit = commit.trim().to_owned();
    let path = home(&commit).join("kontiki");
    if !path.is_file() {
        build(&commit, &path)?;
    }
    Ok(Program {
        path,
        commit: Some(commit),
    })
}

/// Where this machine keeps what it has made of a commit.
fn home(commit: &str) -> PathBuf {
    cache().join("releases").join(commit)
}

/// Writes the files of a commit to the directory `source`.
fn extract(commit: &str, source: &Path) -> Result<(), Failure> {
    let archive = source.join("source.tar");
    create_dir(source)?;
    run(Command::new("git")
        .current_dir(workspace())
        .args(["archive", commit, "--output"])
        .arg(&archive))?;
    run(Command::new("tar")
        .current_dir(source)
        .args(["--extract", "--file"])
        .arg(&archive))
}

/// A failed or interrupted build stays, and the next one continues it.
fn build(commit: &str, program: &Path) -> Result<(), Failure> {
    setup::ensure(setup::BUILD)?;
    step(&format!("building {commit} (once per machine)"));

    let source = program.with_file_name("source");
    extract(commit, &source)?;

    // In a shared target directory, cargo would take newer builds for those of these old files.
    let mut build = cargo("build");
    build.current_dir(&source).args([
        "--locked",
        "--package=kontiki",
        "--bin=kontiki",
        "--target-dir=target",
    ]);
    build
        .env("KONTIKI_GIT_SHA", commit)
        .env("CARGO_INCREMENTAL", "0")
        .env("CARGO_PROFILE_DEV_DEBUG", "false");
    let built = programs::kontiki(programs::built(&mut build)?)?;

    fs::rename(built, program)
        .and_then(|()| fs::remove_dir_all(source))
        .map_err(|error| Failure::new(format!("cannot keep {}: {error}", program.display())))
}

#[cfg(test)]
mod tests {
    use super::*;

    const VERSION: &str = env!("CARGO_PKG_VERSION");

    fn numbers(version: &str) -> Vec<u64> {
        let parts = version.trim_end_matches("-dev").split('.');
        parts.map(|part| part.parse().unwrap()).collect()
    }

    #[test]
    fn this_tree_is_later_than_the_latest_release() {
        assert!(
            numbers(VERSION) > numbers(LATEST.number),
            "{} is released: raise the version in Cargo.toml",
            LATEST.number
        );
    }

    /// Holds even if nobody has added the release to [`RELEASES`].
    #[test]
    fn only_one_commit_has_the_number_of_a_release() {
        // It prints nothing in a tarball, which has no earlier commit.
        let parent = Command::new("git")
            .current_dir(workspace())
            .args(["--git-dir=.git", "show", "HEAD^:Cargo.toml"])
            .output();
        let manifest = parent.map(|output| output.stdout).unwrap_or_default();

        let line = format!("\nversion = \"{VERSION}\"\n");
        assert!(
            VERSION.ends_with("-dev") || !String::from_utf8_lossy(&manifest).contains(&line),
            "an earlier commit is {VERSION}: see \"Cut a release\" in CONTRIBUTING.md"
        );
    }

    #[test]
    fn the_changelog_has_this_tree_and_every_release() {
        let headings: Vec<&str> = include_str!("../../CHANGELOG.md")
            .lines()
            .filter_map(|line| line.strip_prefix("## "))
            .collect();

        let mut expected = if VERSION.ends_with("-dev") {
            vec!["Unreleased"]
        } else {
            vec![VERSION]
        };
        expected.extend(RELEASES.iter().map(|release| release.number));
        assert_eq!(headings, expected);
    }
}
