//! Opens files below a directory that their paths cannot leave.

use std::os::fd::{AsFd, OwnedFd};

use rustix::fs::{Mode, OFlags, ResolveFlags, openat2};
use rustix::io::{Errno, Result};
use rustix::path::Arg;

use crate::limits::OPEN_ATTEMPTS_MAX;

/// Retries `EAGAIN`, with which `..` fails if anything on the machine is renamed at that moment.
pub(crate) fn open_confined(
    root: impl AsFd,
    path: impl Arg + Copy,
    flags: OFlags,
    how: ResolveFlags,
) -> Result<OwnedFd> {
    retry(|| {
        openat2(
            root.as_fd(),
            path,
            flags | OFlags::CLOEXEC,
            Mode::empty(),
            how,
        )
    })
}

fn retry<T>(mut open: impl FnMut() -> Result<T>) -> Result<T> {
    for _ in 1..OPEN_ATTEMPTS_MAX {
        match open() {
            Err(Errno::AGAIN | Errno::INTR) => {}
            result => return result,
        }
    }
    open()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_that_keeps_changing_is_given_up() {
        let mut attempts = 0;
        let opened: Result<()> = retry(|| {
            attempts += 1;
            assert!(attempts < 10_000, "still retrying");
            Err(Errno::AGAIN)
        });
        assert_eq!(opened, Err(Errno::AGAIN));
    }
}
