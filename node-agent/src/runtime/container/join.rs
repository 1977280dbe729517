//! Runs another command in a running container.
//!
//! The container is hostile by now: it may watch `/proc` for the new process, trace it, stop it or
//! open its descriptors. So two processes do the work. The first one joins the container's
//! namespaces and drops all privileges, but stays in the node's PID namespace, where the container
//! cannot see it. Only then it clones the second one into the container's: a sibling, so that the
//! shim can wait for it, with nothing left to steal. Nothing here waits for either process, because
//! the container can stop the second one.

use std::io;
use std::os::fd::{AsFd as _, BorrowedFd, OwnedFd};
use std::path::Path;

use rustix::fs::{CWD, FileType, Mode, OFlags, ResolveFlags, openat2};
use rustix::io::Errno;
use rustix::pipe::{PipeFlags, pipe_with};
use rustix::process::DumpableBehavior;
use rustix::thread::{ThreadNameSpaceType, move_into_thread_name_spaces};

use super::adjust_oom_score;
use super::child::{drop_privileges, exec, take_stdio, take_terminal, wait_for_release};
use super::failure::{During as _, Failure, Outcome, Step};
use super::paths::open_directory;
use super::pod_mounts::PodMounts;
use super::prepare::{PreparedProcess, prepare_process, with_terminal};
use super::streams::{self, ProcessStreams, Streams};
use crate::runtime::apparmor;
use crate::runtime::cgroup::{self, CgroupDriver};
use crate::runtime::error::{Stage, StartError};
use crate::runtime::plan::ContainerPlan;
use crate::runtime::sys::{self, Child, SingleThreaded};

/// A running container, as [`join`] needs it.
pub(in crate::runtime) struct Target<'a> {
    pub(in crate::runtime) plan: &'a ContainerPlan,
    /// The container's environment, with the variables that the runtime added.
    pub(in crate::runtime) env: &'a [String],
    /// The container's first process.
    pub(in crate::runtime) pidfd: BorrowedFd<'a>,
    pub(in crate::runtime) pid: u32,
    /// The container's devpts instance.
    pub(in crate::runtime) terminals: &'a OwnedFd,
    pub(in crate::runtime) cgroup: &'a Path,
    pub(in crate::runtime) mounts: &'a PodMounts,
}

/// A command that is about to start.
#[derive(Debug)]
pub(in crate::runtime) struct Joining {
    /// Delivers a [`Report`] when readable, and end of file after `execve`.
    pub(in crate::runtime) report: OwnedFd,
    pub(in crate::runtime) streams: Streams,
    /// The first of the two processes.
    pub(in crate::runtime) helper: OwnedFd,
}

/// Starts `argv` in the container, with a terminal or with pipes.
pub(in crate::runtime) fn join(
    proof: &SingleThreaded,
    driver: &dyn CgroupDriver,
    target: &Target<'_>,
    argv: &[String],
    with_stdin: bool,
    with_tty: bool,
) -> Result<Joining, StartError> {
    let env = if with_tty {
        with_terminal(target.env.to_vec())
    } else {
        target.env.to_vec()
    };
    let process = prepare_process(target.plan, argv, &env)?;

    let cannot_open =
        |error: io::Error| StartError::io(Stage::Stdio, "cannot open the standard streams", &error);
    let (process_streams, streams) =
        streams::open(with_tty.then_some(target.terminals), with_stdin).map_err(cannot_open)?;
    let owner = target.mounts.owner(target.plan.user.uid);
    process_streams
        .give_to(owner)
        .map_err(|error| cannot_open(error.into()))?;

    let (release, released) =
        pipe_with(PipeFlags::CLOEXEC).map_err(|error| cannot_open(error.into()))?;
    let (report, reporting) =
        pipe_with(PipeFlags::CLOEXEC).map_err(|error| cannot_open(error.into()))?;
    rustix::io::ioctl_fionbio(&report, true).map_err(|error| cannot_open(error.into()))?;
    let ends = JoinEnds {
        release,
        report: reporting,
        streams: process_streams,
    };

    let in_cgroup = |error: io::Error| {
        StartError::io(Stage::Cgroup, "cannot enter the container's cgroup", &error)
    };
    let spawn_in = |path: &Path| -> Result<(Child, bool), StartError> {
        let tracker = driver.open_tracker(path).map_err(in_cgroup)?;
        let cgroup = tracker.as_ref().map(|tracker| tracker.as_fd());
        let helper = sys::clone3(proof, 0, cgroup, || run(target, &process, &ends))
            .map_err(|error| StartError::io(Stage::Clone, "cannot create a process", &error))?;
        Ok((helper, tracker.is_some()))
    };

    // A cgroup takes no processes once the container has enabled controllers for children, as
    // systemd and Docker do. Like runc, fall back to the cgroup of the first process.
    let (helper, is_tracked) = spawn_in(target.cgroup)
        .or_else(|error| spawn_in(&cgroup::child_with(target.cgroup, target.pid).ok_or(error)?))?;
    if let Err(error) = driver.attach(target.cgroup, helper.pid, is_tracked) {
        // It waits for its release, so it has not entered the container.
        let _ = sys::signal_pidfd(helper.pidfd.as_fd(), libc::SIGKILL);
        return Err(in_cgroup(error));
    }

    let Child { pid, pidfd } = helper;
    adjust_oom_score(target.plan, pid);
    rustix::io::write(&released, &[1]).map_err(|error| {
        StartError::io(Stage::Clone, "the process died during setup", &error.into())
    })?;
    Ok(Joining {
        report,
        streams,
        helper: pidfd,
    })
}

