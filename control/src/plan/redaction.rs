//! Keeps the values of a Secret out of the messages about it.
//!
//! A server's refusal may quote the whole patched object, in JSON or in Go's syntax, and a webhook
//! may quote anything.

use std::cmp::Reverse;

use kontiki_encodings::bytes;
use serde_json::Value;

const HIDDEN: &str = "(hidden)";

/// `versions` are the Secret as given and as it is.
pub(super) fn redacted(message: &str, versions: &[&Value]) -> String {
    let mut message = without_span(&without_span(message, "{", '}'), "map[", ']');

    let mut values = Vec::new();
    for secret in versions {
        for place in ["/data", "/stringData", "/metadata/annotations"] {
            add_leaves(secret.pointer(place).unwrap_or(&Value::Null), &mut values);
        }
    }
    let mut forms = Vec::from_iter(values.iter().flat_map(|value| forms(value)));
    // A short value may be a part of a longer one.
    forms.sort_by_key(|form| Reverse(form.len()));

    for form in forms.iter().filter(|form| !form.trim().is_empty()) {
        message = without_word(&message, form);
    }
    message
}

/// Hides all from the first `start` to the last `end`. A message that was cut has no end.
fn without_span(message: &str, start: &str, end: char) -> String {
    let Some((before, rest)) = message.split_once(start) else {
        return message.to_owned();
    };
    let after = rest.rsplit_once(end).map_or("", |(_, after)| after);
    format!("{before}{HIDDEN}{after}")
}

fn add_leaves(value: &Value, leaves: &mut Vec<String>) {
    match value {
        Value::Null => {}
        Value::String(text) => leaves.push(text.clone()),
        Value::Object(fields) => fields.values().for_each(|field| add_leaves(field, leaves)),
        Value::Array(items) => items.iter().for_each(|item| add_leaves(item, leaves)),
        scalar => leaves.push(scalar.to_string()),
    }
}

/// As it is, decoded and encoded; each also escaped as in JSON.
fn forms(value: &str) -> Vec<String> {
    let decoded = bytes::decode(value)
        .ok()
        .and_then(|raw| String::from_utf8(raw).ok());
    let plain = [value.to_owned(), bytes::encode(value.as_bytes())]
        .into_iter()
        .chain(decoded);
    plain
        .flat_map(|form| {
            let quoted = Value::from(form.as_str()).to_string();
            [quoted[1..quoted.len() - 1].to_owned(), form]
        })
        .collect()
}

/// Only where it stands alone: a value such as `e` must not garble the message.
fn without_word(message: &str, word: &str) -> String {
    let (mut result, mut done) = (String::new(), 0);
    for (at, _) in message.match_indices(word) {
        let end = at + word.len();
        let is_joined = message[..at].ends_with(char::is_alphanumeric)
            || message[end..].starts_with(char::is_alphanumeric);
        if !is_joined {
            result.extend([&message[done..at], HIDDEN]);
            done = end;
        }
    }
    result + &message[done..]
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn no_form_of_a_value_stays_but_the_reason_does() {
        let secret = json!({"data": {"a": "aG9yc2U=", "b": "ZQ=="}, "stringData": {"c": "x\"y", "pin": 1234}});
        let table = [
            (
                r#"patch: Invalid value: "{\"data\":{\"a\":\"other\"}}": unknown field "imutable""#,
                r#"patch: Invalid value: "(hidden)": unknown field "imutable""#,
            ),
            (
                "Invalid value: map[data:map[a:other]]: no",
                "Invalid value: (hidden): no",
            ),
            (
                r#"denied: horse, aG9yc2U=, "x\"y" and 1234 are weak"#,
                r#"denied: (hidden), (hidden), "(hidden)" and (hidden) are weak"#,
            ),
        ];

        for (message, expected) in table {
            assert_eq!(redacted(message, &[&secret]), expected);
        }
    }
}
