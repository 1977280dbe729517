//! The difference between two objects, as lines of YAML under the keys that lead to them.

use std::time::Duration;

use kontiki_output::{Style, print_styled};
use kontiki_rules::text::escaped;
use serde_json::Value;
use similar::{ChangeTag, TextDiff};

/// Unchanged lines around a change.
const CONTEXT: usize = 2;
/// After this time, the diff is no longer the shortest.
const SEARCH_MAX: Duration = Duration::from_millis(200);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mark {
    Same,
    Removed,
    Added,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Line {
    pub mark: Mark,
    /// The text has no control characters.
    pub text: String,
}

impl Mark {
    pub fn sign(self) -> char {
        match self {
            Self::Same => ' ',
            Self::Removed => '-',
            Self::Added => '+',
        }
    }
}

/// `null` is an object that does not exist.
pub fn lines(before: &Value, after: &Value) -> Vec<Line> {
    let before = yaml(before);
    let after = yaml(after);
    let diff = TextDiff::configure()
        .timeout(SEARCH_MAX)
        .diff_lines(&before, &after);
    let all: Vec<_> = diff
        .iter_all_changes()
        .map(|change| {
            let mark = match change.tag() {
                ChangeTag::Equal => Mark::Same,
                ChangeTag::Delete => Mark::Removed,
                ChangeTag::Insert => Mark::Added,
            };
            Line {
                mark,
                text: escaped(change.value().trim_end_matches('\n')).into_owned(),
            }
        })
        .collect();

    // Backwards, so that each shown line can ask for the nearest line that is less indented.
    let mut shown = Vec::new();
    let mut depth_wanted = 0;
    let mut has_skipped = false;
    for (at, line) in all.iter().enumerate().rev() {
        let near = &all[at.saturating_sub(CONTEXT)..all.len().min(at + CONTEXT + 1)];
        // An empty line of a long text is as deep as the next.
        let depth = if line.text.is_empty() {
            depth_wanted
        } else {
            depth(&line.text)
        };
        if near.iter().any(|line| line.mark != Mark::Same) || depth < depth_wanted {
            if std::mem::take(&mut has_skipped) && !shown.is_empty() {
                shown.push(Line {
                    mark: Mark::Same,
                    text: format!("{:1$}…", "", depth_wanted & !1),
                });
            }
            depth_wanted = depth;
            shown.push(line.clone());
        } else {
            has_skipped = true;
        }
    }

    shown.reverse();
    shown
}

/// The items of a list are deeper than its key, although YAML does not indent them.
fn depth(line: &str) -> usize {
    let rest = line.trim_start_matches(' ');
    line.len() - rest.len() + usize::from(rest.starts_with("- "))
}

fn yaml(object: &Value) -> String {
    if object.as_object().is_none_or(serde_json::Map::is_empty) {
        return String::new();
    }
    let mut sorted = object.clone();
    sorted.sort_all_objects();

    // An empty side of a partial object would differ from the key above the other side's fields.
    let text = kontiki_schema::yaml::to_string(&sorted);
    text.lines()
        .map(|line| {
            line.strip_suffix(" {}")
                .filter(|key| key.ends_with(':'))
                .unwrap_or(line)
                .to_owned()
                + "\n"
        })
        .collect()
}

/// Formats the difference with indentation, for [`print`](fn@print).
pub fn text(before: &Value, after: &Value) -> String {
    let shown = |Line { mark, text }: Line| format!("  {} {text}\n", mark.sign());
    lines(before, after).into_iter().map(shown).collect()
}

/// Prints text with diffs in it, which a terminal shows in colours.
pub fn print(text: impl std::fmt::Display) {
    print_styled(text, |line| match line.get(..4) {
        Some("  - ") => Style::Red,
        Some("  + ") => Style::Green,
        _ => Style::Plain,
    });
}

#[cfg(test)]
mod tests {
    use expect_test::expect;
    use serde_json::json;

    use super::*;

    fn plain(before: &Value, after: &Value) -> String {
        lines(before, after)
            .iter()
            .map(|line| format!("{} {}\n", line.mark.sign(), line.text))
            .collect()
    }

    #[test]
    fn a_change_is_shown_under_its_keys() {
        let object = |image: &str| {
            let container =
                json!({"args": ["a", "b", "c"], "env": [], "image": image, "name": "web"});
            json!({"kind": "Pod", "spec": {"a": 1, "b": 2, "containers": [container], "x": 1, "y": 2, "z": 3}})
        };
        expect![[r#"
              spec:
                …
                containers:
                - args:
                  …
                  - c
                  env: []
            -     image: v1
            +     image: v2
                  name: web
                x: 1
        "#]]
        .assert_eq(&plain(&object("v1"), &object("v2")));
    }

    #[test]
    fn an_empty_line_in_a_text_does_not_hide_its_keys() {
        let object = |last: &str| json!({"data": {"script": format!("a\nb\nc\n\n{last}\n")}});
        let shown = plain(&object("old"), &object("new"));
        assert!(shown.starts_with("  data:\n    script:"), "{shown}");
    }

    #[test]
    fn a_value_cannot_forge_lines_or_command_the_terminal() {
        let shown = plain(
            &json!({"data": {}}),
            &json!({"data": {"a": "\u{1b}[2J\u{202e}", "b": "x\n- y: 1"}}),
        );
        assert!(shown.lines().all(kontiki_rules::text::is_plain), "{shown}");
        assert!(
            shown.lines().skip(1).all(|line| line.starts_with("+  ")),
            "{shown}"
        );
    }
}
