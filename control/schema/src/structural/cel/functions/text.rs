//! Functions of strings. Positions count characters, not bytes.

use super::super::budget::{Budget, Error};
use super::super::value::{Text, Value};
use super::{Called, format, index_error};
use crate::structural::pattern;

pub(super) fn call<'v>(function: &str, args: &[Value<'v>], budget: &mut Budget) -> Called<'v> {
    if let ("join", [Value::List(list), rest @ ..]) = (function, args) {
        let separator = match rest {
            [] => "",
            [Value::String(separator)] => separator,
            _ => return None,
        };
        return Some(
            list.items()
                .and_then(|items| join(&items, separator, budget)),
        );
    }

    let [Value::String(text), rest @ ..] = args else {
        return None;
    };
    // This also pays for the modules that come later and parse a string, such as `quantity`.
    if let Err(error) = budget.charge_text(text.len()) {
        return Some(Err(error));
    }

    let flag = |flag: bool| Some(Ok(Value::Bool(flag)));
    match (function, rest) {
        ("size", []) => Some(Ok(Value::Int(length(text)))),
        ("contains", [Value::String(part)]) => flag(text.contains(&**part)),
        ("startsWith", [Value::String(part)]) => flag(text.starts_with(&**part)),
        ("endsWith", [Value::String(part)]) => flag(text.ends_with(&**part)),
        ("matches", [Value::String(pattern)]) => {
            Some(regex(text, pattern, budget).map(|regex| Value::Bool(regex.is_match(text))))
        }
        ("find", [Value::String(pattern)]) => Some(regex(text, pattern, budget).map(|regex| {
            regex
                .find(text)
                .map_or("", |found| found.as_str())
                .to_owned()
                .into()
        })),
        ("findAll", [Value::String(pattern), rest @ ..]) => {
            let count_max = count(rest)?;
            Some(regex(text, pattern, budget).map(|regex| {
                regex
                    .find_iter(text)
                    .take(count_max)
                    .map(|found| found.as_str().to_owned().into())
                    .collect()
            }))
        }
        // The position after the last character is valid, and gives an empty string.
        ("charAt", [Value::Int(at)]) => Some(substring(
            text,
            *at,
            (*at).saturating_add(1).min(length(text)).max(*at),
        )),
        ("substring", [Value::Int(from)]) => Some(substring(text, *from, length(text).max(*from))),
        ("substring", [Value::Int(from), Value::Int(to)]) => Some(substring(text, *from, *to)),
        ("indexOf" | "lastIndexOf", [Value::String(part), rest @ ..]) => {
            let from = match rest {
                [] => None,
                [Value::Int(from)] => Some(*from),
                _ => return None,
            };
            Some(position(text, part, from, function == "lastIndexOf"))
        }
        ("lowerAscii", []) => Some(Ok(text.to_ascii_lowercase().into())),
        ("upperAscii", []) => Some(Ok(text.to_ascii_uppercase().into())),
        ("trim", []) => Some(Ok(text.trim().to_owned().into())),
        ("replace", [Value::String(from), Value::String(to), rest @ ..]) => {
            let count = text.matches(&**from).count().min(count(rest)?);
            // Charged before the result is built, because it can be far larger than the text.
            let charged = budget.charge_text(count.saturating_mul(to.len()));
            Some(charged.map(|()| text.replacen(&**from, to, count).into()))
        }
        ("split", [Value::String(separator), rest @ ..]) => {
            Some(Ok(split(text, separator, count(rest)?)))
        }
        ("format", [Value::List(values)]) => Some(
            values
                .items()
                .and_then(|values| format::format(text, &values, budget)),
        ),
        ("strings.quote", []) => Some(Ok(format::quoted(text).into())),
        ("jsonpatch.escapeKey", []) => Some(Ok(text.replace('~', "~0").replace('/', "~1").into())),
        _ => None,
    }
}

fn length(text: &str) -> i64 {
    text.chars().count() as i64
}

/// An optional last argument that limits how often something happens. Negative numbers do not limit
/// it.
fn count(rest: &[Value<'_>]) -> Option<usize> {
    match rest {
        [] => Some(usize::MAX),
        [Value::Int(count)] => Some(usize::try_from(*count).unwrap_or(usize::MAX)),
        _ => None,
    }
}

fn regex(
    text: &str,
    pattern: &str,
    budget: &mut Budget,
) -> Result<std::sync::Arc<regex::Regex>, Error> {
    budget.charge((text.len() / 10 + 1).saturating_mul(pattern.len() / 4 + 1))?;
    pattern::compile(pattern).map_err(|error| Error::failed(error.to_string()))
}

fn substring<'v>(text: &str, from: i64, to: i64) -> Result<Value<'v>, Error> {
    let length = length(text);
    if !(0..=length).contains(&from) {
        return Err(index_error(from));
    }
    if !(0..=length).contains(&to) {
        return Err(index_error(to));
    }
    if from > to {
        return Err(Error::failed(format!(
            "invalid substring range. start: {from}, end: {to}"
        )));
    }

    Ok(text
        .chars()
        .skip(from as usize)
        .take((to - from) as usize)
        .collect::<String>()
        .into())
}

fn position<'v>(
    text: &str,
    part: &str,
    from: Option<i64>,
    is_last: bool,
) -> Result<Value<'v>, Error> {
    let length = length(text);
    let from = match from {
        Some(from) => from,
        None if !is_last => 0,
        None if part.is_empty() => length,
        None => (length - 1).max(0),
    };
    if from < 0 {
        return Err(index_error(from));
    }
    if from >= length {
        return Ok(Value::Int(if part.is_empty() { length } else { -1 }));
    }

    let start = text
        .char_indices()
        .nth(from as usize)
        .map_or(text.len(), |(at, _)| at);
    let found = if is_last {
        // The last occurrence that starts at `from` or before.
        text[..text.floor_char_boundary(start + part.len())].rfind(part)
    } else {
        text[start..].find(part).map(|at| at + start)
    };
    Ok(Value::Int(
        found.map_or(-1, |at| text[..at].chars().count() as i64),
    ))
}

fn split<'v>(text: &str, separator: &str, count: usize) -> Value<'v> {
    let owned = |part: &str| Value::String(Text::Owned(part.into()));
    if !separator.is_empty() {
        return text.splitn(count, separator).map(owned).collect();
    }

    // Without a separator, each character is a part.
    let mut parts: Vec<Value<'v>> = Vec::new();
    for (index, (at, c)) in text.char_indices().enumerate().take(count) {
        let end = if index + 1 == count {
            text.len()
        } else {
            at + c.len_utf8()
        };
        parts.push(owned(&text[at..end]));
    }
    parts.into_iter().collect()
}

fn join<'v>(items: &[Value<'v>], separator: &str, budget: &mut Budget) -> Result<Value<'v>, Error> {
    let mut joined = String::new();
    for (at, item) in items.iter().enumerate() {
        let Value::String(item) = item else {
            return Err(super::no_overload());
        };
        budget.charge_text(item.len() + separator.len())?;
        if at > 0 {
            joined.push_str(separator);
        }
        joined.push_str(item);
    }
    Ok(joined.into())
}
