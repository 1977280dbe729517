//! Keeps the values of Secrets out of what is shown: out of objects, and out of messages.
//!
//! A manifest may have them anywhere, as under a misspelt `stringdata`. So all of a Secret is a value,
//! except the fields that are known not to be. A server's refusal may quote the whole patched
//! object, in JSON or in Go's syntax, and a webhook or a container may quote anything.

use std::cmp::Reverse;

use kontiki_encodings::bytes;
use serde_json::Value;

const HIDDEN: &str = "(hidden)";
const CHANGED: &str = "(hidden, changed)";
/// A shorter value turns up in texts by chance.
const DISTINCT_SIZE_MIN: usize = 6;

/// These fields of a Secret's metadata may be shown. The annotations may not, since tools keep
/// copies or hashes of the values there.
const PUBLIC_METADATA: [&str; 12] = [
    "name",
    "generateName",
    "namespace",
    "labels",
    "ownerReferences",
    "finalizers",
    "uid",
    "resourceVersion",
    "generation",
    "creationTimestamp",
    "deletionTimestamp",
    "deletionGracePeriodSeconds",
];

/// Whether the field at these keys, with all below it, may be shown.
fn is_public(path: &[&str]) -> bool {
    match path {
        ["apiVersion" | "kind" | "type" | "immutable"] | ["metadata", "managedFields"] => true,
        ["metadata", field] => PUBLIC_METADATA.contains(field),
        _ => false,
    }
}

/// Replaces the values in two whole or partial versions of a Secret. The keys stay.
pub(crate) fn mask(before: &mut Value, after: &mut Value) {
    *after = masked(after, before, &[]);
    *before = masked(before, &Value::Null, &[]);
}

fn masked(value: &Value, old: &Value, path: &[&str]) -> Value {
    match value {
        _ if is_public(path) => value.clone(),
        Value::Null => Value::Null,
        Value::Object(fields) => {
            let mask = |(key, field): (&String, &Value)| {
                let path = [path, &[key.as_str()]].concat();
                (key.clone(), masked(field, &old[key], &path))
            };
            fields.iter().map(mask).collect()
        }
        _ if old.is_null() || old == value => HIDDEN.into(),
        _ => CHANGED.into(),
    }
}

/// Hides the values in a message about one Secret. `versions` are the Secret as it was given and
/// as it is stored.
pub fn redacted(message: &str, versions: &[&Value]) -> String {
    let message = without_span(message, "{", ['{', '}']);
    let message = without_span(&message, "map[", ['[', ']']);
    Values::of(versions.iter().copied()).hidden_in(&message)
}

/// The values of some Secrets, as a message may quote them.
pub struct Values {
    /// The texts to hide, with the longest first.
    forms: Vec<String>,
    /// What occurs in this text is no secret.
    public: String,
}

impl Values {
    fn of<'a>(secrets: impl IntoIterator<Item = &'a Value>) -> Self {
        let mut values = Vec::new();
        for secret in secrets {
            add_values(secret, &[], &mut values);
        }

        let mut forms: Vec<String> = values.iter().flat_map(|value| forms(value)).collect();
        forms.retain(|form| !form.trim().is_empty());
        // A short value may be a part of a longer one.
        forms.sort_by(|one, other| (Reverse(one.len()), one).cmp(&(Reverse(other.len()), other)));
        forms.dedup();
        Self {
            forms,
            public: String::new(),
        }
    }

    /// Collects the values to hide in messages about other objects.
    ///
    /// It leaves out short values, and those in the `public` text: a user named `postgres` must not
    /// hide the container of that name.
    pub fn distinct<'a>(secrets: impl IntoIterator<Item = &'a Value>, public: String) -> Self {
        let mut forms = Self::of(secrets).forms;
        forms.retain(|form| form.len() >= DISTINCT_SIZE_MIN);
        Self { forms, public }
    }

    pub fn hidden_in(&self, message: &str) -> String {
        let quoted = self
            .forms
            .iter()
            .filter(|form| message.contains(*form) && !self.public.contains(*form));
        quoted.fold(message.to_owned(), |message, form| match form.len() {
            DISTINCT_SIZE_MIN.. => message.replace(form, HIDDEN),
            _ => without_word(&message, form),
        })
    }
}

