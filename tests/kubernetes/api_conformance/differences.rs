//! Where answers differ from upstream's, and the list of those that are known.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::{self, Write};
use std::path::{Path, PathBuf};

use super::answer::is_age;
use super::discovery;
use super::transcript::Transcript;

pub struct Difference {
    /// File and title, as in the list of known differences.
    pub case: String,
    request: String,
    upstream: String,
    ours: String,
}

impl Difference {
    fn has_another_code(&self) -> bool {
        // An answer begins with its code.
        self.upstream.split_whitespace().next() != self.ours.split_whitespace().next()
    }
}

pub fn between(transcript: &Transcript, answers: &[String]) -> Vec<Difference> {
    assert_eq!(
        answers.len(),
        transcript.cases.len(),
        "answers to {}",
        transcript.name
    );
    let recorded = transcript.cases.iter().zip(answers);
    let comparable = |answer: &str| match transcript.name.as_str() {
        "apiregistration.k8s.io_v1_apiservices" => comparable(&without_availability(answer)),
        "custom_resources" | "discovery" => comparable(&discovery::comparable(answer)),
        _ => comparable(answer),
    };
    let pairs =
        recorded.filter(|(case, answer)| comparable(&case.answer) != comparable(answer.trim_end()));
    pairs
        .map(|(case, answer)| Difference {
            case: format!("{}: {}", transcript.name, case.title),
            request: format!(
                "{} {} {}",
                case.method,
                case.path,
                transcript.body(case).unwrap_or_default()
            ),
            upstream: case.answer.clone(),
            ours: answer.clone(),
        })
        .collect()
}

/// Leaves out where Kontiki differs on purpose:
/// - It describes columns in its own words.
/// - It warns of kinds that it only stores.
/// - It explains forbidden changes of pods by field, and shows invalid objects as JSON of the API,
///   not as Go structs.
/// - It has its own parser of expressions, and its own storage.
fn comparable(answer: &str) -> String {
    let mut lines = Vec::new();
    let mut is_diff = false;
    // Lines with a bar show where an expression is wrong.
    for line in answer.lines().filter(|line| !line.starts_with(" | ")) {
        if line.starts_with("item: ") && line.ends_with(" <uid>") {
            // A random name has a random place in its list.
            lines.insert(1, "<uid>".to_owned());
        } else if let Some(column) = line.strip_prefix("column: ") {
            let mut column: serde_json::Value = serde_json::from_str(column).unwrap_or_default();
            column["description"] = serde_json::Value::Null;
            lines.push(column.to_string());
        } else if let Some(row) = line.strip_prefix("row: ") {
            // Some recorded rows have the ages of that day.
            let cells: Vec<&str> = row
                .split(" | ")
                .map(|cell| if is_age(cell) { "<age>" } else { cell })
                .collect();
            lines.push(cells.join(" | "));
        } else if line.contains("pod updates may not change fields other than") {
            is_diff = true;
            lines.push(line.to_owned());
        } else {
            is_diff &= !line.starts_with("details: ");
            if line.contains(" has no effect yet: ") {
                // The reason of an error follows the last warning.
                let reason = line.rsplit('"').next().unwrap_or_default();
                lines
                    .last_mut()
                    .expect("the code comes first")
                    .push_str(reason);
            } else if !is_diff {
                lines.push(comparable_line(line));
            }
        }
    }
    // Managers are ordered by the second in which they wrote.
    let managers = lines
        .iter()
        .position(|line| line.starts_with("managed by "))
        .unwrap_or(lines.len());
    lines[managers..].sort_unstable();
    lines.join("\n")
}

/// Both servers check in the background whether an APIService is available, so any answer may be
/// the first to tell.
fn without_availability(answer: &str) -> String {
    let tells =
        |line: &str| line.starts_with("status") || line.starts_with("managed by kube-apiserver ");
    answer
        .lines()
        .filter(|line| !tells(line))
        .collect::<Vec<_>>()
        .join("\n")
}

