//! Creates, signals and reaps processes, and closes inherited descriptors.

#![allow(clippy::disallowed_methods)]

use std::ffi::{CStr, CString, c_char, c_int, c_long};
use std::io;
use std::os::fd::{AsFd, AsRawFd as _, BorrowedFd, FromRawFd as _, OwnedFd};
use std::os::unix::process::CommandExt as _;
use std::process::Command;

use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

use rustix::thread;

use super::check;

/// Proof that this process has exactly one thread.
#[derive(Debug)]
pub(in crate::runtime) struct SingleThreaded(());

impl SingleThreaded {
    /// Checks once. The caller must not start threads afterwards.
    pub(in crate::runtime) fn check() -> io::Result<Self> {
        match std::fs::read_dir("/proc/self/task")?.count() {
            1 => Ok(Self(())),
            threads => Err(io::Error::other(format!(
                "the shim has {threads} threads, expected one"
            ))),
        }
    }
}

/// A child made by [`clone3`].
#[derive(Debug)]
pub(in crate::runtime) struct Child {
    pub(in crate::runtime) pid: u32,
    pub(in crate::runtime) pidfd: OwnedFd,
}

/// Creates a child with `flags` (`CLONE_NEW…`), directly in `cgroup` if given. The child calls
/// `run`, which should end in `execve`, and exits with 127 if it returns.
pub(in crate::runtime) fn clone3(
    _proof: &SingleThreaded,
    flags: c_int,
    cgroup: Option<BorrowedFd<'_>>,
    run: impl FnOnce(),
) -> io::Result<Child> {
    let mut pidfd: c_int = -1;
    // SAFETY: `clone_args` is plain data for which all zeros is a valid value.
    let mut arguments: libc::clone_args = unsafe { std::mem::zeroed() };
    arguments.flags = u64::from((flags | libc::CLONE_PIDFD).cast_unsigned());
    arguments.pidfd = std::ptr::from_mut(&mut pidfd) as u64;
    arguments.exit_signal = u64::from(libc::SIGCHLD.cast_unsigned());
    if let Some(cgroup) = cgroup {
        const CLONE_INTO_CGROUP: u64 = 0x2_0000_0000;
        arguments.flags |= CLONE_INTO_CGROUP;
        arguments.cgroup = u64::from(cgroup.as_raw_fd().cast_unsigned());
    }

    // SAFETY: without CLONE_VM the child has a copy of this memory. The calling thread is the only
    // one, so no lock in the copy is held by a thread that does not exist there. `arguments` and
    // `pidfd` outlive the call.
    let result = unsafe {
        libc::syscall(
            libc::SYS_clone3,
            &raw const arguments,
            size_of::<libc::clone_args>(),
        )
    };

    match check(result)? {
        0 => exit_after(|| {
            run();
            127
        }),
        pid => {
            let pid = u32::try_from(pid).expect("invariant: a pid is positive");
            // SAFETY: CLONE_PIDFD stored a new descriptor that nothing else owns.
            let pidfd = unsafe { OwnedFd::from_raw_fd(pidfd) };
            Ok(Child { pid, pidfd })
        }
    }
}

/// Creates a child that calls `run`, with the default action for SIGCHLD, and exits with its
/// result.
pub(in crate::runtime) fn fork(
    _proof: &SingleThreaded,
    run: impl FnOnce() -> c_int,
) -> io::Result<()> {
    // SAFETY: the calling thread is the only one, so no lock in the copy is held by a thread that
    // does not exist there.
    if check(unsafe { libc::fork() }.into())? == 0 {
        // SAFETY: SIG_DFL installs no handler.
        unsafe { libc::signal(libc::SIGCHLD, libc::SIG_DFL) };
        exit_after(run);
    }
    Ok(())
}

/// Ends a child with the result of `run`. A panic must not unwind into the parent's code.
fn exit_after(run: impl FnOnce() -> c_int) -> ! {
    exit_now(std::panic::catch_unwind(std::panic::AssertUnwindSafe(run)).unwrap_or(101))
}

