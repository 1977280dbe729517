//! Starts containers: the parent's half, which runs in the shim. `child` is the other half.
//! [`mod@join`] starts more processes in a running container.

#![allow(clippy::disallowed_methods)]

mod child;
mod command;
mod devices;
mod failure;
mod filesystems;
mod hooks;
mod init;
mod join;
mod oci;
mod overlay;
mod paths;
mod pod_mounts;
mod prepare;
mod seccomp;
mod streams;
pub(crate) mod user;
mod users;
mod volumes;

use std::io::{self, Read as _};
use std::os::fd::{AsFd as _, BorrowedFd, OwnedFd};
use std::path::Path;
use std::time::SystemTime;

use kontiki_rules::errno::errno_text;
use rustix::pipe::{PipeFlags, pipe_with};
use rustix::process::{WaitId, WaitIdOptions};
use rustix::thread::{
    LinkNameSpaceType, ThreadNameSpaceType, move_into_link_name_space, move_into_thread_name_spaces,
};

use super::cgroup::CgroupDriver;
use super::error::{Stage, StartError};
use super::plan::{ContainerPlan, Started};
use super::sys::{self, Child, SingleThreaded};
use child::ChildEnds;
use failure::{Failure, Step};
pub(super) use init::start_init;
pub(super) use join::{Joining, Report, Target, join};
pub(super) use pod_mounts::PodMounts;
use prepare::{Prepared, prepare};
pub(super) use streams::{Streams, terminal_peer};
pub use user::{User, UserError, lookup_user};
pub(super) use users::UserNamespace;

/// A running container and the shim's ends of its output pipes.
#[derive(Debug)]
pub(super) struct Launched {
    pub(super) started: Started,
    pub(super) pidfd: OwnedFd,
    pub(super) streams: Streams,
    /// The container's devpts instance.
    pub(super) terminals: OwnedFd,
    /// The plan's environment with what the runtime added.
    pub(super) env: Vec<String>,
    pub(super) warnings: Vec<String>,
}

/// Where a container's processes get their pids.
pub(super) enum PidNamespace<'a> {
    New,
    Node,
    /// The namespace of a running process.
    Of(BorrowedFd<'a>),
}

/// A container to start, and where.
pub(super) struct Launch<'a> {
    pub(super) plan: &'a ContainerPlan,
    pub(super) mounts: &'a PodMounts,
    pub(super) driver: &'a dyn CgroupDriver,
    pub(super) cgroup: &'a Path,
    pub(super) pids: &'a PidNamespace<'a>,
    /// `None` is the built-in one.
    pub(super) oci_runtime: Option<&'a Path>,
}

/// Starts a container. Returns after `execve` has succeeded or failed.
pub(super) fn launch(proof: &SingleThreaded, launch: &Launch<'_>) -> Result<Launched, StartError> {
    let Launch {
        plan,
        driver,
        cgroup,
        ..
    } = *launch;

    let mut warnings = driver
        .create_container(cgroup, &plan.limits)
        .map_err(|error| StartError::io(Stage::Cgroup, "cannot create the cgroup", &error))?;
    warnings.extend(super::cgroup::limit_huge_pages(
        driver,
        cgroup,
        &plan.huge_pages(),
    ));

    let result = match launch.oci_runtime {
        Some(program) => oci::launch(program, launch),
        None => launch_built_in(proof, launch),
    };
    if result.is_err() {
        let _ = super::cgroup::kill_and_remove(driver, cgroup, super::limits::CGROUP_EMPTY_TIMEOUT);
    }
    result.map(|launched| Launched {
        warnings,
        ..launched
    })
}

fn launch_built_in(proof: &SingleThreaded, launch: &Launch<'_>) -> Result<Launched, StartError> {
    let Launch {
        plan,
        mounts: pod_mounts,
        driver,
        cgroup,
        pids,
        ..
    } = *launch;
    if !plan.privileged {
        driver
            .restrict_devices(cgroup, &plan.devices)
            .map_err(|error| StartError::io(Stage::Cgroup, "cannot restrict devices", &error))?;
    }

    let prepared = prepare(launch, &driver.visible_directories(cgroup, plan.privileged))?;
    let (ends, ours) =
        open_ends(plan, &prepared, pod_mounts.owner(plan.user.uid)).map_err(|error| {
            StartError::io(Stage::Stdio, "cannot open the standard streams", &error)
        })?;
    let tracker = driver
        .open_tracker(cgroup)
        .map_err(|error| StartError::io(Stage::Cgroup, "cannot open the cgroup", &error))?;

    let mut flags = libc::CLONE_NEWNS;
    if matches!(pids, PidNamespace::New) {
        flags |= libc::CLONE_NEWPID;
    }
    let tracker_fd = tracker.as_ref().map(|tracker| tracker.as_fd());
    let child = pod_mounts
        .spawn(proof, flags, tracker_fd, pids, || {
            child::run(plan, &prepared, &ends)
        })
        .map_err(|error| {
            StartError::io(
                Stage::Clone,
                "cannot create the container's process",
                &error,
            )
        })?;
    // While the shim holds the child's ends, it would never see the report's end of file.
    drop(ends);

    let released = release(
        plan,
        driver,
        cgroup,
        &child,
        tracker.is_some(),
        &ours.release,
    );
    let hooked = released.and_then(|()| match &ours.mounted {
        Some(mounted) => run_hooks(launch, &prepared, &child, mounted, &ours.release),
        None => Ok(()),
    });
    let failure = hooked.and_then(|()| read_report(ours.report));

    match failure {
        Ok(None) => {
            let Child { pid, pidfd } = child;
            let started = Started {
                pid,
                started_at: SystemTime::now(),
            };
            let Prepared {
                pts: terminals,
                env,
                ..
            } = prepared;
            Ok(Launched {
                started,
                pidfd,
                streams: ours.streams,
                terminals,
                env,
                warnings: Vec::new(),
            })
        }
        Ok(Some(failure)) => {
            reap(&child);
            Err(describe(plan, &prepared, failure))
        }
        Err(error) => {
            let _ = sys::signal_pidfd(child.pidfd.as_fd(), libc::SIGKILL);
            reap(&child);
            Err(error)
        }
    }
}

