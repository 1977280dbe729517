//! Renders an answer as lines that are equal whenever two servers behave alike.
//!
//! An object is shown as its difference to what the client already knew: the body it sent, or the
//! last answer about the same object. So each deviation appears once, and defaults are easy to see.
//! Times, UIDs and other random values are masked.

use std::collections::BTreeMap;
use std::fmt::Write;

use serde_json::{Map, Value};

/// What the client received.
pub struct Response {
    pub code: u16,
    pub warnings: Vec<String>,
    pub body: String,
}

/// `known` is what the client knew about the object.
pub fn render(response: &Response, known: Option<&Value>, shows_managers: bool) -> String {
    let mut text = response.code.to_string();
    for warning in &response.warnings {
        write!(text, "\nwarning: {}", mask(warning)).unwrap();
    }
    if response.body.starts_with(r#"{"type":"#) {
        events(&mut text, &response.body);
        return text;
    }
    let Ok(body) = serde_json::from_str::<Value>(&response.body) else {
        write!(text, "\n{}", mask(response.body.trim_end())).unwrap();
        return text;
    };
    let kind = body["kind"].as_str().unwrap_or_default();
    if kind == "Status" && body.get("status").is_some_and(Value::is_string) {
        status(&mut text, &body);
    } else if kind == "Table" {
        table(&mut text, &body);
    } else if body.get("items").is_some_and(Value::is_array) && !kind.starts_with("APIGroup") {
        list(&mut text, &body);
    } else {
        object(&mut text, &body, known, shows_managers);
    }
    text
}

/// Each event of a watch, and how its object differs from that of the one before.
fn events(text: &mut String, body: &str) {
    let mut previous = None;
    for line in body.lines() {
        let mut event: Value = serde_json::from_str(line).unwrap();
        write!(text, "\nevent: {}", event["type"].as_str().unwrap_or("-")).unwrap();
        object(text, &event["object"], previous.as_ref(), false);
        previous = Some(event["object"].take());
    }
}

fn status(text: &mut String, body: &Value) {
    let message = mask(body["message"].as_str().unwrap_or_default());
    write!(
        text,
        " {}",
        body["reason"]
            .as_str()
            .or(body["status"].as_str())
            .unwrap_or_default()
    )
    .unwrap();
    if !message.is_empty() {
        write!(text, "\nmessage: {message}").unwrap();
    }
    let mut details = body["details"].as_object().cloned().unwrap_or_default();
    let causes = details.remove("causes");
    if details.remove("uid").is_some() {
        details.insert("uid".to_owned(), "<uid>".into());
    }
    if !details.is_empty() {
        write!(
            text,
            "\ndetails: {}",
            mask(&sorted(Value::Object(details)).to_string())
        )
        .unwrap();
    }
    for cause in causes
        .as_ref()
        .and_then(Value::as_array)
        .into_iter()
        .flatten()
    {
        let field = |name: &str| mask(cause[name].as_str().unwrap_or("-"));
        write!(text, "\ncause: {} {}", field("reason"), field("field")).unwrap();
        // Usually the message repeats the causes'.
        if !message.contains(&field("message")) {
            write!(text, ": {}", field("message")).unwrap();
        }
    }
}

fn table(text: &mut String, body: &Value) {
    text.push_str(" Table");
    for column in body["columnDefinitions"].as_array().into_iter().flatten() {
        write!(text, "\ncolumn: {}", sorted(column.clone())).unwrap();
    }
    for row in body["rows"].as_array().into_iter().flatten() {
        let cells: Vec<String> = row["cells"]
            .as_array()
            .into_iter()
            .flatten()
            .map(cell)
            .collect();
        write!(
            text,
            "\nrow: {} | {}",
            cells.join(" | "),
            row["object"]["kind"].as_str().unwrap_or("no object")
        )
        .unwrap();
    }
    pages(text, body);
}

fn cell(value: &Value) -> String {
    let text = value
        .as_str()
        .map_or_else(|| value.to_string(), ToOwned::to_owned);
    if is_age(&text) {
        "<age>".to_owned()
    } else {
        mask(&text)
    }
}

/// Whether a cell is an age, such as `5s` or `6y352d`, which depends on the time of the test.
pub fn is_age(cell: &str) -> bool {
    let is_part = |c: char| c.is_ascii_digit() || "ydhms".contains(c);
    cell.starts_with(|c: char| c.is_ascii_digit())
        && cell.ends_with(|c: char| !c.is_ascii_digit())
        && cell.chars().all(is_part)
}

fn list(text: &mut String, body: &Value) {
    write!(
        text,
        " {} {}",
        body["apiVersion"].as_str().unwrap_or("-"),
        body["kind"].as_str().unwrap_or("-")
    )
    .unwrap();
    for item in body["items"].as_array().into_iter().flatten() {
        // Items of typed lists have no kind.
        let kind = item["kind"]
            .as_str()
            .map(|kind| format!("{kind} "))
            .unwrap_or_default();
        write!(
            text,
            "\nitem: {kind}{}",
            mask(item["metadata"]["name"].as_str().unwrap_or("-"))
        )
        .unwrap();
    }
    pages(text, body);
}

fn pages(text: &mut String, body: &Value) {
    if body["metadata"]["continue"]
        .as_str()
        .is_some_and(|token| !token.is_empty())
    {
        text.push_str("\ncontinues");
    }
    if let Some(count) = body["metadata"].get("remainingItemCount") {
        write!(text, ", {count} remain").unwrap();
    }
    if body["metadata"]["resourceVersion"]
        .as_str()
        .is_none_or(str::is_empty)
    {
        text.push_str("\nno resourceVersion");
    }
}

