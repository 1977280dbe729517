//! Creates the data directory with etcd's permissions, and rejects one of etcd itself or of a newer
//! release. One that etcdutl has restored is converted.

use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::{fs, io};

use anyhow::{Context, Result, bail};
use kontiki_data_dir::{durable, format};
use kontiki_store::restore::etcdutl;

/// Access for the owner only, as in etcd.
const MODE: u32 = 0o700;

/// Creates a member's directories, and returns whether they already hold a member. `wal_dir` is the
/// log's directory, if it is separate.
pub fn prepare(dir: &Path, wal_dir: Option<&Path>) -> Result<bool> {
    format::check(dir)?;
    etcdutl::convert(dir, wal_dir).with_context(|| {
        format!(
            "cannot convert the data directory {}, which etcdutl has restored",
            dir.display()
        )
    })?;

    let member = dir.join("member");
    if member.join("wal").exists() || member.join("snap").join("db").exists() {
        bail!(
            "the data directory {} was written by etcd, whose log Kontiki cannot read: restore a snapshot (from \
`etcdctl snapshot save FILE`) to a new directory with `kontiki snapshot restore`, and use that directory as --data-dir",
            dir.display()
        );
    }

    let log = wal_dir.map_or_else(|| member.join("log"), Path::to_owned);
    let has_log = fs::read_dir(&log).is_ok_and(|mut entries| entries.next().is_some());
    for dir in [Some(dir), Some(&*member), wal_dir].into_iter().flatten() {
        make(dir).with_context(|| format!("cannot create the directory {}", dir.display()))?;
    }
    Ok(has_log)
}

fn make(dir: &Path) -> io::Result<()> {
    match fs::metadata(dir) {
        Ok(found) if !found.is_dir() => Err(io::ErrorKind::NotADirectory.into()),
        Ok(found) => {
            let mode = found.permissions().mode() & 0o777;
            if mode != MODE {
                tracing::warn!(
                    dir = %dir.display(),
                    permission = format!("{mode:o}"),
                    recommended = format!("{MODE:o}"),
                    "the directory exists, but other users can read it"
                );
            }
            Ok(())
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound => durable::create_dir(dir),
        Err(error) => Err(error),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn new_directories_are_private() {
        let parent = tempfile::tempdir().unwrap();
        let dir = parent.path().join("a/b.etcd");
        assert!(!prepare(&dir, None).unwrap());
        for made in [&dir, &dir.join("member")] {
            assert_eq!(
                fs::metadata(made).unwrap().permissions().mode() & 0o777,
                0o700
            );
        }
        assert!(!prepare(&dir, None).unwrap());
    }

    #[test]
    fn a_member_is_detected_by_its_log() {
        let parent = tempfile::tempdir().unwrap();
        let (dir, wal) = (parent.path().join("d"), parent.path().join("w"));
        prepare(&dir, Some(&wal)).unwrap();
        fs::write(wal.join("0.log"), "x").unwrap();
        assert!(prepare(&dir, Some(&wal)).unwrap() && !prepare(&dir, None).unwrap());
    }

    #[test]
    fn a_directory_written_by_etcd_is_rejected() {
        for file in [
            "member/wal/0000000000000000-0000000000000000.wal",
            "member/snap/db",
        ] {
            let dir = tempfile::tempdir().unwrap();
            let path = dir.path().join(file);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(&path, "x").unwrap();
            let refused = prepare(dir.path(), None).unwrap_err().to_string();
            assert!(
                refused.contains("was written by etcd")
                    && refused.contains("kontiki snapshot restore"),
                "{refused}"
            );
        }
    }
}
