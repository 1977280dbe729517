//! Control groups: placement of pods, resource limits, device rules, and killing all processes of a
//! container.
//!
//! [`v2`] drives the unified hierarchy. [`v1`] sets limits with the legacy controllers and tracks
//! processes in the unified tree of the hybrid layout, which has no controllers but supports
//! `cgroup.kill`. A missing controller is a warning and not an error, because a pod without a
//! memory limit is better than no pod.

#![allow(clippy::disallowed_methods)]

mod devices;
mod hierarchy;
mod hugetlb;
mod usage;
mod v1;
mod v2;

use std::io;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use kontiki_rules::backoff::Backoff;
use rustix::fs::{Mode, OFlags};

use super::limits::FREEZE_TIMEOUT;
use super::plan::{CgroupLimits, Device, HugePages, QosClass};
use hierarchy::Mounts;
pub(crate) use usage::Details;
pub use usage::Usage;

/// Paths are relative to the root of each hierarchy, e.g.
/// `kontiki/kubepods/burstable/pod<uid>/<container>`.
pub(super) trait CgroupDriver: std::fmt::Debug + Send + Sync {
    /// Creates `path` with its parents and sets the limits. Returns a warning for each limit that
    /// could not be set.
    fn create(&self, path: &Path, limits: &CgroupLimits) -> io::Result<Vec<String>>;
    /// The same for a container. On v2 the OOM killer then kills all of its processes together.
    fn create_container(&self, path: &Path, limits: &CgroupLimits) -> io::Result<Vec<String>> {
        self.create(path, limits)
    }
    /// Changes the limits of a cgroup that is in use. Returns a warning for each one that could not
    /// be set.
    fn resize(&self, path: &Path, limits: &CgroupLimits) -> Vec<String>;
    /// Fails without the hugetlb controller.
    fn limit_huge_pages(&self, path: &Path, limit: HugePages) -> io::Result<()>;
    /// Stops all processes in `path`, or lets them continue. Blocks until they have stopped.
    fn freeze(&self, path: &Path, is_frozen: bool) -> io::Result<()>;
    /// Denies processes in `path` all devices except terminals, the standard ones such as
    /// `/dev/null`, and `more`.
    fn restrict_devices(&self, path: &Path, more: &[Device]) -> io::Result<()>;
    /// Whether [`Self::restrict_devices`] has any effect on this machine.
    fn has_device_rules(&self) -> bool;
    /// The v1 directories in which a container finds its limits, by controller. A privileged one
    /// gets all that it is in.
    fn visible_directories(&self, _path: &Path, _is_privileged: bool) -> Vec<(String, PathBuf)> {
        Vec::new()
    }
    /// Opens `path` for `CLONE_INTO_CGROUP`. `None` without a unified hierarchy.
    fn open_tracker(&self, path: &Path) -> io::Result<Option<OwnedFd>>;
    /// Moves a process to `path` in all hierarchies. `tracked` if `CLONE_INTO_CGROUP` has done so
    /// in the unified one.
    fn attach(&self, path: &Path, pid: u32, tracked: bool) -> io::Result<()>;
    /// Sends SIGKILL to all processes in `path` and below.
    fn kill(&self, path: &Path) -> io::Result<()>;
    /// Number of processes in `path` that the OOM killer has killed.
    fn oom_kills(&self, path: &Path) -> u64;
    /// What the processes in `path` and below use. `None` if it does not exist.
    fn usage(&self, path: &Path) -> Option<Usage>;
    /// More about `path`, which only monitoring reads.
    fn details(&self, path: &Path) -> Details;
    /// How much memory the processes in `path` and below may use. Without a limit `None`, or more
    /// than any machine has.
    fn memory_limit(&self, path: &Path) -> Option<u64>;
    /// Removes `path` with its descendants from all hierarchies. Fails with EBUSY while there are
    /// processes.
    fn remove_once(&self, path: &Path) -> io::Result<()>;
    /// Missing features of this machine.
    fn warnings(&self) -> Vec<String>;
}

/// Selects the driver for this machine.
pub(super) fn detect() -> io::Result<Box<dyn CgroupDriver>> {
    let mounts = Mounts::read()?;
    if mounts.controllers.is_empty() && mounts.unified.is_some() {
        Ok(Box::new(v2::V2::new(&mounts)))
    } else {
        Ok(Box::new(v1::V1::new(mounts)))
    }
}