fn comparable_line(line: &str) -> String {
    let line = line.replace(" in scheme \"pkg/runtime/scheme.go:111\"", "");
    let line = match line
        .split_once("StorageError: ")
        .zip(line.split_once("AdditionalErrorMsg: "))
    {
        Some(((before, _), (_, after))) => format!("{before}{after}"),
        None => line,
    };
    let line = line.split("Syntax error: ").next().unwrap_or_default();
    let line = line.split("valueUnstructured{").next().unwrap_or_default();
    let mut parts = line.split("value: ");
    let mut shown = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let is_object = ["{", "[{", "null"]
            .iter()
            .any(|start| part.starts_with(start));
        shown += "value: ";
        shown += if is_object { after_object(part) } else { part };
    }
    shown
}

/// What follows the JSON at the start of `text`, which may be cut off.
fn after_object(text: &str) -> &str {
    let mut values = serde_json::Deserializer::from_str(text).into_iter::<serde::de::IgnoredAny>();
    match values.next() {
        Some(Ok(_)) => &text[values.byte_offset()..],
        _ => text.split_once('…').map_or(text, |(_, rest)| rest),
    }
}

impl fmt::Display for Difference {
    /// Lines with `-` are upstream's, those with `+` are ours.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "### {}\n{}", self.case, self.request.trim_end())?;
        let (upstream, ours): (BTreeSet<&str>, BTreeSet<&str>) =
            (self.upstream.lines().collect(), self.ours.lines().collect());
        if upstream == ours {
            writeln!(f, "! the same lines in another order")?;
        }
        self.upstream
            .lines()
            .filter(|line| !ours.contains(line))
            .try_for_each(|line| writeln!(f, "- {line}"))?;
        self.ours
            .lines()
            .filter(|line| !upstream.contains(line))
            .try_for_each(|line| writeln!(f, "+ {line}"))?;
        writeln!(f)
    }
}

/// Cases by reason, in a file with a heading for each reason.
pub struct Known {
    path: PathBuf,
    reasons: BTreeMap<String, String>,
}

const NO_REASON: &str = "not looked at yet";

impl Known {
    pub fn read(path: &Path) -> Self {
        let text = std::fs::read_to_string(path).unwrap_or_default();
        let mut reason = NO_REASON;
        let mut reasons = BTreeMap::new();
        for line in text.lines().filter(|line| !line.is_empty()) {
            match line.strip_prefix("# ") {
                Some(heading) => reason = heading,
                None => drop(reasons.insert(line.to_owned(), reason.to_owned())),
            }
        }
        Self {
            path: path.to_owned(),
            reasons,
        }
    }

    /// `filter` is the part of file names that was asked for.
    pub fn check(&self, found: &[Difference], filter: Option<&str>) {
        let other_codes = found.iter().filter(|it| it.has_another_code());
        let shown: String = other_codes.map(ToString::to_string).collect();
        assert!(
            shown.is_empty(),
            "no list excuses another status code:\n\n{shown}"
        );

        let new: Vec<&Difference> = found
            .iter()
            .filter(|difference| !self.reasons.contains_key(&difference.case))
            .collect();
        let cases: BTreeSet<&str> = found
            .iter()
            .map(|difference| difference.case.as_str())
            .collect();
        let is_asked = |case: &str| {
            case.split(": ")
                .next()
                .is_some_and(|file| file.contains(filter.unwrap_or_default()))
        };
        let gone: Vec<&String> = self
            .reasons
            .keys()
            .filter(|case| is_asked(case) && !cases.contains(case.as_str()))
            .collect();
        let shown: String = new.iter().take(20).map(ToString::to_string).collect();
        assert!(
            new.is_empty() && gone.is_empty(),
            "{} new differences, the first of them:\n\n{shown}\n{} known differences are gone: {gone:#?}\n\
             KONTIKI_UPDATE_DIFFERENCES=1 updates {}",
            new.len(),
            gone.len(),
            self.path.display()
        );
    }

    pub fn rewrite(&self, found: &[Difference]) {
        let mut by_reason: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
        for Difference { case, .. } in found {
            by_reason
                .entry(self.reasons.get(case).map_or(NO_REASON, String::as_str))
                .or_default()
                .push(case);
        }
        let mut text = String::new();
        for (reason, cases) in by_reason {
            writeln!(text, "# {reason}\n{}\n", cases.join("\n")).unwrap();
        }
        std::fs::write(&self.path, text).unwrap();
    }
}
