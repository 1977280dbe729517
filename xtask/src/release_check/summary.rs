//! The table with which `release-check` ends, and its verdict on the whole.

use super::results::{Row, Verdict, cell};
use crate::process::Failure;

/// All that is known about one suite.
pub struct Line<'a> {
    pub suite: &'a str,
    pub row: Option<&'a Row>,
    /// The hash that its sources have.
    pub inputs: Option<u64>,
    /// Why it cannot run on this machine.
    pub obstacle: Option<&'a str>,
}

pub fn table(lines: &[Line], head: Option<&str>) -> String {
    let titles = ["SUITE", "RESULT", "COMMIT", "SEED", "MINUTES", "NOTE"];
    let mut text = format!("\n{}", columns(titles.map(str::to_owned)));
    for line in lines {
        text += &columns([
            line.suite.to_owned(),
            line.result().to_owned(),
            cell(line.row.and_then(|row| row.commit.as_ref())),
            cell(line.row.and_then(|row| row.seed)),
            cell(line.row.and_then(|row| row.minutes)),
            line.notes(head).join("; "),
        ]);
    }

    let passed = lines.iter().filter(|line| line.has_passed()).count();
    let total = lines.len();
    text + &format!("{passed} of {total} suites have passed with these sources\n")
}

/// Fails unless each suite has passed with the sources as they are.
pub fn check(lines: &[Line]) -> Result<(), Failure> {
    let others = lines.iter().filter(|line| !line.has_passed());
    let others: Vec<String> = others
        .map(|line| format!("{} ({})", line.suite, line.result()))
        .collect();

    if others.is_empty() {
        Ok(())
    } else {
        Err(Failure::new(format!("not passed: {}", others.join(", "))))
    }
}

fn columns([suite, result, commit, seed, minutes, note]: [String; 6]) -> String {
    let line = format!("{suite:21} {result:14} {commit:9} {seed:>8} {minutes:>7}  {note}");
    format!("{}\n", line.trim_end())
}

impl Line<'_> {
    fn has_passed(&self) -> bool {
        self.row
            .is_some_and(|row| row.verdict == Verdict::Passed && row.is_of(self.inputs))
    }

    fn result(&self) -> &'static str {
        match self.row {
            None => "never run",
            Some(row) if row.verdict == Verdict::Passed && !self.has_passed() => "passed earlier",
            Some(row) => row.verdict.word(),
        }
    }

    fn notes(&self, head: Option<&str>) -> Vec<String> {
        let mut notes = Vec::new();
        notes.extend(self.obstacle.map(|why| format!("cannot run here: {why}")));
        let Some(row) = self.row else {
            return notes;
        };

        let is_earlier = row.commit.as_deref() != head;
        let note = match (&row.verdict, is_earlier, row.is_of(self.inputs)) {
            (Verdict::CannotRun(reason), ..) => self.obstacle.is_none().then_some(reason.as_str()),
            (_, true, true) => Some("from an earlier commit with the same sources"),
            (_, true, false) => Some("from an earlier commit with other sources"),
            (_, false, false) => Some("the sources have changed since it started"),
            (_, false, true) => None,
        };
        notes.extend(note.map(str::to_owned));
        notes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Judges rows at commit `bbbbbbbb`, where the sources have the hash `b`.
    fn judge(rows: &[&str], obstacle: Option<&str>) -> (String, Result<(), String>) {
        let rows: Vec<Row> = rows.iter().map(|row| Row::parse(row).unwrap()).collect();
        let lines: Vec<Line> = rows
            .iter()
            .map(|row| Line {
                suite: &row.suite,
                row: Some(row),
                inputs: Some(0xb),
                obstacle,
            })
            .collect();

        let verdict = check(&lines).map_err(|failure| failure.to_string());
        (table(&lines, Some("bbbbbbbb")), verdict)
    }

    #[test]
    fn results_of_earlier_commits_are_marked_and_count_only_with_the_same_sources() {
        let (table, verdict) = judge(
            &[
                "ci passed bbbbbbbb 7 26 b",
                "soak passed aaaaaaaa - 36 b",
                "flood passed aaaaaaaa 9 60 a",
            ],
            None,
        );

        let expected = "
SUITE                 RESULT         COMMIT        SEED MINUTES  NOTE
ci                    passed         bbbbbbbb         7      26
soak                  passed         aaaaaaaa         -      36  from an earlier commit with the same sources
flood                 passed earlier aaaaaaaa         9      60  from an earlier commit with other sources
2 of 3 suites have passed with these sources
";
        assert_eq!(table, expected);
        assert_eq!(verdict.unwrap_err(), "not passed: flood (passed earlier)");
    }

    #[test]
    fn only_a_pass_passes_the_check() {
        let verdict = |word| judge(&[&format!("ci {word} bbbbbbbb 7 26 b")], None).1;

        assert_eq!(verdict("passed"), Ok(()));
        for word in ["FAILED", "FLAKY", "cannot-run"] {
            assert_eq!(verdict(word), Err(format!("not passed: ci ({word})")));
        }
    }

    #[test]
    fn a_suite_that_cannot_run_is_listed_with_the_reason() {
        let row = "soak cannot-run bbbbbbbb - - b soak needs root";

        let (recorded, _) = judge(&[row], None);
        assert!(recorded.contains("  soak needs root\n0 of 1"), "{recorded}");

        let (here, _) = judge(&["soak FAILED bbbbbbbb - 3 b"], Some("no root"));
        assert!(here.contains("  cannot run here: no root\n"), "{here}");
    }
}
