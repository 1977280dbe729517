//! Where answers differ from upstream's.

use std::collections::BTreeSet;
use std::fmt;

use similar::{ChangeTag, TextDiff};

use super::answer::is_age;
use super::discovery;
use super::transcript::Transcript;

pub struct Difference {
    /// File and title, as in the list of known differences.
    pub case: String,
    /// The compared lines that only upstream has, after `-`, and that only Kontiki has, after `+`.
    /// With the recorded answer, they determine Kontiki's.
    pub lines: Vec<String>,
    request: String,
    upstream: String,
    ours: String,
}

impl Difference {
    /// Compares two answers to the case `title` of `file`.
    pub fn of(file: &str, title: &str, upstream: &str, ours: &str) -> Option<Self> {
        let comparable = |answer: &str| match file {
            "apiregistration.k8s.io_v1_apiservices" => comparable(&without_availability(answer)),
            "custom_resources" | "discovery" => comparable(&discovery::comparable(answer)),
            _ => comparable(answer),
        };
        let lines = differing_lines(&comparable(upstream), &comparable(ours.trim_end()));

        (!lines.is_empty()).then(|| Self {
            case: format!("{file}: {title}"),
            lines,
            request: String::new(),
            upstream: upstream.to_owned(),
            ours: ours.to_owned(),
        })
    }

    pub fn has_another_code(&self) -> bool {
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

    let pairs = transcript.cases.iter().zip(answers);
    pairs
        .filter_map(|(case, answer)| {
            let difference = Difference::of(&transcript.name, &case.title, &case.answer, answer)?;
            let body = transcript.body(case).unwrap_or_default();
            let request = format!("{} {} {body}", case.method, case.path);
            Some(Difference {
                request,
                ..difference
            })
        })
        .collect()
}

/// Each line has its number in its answer, so that another order is another difference.
fn differing_lines(upstream: &str, ours: &str) -> Vec<String> {
    if upstream == ours {
        return Vec::new();
    }

    let upstream = format!("{upstream}\n");
    let ours = format!("{ours}\n");
    TextDiff::from_lines(upstream.as_str(), ours.as_str())
        .iter_all_changes()
        .filter_map(|change| {
            let (sign, index) = match change.tag() {
                ChangeTag::Equal => return None,
                ChangeTag::Delete => ('-', change.old_index()?),
                ChangeTag::Insert => ('+', change.new_index()?),
            };
            let line = format!("{sign}{} {}", index + 1, change.value());
            Some(line.trim_end().to_owned())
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
            let cells: Vec<String> = row
                .split(" | ")
                .map(|cell| if is_age(cell) { "<age>" } else { cell })
                .map(without_node_ports)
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

/// Masks the random part of a cell such as `80:31350/TCP,53:32068/UDP`.
fn without_node_ports(cell: &str) -> String {
    let masked = |port: &str| {
        let (port, rest) = port.split_once(':')?;
        let (node_port, protocol) = rest.split_once('/')?;
        node_port.parse::<u16>().ok()?;
        Some(format!("{port}:<port>/{protocol}"))
    };
    let ports: Option<Vec<String>> = cell.split(',').map(masked).collect();
    ports.map_or_else(|| cell.to_owned(), |ports| ports.join(","))
}

/// Both servers check in the background whether an APIService is available, so any answer may be
/// the first to tell.
fn without_availability(answer: &str) -> String {
    let tells =
        |line: &str| line.starts_with("status") || line.starts_with("managed by kube-apiserver ");
    let without_cell = |line: &str| {
        let mut cells: Vec<&str> = line.split(" | ").collect();
        if line.starts_with("row: ") && cells.len() > 2 {
            cells[2] = "<available>";
        }
        cells.join(" | ")
    };

    answer
        .lines()
        .filter(|line| !tells(line))
        .map(without_cell)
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
    let line = match line.split_once("ResourceVersion in record (") {
        Some((before, after)) => {
            let after = after.trim_start_matches(|it: char| it.is_ascii_digit());
            format!("{before}ResourceVersion in record (<version>{after}")
        }
        None => line,
    };
    if line.starts_with("  resourceVersion: ") {
        return "  resourceVersion: <version>".to_owned();
    }

    // Other files add and remove ranges meanwhile.
    let line = line.split(" The range of valid").next().unwrap_or_default();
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
