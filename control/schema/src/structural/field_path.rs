//! Paths such as `.spec.ports['http']`, resolved against a schema.

use std::fmt::Write as _;

use super::schema::{Additional, Schema};

/// How a path may name its fields.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Notation {
    Dots,
    DotsAndBrackets,
}

/// The field that a path leads to.
pub(super) struct Resolved<'s> {
    /// The normalized path, such as `spec.ports[http]`.
    pub(super) path: String,
    pub(super) schema: &'s Schema,
}

#[derive(Debug, thiserror::Error)]
pub(super) enum PathError {
    #[error("unexpected end of JSON path")]
    UnexpectedEnd,
    #[error("array notation is not allowed")]
    Brackets,
    #[error("expected [ or . but got: {0}")]
    NoDelimiter(String),
    #[error("expected single quoted string but got {0}")]
    NotQuoted(String),
    #[error("expected ] but got {0}")]
    NotClosed(char),
    #[error("invalid string literal: invalid escape char \\{0}")]
    InvalidEscape(String),
    #[error("does not refer to a valid field")]
    UnknownField,
}

pub(super) fn resolve<'s>(
    path: &str,
    schema: &'s Schema,
    notation: Notation,
) -> Result<Resolved<'s>, PathError> {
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
                return Err(PathError::UnexpectedEnd);
            }
            (after[..end].to_owned(), &after[end..])
        } else if let Some(after) = rest.strip_prefix('[') {
            if notation == Notation::Dots {
                return Err(PathError::Brackets);
            }
            quoted_name(after)?
        } else {
            let end = rest
                .find(['.', '[', ']'])
                .filter(|end| *end > 0)
                .unwrap_or(rest.len());
            return Err(PathError::NoDelimiter(rest[..end].to_owned()));
        };

        schema = step(schema, &name, &mut found)?;
        rest = after;
    }
    Ok(Resolved {
        path: found,
        schema,
    })
}

fn step<'s>(schema: &'s Schema, name: &str, found: &mut String) -> Result<&'s Schema, PathError> {
    if schema.properties().len() > 0 {
        let separator = if found.is_empty() { "" } else { "." };
        _ = write!(found, "{separator}{name}");
        return schema.property(name).ok_or(PathError::UnknownField);
    }
    let Additional::Schema(schema) = &schema.additional else {
        return Err(PathError::UnknownField);
    };
    _ = write!(found, "[{name}]");
    Ok(schema)
}

/// Reads the `'name']` that follows a `[`.
fn quoted_name(text: &str) -> Result<(String, &str), PathError> {
    let unexpected = || {
        let end = text.find(['.', '[', ']']).unwrap_or(text.len());
        match &text[..end] {
            "" => PathError::UnexpectedEnd,
            other => PathError::NotQuoted(other.to_owned()),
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
                    None => PathError::UnexpectedEnd,
                    Some(other) => PathError::NotClosed(other),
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
                    return Err(PathError::InvalidEscape(c));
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

    use super::Notation::{Dots, DotsAndBrackets};
    use super::*;

    #[test]
    fn paths_are_checked_against_the_schema() {
        let schema = Schema::parse(&json!({"properties": {
            "spec": {"properties": {"a.b": {"type": "string"}, "labels": {"additionalProperties": {"type": "string"}}}},
        }}))
        .unwrap();
        for (path, notation, expected) in [
            (".spec.labels", Dots, Ok("spec.labels")),
            (".spec['a.b']", DotsAndBrackets, Ok("spec.a.b")),
            (
                ".spec.labels['it\\'s']",
                DotsAndBrackets,
                Ok("spec.labels[it's]"),
            ),
            (
                ".spec.labels['x']",
                Dots,
                Err("array notation is not allowed"),
            ),
            (
                ".spec.other",
                DotsAndBrackets,
                Err("does not refer to a valid field"),
            ),
            (
                ".spec.labels[0]",
                DotsAndBrackets,
                Err("expected single quoted string but got 0"),
            ),
            (
                "spec",
                DotsAndBrackets,
                Err("expected [ or . but got: spec"),
            ),
            (
                ".spec.",
                DotsAndBrackets,
                Err("unexpected end of JSON path"),
            ),
        ] {
            let found = resolve(path, &schema, notation)
                .map(|found| found.path)
                .map_err(|error| error.to_string());
            assert_eq!(
                found,
                expected.map(str::to_owned).map_err(str::to_owned),
                "{path}"
            );
        }
    }
}
