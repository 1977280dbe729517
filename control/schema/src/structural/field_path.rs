//! Paths such as `.spec.ports['http']`, resolved against a schema.

use std::fmt::Write as _;

use super::schema::{Additional, Schema};

/// The normalized path (`spec.ports[http]`) and the schema of its value.
pub(super) fn resolve<'s>(
    path: &str,
    schema: &'s Schema,
    allows_brackets: bool,
) -> Result<(String, &'s Schema), String> {
    let mut found = String::new();
    let mut schema = schema;
    let mut rest = path;
    while !rest.is_empty() {
        let (name, after) = if let Some(after) = rest.strip_prefix('.') {
            let end = after.find(['.', '[', ']']).unwrap_or(after.len());
            // A delimiter directly after the dot is a name of its own, as in upstream's scanner.
            let end = if end == 0 {
                after.chars().next().map_or(0, char::len_utf8)
            } else {
                end
            };
            if end == 0 {
                return Err("unexpected end of JSON path".to_owned());
            }
            (after[..end].to_owned(), &after[end..])
        } else if let Some(after) = rest.strip_prefix('[') {
            if !allows_brackets {
                return Err("array notation is not allowed".to_owned());
            }
            quoted_name(after)?
        } else {
            let end = rest
                .find(['.', '[', ']'])
                .filter(|end| *end > 0)
                .unwrap_or(rest.len());
            return Err(format!("expected [ or . but got: {}", &rest[..end]));
        };

        schema = step(schema, &name, &mut found)?;
        rest = after;
    }
    Ok((found, schema))
}

fn step<'s>(schema: &'s Schema, name: &str, found: &mut String) -> Result<&'s Schema, String> {
    let unknown = || "does not refer to a valid field".to_owned();
    if schema.properties().len() > 0 {
        let separator = if found.is_empty() { "" } else { "." };
        _ = write!(found, "{separator}{name}");
        return schema.property(name).ok_or_else(unknown);
    }
    let Additional::Schema(schema) = &schema.additional else {
        return Err(unknown());
    };
    _ = write!(found, "[{name}]");
    Ok(schema)
}

/// Reads the `'name']` that follows a `[`.
fn quoted_name(text: &str) -> Result<(String, &str), String> {
    let unexpected = || {
        let end = text.find(['.', '[', ']']).unwrap_or(text.len());
        match &text[..end] {
            "" => "unexpected end of JSON path".to_owned(),
            other => format!("expected single quoted string but got {other}"),
        }
    };
    let inner = text.strip_prefix('\'').ok_or_else(unexpected)?;

    let mut name = String::new();
    let mut chars = inner.char_indices();
    while let Some((at, c)) = chars.next() {
        match c {
            '\'' => {
                let rest = &inner[at + 1..];
                let missing = || match rest.chars().next() {
                    None => "unexpected end of JSON path".to_owned(),
                    Some(other) => format!("expected ] but got {other}"),
                };
                return Ok((name, rest.strip_prefix(']').ok_or_else(missing)?));
            }
            '\\' => match chars.next().map(|(_, escaped)| escaped) {
                Some('a') => name.push('\x07'),
                Some('b') => name.push('\x08'),
                Some('f') => name.push('\x0c'),
                Some('n') => name.push('\n'),
                Some('r') => name.push('\r'),
                Some('t') => name.push('\t'),
                Some('v') => name.push('\x0b'),
                Some(c @ ('\'' | '\\')) => name.push(c),
                other => {
                    let c = other.map(String::from).unwrap_or_default();
                    return Err(format!("invalid string literal: invalid escape char \\{c}"));
                }
            },
            c => name.push(c),
        }
    }
    Err(unexpected())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn paths_are_checked_against_the_schema() {
        let schema = Schema::parse(&json!({"properties": {
            "spec": {"properties": {"a.b": {"type": "string"}, "labels": {"additionalProperties": {"type": "string"}}}},
        }}))
        .unwrap();
        for (path, allows_brackets, expected) in [
            (".spec.labels", false, Ok("spec.labels")),
            (".spec['a.b']", true, Ok("spec.a.b")),
            (".spec.labels['it\\'s']", true, Ok("spec.labels[it's]")),
            (
                ".spec.labels['x']",
                false,
                Err("array notation is not allowed"),
            ),
            (".spec.other", true, Err("does not refer to a valid field")),
            (
                ".spec.labels[0]",
                true,
                Err("expected single quoted string but got 0"),
            ),
            ("spec", true, Err("expected [ or . but got: spec")),
            (".spec.", true, Err("unexpected end of JSON path")),
        ] {
            let found = resolve(path, &schema, allows_brackets).map(|(found, _)| found);
            assert_eq!(
                found,
                expected.map(str::to_owned).map_err(str::to_owned),
                "{path}"
            );
        }
    }
}
