//! Shows the table of suites, on a terminal and in `tests/README.md`.

use super::{Length, SUITES, Suite};

const USAGE: &str = "\
cargo xtask suite NAME [--program FILE] [--seed N] [--minutes M] [the suite's own arguments]

  --program FILE  tests this program instead of a build of this tree
  --seed N        starts from this seed; without --minutes, a timed suite runs only that round
  --minutes M     runs for this long

Minutes are for two cores, once everything is built. tests/README.md has more.
";

pub fn for_terminal() -> String {
    let mut text = format!("{USAGE}\n");
    for suite in SUITES {
        let facts = [
            ("minutes", minutes(suite.length)),
            ("needs", needs(suite)),
            ("takes", suite.flags().join(" ")),
        ];
        let facts: Vec<String> = facts
            .iter()
            .filter(|(_, value)| !value.is_empty())
            .map(|(label, value)| format!("{label}: {value}"))
            .collect();

        text += &format!("{:22}{}\n", suite.name, without_links(suite.shows));
        if !facts.is_empty() {
            text += &format!("{:24}{}\n", "", facts.join("; "));
        }
    }
    text
}

fn needs(suite: &Suite) -> String {
    let names: Vec<&str> = suite.needs.iter().map(|need| need.name()).collect();
    names.join(", ")
}

fn minutes(length: Length) -> String {
    match length {
        Length::Unknown => String::new(),
        Length::Measured(minutes) => minutes.to_string(),
        Length::Chosen { usual, release } if usual == release => usual.to_string(),
        Length::Chosen { usual, release } => format!("{usual}, or {release} for a release"),
    }
}

/// Replaces each `[text](target)` by its text.
fn without_links(markdown: &str) -> String {
    let mut text = String::new();
    let mut rest = markdown;
    while let Some((before, link)) = rest.split_once("](") {
        text += &before.replace('[', "");
        rest = link.split_once(')').map_or("", |(_, after)| after);
    }
    text + rest
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::process::{read, workspace, write};

    const HEAD: &str =
        "| Suite | What it shows | Needs | Minutes | Flags |\n|---|---|---|--:|---|\n";

    fn row(suite: &Suite) -> String {
        let flags: Vec<String> = suite.flags().iter().map(|it| format!("`{it}`")).collect();
        format!(
            "| `{}` | {} | {} | {} | {} |\n",
            suite.name,
            suite.shows,
            needs(suite),
            minutes(suite.length),
            flags.join(" ")
        )
    }

    #[test]
    fn the_readme_of_the_tests_has_the_table() {
        let file = workspace().join("tests/README.md");
        let page = read(&file).unwrap();
        let (before, table) = page.split_once(HEAD).unwrap();
        let after = &table[table.find("\n\n").unwrap() + 1..];

        let rows: String = SUITES.iter().map(row).collect();
        let expected = format!("{before}{HEAD}{rows}{after}");
        if std::env::var_os("UPDATE_EXPECT").is_some() {
            write(&file, &expected).unwrap();
        } else {
            assert!(
                page == expected,
                "run `UPDATE_EXPECT=1 cargo xtask test suite::listing`"
            );
        }
    }

    #[test]
    fn a_terminal_gets_only_the_text_of_links() {
        assert_eq!(without_links("[a](x.md) (b) [c](y.md#z)."), "a (b) c.");
    }
}
