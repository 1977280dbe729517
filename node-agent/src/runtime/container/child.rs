//! The container's first process between `clone3` and `execve`: mounts its file systems and drops
//! its privileges.
//!
//! The order matters: mounts need privileges, `pivot_root` follows them, then every descriptor of
//! the node is closed before a path of the container is resolved; ids and capabilities are dropped
//! last. The first system call that fails is reported as {step, index, errno} through a
//! close-on-exec pipe, which a successful `execve` closes.

use std::convert::Infallible;
use std::ffi::CStr;
use std::io;
use std::os::fd::{AsFd as _, BorrowedFd, OwnedFd};

use rustix::fs::{CWD, Mode, OFlags, ResolveFlags, openat2};
use rustix::io::Errno;
use rustix::mount::{UnmountFlags, unmount};
use rustix::thread::{CapabilitySet, CapabilitySets, Gid, Uid};

use super::failure::{Failure, Outcome, Step, at};
use super::filesystems::{
    attach, attach_volume, existing, keep_writable, make_read_only, mask, mount_proc, mount_sys,
};
use super::paths::{self, open_directory};
use super::pod_mounts::PodMounts;
use super::prepare::{Prepared, PreparedProcess};
use super::streams::ProcessStreams;
use crate::runtime::apparmor;
use crate::runtime::plan::ContainerPlan;
use crate::runtime::sys::{self, MountAttributes, set_mount_attributes};

/// The child's ends of its pipes.
pub(super) struct ChildEnds {
    /// Delivers a byte once the child is in its cgroups, or end of file if the shim has died.
    pub(super) release: OwnedFd,
    /// For a container with hooks, this receives a byte once its volumes and devices are mounted.
    /// The child then waits for another release.
    pub(super) mounted: Option<OwnedFd>,
    /// Receives a [`Failure`].
    pub(super) report: OwnedFd,
    pub(super) streams: ProcessStreams,
}

/// Sets up the container and executes its command. Returns only on failure.
pub(super) fn run(plan: &ContainerPlan, prepared: &Prepared, ends: &ChildEnds) {
    let Err(failure) = set_up(plan, prepared, ends);
    // Fails only if the shim is dead.
    let _ = rustix::io::write(&ends.report, &failure.to_bytes());
}

fn set_up(plan: &ContainerPlan, prepared: &Prepared, ends: &ChildEnds) -> Outcome<Infallible> {
    at(Step::Release, 0, wait_for_release(&ends.release))?;
    if prepared.has_cgroup_namespace {
        at(Step::CgroupNamespace, 0, sys::unshare_cgroup())?;
    }

    // Device nodes and directories need the exact modes passed.
    rustix::process::umask(Mode::empty());
    let root = prepared.root.as_fd();
    at(Step::Root, 0, attach_root(prepared))?;
    for target in &prepared.writable {
        at(Step::Root, 1, keep_writable(root, target))?;
    }

    at(Step::Proc, 0, mount_proc(root))?;
    // Before any volume can cover a part of `/proc`.
    if let Some(profile) = &prepared.process.apparmor {
        at(
            Step::AppArmor,
            0,
            apparmor::apply_at_exec(root, profile.name()),
        )?;
    }
    at(Step::Sys, 0, mount_sys(root, plan.privileged, prepared))?;
    let Prepared {
        devices, pts, shm, ..
    } = prepared;
    let null = at(Step::Dev, 0, devices.mount(root, pts, shm, plan.tty))?;

    for (index, mount) in prepared.mounts.iter().enumerate() {
        at(Step::Volume, index, attach_volume(root, mount))?;
    }
    // After the volumes, which may include a directory of the same devices.
    for (name, target) in &prepared.device_targets {
        at(Step::Dev, 0, devices.attach(root, name, target))?;
    }

    let hooked = ends.mounted.as_ref();
    let hooked = hooked
        .map(|mounted| wait_for_hooks(mounted, &ends.release))
        .transpose()?;
    let root = hooked.as_ref().map_or(root, OwnedFd::as_fd);

    for (index, target) in prepared.masked.iter().enumerate() {
        at(Step::Mask, index, mask(root, target))?;
    }
    for (index, target) in prepared.read_only.iter().enumerate() {
        at(Step::ReadOnly, index, make_read_only(root, target))?;
    }

    at(Step::Cwd, 0, make_cwd(root, prepared, plan))?;
    at(Step::Pivot, 0, pivot(root, prepared))?;

    at(Step::Stdio, 0, rustix::process::setsid())?;
    at(Step::Stdio, 0, take_stdio(&ends.streams, Some(null)))?;
    at(Step::Stdio, 0, take_terminal(&ends.streams))?;

    // The working directory and the command are resolved from here on. A path such as
    // /proc/self/fd/7/../.. would escape through any open directory of the node (CVE-2024-21626).
    // The remaining pipe is harmless.
    at(Step::Stdio, 1, sys::close_all_but(ends.report.as_fd()))?;

    drop_privileges(plan, &prepared.process)?;
    Err(exec(&prepared.process))
}

