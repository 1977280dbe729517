//! Reads and writes the files with requests and upstream's answers.
//!
//! A case is `### title`, the request line, headers, a body in one line, an empty line, and the
//! answer. The body is JSON, or that of an earlier case with a change:
//! `as "create a large one" but /spec/replicas = -1`.

use std::fmt::Write;
use std::path::Path;

use serde_json::Value;

pub struct Case {
    pub title: String,
    pub method: String,
    pub path: String,
    pub headers: Vec<(String, String)>,
    /// The body as written in the file; see [`Transcript::body`].
    body: Option<String>,
    /// What upstream answered; empty if it was never asked.
    pub answer: String,
}

pub struct Transcript {
    /// File name without extension, such as `apps_v1_deployments`.
    pub name: String,
    pub cases: Vec<Case>,
}

impl Transcript {
    pub fn read(path: &Path) -> Self {
        let text = std::fs::read_to_string(path).unwrap();
        let name = path.file_stem().unwrap().to_str().unwrap().to_owned();
        let cases = text
            .split("### ")
            .skip(1)
            .map(|case| parse(&name, case))
            .collect();
        Self { name, cases }
    }

    /// A case without upstream's answer would check nothing.
    pub fn assert_recorded(&self) {
        assert!(!self.cases.is_empty(), "{} has no cases", self.name);
        for Case { title, answer, .. } in &self.cases {
            assert!(
                !answer.is_empty(),
                "{}: {title}: no answer of upstream; see api_conformance/README.md",
                self.name
            );
        }
    }

    /// The file's content with new answers.
    pub fn with_answers(&self, answers: &[String]) -> String {
        let mut text = String::new();
        for (case, answer) in self.cases.iter().zip(answers) {
            let separator = if text.is_empty() { "" } else { "\n" };
            writeln!(
                text,
                "{separator}### {}\n{} {}",
                case.title, case.method, case.path
            )
            .unwrap();
            for (name, value) in &case.headers {
                writeln!(text, "{name}: {value}").unwrap();
            }
            if let Some(body) = &case.body {
                writeln!(text, "{body}").unwrap();
            }
            // What a server does not implement is not an answer.
            let answer = if answer.starts_with("501") {
                &case.answer
            } else {
                answer
            };
            if !answer.is_empty() {
                writeln!(text, "\n{}", answer.trim_end()).unwrap();
            }
        }
        text
    }

    /// The body that a case sends. Placeholders are not replaced yet.
    pub fn body(&self, case: &Case) -> Option<String> {
        let text = case.body.as_ref()?;
        let Some(rest) = text.strip_prefix("as \"") else {
            return Some(text.clone());
        };
        let (title, change) = rest.split_once("\" ").unwrap();
        let original = self
            .cases
            .iter()
            .find(|other| other.title == title)
            .unwrap_or_else(|| panic!("no case {title}"));
        let mut body: Value = serde_json::from_str(&self.body(original).unwrap()).unwrap();
        if let Some(pointer) = change.strip_prefix("without ") {
            assign(&mut body, pointer, None);
        } else {
            let (pointer, value) = change
                .strip_prefix("but ")
                .and_then(|change| change.split_once(" = "))
                .unwrap();
            assign(
                &mut body,
                pointer,
                Some(serde_json::from_str(value).unwrap()),
            );
        }
        Some(body.to_string())
    }
}

fn parse(file: &str, text: &str) -> Case {
    let (request, answer) = text.split_once("\n\n").unwrap_or((text, ""));
    let mut lines = request.lines();
    let title = lines.next().unwrap().to_owned();
    let line = lines
        .next()
        .unwrap_or_else(|| panic!("{file}: {title}: no request line"));
    let (method, path) = line
        .split_once(' ')
        .unwrap_or_else(|| panic!("{file}: {title}: {line}"));
    let mut case = Case {
        title,
        method: method.to_owned(),
        path: path.to_owned(),
        headers: Vec::new(),
        body: None,
        answer: answer.trim_end().to_owned(),
    };
    for line in lines {
        match line
            .split_once(": ")
            .filter(|(name, _)| name.chars().all(|c| c.is_ascii_alphabetic() || c == '-'))
        {
            Some((name, value)) if case.body.is_none() => {
                case.headers.push((name.to_owned(), value.to_owned()))
            }
            _ => {
                let body = case.body.get_or_insert_default();
                *body += if body.is_empty() { "" } else { "\n" };
                *body += line;
            }
        }
    }
    case
}

/// Sets or removes the value at a JSON pointer, whose parent exists.
fn assign(root: &mut Value, pointer: &str, value: Option<Value>) {
    let (parent, key) = pointer.rsplit_once('/').unwrap();
    let key = key.replace("~1", "/").replace("~0", "~");
    match (
        root.pointer_mut(parent)
            .unwrap_or_else(|| panic!("no {parent}")),
        value,
    ) {
        (Value::Object(fields), Some(value)) => drop(fields.insert(key, value)),
        (Value::Object(fields), None) => drop(fields.shift_remove(&key)),
        (Value::Array(items), Some(value)) => items[key.parse::<usize>().unwrap()] = value,
        (Value::Array(items), None) => drop(items.remove(key.parse().unwrap())),
        (other, _) => panic!("{parent} is {other}"),
    }
}
