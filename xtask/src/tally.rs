//! The counts of a suite, such as "490 stories agree", which `release-check` records.
//!
//! A suite is several processes in two languages, so each appends lines to a file that the check
//! names in [`VARIABLE`]. `tests/harness/tally.py` does so for Python.

use std::fs::OpenOptions;
use std::io::Write as _;
use std::process::Command;

use crate::process::{Failure, run_and_read};

pub const VARIABLE: &str = "KONTIKI_TALLY";
/// Of all counts, only this one is often 1.
pub const TESTS_PASS: &str = "tests pass";

/// Does nothing outside `release-check`.
pub fn add(number: usize, what: &str) -> Result<(), Failure> {
    let Some(path) = std::env::var_os(VARIABLE) else {
        return Ok(());
    };

    // One write keeps the line whole while another thread appends too.
    let line = format!("{number} {what}\n");
    let file = OpenOptions::new().append(true).open(&path);
    file.and_then(|mut file| file.write_all(line.as_bytes()))
        .map_err(|error| Failure::new(format!("cannot write {}: {error}", path.display())))
}

/// Runs a command that lasts for a given time, and adds the rounds that `count` finds in each line
/// of its output. Minutes alone say little on a shared machine, and without a round, nothing.
pub fn add_rounds(
    command: &mut Command,
    what: &str,
    count: impl Fn(&str) -> usize,
) -> Result<(), Failure> {
    let mut rounds = 0;
    let outcome = run_and_read(command, |line| rounds += count(line));
    add(rounds, what)?;

    outcome?;
    if rounds == 0 {
        return Err(Failure::new(format!("the run has reported no {what}")));
    }
    Ok(())
}

/// Adds up the lines that have the same words, in the order of their first appearance. Sums of
/// zero are left out.
pub fn total(lines: &str) -> Result<String, Failure> {
    let mut counts: Vec<Count> = Vec::new();
    for line in lines.lines() {
        let count = Count::parse(line)
            .ok_or_else(|| Failure::new(format!("a suite has reported {line:?} as a count")))?;
        match counts.iter_mut().find(|other| other.what == count.what) {
            Some(sum) => sum.number += count.number,
            None => counts.push(count),
        }
    }

    let shown: Vec<String> = counts
        .iter()
        .filter(|count| count.number > 0)
        .map(|count| match (count.number, count.what) {
            (1, TESTS_PASS) => "1 test passes".to_owned(),
            (number, what) => format!("{number} {what}"),
        })
        .collect();
    Ok(shown.join(", "))
}

struct Count<'a> {
    number: u64,
    what: &'a str,
}

impl<'a> Count<'a> {
    fn parse(line: &'a str) -> Option<Self> {
        let (number, what) = line.split_once(' ')?;
        let number = number.parse().ok()?;
        Some(Self { number, what })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_timed_run_passes_only_with_a_round_and_a_good_status() {
        let passes = |script| {
            let count = |line: &str| usize::from(line == "round");
            add_rounds(Command::new("sh").args(["-c", script]), "rounds", count).is_ok()
        };

        assert!(passes("echo start; echo round"));
        assert!(!passes("echo start"));
        assert!(!passes("echo round; false"));
    }

    #[test]
    fn the_counts_of_several_runs_add_up() {
        let lines = "2 tests pass\n0 fail\n0 skip\n3 tests pass\n0 fail\n1 skip\n";

        assert_eq!(total(lines).unwrap(), "5 tests pass, 1 skip");
        assert_eq!(total("1 tests pass").unwrap(), "1 test passes");
        assert_eq!(total("").unwrap(), "");
        assert!(total("some tests").is_err());
    }
}