/// The shim runs the hooks meanwhile. Returns the root as they have left it, which the shim has
/// mounted on the first one.
fn wait_for_hooks(mounted: &OwnedFd, release: &OwnedFd) -> Outcome<OwnedFd> {
    at(Step::Release, 1, rustix::io::write(mounted, &[1]))?;
    at(Step::Release, 2, wait_for_release(release))?;
    at(Step::Root, 0, open_directory(PodMounts::ROOT))
}

pub(super) fn wait_for_release(release: &OwnedFd) -> Result<(), Errno> {
    let mut byte = [0];
    match rustix::io::read(release, &mut byte)? {
        1 => Ok(()),
        _ => Err(Errno::PIPE),
    }
}

fn attach_root(prepared: &Prepared) -> Result<(), Errno> {
    attach(&prepared.root, open_directory(PodMounts::ROOT)?)
}

/// Creates a missing working directory, owned by the container's user. If that fails, `chdir`
/// reports it later.
fn make_cwd(root: BorrowedFd<'_>, prepared: &Prepared, plan: &ContainerPlan) -> Result<(), Errno> {
    let target = &prepared.cwd_target;
    if existing(root, target)?.is_some() {
        return Ok(());
    }

    if let Ok(created) = paths::make_directory(root, target)
        && !prepared.process.has_single_id
    {
        let (owner, group) = (Uid::from_raw(plan.user.uid), Gid::from_raw(plan.user.gid));
        rustix::fs::chownat(
            &created,
            c"",
            Some(owner),
            Some(group),
            rustix::fs::AtFlags::EMPTY_PATH,
        )?;
    }
    Ok(())
}

fn pivot(root: BorrowedFd<'_>, prepared: &Prepared) -> io::Result<()> {
    if prepared.root_read_only {
        set_mount_attributes(root, MountAttributes::READ_ONLY)?;
    }

    rustix::process::fchdir(root)?;
    // Stacks the old root on the new one and unmounts it, so the image needs no directory for it.
    rustix::process::pivot_root(c".", c".")?;
    unmount(c".", UnmountFlags::DETACH)?;
    Ok(rustix::process::chdir(c"/")?)
}

pub(super) fn take_stdio(streams: &ProcessStreams, null: Option<OwnedFd>) -> Result<(), Errno> {
    streams.connect(null.as_ref())?;
    rustix::process::umask(Mode::from_raw_mode(0o022));
    sys::reset_signals();
    Ok(())
}

/// Makes the terminal on descriptor 0, if there is one, the controlling terminal of this session.
pub(super) fn take_terminal(streams: &ProcessStreams) -> Result<(), Errno> {
    if streams.is_terminal {
        rustix::process::ioctl_tiocsctty(rustix::stdio::stdin())
    } else {
        Ok(())
    }
}

