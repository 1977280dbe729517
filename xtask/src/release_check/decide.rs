//! Decides from a suite's last result whether and how it runs, and what that run has shown.

use super::results::{Row, Verdict};

#[derive(Debug, PartialEq)]
pub enum Next {
    /// The last result is of these inputs, and no further run can change it.
    Keep,
    /// This seed has failed, and has not passed since.
    Replay(u64),
    /// The suite runs, with a new seed if it takes one.
    Run,
}

/// How likely a suite is to fail. The first variant runs first.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Urgency {
    Failed,
    NeverRun,
    Passed,
}

pub fn urgency(last: Option<&Row>) -> Urgency {
    match last.map(|row| &row.verdict) {
        Some(Verdict::Failed | Verdict::Flaky) => Urgency::Failed,
        Some(Verdict::CannotRun(_)) | None => Urgency::NeverRun,
        Some(Verdict::Passed) => Urgency::Passed,
    }
}

pub fn next(last: Option<&Row>, inputs: Option<u64>) -> Next {
    let Some(last) = last else {
        return Next::Run;
    };

    match last.verdict {
        Verdict::Passed | Verdict::Flaky if last.is_of(inputs) => Next::Keep,
        Verdict::Failed | Verdict::Flaky => last.seed.map_or(Next::Run, Next::Replay),
        Verdict::Passed | Verdict::CannotRun(_) => Next::Run,
    }
}

/// Judges a run that [`next`] has asked for.
pub fn verdict(last: Option<&Row>, inputs: Option<u64>, has_passed: bool) -> Verdict {
    let has_failed_unchanged =
        last.is_some_and(|row| row.verdict == Verdict::Failed && row.is_of(inputs));

    match (has_passed, has_failed_unchanged) {
        (false, _) => Verdict::Failed,
        (true, true) => Verdict::Flaky,
        (true, false) => Verdict::Passed,
    }
}

/// Whether a machine that cannot run the suite may say so in the file. It never overwrites what
/// another machine has found.
pub fn records_obstacle(last: Option<&Row>) -> bool {
    urgency(last) == Urgency::NeverRun
}

#[cfg(test)]
mod tests {
    use super::*;

    const SAME: Option<u64> = Some(0xa);
    const CHANGED: Option<u64> = Some(0xb);

    fn row(verdict: &str) -> Option<Row> {
        Some(Row::parse(&format!("flood {verdict} aaaaaaaa 7 60 a")).unwrap())
    }

    #[test]
    fn a_pass_stands_until_the_sources_change() {
        let last = row("passed");

        assert_eq!(next(last.as_ref(), SAME), Next::Keep);
        assert_eq!(next(last.as_ref(), CHANGED), Next::Run);
        assert_eq!(next(last.as_ref(), None), Next::Run);
    }

    #[test]
    fn a_failed_seed_is_replayed_until_it_passes_after_a_change() {
        let last = row("FAILED");

        assert_eq!(next(last.as_ref(), SAME), Next::Replay(7));
        assert_eq!(next(last.as_ref(), CHANGED), Next::Replay(7));
        assert_eq!(verdict(last.as_ref(), CHANGED, false), Verdict::Failed);
        assert_eq!(verdict(last.as_ref(), CHANGED, true), Verdict::Passed);
    }

    #[test]
    fn a_pass_after_a_failure_with_the_same_inputs_is_flaky() {
        assert_eq!(verdict(row("FAILED").as_ref(), SAME, true), Verdict::Flaky);
    }

    #[test]
    fn repetition_does_not_cure_a_flaky_suite() {
        let last = row("FLAKY");

        assert_eq!(next(last.as_ref(), SAME), Next::Keep);
        assert_eq!(next(last.as_ref(), CHANGED), Next::Replay(7));
    }

    #[test]
    fn a_suite_that_could_not_run_is_tried_again_and_is_not_flaky() {
        let last = row("cannot-run");

        assert_eq!(next(last.as_ref(), SAME), Next::Run);
        assert_eq!(verdict(last.as_ref(), SAME, true), Verdict::Passed);
    }

    #[test]
    fn an_obstacle_replaces_no_result() {
        for verdict in ["passed", "FAILED", "FLAKY"] {
            assert!(!records_obstacle(row(verdict).as_ref()), "{verdict}");
        }
        assert!(records_obstacle(None));
    }

    #[test]
    fn likely_failures_run_first() {
        let mut rows = [row("passed"), None, row("FLAKY"), row("FAILED")];

        rows.sort_by_key(|row| urgency(row.as_ref()));
        assert_eq!(rows, [row("FLAKY"), row("FAILED"), None, row("passed")]);
    }
}
