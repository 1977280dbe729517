//! `'%s is %d'.format([…])`.

use super::super::budget::{Budget, Error};
use super::super::value::Value;
use super::to_text;

pub(super) fn format<'v>(
    template: &str,
    values: &[Value<'v>],
    budget: &mut Budget,
) -> Result<Value<'v>, Error> {
    let mut out = String::new();
    let mut values = values.iter();
    let mut rest = template;
    while let Some((before, after)) = rest.split_once('%') {
        out.push_str(before);
        if let Some(after) = after.strip_prefix('%') {
            out.push('%');
            rest = after;
            continue;
        }

        let digits = after
            .strip_prefix('.')
            .map(|after| after.bytes().take_while(u8::is_ascii_digit).count());
        let precision = digits.and_then(|digits| after[1..=digits].parse::<usize>().ok());
        let clause = &after[digits.map_or(0, |digits| digits + 1)..];
        let Some(verb) = clause.chars().next() else {
            return Err(failed("unexpected end of string"));
        };
        let Some(value) = values.next() else {
            return Err(failed("there are fewer arguments than clauses"));
        };

        // Without a precision, CEL prints six digits, as `printf` does.
        budget.charge_text(value.size().saturating_add(precision.unwrap_or(6)))?;
        if precision.is_some_and(|precision| precision > 1000) {
            return Err(failed("precision is too large"));
        }
        out.push_str(&clause_text(verb, value, precision.unwrap_or(6))?);
        rest = &clause[verb.len_utf8()..];
    }

    out.push_str(rest);
    Ok(out.into())
}

fn failed(why: &str) -> Error {
    Error::failed(format!("error during formatting: {why}"))
}

fn clause_text(verb: char, value: &Value<'_>, precision: usize) -> Result<String, Error> {
    let wrong = |clause: &str, expected: &str| {
        failed(&format!(
            "{clause} clause can only be used on {expected}, was given {}",
            value.type_name()
        ))
    };

    Ok(match (verb, value) {
        ('s', _) => shown(value, false)?,
        ('d', Value::Int(_) | Value::Uint(_)) => to_text(value).unwrap_or_default(),
        ('d', _) => return Err(wrong("decimal", "integers")),
        ('f' | 'e', _) => {
            let number = match value {
                Value::Double(number) => *number,
                Value::Int(number) => *number as f64,
                Value::Uint(number) => *number as f64,
                _ if verb == 'f' => return Err(wrong("fixed-point", "doubles")),
                _ => return Err(wrong("scientific", "doubles")),
            };
            match (verb, non_finite(number)) {
                ('f', Some(symbol)) => symbol.to_owned(),
                ('f', None) => format!("{number:.precision$}"),
                // cel-go passes the precision as a width.
                (_, Some(symbol)) => format!("{symbol:>precision$}"),
                (_, None) => scientific(number, precision),
            }
        }
        ('b', Value::Bool(flag)) => u8::from(*flag).to_string(),
        ('b' | 'o' | 'x' | 'X', Value::Int(number)) => {
            let sign = if *number < 0 { "-" } else { "" };
            format!("{sign}{}", based(verb, number.unsigned_abs()))
        }
        ('b' | 'o' | 'x' | 'X', Value::Uint(number)) => based(verb, *number),
        ('x' | 'X', Value::String(text)) => hex(text.as_bytes(), verb),
        ('x' | 'X', Value::Bytes(bytes)) => hex(bytes, verb),
        ('b', _) => return Err(wrong("binary", "integers and bools")),
        ('o', _) => return Err(wrong("octal", "integers")),
        ('x' | 'X', _) => return Err(wrong("hex", "integers, byte buffers, and strings")),
        _ => return Err(failed(&format!("unrecognized formatting clause {verb:?}"))),
    })
}

fn non_finite(number: f64) -> Option<&'static str> {
    match number {
        f64::INFINITY => Some("∞"),
        f64::NEG_INFINITY => Some("-∞"),
        _ => number.is_nan().then_some("NaN"),
    }
}

/// A string literal of CEL.
pub(super) fn quoted(text: &str) -> String {
    let mut quoted = String::from('"');
    for letter in text.chars() {
        match letter {
            '\x07' => quoted.push_str("\\a"),
            '\x08' => quoted.push_str("\\b"),
            '\x0b' => quoted.push_str("\\v"),
            '\x0c' => quoted.push_str("\\f"),
            '\n' | '\r' | '\t' | '\\' | '"' => quoted.extend(letter.escape_default()),
            _ => quoted.push(letter),
        }
    }
    quoted.push('"');
    quoted
}

fn based(verb: char, number: u64) -> String {
    match verb {
        'b' => format!("{number:b}"),
        'o' => format!("{number:o}"),
        'x' => format!("{number:x}"),
        _ => format!("{number:X}"),
    }
}

fn hex(bytes: &[u8], verb: char) -> String {
    bytes
        .iter()
        .map(|byte| {
            if verb == 'x' {
                format!("{byte:02x}")
            } else {
                format!("{byte:02X}")
            }
        })
        .collect()
}

/// `1.000000×10⁰³`.
fn scientific(number: f64, precision: usize) -> String {
    let text = format!("{number:.precision$e}");
    let Some((digits, exponent)) = text.split_once('e') else {
        return text;
    };
    let (sign, exponent) = exponent
        .strip_prefix('-')
        .map_or(("", exponent), |exponent| ("⁻", exponent));
    let raised = format!("{exponent:0>2}")
        .bytes()
        .map(|b| ['⁰', '¹', '²', '³', '⁴', '⁵', '⁶', '⁷', '⁸', '⁹'][usize::from(b - b'0')])
        .collect::<String>();
    format!("{digits}×10{sign}{raised}")
}

/// Inside lists and maps, values look like literals.
fn shown(value: &Value<'_>, is_inside: bool) -> Result<String, Error> {
    let literal = || quoted(&to_text(value).unwrap_or_default());
    Ok(match value {
        Value::Null => "null".to_owned(),
        Value::Double(number) if is_inside && number.is_finite() => format!("{number:.6}"),
        Value::String(_) | Value::Double(_) if is_inside => literal(),
        Value::Duration(_) if is_inside => format!("duration({})", literal()),
        Value::Timestamp(_) if is_inside => format!("timestamp({})", literal()),
        Value::Bytes(bytes) if is_inside => format!("b{}", quoted(&String::from_utf8_lossy(bytes))),
        Value::Bytes(bytes) => String::from_utf8_lossy(bytes).into_owned(),
        Value::List(list) => {
            let items = list.iter().map(|item| shown(&item?, true)).collect::<Result<Vec<_>, _>>()?;
            format!("[{}]", items.join(", "))
        }
        Value::Map(map) => {
            let mut entries = Vec::new();
            for key in map.keys() {
                let value = map.get(&key).unwrap_or(Ok(Value::Null))?;
                entries.push(format!("{}:{}", shown(&key, true)?, shown(&value, true)?));
            }
            entries.sort_unstable();
            format!("{{{}}}", entries.join(", "))
        }
        _ => to_text(value).ok_or_else(|| {
            failed(&format!(
                "string clause can only be used on strings, bools, bytes, ints, doubles, maps, lists, types, durations, and \
                 timestamps, was given {}",
                value.type_name()
            ))
        })?,
    })
}