/// Sets resource limits, drops capabilities, switches user and loads the seccomp filter. Without
/// `no_new_privs`, loading needs `CAP_SYS_ADMIN` and must come first.
pub(super) fn drop_privileges(plan: &ContainerPlan, prepared: &PreparedProcess) -> Outcome<()> {
    for (index, (resource, limit)) in prepared.rlimits.iter().enumerate() {
        at(
            Step::Rlimit,
            index,
            rustix::process::setrlimit(*resource, *limit),
        )?;
    }
    at(Step::Keyring, 0, sys::join_new_session_keyring())?;

    // Without `no_new_privs`, loading a filter takes CAP_SYS_ADMIN, which is about to go.
    if let Some(program) = &prepared.seccomp
        && !plan.no_new_privileges
    {
        at(Step::Seccomp, 0, sys::load_seccomp(program))?;
    }

    let keep = CapabilitySet::from_bits_retain(plan.capabilities.bits());
    at(Step::Capabilities, 0, drop_bounding_set(keep))?;

    // The user comes last, because changing groups takes its privileges.
    let (uid, gid) = (Uid::from_raw(plan.user.uid), Gid::from_raw(plan.user.gid));
    if !prepared.has_single_id {
        at(
            Step::User,
            0,
            rustix::thread::set_thread_groups(&prepared.groups),
        )?;
        at(
            Step::User,
            1,
            rustix::thread::set_thread_res_gid(gid, gid, gid),
        )?;
        at(
            Step::User,
            2,
            rustix::thread::set_thread_res_uid(uid, uid, uid),
        )?;
    }
    let permitted = if uid.is_root() {
        keep
    } else {
        CapabilitySet::empty()
    };
    at(Step::Capabilities, 1, limit_capabilities(permitted))?;

    at(Step::Cwd, 1, enter_cwd(&prepared.cwd))?;

    if plan.no_new_privileges {
        at(Step::Seccomp, 1, rustix::thread::set_no_new_privs(true))?;
        if let Some(program) = &prepared.seccomp {
            at(Step::Seccomp, 2, sys::load_seccomp(program))?;
        }
    }
    Ok(())
}

/// Removes all others from the bounding set, so that not even a set-user-id program can gain them.
fn drop_bounding_set(keep: CapabilitySet) -> Result<(), Errno> {
    for number in 0..63 {
        let one = CapabilitySet::from_bits_retain(1 << number);
        match rustix::thread::capability_is_in_bounding_set(one) {
            Ok(true) if !keep.contains(one) => {
                rustix::thread::remove_capability_from_bounding_set(one)?
            }
            Ok(_) => {}
            // Beyond the last capability of this kernel.
            Err(Errno::INVAL) => break,
            Err(error) => return Err(error),
        }
    }
    rustix::thread::clear_ambient_capability_set()
}

/// Sets the permitted and effective sets. The inheritable set stays empty, or programs with
/// inheritable file capabilities could raise privileges (CVE-2022-24769, CVE-2022-29162).
fn limit_capabilities(permitted: CapabilitySet) -> Result<(), Errno> {
    let permitted = permitted & rustix::thread::capabilities(None)?.permitted;
    let sets = CapabilitySets {
        effective: permitted,
        permitted,
        inheritable: CapabilitySet::empty(),
    };
    rustix::thread::set_capabilities(None, sets)
}

/// Runs after the switch of user, so that its permissions apply. A directory outside the root has a
/// `getcwd` without a leading slash (CVE-2024-21626).
fn enter_cwd(cwd: &CStr) -> Result<(), Errno> {
    rustix::process::fchdir(open_no_magiclinks(cwd)?)?;
    if rustix::process::getcwd(Vec::new())?
        .to_bytes()
        .starts_with(b"/")
    {
        Ok(())
    } else {
        Err(Errno::NOENT)
    }
}

/// Tries the candidates like `execvp`: skips missing files, and reports EACCES only if no later
/// candidate runs.
pub(super) fn exec(prepared: &PreparedProcess) -> Failure {
    let mut errno = libc::ENOENT;
    for candidate in &prepared.candidates {
        // A magic link such as `/proc/self/exe` could lead to a program of the node.
        let error = match open_no_magiclinks(candidate).map(drop) {
            Ok(()) => sys::execve(candidate, &prepared.argv, &prepared.env)
                .raw_os_error()
                .unwrap_or(libc::EIO),
            Err(error) => error.raw_os_error(),
        };
        match error {
            libc::ENOENT | libc::ENOTDIR => {}
            libc::EACCES => errno = error,
            _ => {
                return Failure {
                    step: Step::Exec,
                    index: 1,
                    errno: error,
                };
            }
        }
    }

    Failure {
        step: Step::Exec,
        index: 1,
        errno,
    }
}

/// Opens `path` unless it leads through a magic link in `/proc`: until `execve`, `/proc/self/exe`
/// and `/proc/self/fd` are the shim's (CVE-2019-5736, CVE-2024-21626).
fn open_no_magiclinks(path: &CStr) -> Result<OwnedFd, Errno> {
    openat2(
        CWD,
        path,
        OFlags::PATH | OFlags::CLOEXEC,
        Mode::empty(),
        ResolveFlags::NO_MAGICLINKS,
    )
}
