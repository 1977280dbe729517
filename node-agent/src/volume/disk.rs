//! Prepares volumes: `emptyDir`, volumes from API objects, `hostPath`, persistent ones.

mod atomic;
mod host_path;
mod persistent;

use std::fs::DirBuilder;
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::Path;

pub use atomic::write as write_atomically;
pub(crate) use atomic::write_around;
pub(crate) use host_path::make_missing as make_missing_host_path;
pub use host_path::{HostPathError, prepare as prepare_host_path};
pub use persistent::{link, make as make_persistent, share};

use crate::io::directory::Directory;

/// Creates an `emptyDir`, writable by all users. With an `fsGroup` it belongs to that group and is
/// set-group-id.
pub fn make_empty_dir(path: &Path, group: Option<u32>) -> io::Result<()> {
    let volume = open_volume(path)?;
    volume.set_group(group)?;
    // After `fchown`, which clears the set-group-id bit.
    volume.set_mode(empty_dir_mode(group))
}

pub fn empty_dir_mode(group: Option<u32>) -> u32 {
    if group.is_some() { 0o2777 } else { 0o777 }
}

/// Opens or creates the directory of a volume. Its parents are accessible only to the agent.
fn open_volume(path: &Path) -> io::Result<Directory> {
    let (Some(parent), Some(name)) = (path.parent(), path.file_name()) else {
        return Err(io::ErrorKind::InvalidInput.into());
    };
    DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(parent)?;
    Directory::open(parent)?.make(name, 0o755)
}
