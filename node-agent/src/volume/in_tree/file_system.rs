//! Formats, checks and mounts the file system of a disk. Only a disk that is readable, unused and
//! has no signature of any kind is formatted.

use std::io::{self, ErrorKind, Read as _};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::Path;

use rustix::fs::StatVfsMountFlags;
use tokio::process::Command;

use super::{InTreeError, InTreeVolume, Request, scsi};
use crate::io::{blocking_at, directory, spawn_blocking, with_path};
use crate::limits::{CSI_CALL_TIMEOUT, DISK_FORMAT_TIMEOUT};
use crate::volume::program::{self, ProgramError};

const DEFAULT_TYPE: &str = "ext4";
/// The exit code of `blkid` without a signature, but also if it cannot read.
const NOTHING_FOUND: i32 = 2;
/// A bit in the exit code of `fsck`.
const ERRORS_LEFT: i32 = 4;
/// Covers the superblocks of all common file systems.
const PROBED_BYTES: u64 = 1 << 20;

/// Mounts the device for the node.
pub(super) async fn stage(device: &Path, request: &Request<'_>) -> Result<(), InTreeError> {
    let volume = request.volume;
    // Any pod may name one of the node's own disks.
    scsi::check_unused(device).await?;
    let fs_type = prepare(device, volume).await?;

    let mut mount = Command::new("mount");
    // With `-w`, it does not fall back to read-only.
    mount.args([
        if volume.is_read_only { "-r" } else { "-w" },
        "-t",
        &fs_type,
    ]);
    if !volume.mount_options.is_empty() {
        mount.args(["-o", &volume.mount_options.join(",")]);
    }

    make_mount_point(request.staging).await?;
    program::run(mount.args([device, request.staging]), CSI_CALL_TIMEOUT).await?;
    Ok(())
}

/// Shows the staged file system to a pod.
pub(super) async fn bind(request: &Request<'_>) -> Result<(), InTreeError> {
    let staging = request.staging;
    // A pod must never write to the bare mount point.
    if !is_mounted(staging).await? {
        return Err(with_path(staging, io::Error::other("nothing was mounted")).into());
    }

    // A pod that only reads may have come first.
    let status = blocking_at(staging, |staging| rustix::fs::statvfs(staging)).await?;
    let flags = status.map_err(io::Error::from)?.f_flag;
    if flags.contains(StatVfsMountFlags::RDONLY) && !request.volume.is_read_only {
        let mut remount = Command::new("mount");
        program::run(
            remount.args(["-o", "remount,rw"]).arg(staging),
            CSI_CALL_TIMEOUT,
        )
        .await?;
    }

    // Two jobs: if this future is dropped, a late mount must fail once the mount point is removed.
    make_mount_point(request.target).await?;
    let target = request.target.to_owned();
    let mount = move |staging: &Path| rustix::mount::mount_bind(staging, target);
    let mounted = blocking_at(staging, mount).await?;
    mounted.map_err(|error| with_path(request.target, error.into()).into())
}

/// Unmounts at once rather than lazily, because the disk may go to another node next.
pub(super) async fn unmount(path: &Path) -> Result<(), InTreeError> {
    if is_mounted(path).await? {
        program::run(Command::new("umount").arg(path), CSI_CALL_TIMEOUT).await?;
    }

    // This also drops the copies of the mount in other namespaces.
    match remove_dir(path).await {
        // Files that a driver has left are not ours to delete, and must not hold up the pod.
        Err(error) if error.kind() == ErrorKind::ResourceBusy => Err(with_path(path, error).into()),
        _ => Ok(()),
    }
}

pub(super) async fn is_mounted(path: &Path) -> io::Result<bool> {
    blocking_at(path, directory::is_mounted).await
}

pub(super) async fn make_mount_point(path: &Path) -> io::Result<()> {
    let mut builder = std::fs::DirBuilder::new();
    builder.recursive(true).mode(0o750);

    let created = blocking_at(path, move |path| builder.create(path)).await?;
    created.map_err(|error| with_path(path, error))
}