/// Creates a sibling: a child of the caller's parent, with the caller's privileges and filters.
/// Returns its pid; `flags` and `run` are as in [`clone3`]. Only for a child of [`clone3`], which
/// is single-threaded like its parent. Uses `clone`, because the containers' seccomp filters reject
/// `clone3`.
pub(in crate::runtime) fn clone_sibling(flags: c_int, run: impl FnOnce()) -> io::Result<i32> {
    // SAFETY: without CLONE_VM the sibling has a copy of this memory, in which no other thread
    // holds a lock.
    let result = unsafe {
        let none = std::ptr::null::<c_char>();
        libc::syscall(
            libc::SYS_clone,
            c_long::from(libc::CLONE_PARENT | flags),
            none,
            none,
            none,
            none,
        )
    };

    match check(result)? {
        0 => exit_after(|| {
            run();
            127
        }),
        pid => Ok(i32::try_from(pid).expect("invariant: a pid is an int")),
    }
}

/// A null-terminated array of strings for `execve`, allocated before the child is cloned.
pub(in crate::runtime) struct StringVector {
    strings: Vec<CString>,
    pointers: Vec<*const c_char>,
}

impl StringVector {
    pub(in crate::runtime) fn new(strings: Vec<CString>) -> Self {
        let pointers = strings
            .iter()
            .map(|string| string.as_ptr())
            .chain([std::ptr::null()])
            .collect();
        Self { strings, pointers }
    }

    fn as_ptr(&self) -> *const *const c_char {
        assert_eq!(
            self.pointers.len(),
            self.strings.len() + 1,
            "invariant: the vector ends with a null pointer"
        );
        self.pointers.as_ptr()
    }
}

/// Returns only on failure.
pub(in crate::runtime) fn execve(
    path: &CStr,
    argv: &StringVector,
    env: &StringVector,
) -> io::Error {
    // SAFETY: both vectors end with a null pointer and point to strings that live as long as they
    // do.
    unsafe { libc::execve(path.as_ptr(), argv.as_ptr(), env.as_ptr()) };
    io::Error::last_os_error()
}

/// Exits without running destructors or flushing buffers, which belong to the parent.
fn exit_now(code: c_int) -> ! {
    // SAFETY: `_exit` has no preconditions.
    unsafe { libc::_exit(code) }
}

/// Restores the default dispositions and an empty mask, because ignored and blocked signals survive
/// `execve`.
pub(in crate::runtime) fn reset_signals() {
    // SAFETY: SIG_DFL installs no handler; `sigemptyset` initialises the set.
    unsafe {
        for signal in 1..=libc::SIGRTMAX() {
            libc::signal(signal, libc::SIG_DFL);
        }
        let mut set: libc::sigset_t = std::mem::zeroed();
        libc::sigemptyset(&raw mut set);
        libc::sigprocmask(libc::SIG_SETMASK, &raw const set, std::ptr::null_mut());
    }
}

/// Lets the kernel reap the children of this process.
pub(in crate::runtime) fn ignore_ended_children() {
    // SAFETY: SIG_IGN installs no handler.
    unsafe { libc::signal(libc::SIGCHLD, libc::SIG_IGN) };
}

/// Closes all descriptors except the standard streams and `kept`. Only for a process in which no
/// other owned descriptor is dropped later: one that has just started, or a child of [`clone3`],
/// which ends in `execve` or `_exit`.
pub(in crate::runtime) fn close_all_but(kept: BorrowedFd<'_>) -> io::Result<()> {
    const FIRST: u32 = 3;
    let kept = kept.as_raw_fd().cast_unsigned();
    for (first, last) in [(FIRST, kept.saturating_sub(1)), (kept + 1, u32::MAX)] {
        if first <= last {
            // SAFETY: no memory is involved, and by contract nothing uses these descriptors any
            // more.
            check(unsafe { libc::syscall(libc::SYS_close_range, first, last, 0) })?;
        }
    }
    Ok(())
}

/// Joins a new session keyring: containers must not read the agent's keys. Succeeds if the kernel
/// has no keyrings.
pub(in crate::runtime) fn join_new_session_keyring() -> io::Result<()> {
    const KEYCTL_JOIN_SESSION_KEYRING: c_int = 1;
    // SAFETY: a null name requests an anonymous keyring.
    let result = unsafe {
        libc::syscall(
            libc::SYS_keyctl,
            KEYCTL_JOIN_SESSION_KEYRING,
            std::ptr::null::<c_char>(),
        )
    };
    match check(result) {
        Err(error) if error.raw_os_error() == Some(libc::ENOSYS) => Ok(()),
        result => result.map(drop),
    }
}

