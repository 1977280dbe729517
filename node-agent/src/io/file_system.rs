//! Recognises the file systems that are unfit for a data directory.

use std::path::Path;

/// This one holds containers, but loses all data at a reboot.
pub(crate) const TMPFS: &str = "tmpfs";

/// A mount on the directory would hide the node's credentials.
pub(crate) const REMEDY: &str = "Stop Kontiki, move its --data-dir to ext4 or XFS, such as a volume of Docker, and name the new place";

/// The numbers are those of linux/magic.h.
const UNFIT: [(u32, &str); 6] = [
    (0x0102_1994, TMPFS),
    (0x794c_7630, "overlayfs"),
    (0x6969, "NFS"),
    (0xfe53_4d42, "SMB"),
    (0xf15f, "eCryptfs"),
    (0x0102_1997, "9p"),
];

/// Returns the name of the directory's file system, if that is unfit.
pub(crate) fn unfit(directory: &Path) -> Option<&'static str> {
    // The directory may not exist yet.
    let status = std::path::absolute(directory)
        .ok()?
        .ancestors()
        .find_map(|directory| rustix::fs::statfs(directory).ok())?;

    let (_, name) = UNFIT
        .iter()
        .find(|(magic, _)| status.f_type as u32 == *magic)?;
    Some(name)
}

/// Why no container can start with its files below this directory.
pub fn obstacle(directory: &Path) -> Option<String> {
    let kind = unfit(directory).filter(|kind| *kind != TMPFS)?;
    Some(describe_obstacle(directory, kind))
}

/// Works like [`obstacle`] for an agent's data directory, and adds the remedy.
pub(crate) fn obstacle_of_agent(data_dir: &Path) -> Option<String> {
    obstacle(data_dir).map(|cause| format!("{cause}. {REMEDY}"))
}

pub(crate) fn describe_obstacle(directory: &Path, kind: &str) -> String {
    let directory = directory.display();
    format!("{directory} is on {kind}, which cannot hold the writable layers of containers")
}
