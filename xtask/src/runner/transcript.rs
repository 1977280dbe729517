//! Splits the output of a test program by test, and decides how each one ended.
//!
//! With one thread, Rust's test harness prints `test NAME ... ` when a test starts, then whatever
//! the test prints, then `ok`, `FAILED` or `ignored`. It has no way to skip at run time, so such a
//! test prints `skipped: REASON` and returns. A helper that cannot return for its test panics with
//! [`MISSING_TOOL`] instead.

use std::time::Duration;

use crate::verdict::Verdict;

/// The tests' harness writes it, followed by the tool's name.
const MISSING_TOOL: &str = "missing tool: ";

pub struct Transcript<'a> {
    /// The names are in the order of the harness, which is that of its listing.
    names: &'a [&'a str],
    text: String,
    started: Vec<Start>,
}

struct Start {
    /// Where `test NAME ... ` starts and ends in the text.
    heading: (usize, usize),
    at: Duration,
}

impl<'a> Transcript<'a> {
    pub fn new(names: &'a [&'a str]) -> Self {
        Self {
            names,
            text: String::new(),
            started: Vec::new(),
        }
    }

    pub fn append(&mut self, output: &str, now: Duration) {
        if output.is_empty() {
            return;
        }

        self.text.push_str(output);
        while let Some(name) = self.names.get(self.started.len()) {
            let from = self.started.last().map_or(0, |start| start.heading.1);
            let find = |heading: String| {
                self.text[from..]
                    .find(&heading)
                    .map(|at| (from + at, from + at + heading.len()))
            };
            let heading = find(format!("test {name} ... "))
                .or_else(|| find(format!("test {name} - should panic ... ")));
            let Some(heading) = heading else { return };
            self.started.push(Start { heading, at: now });
        }
    }

    /// When the test that is running now has started.
    pub fn last_start(&self) -> Duration {
        self.started.last().map_or(Duration::ZERO, |start| start.at)
    }

    /// Verdict and duration of the tests that have started, or else of the first. `failure` says
    /// why the process failed.
    pub fn verdicts(&self, failure: Option<String>, now: Duration) -> Vec<(Verdict, Duration)> {
        if self.started.is_empty() {
            let why = failure.as_deref().unwrap_or("the test did not start");
            return vec![(Verdict::Failed(format!("{}{why}", self.text)), now)];
        }

        let mut verdicts = Vec::new();
        let mut is_explained = failure.is_none();
        for (index, start) in self.started.iter().enumerate() {
            let next = self.started.get(index + 1);
            let output =
                &self.text[start.heading.1..next.map_or(self.text.len(), |next| next.heading.0)];
            let has_failed = failure.is_some() && output.contains("FAILED\n");
            is_explained |= has_failed;
            // Blame the last test if the summary is missing, or no failed test explains the exit.
            let ended_the_process =
                next.is_none() && !(is_explained && output.contains("\ntest result: "));

            let verdict = if ended_the_process {
                Verdict::Failed(format!(
                    "{output}{}",
                    failure.as_deref().unwrap_or("the test ended its process")
                ))
            } else if has_failed {
                match output
                    .lines()
                    .find_map(|line| line.strip_prefix(MISSING_TOOL))
                {
                    Some(tool) => Verdict::Skipped(format!("{tool} is not installed")),
                    None => Verdict::Failed(output.to_owned()),
                }
            } else {
                skip_reason(output).map_or(Verdict::Passed, |reason| {
                    Verdict::Skipped(reason.to_owned())
                })
            };
            verdicts.push((verdict, next.map_or(now, |next| next.at) - start.at));
        }
        verdicts
    }
}

fn skip_reason(output: &str) -> Option<&str> {
    let ignored = output
        .lines()
        .next()
        .filter(|line| *line == "ignored" || line.starts_with("ignored, "));
    ignored.or_else(|| {
        output
            .lines()
            .find_map(|line| line.strip_prefix("skipped: "))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Feeds one line a second, and compares `VERDICT SECONDS` of the tests `a`, `b` and `c`.
    #[track_caller]
    fn check(output: &str, failure: Option<&str>, expected: &[&str]) {
        let mut transcript = Transcript::new(&["a", "b", "c"]);
        let mut now = Duration::ZERO;
        for line in output.split_inclusive('\n') {
            now += Duration::from_secs(1);
            transcript.append(line, now);
        }
        let describe = |(verdict, time): (Verdict, Duration)| match verdict {
            Verdict::Passed => format!("passed {}", time.as_secs()),
            Verdict::Skipped(reason) => format!("skipped {}: {reason}", time.as_secs()),
            Verdict::Failed(why) => {
                format!("failed {}: {}", time.as_secs(), why.lines().next().unwrap())
            }
            Verdict::Unchanged => unreachable!("no test program says so"),
        };
        let verdicts = transcript.verdicts(failure.map(str::to_owned), now);
        assert_eq!(Vec::from_iter(verdicts.into_iter().map(describe)), expected);
    }

    #[test]
    fn skips_are_told_from_passes() {
        let output = "test a ... skipped: no SCTP\nok\ntest b ... ignored\ntest c - should panic ... ok\ntest result: ok.";
        check(
            output,
            None,
            &["skipped 2: no SCTP", "skipped 1: ignored", "passed 1"],
        );
    }

    #[test]
    fn a_test_that_panics_for_lack_of_a_tool_is_skipped() {
        let output =
            "test a ... panicked at a.rs:\nmissing tool: etcd\nFAILED\ntest result: FAILED.";

        check(
            output,
            Some("exit status: 101"),
            &["skipped 3: etcd is not installed"],
        );
    }

    #[test]
    fn a_failure_is_that_of_its_test_alone() {
        let output = "test a ... ok\ntest b ... 1 != 2\nFAILED\ntest c ... ok\nfailures:\n    b\ntest result: FAILED. 2";
        check(
            output,
            Some("exit status: 101"),
            &["passed 1", "failed 2: 1 != 2", "passed 3"],
        );
    }

    #[test]
    fn the_running_test_fails_with_its_process() {
        check(
            "test a ... ok\ntest b ... ",
            Some("timed out"),
            &["passed 1", "failed 0: timed out"],
        );
        check(
            "test a ... FAILED\ntest b ... ",
            Some("signal: 6"),
            &["failed 1: FAILED", "failed 0: signal: 6"],
        );
        check(
            "test a ... ",
            None,
            &["failed 0: the test ended its process"],
        );
    }

    #[test]
    fn a_process_that_fails_after_its_tests_fails_the_last() {
        check(
            "test a ... ok\ntest result: ok.",
            Some("signal: 11"),
            &["failed 1: ok"],
        );
    }
}