/// `pidfd_send_signal` with a raw signal number, because rustix' type excludes real-time signals.
pub(in crate::runtime) fn signal_pidfd(pidfd: BorrowedFd<'_>, signal: c_int) -> io::Result<()> {
    // SAFETY: a null `siginfo` requests the default.
    let result = unsafe {
        libc::syscall(
            libc::SYS_pidfd_send_signal,
            pidfd.as_raw_fd(),
            signal,
            std::ptr::null::<libc::siginfo_t>(),
            0,
        )
    };
    check(result).map(drop)
}

/// Registers a pidfd, which becomes readable when the process exits.
pub(in crate::runtime) fn watch_pidfd(pidfd: OwnedFd) -> io::Result<AsyncFd<OwnedFd>> {
    // SAFETY: an `OwnedFd` refers to the same open descriptor as long as the `AsyncFd` owns it.
    Ok(unsafe { AsyncFd::register_with_interest(pidfd, Interest::READABLE) }?)
}

/// Registers a terminal for reading and writing.
pub(in crate::runtime) fn watch_terminal(terminal: OwnedFd) -> io::Result<AsyncFd<OwnedFd>> {
    // SAFETY: an `OwnedFd` refers to the same open descriptor as long as the `AsyncFd` owns it.
    Ok(unsafe { AsyncFd::register(terminal) }?)
}

/// Kills the process group that `leader` leads. It must be an unreaped child, whose pid cannot have
/// been reused.
pub(in crate::runtime) fn kill_group(leader: i32) {
    if leader > 1 {
        // SAFETY: no memory is involved.
        unsafe { libc::kill(-leader, libc::SIGKILL) };
    }
}

/// Kills a process by pid, for cgroups without `cgroup.kill`.
pub(in crate::runtime) fn kill_pid(pid: i32) {
    if pid > 1 {
        // SAFETY: no memory is involved.
        unsafe { libc::kill(pid, libc::SIGKILL) };
    }
}

/// Returns an exited child without reaping it.
pub(in crate::runtime) fn peek_ended_child() -> Option<u32> {
    // SAFETY: all zeros is a valid `siginfo_t`, which the call fills in; `waitid` sets `si_pid`.
    let pid = unsafe {
        let mut info: libc::siginfo_t = std::mem::zeroed();
        let options = libc::WEXITED | libc::WNOHANG | libc::WNOWAIT;
        if libc::waitid(libc::P_ALL, 0, &raw mut info, options) != 0 {
            return None;
        }
        info.si_pid()
    };
    u32::try_from(pid).ok().filter(|pid| *pid != 0)
}

/// Duplicates descriptor 0 as a close-on-exec descriptor.
pub(in crate::runtime) fn take_stdin() -> io::Result<OwnedFd> {
    // SAFETY: descriptor 0 stays open; it is only borrowed to be duplicated.
    let stdin = unsafe { BorrowedFd::borrow_raw(0) };
    Ok(rustix::io::fcntl_dupfd_cloexec(stdin.as_fd(), 3)?)
}

/// Lets `command` run with `id` as its user and group, and with the capabilities of the caller.
pub(in crate::runtime) fn run_as_with_capabilities(command: &mut Command, id: u32) {
    let switch = move || {
        let (uid, gid) = (thread::Uid::from_raw(id), thread::Gid::from_raw(id));
        let mut sets = thread::capabilities(None)?;
        thread::set_keep_capabilities(true)?;
        thread::set_thread_res_gid(gid, gid, gid)?;
        thread::set_thread_res_uid(uid, uid, uid)?;

        // Only ambient capabilities outlast the `execve` of a user other than root.
        sets.inheritable = sets.permitted;
        thread::set_capabilities(None, sets)?;
        for capability in sets
            .permitted
            .iter_names()
            .map(|(_, capability)| capability)
        {
            thread::configure_capability_in_ambient_set(capability, true)?;
        }
        Ok(())
    };

    // SAFETY: the closure only makes system calls, which is sound between `fork` and `execve`.
    unsafe { command.pre_exec(switch) };
}
