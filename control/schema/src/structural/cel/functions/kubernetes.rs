//! Quantities, semantic versions and named formats.

use std::cmp::Ordering;
use std::rc::Rc;

use kontiki_encodings::names;
use kontiki_encodings::quantity::Quantity;

use super::super::budget::{Budget, Error};
use super::super::value::Value;
use super::Called;
use crate::structural::formats;

const NANO: i128 = 1_000_000_000;

/// Functions that return a named format.
pub(in crate::structural::cel) const FORMATS: [&str; 14] = [
    "format.dns1123Label",
    "format.dns1123Subdomain",
    "format.dns1035Label",
    "format.qualifiedName",
    "format.dns1123LabelPrefix",
    "format.dns1123SubdomainPrefix",
    "format.dns1035LabelPrefix",
    "format.labelValue",
    "format.uri",
    "format.uuid",
    "format.byte",
    "format.date",
    "format.datetime",
    "format.named",
];

pub(super) fn call<'v>(function: &str, args: &[Value<'v>], _: &mut Budget) -> Called<'v> {
    match (function, args) {
        ("quantity", [Value::String(text)]) => {
            let quantity = Quantity::parse(text).map_err(|error| Error::failed(error.to_string()));
            Some(quantity.map(|quantity| Value::Quantity(quantity.nanos)))
        }
        ("isQuantity", [Value::String(text)]) => {
            Some(Ok(Value::Bool(Quantity::parse(text).is_ok())))
        }
        (_, [Value::Quantity(a), rest @ ..]) => quantity(function, *a, rest),
        ("semver" | "isSemver", [Value::String(text), rest @ ..]) => {
            let version = match rest {
                [] | [Value::Bool(false)] => Semver::parse(text),
                [Value::Bool(true)] => Semver::parse(&normalized(text)),
                _ => return None,
            };
            Some(match function {
                "isSemver" => Ok(Value::Bool(version.is_ok())),
                _ => version
                    .map(|version| Value::Semver(Rc::new(version)))
                    .map_err(Error::from),
            })
        }
        (_, [Value::Semver(version), rest @ ..]) => semver(function, version, rest),
        ("format.named", [Value::String(name)]) => {
            let known = FORMATS.iter().find(|format| {
                format.strip_prefix("format.") == Some(&**name) && &**name != "named"
            });
            Some(Ok(Value::Optional(
                known.map(|format| Rc::new(Value::Format(format))),
            )))
        }
        (_, []) => FORMATS
            .iter()
            .find(|format| **format == function)
            .map(|format| Ok(Value::Format(format))),
        ("validate", [Value::Format(format), Value::String(text)]) => {
            let why = violation(format, text)
                .map(|why| Rc::new([Value::from(why)].into_iter().collect()));
            Some(Ok(Value::Optional(why)))
        }
        _ => None,
    }
}

fn quantity<'v>(function: &str, a: i128, rest: &[Value<'v>]) -> Called<'v> {
    let integer = (a % NANO == 0)
        .then(|| i64::try_from(a / NANO).ok())
        .flatten();
    let other = match rest {
        [Value::Quantity(other)] => Some(*other),
        [Value::Int(other)] if matches!(function, "add" | "sub") => Some(i128::from(*other) * NANO),
        _ => None,
    };

    Some(Ok(match (function, other) {
        ("sign", None) => Value::Int(a.signum() as i64),
        ("isInteger", None) => Value::Bool(integer.is_some()),
        ("asInteger", None) => match integer {
            Some(integer) => Value::Int(integer),
            None => return Some(Err(Error::failed("cannot convert value to integer"))),
        },
        ("asApproximateFloat", None) => Value::Double(a as f64 / NANO as f64),
        ("isGreaterThan", Some(b)) => Value::Bool(a > b),
        ("isLessThan", Some(b)) => Value::Bool(a < b),
        ("compareTo", Some(b)) => Value::Int(a.cmp(&b) as i64),
        ("add", Some(b)) => Value::Quantity(a.saturating_add(b)),
        ("sub", Some(b)) => Value::Quantity(a.saturating_sub(b)),
        _ => return None,
    }))
}

/// Why a text does not have a format.
fn violation(format: &str, text: &str) -> Option<String> {
    // A prefix may end with a hyphen, because more follows.
    let prefix = text
        .strip_suffix('-')
        .filter(|text| !text.is_empty())
        .unwrap_or(text);
    let name = format.strip_prefix("format.").unwrap_or(format);
    let known =
        |shown: &str| (formats::matches(name, text) == Some(false)).then(|| shown.to_owned());

    match name {
        "dns1123Label" => names::dns1123_label(text),
        "dns1123LabelPrefix" => names::dns1123_label(prefix),
        "dns1123Subdomain" => names::dns1123_subdomain(text),
        "dns1123SubdomainPrefix" => names::dns1123_subdomain(prefix),
        "dns1035Label" => names::dns1035_label(text),
        "dns1035LabelPrefix" => names::dns1035_label(prefix),
        "qualifiedName" => names::qualified_name(text),
        "labelValue" => names::label_value(text),
        "uri" => known("invalid URI for request"),
        "uuid" => known("does not match the UUID format"),
        "byte" => known("invalid base64"),
        "date" => known("invalid date"),
        _ => known("invalid datetime"),
    }
}

/// A semantic version.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Semver {
    numbers: [u64; 3],
    /// Identifiers after `-`.
    pre_release: Vec<String>,
}

