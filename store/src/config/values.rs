//! The values that were given for flags, by any means, and the value of every flag by name.
//!
//! Values stay text. [`Values::set`] checks them against the flag's kind, so typed reads cannot
//! fail; reading the wrong kind is a bug.

use std::collections::BTreeMap;
use std::time::Duration;

use kontiki_encodings::literal;

use super::duration;
use super::flags::{self, Class, Flag, Kind};
use crate::url::Url;

/// Where a value came from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Origin {
    CommandLine,
    Environment,
    File,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Given {
    pub text: String,
    pub origin: Origin,
}

/// The given values; all other flags have their default.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Values {
    given: BTreeMap<&'static str, Given>,
}

impl Values {
    /// Replaces an earlier value.
    ///
    /// # Errors
    /// The reason why the value is invalid.
    pub fn set(&mut self, flag: &'static Flag, text: &str, origin: Origin) -> Result<(), String> {
        if flag.class != Class::Silent {
            check(flag.kind, text)?;
        }

        self.given.insert(
            flag.name,
            Given {
                text: canonical(flag.kind, text),
                origin,
            },
        );
        Ok(())
    }

    pub fn is_given(&self, name: &str) -> bool {
        self.given.contains_key(name)
    }

    /// The given flags, ordered by name.
    pub fn given(&self) -> impl Iterator<Item = (&'static Flag, &Given)> {
        self.given
            .iter()
            .filter_map(|(name, given)| Some((lookup(name)?, given)))
    }

    /// Moves values of deprecated names to the current flags, which win if both are given. Gates
    /// stay.
    pub fn resolve_aliases(&mut self) {
        let aliases: Vec<(&'static str, &'static str)> = self
            .given()
            .filter_map(|(flag, _)| match flag.class {
                Class::Alias(target) => Some((flag.name, target)),
                _ => None,
            })
            .collect();

        for (alias, target) in aliases {
            if let Some(given) = self.given.remove(alias) {
                self.given.entry(target).or_insert(given);
            }
        }
    }

    /// # Panics
    /// When there is no such flag.
    pub fn text(&self, name: &str) -> &str {
        match self.given.get(name) {
            Some(given) => &given.text,
            None => {
                lookup(name)
                    .unwrap_or_else(|| panic!("unknown flag {name:?}"))
                    .default
            }
        }
    }

    pub fn bool(&self, name: &str) -> bool {
        read(name, parse_bool(self.text(name)))
    }

    pub fn unsigned(&self, name: &str) -> u64 {
        read(
            name,
            self.text(name)
                .parse()
                .map_err(|_| "parse error".to_owned()),
        )
    }

    pub fn signed(&self, name: &str) -> i64 {
        read(
            name,
            self.text(name)
                .parse()
                .map_err(|_| "parse error".to_owned()),
        )
    }

    pub fn duration(&self, name: &str) -> Duration {
        read(name, duration::parse(self.text(name)))
    }

    /// The distinct, non-empty parts of a list, in order.
    pub fn list(&self, name: &str) -> Vec<String> {
        let mut parts: Vec<String> = Vec::new();
        for part in self
            .text(name)
            .split(',')
            .map(str::trim)
            .filter(|part| !part.is_empty())
        {
            if !parts.iter().any(|known| known == part) {
                parts.push(part.to_owned());
            }
        }
        parts
    }

    /// The distinct URLs of a list, sorted.
    pub fn urls(&self, name: &str) -> Vec<Url> {
        read(name, Url::parse_list(self.text(name)))
    }
}

fn lookup(name: &str) -> Option<&'static Flag> {
    flags::TABLE.iter().find(|flag| flag.name == name)
}

fn read<T>(name: &str, value: Result<T, String>) -> T {
    value.unwrap_or_else(|error| panic!("--{name} has a value of another kind: {error}"))
}

/// Checks that `text` is a valid value of this kind.
///
/// # Errors
/// The reason, in the words of Go's flag package.
pub fn check(kind: Kind, text: &str) -> Result<(), String> {
    let text = canonical(kind, text);
    let text = text.as_str();
    let number = |ok: bool| {
        if ok {
            Ok(())
        } else {
            Err("parse error".to_owned())
        }
    };
    match kind {
        Kind::Bool => parse_bool(text).map(drop),
        Kind::Unsigned => number(text.parse::<u64>().is_ok()),
        Kind::Unsigned32 => number(text.parse::<u32>().is_ok()),
        Kind::Signed => number(text.parse::<i64>().is_ok()),
        Kind::Duration => duration::parse(text).map(drop),
        Kind::Text | Kind::List => Ok(()),
        Kind::Urls => Url::parse_list(text).map(drop),
        Kind::Choice(choices) if choices.contains(&text) => Ok(()),
        Kind::Choice(choices) => Err(format!("expected one of {}", choices.join(", "))),
    }
}

/// Integers are kept in decimal, whichever of Go's spellings was given.
fn canonical(kind: Kind, text: &str) -> String {
    let is_integer = matches!(kind, Kind::Unsigned | Kind::Unsigned32 | Kind::Signed);
    match literal::decimal(text) {
        Some(decimal) if is_integer => decimal,
        _ => text.to_owned(),
    }
}

/// Accepts what Go's `strconv.ParseBool` accepts.
pub(super) fn parse_bool(text: &str) -> Result<bool, String> {
    literal::boolean(text).ok_or_else(|| "parse error".to_owned())
}
