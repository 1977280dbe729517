//! Tells whether a directory is on a network share, so that a backup there leaves the machine.

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::mpsc;

use super::limits::SHARE_TIMEOUT;

/// From statfs(2). FUSE counts, since it does not tell sshfs, s3fs or GlusterFS from a local disk.
const NETWORK_FILE_SYSTEMS: [u32; 11] = [
    0x0000_517b, // SMB
    0x0000_6969, // NFS
    0x00c3_6400, // Ceph
    0x0116_1970, // GFS2
    0x0bd0_0bd0, // Lustre
    0x5346_414f, // OpenAFS
    0x6573_5546, // FUSE
    0x6b41_4653, // AFS
    0x7461_636f, // OCFS2
    0xfe53_4d42, // SMB 2
    0xff53_4d42, // CIFS
];

/// Neither directory need exist. A share that holds the data directory has the keys anyway.
pub(crate) fn is_remote(directory: &Path, data_dir: &Path) -> bool {
    let Some((path, device)) = nearest_existing(directory) else {
        return false;
    };

    let is_network = rustix::fs::statfs(&path)
        .is_ok_and(|about| NETWORK_FILE_SYSTEMS.contains(&(about.f_type as u32)));
    is_network && nearest_existing(data_dir).is_none_or(|(_, own)| own != device)
}

/// Works like [`is_remote`], but is false for a share that hangs, which must not hold up a server.
pub(crate) fn is_known_to_be_remote(directory: &Path, data_dir: &Path) -> bool {
    let directory = directory.to_owned();
    let data_dir = data_dir.to_owned();
    let (answer, answered) = mpsc::channel();
    std::thread::spawn(move || answer.send(is_remote(&directory, &data_dir)));
    answered.recv_timeout(SHARE_TIMEOUT).unwrap_or(false)
}

/// Returns the directory or its nearest ancestor, with its device.
fn nearest_existing(directory: &Path) -> Option<(PathBuf, u64)> {
    let absolute = std::path::absolute(directory).ok()?;
    let mut ancestors = absolute.ancestors();
    ancestors.find_map(|path| Some((path.to_owned(), path.metadata().ok()?.dev())))
}