/// Enables `favordynmods`: moving a process to a cgroup takes 0.2 ms instead of 7 ms. Returns a
/// warning on failure.
pub(super) fn favour_dynamic_modification() -> Option<String> {
    match Mounts::read().and_then(|mounts| mounts.favour_dynamic_modification()) {
        Ok(()) => None,
        Err(error) => Some(format!(
            "cgroups: cannot set favordynmods ({error}): containers start about 7 ms slower"
        )),
    }
}

/// Returns a warning if the limits could not be set.
pub(super) fn limit_huge_pages(
    driver: &dyn CgroupDriver,
    path: &Path,
    limits: &[HugePages],
) -> Option<String> {
    let error = limits
        .iter()
        .find_map(|limit| driver.limit_huge_pages(path, *limit).err())?;
    Some(format!(
        "cgroups: cannot use the hugetlb controller, so huge pages are not limited: {error}"
    ))
}

/// `kubepods[/qos]/pod<uid>` below the agent's cgroup parent, as with the kubelet.
pub(super) fn pod_path(parent: &Path, qos: QosClass, pod_uid: &str) -> PathBuf {
    class_path(parent, qos).join(format!("pod{pod_uid}"))
}

pub(super) fn class_path(parent: &Path, qos: QosClass) -> PathBuf {
    let kubepods = parent.join("kubepods");
    match qos {
        QosClass::Guaranteed => kubepods,
        QosClass::Burstable => kubepods.join("burstable"),
        QosClass::BestEffort => kubepods.join("besteffort"),
    }
}

/// The cgroup of all shims and data planes. It is not below the agent's, which systemd kills with
/// the service, nor below a pod's.
pub(super) fn shim_path(parent: &Path) -> PathBuf {
    parent.join("shims")
}

/// The cgroup below `container` to which a process has moved in the unified hierarchy, if any.
pub(super) fn child_with(container: &Path, pid: u32) -> Option<PathBuf> {
    child_in(
        container,
        &std::fs::read_to_string(format!("/proc/{pid}/cgroup")).ok()?,
    )
}

/// The paths in `membership` start at the root of the cgroup namespace, which may lie above that of
/// the mount.
fn child_in(container: &Path, membership: &str) -> Option<PathBuf> {
    let path = membership
        .lines()
        .find_map(|line| line.strip_prefix("0::"))?;
    let (_, below) = path.split_once(&format!("/{}/", container.file_name()?.to_str()?))?;
    Some(container.join(below))
}

/// Kills all processes in `path` and removes it. Blocks for up to `timeout`.
pub(super) fn kill_and_remove(
    driver: &dyn CgroupDriver,
    path: &Path,
    timeout: Duration,
) -> io::Result<()> {
    let deadline = Instant::now() + timeout;
    let mut backoff = Backoff::new(Duration::from_micros(200), Duration::from_millis(20));

    loop {
        // In each round, because a process may have forked while they were killed one by one.
        driver.kill(path)?;
        match driver.remove_once(path) {
            Ok(()) => return Ok(()),
            Err(error)
                if error.raw_os_error() == Some(libc::EBUSY) && Instant::now() < deadline =>
            {
                std::thread::sleep(backoff.next_delay());
            }
            Err(error) => return Err(error),
        }
    }
}

/// Implements [`CgroupDriver::freeze`] for a directory of the unified hierarchy, which needs no
/// controller for it.
fn freeze(directory: &Path, is_frozen: bool) -> io::Result<()> {
    let switch = directory.join("cgroup.freeze");
    if !is_frozen {
        return std::fs::write(switch, "0");
    }

    std::fs::write(&switch, "1")?;
    // Freezing is asynchronous: `cgroup.events` tells when all processes have stopped.
    let deadline = Instant::now() + FREEZE_TIMEOUT;
    while keyed_value(
        &std::fs::read_to_string(directory.join("cgroup.events"))?,
        "frozen",
    ) != Some(1)
    {
        if Instant::now() >= deadline {
            std::fs::write(switch, "0")?;
            return Err(io::Error::new(
                io::ErrorKind::TimedOut,
                "its processes do not stop",
            ));
        }
        std::thread::sleep(Duration::from_micros(200));
    }
    Ok(())
}

/// Converts v1 shares to a v2 weight with the kubelet's formula.
fn weight_from_shares(shares: u64) -> u64 {
    1 + (shares.clamp(2, 262_144) - 2) * 9999 / 262_142
}

/// The inverse of [`weight_from_shares`], as far as its rounding allows.
fn shares_from_weight(weight: u64) -> u64 {
    2 + weight.saturating_sub(1) * 262_142 / 9999
}

