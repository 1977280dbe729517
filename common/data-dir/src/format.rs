//! The format version of a data directory: a decimal number in its file `format`.
//!
//! A program checks it before it changes anything, so that an older release leaves newer data
//! alone. Directories of format 1, and the first ones of format 2, have no such file.
//! `docs/guide/upgrades.md` describes each format.

use std::path::{Path, PathBuf};
use std::{fs, io};

use crate::durable;

/// The newest format that this release reads. A new one needs a fixture in `tests/compatibility`.
pub const NEWEST: u16 = 4;
/// The format of a new directory, and of one without a version once it has been opened. Only
/// encryption and lease checkpoints need newer ones.
pub const INITIAL: u16 = 2;

const FILE: &str = "format";

#[derive(Debug, thiserror::Error)]
pub enum FormatError {
    #[error(
        "{dir} has data format {found}, but this release of Kontiki reads formats up to {newest}: start a newer \
         release. The directory is intact and has not been changed"
    )]
    Newer {
        dir: PathBuf,
        found: u16,
        newest: u16,
    },
    #[error(
        "{file} does not hold a format version: restore it from a backup, or copy it from another machine"
    )]
    Invalid { file: PathBuf },
    #[error("{path}: {error}")]
    Io { path: PathBuf, error: io::Error },
}

/// Checks that this release can read `dir`, which need not exist. Changes nothing.
///
/// # Errors
/// When the format is newer, or unknown.
pub fn check(dir: &Path) -> Result<(), FormatError> {
    read(dir, NEWEST).map(drop)
}

/// Does what [`check`] does, then creates the directory and records its format. Returns the format.
///
/// # Errors
/// As [`check`], or when the directory cannot be written.
pub fn open(dir: &Path) -> Result<u16, FormatError> {
    open_up_to(dir, NEWEST)
}

/// [`open`] for a program that reads formats up to `newest`.
///
/// # Errors
/// As [`open`].
pub fn open_up_to(dir: &Path, newest: u16) -> Result<u16, FormatError> {
    match read(dir, newest)? {
        Some(format) => Ok(format),
        None => set(dir, INITIAL).map(|()| INITIAL),
    }
}

/// Records the format of `dir`. Must precede the first write in that format.
///
/// # Errors
/// When the directory cannot be written.
pub fn set(dir: &Path, format: u16) -> Result<(), FormatError> {
    durable::create_dir(dir)
        .and_then(|()| durable::write(&dir.join(FILE), format!("{format}\n").as_bytes()))
        .map_err(|error| FormatError::Io {
            path: dir.to_owned(),
            error,
        })
}

fn read(dir: &Path, newest: u16) -> Result<Option<u16>, FormatError> {
    let file = dir.join(FILE);
    let bytes = match fs::read(&file) {
        Ok(bytes) => bytes,
        Err(error)
            if matches!(
                error.kind(),
                io::ErrorKind::NotFound | io::ErrorKind::NotADirectory
            ) =>
        {
            return Ok(None);
        }
        Err(error) => return Err(FormatError::Io { path: file, error }),
    };

    let text = String::from_utf8_lossy(&bytes);
    // An editor may have added a byte order mark.
    match text.trim_start_matches('\u{feff}').trim().parse() {
        Ok(found) if found > newest => Err(FormatError::Newer {
            dir: dir.to_owned(),
            found,
            newest,
        }),
        Ok(0) | Err(_) => Err(FormatError::Invalid { file }),
        Ok(found) => Ok(Some(found)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn opening_records_the_format_and_checking_does_not() {
        let root = tempfile::tempdir().unwrap();
        let dir = root.path().join("data");
        check(&dir).unwrap();
        assert!(!dir.exists());
        assert_eq!(open(&dir).unwrap(), INITIAL);
        assert_eq!(fs::read_to_string(dir.join(FILE)).unwrap(), "2\n");
    }

    #[test]
    fn a_newer_format_is_refused_and_kept() {
        let dir = tempfile::tempdir().unwrap();
        set(dir.path(), NEWEST + 1).unwrap();
        assert!(
            matches!(open(dir.path()), Err(FormatError::Newer { found, .. }) if found == NEWEST + 1)
        );
        assert_eq!(open_up_to(dir.path(), NEWEST + 1).unwrap(), NEWEST + 1);
    }

    #[test]
    fn only_a_number_is_a_version() {
        let dir = tempfile::tempdir().unwrap();
        for (text, is_valid) in [
            ("2", true),
            ("\u{feff}2\r\n", true),
            ("", false),
            ("0", false),
            ("2.1", false),
        ] {
            fs::write(dir.path().join(FILE), text).unwrap();
            assert_eq!(open(dir.path()).is_ok(), is_valid, "{text:?}");
        }
    }
}