fn object(text: &mut String, body: &Value, known: Option<&Value>, shows_managers: bool) {
    let after = lines(body);
    let before = known.map(lines).unwrap_or_default();
    for (path, value) in &after {
        if before.get(path) != Some(value) {
            write!(text, "\n{path}: {value}").unwrap();
        }
    }
    for path in before.keys().filter(|path| !after.contains_key(*path)) {
        // A container that is no longer empty has been replaced by its members.
        if !after.keys().any(|other| other.starts_with(path.as_str())) {
            write!(text, "\n{path}: removed").unwrap();
        }
    }
    if shows_managers {
        managers(text, body);
    }
}

fn managers(text: &mut String, body: &Value) {
    for entry in body["metadata"]["managedFields"]
        .as_array()
        .into_iter()
        .flatten()
    {
        let field = |name: &str| entry[name].as_str().unwrap_or("-").to_owned();
        let (manager, operation, version) =
            (field("manager"), field("operation"), field("apiVersion"));
        let fields = sorted(entry["fieldsV1"].clone());
        write!(
            text,
            "\nmanaged by {manager} {operation} {version} {}: {fields}",
            field("subresource")
        )
        .unwrap();
    }
}

/// One entry for each scalar and empty container.
fn lines(value: &Value) -> BTreeMap<String, String> {
    let mut all = BTreeMap::new();
    flatten(value, String::new(), &mut all);
    all
}

fn flatten(value: &Value, path: String, all: &mut BTreeMap<String, String>) {
    let below = |key: &str| {
        if path.is_empty() {
            key.to_owned()
        } else {
            format!("{path}.{key}")
        }
    };
    match value {
        Value::Object(fields) if !fields.is_empty() => {
            for (key, field) in fields.iter().filter(|(key, _)| !is_volatile(&path, key)) {
                flatten(field, below(key), all);
            }
        }
        Value::Array(items) if items.iter().any(Value::is_object) => {
            for (n, item) in items.iter().enumerate() {
                // Lists of discovery are clearer by name.
                let key = item["name"]
                    .as_str()
                    .filter(|_| path == "resources" || path == "groups");
                flatten(
                    item,
                    format!(
                        "{path}[{}]",
                        key.map_or_else(|| n.to_string(), ToOwned::to_owned)
                    ),
                    all,
                );
            }
        }
        _ => drop(all.insert(path.clone(), scalar(&path, value))),
    }
}

/// Every stored object has these, with values that depend on time and chance. A signing request
/// also names the certificate of the test's client.
fn is_volatile(path: &str, key: &str) -> bool {
    matches!(
        (path, key),
        (
            "metadata",
            "uid" | "resourceVersion" | "creationTimestamp" | "managedFields"
        ) | ("spec.extra", "kontiki/lineage")
    )
}

fn scalar(path: &str, value: &Value) -> String {
    let is_port = path.ends_with("odePort") || path.ends_with("NodePort");
    if is_port && value.as_u64().is_some_and(|port| port >= 30000) {
        "<port>".to_owned()
    } else {
        mask(&value.to_string())
    }
}

fn sorted(value: Value) -> Value {
    match value {
        Value::Object(fields) => {
            let fields: BTreeMap<String, Value> = fields
                .into_iter()
                .map(|(key, field)| (key, sorted(field)))
                .collect();
            Value::Object(Map::from_iter(fields))
        }
        Value::Array(items) => Value::Array(items.into_iter().map(sorted).collect()),
        other => other,
    }
}

/// Replaces what differs between two runs.
fn mask(text: &str) -> String {
    let mut masked = String::new();
    let mut word = String::new();
    for c in text.chars() {
        if c.is_ascii_alphanumeric() || matches!(c, '-' | ':' | '.' | '_' | '{' | '}') {
            word.push(c);
        } else {
            masked += &masked_word(&word);
            word.clear();
            masked.push(c);
        }
    }
    masked += &masked_word(&word);
    match masked.split_once("current: ") {
        Some((before, after)) => {
            format!(
                "{before}current: <version>{}",
                after.trim_start_matches(|c: char| c.is_ascii_digit())
            )
        }
        None => masked,
    }
}

fn masked_word(word: &str) -> String {
    let shape: String = word
        .chars()
        .map(|c| if c.is_ascii_digit() { '0' } else { c })
        .collect();
    let parts: Vec<&str> = word.split('-').collect();
    let is_uid = parts.iter().map(|part| part.len()).eq([8, 4, 4, 4, 12])
        && word.chars().all(|c| c == '-' || c.is_ascii_hexdigit())
        && !word.starts_with("1111");
    if is_uid {
        "<uid>".to_owned()
    } else if shape.starts_with("0000-00-00T00:00:00")
        && !word.starts_with("2020")
        && !word.starts_with("0001")
    {
        "<time>".to_owned()
    } else if word.starts_with("eyJ") && word.len() > 100 {
        "<token>".to_owned()
    } else if shape.starts_with("00.00.") && word.starts_with("10.96.") && word != "10.96.0.0" {
        "<cluster IP>".to_owned()
    } else {
        let random = ["gen-", "kube-api-access-"].iter().find_map(|prefix| {
            let end = word.find(prefix)? + prefix.len();
            (word.len() == end + 5).then(|| format!("{}<random>", &word[..end]))
        });
        random.unwrap_or_else(|| word.to_owned())
    }
}
