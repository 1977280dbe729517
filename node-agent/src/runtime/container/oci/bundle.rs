//! Writes the bundle for an OCI runtime: the root file system, the sources of volumes, and
//! `config.json`.
//!
//! The shim resolves the sources, as for its own containers. The runtime gets no path that a pod
//! could change.

#![allow(clippy::disallowed_methods)]

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::os::fd::{AsRawFd as _, OwnedFd};
use std::path::{Path, PathBuf};

use rustix::fs::StatVfsMountFlags as Flags;

use super::config::{
    Capabilities, Config, DeviceNode, DeviceNumber, DeviceRule, Linux, Mount, Namespace, Process,
    Resources, Rlimit, Root, User,
};
use crate::runtime::container::filesystems::attach;
use crate::runtime::container::prepare::Prepared;
use crate::runtime::container::volumes::noswap_tmpfs;
use crate::runtime::container::{Launch, PidNamespace, devices, seccomp};
use crate::runtime::plan::{ContainerPlan, Device, Hook, Moment, Propagation, TmpfsPlan};
use crate::runtime::raw_bytes;

pub(in crate::runtime::container) const VERSION: &str = "1.0.2";

/// Mounts an empty bundle with this root file system, and returns its path.
pub(in crate::runtime::container) fn create(
    plan: &ContainerPlan,
    root: &OwnedFd,
) -> io::Result<PathBuf> {
    let bundle = plan.scratch_dir.join(&plan.id).join("bundle");

    mount(
        &noswap_tmpfs(&TmpfsPlan {
            size: None,
            mode: 0o711,
            group: None,
        })?,
        &bundle,
        true,
    )?;
    mount(root, &bundle.join("rootfs"), true)?;
    Ok(bundle)
}

/// Returns the path of the bundle.
pub(super) fn write(launch: &Launch<'_>, prepared: &Prepared) -> io::Result<PathBuf> {
    let plan = launch.plan;
    let bundle = create(plan, &prepared.root)?;

    let apparmor = prepared.process.apparmor.as_ref();
    let config = Config {
        oci_version: VERSION,
        root: Root {
            path: "rootfs",
            readonly: plan.read_only_root,
        },
        process: Process {
            apparmor_profile: apparmor.map(|profile| profile.name().to_owned()),
            ..process(plan, prepared)?
        },
        mounts: mounts(&bundle, plan, prepared)?,
        hooks: hooks(plan),
        linux: linux(launch, prepared)?,
    };

    fs::write(bundle.join("config.json"), serde_json::to_vec(&config)?)?;
    Ok(bundle)
}

fn linux(launch: &Launch<'_>, prepared: &Prepared) -> io::Result<Linux> {
    let plan = launch.plan;
    let is_shared = plan
        .mounts
        .iter()
        .any(|mount| mount.propagation == Propagation::Bidirectional);

    let mut devices = if plan.privileged {
        devices::of_node()?
    } else {
        Vec::new()
    };
    devices.retain(|device| plan.devices.iter().all(|own| own.path != device.path));
    let (nodes, own_rules): (Vec<_>, Vec<_>) =
        devices.iter().chain(&plan.devices).map(device).unzip();

    let mut rules = vec![DeviceRule {
        allow: plan.privileged,
        device: None,
        access: "rwm".to_owned(),
    }];
    if !plan.privileged {
        rules.extend(own_rules);
    }

    Ok(Linux {
        namespaces: namespaces(launch.pids)?,
        // The cgroup already has its limits.
        cgroups_path: Path::new("/").join(launch.cgroup),
        resources: Resources { devices: rules },
        devices: nodes,
        rootfs_propagation: if is_shared { "rshared" } else { "rslave" },
        masked_paths: prepared.masked.iter().map(ToString::to_string).collect(),
        readonly_paths: prepared.read_only.iter().map(ToString::to_string).collect(),
        seccomp: seccomp::oci::profile(plan)?,
    })
}

fn hooks(plan: &ContainerPlan) -> BTreeMap<Moment, Vec<Hook>> {
    let mut by_moment = BTreeMap::<_, Vec<_>>::new();
    for hook in plan.hooks() {
        by_moment.entry(hook.moment).or_default().push(hook);
    }
    by_moment
}

/// The device node, and its rule for the cgroup.
fn device(device: &Device) -> (DeviceNode, DeviceRule) {
    let (kind, access) = device.letters();
    let number = DeviceNumber {
        kind,
        major: device.major,
        minor: device.minor,
    };

    let node = DeviceNode {
        path: device.path.clone(),
        number,
        file_mode: device.mode,
        uid: device.uid,
        gid: device.gid,
    };
    let rule = DeviceRule {
        allow: true,
        device: Some(number),
        access,
    };
    (node, rule)
}

