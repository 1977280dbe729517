//! Turns a plan into everything the child needs, before it is cloned: NUL-terminated strings, detached mounts, the
//! seccomp filter. The child then only makes system calls.

use std::ffi::CString;
use std::io;
use std::os::fd::{AsFd as _, OwnedFd};
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};

use rustix::fs::{CWD, OFlags, ResolveFlags};
use rustix::mount::{
    FsMountFlags, FsOpenFlags, MountAttrFlags, MoveMountFlags, OpenTreeFlags, fsconfig_create, fsconfig_set_string,
    fsmount, fsopen, move_mount, open_tree,
};
use rustix::process::{Resource, Rlimit};
use rustix::thread::Gid;

use super::filesystems::{NO_SUID_EXEC, TTY_GROUP, make_nodes, new_mount};
use super::paths::{self, Target, open_directory};
use super::pod_mounts::PodMounts;
use super::users::UserNamespace;
use super::{overlay, seccomp, user};
use crate::io::confined::open_confined;
use crate::runtime::error::{Stage, StartError};
use crate::runtime::plan::{ContainerPlan, MountSource, Propagation, TmpfsPlan};
use crate::runtime::sys::{MountAttributes, StringVector, set_mount_attributes, unshare_mounts_of_thread};

/// Used if neither the image nor the pod sets `PATH`.
const DEFAULT_PATH: &str = "PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// A detached mount and its destination.
#[derive(Debug)]
pub(super) struct PreparedMount {
    pub(super) tree: OwnedFd,
    pub(super) target: Target,
    pub(super) is_directory: bool,
}

/// What becomes the container's `/dev`.
pub(super) enum Devices {
    /// The node's, for a privileged container.
    Node(OwnedFd),
    /// The standard ones.
    Own(OwnedFd),
}

/// Input of the child.
pub(super) struct Prepared {
    pub(super) root: OwnedFd,
    pub(super) root_read_only: bool,
    pub(super) shm: OwnedFd,
    /// A new devpts instance, so that the container cannot open terminals of the node.
    pub(super) pts: OwnedFd,
    pub(super) devices: Devices,
    /// Whether the node has cgroup v2 only.
    pub(super) is_unified: bool,
    pub(super) mounts: Vec<PreparedMount>,
    pub(super) masked: Vec<Target>,
    pub(super) read_only: Vec<Target>,
    pub(super) cwd_target: Target,
    pub(super) process: PreparedProcess,
    /// The strings of `process.env`.
    pub(super) env: Vec<String>,
}

/// What the container's first process and those that join it have in common.
pub(super) struct PreparedProcess {
    pub(super) rlimits: Vec<(Resource, Rlimit)>,
    pub(super) cwd: CString,
    pub(super) candidates: Vec<CString>,
    pub(super) argv: StringVector,
    pub(super) env: StringVector,
    pub(super) groups: Vec<Gid>,
    pub(super) seccomp: Option<Vec<libc::sock_filter>>,
}

pub(super) fn prepare(plan: &ContainerPlan, pod_mounts: &PodMounts) -> Result<Prepared, StartError> {
    let users = pod_mounts.users.as_ref();
    check_ids(plan, users)?;
    let root = mount_root(plan, pod_mounts)?;
    let env = environment(plan, &root);
    let cannot_mount =
        |path: &'static str| move |error| StartError::io(Stage::Mount, format!("cannot mount {path}"), &error);
    Ok(Prepared {
        root_read_only: plan.read_only_root,
        shm: (pod_mounts.within(|| clone_tree(PodMounts::SHM)).flatten())
            .and_then(|shm| mapped(shm, users))
            .map_err(cannot_mount("/dev/shm"))?,
        pts: terminals(users).map_err(cannot_mount("/dev/pts"))?,
        devices: devices(plan.privileged, users).map_err(cannot_mount("/dev"))?,
        is_unified: Path::new("/sys/fs/cgroup/cgroup.controllers").exists(),
        mounts: mounts(plan, pod_mounts)?,
        masked: if plan.privileged { Vec::new() } else { targets(&plan.masked_paths)? },
        read_only: if plan.privileged { Vec::new() } else { targets(&plan.read_only_paths)? },
        cwd_target: target(cwd(plan))?,
        process: prepare_process(plan, &plan.argv, &env)?,
        env,
        root,
    })
}