/// Hides a quoted object, from the first `start` to the last `close`.
///
/// A message that was cut may still close the nested objects. So unless the brackets balance, all
/// the rest is hidden too.
fn without_span(message: &str, start: &str, [open, close]: [char; 2]) -> String {
    let Some((before, rest)) = message.split_once(start) else {
        return message.to_owned();
    };

    let is_balanced = 1 + rest.matches(open).count() == rest.matches(close).count();
    let after = match rest.rsplit_once(close) {
        Some((_, after)) if is_balanced => after,
        _ => "",
    };
    format!("{before}{HIDDEN}{after}")
}

fn add_values(value: &Value, path: &[&str], values: &mut Vec<String>) {
    match value {
        _ if is_public(path) => {}
        Value::Null => {}
        Value::String(text) => values.push(text.clone()),
        Value::Object(fields) => {
            for (key, field) in fields {
                add_values(field, &[path, &[key.as_str()]].concat(), values);
            }
        }
        Value::Array(items) => items.iter().for_each(|item| add_values(item, path, values)),
        scalar => values.push(scalar.to_string()),
    }
}

/// Returns the value as it is, decoded and encoded. Each form also comes line by line, and escaped
/// as in JSON.
fn forms(value: &str) -> Vec<String> {
    let decoded = bytes::decode(value)
        .ok()
        .and_then(|raw| String::from_utf8(raw).ok());
    let mut forms = vec![value.to_owned(), bytes::encode(value.as_bytes())];
    forms.extend(decoded);

    // Programs trim a value, or quote only the line that they cannot read.
    let lines = forms.iter().flat_map(|form| form.lines()).map(str::trim);
    let lines: Vec<String> = lines
        .filter(|line| line.contains(char::is_alphanumeric))
        .map(str::to_owned)
        .collect();
    forms.extend(lines);

    forms
        .into_iter()
        .flat_map(|form| {
            let quoted = Value::from(form.as_str()).to_string();
            [quoted[1..quoted.len() - 1].to_owned(), form]
        })
        .collect()
}

/// Hides `word` only where it stands alone: a value such as `e` must not garble the message.
fn without_word(message: &str, word: &str) -> String {
    let mut result = String::new();
    let mut done = 0;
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
    fn a_value_is_hidden_wherever_a_manifest_has_put_it() {
        let secret = |value: &str| {
            json!({
                "kind": "Secret", "type": "Opaque", "stringdata": {"a": value}, "data": value, "spec": {"b": [{"c": value}]},
                "metadata": {"name": "db", "labels": {"app": "shop"}, "stringData": {"d": value}},
            })
        };
        assert_eq!(
            redacted("db: horse is weak", &[&secret("horse\n")]),
            "db: (hidden) is weak"
        );

        let mut before = secret("horse");
        let mut after = secret("zebra");
        mask(&mut before, &mut after);
        for (found, value) in [(before, HIDDEN), (after, CHANGED)] {
            let mut expected = secret(value);
            expected["spec"]["b"] = value.into();
            assert_eq!(found, expected);
        }
    }

    #[test]
    fn messages_about_other_objects_keep_short_and_public_words() {
        let secret =
            json!({"stringData": {"user": "postgres", "port": "1", "password": "battery-staple"}});
        let values = Values::distinct([&secret], r#"{"name": "postgres"}"#.to_owned());
        assert_eq!(
            values.hidden_in("postgres exits with 1: -pbattery-staple is wrong"),
            "postgres exits with 1: -p(hidden) is wrong"
        );
    }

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

    #[test]
    fn a_message_that_was_cut_inside_an_object_shows_no_start_of_a_value() {
        let secret = json!({"stringData": {"a": "hunter2"}});

        for cut in [
            r#"invalid: {"metadata":{"name":"db"},"stringData":{"a":"hunt"#,
            "invalid: map[metadata:map[name:db] stringData:map[a:hunt",
        ] {
            assert_eq!(redacted(cut, &[&secret]), "invalid: (hidden)");
        }
    }
}
