//! `cargo xtask release-check` runs every suite that a release needs, and prints one table.
//!
//! That takes many hours. So a failure does not end the run, and the next run leaves out what has
//! [passed](crate::passed) with the same inputs. Each suite is a command of xtask.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Instant;

use crate::passed::{Check, PROGRAM, TREE};
use crate::process::{Failure, run, step};
use crate::runner::report::Outcome;
use crate::verdict::Verdict;
use crate::{dist, setup};

const USAGE: &str = "usage: cargo xtask release-check [--list | NAME…]";

/// In a command, this word stands for the path of this tree's release build.
const RELEASE: &str = "RELEASE";

/// The suites that find most in the least time come first. CONTRIBUTING.md lists them too.
const SUITES: &[Suite] = &[
    suite("ci", "ci", TREE),
    suite("public-items", "public-items", PROGRAM),
    suite("defaults", "defaults", TREE),
    suite("test", "test --all", TREE),
    suite("upgrade-test", "upgrade-test", PROGRAM),
    suite("clients", "clients", PROGRAM),
    suite("kubelet-test", "kubelet-test", TREE),
    suite("neighbour-test", "neighbour-test", PROGRAM),
    suite("admission-test", "admission-test", PROGRAM),
    suite("plan-test", "plan-test", PROGRAM),
    suite("controller-test", "controller-test", PROGRAM),
    suite("pod-test", "pod-test", PROGRAM),
    suite("program-test", "program-test", PROGRAM),
    suite("add-ons", "add-ons", PROGRAM),
    suite("dist", "dist", PROGRAM),
    suite("systemd-test", "systemd-test RELEASE", PROGRAM),
    suite("containerd-test", "containerd-test RELEASE", PROGRAM),
    suite("kubeadm-test", "kubeadm-test RELEASE --large", PROGRAM),
    suite("s3-test", "s3-test RELEASE", PROGRAM),
    suite("integration", "integration --program RELEASE", PROGRAM),
    suite("conformance", "conformance --program RELEASE", PROGRAM),
    suite(
        "conformance-beyond",
        "conformance --beyond --program RELEASE",
        PROGRAM,
    ),
    suite(
        "conformance-dra",
        "conformance --dra --program RELEASE",
        PROGRAM,
    ),
    suite("aarch64-test", "aarch64-test", PROGRAM),
    suite("drill", "drill", PROGRAM),
    suite(
        "drill-targets",
        "drill --steps death,large-packets-lost,trickle,hung-disk --targets RELEASE",
        PROGRAM,
    ),
    suite("drill-volumes", "drill --volumes --seeds 0..20", PROGRAM),
    suite("soak", "soak --program RELEASE", PROGRAM),
    suite("model-check", "model-check", TREE),
    suite("simulate", "simulate --minutes 60", PROGRAM),
    suite(
        "simulate-controllers",
        "simulate --controllers --minutes 60",
        PROGRAM,
    ),
    suite(
        "simulate-volumes",
        "simulate --volumes --minutes 30",
        PROGRAM,
    ),
    suite("simulate-api", "simulate --api --minutes 30", PROGRAM),
    suite("verify", "verify", PROGRAM),
    suite("calibrate", "calibrate", PROGRAM),
    suite("identity-test", "identity-test", PROGRAM),
    suite("flood", "flood", PROGRAM),
];

struct Suite {
    name: &'static str,
    /// The arguments of xtask.
    command: &'static str,
    sources: &'static [&'static str],
}

const fn suite(
    name: &'static str,
    command: &'static str,
    sources: &'static [&'static str],
) -> Suite {
    Suite {
        name,
        command,
        sources,
    }
}

pub fn command(arguments: &[String]) -> Result<(), Failure> {
    if arguments == ["--list"] {
        SUITES.iter().for_each(|suite| println!("{}", suite.name));
        return Ok(());
    }
    let suites = select(arguments)?;

    // Once a build has replaced the file, the kernel no longer gives its path.
    let xtask = std::env::current_exe()
        .map_err(|error| Failure::new(format!("cannot find xtask: {error}")))?;
    let whole = Check::new("release", TREE);
    let outcomes: Vec<Outcome> = suites.iter().map(|suite| suite.resume(&xtask)).collect();

    print!("{}", table(&outcomes));
    if !whole.is_current() {
        eprintln!("xtask: warning: sources or tools have changed meanwhile; run it again");
    }

    let is_good =
        |outcome: &Outcome| matches!(outcome.verdict, Verdict::Passed | Verdict::Unchanged);
    if outcomes.iter().all(is_good) {
        Ok(())
    } else {
        Err(Failure::new("suites failed"))
    }
}

