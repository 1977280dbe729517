//! The requests of `ptrace` that stop and resume a thread. None reads or changes its memory.

use std::ffi::c_long;
use std::io;

use rustix::process::Pid;

use super::check;

/// The signal of a seized thread that has stopped at a system call.
pub(in crate::runtime) const SYSCALL_STOP: i32 = libc::SIGTRAP | 0x80;

/// The calling thread is the tracer until it ends.
pub(in crate::runtime) fn seize(thread: Pid) -> io::Result<()> {
    ptrace(
        libc::PTRACE_SEIZE.into(),
        thread,
        libc::PTRACE_O_TRACESYSGOOD,
    )
}

pub(in crate::runtime) fn interrupt_tracee(thread: Pid) -> io::Result<()> {
    ptrace(libc::PTRACE_INTERRUPT.into(), thread, 0)
}

/// Delivers `signal`, unless it is 0.
pub(in crate::runtime) fn resume_until_syscall(thread: Pid, signal: i32) -> io::Result<()> {
    ptrace(libc::PTRACE_SYSCALL.into(), thread, signal)
}

fn ptrace(request: c_long, thread: Pid, data: i32) -> io::Result<()> {
    let [thread, address, data] = [thread.as_raw_pid(), 0, data].map(c_long::from);
    // SAFETY: the requests of this module take integers, and no pointers.
    check(unsafe { libc::syscall(libc::SYS_ptrace, request, thread, address, data) }).map(drop)
}
