//! Checks or creates the path of a `hostPath` volume according to its type.

#![allow(clippy::disallowed_methods)]

use std::io;
use std::os::unix::fs::{DirBuilderExt as _, FileTypeExt as _, OpenOptionsExt as _};
use std::path::{Component, Path};

#[derive(Debug, thiserror::Error)]
pub enum HostPathError {
    #[error("hostPath type check failed: {path} is not a {wanted}")]
    Type { path: String, wanted: &'static str },
    #[error("unknown hostPath type {0:?}")]
    Unknown(String),
    #[error("hostPath: {0} must be an absolute path without \"..\"")]
    Path(String),
    #[error("{path}: {source}")]
    Io { path: String, source: io::Error },
}

/// Checks that `path` has the type `type_`, creating it for the `…OrCreate` types. The empty type
/// checks nothing.
pub fn prepare(path: &Path, type_: &str) -> Result<(), HostPathError> {
    let text = || path.display().to_string();
    if !path.is_absolute() || path.components().any(|part| part == Component::ParentDir) {
        return Err(HostPathError::Path(text()));
    }

    let made = match type_ {
        "DirectoryOrCreate" => std::fs::DirBuilder::new()
            .recursive(true)
            .mode(0o755)
            .create(path),
        // `create_new`, because an existing path may be a FIFO, on which opening would block.
        "FileOrCreate" => std::fs::OpenOptions::new()
            .create_new(true)
            .append(true)
            .mode(0o644)
            .open(path)
            .map(drop),
        _ => Ok(()),
    };
    match made {
        Err(source) if source.kind() != io::ErrorKind::AlreadyExists => {
            return Err(HostPathError::Io {
                path: text(),
                source,
            });
        }
        _ => {}
    }

    let found = std::fs::metadata(path).map(|metadata| metadata.file_type());
    let is = |check: &dyn Fn(&std::fs::FileType) -> bool| found.as_ref().is_ok_and(check);
    let (is_fine, wanted) = match type_ {
        "" => (true, ""),
        "Directory" | "DirectoryOrCreate" => (is(&|file| file.is_dir()), "directory"),
        "File" | "FileOrCreate" => (is(&|file| file.is_file()), "file"),
        "Socket" => (is(&|file| file.is_socket()), "socket file"),
        "CharDevice" => (is(&|file| file.is_char_device()), "character device"),
        "BlockDevice" => (is(&|file| file.is_block_device()), "block device"),
        other => return Err(HostPathError::Unknown(other.to_owned())),
    };
    if is_fine {
        Ok(())
    } else {
        Err(HostPathError::Type {
            path: text(),
            wanted,
        })
    }
}

/// Creates a directory where a `hostPath` without a type has nothing, as containerd does.
pub(crate) fn make_missing(path: &Path) -> Result<(), HostPathError> {
    if path.exists() {
        Ok(())
    } else {
        prepare(path, "DirectoryOrCreate")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_are_checked_and_created_by_type() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("a/b");
        assert_eq!(
            prepare(&path, "Directory").unwrap_err().to_string(),
            format!(
                "hostPath type check failed: {} is not a directory",
                path.display()
            )
        );

        prepare(&path, "DirectoryOrCreate").unwrap();
        prepare(&path, "DirectoryOrCreate").unwrap();
        prepare(&path, "Directory").unwrap();
        assert!(matches!(
            prepare(&path, "File"),
            Err(HostPathError::Type { .. })
        ));
        assert!(matches!(
            prepare(&path, "FileOrCreate"),
            Err(HostPathError::Type { .. })
        ));

        prepare(&path.join("f"), "FileOrCreate").unwrap();
        prepare(&path.join("f"), "FileOrCreate").unwrap();
        prepare(&path.join("f"), "File").unwrap();
        assert!(matches!(
            prepare(&path.join("f"), "DirectoryOrCreate"),
            Err(HostPathError::Type { .. })
        ));

        prepare(Path::new("/dev/null"), "CharDevice").unwrap();
        prepare(&path.join("none"), "").unwrap();
    }

    #[test]
    fn relative_paths_and_parent_components_are_rejected() {
        let dir = tempfile::tempdir().unwrap();
        for path in [dir.path().join("../made"), "relative".into(), "".into()] {
            let error = prepare(&path, "DirectoryOrCreate").unwrap_err();
            assert!(matches!(error, HostPathError::Path(_)), "{error}");
        }
    }

    #[test]
    fn planted_fifos_and_symlinks_neither_block_nor_create_files() {
        let dir = tempfile::tempdir().unwrap();
        let (fifo, link) = (dir.path().join("fifo"), dir.path().join("link"));
        rustix::fs::mknodat(
            rustix::fs::CWD,
            &fifo,
            rustix::fs::FileType::Fifo,
            rustix::fs::Mode::RWXU,
            0,
        )
        .unwrap();
        std::os::unix::fs::symlink(dir.path().join("elsewhere"), &link).unwrap();
        for path in [fifo, link] {
            assert!(
                matches!(
                    prepare(&path, "FileOrCreate"),
                    Err(HostPathError::Type { .. })
                ),
                "{}",
                path.display()
            );
        }

        assert!(!dir.path().join("elsewhere").exists());
    }
}
