//! The user namespace of a pod with `hostUsers: false`: root in its containers is an unprivileged
//! user of the node.
//!
//! Each pod has 65536 ids of the node for itself. The shim stays outside. It creates the pod's
//! other namespaces through a process inside, so that they belong to the user namespace, and makes
//! each container's first process there: only then the container can mount its own `/proc` and
//! `/sys`. Files keep their ids on disk, and the mounts translate them.

#![allow(clippy::disallowed_methods)]

use std::io::{self, Read as _};
use std::os::fd::{AsFd as _, BorrowedFd, OwnedFd};

use rustix::net::{AddressFamily, SocketAddrUnix, SocketFlags, SocketType};
use rustix::pipe::{PipeFlags, pipe_with};
use rustix::process::{Pid, PidfdFlags, WaitId, WaitIdOptions};
use rustix::thread::{
    Gid, LinkNameSpaceType, ThreadNameSpaceType, Uid, UnshareFlags, move_into_link_name_space,
    move_into_thread_name_spaces,
};

use crate::runtime::sys::{self, Child, SingleThreaded};

/// Ids in each pod. Images expect at least that `nobody` exists.
const IDS: u32 = 1 << 16;
/// The ranges that systemd leaves to containers, in multiples of [`IDS`].
const RANGES: std::ops::Range<u32> = 8..28_672;

#[derive(Debug)]
pub(in crate::runtime) struct UserNamespace {
    namespace: OwnedFd,
    range: IdRange,
}

/// Ids of the node that no other pod on this machine has.
#[derive(Debug)]
struct IdRange {
    first: u32,
    /// A name that only one process can have. The kernel releases it when the shim ends, however
    /// that happens.
    _claim: OwnedFd,
}

impl IdRange {
    /// `seed` spreads the pods, so that the first attempt usually succeeds. Must run in the node's
    /// network namespace, which holds the names.
    fn claim(seed: u32) -> io::Result<Self> {
        let count = RANGES.end - RANGES.start;
        for offset in 0..count {
            let number = RANGES.start + seed.wrapping_add(offset) % count;
            // An abstract socket is a lock that the kernel releases when its holder dies.
            let name =
                SocketAddrUnix::new_abstract_name(format!("kontiki/users/{number}").as_bytes())?;
            let claim = rustix::net::socket_with(
                AddressFamily::UNIX,
                SocketType::DGRAM,
                SocketFlags::CLOEXEC,
                None,
            )?;

            match rustix::net::bind(&claim, &name) {
                Ok(()) => {
                    return Ok(Self {
                        first: number * IDS,
                        _claim: claim,
                    });
                }
                Err(rustix::io::Errno::ADDRINUSE) => {}
                Err(error) => return Err(error.into()),
            }
        }
        Err(io::Error::other("all ranges of user ids are in use"))
    }
}

impl UserNamespace {
    /// Creates a user namespace, and moves the shim into new ones of the types `others` that belong
    /// to it.
    pub(in crate::runtime) fn create(
        proof: &SingleThreaded,
        seed: u32,
        others: UnshareFlags,
    ) -> io::Result<Self> {
        let range = IdRange::claim(seed)?;
        let (hold, held) = pipe_with(PipeFlags::CLOEXEC)?;
        let flags = UnshareFlags::NEWUSER | others;
        let flags =
            i32::try_from(flags.bits()).expect("invariant: namespace flags fit into an int");

        // Lives until `held` is closed.
        let holder = sys::clone3(proof, flags, None, || {
            let _ = sys::close_all_but(hold.as_fd());
            let _ = rustix::io::read(&hold, &mut [0_u8]);
        })?;

        let map = format!("0 {} {IDS}", range.first);
        for file in ["uid_map", "gid_map"] {
            std::fs::write(format!("/proc/{}/{file}", holder.pid), &map)?;
        }
        let namespace = std::fs::File::open(format!("/proc/{}/ns/user", holder.pid))?.into();

        let entered = [
            (UnshareFlags::NEWNET, "net", LinkNameSpaceType::Network),
            (
                UnshareFlags::NEWUTS,
                "uts",
                LinkNameSpaceType::HostNameAndNISDomainName,
            ),
            (
                UnshareFlags::NEWIPC,
                "ipc",
                LinkNameSpaceType::InterProcessCommunication,
            ),
        ];
        for (_, name, kind) in entered
            .into_iter()
            .filter(|(flag, ..)| others.contains(*flag))
        {
            let other = std::fs::File::open(format!("/proc/{}/ns/{name}", holder.pid))?;
            move_into_link_name_space(other.as_fd(), Some(kind))?;
        }

        drop(held);
        reap(&holder)?;
        Ok(Self { namespace, range })
    }

