//! The container's first process between `clone3` and `execve`: mounts its file systems and drops
//! its privileges.
//!
//! The order matters: mounts need privileges, `pivot_root` follows them, then every descriptor of
//! the node is closed before a path of the container is resolved; ids and capabilities are dropped
//! last. The first system call that fails is reported as a [`Failure`] through a close-on-exec pipe,
//! which a successful `execve` closes.
//!
//! The shim has made every decision before the clone, in [`Prepared`]. The child only makes system
//! calls: it never logs, and formats no message.

use std::convert::Infallible;
use std::ffi::CStr;
use std::io;
use std::os::fd::{AsFd as _, BorrowedFd, OwnedFd};

use rustix::fs::{AtFlags, CWD, Mode, OFlags, ResolveFlags, chownat, openat2};
use rustix::io::Errno;
use rustix::mount::{UnmountFlags, unmount};
use rustix::thread::{CapabilitySet, CapabilitySets, Gid, Uid};

use super::failure::{During as _, Failure, Outcome, Step};
use super::filesystems::{
    attach, attach_volume, existing, keep_writable, make_read_only, mask, mount_proc, mount_sys,
};
use super::paths::{self, open_directory};
use super::pod_mounts::PodMounts;
use super::prepare::{Prepared, PreparedProcess};
use super::streams::ProcessStreams;
use crate::runtime::apparmor;
use crate::runtime::plan::{ContainerPlan, UserPlan};
use crate::runtime::sys::{self, MountAttributes, set_mount_attributes};

/// The child's ends of its pipes.
pub(super) struct ChildEnds {
    /// Delivers a byte once the child is in its cgroups, or end of file if the shim has died.
    pub(super) release: OwnedFd,
    /// Receives a byte once the volumes and devices are mounted, if the container has hooks. The
    /// child then waits for another release.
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
    // The root of a cgroup namespace is the cgroup that its creator is in, so the release is first.
    wait_for_release(&ends.release).during(Step::Release)?;
    if prepared.has_cgroup_namespace {
        sys::unshare_cgroup().during(Step::CgroupNamespace)?;
    }

    // Device nodes and directories need the exact modes passed.
    rustix::process::umask(Mode::empty());
    let null = mount_file_systems(plan, prepared)?;

    let hooked_root = match &ends.mounted {
        Some(mounted) => Some(wait_for_hooks(mounted, &ends.release)?),
        None => None,
    };
    let root = hooked_root.as_ref().unwrap_or(&prepared.root).as_fd();

    restrict_paths(root, prepared)?;
    make_cwd(root, prepared, &plan.user).during(Step::Cwd)?;
    pivot(root, prepared).during(Step::Pivot)?;

    rustix::process::setsid().during(Step::Stdio)?;
    take_stdio(&ends.streams, Some(null)).during(Step::Stdio)?;
    take_terminal(&ends.streams).during(Step::Stdio)?;

    // The working directory and the command are resolved from here on. A path such as
    // /proc/self/fd/7/../.. would escape through any open directory of the node (CVE-2024-21626).
    // The remaining pipe is harmless.
    sys::close_all_but(ends.report.as_fd()).during(Step::Stdio)?;

    drop_privileges(plan, &prepared.process)?;
    Err(exec(&prepared.process))
}

/// Blocks until the shim sends a byte. Fails with `EPIPE` if the shim has died.
pub(super) fn wait_for_release(release: &OwnedFd) -> Result<(), Errno> {
    let mut byte = [0];
    match rustix::io::read(release, &mut byte)? {
        1 => Ok(()),
        _ => Err(Errno::PIPE),
    }
}

/// Mounts the root, the kernel's file systems, the volumes and the devices. Returns the container's
/// own `/dev/null`.
fn mount_file_systems(plan: &ContainerPlan, prepared: &Prepared) -> Outcome<OwnedFd> {
    let root = prepared.root.as_fd();
    attach_root(prepared).during(Step::Root)?;
    for target in &prepared.writable {
        keep_writable(root, target).during(Step::Root)?;
    }

    mount_proc(root).during(Step::Proc)?;
    // The profile is set through `/proc`, before any volume can cover a part of it.
    if let Some(profile) = &prepared.process.apparmor {
        apparmor::apply_at_exec(root, profile.name()).during(Step::AppArmor)?;
    }
    mount_sys(root, plan.privileged, prepared).during(Step::Sys)?;

    let devices = &prepared.devices;
    let null = devices
        .mount(root, &prepared.pts, &prepared.shm, plan.tty)
        .during(Step::Dev)?;

    for (index, mount) in prepared.mounts.iter().enumerate() {
        attach_volume(root, mount).during_item(Step::Volume, index)?;
    }
    // The plan's devices follow the volumes, which may include a directory of the same devices.
    for (name, target) in &prepared.device_targets {
        devices.attach(root, name, target).during(Step::Dev)?;
    }
    Ok(null)
}

fn attach_root(prepared: &Prepared) -> Result<(), Errno> {
    attach(&prepared.root, open_directory(PodMounts::ROOT)?)
}

/// Waits while the shim runs the hooks. Returns the root as the hooks have left it, which the shim
/// has mounted on top of the original root.
fn wait_for_hooks(mounted: &OwnedFd, release: &OwnedFd) -> Outcome<OwnedFd> {
    rustix::io::write(mounted, &[1]).during(Step::Release)?;
    wait_for_release(release).during(Step::Release)?;
    open_directory(PodMounts::ROOT).during(Step::Root)
}