impl PodMounts {
    /// Creates a child with `flags` (`CLONE_NEW…`) in the pod's mount namespace, or a copy of it,
    /// as one of the pod's users if it has its own.
    fn spawn(
        &self,
        proof: &SingleThreaded,
        flags: i32,
        cgroup: Option<BorrowedFd<'_>>,
        pids: &PidNamespace<'_>,
        run: impl FnOnce(),
    ) -> io::Result<Child> {
        let Some(users) = &self.users else {
            return within_pids(pids, || {
                self.within(|| sys::clone3(proof, flags, cgroup, run))
            })
            .flatten()
            .flatten();
        };
        let target = if let PidNamespace::Of(target) = pids {
            Some(*target)
        } else {
            None
        };
        self.within(|| users.clone(proof, flags, cgroup, target, run))
            .flatten()
    }
}

/// Runs `task` so that its children enter the namespace.
fn within_pids<T>(pids: &PidNamespace<'_>, task: impl FnOnce() -> T) -> io::Result<T> {
    let PidNamespace::Of(target) = pids else {
        return Ok(task());
    };
    let own = std::fs::File::open("/proc/self/ns/pid")?;
    move_into_thread_name_spaces(*target, ThreadNameSpaceType::PROCESS_ID)?;
    let result = task();
    move_into_link_name_space(own.as_fd(), Some(LinkNameSpaceType::ProcessID))
        .expect("invariant: the shim can return to its PID namespace");
    Ok(result)
}

/// The shim's ends of the child's pipes; see [`ChildEnds`].
struct ShimEnds {
    release: OwnedFd,
    mounted: Option<OwnedFd>,
    report: OwnedFd,
    streams: Streams,
}

fn open_ends(
    plan: &ContainerPlan,
    prepared: &Prepared,
    owner: u32,
) -> io::Result<(ChildEnds, ShimEnds)> {
    let (release_read, release_write) = pipe_with(PipeFlags::CLOEXEC)?;
    let (report_read, report_write) = pipe_with(PipeFlags::CLOEXEC)?;
    let mounted = (!plan.hooks().is_empty()).then(|| pipe_with(PipeFlags::CLOEXEC));
    let (mounted_read, mounted_write) = mounted.transpose()?.unzip();

    let (theirs, ours) = streams::open(plan.tty.then_some(&prepared.pts), plan.stdin)?;
    theirs.give_to(owner)?;

    let ends = ChildEnds {
        release: release_read,
        mounted: mounted_write,
        report: report_write,
        streams: theirs,
    };
    Ok((
        ends,
        ShimEnds {
            release: release_write,
            mounted: mounted_read,
            report: report_read,
            streams: ours,
        },
    ))
}

/// Moves the child into the cgroups that `clone3` did not reach, then lets it continue.
fn release(
    plan: &ContainerPlan,
    driver: &dyn CgroupDriver,
    cgroup: &Path,
    child: &Child,
    tracked: bool,
    release: &OwnedFd,
) -> Result<(), StartError> {
    driver.attach(cgroup, child.pid, tracked).map_err(|error| {
        StartError::io(
            Stage::Cgroup,
            "cannot move the container into its cgroup",
            &error,
        )
    })?;
    adjust_oom_score(plan, child.pid);
    resume(release)
}

/// Runs the hooks once the child has mounted its volumes and devices, then lets it continue.
fn run_hooks(
    launch: &Launch<'_>,
    prepared: &Prepared,
    child: &Child,
    mounted: &OwnedFd,
    release: &OwnedFd,
) -> Result<(), StartError> {
    // A child that has failed before then says why in its report.
    if rustix::io::read(mounted, &mut [0_u8]) != Ok(1) {
        return Ok(());
    }

    hooks::run(launch, prepared, child)
        .map_err(|error| StartError::new(Stage::Mount, error.to_string()))?;
    resume(release)
}

