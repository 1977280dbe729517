//! Turns a plan into everything the child needs, before it is cloned: NUL-terminated strings,
//! detached mounts, the seccomp filter. The child then only makes system calls.

use std::ffi::CString;
use std::io;
use std::os::fd::{AsFd as _, OwnedFd};
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};

use rustix::process::{Resource, Rlimit};
use rustix::thread::Gid;

use super::devices::{Devices, node_name};
use super::filesystems::{NO_SUID_EXEC, TTY_GROUP, new_mount};
use super::paths::Target;
use super::pod_mounts::PodMounts;
use super::users::UserNamespace;
use super::volumes::{PreparedMount, cgroup_mounts, clone_tree, mounts};
use super::{Launch, overlay, seccomp, user};
use crate::io::id_map::is_rootless;
use crate::io::id_map::{self, IdMap};
use crate::runtime::error::{Stage, StartError};
use crate::runtime::plan::{AppArmor, ContainerPlan};
use crate::runtime::raw_bytes;
use crate::runtime::sys::{MountAttributes, StringVector, set_mount_attributes};

/// Used if neither the image nor the pod sets `PATH`.
const DEFAULT_PATH: &str = "PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// Input of the child.
pub(super) struct Prepared {
    pub(super) root: OwnedFd,
    pub(super) root_read_only: bool,
    pub(super) writable: Vec<Target>,
    pub(super) shm: OwnedFd,
    /// A new devpts instance, so that the container cannot open terminals of the node.
    pub(super) pts: OwnedFd,
    pub(super) devices: Devices,
    /// The name of each of the plan's devices in [`Devices`], and its place in the container.
    pub(super) device_targets: Vec<(CString, Target)>,
    /// Whether the node has cgroup v2 only.
    pub(super) is_unified: bool,
    /// As with containerd, a privileged container has none, so that it can look up the cgroups of
    /// the node's processes. Inside a user namespace, cgroupfs cannot be mounted without one.
    pub(super) has_cgroup_namespace: bool,
    /// The node's cgroup v2 hierarchy, for a container without that namespace. A new mount from
    /// there would reset the options of the node's, such as `nsdelegate`.
    pub(super) node_cgroups: Option<OwnedFd>,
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
    /// The process stays root, because there is no other id.
    pub(super) has_single_id: bool,
    pub(super) seccomp: Option<Vec<libc::sock_filter>>,
    pub(super) apparmor: Option<AppArmor>,
}