/// Prepares `argv` to run with the privileges that `plan` gives to the container.
pub(super) fn prepare_process(
    plan: &ContainerPlan,
    argv: &[String],
    env: &[String],
) -> Result<PreparedProcess, StartError> {
    let argv0 = argv.first().ok_or_else(|| StartError::new(Stage::Plan, "no command specified"))?;
    Ok(PreparedProcess {
        rlimits: plan.rlimits.iter().map(rlimit).collect::<Result<_, _>>()?,
        cwd: c_string(cwd(plan).as_os_str().as_bytes())?,
        candidates: candidates(argv0, env)?,
        argv: strings(argv)?,
        env: strings(env)?,
        groups: groups(plan),
        seccomp: if plan.privileged {
            None
        } else {
            seccomp::program(plan.seccomp, plan.capabilities, plan.packet_sockets)
        },
    })
}

fn cwd(plan: &ContainerPlan) -> &Path {
    if plan.cwd.as_os_str().is_empty() { Path::new("/") } else { &plan.cwd }
}

/// Rejects id 4294967295, which `setresuid` takes as -1, "no change": the container would keep running as root (compare
/// CVE-2024-40635), and those that a pod with its own users does not have.
fn check_ids(plan: &ContainerPlan, users: Option<&UserNamespace>) -> Result<(), StartError> {
    let user = &plan.user;
    for id in user.groups.iter().chain([&user.uid, &user.gid]) {
        if *id == u32::MAX {
            return Err(StartError::new(Stage::Plan, format!("{id} is not a user or group id")));
        }
        if users.is_some_and(|users| users.on_node(*id).is_none()) {
            let message = format!("a pod with hostUsers: false has no user or group {id}: the highest is 65535");
            return Err(StartError::new(Stage::Plan, message));
        }
    }
    Ok(())
}

/// Adds the primary group to the supplementary ones. Otherwise running a set-group-id program would drop it, and open
/// files that deny access to that group (CVE-2022-36109, CVE-2023-25173).
fn groups(plan: &ContainerPlan) -> Vec<Gid> {
    let others = plan.user.groups.iter().filter(|group| **group != plan.user.gid);
    others.chain([&plan.user.gid]).map(|group| Gid::from_raw(*group)).collect()
}

fn devices(privileged: bool, users: Option<&UserNamespace>) -> io::Result<Devices> {
    if privileged {
        // Not recursive.
        let flags = OpenTreeFlags::OPEN_TREE_CLONE | OpenTreeFlags::OPEN_TREE_CLOEXEC;
        return Ok(Devices::Node(open_tree(CWD, c"/dev", flags)?));
    }
    Ok(Devices::Own(mapped(make_nodes()?, users)?))
}

fn terminals(users: Option<&UserNamespace>) -> io::Result<OwnedFd> {
    let group = users.and_then(|users| users.on_node(TTY_GROUP)).unwrap_or(TTY_GROUP);
    let group = CString::new(group.to_string())?;
    Ok(new_mount(c"devpts", &[(c"ptmxmode", c"0666"), (c"mode", c"0620"), (c"gid", &group)], NO_SUID_EXEC)?)
}

/// Gives the files of a detached mount to the pod's users, if it has its own.
fn mapped(tree: OwnedFd, users: Option<&UserNamespace>) -> io::Result<OwnedFd> {
    if let Some(users) = users {
        users.map(tree.as_fd())?;
    }
    Ok(tree)
}

fn mount_root(plan: &ContainerPlan, pod_mounts: &PodMounts) -> Result<OwnedFd, StartError> {
    let scratch = plan.scratch_dir.join(&plan.id);
    let mount = || {
        let root = overlay::mount_writable(&plan.layers, &scratch, &pod_mounts.node, pod_mounts.users.as_ref())?;
        let set = if plan.privileged { 0 } else { libc::MOUNT_ATTR_NODEV };
        set_mount_attributes(root.as_fd(), MountAttributes { set, ..MountAttributes::default() })?;
        Ok(root)
    };
    mount().map_err(|error: io::Error| StartError::io(Stage::Mount, "cannot mount the root file system", &error))
}

