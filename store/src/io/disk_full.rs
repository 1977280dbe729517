//! Handles a full disk: the member exits with a message that names the disk and the directory.
//!
//! If the log or the state database runs out of space, the member exits at once. A leader that
//! cannot write would block the whole cluster; when it exits, the others elect a new one within a
//! fraction of a second. RocksDB would reject all writes after a failed flush anyway. No
//! acknowledged write is lost, because the log allocates its space before using it. An incoming
//! snapshot is only rejected: its partial files are removed, and the leader sends it again.

use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// Whether `error` means that the disk or quota is full.
pub fn is_full(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded
    )
}

/// Fails with `StorageFull`, and names the disk, unless `dir` has room for `bytes` more.
pub(crate) fn ensure_room(dir: &Path, bytes: u64) -> io::Result<()> {
    let Some(free) = super::disk::disk()
        .free_bytes(dir)
        .filter(|free| *free < bytes)
    else {
        return Ok(());
    };

    let needed_mib = bytes.div_ceil(1 << 20);
    let free_mib = free >> 20;
    let message = format!(
        "{} needs {needed_mib} MiB, but {free_mib} are free",
        describe(dir)
    );
    Err(io::Error::new(io::ErrorKind::StorageFull, message))
}

/// Exits the process if `error` means that `dir` has no space left for `what`.
pub fn exit_if_full(error: &io::Error, dir: &Path, what: &str) {
    if !is_full(error) {
        return;
    }
    super::exit(&format!(
        "{} has no space for {what}; free some space and restart this member",
        describe(dir)
    ));
}

/// `no space left on /dev/vda1, mounted at /var: /var/lib/kontiki`.
pub fn describe(dir: &Path) -> String {
    let mounts = fs::read_to_string("/proc/self/mountinfo").unwrap_or_default();
    let device = fs::metadata(dir).map(|found| found.dev()).ok();
    let disk = device.and_then(|device| disk(&mounts, device, dir));
    match disk {
        Some((source, mounted)) => {
            format!(
                "no space left on {source}, mounted at {}: {}",
                mounted.display(),
                dir.display()
            )
        }
        None => format!("no space left on the disk of {0}: {0}", dir.display()),
    }
}

/// The file system of `dir` and its mount point, from `/proc/self/mountinfo`
/// (proc_pid_mountinfo(5)). If it is mounted several times, the nearest mount above `dir` counts.
fn disk(mounts: &str, device: u64, dir: &Path) -> Option<(String, PathBuf)> {
    let device = format!(
        "{}:{}",
        rustix::fs::major(device),
        rustix::fs::minor(device)
    );
    let dir = fs::canonicalize(dir).unwrap_or_else(|_| dir.to_owned());

    let mount = |line: &str| {
        // `id parent major:minor root mount-point … - type source …`
        let (mount, system) = line.split_once(" - ")?;
        let mut fields = mount.split(' ').skip(2);
        let same_device = fields.next()? == device;
        let mounted = PathBuf::from(fields.nth(1)?.replace("\\040", " "));
        let source = system.split(' ').nth(1)?.to_owned();
        (same_device && dir.starts_with(&mounted)).then_some((source, mounted))
    };

    mounts
        .lines()
        .filter_map(mount)
        .max_by_key(|(_, mounted)| mounted.components().count())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_nearest_mount_point_is_reported() {
        let mounts = "\
            22 1 254:1 / / rw,relatime shared:1 - ext4 /dev/vda1 rw\n\
            30 22 254:16 / /srv\\040data rw shared:2 - ext4 /dev/vdb rw\n\
            31 22 254:16 /sub /srv\\040data/deep rw - ext4 /dev/vdb rw\n\
            32 22 0:40 / /elsewhere rw - tmpfs none rw\n";
        let on = |device, dir: &str| disk(mounts, device, Path::new(dir));
        let vdb = rustix::fs::makedev(254, 16);

        assert_eq!(
            on(vdb, "/srv data/m0"),
            Some(("/dev/vdb".to_owned(), "/srv data".into()))
        );
        assert_eq!(
            on(vdb, "/srv data/deep/m0"),
            Some(("/dev/vdb".to_owned(), "/srv data/deep".into()))
        );
        assert_eq!(
            on(rustix::fs::makedev(254, 1), "/m0"),
            Some(("/dev/vda1".to_owned(), "/".into()))
        );
        assert_eq!(on(rustix::fs::makedev(0, 40), "/m0"), None);
    }

    #[test]
    fn the_message_names_the_disk_and_the_directory() {
        let dir = tempfile::tempdir().unwrap();
        let message = describe(dir.path());
        assert!(
            message.starts_with("no space left on ")
                && message.ends_with(&format!(": {}", dir.path().display())),
            "{message}"
        );
    }
}
