//! Mounts NFS shares, one mount for each volume of a pod.
//!
//! Any system call on a share blocks for as long as its server is away. So the agent never looks at
//! one: programs do, which it can kill. Mount points are in the run directory, apart from the pod's
//! files, and are removed only by `rmdir`. They are also the only record of what is mounted, and a
//! reboot removes both.

#![allow(clippy::disallowed_methods)]

mod share;

use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use rustix::io::Errno;
use rustix::mount::UnmountFlags;
use tokio::process::Command;
use tokio::time::{Instant, timeout};

use self::share::INSTALL;
pub(crate) use self::share::Share;
use super::program::{self, ProgramError};
use crate::io::directory::{component, is_mounted};
use crate::io::files::Files;
use crate::io::{blocking_at, spawn_blocking, with_path};
use crate::limits::{NFS_CALL_TIMEOUT, NFS_MOUNT_TIMEOUT};

/// Where `mount` looks for the helper.
const HELPERS: [&str; 2] = ["/sbin/mount.nfs", "/usr/sbin/mount.nfs"];

#[derive(Debug, thiserror::Error)]
pub(crate) enum NfsError {
    #[error(transparent)]
    MountPoint(#[from] io::Error),
    #[error("the NFS server {0:?} is neither a host name nor an IP address")]
    Server(String),
    #[error("the node cannot resolve the NFS server {0}: {1}")]
    Resolve(String, io::Error),
    #[error("for NFS version {0}, {INSTALL}")]
    Version(String),
    #[error("cannot mount {0}: {1}")]
    Mount(String, String),
}

/// Why a program that has looked at a share has failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CallError {
    #[error("the server does not respond")]
    Silent,
    #[error(transparent)]
    Program(ProgramError),
}

/// Mounts the share unless it is mounted, and returns the mount point.
pub(crate) async fn mount(
    files: &Files,
    pod_uid: &str,
    volume: &str,
    share: &Share,
) -> Result<PathBuf, NfsError> {
    let source = share.source()?;
    let target = files.shares_dir().join(pod_uid).join(volume);
    if blocking_at(&target, is_mounted).await? {
        return Ok(target);
    }
    blocking_at(&target, make_mount_point).await??;

    let has_helper = spawn_blocking(has_helper).await.map_err(io::Error::from)?;
    let attempts = if has_helper {
        vec![share.helper_options()]
    } else {
        kernel_options(share).await?
    };

    let deadline = Instant::now() + NFS_MOUNT_TIMEOUT;
    let mut errors = Vec::new();
    for options in attempts.iter().take_while(|_| Instant::now() < deadline) {
        let mut command = Command::new("mount");
        let result = run(
            command
                .args(["-t", "nfs", "-o", options, &source])
                .arg(&target),
            deadline,
        )
        .await;
        // Whatever the program says: a pod must never write to the bare mount point.
        if blocking_at(&target, is_mounted).await? {
            return Ok(target);
        }
        errors.push(match result {
            Ok(()) => "nothing was mounted".to_owned(),
            Err(error) => error.to_string(),
        });
    }

    errors.dedup();
    let hint = if has_helper {
        String::new()
    } else {
        format!(". Unless the server offers NFSv4, {INSTALL}")
    };
    Err(NfsError::Mount(source, errors.join("; ") + &hint))
}

fn make_mount_point(path: &Path) -> io::Result<()> {
    let created = std::fs::DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(path);
    created.map_err(|error| with_path(path, error))
}

fn has_helper() -> bool {
    HELPERS.iter().any(|helper| Path::new(helper).exists())
}

async fn kernel_options(share: &Share) -> Result<Vec<String>, NfsError> {
    let found = tokio::net::lookup_host((share.server.as_str(), 0)).await;
    let found = found.map_err(|error| NfsError::Resolve(share.server.clone(), error))?;
    share.kernel_options(&found.map(|address| address.ip()).collect::<Vec<_>>())
}

/// Fails if the server of a mounted share is away. The pod's shim would block on it when it starts
/// a container.
pub(crate) async fn probe(target: &Path) -> Result<(), CallError> {
    // Unlike the attributes of files, these are never cached.
    run(
        Command::new("stat").arg("-f").arg(target),
        Instant::now() + NFS_CALL_TIMEOUT,
    )
    .await
}

/// Unmounts all shares of a pod whose containers are gone, even if their servers are too.
pub(crate) async fn unmount(files: &Files, pod_uid: &str) -> io::Result<()> {
    let Ok(name) = component(pod_uid.as_ref()) else {
        return Ok(());
    };
    let dir = files.shares_dir().join(name);
    let targets = match blocking_at(&dir, mount_points).await? {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        targets => targets?,
    };

    for target in targets {
        detach(target.clone(), NFS_CALL_TIMEOUT).await?;
        spawn_blocking(move || std::fs::remove_dir(target)).await??;
    }
    spawn_blocking(move || std::fs::remove_dir(dir)).await?
}

/// Lists a pod's mount points without looking at what is mounted on them.
fn mount_points(pod_dir: &Path) -> io::Result<Vec<PathBuf>> {
    let entries = std::fs::read_dir(pod_dir)?;
    entries.map(|entry| Ok(entry?.path())).collect()
}

/// The mount point is free at once, but the call goes on to close the session with the server. So
/// it gets a thread that nothing has to wait for, not even the agent's exit.
async fn detach(target: PathBuf, time_limit: Duration) -> io::Result<()> {
    let (sender, result) = tokio::sync::oneshot::channel();
    let unmount = move || {
        sender.send(rustix::mount::unmount(
            &target,
            UnmountFlags::DETACH | UnmountFlags::NOFOLLOW,
        ))
    };
    std::thread::Builder::new()
        .name("nfs-unmount".to_owned())
        .spawn(unmount)?;

    match timeout(time_limit, result).await {
        // `EINVAL` is no mount point.
        Ok(Ok(Err(error))) if error != Errno::INVAL => Err(error.into()),
        _ => Ok(()),
    }
}

async fn run(command: &mut Command, deadline: Instant) -> Result<(), CallError> {
    match program::run(command, deadline.saturating_duration_since(Instant::now())).await {
        Ok(_) => Ok(()),
        Err(ProgramError::Timeout(_)) => Err(CallError::Silent),
        Err(error) => Err(CallError::Program(error)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The pool's only thread is kept busy, so only the async worker could remove the directory.
    #[test]
    fn mount_points_are_not_removed_on_an_async_worker() {
        let dir = tempfile::tempdir().unwrap();
        let files = Files::new(dir.path().join("data"), dir.path().join("run"));
        let pod_dir = files.shares_dir().join("uid");
        std::fs::create_dir_all(&pod_dir).unwrap();
        let runtime = tokio::runtime::Builder::new_current_thread()
            .max_blocking_threads(1)
            .build()
            .unwrap();
        let (release, released) = std::sync::mpsc::channel::<()>();
        runtime.spawn_blocking(move || released.recv());

        runtime.block_on(async move {
            let mut unmounting = Box::pin(unmount(&files, "uid"));
            assert!(futures::poll!(&mut unmounting).is_pending());
            assert!(pod_dir.exists());

            drop(release);
            unmounting.await.unwrap();
            assert!(!pod_dir.exists());
        });
    }
}