/// Adds `PATH`, `HOME` and, for terminals, `TERM` unless the plan sets them.
fn environment(plan: &ContainerPlan, root: &OwnedFd) -> Vec<String> {
    let has = |name: &str| plan.env.iter().any(|entry| entry.split('=').next() == Some(name));
    let mut env = plan.env.clone();
    if !has("PATH") {
        env.push(DEFAULT_PATH.to_owned());
    }
    if !has("HOME") {
        env.push(format!("HOME={}", user::home_of(root.as_fd(), plan.user.uid)));
    }
    if plan.tty { with_terminal(env) } else { env }
}

/// Adds `TERM` unless it is set.
pub(super) fn with_terminal(mut env: Vec<String>) -> Vec<String> {
    if !env.iter().any(|entry| entry.starts_with("TERM=")) {
        env.push("TERM=xterm".to_owned());
    }
    env
}

/// The paths that `execvp` would try: the command itself if it contains a slash, else one per directory of `PATH`.
fn candidates(argv0: &str, env: &[String]) -> Result<Vec<CString>, StartError> {
    if argv0.contains('/') {
        return Ok(vec![c_string(argv0.as_bytes())?]);
    }
    let path = env.iter().rev().find_map(|entry| entry.strip_prefix("PATH=")).unwrap_or_default();
    let absolute = path.split(':').filter(|directory| directory.starts_with('/'));
    absolute.map(|directory| c_string(format!("{}/{argv0}", directory.trim_end_matches('/')).as_bytes())).collect()
}

fn mounts(plan: &ContainerPlan, pod_mounts: &PodMounts) -> Result<Vec<PreparedMount>, StartError> {
    let mut prepared = Vec::new();
    for (index, mount) in plan.mounts.iter().enumerate() {
        let target = target(&mount.destination)?;
        if target.is_root() {
            return Err(StartError::new(Stage::Plan, "a volume cannot be mounted on /"));
        }
        let scratch = plan.scratch_dir.join(&plan.id).join(format!("volume-{index}"));
        let tree = source_tree(&mount.source, &scratch, pod_mounts, plan.privileged)
            .and_then(|tree| set_volume_attributes(tree, mount.read_only, mount.propagation, plan.privileged))
            .map_err(|error| StartError::io(Stage::Mount, describe_mount(mount), &error))?;
        prepared.push(prepared_mount(tree, target)?);
    }
    if let Some(log) = &plan.termination_log {
        let tree = make_termination_log(&log.host_path)
            .and_then(|()| clone_tree(&log.host_path))
            .and_then(|tree| mapped(tree, pod_mounts.users.as_ref()))
            .and_then(|tree| set_volume_attributes(tree, false, Propagation::Private, plan.privileged))
            .map_err(|error| {
                StartError::io(Stage::Mount, format!("cannot mount {}", log.host_path.display()), &error)
            })?;
        prepared.push(prepared_mount(tree, target(&log.container_path)?)?);
    }
    // Parents before children, or the parent would hide them.
    let mut with_depth: Vec<_> = prepared.into_iter().map(|mount| (mount.target.depth(), mount)).collect();
    with_depth.sort_by_key(|(depth, _)| *depth);
    Ok(with_depth.into_iter().map(|(_, mount)| mount).collect())
}

fn prepared_mount(tree: OwnedFd, target: Target) -> Result<PreparedMount, StartError> {
    let is_directory = paths::is_directory(&tree)
        .map_err(|error| StartError::io(Stage::Mount, "cannot read the type of a volume", &io::Error::from(error)))?;
    Ok(PreparedMount { tree, target, is_directory })
}