/// Removes a directory if it is empty, and nothing is mounted on it.
pub(super) async fn remove_dir(path: &Path) -> io::Result<()> {
    blocking_at(path, |path| std::fs::remove_dir(path)).await?
}

/// Returns the type of the file system.
async fn prepare(device: &Path, volume: &InTreeVolume) -> Result<String, InTreeError> {
    let wanted = volume.fs_type.as_deref().unwrap_or(DEFAULT_TYPE);
    // It becomes part of a program's name.
    if !wanted.bytes().all(|byte| byte.is_ascii_alphanumeric()) {
        return Err(InTreeError::Invalid("fsType"));
    }

    let is_ext = |name: &str| name.starts_with("ext");
    match probe(device).await? {
        Some(found) if found != wanted && !(is_ext(&found) && is_ext(wanted)) => {
            return Err(InTreeError::Occupied(
                device.to_owned(),
                found,
                wanted.to_owned(),
            ));
        }
        Some(_) if volume.is_read_only => {}
        Some(_) => repair(device).await?,
        None if volume.is_read_only => return Err(InTreeError::Unformatted(device.to_owned())),
        None => {
            let mut mkfs = Command::new(format!("mkfs.{wanted}"));
            if is_ext(wanted) {
                // A whole disk, with no blocks reserved for root.
                mkfs.args(["-F", "-m0"]);
            }
            program::run(mkfs.arg(device), DISK_FORMAT_TIMEOUT).await?;
        }
    }
    Ok(wanted.to_owned())
}

/// What the disk contains, or `None` if it is blank.
async fn probe(device: &Path) -> Result<Option<String>, InTreeError> {
    // While it is open, the kernel keeps these pages for `blkid`, even if the disk goes away.
    let path = device.to_owned();
    let read = move || {
        let mut start = std::fs::File::open(path)?.take(PROBED_BYTES);
        io::copy(&mut start, &mut io::sink()).map(|_| start)
    };
    let _open = spawn_blocking(read)
        .await?
        .map_err(|error| with_path(device, error))?;

    let mut blkid = Command::new("blkid");
    blkid.args(["-p", "-o", "export"]).arg(device);
    let tags = match program::run(&mut blkid, CSI_CALL_TIMEOUT).await {
        Err(error) if error.exit_code() == Some(NOTHING_FOUND) => return Ok(None),
        tags => tags?,
    };

    Ok(contents(&tags).map(str::to_owned))
}

/// Reads the output of `blkid`. On a partition, that also describes its entry in the disk's table.
fn contents(tags: &str) -> Option<&str> {
    let tag = |name| tags.lines().find_map(|line| line.strip_prefix(name));
    let is_about_place =
        |line: &str| line.starts_with("DEVNAME=") || line.starts_with("PART_ENTRY_");

    let found = tag("PTTYPE=").map(|_| "a partition table").or(tag("TYPE="));
    let is_blank = tags.lines().all(is_about_place);
    (!is_blank).then(|| found.unwrap_or("unknown data"))
}

/// As with a kubelet, a node without `fsck` mounts the disk unchecked.
async fn repair(device: &Path) -> Result<(), InTreeError> {
    match program::run(
        Command::new("fsck").arg("-a").arg(device),
        DISK_FORMAT_TIMEOUT,
    )
    .await
    {
        Err(error @ ProgramError::Timeout(_)) => Err(error.into()),
        Err(error)
            if error
                .exit_code()
                .is_some_and(|code| code & ERRORS_LEFT != 0) =>
        {
            Err(InTreeError::Damaged(device.to_owned(), error))
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_partition_is_blank_if_blkid_knows_only_its_entry() {
        let entry = "DEVNAME=/dev/sdb1\nPART_ENTRY_SCHEME=gpt\nPART_ENTRY_TYPE=0x83\n";

        assert_eq!(contents(entry), None);
        assert_eq!(contents(&format!("{entry}TYPE=xfs\n")), Some("xfs"));
        assert_eq!(contents(&format!("{entry}UUID=1\n")), Some("unknown data"));
    }
}
