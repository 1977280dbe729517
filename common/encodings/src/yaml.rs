//! The one YAML reader, for request bodies, manifests and configuration files.
//!
//! It agrees with `sigs.k8s.io/yaml`, which Kubernetes and etcd use, and so follows YAML 1.1:
//! `0400` is octal and `yes` is true. Only the parser comes from a library, because each library
//! resolves scalars in its own way. `tree.rs` builds the document from the parser's events,
//! `scalar.rs` decides what a scalar is, and `typed.rs` feeds serde.
//!
//! One difference is deliberate: Go reads the first of several documents and drops the others
//! silently. Here that is an error, but empty documents do not count, so a file may begin or end
//! with `---`.

mod lenient;
mod scalar;
mod tree;
mod typed;

use std::fmt;
use std::marker::PhantomData;

use serde::de::{DeserializeOwned, DeserializeSeed};

use crate::text;

/// Nesting depth, aliases expanded. A deeper document is an error.
pub const DEPTH_MAX: usize = 120;
/// Keys and values, aliases expanded. More are an error.
const VALUES_MAX: usize = 400_000;
/// At most this many of a document's values may come from aliases. More are an error.
const ALIASED_VALUES_MAX: usize = 100_000;
/// Size of all scalars, aliases expanded. More is an error.
const TEXT_SIZE_MAX: usize = 6 << 20;
/// Text that is parsed again, each time that `lenient.rs` has rewritten a place. Beyond it, the
/// syntax error stands.
const REPARSED_SIZE_MAX: usize = 4 << 20;

/// What is wrong with a document, and in which line.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Error {
    line: Option<usize>,
    message: String,
}

/// Reads a document in UTF-8 or UTF-16. JSON is YAML too.
///
/// As in Go, a field without a value is absent, and `null` elsewhere is an empty string, list or
/// map. Where `T` has a string, a number or a boolean is taken as it is written. Of duplicate keys,
/// maps keep the last; derived structs refuse them.
///
/// # Errors
/// Invalid YAML, several documents, an exceeded limit, or a value that does not fit `T`.
pub fn from_slice<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, Error> {
    from_slice_seed(bytes, PhantomData::<T>)
}

/// [`from_slice`] with a seed, whose visitor sees duplicate keys.
///
/// # Errors
/// As [`from_slice`].
pub fn from_slice_seed<'de, S: DeserializeSeed<'de>>(
    bytes: &[u8],
    seed: S,
) -> Result<S::Value, Error> {
    let text = text::decode(bytes).map_err(<Error as serde::de::Error>::custom)?;
    tree::parse(&text)?.give_to(seed)
}

/// Reads all documents that are not empty, each with its first line.
///
/// # Errors
/// As [`from_slice`], except that there may be several documents.
pub fn documents<T: DeserializeOwned>(bytes: &[u8]) -> Result<Vec<(usize, T)>, Error> {
    let text = text::decode(bytes).map_err(<Error as serde::de::Error>::custom)?;
    tree::parse_all(&text)?
        .into_iter()
        .map(|node| Ok((node.line, node.give_to(PhantomData::<T>)?)))
        .collect()
}

/// The first `count_max` keys that a map of a valid document repeats, in Go's words.
pub fn duplicates(bytes: &[u8], count_max: usize) -> Vec<Error> {
    let mut found = Vec::new();
    if let Some(document) = text::decode(bytes)
        .ok()
        .and_then(|text| tree::parse(&text).ok())
    {
        document.find_duplicates(&mut found, count_max);
    }
    found
}

impl Error {
    fn new(line: usize, message: impl fmt::Display) -> Self {
        Self {
            line: Some(line),
            message: message.to_string(),
        }
    }

    /// The innermost line is the most exact, so it stays.
    fn or_in_line(self, line: usize) -> Self {
        Self {
            line: self.line.or(Some(line)),
            ..self
        }
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.line {
            Some(line) => write!(f, "line {line}: {}", self.message),
            None => f.write_str(&self.message),
        }
    }
}

impl std::error::Error for Error {}

impl serde::de::Error for Error {
    fn custom<T: fmt::Display>(message: T) -> Self {
        Self {
            line: None,
            message: message.to_string(),
        }
    }
}

#[cfg(test)]
mod tests;
