//! The developer's commands. `cargo xtask demo` and `cargo xtask test` are all a newcomer needs on
//! a bare machine.
//!
//! It has no dependencies, so it compiles in seconds and can report progress while everything else
//! builds.

#![allow(clippy::disallowed_methods, reason = "xtask only does I/O")]
#![allow(unreachable_pub, reason = "a program exports nothing")]

mod aarch64;
mod bench;
mod ci;
mod clients;
mod demo;
mod dev_speed;
mod dist;
#[cfg(test)]
mod documents;
mod drill;
mod emulated;
mod etcd;
mod figures;
#[cfg(test)]
mod first_build;
mod fixtures;
mod former_names;
mod generators;
mod layers;
mod limits;
mod model;
mod neighbours;
mod oracle;
mod passed;
mod pinned;
mod process;
mod programs;
mod progress;
mod release;
mod release_check;
mod rootfs;
mod runner;
mod schema_table;
mod setup;
mod simulate;
mod suite;
mod suite_options;
mod systemd;
mod tally;
mod test;
mod tiers;
mod upgrade;
mod verdict;
mod verify;
mod vm;
mod web_view;

use std::process::ExitCode;

use self::process::Failure;

const USAGE: &str = "\
cargo xtask <command>

  demo           set up what is missing, build, and show a command's way through a three-server cluster
  test           set up what is missing, and run the quick tests; with --all, also the slow ones, the packages, aarch64
                 and vm-test; with other arguments, the tests of either tier whose names contain one of them
  lint           check format, lints, generated files, licences and documentation; with `layers`, only that modules
                 form no cycle
  ci             what CI runs: `lint`, the quick tests, the slow ones that guard credentials and stored data, and the
                 demonstration
  suite          list the long suites; with NAME [--program FILE] [--seed N] [--minutes M], run one
  release-check  run every suite that has not passed with these sources, or those of them that you name, record the
                 results and print them; with --list, print the names
  bench          compare a release build with etcd 3.7 (needs Go) and write a report, run the criterion benchmarks, and
                 show the changes since the last run on this machine; with --compare, --program FILE or --etcd-bin FILE
                 only compare, and pass other arguments to `kontiki bench`; with other arguments, run only `cargo bench`
  figures        measure a release build against etcd and Kubernetes, and rewrite the tables and the chart of README and
                 docs/reference/benchmarks.md (needs Go and micromamba); takes --program FILE, and --reuse
  speed          view [PROGRAM]: measure the web view in Chromium, with 100 and 10,000 pods
                 dev [PROGRAM]: measure the start of `kontiki dev run` and of envtest (needs Go and micromamba)
  generate       limits: rewrite docs/reference/limits.md from the constants in the code
                 schema-table: rewrite control/schema/src/table.txt from Kubernetes' Go types (needs Go)
                 fixtures FORMAT [RELEASE | PROGRAM]: record the data directories of a format for tests/compatibility
                 oracle KUBECONFIG: record the answers of upstream's kube-apiserver for the API's tests
                 screenshot: take README's picture of the web view
  dist           build the release, and pack it as a tarball for install.sh and as a Debian package; with --test, pack a
                 debug build and install it in a Debian; with --target aarch64-unknown-linux-gnu, cross-compile; with
                 --try TARBALL, run a pod with it; with --check-tag TAG, check that TAG names this tree's release
  setup          only install what the build and the tests need
";

/// What runs a command, given the arguments after its name.
type Handler = fn(&[String]) -> Result<(), Failure>;

fn main() -> ExitCode {
    let arguments = former_names::translate(std::env::args().skip(1).collect());

    match select(&arguments).and_then(|(handler, rest)| handler(rest)) {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => {
            eprintln!("xtask: {failure}");
            ExitCode::FAILURE
        }
    }
}

/// Finds the command that the first one or two words name, and returns it with the other words.
fn select(arguments: &[String]) -> Result<(Handler, &[String]), Failure> {
    let words: Vec<&str> = arguments.iter().map(String::as_str).collect();
    let (length, handler): (usize, Handler) = match words[..] {
        _ if asks_for_usage(&words) => (0, help),
        ["demo", ..] => (1, demo::show),
        ["test", ..] => (1, test::command),
        ["lint", "layers", ..] => (2, |_| layers::check()),
        ["lint", ..] => (1, |_| ci::lint()),
        ["ci", ..] => (1, |_| ci::run_all()),
        ["suite", ..] => (1, suite::command),
        ["release-check", ..] => (1, release_check::command),
        ["bench", ..] => (1, bench::run_all),
        ["figures", ..] => (1, figures::command),
        ["speed", "view", ..] => (2, web_view::speed),
        ["speed", "dev", ..] => (2, dev_speed::command),
        ["generate", "limits", ..] => (2, |_| limits::generate()),
        ["generate", "schema-table", ..] => (2, |_| schema_table::generate()),
        ["generate", "fixtures", ..] => (2, fixtures::record),
        ["generate", "oracle", ..] => (2, oracle::record),
        ["generate", "screenshot", ..] => (2, |_| web_view::screenshot()),
        ["dist", ..] => (1, dist::command),
        ["setup", ..] => (1, |_| setup::ensure(setup::ALL)),
        _ => {
            let line = words.join(" ");
            return Err(Failure::new(format!("unknown command {line:?}\n\n{USAGE}")));
        }
    };
    Ok((handler, &arguments[length..]))
}

/// Other commands would ignore `--help`, or see it only after a long build.
fn asks_for_usage(words: &[&str]) -> bool {
    match words {
        [] | ["help", ..] => true,
        // These have their own help, or pass the flag on to a program.
        ["suite" | "bench", ..] => false,
        _ => words.iter().any(|word| ["-h", "--help"].contains(word)),
    }
}

fn help(_: &[String]) -> Result<(), Failure> {
    print!("{USAGE}");
    Ok(())
}

/// Splits a command line at its spaces.
fn words(line: &str) -> Vec<String> {
    line.split_whitespace().map(str::to_owned).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn asking_for_help_starts_no_command() {
        let asks = |line: &str| asks_for_usage(&Vec::from_iter(line.split_whitespace()));

        for line in ["", "-h", "ci -h", "figures --help", "generate limits -h"] {
            assert!(asks(line), "{line}");
        }
        for line in ["ci", "test help", "suite drill --help"] {
            assert!(!asks(line), "{line}");
        }
    }
}
