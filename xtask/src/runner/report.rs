//! Prints how tests ended: each as it ends, and then the slowest, the skipped, the failed and the
//! counts.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::path::Path;
use std::time::{Duration, Instant};

use super::Test;
use crate::process::{Failure, is_ci};
use crate::tiers::{Mark, Marks};
use crate::verdict::Verdict;
use crate::{passed, tally, tiers};

const SLOWEST_SHOWN: usize = 10;
/// Faster tests that pass are only counted.
const WORTH_A_LINE: Duration = Duration::from_millis(500);

pub struct Outcome {
    pub title: String,
    pub verdict: Verdict,
    pub time: Duration,
}

impl Outcome {
    pub fn print(&self) {
        let line = format!("{:5.1} s {}", self.time.as_secs_f64(), self.title);
        match &self.verdict {
            Verdict::Passed if self.time < WORTH_A_LINE => {}
            Verdict::Passed => eprintln!("    passed  {line}"),
            Verdict::Unchanged => eprintln!(
                "    left out {}: it has passed with these inputs",
                self.title
            ),
            Verdict::Skipped(reason) => eprintln!("    skipped {line}: {reason}"),
            Verdict::Failed(output) => eprintln!("{output}\n    FAILED  {line}"),
        }
    }
}

/// The start of the first panic, for readers who have only the end of the log.
fn panic_in(output: &str) -> String {
    const LINES: usize = 4;
    const COLUMNS: usize = 400;

    let lines = output
        .lines()
        .skip_while(|line| !line.contains(" panicked at "));
    lines
        .take(LINES)
        .map(|line| format!("    {line:.COLUMNS$}\n"))
        .collect::<String>()
}

#[derive(Default)]
pub struct Report {
    outcomes: Vec<Outcome>,
    /// The marks of the tests, by title. A check that counts as a test has none.
    marks: BTreeMap<String, Marks>,
}

struct Summary {
    text: String,
    passed: usize,
    failed: usize,
    skipped: usize,
}

impl Report {
    /// An empty report that knows the marks of these tests.
    pub fn of(tests: &[Test]) -> Self {
        let marks = tests
            .iter()
            .map(|test| (test.title.clone(), test.marks.clone()));
        Self {
            outcomes: Vec::new(),
            marks: marks.collect(),
        }
    }

    pub fn extend(&mut self, outcomes: Vec<Outcome>) {
        self.outcomes.extend(outcomes);
    }

    /// Runs a check that counts as one test.
    pub fn run(&mut self, title: &str, check: impl FnOnce() -> Result<Verdict, Failure>) {
        let start = Instant::now();
        let verdict = check().unwrap_or_else(|failure| Verdict::Failed(failure.to_string()));
        let outcome = Outcome {
            title: title.to_owned(),
            verdict,
            time: start.elapsed(),
        };
        outcome.print();
        self.outcomes.push(outcome);
    }

    /// Whether all tests with such marks have run and passed.
    pub fn have_passed(&self, is_meant: impl Fn(&Marks) -> bool) -> bool {
        self.outcomes
            .iter()
            .filter(|outcome| self.marks.get(&outcome.title).is_some_and(&is_meant))
            .all(|outcome| outcome.verdict == Verdict::Passed)
    }

    /// Prints the summary, and fails if a test has.
    pub fn close(self) -> Result<(), Failure> {
        let summary = self.summary(is_ci());
        print!("{}", summary.text);
        tally::add(summary.passed, tally::TESTS_PASS)?;
        tally::add(summary.failed, "fail")?;
        tally::add(summary.skipped, "are skipped")?;

        if summary.failed == 0 {
            Ok(())
        } else {
            Err(Failure::new("tests failed"))
        }
    }

