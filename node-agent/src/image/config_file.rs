//! Reads the files that configure pulls, with errors that name the field.

#![allow(clippy::disallowed_methods, reason = "reads configuration files")]

use std::path::Path;

use kontiki_encodings::invalid::Invalid;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer};

/// The caller adds the file's name to an error.
pub(super) fn read<T: DeserializeOwned>(path: &Path) -> Result<T, Invalid> {
    let bytes = std::fs::read(path).map_err(Invalid::new)?;
    kontiki_encodings::yaml::from_slice::<Traced<T>>(&bytes)
        .map_err(Invalid::new)?
        .0
}

struct Traced<T>(Result<T, Invalid>);

impl<'de, T: Deserialize<'de>> Deserialize<'de> for Traced<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Ok(Self(
            serde_path_to_error::deserialize(deserializer).map_err(Invalid::new),
        ))
    }
}
