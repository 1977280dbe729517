//! Starts shims from a sealed copy of the program.
//!
//! A container can reach its runtime's binary through `/proc/self/exe` and overwrite it
//! (CVE-2019-5736). Here that is a memfd with write seals, as in runc. All shims share its pages,
//! and the file on disk can be upgraded while they run. The copy is executed once, as the zygote
//! that forks the shims.

#![allow(clippy::disallowed_methods)]

use std::fs::File;
use std::io::{self, IoSlice, Read as _, Seek as _};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd as _, AsRawFd as _, BorrowedFd, OwnedFd};
use std::os::unix::fs::FileExt as _;
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use parking_lot::Mutex;
use rustix::fs::{MemfdFlags, SealFlags};
use rustix::io::Errno;
use rustix::net::{SendAncillaryBuffer, SendAncillaryMessage, SendFlags, sendmsg};
use rustix::process::{Pid, PidfdFlags, Signal};
use tokio::io::unix::AsyncFd;

use crate::runtime::error::RuntimeError;

/// The shim's executable and arguments.
#[derive(Debug)]
pub(super) struct ShimProgram {
    /// Open, so that it stays the same if the file is replaced.
    file: File,
    arguments: Vec<String>,
    /// Made when it is first needed.
    copy: Mutex<Option<OwnedFd>>,
    /// Started with the first sandbox, and again if it has died or hung.
    zygote: Mutex<Option<Zygote>>,
}

#[derive(Debug)]
struct Zygote {
    process: Child,
    socket: UnixStream,
}

impl ShimProgram {
    /// Opens the configured program, or the running one. Blocking.
    pub(super) fn prepare(command: Option<&[String]>) -> io::Result<Self> {
        let (program, arguments) = match command {
            Some([program, arguments @ ..]) => (program.as_str(), arguments.to_vec()),
            Some([]) => {
                return Err(io::Error::new(
                    io::ErrorKind::InvalidInput,
                    "the shim command is empty",
                ));
            }
            None => ("/proc/self/exe", vec!["shim".to_owned()]),
        };
        Ok(Self {
            file: File::open(program)?,
            arguments,
            copy: Mutex::default(),
            zygote: Mutex::default(),
        })
    }

    /// Starts a shim that accepts agents on `listener`, and returns the pid of its zygote.
    /// Blocking.
    pub(super) fn spawn(&self, listener: &OwnedFd, log: &Path) -> io::Result<u32> {
        let log = File::options().create(true).append(true).open(log)?;
        let descriptors = [listener.as_fd(), log.as_fd()];

        let mut zygote = self.zygote.lock();
        if let Some(zygote) = &*zygote
            && zygote.send(descriptors).is_ok()
        {
            return Ok(zygote.process.id());
        }

        let zygote = zygote.insert(self.start_zygote()?);
        zygote.send(descriptors)?;
        Ok(zygote.process.id())
    }

    /// Kills the zygote with this pid, unless it has been replaced already. Blocking.
    pub(super) fn kill_zygote(&self, pid: u32) {
        let mut zygote = self.zygote.lock();
        drop(zygote.take_if(|zygote| zygote.process.id() == pid));
    }

    /// The path by which this process can execute the sealed copy. Blocking.
    pub(super) fn sealed_path(&self) -> io::Result<String> {
        let mut copy = self.copy.lock();
        let copy = match &mut *copy {
            Some(copy) => copy,
            none => none.insert(sealed_copy(&self.file)?),
        };
        Ok(format!("/proc/self/fd/{}", copy.as_raw_fd()))
    }

    fn start_zygote(&self) -> io::Result<Zygote> {
        let (socket, other_end) = UnixStream::pair()?;
        let mut command = Command::new(self.sealed_path()?);
        command.arg0("kontiki").args(&self.arguments).env_clear();
        Ok(Zygote {
            process: command
                .stdin(OwnedFd::from(other_end))
                .stdout(Stdio::null())
                .spawn()?,
            socket,
        })
    }
}

