//! The first process of a PID namespace that all containers of a pod share.
//!
//! It keeps the namespace alive and does nothing else. The containers can see it, so it gives up
//! all that it has from the shim: files, directories, user and capabilities. Nobody can trace it,
//! because the shim is not dumpable.

use std::io::{self, Read as _};
use std::os::fd::OwnedFd;

use rustix::pipe::{PipeFlags, pipe_with};
use rustix::process::{Signal, chdir, chroot, set_parent_process_death_signal};
use rustix::thread::{Gid, Uid};

use super::PidNamespace;
use super::pod_mounts::PodMounts;
use crate::io::id_map::IdMap;
use crate::runtime::sys::{self, Child, SingleThreaded};

/// The user is the same as in upstream's `pause` image.
const USER: u32 = 65535;

/// Returns when the process is ready. It dies with the shim.
pub(in crate::runtime) fn start_init(
    proof: &SingleThreaded,
    mounts: &PodMounts,
) -> io::Result<Child> {
    let (ready, report) = pipe_with(PipeFlags::CLOEXEC)?;
    let ids = IdMap::of_this_process();
    let flags = libc::CLONE_NEWPID | libc::CLONE_NEWNS;
    let child = mounts.spawn(proof, flags, None, &PidNamespace::New, || {
        idle(&report, ids)
    })?;

    // With the shim's copy closed, the read fails if the process dies.
    drop(report);
    std::fs::File::from(ready).read_exact(&mut [0])?;
    Ok(child)
}

fn idle(report: &OwnedFd, ids: IdMap) {
    if give_up_everything(report, ids).is_err() {
        return;
    }
    loop {
        rustix::event::pause();
    }
}

fn give_up_everything(report: &OwnedFd, ids: IdMap) -> io::Result<()> {
    chdir(PodMounts::EMPTY)?;
    chroot(c".")?;

    // Standard input is /dev/null, the others are the shim's log.
    rustix::stdio::dup2_stdout(rustix::stdio::stdin())?;
    rustix::stdio::dup2_stderr(rustix::stdio::stdin())?;

    rustix::thread::set_name(c"pause")?;
    sys::reset_signals();
    // Orphans of all containers become its children.
    sys::ignore_ended_children();

    if ids != IdMap::Single {
        rustix::thread::set_thread_groups(&[])?;
        rustix::thread::set_thread_res_gid(
            Gid::from_raw(USER),
            Gid::from_raw(USER),
            Gid::from_raw(USER),
        )?;
        rustix::thread::set_thread_res_uid(
            Uid::from_raw(USER),
            Uid::from_raw(USER),
            Uid::from_raw(USER),
        )?;
    }

    // After the change of user, which resets it.
    set_parent_process_death_signal(Some(Signal::KILL))?;

    rustix::io::write(report, &[1])?;
    sys::close_all_but(rustix::stdio::stdin())
}