pub(super) fn prepare(
    launch: &Launch<'_>,
    cgroups: &[(String, PathBuf)],
) -> Result<Prepared, StartError> {
    let plan = launch.plan;
    let pod_mounts = launch.mounts;
    let users = pod_mounts.users.as_ref();
    check_ids(plan, users)?;

    // Without device rules, only this flag keeps `mknod` from reaching the node's disks.
    let is_nodev = !plan.privileged && !launch.driver.has_device_rules();
    let root = mount_root(plan, pod_mounts, is_nodev)?;
    let env = environment(plan, &root);

    let cannot_mount = |path: &'static str| {
        move |error| StartError::io(Stage::Mount, format!("cannot mount {path}"), &error)
    };
    let cgroups =
        cgroup_mounts(cgroups, plan.privileged).map_err(cannot_mount("/sys/fs/cgroup"))?;
    let writable: &[PathBuf] = if plan.read_only_root {
        &plan.writable_paths
    } else {
        &[]
    };

    let is_unified = Path::new("/sys/fs/cgroup/cgroup.controllers").exists();
    let has_cgroup_namespace = !plan.privileged || users.is_some() || is_rootless();
    let node_cgroups = (is_unified && !has_cgroup_namespace).then(|| {
        let tree = clone_tree(c"/sys/fs/cgroup")?;
        set_mount_attributes(tree.as_fd(), MountAttributes::PRIVATE).map(|()| tree)
    });

    Ok(Prepared {
        root_read_only: plan.read_only_root,
        writable: writable
            .iter()
            .filter_map(|path| Target::parse(path))
            .collect(),
        shm: pod_mounts
            .within(|| clone_tree(PodMounts::SHM))
            .flatten()
            .and_then(|shm| mapped(shm, users))
            .map_err(cannot_mount("/dev/shm"))?,
        pts: terminals(users).map_err(cannot_mount("/dev/pts"))?,
        devices: Devices::prepare(plan, users, is_nodev).map_err(cannot_mount("/dev"))?,
        device_targets: plan
            .devices
            .iter()
            .enumerate()
            .map(|(index, device)| Ok((node_name(index), target(&device.path)?)))
            .collect::<Result<_, StartError>>()?,
        is_unified,
        has_cgroup_namespace,
        node_cgroups: node_cgroups
            .transpose()
            .map_err(cannot_mount("/sys/fs/cgroup"))?,
        mounts: cgroups
            .into_iter()
            .chain(mounts(plan, pod_mounts, is_nodev)?)
            .collect(),
        masked: if plan.privileged {
            Vec::new()
        } else {
            targets(&plan.masked_paths)?
        },
        read_only: if plan.privileged {
            Vec::new()
        } else {
            targets(&plan.read_only_paths)?
        },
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
    let argv0 = argv
        .first()
        .ok_or_else(|| StartError::new(Stage::Plan, "no command specified"))?;
    Ok(PreparedProcess {
        rlimits: plan.rlimits.iter().map(rlimit).collect::<Result<_, _>>()?,
        cwd: c_string(cwd(plan).as_os_str().as_bytes())?,
        candidates: candidates(argv0, env)?,
        argv: strings(argv)?,
        env: strings(env)?,
        groups: groups(plan),
        has_single_id: IdMap::of_this_process() == IdMap::Single,
        seccomp: seccomp::program(plan)?,
        apparmor: plan.apparmor(),
    })
}

fn cwd(plan: &ContainerPlan) -> &Path {
    if plan.cwd.as_os_str().is_empty() {
        Path::new("/")
    } else {
        &plan.cwd
    }
}

/// Rejects id 4294967295, which `setresuid` takes as -1, "no change": the container would keep
/// running as root (compare CVE-2024-40635), and those that a pod with its own users does not have.
fn check_ids(plan: &ContainerPlan, users: Option<&UserNamespace>) -> Result<(), StartError> {
    let user = &plan.user;
    for id in user.groups.iter().chain([&user.uid, &user.gid]) {
        if *id == u32::MAX {
            return Err(StartError::new(
                Stage::Plan,
                format!("{id} is not a user or group id"),
            ));
        }
        if users.is_some_and(|users| users.on_node(*id).is_none()) {
            let message = format!(
                "a pod with hostUsers: false has no user or group {id}: the highest is 65535"
            );
            return Err(StartError::new(Stage::Plan, message));
        }
    }
    Ok(())
}

/// Adds the primary group to the supplementary ones. Otherwise running a set-group-id program would
/// drop it, and open files that deny access to that group (CVE-2022-36109, CVE-2023-25173).
fn groups(plan: &ContainerPlan) -> Vec<Gid> {
    let others = plan
        .user
        .groups
        .iter()
        .filter(|group| **group != plan.user.gid);
    others
        .chain([&plan.user.gid])
        .map(|group| Gid::from_raw(*group))
        .collect()
}

fn terminals(users: Option<&UserNamespace>) -> io::Result<OwnedFd> {
    let group = users
        .and_then(|users| users.on_node(TTY_GROUP))
        .unwrap_or(id_map::GROUPS.usable(TTY_GROUP));
    let group = CString::new(group.to_string())?;
    Ok(new_mount(
        c"devpts",
        &[(c"ptmxmode", c"0666"), (c"mode", c"0620"), (c"gid", &group)],
        NO_SUID_EXEC,
    )?)
}

/// Gives the files of a detached mount to the pod's users, if it has its own.
pub(super) fn mapped(tree: OwnedFd, users: Option<&UserNamespace>) -> io::Result<OwnedFd> {
    if let Some(users) = users {
        users.map(tree.as_fd())?;
    }
    Ok(tree)
}

fn mount_root(
    plan: &ContainerPlan,
    pod_mounts: &PodMounts,
    is_nodev: bool,
) -> Result<OwnedFd, StartError> {
    let scratch = plan.scratch_dir.join(&plan.id);
    let mount = || {
        let root = overlay::mount_writable(
            &plan.layers,
            &scratch,
            &pod_mounts.node,
            pod_mounts.users.as_ref(),
        )?;
        if is_nodev {
            set_mount_attributes(root.as_fd(), MountAttributes::NODEV)?;
        }
        Ok(root)
    };
    mount().map_err(|error: io::Error| {
        // Overlayfs says only "invalid argument".
        let data_dir = plan.scratch_dir.parent();
        let obstacle = data_dir.and_then(crate::io::file_system::obstacle_of_agent);
        let error = obstacle.map_or(error, io::Error::other);
        StartError::io(Stage::Mount, "cannot mount the root file system", &error)
    })
}

/// Adds `PATH`, `HOME` and, for terminals, `TERM` unless the plan sets them.
fn environment(plan: &ContainerPlan, root: &OwnedFd) -> Vec<String> {
    let has = |name: &str| {
        plan.env
            .iter()
            .any(|entry| entry.split('=').next() == Some(name))
    };

    let mut env = plan.env.clone();
    if !has("PATH") {
        env.push(DEFAULT_PATH.to_owned());
    }
    if !has("HOME") {
        env.push(format!(
            "HOME={}",
            user::home_of(root.as_fd(), plan.user.uid)
        ));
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

/// The paths that `execvp` would try: the command itself if it contains a slash, else one per
/// directory of `PATH`.
fn candidates(argv0: &str, env: &[String]) -> Result<Vec<CString>, StartError> {
    if argv0.contains('/') {
        return Ok(vec![c_string(&raw_bytes::decode(argv0))?]);
    }

    let path = env
        .iter()
        .rev()
        .find_map(|entry| entry.strip_prefix("PATH="))
        .unwrap_or_default();
    // Relative entries would run programs from the working directory.
    let absolute = path
        .split(':')
        .filter(|directory| directory.starts_with('/'));
    let paths = absolute.map(|directory| format!("{}/{argv0}", directory.trim_end_matches('/')));
    paths
        .map(|path| c_string(&raw_bytes::decode(&path)))
        .collect()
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
        _ => {
            return Err(StartError::new(
                Stage::Plan,
                format!("unknown resource limit {:?}", limit.name),
            ));
        }
    };

    Ok((
        resource,
        Rlimit {
            current: Some(limit.soft),
            maximum: Some(limit.hard),
        },
    ))
}

fn targets(paths: &[PathBuf]) -> Result<Vec<Target>, StartError> {
    paths.iter().map(|path| target(path)).collect()
}

pub(super) fn target(path: &Path) -> Result<Target, StartError> {
    Target::parse(path).ok_or_else(|| {
        StartError::new(
            Stage::Plan,
            format!("{path:?} must be an absolute path without \"..\""),
        )
    })
}

fn strings(strings: &[String]) -> Result<StringVector, StartError> {
    Ok(StringVector::new(
        strings
            .iter()
            .map(|string| c_string(&raw_bytes::decode(string)))
            .collect::<Result<_, _>>()?,
    ))
}

fn c_string(bytes: &[u8]) -> Result<CString, StartError> {
    CString::new(bytes)
        .map_err(|error| StartError::new(Stage::Plan, format!("unexpected NUL byte: {error}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_are_searched_for_in_the_containers_path() {
        let env = ["PATH=/a:/b/:relative".to_owned()];
        assert_eq!(
            candidates("x", &env).unwrap(),
            [c"/a/x".to_owned(), c"/b/x".to_owned()]
        );
        assert_eq!(candidates("./x", &env).unwrap(), [c"./x".to_owned()]);
        assert_eq!(candidates("x\0y", &env).unwrap_err().stage, Stage::Plan);
    }
}
