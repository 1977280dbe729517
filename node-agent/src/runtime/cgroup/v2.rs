//! The cgroup v2 driver.
//!
//! Only leaves hold processes, because a cgroup other than the root cannot both have processes and
//! enable controllers for its children ("no internal processes"). Pods are below the root, beside
//! systemd's slices, as with the kubelet's `cgroupfs` driver. systemd ignores cgroups that it did
//! not create, and cannot disable a controller at the root while a child has it enabled. So it does
//! not matter in which slice the agent runs.
//!
//! In a container, what looks like the root is an ordinary cgroup with the container's processes in
//! it. They are moved to the leaf `init`, as Docker-in-Docker and k3s do.

#![allow(clippy::disallowed_methods)]

use std::io;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::time::Duration;

use super::devices::DeviceRules;
use super::hierarchy::Mounts;
use super::usage::{Details, MemoryKeys, Usage, number};
use super::{
    CgroupDriver, freeze, hugetlb, is_gone, keyed_value, make_directory, open, remove_tree, set,
    shares_from_weight, weight_from_shares,
};
use crate::runtime::plan::{CPU_PERIOD_US, CgroupLimits, Device, HugePages};

const CONTROLLERS: [&str; 3] = ["cpu", "memory", "pids"];

/// Attempts to move all processes out of a container's root cgroup. Then pods start without limits,
/// with a warning.
const EVACUATION_ROUNDS_MAX: usize = 100;
const EVACUATION_PAUSE: Duration = Duration::from_millis(2);

#[derive(Debug)]
pub(super) struct V2 {
    root: PathBuf,
    /// The [`CONTROLLERS`] that are available at the root.
    available: Vec<&'static str>,
    devices: DeviceRules,
}

impl V2 {
    pub(super) fn new(mounts: &Mounts) -> Self {
        let root = mounts
            .unified
            .clone()
            .expect("invariant: v2 is chosen when it is mounted");
        Self::at(root, DeviceRules::detect(mounts))
    }

    fn at(root: PathBuf, devices: DeviceRules) -> Self {
        let offered = std::fs::read_to_string(root.join("cgroup.controllers")).unwrap_or_default();
        let available = CONTROLLERS
            .into_iter()
            .filter(|name| offered.split_whitespace().any(|offer| offer == *name))
            .collect();
        Self {
            root,
            available,
            devices,
        }
    }

    /// Creates `path`, enabling the controllers in each ancestor. Not in `path` itself, which may
    /// be a leaf.
    fn create_directories(&self, path: &Path, warnings: &mut Vec<String>) -> io::Result<()> {
        let mut current = self.root.clone();
        for component in path.components() {
            self.enable_controllers(&current, warnings);
            current.push(component);
            make_directory(&current)?;
        }
        Ok(())
    }

    /// Writes only missing controllers: even a write without effect waits for all descendants that
    /// are being removed.
    fn enable_controllers(&self, directory: &Path, warnings: &mut Vec<String>) {
        let file = directory.join("cgroup.subtree_control");
        let enabled = std::fs::read_to_string(&file).unwrap_or_default();
        let missing: Vec<String> = self
            .available
            .iter()
            .filter(|name| !enabled.split_whitespace().any(|enabled| enabled == **name))
            .map(|name| format!("+{name}"))
            .collect();
        if missing.is_empty() {
            return;
        }

        // Only the real root has no type.
        if directory == self.root && directory.join("cgroup.type").exists() {
            // Beside processes, `cpu` and `pids` can be enabled, but then no child can hold a
            // process.
            if let Err(error) = self.evacuate_root() {
                return warnings.push(format!(
                    "cgroups: limits are not enforced: cannot empty the root cgroup: {error}"
                ));
            }
        }

        // A single write enables all or none. If it fails, try them one by one.
        if std::fs::write(&file, missing.join(" ")).is_err() {
            missing
                .iter()
                .for_each(|controller| set(warnings, file.clone(), controller));
        }
    }

    /// Takes several rounds if the processes fork meanwhile.
    fn evacuate_root(&self) -> io::Result<()> {
        let leaf = self.root.join("init");
        for _ in 0..EVACUATION_ROUNDS_MAX {
            let processes = std::fs::read_to_string(self.root.join("cgroup.procs"))?;
            if processes.is_empty() {
                return Ok(());
            }

            make_directory(&leaf)?;
            // Processes of another PID namespace are listed as 0, which would move the writer
            // instead.
            for pid in processes.lines().filter(|pid| *pid != "0") {
                match std::fs::write(leaf.join("cgroup.procs"), pid) {
                    Err(error) if error.raw_os_error() != Some(libc::ESRCH) => return Err(error),
                    _ => {}
                }
            }
            // One that is exiting is still listed, but cannot be moved.
            std::thread::sleep(EVACUATION_PAUSE);
        }
        Err(io::Error::other("processes remain in it"))
    }

