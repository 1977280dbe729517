//! Small files and directories that survive a power loss, accessible only to their owner.

use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _, OpenOptionsExt as _};
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};

const FILE_MODE: u32 = 0o600;

/// Replaces a file atomically: write, sync, rename, sync the directory. A file that is as it should
/// be stays, so that repeating a write needs no free space.
///
/// # Errors
/// After a failure, the file has its old or its new contents.
pub fn write(path: &Path, contents: &[u8]) -> io::Result<()> {
    if is_written(path, contents) {
        // The process that wrote it may have died before it had synced.
        return File::open(path)?
            .sync_all()
            .and_then(|()| sync_parent(path));
    }

    // Threads that write the same file must not rename or remove each other's copy.
    static WRITES: AtomicU64 = AtomicU64::new(0);
    let pid = std::process::id();
    let serial = WRITES.fetch_add(1, Ordering::Relaxed);
    let next = path.with_added_extension(format!("{pid}-{serial}.next"));

    // A crashed process with the same id may have left one, with other permissions.
    let _ = fs::remove_file(&next);
    let mut file = OpenOptions::new()
        .write(true)
        .create_new(true)
        .mode(FILE_MODE)
        .open(&next)?;

    let written = file
        .write_all(contents)
        .and_then(|()| file.sync_all())
        .and_then(|()| fs::rename(&next, path));
    written.inspect_err(|_| drop(fs::remove_file(&next)))?;
    sync_parent(path)
}

fn is_written(path: &Path, contents: &[u8]) -> bool {
    let Ok(found) = path.symlink_metadata() else {
        return false;
    };
    // The directory's owner could replace it anyway. Anybody else must not keep a file that is
    // meant to be private.
    let is_private = found.mode() & 0o777 == FILE_MODE
        && parent(path)
            .metadata()
            .is_ok_and(|dir| dir.uid() == found.uid());

    found.is_file() && is_private && fs::read(path).is_ok_and(|present| present == contents)
}

/// Creates a directory and its missing parents. A file in it is only durable if the whole path is.
///
/// # Errors
/// When a directory cannot be created, or a file is in the way.
pub fn create_dir(dir: &Path) -> io::Result<()> {
    let missing: Vec<&Path> = dir
        .ancestors()
        .take_while(|dir| !dir.as_os_str().is_empty() && !dir.exists())
        .collect();
    DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
    missing.into_iter().try_for_each(sync_parent)
}

fn sync_parent(path: &Path) -> io::Result<()> {
    File::open(parent(path))?.sync_all()
}

fn parent(path: &Path) -> &Path {
    path.parent()
        .filter(|parent| !parent.as_os_str().is_empty())
        .unwrap_or(Path::new("."))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    #[test]
    fn files_and_directories_are_private() {
        let root = tempfile::tempdir().unwrap();
        let (dir, file) = (root.path().join("a/b"), root.path().join("a/b/key.pem"));
        create_dir(&dir).unwrap();
        fs::write(&file, "old").unwrap();
        write(&file, b"new").unwrap();
        assert_eq!(fs::read(&file).unwrap(), b"new");
        let mode = |path| fs::metadata(path).unwrap().permissions().mode() & 0o777;
        assert_eq!((mode(&dir), mode(&file)), (0o700, 0o600));
    }

    #[test]
    fn a_file_is_replaced_only_if_its_contents_or_its_mode_differ() {
        let root = tempfile::tempdir().unwrap();
        let file = root.path().join("file");
        let is_replaced = |contents: &[u8]| {
            let before = File::open(&file).unwrap();
            write(&file, contents).unwrap();
            before.metadata().unwrap().nlink() == 0
        };

        write(&file, b"old").unwrap();
        assert!(!is_replaced(b"old") && is_replaced(b"new"));
        fs::set_permissions(&file, fs::Permissions::from_mode(0o644)).unwrap();
        assert!(is_replaced(b"new"));
    }

    #[test]
    fn concurrent_writes_all_succeed_and_leave_a_whole_file() {
        let root = tempfile::tempdir().unwrap();
        let file = &root.path().join("file");

        std::thread::scope(|scope| {
            for byte in 0..4 {
                scope.spawn(move || {
                    for _ in 0..20 {
                        write(file, &[byte; 1000]).unwrap();
                        assert_eq!(fs::read(file).unwrap().len(), 1000);
                    }
                });
            }
        });
    }

    #[test]
    fn a_failed_write_leaves_nothing_behind() {
        let root = tempfile::tempdir().unwrap();
        create_dir(&root.path().join("taken/by")).unwrap();
        let error = write(&root.path().join("taken"), b"new").unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::IsADirectory);
        assert_eq!(fs::read_dir(root.path()).unwrap().count(), 1);
    }
}
