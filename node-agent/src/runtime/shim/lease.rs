//! Watches the node's lease for a pod that must never run twice.

use std::io;
use std::os::fd::OwnedFd;
use std::path::PathBuf;
use std::time::Duration;

use rustix::time::{Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags};

use crate::runtime::lease;

#[derive(Debug)]
pub(super) struct LeaseWatch {
    path: PathBuf,
    /// The only period of the lease in which the pod may run.
    period: u64,
    /// Becomes readable when the lease has to be looked at.
    pub(super) timer: OwnedFd,
}

impl LeaseWatch {
    pub(super) fn new(path: PathBuf, period: u64) -> io::Result<Self> {
        let flags = TimerfdFlags::CLOEXEC | TimerfdFlags::NONBLOCK;
        Ok(Self { path, period, timer: rustix::time::timerfd_create(TimerfdClockId::Boottime, flags)? })
    }

    /// Whether the period goes on. Sets the timer for the next look.
    pub(super) fn is_current(&self) -> io::Result<bool> {
        let lease = lease::read(&self.path);
        if lease.period != self.period || lease.until <= lease::now() {
            return Ok(false);
        }
        let once = Itimerspec { it_interval: lease::timespec(Duration::ZERO), it_value: lease::timespec(lease.until) };
        // Setting a timer also makes it unreadable again.
        rustix::time::timerfd_settime(&self.timer, TimerfdTimerFlags::ABSTIME, &once)?;
        Ok(true)
    }
}