    /// The id on the node of one in the pod. `None` if the pod has no such id.
    pub(super) fn on_node(&self, id: u32) -> Option<u32> {
        (id < IDS).then(|| self.range.first + id)
    }

    /// Makes the files of a detached mount belong to the pod's users.
    pub(super) fn map(&self, mount: BorrowedFd<'_>) -> io::Result<()> {
        sys::map_users_of_mount(mount, self.namespace.as_fd())
    }

    /// Works like [`sys::clone3`], but the child is root in the user namespace, and so are its new
    /// namespaces. `pids` is a process whose PID namespace it joins.
    pub(super) fn clone(
        &self,
        proof: &SingleThreaded,
        flags: i32,
        cgroup: Option<BorrowedFd<'_>>,
        pids: Option<BorrowedFd<'_>>,
        run: impl FnOnce(),
    ) -> io::Result<Child> {
        let (result, report) = pipe_with(PipeFlags::CLOEXEC)?;
        // There is no way back out of a user namespace, so another process enters it. It remains in
        // the node's PID namespace, where its child's pid means the same as here.
        let helper = sys::clone3(proof, 0, cgroup, || {
            let cloned = pids
                .map_or(Ok(()), |pids| {
                    Ok(move_into_thread_name_spaces(
                        pids,
                        ThreadNameSpaceType::PROCESS_ID,
                    )?)
                })
                .and_then(|()| self.become_root())
                .and_then(|()| sys::clone_sibling(flags, run));
            // The pid, or a negative errno.
            let number = cloned.unwrap_or_else(|error| -error.raw_os_error().unwrap_or(libc::EIO));
            let _ = rustix::io::write(&report, &number.to_le_bytes());
        })?;

        drop(report);
        let mut number = [0; 4];
        let received = std::fs::File::from(result).read_exact(&mut number);
        reap(&helper)?;
        received?;

        match i32::from_le_bytes(number) {
            number if number > 0 => {
                let pid = Pid::from_raw(number).expect("invariant: a pid is positive");
                // Not reaped yet, so the pid still belongs to it.
                let pidfd = rustix::process::pidfd_open(pid, PidfdFlags::empty())?;
                Ok(Child {
                    pid: number.unsigned_abs(),
                    pidfd,
                })
            }
            error => Err(io::Error::from_raw_os_error(-error)),
        }
    }

    /// Moves the calling process into the user namespace.
    pub(super) fn become_root(&self) -> io::Result<()> {
        move_into_link_name_space(self.namespace.as_fd(), Some(LinkNameSpaceType::User))?;
        rustix::thread::set_thread_groups(&[])?;
        rustix::thread::set_thread_res_gid(Gid::ROOT, Gid::ROOT, Gid::ROOT)?;
        Ok(rustix::thread::set_thread_res_uid(
            Uid::ROOT,
            Uid::ROOT,
            Uid::ROOT,
        )?)
    }
}

fn reap(child: &Child) -> io::Result<()> {
    Ok(
        rustix::process::waitid(WaitId::PidFd(child.pidfd.as_fd()), WaitIdOptions::EXITED)
            .map(drop)?,
    )
}