    fn set_limits(&self, path: &Path, limits: &CgroupLimits, warnings: &mut Vec<String>) {
        let directory = self.root.join(path);
        let has = |controller| self.available.contains(&controller);
        let CgroupLimits {
            memory_bytes,
            cpu_shares,
            cpu_quota_us,
            pids,
        } = *limits;

        if let Some(bytes) = memory_bytes
            && has("memory")
        {
            set(warnings, directory.join("memory.max"), &bytes.to_string());
            forbid_swap(&directory, warnings);
        }
        if let Some(shares) = cpu_shares
            && has("cpu")
        {
            set(
                warnings,
                directory.join("cpu.weight"),
                &weight_from_shares(shares).to_string(),
            );
        }
        if let Some(quota) = cpu_quota_us
            && has("cpu")
        {
            set(
                warnings,
                directory.join("cpu.max"),
                &format!("{quota} {CPU_PERIOD_US}"),
            );
        }
        if let Some(pids) = pids
            && has("pids")
        {
            set(warnings, directory.join("pids.max"), &pids.to_string());
        }
    }
}

fn forbid_swap(directory: &Path, warnings: &mut Vec<String>) {
    let file = directory.join("memory.swap.max");
    // The file is absent without swap accounting.
    if file.exists() {
        set(warnings, file, "0");
    }
}

impl CgroupDriver for V2 {
    fn create(&self, path: &Path, limits: &CgroupLimits) -> io::Result<Vec<String>> {
        let mut warnings = Vec::new();
        self.create_directories(path, &mut warnings)?;
        self.set_limits(path, limits, &mut warnings);
        Ok(warnings)
    }

    /// `memory.oom.group` makes the OOM killer kill the container as a whole. Set on the pod, it
    /// would kill all its containers.
    fn create_container(&self, path: &Path, limits: &CgroupLimits) -> io::Result<Vec<String>> {
        let mut warnings = self.create(path, limits)?;
        if self.available.contains(&"memory") {
            let directory = self.root.join(path);
            set(&mut warnings, directory.join("memory.oom.group"), "1");
            // As with a kubelet's `NoSwap`, also without a memory limit.
            forbid_swap(&directory, &mut warnings);
        }
        Ok(warnings)
    }

    fn resize(&self, path: &Path, limits: &CgroupLimits) -> Vec<String> {
        let mut warnings = Vec::new();
        self.set_limits(path, limits, &mut warnings);
        warnings
    }

    fn limit_huge_pages(&self, path: &Path, limit: HugePages) -> io::Result<()> {
        hugetlb::limit_v2(&self.root, path, limit)
    }

    fn freeze(&self, path: &Path, is_frozen: bool) -> io::Result<()> {
        freeze(&self.root.join(path), is_frozen)
    }

    fn restrict_devices(&self, path: &Path, more: &[Device]) -> io::Result<()> {
        self.devices.apply(path, more)
    }

    fn has_device_rules(&self) -> bool {
        self.devices.are_enforced()
    }

    fn open_tracker(&self, path: &Path) -> io::Result<Option<OwnedFd>> {
        open(&self.root.join(path)).map(Some)
    }

    fn attach(&self, path: &Path, pid: u32, tracked: bool) -> io::Result<()> {
        if tracked {
            return Ok(());
        }
        std::fs::write(self.root.join(path).join("cgroup.procs"), pid.to_string())
    }

    fn kill(&self, path: &Path) -> io::Result<()> {
        match std::fs::write(self.root.join(path).join("cgroup.kill"), "1") {
            Err(error) if is_gone(&error) => Ok(()),
            result => result,
        }
    }

    fn oom_kills(&self, path: &Path) -> u64 {
        let content =
            std::fs::read_to_string(self.root.join(path).join("memory.events")).unwrap_or_default();
        keyed_value(&content, "oom_kill").unwrap_or(0)
    }

    fn usage(&self, path: &Path) -> Option<Usage> {
        let directory = self.root.join(path);
        let cpu_stat = std::fs::read_to_string(directory.join("cpu.stat")).ok()?;
        let cpu_us = keyed_value(&cpu_stat, "usage_usec")?;

        let used = number(&directory.join("memory.current")).unwrap_or(0);
        let stat = std::fs::read_to_string(directory.join("memory.stat")).unwrap_or_default();
        let keys = MemoryKeys {
            inactive_file: "inactive_file",
            rss: "anon",
        };

        let processes = number(&directory.join("pids.current")).unwrap_or(0);
        let cache_bytes = keyed_value(&stat, "file").unwrap_or(0);
        let swap_bytes = number(&directory.join("memory.swap.current")).unwrap_or(0);
        let usage = Usage::new(cpu_us * 1000, used, &stat, &keys).with_throttling(&cpu_stat);
        Some(Usage {
            processes,
            cache_bytes,
            swap_bytes,
            ..usage
        })
    }