/// All of them without names.
fn select(names: &[String]) -> Result<Vec<&'static Suite>, Failure> {
    if names.is_empty() {
        return Ok(SUITES.iter().collect());
    }

    let find = |name: &String| {
        let found = SUITES.iter().find(|suite| suite.name == name);
        found.ok_or_else(|| Failure::new(format!("unknown suite {name:?}\n{USAGE}")))
    };
    names.iter().map(find).collect()
}

impl Suite {
    fn resume(&self, xtask: &Path) -> Outcome {
        let start = Instant::now();
        // `test --all` has its own record of `clients`, which stands for fewer of them.
        let check = Check::new(&format!("release-{}", self.name), self.sources);
        let verdict = check.run(|| self.run(xtask).map(|()| Verdict::Passed));

        let outcome = Outcome {
            title: self.name.to_owned(),
            verdict: verdict.unwrap_or_else(|failure| Verdict::Failed(failure.to_string())),
            time: start.elapsed(),
        };
        outcome.print();
        outcome
    }

    fn run(&self, xtask: &Path) -> Result<(), Failure> {
        step(&format!("suite {}: {}", self.name, self.command));

        let mut command = Command::new(xtask);
        for word in self.command.split(' ') {
            match word {
                RELEASE => command.arg(release_build()?),
                word => command.arg(word),
            };
        }
        // A skipped test must not be recorded as a pass.
        run(command.env("CI", "true"))
    }
}

fn release_build() -> Result<PathBuf, Failure> {
    setup::ensure(setup::BUILD)?;
    dist::guided::release()
}

fn table(outcomes: &[Outcome]) -> String {
    let row =
        |name: &str, result: &str, minutes: &str| format!("{name:20}{result:15}{minutes:>7}\n");

    let mut text = format!("\n{}", row("SUITE", "RESULT", "MINUTES"));
    for Outcome {
        title,
        verdict,
        time,
    } in outcomes
    {
        let minutes = format!("{:.1}", time.as_secs_f64() / 60.0);
        text += &match verdict {
            Verdict::Passed => row(title, "passed", &minutes),
            Verdict::Unchanged => row(title, "passed before", "-"),
            Verdict::Skipped(_) | Verdict::Failed(_) => row(title, "FAILED", &minutes),
        };
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn contributing_lists_exactly_the_suites() {
        let page = include_str!("../../CONTRIBUTING.md");
        let listed: Vec<&str> = page
            .lines()
            .skip_while(|line| !line.starts_with("| Suite |"))
            .take_while(|line| !line.is_empty())
            .filter_map(|row| row.split('`').nth(1))
            .collect();

        let names: Vec<&str> = SUITES.iter().map(|suite| suite.name).collect();
        assert_eq!(listed, names);
    }

    /// `test --all` has the whole slow tier, the packages, aarch64 and the virtual machine.
    #[test]
    fn a_release_gets_what_ci_leaves_out() {
        for command in ["test --all", "model-check"] {
            let is_run = SUITES.iter().any(|suite| suite.command == command);
            assert!(is_run, "no suite runs {command}");
        }
    }

    #[test]
    fn each_suite_is_a_command_and_each_test_command_a_suite() {
        let commands: Vec<&str> = crate::USAGE
            .lines()
            .filter_map(|line| line.strip_prefix("  ")?.split(' ').next())
            .collect();
        let called: Vec<&str> = SUITES
            .iter()
            .filter_map(|suite| suite.command.split(' ').next())
            .collect();

        for command in &called {
            assert!(commands.contains(command), "{command} is no command");
        }
        for command in commands.iter().filter(|name| name.ends_with("-test")) {
            let is_in_test_all = *command == crate::tiers::VM_TEST;
            assert!(
                is_in_test_all || called.contains(command),
                "no suite runs {command}"
            );
        }
    }
}
