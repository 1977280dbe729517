//! Holds one thread of a child process in its next write to a file, for `kontiki dev stall-disk`.
//!
//! Freezing the file system would stop other programs too. A cgroup's freezer would catch the
//! thread while it is idle or holds a lock, which no disk does. A tracer chooses the place, needs
//! no privilege over a child, and the kernel releases the thread however the tracer ends.

#![allow(clippy::disallowed_methods, reason = "reads /proc")]

use std::ffi::c_long;
use std::sync::mpsc;
use std::time::Duration;
use std::{fs, io};

use rustix::process::{Pid, WaitOptions, waitpid};

use super::background::Background;
use super::sys;

const WRITES: [c_long; 3] = [libc::SYS_pwrite64, libc::SYS_fdatasync, libc::SYS_fsync];
/// A blocking wait could not be cancelled.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Lasts until it is dropped, or either process ends.
#[derive(Debug)]
pub struct DiskStall(Background);

impl DiskStall {
    /// # Errors
    /// `NotFound` if the process has no thread of this name. Others if it may not be traced.
    pub fn begin(pid: u32, thread_name: &str) -> io::Result<Self> {
        let thread = find_thread(pid, thread_name).ok_or(io::ErrorKind::NotFound)?;

        let (report, attached) = mpsc::sync_channel(1);
        let tracer = Background::start(move |is_wanted| {
            let _ = report.send(sys::seize(thread).and_then(|()| sys::interrupt_tracee(thread)));
            while is_wanted() && advance(thread).is_ok() {
                std::thread::sleep(POLL_INTERVAL);
            }
        });

        attached.recv().map_err(io::Error::other)??;
        Ok(Self(tracer))
    }

    /// False once the stalled process has ended.
    pub fn is_active(&self) -> bool {
        self.0.is_running()
    }
}

fn find_thread(pid: u32, name: &str) -> Option<Pid> {
    let mut threads = fs::read_dir(format!("/proc/{pid}/task")).ok()?.flatten();
    let found = threads.find(|thread| {
        fs::read_to_string(thread.path().join("comm")).is_ok_and(|found| found.trim_end() == name)
    })?;
    Pid::from_raw(found.file_name().to_str()?.parse().ok()?)
}

/// Resumes the thread if it has stopped anywhere but in a write. Also reaps it, without which its
/// process could not be reaped, and fails from then on.
fn advance(thread: Pid) -> io::Result<()> {
    let Some((_, status)) = waitpid(Some(thread), WaitOptions::NOHANG)? else {
        return Ok(());
    };

    // An event is an interrupt or a group stop, and has no signal to pass on.
    let is_event = status.as_raw() >> 16 != 0;
    match status.stopping_signal() {
        Some(sys::SYSCALL_STOP) if is_writing(thread)? => Ok(()),
        Some(signal) if signal != sys::SYSCALL_STOP && !is_event => {
            sys::resume_until_syscall(thread, signal)
        }
        _ => sys::resume_until_syscall(thread, 0),
    }
}

fn is_writing(thread: Pid) -> io::Result<bool> {
    let call = fs::read_to_string(format!("/proc/{}/syscall", thread.as_raw_pid()))?;
    let number = call.split(' ').next().and_then(|word| word.parse().ok());
    Ok(number.is_some_and(|number| WRITES.contains(&number)))
}
