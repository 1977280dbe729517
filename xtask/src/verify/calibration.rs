//! `cargo xtask suite calibrate` runs `kontiki bench verify` on unchanged releases of etcd. It must
//! find each known bug within ten minutes, and must not find it in ten minutes of a release with
//! the fix.
//!
//! The bugs are from the track record in etcd's `tests/robustness/README.md`.

use std::collections::BTreeMap;
use std::io::{BufRead as _, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Mutex;
use std::time::Instant;

use crate::etcd;
use crate::process::{Failure, run, step};
use crate::suite_options::Options;

const USAGE: &str = "usage: cargo xtask suite calibrate [--program FILE] [BUG…]";
const TIME_LIMIT_S: u64 = 600;
/// A run mostly waits for its faults.
const RUNS_AT_ONCE: usize = 3;
/// A run with fewer rounds is too short to show that a bug is gone.
const ROUNDS_MIN: usize = 5;

/// A member that has applied an entry twice, or never, shows as any of these.
const INCONSISTENCY: &[&str] = &[
    "divergence",
    "lost-write",
    "wrong-response",
    "wrong-revision",
    "stale-read",
];

#[rustfmt::skip]
const BUGS: &[Bug] = &[
    bug("13766", "3.5.2", "3.5.4", "--faults=kill --workloads=writes --members=3", INCONSISTENCY),
    bug("14370", "3.5.4", "3.5.5", "--faults=stall,kill --workloads=general --members=1", INCONSISTENCY),
    bug("14685", "3.5.5", "3.5.7", "--faults=defragment,kill --workloads=general", INCONSISTENCY),
    bug("15220", "3.5.7", "3.5.12", "", &["early-progress"]),
    bug("15271", "3.5.7", "3.5.12", "--faults=lag --workloads=writes", &["repeated-events"]),
    bug("17529", "3.5.12", "3.5.15", "", &["skipped-events"]),
    bug("18089", "3.5.15", "3.5.21", "", &["skipped-compact-revision"]),
    bug("18667", "3.5.23", "3.7.4", "", &["aborted-read"]),
    bug("20221", "3.5.21", "3.5.23", "", &["backward-progress"]),
    bug("20221", "3.5.21", "3.5.23", "", &["events-before-start"]),
];

struct Bug {
    /// Its number in etcd's repository.
    number: &'static str,
    broken: Run,
    fixed: Run,
    /// Any of them shows the bug.
    anomalies: &'static [&'static str],
}

/// Bugs that need the same run share it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Run {
    release: &'static str,
    flags: &'static str,
}

const fn bug(
    number: &'static str,
    broken: &'static str,
    fixed: &'static str,
    flags: &'static str,
    anomalies: &'static [&'static str],
) -> Bug {
    Bug {
        number,
        broken: Run {
            release: broken,
            flags,
        },
        fixed: Run {
            release: fixed,
            flags,
        },
        anomalies,
    }
}

/// What one run has reported.
#[derive(Default)]
struct Seen {
    rounds: usize,
    /// Each anomaly, with the second at which it was first reported.
    anomalies: BTreeMap<String, u64>,
}

pub fn command(options: &Options) -> Result<(), Failure> {
    let bugs = select(&options.own)?;
    let program = super::program(options)?;

    let mut runs = BTreeMap::new();
    for run in bugs.iter().flat_map(|bug| [bug.broken, bug.fixed]) {
        runs.insert(run, etcd::release(run.release)?);
    }
    let seen = run_all(&program, runs, &bugs)?;

    println!("| Bug | Flags | Release | Found | Release with the fix | Found |");
    println!("|---|---|---|---|---|---|");
    let mut has_passed = true;
    for bug in bugs {
        let (broken, fixed) = (&seen[&bug.broken], &seen[&bug.fixed]);
        println!(
            "| {} | {} | {} | {} | {} | {} |",
            bug.number,
            bug.broken.flags,
            bug.broken.release,
            broken.describe(bug),
            bug.fixed.release,
            fixed.describe(bug),
        );
        let is_found = broken.first(bug).is_some();
        crate::tally::add(usize::from(is_found), "bugs are found")?;
        has_passed &= is_found;
        has_passed &= fixed.first(bug).is_none() && fixed.rounds >= ROUNDS_MIN;
    }

    if !has_passed {
        return Err(Failure::new("a bug was missed, or not shown to be gone"));
    }
    Ok(())
}