/// Why a text is no semantic version. `name` is `major`, `minor` or `patch`.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SemverError {
    #[error("No Major.Minor.Patch elements found")]
    NotThreeNumbers,
    #[error("Invalid character(s) found in {name} number {text:?}")]
    NotANumber { name: &'static str, text: String },
    #[error("{name} number must not contain leading zeroes {text:?}")]
    LeadingZeroes { name: &'static str, text: String },
    #[error("{name} number {text:?} is too large")]
    TooLarge { name: &'static str, text: String },
    #[error("pre-release number {0:?} has leading zeroes")]
    PreReleaseZeroes(String),
    #[error("invalid identifiers {0:?}")]
    Identifiers(String),
}

impl From<SemverError> for Error {
    fn from(error: SemverError) -> Self {
        Self::failed(error.to_string())
    }
}

/// Whether the text is a version in the form of semver.org.
pub fn is_semver(text: &str) -> bool {
    Semver::parse(text).is_ok()
}

impl Semver {
    pub(crate) fn parse(text: &str) -> Result<Self, SemverError> {
        let (text, _build) = split_identifiers(text, '+')?;
        let (version, pre_release) = split_identifiers(text, '-')?;
        let parts: Vec<&str> = version.split('.').collect();
        let [major, minor, patch] = parts[..] else {
            return Err(SemverError::NotThreeNumbers);
        };
        let numbers = [
            version_number("major", major)?,
            version_number("minor", minor)?,
            version_number("patch", patch)?,
        ];

        let is_padded =
            |part: &&String| part.len() > 1 && part.starts_with('0') && part.parse::<u64>().is_ok();
        if let Some(part) = pre_release.iter().find(is_padded) {
            return Err(SemverError::PreReleaseZeroes(part.clone()));
        }
        Ok(Self {
            numbers,
            pre_release,
        })
    }

    /// A pre-release comes before its release.
    fn compare(&self, other: &Self) -> Ordering {
        let by_numbers = self.numbers.cmp(&other.numbers);
        by_numbers.then_with(
            || match (self.pre_release.is_empty(), other.pre_release.is_empty()) {
                (true, true) => Ordering::Equal,
                (true, false) => Ordering::Greater,
                (false, true) => Ordering::Less,
                (false, false) => {
                    let mut pairs =
                        self.pre_release
                            .iter()
                            .zip(&other.pre_release)
                            .map(|(a, b)| match (a.parse::<u64>(), b.parse::<u64>()) {
                                (Ok(a), Ok(b)) => a.cmp(&b),
                                (Ok(_), Err(_)) => Ordering::Less,
                                (Err(_), Ok(_)) => Ordering::Greater,
                                (Err(_), Err(_)) => a.cmp(b),
                            });
                    let different = pairs.find(|order| *order != Ordering::Equal);
                    different
                        .unwrap_or_else(|| self.pre_release.len().cmp(&other.pre_release.len()))
                }
            },
        )
    }
}

fn version_number(name: &'static str, part: &str) -> Result<u64, SemverError> {
    let text = || part.to_owned();
    if part.is_empty() || !part.bytes().all(|b| b.is_ascii_digit()) {
        return Err(SemverError::NotANumber { name, text: text() });
    }
    if part.len() > 1 && part.starts_with('0') {
        return Err(SemverError::LeadingZeroes { name, text: text() });
    }
    part.parse()
        .map_err(|_| SemverError::TooLarge { name, text: text() })
}

/// The text before `separator`, and the identifiers after it.
fn split_identifiers(text: &str, separator: char) -> Result<(&str, Vec<String>), SemverError> {
    let Some((before, after)) = text.split_once(separator) else {
        return Ok((text, Vec::new()));
    };
    let is_foreign = |c: char| !c.is_ascii_alphanumeric() && c != '-' && c != '.';
    if after.contains(is_foreign) || after.split('.').any(str::is_empty) {
        return Err(SemverError::Identifiers(after.to_owned()));
    }
    Ok((before, after.split('.').map(str::to_owned).collect()))
}

/// `v1.02` as `1.2.0`.
fn normalized(text: &str) -> String {
    let text = text.strip_prefix('v').unwrap_or(text);
    let mut parts: Vec<String> = text
        .splitn(3, '.')
        .map(|part| {
            let trimmed = part.trim_start_matches('0');
            if trimmed.starts_with(|c: char| c.is_ascii_digit()) {
                trimmed.to_owned()
            } else {
                format!("0{trimmed}")
            }
        })
        .collect();

    if !text.contains(['+', '-']) {
        parts.resize(3, "0".to_owned());
    }
    parts.join(".")
}

fn semver<'v>(function: &str, version: &Semver, rest: &[Value<'v>]) -> Called<'v> {
    Some(Ok(match (function, rest) {
        ("major", []) => Value::Int(version.numbers[0] as i64),
        ("minor", []) => Value::Int(version.numbers[1] as i64),
        ("patch", []) => Value::Int(version.numbers[2] as i64),
        ("isGreaterThan", [Value::Semver(other)]) => {
            Value::Bool(version.compare(other) == Ordering::Greater)
        }
        ("isLessThan", [Value::Semver(other)]) => {
            Value::Bool(version.compare(other) == Ordering::Less)
        }
        ("compareTo", [Value::Semver(other)]) => Value::Int(version.compare(other) as i64),
        _ => return None,
    }))
}