fn resume(release: &OwnedFd) -> Result<(), StartError> {
    rustix::io::write(release, &[1]).map_err(|error| {
        StartError::io(
            Stage::Clone,
            "the container died during setup",
            &error.into(),
        )
    })?;
    Ok(())
}

/// Best effort: lowering the value needs CAP_SYS_RESOURCE, which the agent may lack in a nested
/// container.
fn adjust_oom_score(plan: &ContainerPlan, pid: u32) {
    if let Some(adjustment) = plan.oom_score_adj {
        let _ = std::fs::write(format!("/proc/{pid}/oom_score_adj"), adjustment.to_string());
    }
}

/// Reads the child's failure. `None` if `execve` succeeded and closed the pipe.
fn read_report(report: OwnedFd) -> Result<Option<Failure>, StartError> {
    let mut bytes = Vec::new();
    let mut report = std::fs::File::from(report);
    report.read_to_end(&mut bytes).map_err(|error| {
        StartError::io(
            Stage::Clone,
            "cannot read the container's setup result",
            &error,
        )
    })?;

    match <[u8; Failure::SIZE]>::try_from(bytes.as_slice()) {
        Ok(bytes) => Ok(Some(
            Failure::from_bytes(bytes).expect("invariant: the child runs the same program"),
        )),
        // Also a child that was killed during setup, e.g. by the OOM killer. Its exit is reported
        // next.
        Err(_) => Ok(None),
    }
}

fn reap(child: &Child) {
    let _ = rustix::process::waitid(WaitId::PidFd(child.pidfd.as_fd()), WaitIdOptions::EXITED);
}

fn describe(plan: &ContainerPlan, prepared: &Prepared, failure: Failure) -> StartError {
    let Failure { step, index, errno } = failure;
    let error = io::Error::from_raw_os_error(errno);
    let text = errno_text(&error);
    let mount_name = || {
        let mount = prepared.mounts.get(usize::from(index));
        mount.map_or_else(String::new, |mount| mount.target.to_string())
    };
    let is_termination_log = || {
        let log = plan.termination_log.as_ref();
        log.is_some_and(|log| log.container_path == Path::new(&mount_name()))
    };

    let message = match step {
        Step::Volume if is_termination_log() => format!(
            "cannot mount the termination message on {}: {text}. Set terminationMessagePath to a path outside the \
             container's read-only volumes",
            mount_name()
        ),
        Step::Volume => format!("cannot mount a volume on {}: {text}", mount_name()),
        Step::Mask => format!(
            "cannot mask {}: {text}",
            prepared.masked[usize::from(index)]
        ),
        Step::ReadOnly => format!(
            "cannot make {} read-only: {text}",
            prepared.read_only[usize::from(index)]
        ),
        Step::Proc => format!("cannot mount /proc: {text}"),
        Step::Sys => format!("cannot mount /sys: {text}"),
        Step::Dev => format!("cannot set up /dev: {text}"),
        _ => return failure.describe(plan, &plan.argv[0]),
    };
    StartError {
        stage: step.stage(),
        errno,
        message,
    }
}

impl Failure {
    /// Describes a failure that both the container's first process and a joining one can have.
    pub(super) fn describe(self, plan: &ContainerPlan, argv0: &str) -> StartError {
        let Self { step, index, errno } = self;
        let text = errno_text(&io::Error::from_raw_os_error(errno));
        let message = match step {
            Step::Exec => exec_message(argv0, errno, &text),
            Step::Cwd => format!("chdir to cwd ({:?}) set in config failed: {text}", plan.cwd),
            Step::Rlimit => format!(
                "cannot set {}: {text}",
                plan.rlimits[usize::from(index)].name
            ),
            Step::User => format!(
                "cannot switch to user {} and group {}: {text}",
                plan.user.uid, plan.user.gid
            ),
            Step::AppArmor => format!("unable to apply apparmor profile: {text}"),
            Step::Null => format!("cannot open the container's /dev/null: {text}"),
            other => format!("container setup failed at {other:?}: {text}"),
        };
        StartError {
            stage: step.stage(),
            errno,
            message,
        }
    }
}

/// Uses runc's wording, which users and tools search for.
fn exec_message(argv0: &str, errno: i32, text: &str) -> String {
    match errno {
        libc::ENOENT if argv0.contains('/') => {
            format!("exec: {argv0:?}: stat {argv0}: no such file or directory")
        }
        libc::ENOENT => format!("exec: {argv0:?}: executable file not found in $PATH"),
        _ => format!("exec: {argv0:?}: {text}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exec_failures_are_worded_as_in_runc() {
        assert_eq!(
            exec_message("x", libc::ENOENT, ""),
            "exec: \"x\": executable file not found in $PATH"
        );
        assert_eq!(
            exec_message("/x", libc::ENOENT, ""),
            "exec: \"/x\": stat /x: no such file or directory"
        );
        assert_eq!(
            exec_message("/x", libc::EACCES, "permission denied"),
            "exec: \"/x\": permission denied"
        );
    }
}
