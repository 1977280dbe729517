//! Builds the program, and shows how far the build is.
//!
//! cargo's own bar counts crates, but most of the time goes to RocksDB and to the last few crates. The
//! bar also shows nothing in a log.

use std::collections::BTreeSet;
use std::io::{BufRead as _, BufReader, IsTerminal as _};
use std::process::{ChildStdout, Stdio};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::{Duration, Instant};

use crate::process::{Failure, cargo, cargo_for_debug_build, output};

const TERMINAL_INTERVAL: Duration = Duration::from_secs(1);
const LOG_INTERVAL: Duration = Duration::from_secs(60);
const CLEAR_LINE: &str = "\r\x1b[K";
/// The build script of this package compiles RocksDB.
const STORE: &str = "kontiki-store";

#[derive(Debug, Default)]
struct Progress {
    dependencies: Count,
    own: Count,
    has_rocksdb: bool,
}

#[derive(Debug, Default)]
struct Count {
    built: BTreeSet<String>,
    all: usize,
}

/// Runs `cargo build` for targets of the package `kontiki`.
pub fn build(arguments: &[&str]) -> Result<(), Failure> {
    // `cargo tree` also downloads the crates, with cargo's own progress.
    let tree = [
        "--package=kontiki",
        "--edges=normal,build,dev",
        "--prefix=none",
        "--format={p}",
    ];
    let mut progress = Progress::of(&output(cargo("tree").args(tree))?);

    let mut command = cargo_for_debug_build("build");
    command
        .args(arguments)
        .args(["--quiet", "--message-format=json-render-diagnostics"]);
    let failure = |error| Failure::new(format!("cannot run cargo build: {error}"));
    let mut child = command.stdout(Stdio::piped()).spawn().map_err(failure)?;

    let stdout = child.stdout.take().expect("invariant: the output is piped");
    progress.follow(&lines_of(stdout));

    match child.wait().map_err(failure)? {
        status if status.success() => Ok(()),
        status => Err(Failure::new(format!("cargo build: {status}"))),
    }
}

/// Reads lines on a thread, so that the wait for the next line can time out.
fn lines_of(stdout: ChildStdout) -> mpsc::Receiver<String> {
    let (sender, receiver) = mpsc::channel();
    let mut lines = BufReader::new(stdout).lines().map_while(Result::ok);
    std::thread::spawn(move || lines.try_for_each(|line| sender.send(line)));
    receiver
}

impl Progress {
    /// Counts the packages in the output of `cargo tree`, which has a line for each use of a package.
    /// The line of a package of the workspace has a path.
    fn of(tree: &str) -> Self {
        let packages: BTreeSet<&str> = tree
            .lines()
            .map(|line| line.trim_end_matches(" (*)"))
            .collect();
        let own = packages
            .iter()
            .filter(|package| package.contains(" (/"))
            .count();

        let mut progress = Self::default();
        progress.own.all = own;
        progress.dependencies.all = packages.len() - own;
        progress
    }

    /// Shows the progress at regular intervals, until cargo's messages end.
    fn follow(&mut self, messages: &mpsc::Receiver<String>) {
        let is_terminal = std::io::stderr().is_terminal();
        let interval = if is_terminal {
            TERMINAL_INTERVAL
        } else {
            LOG_INTERVAL
        };
        let start = Instant::now();
        let mut due = start + interval;

        loop {
            match messages.recv_timeout(due.saturating_duration_since(Instant::now())) {
                Ok(message) => self.note(&message),
                Err(RecvTimeoutError::Disconnected) => break,
                Err(RecvTimeoutError::Timeout) => {
                    let line = self.line(start.elapsed());
                    if is_terminal {
                        eprint!("{CLEAR_LINE}{line}");
                    } else {
                        eprintln!("{line}");
                    }
                    due = Instant::now() + interval;
                }
            }
        }
        if is_terminal {
            eprint!("{CLEAR_LINE}");
        }
    }

    /// Reads a line of cargo's JSON.
    fn note(&mut self, message: &str) {
        let id = message
            .split_once("\"package_id\":\"")
            .and_then(|(_, rest)| rest.split('"').next());
        let Some(id) = id else { return };

        if message.contains("\"reason\":\"build-script-executed\"") {
            self.has_rocksdb |= id.contains(STORE);
        } else if message.contains("\"reason\":\"compiler-artifact\"")
            && !message.contains("\"custom-build\"")
        {
            let count = if id.starts_with("path+") {
                &mut self.own
            } else {
                &mut self.dependencies
            };
            count.built.insert(id.to_owned());
        }
    }

    fn line(&self, elapsed: Duration) -> String {
        let of = |count: &Count| format!("{} of {}", count.built.len(), count.all);
        format!(
            "    {}:{:02}  dependencies {}, RocksDB {}, Kontiki's crates {}",
            elapsed.as_secs() / 60,
            elapsed.as_secs() % 60,
            of(&self.dependencies),
            if self.has_rocksdb { "done" } else { "not yet" },
            of(&self.own)
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dependencies_rocksdb_and_our_crates_are_counted_apart() {
        let tree = "kontiki v1.0.0 (/src)\nkontiki-store v1.0.0 (/src/store)\na v1.0.0\nb v1.0.0 (proc-macro)\na v1.0.0 (*)";
        let mut progress = Progress::of(tree);
        let store = "path+file:///src/store#kontiki-store@1.0.0";

        for (reason, id, kind) in [
            ("compiler-artifact", "registry+x#a@1.0.0", "lib"),
            ("compiler-artifact", "registry+x#a@1.0.0", "lib"),
            ("compiler-artifact", store, "custom-build"),
            ("build-script-executed", store, ""),
        ] {
            progress.note(&format!(
                r#"{{"reason":"{reason}","package_id":"{id}","kind":["{kind}"]}}"#
            ));
        }

        assert_eq!(
            progress.line(Duration::from_secs(65)).trim(),
            "1:05  dependencies 1 of 2, RocksDB done, Kontiki's crates 0 of 2"
        );
    }
}
