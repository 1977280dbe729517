//! Finds etcd's database in what the operator has: a snapshot, or the data of a dead member. Either
//! may be compressed with gzip, and the data may be a directory or a tar archive.

use std::fs::File;
use std::io::{self, Read, Seek as _};
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use anyhow::{Context, Result, bail, ensure};
use flate2::read::MultiGzDecoder;
use kontiki_store::bolt::{Db, trailer};

use crate::file;

pub(super) const NO_CHECKSUM: &str = "This is a member's database, not a snapshot. It has no checksum, and \
    may lack the member's last writes. Take it from the member that ran longest, while no etcd runs on it.";

/// The database's path in a member's data directory, and in the two directories below.
const IN_DIRECTORY: [&str; 3] = ["member/snap/db", "snap/db", "db"];

const PAGE_SIZE_MIN: u64 = 4096;

/// Bytes at an offset by which a format is known.
type Magic = (u64, &'static [u8]);
const GZIP: Magic = (0, b"\x1f\x8b");
const TAR: Magic = (257, b"ustar");

pub(super) struct Source {
    pub file: File,
    pub has_checksum: bool,
}

pub(super) fn open(path: &Path) -> Result<Source> {
    let name = path.display();
    let file = unpack(path).with_context(|| format!("cannot read {name}"))?;
    ensure!(
        !file::is_backup(&file),
        "{name} is a backup of Kontiki: use `kontiki backup restore`"
    );

    // Only a member's database consists of whole pages. Anything else has or had a checksum.
    let size = file.metadata()?.len();
    let has_checksum = trailer::is_present(size);
    let unknown = || {
        format!(
            "{name} is truncated, or neither a snapshot of etcd nor a member's `member/snap/db`"
        )
    };
    ensure!(
        has_checksum || size.is_multiple_of(PAGE_SIZE_MIN),
        unknown()
    );

    if has_checksum {
        file::verify_snapshot(&file).with_context(|| format!("{name} is truncated or damaged"))?;
    } else {
        Db::open(&file).with_context(unknown)?;
    }
    Ok(Source { file, has_checksum })
}

fn unpack(path: &Path) -> Result<File> {
    if path.is_dir() {
        let mut candidates = IN_DIRECTORY.iter().map(|inner| path.join(inner));
        let found = candidates.find(|file| file.is_file());
        return Ok(File::open(
            found.context("the directory has no member/snap/db")?,
        )?);
    }

    let mut file = File::open(path)?;
    if has_magic(&file, GZIP) {
        file = spool(MultiGzDecoder::new(file))?;
    }
    if has_magic(&file, TAR) {
        file = extract(file)?;
    }
    Ok(file)
}

fn has_magic(file: &File, (offset, magic): Magic) -> bool {
    let mut found = vec![0; magic.len()];
    file.read_exact_at(&mut found, offset).is_ok() && found == magic
}

/// Takes the only database of an archive. Of several, one may be far behind.
fn extract(archive: File) -> Result<File> {
    let mut archive = tar::Archive::new(archive);
    let mut found = None;

    for entry in archive.entries()? {
        let entry = entry?;
        let path = entry.path()?;
        // The other files of `snap` are named `INDEX.snap.db`, and only wait to be applied.
        let is_snapshot = path.extension().is_some_and(|it| it == "db")
            && !path.to_string_lossy().ends_with(".snap.db");
        if !(path.ends_with("db") || is_snapshot) || entry.header().entry_type().is_dir() {
            continue;
        }

        if found.replace(spool(entry)?).is_some() {
            bail!("the archive has several databases: unpack it, and name one");
        }
    }
    found.context("the archive has no member/snap/db")
}

/// Copies into a file without a name, which never outlives the process. `/tmp` may be too small.
fn spool(mut input: impl Read) -> Result<File> {
    let directory = std::env::var_os("TMPDIR").unwrap_or_else(|| "/var/tmp".into());
    let mut copy = || {
        let mut file = tempfile::tempfile_in(&directory)?;
        io::copy(&mut input, &mut file)?;
        file.rewind().map(|()| file)
    };
    copy().with_context(|| {
        format!(
            "cannot unpack it in {}, which TMPDIR changes",
            directory.display()
        )
    })
}