/// Hides the plan's masked paths, and protects its read-only paths.
fn restrict_paths(root: BorrowedFd<'_>, prepared: &Prepared) -> Outcome<()> {
    for (index, target) in prepared.masked.iter().enumerate() {
        mask(root, target).during_item(Step::Mask, index)?;
    }
    for (index, target) in prepared.read_only.iter().enumerate() {
        make_read_only(root, target).during_item(Step::ReadOnly, index)?;
    }
    Ok(())
}

/// Creates a missing working directory, owned by the container's user. If it cannot be created,
/// [`enter_cwd`] reports that later.
fn make_cwd(root: BorrowedFd<'_>, prepared: &Prepared, user: &UserPlan) -> Result<(), Errno> {
    let target = &prepared.cwd_target;
    if existing(root, target)?.is_some() {
        return Ok(());
    }

    if let Ok(created) = paths::make_directory(root, target)
        && !prepared.process.has_single_id
    {
        let owner = Uid::from_raw(user.uid);
        let group = Gid::from_raw(user.gid);
        chownat(&created, c"", Some(owner), Some(group), AtFlags::EMPTY_PATH)?;
    }
    Ok(())
}

/// Makes `root` the root of the mount namespace, and detaches the node's file systems.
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

/// Connects the standard streams, and gives the process the umask and the signal actions that
/// programs expect. `null` stands in for a missing standard input.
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

/// Sets resource limits, drops capabilities, switches the user, enters the working directory and
/// loads the seccomp filter.
pub(super) fn drop_privileges(plan: &ContainerPlan, process: &PreparedProcess) -> Outcome<()> {
    for (index, (resource, limit)) in process.rlimits.iter().enumerate() {
        rustix::process::setrlimit(*resource, *limit).during_item(Step::Rlimit, index)?;
    }
    sys::join_new_session_keyring().during(Step::Keyring)?;

    // Without `no_new_privs`, loading a filter takes CAP_SYS_ADMIN, which is about to go.
    if !plan.no_new_privileges {
        load_filter(process)?;
    }

    // The bounding set comes before the user, because shrinking it takes CAP_SETPCAP.
    let granted = CapabilitySet::from_bits_retain(plan.capabilities.bits());
    drop_bounding_set(granted).during(Step::Capabilities)?;
    if !process.has_single_id {
        switch_user(&plan.user, &process.groups).during(Step::User)?;
    }
    let permitted = if plan.user.uid == 0 {
        granted
    } else {
        CapabilitySet::empty()
    };
    limit_capabilities(permitted).during(Step::Capabilities)?;

    enter_cwd(&process.cwd).during(Step::Cwd)?;

    // With `no_new_privs` the filter comes last, so that it need not allow the calls above.
    if plan.no_new_privileges {
        rustix::thread::set_no_new_privs(true).during(Step::Seccomp)?;
        load_filter(process)?;
    }
    Ok(())
}

/// Loads the seccomp filter, if the process has a filter.
fn load_filter(process: &PreparedProcess) -> Outcome<()> {
    match &process.seccomp {
        Some(program) => sys::load_seccomp(program).during(Step::Seccomp),
        None => Ok(()),
    }
}

/// Sets the groups and then the user, because changing groups takes the privileges of root.
fn switch_user(user: &UserPlan, groups: &[Gid]) -> Result<(), Errno> {
    let uid = Uid::from_raw(user.uid);
    let gid = Gid::from_raw(user.gid);

    rustix::thread::set_thread_groups(groups)?;
    rustix::thread::set_thread_res_gid(gid, gid, gid)?;
    rustix::thread::set_thread_res_uid(uid, uid, uid)
}

/// Removes every capability that is not `granted` from the bounding set, so that not even a
/// set-user-id program can gain it.
fn drop_bounding_set(granted: CapabilitySet) -> Result<(), Errno> {
    for number in 0..63 {
        let capability = CapabilitySet::from_bits_retain(1 << number);
        match rustix::thread::capability_is_in_bounding_set(capability) {
            Ok(true) if !granted.contains(capability) => {
                rustix::thread::remove_capability_from_bounding_set(capability)?;
            }
            Ok(_) => {}
            // The number is beyond the last capability of this kernel.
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

/// Enters the working directory. It runs after the switch of user, so that the user's permissions
/// apply.
fn enter_cwd(cwd: &CStr) -> Result<(), Errno> {
    rustix::process::fchdir(open_no_magiclinks(cwd)?)?;

    // The path of a directory outside the root has no leading slash (CVE-2024-21626).
    let path = rustix::process::getcwd(Vec::new())?;
    if !path.to_bytes().starts_with(b"/") {
        return Err(Errno::NOENT);
    }
    Ok(())
}

/// Tries the candidates like `execvp`: skips missing files, and reports EACCES only if no later
/// candidate runs. Returns only on failure.
pub(super) fn exec(process: &PreparedProcess) -> Failure {
    let failure = |errno| Failure {
        step: Step::Exec,
        index: 0,
        errno,
    };

    let mut reported = libc::ENOENT;
    for candidate in &process.candidates {
        match exec_candidate(candidate, process) {
            libc::ENOENT | libc::ENOTDIR => {}
            libc::EACCES => reported = libc::EACCES,
            errno => return failure(errno),
        }
    }
    failure(reported)
}

/// Executes the program at `path`, or returns the `errno`.
fn exec_candidate(path: &CStr, process: &PreparedProcess) -> i32 {
    // A magic link such as `/proc/self/exe` could lead to a program of the node.
    if let Err(error) = open_no_magiclinks(path) {
        return error.raw_os_error();
    }

    let error = sys::execve(path, &process.argv, &process.env);
    error.raw_os_error().unwrap_or(libc::EIO)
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
