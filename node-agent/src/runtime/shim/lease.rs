//! Watches the node's lease for a pod that must never run twice.

use std::io;
use std::os::fd::OwnedFd;
use std::path::PathBuf;
use std::time::Duration;

use rustix::time::{Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags};

use crate::runtime::lease::{self, Fence, FencedPod};

#[derive(Debug)]
pub(super) struct LeaseWatch {
    path: PathBuf,
    fence: Fence,
    pod: FencedPod,
    /// Becomes readable when the lease has to be checked again.
    pub(super) timer: OwnedFd,
}

impl LeaseWatch {
    pub(super) fn new(path: PathBuf, fence: Fence, pod: FencedPod) -> io::Result<Self> {
        let flags = TimerfdFlags::CLOEXEC | TimerfdFlags::NONBLOCK;
        Ok(Self {
            path,
            fence,
            pod,
            timer: rustix::time::timerfd_create(TimerfdClockId::Boottime, flags)?,
        })
    }

    /// Whether the pod may go on. Sets the timer for the next check.
    pub(super) fn is_current(&mut self) -> io::Result<bool> {
        let Some(fence) = self.fence.follow(lease::read(&self.path), lease::now()) else {
            return Ok(false);
        };
        self.fence = fence;

        let once = Itimerspec {
            it_interval: lease::timespec(Duration::ZERO),
            it_value: lease::timespec(fence.deadline),
        };
        // Setting a timer also makes it unreadable again.
        rustix::time::timerfd_settime(&self.timer, TimerfdTimerFlags::ABSTIME, &once)?;
        Ok(true)
    }

    /// Ends the watch, and records that the pod was fenced.
    pub(super) fn report(self) -> io::Result<()> {
        lease::note_fenced(&self.path, &self.pod)
    }
}
