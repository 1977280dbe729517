//! What a scalar means, by the rules of go-yaml v2 and of its conversion to JSON.

use crate::bytes;
use crate::literal::Digits;

/// A scalar as it is written, and its meaning.
#[derive(Debug)]
pub(super) struct Scalar {
    pub(super) text: String,
    pub(super) meaning: Meaning,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Meaning {
    Null,
    Bool(bool),
    Signed(i64),
    /// Too large to be signed.
    Unsigned(u64),
    Float(f64),
    Text,
}

impl Scalar {
    /// `tag` is without `!!`, and empty for a tag from another namespace.
    pub(super) fn resolve(text: String, is_plain: bool, tag: Option<&str>) -> Result<Self, String> {
        let meaning = match tag {
            None if is_plain => plain(&text),
            Some("binary") => {
                let text = String::from_utf8_lossy(&bytes::decode(&text)?).into_owned();
                return Ok(Self {
                    text,
                    meaning: Meaning::Text,
                });
            }
            Some(tag @ ("null" | "bool" | "int" | "float")) => match (tag, plain(&text)) {
                ("null", meaning @ Meaning::Null)
                | ("bool", meaning @ Meaning::Bool(_))
                | ("int" | "float", meaning @ (Meaning::Signed(_) | Meaning::Unsigned(_)))
                | ("float", meaning @ Meaning::Float(_)) => meaning,
                _ => return Err(format!("the value is not a !!{tag}")),
            },
            None | Some(_) => Meaning::Text,
        };
        Ok(Self { text, meaning })
    }

    /// JSON has only strings as keys, so `on` becomes `true`, and `0x10` becomes `16`.
    pub(super) fn key(&self) -> Option<String> {
        match self.meaning {
            Meaning::Null => None,
            Meaning::Bool(value) => Some(value.to_string()),
            Meaning::Signed(value) => Some(value.to_string()),
            Meaning::Unsigned(value) => Some(value.to_string()),
            Meaning::Float(value) => Some(float_key(value as f32)),
            Meaning::Text => Some(self.text.clone()),
        }
    }
}

fn plain(text: &str) -> Meaning {
    match text {
        "" | "~" | "null" | "Null" | "NULL" => Meaning::Null,
        "y" | "Y" | "yes" | "Yes" | "YES" | "true" | "True" | "TRUE" | "on" | "On" | "ON" => {
            Meaning::Bool(true)
        }
        "n" | "N" | "no" | "No" | "NO" | "false" | "False" | "FALSE" | "off" | "Off" | "OFF" => {
            Meaning::Bool(false)
        }
        ".nan" | ".NaN" | ".NAN" => Meaning::Float(f64::NAN),
        ".inf" | ".Inf" | ".INF" | "+.inf" | "+.Inf" | "+.INF" => Meaning::Float(f64::INFINITY),
        "-.inf" | "-.Inf" | "-.INF" => Meaning::Float(f64::NEG_INFINITY),
        _ if text.starts_with(|first: char| {
            first.is_ascii_digit() || matches!(first, '+' | '-' | '.')
        }) =>
        {
            number(text).unwrap_or(Meaning::Text)
        }
        _ => Meaning::Text,
    }
}

fn number(text: &str) -> Option<Meaning> {
    // After a leading dot, Go takes underscores only between digits.
    let is_between_digits = |(at, _): (usize, &str)| {
        text[..at].ends_with(|c: char| c.is_ascii_digit())
            && text[at + 1..].starts_with(|c: char| c.is_ascii_digit())
    };
    if text.starts_with('.') && !text.match_indices('_').all(is_between_digits) {
        return None;
    }

    let text = text.replace('_', "");
    // What is too large for a float is text, such as the commit `12e4567`.
    integer(&text).or_else(|| {
        text.parse()
            .ok()
            .filter(|float: &f64| float.is_finite())
            .map(Meaning::Float)
    })
}

fn integer(text: &str) -> Option<Meaning> {
    let unsigned = text.strip_prefix(['+', '-']).unwrap_or(text);
    let digits = Digits::after_prefix(unsigned).unwrap_or(Digits {
        radix: if unsigned.starts_with('0') { 8 } else { 10 },
        text: unsigned,
    });
    let magnitude = digits.value()?;

    let sign = if text.starts_with('-') { -1 } else { 1 };
    match i64::try_from(sign * i128::from(magnitude)) {
        Ok(signed) => Some(Meaning::Signed(signed)),
        Err(_) => (text == unsigned).then_some(Meaning::Unsigned(magnitude)),
    }
}

/// Go's `%g`.
fn float_key(value: f32) -> String {
    let scientific = format!("{value:e}");
    let parts = scientific
        .split_once('e')
        .and_then(|(digits, power)| Some((digits, power.parse::<i32>().ok()?)));
    match parts {
        Some((_, -4..6)) => value.to_string(),
        Some((digits, power)) => format!("{digits}e{power:+03}"),
        None => scientific
            .to_lowercase()
            .replace("inf", ".inf")
            .replace("nan", ".nan"),
    }
}
