//! Starts shims from a sealed copy of the program.
//!
//! A container can reach its runtime's binary through `/proc/self/exe` and overwrite it (CVE-2019-5736). Here that is a
//! memfd with write seals, as in runc. All shims share its pages, and the file on disk can be upgraded while they run.
//! Without a `pre_exec` hook the standard library uses `posix_spawn`, whose cost does not grow with the agent's memory
//! as `fork`'s does.

use std::io;
use std::os::fd::{AsRawFd as _, OwnedFd};
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use rustix::fs::{MemfdFlags, SealFlags};
use rustix::process::{Pid, PidfdFlags, Signal};
use tokio::io::unix::AsyncFd;
use tokio::process::{Child, Command};

/// The shim's executable and arguments.
#[derive(Debug)]
pub(super) struct ShimProgram {
    copy: OwnedFd,
    arguments: Vec<String>,
}

impl ShimProgram {
    /// Copies the configured program, or the running one. Blocking.
    pub(super) fn prepare(command: Option<&[String]>) -> io::Result<Self> {
        let (program, arguments) = match command {
            Some([program, arguments @ ..]) => (program.as_str(), arguments.to_vec()),
            Some([]) => return Err(io::Error::new(io::ErrorKind::InvalidInput, "the shim command is empty")),
            None => ("/proc/self/exe", vec!["shim".to_owned()]),
        };
        Ok(Self { copy: sealed_copy(program)?, arguments })
    }

    /// Passes `listener` as stdin and redirects stderr to `log`.
    pub(super) fn spawn(&self, listener: OwnedFd, log: &Path) -> io::Result<Child> {
        let mut command = Command::new(format!("/proc/self/fd/{}", self.copy.as_raw_fd()));
        command.arg0("kontiki").args(&self.arguments);
        let log = std::fs::OpenOptions::new().create(true).append(true).open(log)?;
        command.env_clear().env("RUST_BACKTRACE", "1");
        command.stdin(Stdio::from(listener)).stdout(Stdio::null()).stderr(Stdio::from(log)).kill_on_drop(false).spawn()
    }
}

/// A shim's process, held by pidfd because its pid may be reused.
#[derive(Debug)]
pub(super) struct ShimProcess {
    pid: u32,
    /// `None` if it had already exited.
    pidfd: Option<AsyncFd<OwnedFd>>,
}

impl ShimProcess {
    /// `pid` must come from a shim whose connection is still open; it could be another process otherwise.
    pub(super) fn open(pid: u32) -> Self {
        let process = i32::try_from(pid).ok().and_then(Pid::from_raw);
        let pidfd = process.and_then(|pid| rustix::process::pidfd_open(pid, PidfdFlags::empty()).ok());
        Self { pid, pidfd: pidfd.and_then(|pidfd| crate::runtime::sys::watch_pidfd(pidfd).ok()) }
    }

    pub(super) async fn ended_within(&self, timeout: Duration) -> bool {
        let Some(pidfd) = &self.pidfd else { return true };
        tokio::time::timeout(timeout, pidfd.readable()).await.is_ok()
    }

    pub(super) async fn live_pid(&self) -> Option<u32> {
        (!self.ended_within(Duration::ZERO).await).then_some(self.pid)
    }

    pub(super) fn pidfd(&self) -> Option<&OwnedFd> {
        self.pidfd.as_ref().map(AsyncFd::get_ref)
    }

    pub(super) fn kill(&self) {
        if let Some(pidfd) = &self.pidfd {
            // Fails only if it has exited.
            let _ = rustix::process::pidfd_send_signal(pidfd.get_ref(), Signal::KILL);
        }
    }
}

fn sealed_copy(program: &str) -> io::Result<OwnedFd> {
    let flags = MemfdFlags::CLOEXEC | MemfdFlags::ALLOW_SEALING;
    // Required where `vm.memfd_noexec` is set, unknown before Linux 6.3.
    let copy = match rustix::fs::memfd_create(c"kontiki-shim", flags | MemfdFlags::EXEC) {
        Err(rustix::io::Errno::INVAL) => rustix::fs::memfd_create(c"kontiki-shim", flags)?,
        result => result?,
    };
    let mut file = std::fs::File::from(copy);
    io::copy(&mut std::fs::File::open(program)?, &mut file)?;
    let seals = SealFlags::SEAL | SealFlags::SHRINK | SealFlags::GROW | SealFlags::WRITE;
    rustix::fs::fcntl_add_seals(&file, seals)?;
    // `execve` fails with ETXTBSY while the file is open for writing.
    let read_only = std::fs::File::open(format!("/proc/self/fd/{}", file.as_raw_fd()))?;
    Ok(read_only.into())
}