/// Writes a control file. Failure is a warning.
fn set(warnings: &mut Vec<String>, path: PathBuf, value: &str) {
    if let Err(error) = std::fs::write(&path, value) {
        warnings.push(format!(
            "cannot write {value:?} to {}: {error}",
            path.display()
        ));
    }
}

fn make_directory(path: &Path) -> io::Result<()> {
    match std::fs::create_dir(path) {
        // Overrides the umask: programs that are not root read their limits too.
        Ok(()) => {
            std::fs::set_permissions(path, std::os::unix::fs::PermissionsExt::from_mode(0o755))
        }
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(()),
        Err(error) => Err(error),
    }
}

/// Whether the cgroup does not exist. kernfs answers ENODEV if another process removes it after the
/// path was resolved.
fn is_gone(error: &io::Error) -> bool {
    matches!(error.raw_os_error(), Some(libc::ENOENT | libc::ENODEV))
}

/// Removes a cgroup and its descendants, deepest first. Succeeds if it does not exist.
fn remove_tree(path: &Path) -> io::Result<()> {
    let entries = match std::fs::read_dir(path) {
        Ok(entries) => entries,
        Err(error) if is_gone(&error) => return Ok(()),
        Err(error) => return Err(error),
    };

    for entry in entries
        .flatten()
        .filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir()))
    {
        remove_tree(&entry.path())?;
    }

    match std::fs::remove_dir(path) {
        Err(error) if !is_gone(&error) => Err(error),
        _ => Ok(()),
    }
}

/// Opens a cgroup for `CLONE_INTO_CGROUP`.
fn open(path: &Path) -> io::Result<OwnedFd> {
    Ok(rustix::fs::open(
        path,
        OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC,
        Mode::empty(),
    )?)
}

/// The value of `key` in a flat keyed file.
fn keyed_value(content: &str, key: &str) -> Option<u64> {
    content.lines().find_map(|line| {
        line.strip_prefix(key)?
            .strip_prefix(' ')?
            .trim()
            .parse()
            .ok()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pod_paths_match_the_kubelets() {
        let parent = Path::new("kontiki/node-1");
        assert_eq!(
            pod_path(parent, QosClass::Guaranteed, "u"),
            Path::new("kontiki/node-1/kubepods/podu")
        );
        assert_eq!(
            pod_path(parent, QosClass::BestEffort, "u"),
            Path::new("kontiki/node-1/kubepods/besteffort/podu")
        );
    }

    #[test]
    fn only_children_of_the_containers_cgroup_are_found() {
        let child = |path: &str| {
            child_in(
                Path::new("kontiki/podu/c0"),
                &format!("1:cpu:/c0/v1\n0::{path}\n"),
            )
        };
        assert_eq!(
            child("/docker/kontiki/podu/c0/a/init.scope"),
            Some("kontiki/podu/c0/a/init.scope".into())
        );
        assert_eq!(
            ["/kontiki/podu/c0", "/kontiki/podu/c01/a", "/"].map(child),
            [None, None, None]
        );
    }

    /// A shim that exits and the agent both remove the pod's cgroup.
    #[test]
    fn two_processes_may_remove_a_cgroup_at_once() {
        if !rustix::process::geteuid().is_root() {
            return eprintln!("skipped: cgroups need root");
        }
        let driver = detect().unwrap();
        let path = PathBuf::from(format!("kontiki-test-{}-removal", std::process::id()));
        let remove = || kill_and_remove(driver.as_ref(), &path, Duration::from_secs(60));

        for _ in 0..200 {
            driver
                .create(&path.join("container"), &CgroupLimits::default())
                .unwrap();
            let removals = std::thread::scope(|scope| {
                [scope.spawn(remove), scope.spawn(remove)].map(|it| it.join())
            });
            removals
                .into_iter()
                .for_each(|removal| removal.unwrap().unwrap());
        }
    }

    #[test]
    fn shares_are_converted_to_weights() {
        assert_eq!(weight_from_shares(2), 1);
        assert_eq!(weight_from_shares(1024), 39);
        assert_eq!(weight_from_shares(262_144), 10_000);
    }

    #[test]
    fn keys_are_matched_in_full() {
        let content = "oom_kill_disable 0\nunder_oom 0\noom_kill 3\n";
        assert_eq!(keyed_value(content, "oom_kill"), Some(3));
        assert_eq!(keyed_value(content, "oom"), None);
    }
}
