//! Notices a data disk that hangs or fails, on which no pod can start.
//!
//! Heartbeats need no disk, so they say nothing about it. A node that is not ready loses its
//! replicas, and therefore the probe asks little: to overwrite one byte, with plenty of time.

#![allow(clippy::disallowed_methods)]

use std::fs::File;
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;
use std::time::Duration;

use rustix::io::Errno;
use tokio::sync::watch;
use tokio::time::sleep;

use crate::io::spawn_blocking;
use crate::limits::DISK_PROBE_INTERVALS_MAX;

const FILE: &str = "disk-probe";

/// Keeps `problem` up to date. Never returns.
pub(crate) async fn keep_probing(
    data_dir: &Path,
    interval: Duration,
    problem: &watch::Sender<Option<String>>,
) {
    loop {
        let alarm = async {
            // In steps, so that a pause of this process counts only once.
            for _ in 0..DISK_PROBE_INTERVALS_MAX {
                sleep(interval).await;
            }

            let why = format!(
                "the disk of {} hangs or fails: pods cannot start",
                data_dir.display()
            );
            problem.send_replace(Some(why.clone()));
            tracing::error!("{why}");
            std::future::pending().await
        };
        tokio::select! {
            biased;
            () = await_write(data_dir, interval) => {}
            () = alarm => {}
        }

        if problem.send_if_modified(|problem| problem.take().is_some()) {
            tracing::info!("the disk works again");
        }
        sleep(interval).await;
    }
}

/// One write at a time, so a disk that hangs costs one thread.
async fn await_write(data_dir: &Path, interval: Duration) {
    loop {
        let file = data_dir.join(FILE);
        match spawn_blocking(move || write(&file)).await {
            Ok(Err(error)) if is_failure(&error) => sleep(interval).await,
            _ => return,
        }
    }
}

/// Writes the file in place, so that the write waits for no commit of a busy journal.
fn write(path: &Path) -> io::Result<()> {
    let mut file = File::options()
        .write(true)
        .create(true)
        .truncate(false)
        .mode(0o600)
        .open(path)?;
    file.write_all(b"\n")?;
    file.sync_data()
}

/// A full disk is a matter for eviction.
fn is_failure(error: &io::Error) -> bool {
    matches!(Errno::from_io_error(error), Some(Errno::IO | Errno::ROFS))
}

#[cfg(test)]
mod tests {
    use rustix::fs::{CWD, Mode, mkfifoat};

    use super::*;

    #[tokio::test]
    async fn a_write_that_hangs_is_a_problem_until_it_returns() {
        let dir = tempfile::tempdir().unwrap();
        let fifo = dir.path().join(FILE);
        mkfifoat(CWD, &fifo, Mode::RWXU).unwrap();
        let (problem, mut seen) = watch::channel(None);

        let story = async {
            seen.wait_for(Option::is_some).await.unwrap();

            // Leaked, or a last write could wait for a reader forever.
            std::mem::forget(File::open(&fifo).unwrap());
            seen.wait_for(Option::is_none).await.unwrap();
        };
        tokio::select! {
            () = keep_probing(dir.path(), Duration::from_millis(5), &problem) => unreachable!(),
            () = story => {}
        }
    }
}