pub(in crate::runtime::container) fn process(
    plan: &ContainerPlan,
    prepared: &Prepared,
) -> io::Result<Process> {
    let capabilities = plan
        .capabilities
        .names_within(rustix::thread::capabilities(None)?.permitted.bits());
    let groups: Vec<_> = prepared
        .process
        .groups
        .iter()
        .map(|group| group.as_raw())
        .collect();
    let rlimits = plan.rlimits.iter().map(|limit| Rlimit {
        kind: limit.name.clone(),
        soft: limit.soft,
        hard: limit.hard,
    });

    Ok(Process {
        args: raw_bytes::lossy(&plan.argv),
        env: raw_bytes::lossy(&prepared.env),
        cwd: prepared.process.cwd.to_string_lossy().into_owned(),
        terminal: plan.tty,
        user: User {
            uid: plan.user.uid,
            gid: plan.user.gid,
            additional_gids: groups,
            umask: 0o022,
        },
        capabilities: Capabilities {
            bounding: capabilities.clone(),
            effective: capabilities.clone(),
            permitted: capabilities,
        },
        no_new_privileges: plan.no_new_privileges,
        rlimits: rlimits.collect(),
        apparmor_profile: None,
    })
}

fn namespaces(pids: &PidNamespace<'_>) -> io::Result<Vec<Namespace>> {
    let pids = match pids {
        PidNamespace::New => Some(Namespace::Pid { path: None }),
        PidNamespace::Node => None,
        PidNamespace::Of(pidfd) => {
            // The runtime needs a path, and so the pid behind the pidfd.
            let about = fs::read_to_string(format!("/proc/self/fdinfo/{}", pidfd.as_raw_fd()))?;
            let pid = about
                .lines()
                .find_map(|line| line.strip_prefix("Pid:"))
                .ok_or(io::ErrorKind::InvalidData)?;
            let path = Some(format!("/proc/{}/ns/pid", pid.trim()));
            Some(Namespace::Pid { path })
        }
    };
    Ok([Namespace::Mount, Namespace::Cgroup]
        .into_iter()
        .chain(pids)
        .collect())
}

fn mounts(bundle: &Path, plan: &ContainerPlan, prepared: &Prepared) -> io::Result<Vec<Mount>> {
    let access = if plan.privileged { "rw" } else { "ro" };
    let mut mounts = vec![
        new_mount("proc", "/proc", &["noexec", "nodev"]),
        new_mount("sysfs", "/sys", &["noexec", "nodev", access]),
        new_mount("cgroup", "/sys/fs/cgroup", &["noexec", "nodev", access]),
        new_mount("tmpfs", "/dev", &["mode=755", "size=65536k"]),
        bind(bundle, plan, &prepared.pts, "/dev/pts", true)?,
        bind(bundle, plan, &prepared.shm, "/dev/shm", true)?,
        new_mount("mqueue", "/dev/mqueue", &["noexec", "nodev"]),
    ];

    for volume in &prepared.mounts {
        let destination = volume.target.to_string();
        mounts.push(bind(
            bundle,
            plan,
            &volume.tree,
            &destination,
            volume.is_directory,
        )?);
    }
    Ok(mounts)
}

/// Describes a file system that the runtime creates. Each is `nosuid`.
fn new_mount(kind: &'static str, destination: &str, options: &[&'static str]) -> Mount {
    Mount {
        destination: destination.to_owned(),
        kind,
        source: kind.into(),
        options: [&["nosuid"], options].concat(),
    }
}

/// Attaches a detached mount inside the bundle, and describes its bind mount in the container.
fn bind(
    bundle: &Path,
    plan: &ContainerPlan,
    tree: &OwnedFd,
    destination: &str,
    is_directory: bool,
) -> io::Result<Mount> {
    // The descriptor's number serves as a unique name.
    let source = bundle.join(tree.as_raw_fd().to_string());
    mount(tree, &source, is_directory)?;

    let wanted = plan
        .mounts
        .iter()
        .find(|mount| mount.destination == Path::new(destination));
    let is_shared = wanted.is_some_and(|mount| mount.propagation == Propagation::Bidirectional);
    let mut options = vec!["rbind", if is_shared { "rshared" } else { "rslave" }];
    options.extend(attributes(tree)?);

    Ok(Mount {
        destination: destination.to_owned(),
        kind: "bind",
        source,
        options,
    })
}

/// crun clears the attributes of a source that the options do not repeat.
fn attributes(tree: &OwnedFd) -> io::Result<Vec<&'static str>> {
    let flags = rustix::fs::fstatvfs(tree)?.f_flag;
    let names = [
        (Flags::RDONLY, "ro"),
        (Flags::NOSUID, "nosuid"),
        (Flags::NODEV, "nodev"),
        (Flags::NOEXEC, "noexec"),
    ];
    Ok(names
        .into_iter()
        .filter(|(flag, _)| flags.contains(*flag))
        .map(|(_, name)| name)
        .collect())
}

/// Creates `path` and attaches a detached mount to it.
fn mount(tree: &OwnedFd, path: &Path, is_directory: bool) -> io::Result<()> {
    if is_directory {
        fs::create_dir(path)
    } else {
        fs::write(path, "")
    }?;
    Ok(attach(tree, File::open(path)?)?)
}