fn describe_mount(mount: &crate::runtime::plan::Mount) -> String {
    let source = match &mount.source {
        MountSource::Bind(path) => path.display().to_string(),
        MountSource::BindBelow { root, sub_path } => root.join(sub_path).display().to_string(),
        MountSource::Tmpfs(_) => "tmpfs".to_owned(),
        MountSource::SandboxTmpfs { name, .. } => name.clone(),
        MountSource::Image { .. } => "an image".to_owned(),
    };
    format!("cannot mount {source} on {}", mount.destination.display())
}

fn source_tree(source: &MountSource, scratch: &Path, pod_mounts: &PodMounts, privileged: bool) -> io::Result<OwnedFd> {
    let tree = match source {
        MountSource::Image { layers, sub_path } => return image_tree(layers, sub_path.as_deref(), scratch, pod_mounts),
        MountSource::Bind(path) => clone_tree(path),
        MountSource::BindBelow { root, sub_path } => clone_below(root, sub_path),
        MountSource::Tmpfs(plan) => tmpfs(plan, privileged),
        MountSource::SandboxTmpfs { name, sub_path } => pod_mounts.within(|| match sub_path {
            None => clone_tree(PodMounts::volume(name)),
            Some(sub_path) => clone_below(PodMounts::volume(name).as_ref(), sub_path),
        })?,
    };
    mapped(tree?, pod_mounts.users.as_ref())
}

/// Mounted like a container's root, which works for a single layer and maps the pod's users.
fn image_tree(
    layers: &[PathBuf],
    sub_path: Option<&Path>,
    scratch: &Path,
    pod_mounts: &PodMounts,
) -> io::Result<OwnedFd> {
    let tree = overlay::mount_writable(layers, scratch, &pod_mounts.node, pod_mounts.users.as_ref())?;
    // A missing `sub_path` is an error, not a new directory.
    set_mount_attributes(tree.as_fd(), MountAttributes { set: libc::MOUNT_ATTR_RDONLY, ..MountAttributes::default() })?;
    let Some(sub_path) = sub_path else { return Ok(tree) };
    // Only an attached mount can be cloned.
    unshare_mounts_of_thread()?;
    let attached = move_mount(&tree, c"", CWD, scratch, MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH);
    let part = attached.map_err(io::Error::from).and_then(|()| clone_below(scratch, sub_path));
    pod_mounts.node.enter()?;
    part
}

const CLONE: OpenTreeFlags =
    OpenTreeFlags::OPEN_TREE_CLONE.union(OpenTreeFlags::OPEN_TREE_CLOEXEC).union(OpenTreeFlags::AT_RECURSIVE);

/// A detached recursive clone of the mounts at `path`.
fn clone_tree(path: impl rustix::path::Arg) -> io::Result<OwnedFd> {
    Ok(open_tree(CWD, path, CLONE)?)
}

/// A detached clone of `sub_path`, resolved beneath `root`. A pod that writes to the volume could otherwise mount any
/// path of the node by planting a symlink (CVE-2017-1002101), or by swapping one in after a check (CVE-2021-25741).
fn clone_below(root: &Path, sub_path: &Path) -> io::Result<OwnedFd> {
    let root = open_directory(root)?;
    let how = ResolveFlags::BENEATH | ResolveFlags::NO_MAGICLINKS;
    let found = match open_confined(&root, sub_path, OFlags::PATH, how) {
        Err(rustix::io::Errno::NOENT) => {
            let wanted = Target::parse(&Path::new("/").join(sub_path)).ok_or(rustix::io::Errno::INVAL)?;
            paths::make_directory_like(root.as_fd(), &wanted)?
        }
        result => result?,
    };
    Ok(open_tree(&found, c"", CLONE | OpenTreeFlags::AT_EMPTY_PATH)?)
}

pub(super) fn tmpfs(plan: &TmpfsPlan, privileged: bool) -> io::Result<OwnedFd> {
    let context = fsopen("tmpfs", FsOpenFlags::FSOPEN_CLOEXEC)?;
    if let Some(size) = plan.size {
        fsconfig_set_string(&context, "size", size.to_string())?;
    }
    fsconfig_set_string(&context, "mode", format!("{:o}", plan.mode))?;
    fsconfig_create(&context)?;
    let mut flags = MountAttrFlags::MOUNT_ATTR_NOSUID;
    if !privileged {
        flags |= MountAttrFlags::MOUNT_ATTR_NODEV;
    }
    Ok(fsmount(&context, FsMountFlags::FSMOUNT_CLOEXEC, flags)?)
}

