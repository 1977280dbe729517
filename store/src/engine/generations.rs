//! The state's directory: numbered generations of the database, of which one is current.
//!
//! A received checkpoint becomes a new generation, so a crash during its installation leaves the
//! old one.

use std::io;
use std::path::{Path, PathBuf};

use crate::io::disk::disk;

const CURRENT: &str = "current";
const GENERATION: &str = "db.";
/// A marker file next to the generations. It holds the reason why the database must not be used
/// again.
const DAMAGED: &str = "damaged";

/// The current generation of the database under `dir`, as recorded in its `current` file.
///
/// # Errors
/// When an I/O error occurs. `InvalidData` if the file is garbled or lost.
pub fn current_generation(dir: &Path) -> io::Result<Option<u64>> {
    let damaged = |what: &str| {
        io::Error::new(
            io::ErrorKind::InvalidData,
            format!("the file `{CURRENT}` is {what}"),
        )
    };
    match disk().read_text(&dir.join(CURRENT)) {
        Ok(text) => {
            return text
                .trim()
                .parse()
                .map(Some)
                .map_err(|_| damaged("damaged"));
        }
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        Err(_) => {}
    }

    // Only the first generation is created before the file. Starting afresh would delete any other.
    let names = match disk().list(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        listed => listed?,
    };
    let mut numbers = names
        .iter()
        .filter_map(|name| name.strip_prefix(GENERATION));
    match numbers.find(|number| *number != "1") {
        Some(number) => Err(damaged(&format!(
            "missing; to use {GENERATION}{number}, write {number} into it"
        ))),
        None => Ok(None),
    }
}

/// The directory of generation `number`.
pub fn generation_path(dir: &Path, number: u64) -> PathBuf {
    dir.join(format!("{GENERATION}{number}"))
}

/// Durably makes `number` the current generation.
///
/// # Errors
/// When an I/O error occurs.
pub fn switch_generation(dir: &Path, number: u64) -> io::Result<()> {
    disk().replace(&dir.join(CURRENT), format!("{number}\n").as_bytes())
}

/// Moves a received checkpoint into place as the current generation, and clears the damage marker.
///
/// # Errors
/// When an I/O error occurs.
pub fn adopt(dir: &Path, checkpoint_dir: &Path) -> io::Result<()> {
    disk().create_dir(dir)?;
    // The file `current` may be what is damaged.
    let number = current_generation(dir).ok().flatten().unwrap_or(0) + 1;
    let path = generation_path(dir, number);

    disk().remove_tree(&path)?;
    disk().rename(checkpoint_dir, &path)?;
    switch_generation(dir, number)?;

    match disk().remove(&dir.join(DAMAGED)) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

/// Durably marks the database as damaged, so that it is not used again.
///
/// # Errors
/// When an I/O error occurs.
pub fn mark_damaged(dir: &Path, reason: &str) -> io::Result<()> {
    // In place: only its existence matters, and another reader may abort the process at any moment.
    match disk().create(&dir.join(DAMAGED), reason.len() as u64) {
        Ok(marker) => marker
            .write_at(reason.as_bytes(), 0)
            .and_then(|()| marker.sync())?,
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
        // An empty file needs no block.
        Err(error) if error.kind() == io::ErrorKind::StorageFull => {
            drop(disk().create(&dir.join(DAMAGED), 0)?)
        }
        Err(error) => return Err(error),
    }
    disk().sync_dir(dir)
}

/// The reason why the database must not be used again, if it is marked as damaged.
pub fn damage(dir: &Path) -> Option<String> {
    disk().read_text(&dir.join(DAMAGED)).ok()
}

/// Removes all generations except `number`, such as leftovers of an interrupted install.
///
/// # Errors
/// When an I/O error occurs.
pub fn remove_other_generations(dir: &Path, number: u64) -> io::Result<()> {
    let kept = generation_path(dir, number);
    for name in disk().list(dir)? {
        if name.starts_with(GENERATION) && dir.join(&name) != kept {
            disk().remove_tree(&dir.join(name))?;
        }
    }
    Ok(())
}
