//! The page of the manual that shows the [results](super::results).

use super::results::{Results, Row, Verdict};
use crate::process::{Failure, read, workspace, write};
use crate::suite::Suite;

pub const FILE: &str = "docs/reference/test-results.md";

/// The table ends the page. The text before it is written by hand.
const HEAD: &str =
    "| Suite | What a pass shows | Result | Counts | Commit |\n|---|---|---|---|---|\n";

pub fn update(results: &Results) -> Result<(), Failure> {
    let file = workspace().join(FILE);
    write(&file, &with_table(&read(&file)?, results)?)
}

fn with_table(page: &str, results: &Results) -> Result<String, Failure> {
    let (text, _) = page
        .split_once(HEAD)
        .ok_or_else(|| Failure::new(format!("{FILE} lacks the head of its table")))?;

    let rows: String = super::all()
        .map(|suite| row(suite, results.of(suite.name)))
        .collect();
    Ok(format!("{text}{HEAD}{rows}"))
}

fn row(suite: &Suite, result: Option<&Row>) -> String {
    let verdict = match result.map(|row| &row.verdict) {
        None => "not run",
        Some(Verdict::Passed) => "passed",
        Some(Verdict::Failed) => "**failed**",
        Some(Verdict::Flaky) => "**flaky**",
        Some(Verdict::CannotRun(_)) => "could not run",
    };
    let remark = result.map_or("", Row::remark).replace('|', "\\|");
    let commit = result.and_then(|row| row.commit.as_deref());

    format!(
        "| `{}` | {} | {verdict} | {remark} | {} |\n",
        suite.name,
        with_links_from_here(suite.shows),
        commit.unwrap_or_default()
    )
}

/// The links in the table of suites start from `tests/README.md`.
fn with_links_from_here(markdown: &str) -> String {
    markdown
        .replace("](#", "](README.md#")
        .replace("](", "](../../tests/")
        .replace("](../../tests/../docs/", "](../")
}

#[cfg(test)]
mod tests {
    use super::super::results;
    use super::*;

    #[test]
    fn the_manual_has_the_recorded_results() {
        let results = Results::read(&workspace().join(results::FILE)).unwrap();
        if std::env::var_os("UPDATE_EXPECT").is_some() {
            update(&results).unwrap();
        }

        let page = read(&workspace().join(FILE)).unwrap();
        assert!(
            page == with_table(&page, &results).unwrap(),
            "run `UPDATE_EXPECT=1 cargo xtask test release_check::page`"
        );
    }

    #[test]
    fn only_a_pass_is_shown_as_one() {
        let results = "ci passed aaaaaaaa 7 26 a 9 tests pass
            soak FAILED bbbbbbbb - 3 b
            flood FLAKY bbbbbbbb+ 7 60 b 12 tests pass
            dist cannot-run bbbbbbbb - - b a | b has failed";
        let page = with_table(HEAD, &Results::parse(results).unwrap()).unwrap();

        for (suite, end) in [
            ("`ci`", "| passed | 9 tests pass | aaaaaaaa |"),
            ("`soak`", "| **failed** |  | bbbbbbbb |"),
            ("`flood`", "| **flaky** | 12 tests pass | bbbbbbbb+ |"),
            (
                "`dist`",
                "| could not run | a \\| b has failed | bbbbbbbb |",
            ),
            ("`drill`", "| not run |  |  |"),
        ] {
            let start = format!("| {suite} |");
            let line = page.lines().find(|line| line.starts_with(&start)).unwrap();
            assert!(line.ends_with(end), "{line}");
        }
    }

    #[test]
    fn links_lead_to_the_same_pages() {
        assert_eq!(
            with_links_from_here("[a](#x) [b](pods/b.txt) [c](../docs/guide/c.md#y)"),
            "[a](../../tests/README.md#x) [b](../../tests/pods/b.txt) [c](../guide/c.md#y)"
        );
    }
}