fn select(numbers: &[String]) -> Result<Vec<&'static Bug>, Failure> {
    let is_known = |number: &&String| BUGS.iter().any(|bug| bug.number == *number);
    if let Some(unknown) = numbers.iter().find(|number| !is_known(number)) {
        return Err(Failure::new(format!("unknown bug {unknown:?}\n{USAGE}")));
    }

    let is_chosen = |bug: &&Bug| numbers.is_empty() || numbers.iter().any(|it| it == bug.number);
    Ok(BUGS.iter().filter(is_chosen).collect())
}

fn run_all(
    program: &Path,
    runs: BTreeMap<Run, PathBuf>,
    bugs: &[&Bug],
) -> Result<BTreeMap<Run, Seen>, Failure> {
    let waiting = Mutex::new(runs);
    let next = || waiting.lock().expect("no run panics").pop_first();
    let work = || {
        std::iter::from_fn(next)
            .map(|(run, etcd)| Ok((run, run.observe(program, &etcd, bugs)?)))
            .collect::<Vec<_>>()
    };

    std::thread::scope(|scope| {
        let workers: Vec<_> = (0..RUNS_AT_ONCE).map(|_| scope.spawn(work)).collect();
        let results = workers.into_iter().map(|worker| worker.join());
        results.flat_map(|it| it.expect("no run panics")).collect()
    })
}

impl Run {
    /// Runs until the time limit, or until it has shown all that the bugs need of it.
    fn observe(self, program: &Path, etcd: &Path, bugs: &[&Bug]) -> Result<Seen, Failure> {
        step(&format!("verifying etcd {} {}", self.release, self.flags));
        let failed = |error: std::io::Error| Failure::new(format!("cannot run verify: {error}"));
        let mut verify = Command::new("timeout")
            .arg(TIME_LIMIT_S.to_string())
            .arg(program)
            .args([
                "bench",
                "verify",
                "--duration=1h",
                "--etcd-only",
                "--etcd-bin",
            ])
            .arg(etcd)
            .args(self.flags.split_whitespace())
            .stdout(Stdio::piped())
            .spawn()
            .map_err(failed)?;

        let start = Instant::now();
        let mut seen = Seen::default();
        let mut is_stopping = false;
        for line in BufReader::new(verify.stdout.take().expect("stdout is a pipe")).lines() {
            let line = line.map_err(failed)?;
            println!("{}: {line}", self.release);
            seen.add(&line, start.elapsed().as_secs());

            let is_served =
                |bug: &&Bug| bug.fixed != self && (bug.broken != self || seen.first(bug).is_some());
            if !is_stopping && bugs.iter().all(is_served) {
                run(Command::new("kill").arg(verify.id().to_string()))?;
                is_stopping = true;
            }
        }

        // Every run is interrupted, so its status says nothing.
        verify.wait().map_err(failed)?;
        Ok(seen)
    }
}

impl Seen {
    /// Reads a line like `etcd, seed 7 (writes, 3 members; kill): lost-write, divergence`.
    fn add(&mut self, line: &str, second: u64) {
        let round = line.strip_prefix("etcd, seed ");
        let Some((_, anomalies)) = round.and_then(|rest| rest.rsplit_once("): ")) else {
            return;
        };

        self.rounds += 1;
        for anomaly in anomalies.split(", ") {
            self.anomalies.entry(anomaly.to_owned()).or_insert(second);
        }
    }

    fn first(&self, bug: &Bug) -> Option<(u64, &'static str)> {
        let when = |anomaly: &&'static str| Some((*self.anomalies.get(*anomaly)?, *anomaly));
        bug.anomalies.iter().filter_map(when).min()
    }

    fn describe(&self, bug: &Bug) -> String {
        match self.first(bug) {
            Some((second, anomaly)) => format!("`{anomaly}` after {second} s"),
            None => format!("not in {} rounds", self.rounds),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bug_is_found_at_the_first_round_with_one_of_its_anomalies() {
        let bug = bug("1", "3.5.0", "3.5.1", "", &["divergence", "lost-write"]);
        let mut seen = Seen::default();

        seen.add("seed 7", 0);
        seen.add("etcd, seed 7 (writes, 1 member; kill): no violation", 20);
        seen.add(
            "etcd, seed 8 (writes, 3 members; kill, lag): early-progress",
            40,
        );
        assert_eq!(seen.describe(&bug), "not in 2 rounds");

        seen.add(
            "etcd, seed 9 (writes, 3 members; kill): stale-read, lost-write",
            60,
        );
        seen.add(
            "etcd, seed 10 (writes, 3 members; kill): divergence, lost-write",
            80,
        );
        assert_eq!(seen.describe(&bug), "`lost-write` after 60 s");
    }
}
