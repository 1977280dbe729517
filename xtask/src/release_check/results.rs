//! The file with the latest result of each suite. It is committed, so that results outlive a
//! machine.

use std::fs::File;
use std::path::Path;

use crate::process::{Failure, read, write};

pub const FILE: &str = "tests/results.txt";

const HEAD: &str = "\
# The latest result of each suite, as `cargo xtask release-check` has written it. README.md explains the columns.
# suite               verdict     commit     seed      minutes  inputs            counts or reason
";
/// What stands for a value that is unknown or does not apply.
pub const NONE: &str = "-";

#[derive(Clone, Debug, PartialEq)]
pub struct Row {
    pub suite: String,
    pub verdict: Verdict,
    pub commit: Option<String>,
    pub seed: Option<u64>,
    pub minutes: Option<u64>,
    /// The hash of the suite's sources.
    pub inputs: Option<u64>,
    /// The total of its [tally](crate::tally), which may be empty.
    pub counts: String,
}

#[derive(Clone, Debug, PartialEq)]
pub enum Verdict {
    Passed,
    Failed,
    /// The suite has failed, and has then passed with the same inputs and seed.
    Flaky,
    /// The machine lacked something, as this reason says.
    CannotRun(String),
}

pub struct Results(Vec<Row>);

impl Results {
    pub fn read(file: &Path) -> Result<Self, Failure> {
        let _lock = lock(file)?;
        Self::parse(&read(file)?)
    }

    /// Replaces the row of one suite. Checks that run side by side keep each other's rows, also in
    /// what `publish` writes.
    pub fn record(
        file: &Path,
        row: Row,
        publish: impl FnOnce(&Self) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        let _lock = lock(file)?;
        let Self(mut rows) = Self::parse(&read(file)?)?;

        rows.retain(|other| other.suite != row.suite);
        rows.push(row);
        rows.sort_by(|one, other| one.suite.cmp(&other.suite));

        let lines: String = rows.iter().map(Row::line).collect();
        write(file, &format!("{HEAD}{lines}"))?;
        publish(&Self(rows))
    }

    pub fn of(&self, suite: &str) -> Option<&Row> {
        self.rows().iter().find(|row| row.suite == suite)
    }

    pub fn rows(&self) -> &[Row] {
        &self.0
    }

    pub(super) fn parse(text: &str) -> Result<Self, Failure> {
        let mut rows = Vec::new();
        for line in text.lines() {
            if !line.starts_with('#') && !line.trim().is_empty() {
                let malformed = || Failure::new(format!("{FILE}: cannot read {line:?}"));
                rows.push(Row::parse(line).ok_or_else(malformed)?);
            }
        }
        Ok(Self(rows))
    }
}

/// The lock lasts until the returned file is dropped.
fn lock(file: &Path) -> Result<File, Failure> {
    let locked = File::open(file).and_then(|open| open.lock().map(|()| open));
    locked.map_err(|error| Failure::new(format!("cannot lock {}: {error}", file.display())))
}

impl Row {
    /// Whether this result is known to be of the sources with this hash.
    pub fn is_of(&self, inputs: Option<u64>) -> bool {
        inputs.is_some() && self.inputs == inputs
    }

    pub fn parse(line: &str) -> Option<Self> {
        let words: Vec<&str> = line.split_whitespace().collect();
        let [suite, verdict, commit, seed, minutes, inputs, rest @ ..] = &words[..] else {
            return None;
        };

        let mut counts = rest.join(" ");
        let verdict = match *verdict {
            "passed" => Verdict::Passed,
            "FAILED" => Verdict::Failed,
            "FLAKY" => Verdict::Flaky,
            "cannot-run" => Verdict::CannotRun(std::mem::take(&mut counts)),
            _ => return None,
        };
        let number = |word: &str, radix| match word {
            NONE => Some(None),
            digits => u64::from_str_radix(digits, radix).ok().map(Some),
        };
        Some(Self {
            suite: (*suite).to_owned(),
            verdict,
            commit: (*commit != NONE).then(|| (*commit).to_owned()),
            seed: number(seed, 10)?,
            minutes: number(minutes, 10)?,
            inputs: number(inputs, 16)?,
            counts,
        })
    }

    /// The counts, or why there are none.
    pub fn remark(&self) -> &str {
        match &self.verdict {
            Verdict::CannotRun(reason) => reason,
            Verdict::Passed | Verdict::Failed | Verdict::Flaky => &self.counts,
        }
    }

    fn line(&self) -> String {
        let line = format!(
            "{:21} {:11} {:10} {:9} {:8} {:17} {}",
            self.suite,
            self.verdict.word(),
            cell(self.commit.as_ref()),
            cell(self.seed),
            cell(self.minutes),
            cell(self.inputs.map(|hash| format!("{hash:016x}"))),
            self.remark(),
        );
        format!("{}\n", line.trim_end())
    }
}

impl Verdict {
    pub fn word(&self) -> &'static str {
        match self {
            Self::Passed => "passed",
            Self::Failed => "FAILED",
            Self::Flaky => "FLAKY",
            Self::CannotRun(_) => "cannot-run",
        }
    }
}

pub fn cell(value: Option<impl ToString>) -> String {
    value.map_or_else(|| NONE.to_owned(), |value| value.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_result_replaces_only_that_of_its_suite_and_is_read_back() {
        let file = std::env::temp_dir().join(format!("xtask-results-{}", std::process::id()));
        write(&file, HEAD).unwrap();
        let rows = [
            "soak FAILED aaaaaaaa - 3 1f",
            "flood FLAKY aaaaaaaa+ 7 60 1f 12 tests pass, 1 fail",
            "defaults cannot-run - - - - defaults needs Go",
            "soak passed bbbbbbbb - 36 2e",
        ]
        .map(|line| Row::parse(line).unwrap());

        for row in &rows {
            Results::record(&file, row.clone(), |_| Ok(())).unwrap();
        }
        let results = Results::read(&file).unwrap();
        std::fs::remove_file(&file).unwrap();

        let [_, flood, defaults, soak] = rows;
        assert_eq!(results.rows(), [defaults, flood, soak]);
    }

    #[test]
    fn a_damaged_row_is_an_error_so_that_no_failure_is_forgotten() {
        let failure = Results::parse("soak FAILED aaaaaaaa").err().unwrap();

        assert_eq!(
            failure.to_string(),
            "tests/results.txt: cannot read \"soak FAILED aaaaaaaa\""
        );
    }
}