impl Zygote {
    fn send(&self, descriptors: [BorrowedFd<'_>; 2]) -> io::Result<()> {
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(2))];
        let mut control = SendAncillaryBuffer::new(&mut space);
        control.push(SendAncillaryMessage::ScmRights(&descriptors));
        sendmsg(
            &self.socket,
            &[IoSlice::new(&[0])],
            &mut control,
            SendFlags::NOSIGNAL,
        )?;
        Ok(())
    }
}

impl Drop for Zygote {
    fn drop(&mut self) {
        let _ = self.process.kill().and_then(|()| self.process.wait());
    }
}

/// A shim's process, held by pidfd because its pid may be reused.
#[derive(Debug)]
pub(super) struct ShimProcess {
    pub(super) pid: u32,
    /// `None` if it had already exited.
    pidfd: Option<AsyncFd<OwnedFd>>,
}

impl ShimProcess {
    /// `pid` must come from a shim whose connection is still open; it could be another process
    /// otherwise.
    pub(super) fn open(pid: u32) -> Result<Self, RuntimeError> {
        let process = i32::try_from(pid).ok().and_then(Pid::from_raw);
        let pidfd = match process.map(|pid| rustix::process::pidfd_open(pid, PidfdFlags::empty())) {
            // The error varies with the kernel if the pid lives on as that of a session.
            None | Some(Err(Errno::SRCH | Errno::INVAL | Errno::NOENT)) => Ok(None),
            Some(Err(error)) => Err(error.into()),
            Some(Ok(pidfd)) => crate::runtime::sys::watch_pidfd(pidfd).map(Some),
        };
        let pidfd = pidfd.map_err(RuntimeError::io("cannot watch a shim"))?;
        Ok(Self { pid, pidfd })
    }

    pub(super) async fn ended_within(&self, timeout: Duration) -> bool {
        let Some(pidfd) = &self.pidfd else {
            return true;
        };
        tokio::time::timeout(timeout, pidfd.readable())
            .await
            .is_ok()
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

/// Kills the process at the other end of an open connection, and waits for its end.
pub(crate) async fn kill_peer(pid: u32, timeout: Duration) {
    if let Ok(process) = ShimProcess::open(pid) {
        process.kill();
        process.ended_within(timeout).await;
    }
}

fn sealed_copy(mut program: &File) -> io::Result<OwnedFd> {
    let flags = MemfdFlags::CLOEXEC | MemfdFlags::ALLOW_SEALING;
    // Required where `vm.memfd_noexec` is set, unknown before Linux 6.3.
    let copy = match rustix::fs::memfd_create(c"kontiki-shim", flags | MemfdFlags::EXEC) {
        Err(Errno::INVAL) => rustix::fs::memfd_create(c"kontiki-shim", flags)?,
        result => result?,
    };

    let mut file = File::from(copy);
    program.rewind()?;
    io::copy(
        &mut program.take(loaded_size(program).unwrap_or(u64::MAX)),
        &mut file,
    )?;

    let seals = SealFlags::SEAL | SealFlags::SHRINK | SealFlags::GROW | SealFlags::WRITE;
    rustix::fs::fcntl_add_seals(&file, seals)?;
    // `execve` fails with ETXTBSY while the file is open for writing.
    let read_only = File::open(format!("/proc/self/fd/{}", file.as_raw_fd()))?;
    Ok(read_only.into())
}

/// Where the last segment of a 64-bit ELF file ends. Symbols and debug information follow, and may
/// be far larger.
fn loaded_size(program: &File) -> Option<u64> {
    let number = |offset: u64, length: usize| {
        let mut bytes = [0; 8];
        program
            .read_exact_at(&mut bytes[..length], offset)
            .ok()
            .map(|()| u64::from_le_bytes(bytes))
    };

    // 64 bits, little-endian.
    number(0, 6).filter(|start| start.to_le_bytes().starts_with(b"\x7fELF\x02\x01"))?;
    // `e_phoff`, `e_phentsize` and `e_phnum`.
    let table = number(0x20, 8)?;
    let entry_size = number(0x36, 2)?;
    let entries = number(0x38, 2)?;

    // `p_offset` plus `p_filesz`.
    let end = |entry: u64| Some(number(entry + 0x08, 8)? + number(entry + 0x20, 8)?);
    (0..entries).try_fold(0, |size: u64, index| {
        Some(size.max(end(table + index * entry_size)?))
    })
}