/// Sets the attributes of a volume. `nodev`, as on the root, keeps a container with `CAP_MKNOD` from opening devices
/// that it creates, even without device rules in the cgroup. `nosuid` ignores set-user-id programs that others placed
/// on the volume.
fn set_volume_attributes(
    tree: OwnedFd,
    read_only: bool,
    propagation: Propagation,
    privileged: bool,
) -> io::Result<OwnedFd> {
    let propagation = match propagation {
        Propagation::Private => libc::MS_PRIVATE,
        // Never shared: a container's mounts must not propagate to the node.
        Propagation::HostToContainer | Propagation::Bidirectional => libc::MS_SLAVE,
    };
    let set = if privileged { 0 } else { libc::MOUNT_ATTR_NODEV | libc::MOUNT_ATTR_NOSUID };
    let recursive = MountAttributes { set, propagation, recursive: true };
    set_mount_attributes(tree.as_fd(), recursive)?;
    if read_only {
        set_mount_attributes(tree.as_fd(), MountAttributes { recursive: true, ..MountAttributes::READ_ONLY })?;
    }
    Ok(tree)
}

fn make_termination_log(path: &Path) -> io::Result<()> {
    use std::os::unix::fs::PermissionsExt as _;
    if let Some(parent) = path.parent() {
        std::fs::create_dir_all(parent)?;
    }
    std::fs::File::create(path)?.set_permissions(std::fs::Permissions::from_mode(0o666))
}

fn rlimit(limit: &crate::runtime::plan::Rlimit) -> Result<(Resource, Rlimit), StartError> {
    let upper = limit.name.to_ascii_uppercase();
    let resource = match upper.strip_prefix("RLIMIT_").unwrap_or(&upper) {
        "CPU" => Resource::Cpu,
        "FSIZE" => Resource::Fsize,
        "DATA" => Resource::Data,
        "STACK" => Resource::Stack,
        "CORE" => Resource::Core,
        "RSS" => Resource::Rss,
        "NPROC" => Resource::Nproc,
        "NOFILE" => Resource::Nofile,
        "MEMLOCK" => Resource::Memlock,
        "AS" => Resource::As,
        "LOCKS" => Resource::Locks,
        "SIGPENDING" => Resource::Sigpending,
        "MSGQUEUE" => Resource::Msgqueue,
        "NICE" => Resource::Nice,
        "RTPRIO" => Resource::Rtprio,
        "RTTIME" => Resource::Rttime,
        _ => return Err(StartError::new(Stage::Plan, format!("unknown resource limit {:?}", limit.name))),
    };
    Ok((resource, Rlimit { current: Some(limit.soft), maximum: Some(limit.hard) }))
}

fn targets(paths: &[PathBuf]) -> Result<Vec<Target>, StartError> {
    paths.iter().map(|path| target(path)).collect()
}

fn target(path: &Path) -> Result<Target, StartError> {
    Target::parse(path)
        .ok_or_else(|| StartError::new(Stage::Plan, format!("{path:?} must be an absolute path without \"..\"")))
}

fn strings(strings: &[String]) -> Result<StringVector, StartError> {
    Ok(StringVector::new(strings.iter().map(|string| c_string(string.as_bytes())).collect::<Result<_, _>>()?))
}

fn c_string(bytes: &[u8]) -> Result<CString, StartError> {
    CString::new(bytes).map_err(|error| StartError::new(Stage::Plan, format!("unexpected NUL byte: {error}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_are_searched_for_in_the_containers_path() {
        let env = ["PATH=/a:/b/:relative".to_owned()];
        assert_eq!(candidates("x", &env).unwrap(), [c"/a/x".to_owned(), c"/b/x".to_owned()]);
        assert_eq!(candidates("./x", &env).unwrap(), [c"./x".to_owned()]);
        assert!(candidates("x\0y", &env).is_err());
    }
}