    fn summary(mut self, is_ci: bool) -> Summary {
        self.outcomes.sort_by_key(|outcome| Reverse(outcome.time));
        let mut text = "The slowest tests:\n".to_owned();
        for Outcome { title, time, .. } in self.outcomes.iter().take(SLOWEST_SHOWN) {
            text += &format!("    {:5.1} s {title}\n", time.as_secs_f64());
        }

        // No single kernel runs every test of the node agent. Those that name the virtual machine
        // cannot skip there.
        let vm = self
            .outcomes
            .iter()
            .find(|outcome| outcome.title == tiers::VM_TEST);
        let vm_has_passed =
            vm.is_some_and(|vm| matches!(vm.verdict, Verdict::Passed | Verdict::Unchanged));
        let is_unified = Path::new("/sys/fs/cgroup/cgroup.controllers").exists();
        let may_skip = |title: &str, reason: &str| {
            let marks = self.marks.get(title).cloned().unwrap_or_default();
            let runs_in_vm = vm_has_passed || marks.has(Mark::LeftToVm);
            !is_ci
                || (runs_in_vm && reason.contains(tiers::VM_TEST))
                || marks.lacks_cgroup_v1(reason, is_unified)
        };

        let mut left_out = Vec::new();
        let mut skipped = Vec::new();
        let mut failed = Vec::new();
        for Outcome { title, verdict, .. } in &self.outcomes {
            match verdict {
                Verdict::Passed => {}
                Verdict::Unchanged => left_out.push(title.as_str()),
                Verdict::Skipped(reason) if may_skip(title, reason) => {
                    skipped.push(format!("skipped {title}: {reason}\n"))
                }
                Verdict::Skipped(reason) => {
                    failed.push(format!("FAILED {title}: CI allows no skip: {reason}\n"))
                }
                Verdict::Failed(output) => {
                    failed.push(format!("FAILED {title}\n{}", panic_in(output)))
                }
            }
        }

        if !left_out.is_empty() {
            let titles = left_out.join(", ");
            let records = passed::records();
            text += &format!(
                "Left out, having passed on this machine with the same inputs: {titles}\n"
            );
            text += &format!("To run them, remove {}\n", records.display());
        }

        let passed = self.outcomes.len() - left_out.len() - skipped.len() - failed.len();
        let counts = format!(
            "{passed} passed, {} failed, {} skipped\n",
            failed.len(),
            skipped.len()
        );
        Summary {
            text: text + &skipped.concat() + &failed.concat() + &counts,
            passed,
            failed: failed.len(),
            skipped: skipped.len(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn last_line(is_ci: bool, other: (&str, Verdict), reason: &str) -> String {
        let outcomes = [other, ("b", Verdict::Skipped(reason.to_owned()))];
        let outcomes = outcomes.map(|(title, verdict)| Outcome {
            title: title.to_owned(),
            verdict,
            time: Duration::ZERO,
        });
        let mut report = Report::default();
        report.extend(outcomes.into());
        report
            .summary(is_ci)
            .text
            .lines()
            .last()
            .unwrap()
            .to_owned()
    }

    #[test]
    fn in_ci_a_marked_test_may_skip_only_for_what_the_virtual_machine_has() {
        let failures = |list: &str, reason: &str| {
            let mut report = Report::default();
            report
                .marks
                .insert("a".to_owned(), Marks::parse(list).unwrap());
            report.run("a", || Ok(Verdict::Skipped(reason.to_owned())));
            report.summary(true).failed
        };
        let in_vm = "no SCTP; `cargo xtask suite vm-test` runs this test";

        assert_eq!(failures("left-to-vm", in_vm), 0);
        assert_eq!(failures("left-to-vm", "it needs root"), 1);
        assert_eq!(failures("root", in_vm), 1);
    }

    #[test]
    fn in_ci_any_other_skip_fails_unless_the_virtual_machine_has_run_the_test() {
        let in_vm = "no SCTP; `cargo xtask suite vm-test` runs this test";
        assert_eq!(
            last_line(false, ("a", Verdict::Passed), "no Go"),
            "1 passed, 0 failed, 1 skipped"
        );
        assert_eq!(
            last_line(true, ("a", Verdict::Passed), in_vm),
            "1 passed, 1 failed, 0 skipped"
        );
        assert_eq!(
            last_line(true, (tiers::VM_TEST, Verdict::Passed), "no Go"),
            "1 passed, 1 failed, 0 skipped"
        );
        assert_eq!(
            last_line(true, (tiers::VM_TEST, Verdict::Passed), in_vm),
            "1 passed, 0 failed, 1 skipped"
        );
        assert_eq!(
            last_line(true, (tiers::VM_TEST, Verdict::Unchanged), in_vm),
            "0 passed, 0 failed, 1 skipped"
        );

        let no_vm = (tiers::VM_TEST, Verdict::Skipped("no kernel".to_owned()));
        assert_eq!(
            last_line(true, no_vm, in_vm),
            "0 passed, 2 failed, 0 skipped"
        );
    }
}