    fn details(&self, path: &Path) -> Details {
        let directory = self.root.join(path);
        let value = |name| number(&directory.join(name));
        let text = |name| std::fs::read_to_string(directory.join(name)).unwrap_or_default();
        let cpu = text("cpu.stat");
        let memory = text("memory.stat");
        let events = text("memory.events");
        let stat = |text, key| keyed_value(text, key).unwrap_or(0);

        Details {
            user_ns: stat(&cpu, "user_usec") * 1000,
            system_ns: stat(&cpu, "system_usec") * 1000,
            throttled_ns: stat(&cpu, "throttled_usec") * 1000,
            // The file holds quota and period. Without a limit the quota is `max`, which gives
            // `None`.
            cpu_quota_us: text("cpu.max")
                .split(' ')
                .next()
                .and_then(|quota| quota.parse().ok()),
            cpu_shares: value("cpu.weight").map_or(0, shares_from_weight),
            memory_limit_bytes: self.memory_limit(path),
            memory_peak_bytes: value("memory.peak").unwrap_or(0),
            memory_limit_hits: stat(&events, "max"),
            mapped_file_bytes: stat(&memory, "file_mapped"),
            active_file_bytes: stat(&memory, "active_file"),
            inactive_file_bytes: stat(&memory, "inactive_file"),
            page_faults: stat(&memory, "pgfault"),
            major_page_faults: stat(&memory, "pgmajfault"),
            oom_kills: stat(&events, "oom_kill"),
            threads_max: value("pids.max"),
        }
    }

    fn memory_limit(&self, path: &Path) -> Option<u64> {
        // `max` is no limit.
        number(&self.root.join(path).join("memory.max"))
    }

    fn remove_once(&self, path: &Path) -> io::Result<()> {
        remove_tree(&self.root.join(path))
    }

    fn warnings(&self) -> Vec<String> {
        let missing = CONTROLLERS
            .into_iter()
            .filter(|name| !self.available.contains(name));
        missing
            .map(|name| {
                format!(
                    "cgroups: the {name} controller is not available: its limits are not enforced"
                )
            })
            .chain(self.devices.warning())
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    /// A driver on plain directories and files, to check what it writes. `tests/runtime.rs` covers
    /// the effect.
    fn fake_hierarchy(controllers: &str) -> (tempfile::TempDir, V2) {
        let root = tempfile::tempdir().unwrap();
        fs::write(root.path().join("cgroup.controllers"), controllers).unwrap();
        let driver = V2::at(
            root.path().to_owned(),
            DeviceRules::Missing("fake hierarchy".to_owned()),
        );
        (root, driver)
    }

    const POD: &str = "kontiki/kubepods/podu";
    const CONTAINER: &str = "kontiki/kubepods/podu/c";

    #[test]
    fn controllers_are_enabled_in_ancestors_but_not_in_the_leaf() {
        let (root, driver) = fake_hierarchy("cpuset cpu io memory hugetlb pids rdma misc\n");
        let control = |path: &str| {
            fs::read_to_string(root.path().join(path).join("cgroup.subtree_control")).ok()
        };
        driver
            .create(Path::new(POD), &CgroupLimits::default())
            .unwrap();
        assert_eq!(control(POD), None);

        // Controllers that systemd has enabled are not written again.
        fs::write(root.path().join("cgroup.subtree_control"), "memory pids\n").unwrap();
        fs::write(
            root.path().join("kontiki/cgroup.subtree_control"),
            "cpu memory pids\n",
        )
        .unwrap();
        driver
            .create_container(Path::new(CONTAINER), &CgroupLimits::default())
            .unwrap();
        assert_eq!(control("").as_deref(), Some("+cpu"));
        assert_eq!(control("kontiki").as_deref(), Some("cpu memory pids\n"));
        assert_eq!(control(POD).as_deref(), Some("+cpu +memory +pids"));
        assert_eq!(control(CONTAINER), None);
    }

    #[test]
    fn a_container_is_an_oom_group_and_a_pod_is_not() {
        let (root, driver) = fake_hierarchy("memory");
        let limits = CgroupLimits {
            memory_bytes: Some(1 << 20),
            ..CgroupLimits::default()
        };
        driver.create(Path::new(POD), &limits).unwrap();
        driver
            .create_container(Path::new(CONTAINER), &limits)
            .unwrap();
        for (path, is_group) in [(POD, false), (CONTAINER, true)] {
            let directory = root.path().join(path);
            assert_eq!(
                fs::read_to_string(directory.join("memory.max")).unwrap(),
                "1048576"
            );
            assert_eq!(
                directory.join("memory.oom.group").exists(),
                is_group,
                "{path}"
            );
        }
    }

    #[test]
    fn a_missing_controller_is_a_single_warning() {
        let (root, driver) = fake_hierarchy("memory");
        let limits = CgroupLimits {
            cpu_quota_us: Some(1000),
            pids: Some(1),
            ..CgroupLimits::default()
        };
        assert!(driver.create(Path::new(POD), &limits).unwrap().is_empty());
        // Two controllers and the device rules.
        assert_eq!(driver.warnings().len(), 3);
        assert!(!root.path().join(POD).join("pids.max").exists());
    }
}
