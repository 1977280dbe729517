//! Describes the device nodes of this machine for a container's plan.

#![allow(clippy::disallowed_methods)]

use std::io;
use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};

use super::plan::Device;

impl Device {
    /// The device at `host`, or as with containerd all devices below that directory. They get the
    /// place `path` in the container, and may be read and written.
    pub(crate) fn all_at(host: &Path, path: PathBuf) -> io::Result<Vec<Self>> {
        let status = std::fs::metadata(host)?;
        let kind = status.file_type();

        if kind.is_dir() {
            let mut all = Vec::new();
            for entry in std::fs::read_dir(host)? {
                let entry = entry?;
                if !entry.file_type()?.is_symlink() {
                    all.extend(Self::all_at(&entry.path(), path.join(entry.file_name()))?);
                }
            }
            return Ok(all);
        }

        let device = Self {
            path,
            is_block: kind.is_block_device(),
            major: rustix::fs::major(status.rdev()),
            minor: rustix::fs::minor(status.rdev()),
            mode: status.mode() & 0o777,
            uid: status.uid(),
            gid: status.gid(),
            may_read: true,
            may_write: true,
        };
        let is_device = kind.is_block_device() || kind.is_char_device();
        Ok(if is_device { vec![device] } else { Vec::new() })
    }

    /// Limits the access to `permissions`, of the letters `r`, `w` and `m`.
    pub(crate) fn permitting(self, permissions: &str) -> Self {
        Self {
            may_read: permissions.contains('r'),
            may_write: permissions.contains('w'),
            ..self
        }
    }
}
