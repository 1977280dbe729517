//! Writes the bundle for an OCI runtime: the root file system, the sources of volumes, and
//! `config.json`.
//!
//! The shim resolves the sources, as for its own containers. The runtime gets no path that a pod
//! could change.

#![allow(clippy::disallowed_methods, reason = "uses the disk")]

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::os::fd::{AsRawFd as _, OwnedFd};
use std::path::{Path, PathBuf};

use rustix::fs::StatVfsMountFlags as Flags;
use serde_json::{Value, json};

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
    let (nodes, mut rules): (Vec<_>, Vec<_>) =
        devices.iter().chain(&plan.devices).map(device).unzip();
    if plan.privileged {
        rules.clear();
    }
    // The default for all devices, which later rules override.
    rules.insert(0, json!({"allow": plan.privileged, "access": "rwm"}));

    let mut config = json!({
        "ociVersion": VERSION,
        "root": {"path": "rootfs", "readonly": plan.read_only_root},
        "process": process(plan, prepared)?,
        "mounts": mounts(&bundle, plan, prepared)?,
        "hooks": hooks(plan),
        "linux": {
            "namespaces": namespaces(launch.pids)?,
            // It already has its limits.
            "cgroupsPath": Path::new("/").join(launch.cgroup),
            "resources": {"devices": rules},
            "devices": nodes,
            "rootfsPropagation": if is_shared { "rshared" } else { "rslave" },
            "maskedPaths": prepared.masked.iter().map(ToString::to_string).collect::<Vec<_>>(),
            "readonlyPaths": prepared.read_only.iter().map(ToString::to_string).collect::<Vec<_>>(),
        },
    });
    if let Some(profile) = seccomp::oci::profile(plan)? {
        config["linux"]["seccomp"] = profile;
    }
    if let Some(profile) = &prepared.process.apparmor {
        config["process"]["apparmorProfile"] = profile.name().into();
    }

    fs::write(bundle.join("config.json"), config.to_string())?;
    Ok(bundle)
}

fn hooks(plan: &ContainerPlan) -> BTreeMap<Moment, Vec<Hook>> {
    let mut by_moment = BTreeMap::<_, Vec<_>>::new();
    for hook in plan.hooks() {
        by_moment.entry(hook.moment).or_default().push(hook);
    }
    by_moment
}

/// The device node, and its rule for the cgroup.
fn device(device: &Device) -> (Value, Value) {
    let Device {
        path,
        major,
        minor,
        mode,
        uid,
        gid,
        ..
    } = device;
    let (kind, access) = device.letters();

    (
        json!({"path": path, "type": kind, "major": major, "minor": minor, "fileMode": mode, "uid": uid, "gid": gid}),
        json!({"allow": true, "type": kind, "major": major, "minor": minor, "access": access}),
    )
}

pub(in crate::runtime::container) fn process(
    plan: &ContainerPlan,
    prepared: &Prepared,
) -> io::Result<Value> {
    let capabilities = plan
        .capabilities
        .names_within(rustix::thread::capabilities(None)?.permitted.bits());
    let groups: Vec<_> = prepared
        .process
        .groups
        .iter()
        .map(|group| group.as_raw())
        .collect();
    let rlimits = plan
        .rlimits
        .iter()
        .map(|limit| json!({"type": limit.name, "soft": limit.soft, "hard": limit.hard}));

    Ok(json!({
        "args": raw_bytes::lossy(&plan.argv), "env": raw_bytes::lossy(&prepared.env),
        "cwd": prepared.process.cwd.to_string_lossy(), "terminal": plan.tty,
        "user": {"uid": plan.user.uid, "gid": plan.user.gid, "additionalGids": groups, "umask": 0o022},
        "capabilities": {"bounding": capabilities, "effective": capabilities, "permitted": capabilities},
        "noNewPrivileges": plan.no_new_privileges, "rlimits": rlimits.collect::<Vec<_>>(),
    }))
}

fn namespaces(pids: &PidNamespace<'_>) -> io::Result<Vec<Value>> {
    let pids = match pids {
        PidNamespace::New => Some(json!({"type": "pid"})),
        PidNamespace::Node => None,
        PidNamespace::Of(pidfd) => {
            // The runtime needs a path, and so the pid behind the pidfd.
            let about = fs::read_to_string(format!("/proc/self/fdinfo/{}", pidfd.as_raw_fd()))?;
            let pid = about
                .lines()
                .find_map(|line| line.strip_prefix("Pid:"))
                .ok_or(io::ErrorKind::InvalidData)?;
            Some(json!({"type": "pid", "path": format!("/proc/{}/ns/pid", pid.trim())}))
        }
    };
    Ok([json!({"type": "mount"}), json!({"type": "cgroup"})]
        .into_iter()
        .chain(pids)
        .collect())
}

fn mounts(bundle: &Path, plan: &ContainerPlan, prepared: &Prepared) -> io::Result<Vec<Value>> {
    let new = |kind: &str, destination: &str, options: &[&str]| json!({"destination": destination, "type": kind, "source": kind, "options": ([&["nosuid", "noexec"], options].concat())});
    let bind = |tree: &OwnedFd, destination: &str, is_directory: bool| -> io::Result<Value> {
        // The descriptor's number serves as a unique name.
        let source = bundle.join(tree.as_raw_fd().to_string());
        mount(tree, &source, is_directory)?;

        let wanted = plan
            .mounts
            .iter()
            .find(|mount| mount.destination == Path::new(destination));
        let is_shared = wanted.is_some_and(|mount| mount.propagation == Propagation::Bidirectional);
        let options = [
            vec!["rbind", if is_shared { "rshared" } else { "rslave" }],
            attributes(tree)?,
        ]
        .concat();
        Ok(
            json!({"destination": destination, "type": "bind", "source": source, "options": options}),
        )
    };

    let access = if plan.privileged { "rw" } else { "ro" };
    let mut mounts = vec![
        new("proc", "/proc", &["nodev"]),
        new("sysfs", "/sys", &["nodev", access]),
        new("cgroup", "/sys/fs/cgroup", &["nodev", access]),
        json!({"destination": "/dev", "type": "tmpfs", "source": "tmpfs", "options": ["nosuid", "mode=755", "size=65536k"]}),
        bind(&prepared.pts, "/dev/pts", true)?,
        bind(&prepared.shm, "/dev/shm", true)?,
        new("mqueue", "/dev/mqueue", &["nodev"]),
    ];
    for volume in &prepared.mounts {
        mounts.push(bind(
            &volume.tree,
            &volume.target.to_string(),
            volume.is_directory,
        )?);
    }
    Ok(mounts)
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