/// What the two processes tell the shim.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::runtime) enum Report {
    /// The pid of the second one.
    Cloned(i32),
    Failed(Failure),
}

/// The first byte of [`Report::Cloned`], which is no [`Step`].
const CLONED: u8 = u8::MAX;

impl Report {
    pub(in crate::runtime) const SIZE: usize = Failure::SIZE;

    pub(in crate::runtime) fn parse(bytes: [u8; Self::SIZE]) -> Self {
        if let [CLONED, _, pid @ ..] = bytes {
            return Self::Cloned(i32::from_le_bytes(pid));
        }
        Self::Failed(
            Failure::from_bytes(bytes).expect("invariant: the child runs the same program"),
        )
    }
}

fn cloned(pid: i32) -> [u8; Report::SIZE] {
    let pid = pid.to_le_bytes();
    [CLONED, 0, pid[0], pid[1], pid[2], pid[3]]
}

/// The first process's ends of its pipes.
struct JoinEnds {
    release: OwnedFd,
    report: OwnedFd,
    streams: ProcessStreams,
}

/// The first process.
fn run(target: &Target<'_>, process: &PreparedProcess, ends: &JoinEnds) {
    let message = match enter(target, process, ends) {
        Ok(pid) => cloned(pid),
        Err(failure) => failure.to_bytes(),
    };
    // Fails only if the shim is dead.
    let _ = rustix::io::write(&ends.report, &message);
}

fn enter(target: &Target<'_>, process: &PreparedProcess, ends: &JoinEnds) -> Outcome<i32> {
    wait_for_release(&ends.release).during(Step::Release)?;

    // While `/proc` is still the node's.
    if let Some(profile) = &process.apparmor {
        let root = open_directory(c"/").during(Step::AppArmor)?;
        apparmor::apply_at_exec(root, profile.name()).during(Step::AppArmor)?;
    }

    // Network, IPC and UTS namespaces are the shim's. The PID namespace applies to the second
    // process only.
    let namespaces = ThreadNameSpaceType::MOUNT
        | ThreadNameSpaceType::CONTROL_GROUP
        | ThreadNameSpaceType::PROCESS_ID;
    move_into_thread_name_spaces(target.pidfd, namespaces).during(Step::Join)?;
    if let Some(users) = &target.mounts.users {
        users.become_root().during(Step::Join)?;
    }

    let null = match ends.streams.stdin {
        Some(_) => None,
        None => Some(open_null().during(Step::Null)?),
    };
    take_stdio(&ends.streams, null).during(Step::Stdio)?;
    // As at the container's start: a path in it must not lead through a descriptor of the node.
    sys::close_all_but(ends.report.as_fd()).during(Step::Stdio)?;

    drop_privileges(target.plan, process)?;
    // The kernel may have made the process traceable again when its user changed.
    rustix::process::set_dumpable_behavior(DumpableBehavior::NotDumpable).during(Step::User)?;

    sys::clone_sibling(0, || execute(process, ends)).during(Step::Clone)
}

/// The second process.
fn execute(process: &PreparedProcess, ends: &JoinEnds) {
    let terminal = rustix::process::setsid().and_then(|_| take_terminal(&ends.streams));
    let failure = match terminal.during(Step::Stdio) {
        Ok(()) => exec(process),
        Err(failure) => failure,
    };
    let _ = rustix::io::write(&ends.report, &failure.to_bytes());
}

/// Opens the container's `/dev/null`. The node's would let a container change its mode. Another
/// file in its place is rejected.
fn open_null() -> Result<OwnedFd, Errno> {
    let flags = OFlags::RDONLY | OFlags::NONBLOCK | OFlags::NOCTTY | OFlags::CLOEXEC;
    let null = openat2(
        CWD,
        c"/dev/null",
        flags,
        Mode::empty(),
        ResolveFlags::NO_SYMLINKS,
    )?;

    let status = rustix::fs::fstat(&null)?;
    let is_null = FileType::from_raw_mode(status.st_mode) == FileType::CharacterDevice
        && status.st_rdev == rustix::fs::makedev(1, 3);
    if is_null { Ok(null) } else { Err(Errno::NODEV) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reports_round_trip() {
        assert_eq!(Report::parse(cloned(70_000)), Report::Cloned(70_000));
        let failure = Failure {
            step: Step::Null,
            index: 1,
            errno: libc::ENODEV,
        };
        assert_eq!(Report::parse(failure.to_bytes()), Report::Failed(failure));
    }
}
