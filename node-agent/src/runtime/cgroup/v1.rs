//! The cgroup v1 driver: legacy controllers for limits, the hybrid layout's unified tree for
//! killing.
//!
//! Without a unified tree, processes are killed one by one, if possible frozen first: a fork bomb
//! could outrun the loop.

#![allow(clippy::disallowed_methods)]

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};

use super::devices::DeviceRules;
use super::hierarchy::Mounts;
use super::usage::{Details, MemoryKeys, Usage, number};
use super::{
    CgroupDriver, freeze, hugetlb, is_gone, keyed_value, make_directory, open, remove_tree, set,
};
use crate::runtime::plan::{CPU_PERIOD_US, CgroupLimits, Device, HugePages};
use crate::runtime::sys;

#[derive(Debug)]
pub(super) struct V1 {
    mounts: Mounts,
    /// Distinct mount points of the v1 hierarchies.
    legacy: Vec<PathBuf>,
    devices: DeviceRules,
}

impl V1 {
    pub(super) fn new(mounts: Mounts) -> Self {
        let legacy: BTreeSet<PathBuf> = mounts
            .controllers
            .values()
            .chain(&mounts.named)
            .cloned()
            .collect();
        let devices = DeviceRules::detect(&mounts);
        Self {
            mounts,
            legacy: legacy.into_iter().collect(),
            devices,
        }
    }

    fn control_file(&self, controller: &str, path: &Path, file: &str) -> Option<PathBuf> {
        Some(
            self.mounts
                .controllers
                .get(controller)?
                .join(path)
                .join(file),
        )
    }

    fn set_limits(&self, path: &Path, limits: &CgroupLimits) -> Vec<String> {
        let mut warnings = Vec::new();
        let CgroupLimits {
            memory_bytes,
            cpu_shares,
            cpu_quota_us,
            pids,
        } = *limits;

        let mut write = |controller, file, value: Option<u64>| {
            let (Some(value), Some(file)) = (value, self.control_file(controller, path, file))
            else {
                return;
            };
            set(&mut warnings, file, &value.to_string());
        };

        write("memory", "memory.limit_in_bytes", memory_bytes);
        write("cpu", "cpu.shares", cpu_shares);
        write(
            "cpu",
            "cpu.cfs_period_us",
            cpu_quota_us.map(|_| CPU_PERIOD_US),
        );
        write("cpu", "cpu.cfs_quota_us", cpu_quota_us);
        write("pids", "pids.max", pids);

        // Absent without swap accounting.
        if let (Some(bytes), Some(file)) = (
            memory_bytes,
            self.control_file("memory", path, "memory.memsw.limit_in_bytes"),
        ) && file.exists()
        {
            set(&mut warnings, file, &bytes.to_string());
        }
        warnings
    }

    /// Lists the processes in `path` and below.
    fn processes(&self, path: &Path) -> Vec<i32> {
        let Some(root) = self
            .legacy
            .iter()
            .map(|root| root.join(path))
            .find(|root| root.exists())
        else {
            return Vec::new();
        };

        let mut directories = vec![root];
        let mut pids = Vec::new();
        while let Some(directory) = directories.pop() {
            let content =
                std::fs::read_to_string(directory.join("cgroup.procs")).unwrap_or_default();
            pids.extend(content.lines().filter_map(|line| line.parse::<i32>().ok()));

            let children = std::fs::read_dir(&directory)
                .into_iter()
                .flatten()
                .flatten();
            directories.extend(
                children
                    .map(|child| child.path())
                    .filter(|child| child.is_dir()),
            );
        }
        pids
    }

    fn kill_one_by_one(&self, path: &Path) {
        let freezer = self.control_file("freezer", path, "freezer.state");
        if let Some(file) = &freezer {
            let _ = std::fs::write(file, "FROZEN");
        }
        self.processes(path).into_iter().for_each(sys::kill_pid);
        // On v1, a frozen process dies only once it is thawed.
        if let Some(file) = &freezer {
            let _ = std::fs::write(file, "THAWED");
        }
    }
}

impl CgroupDriver for V1 {
    fn create(&self, path: &Path, limits: &CgroupLimits) -> io::Result<Vec<String>> {
        for root in self.legacy.iter().chain(&self.mounts.unified) {
            let mut directory = root.clone();
            for name in path {
                directory.push(name);
                make_directory(&directory)?;
            }
        }
        Ok(self.set_limits(path, limits))
    }

    fn resize(&self, path: &Path, limits: &CgroupLimits) -> Vec<String> {
        // The limit of memory and swap together is never below that of memory: raise it first,
        // lower it last.
        let with_swap = self
            .control_file("memory", path, "memory.memsw.limit_in_bytes")
            .filter(|file| file.exists());
        if let (Some(bytes), Some(file)) = (limits.memory_bytes, with_swap) {
            // Fails when lowering, which `set_limits` then does.
            let _ = std::fs::write(file, bytes.to_string());
        }
        self.set_limits(path, limits)
    }

    fn limit_huge_pages(&self, path: &Path, limit: HugePages) -> io::Result<()> {
        match (self.mounts.controllers.get("hugetlb"), &self.mounts.unified) {
            (Some(root), _) => hugetlb::limit_v1(&root.join(path), limit),
            // The unified hierarchy has the controllers that no other one has taken.
            (None, Some(unified)) => hugetlb::limit_v2(unified, path, limit),
            (None, None) => Err(io::ErrorKind::Unsupported.into()),
        }
    }

    fn freeze(&self, path: &Path, is_frozen: bool) -> io::Result<()> {
        match &self.mounts.unified {
            Some(unified) => freeze(&unified.join(path), is_frozen),
            None => Err(io::Error::new(
                io::ErrorKind::Unsupported,
                "there is no unified cgroup hierarchy",
            )),
        }
    }

    fn restrict_devices(&self, path: &Path, more: &[Device]) -> io::Result<()> {
        self.devices.apply(path, more)
    }

    fn has_device_rules(&self) -> bool {
        self.devices.are_enforced()
    }

    fn visible_directories(&self, path: &Path, is_privileged: bool) -> Vec<(String, PathBuf)> {
        let has_limits = |name: &str| ["memory", "cpu", "cpuacct", "pids"].contains(&name);
        let controllers = self.mounts.controllers.iter();
        let controllers = controllers
            .filter(|(name, _)| is_privileged || has_limits(name))
            .map(|(name, root)| (name.clone(), root.join(path)));

        let named: &[PathBuf] = if is_privileged {
            &self.mounts.named
        } else {
            &[]
        };
        let named = named
            .iter()
            .filter_map(|root| Some((root.file_name()?.to_str()?.to_owned(), root.join(path))));

        // Containers have no cpuset of their own, but Java ignores all limits unless it finds one.
        let cpuset = self
            .mounts
            .cpuset
            .clone()
            .map(|root| ("cpuset".to_owned(), root));

        // A hierarchy may be mounted twice.
        let by_name: BTreeMap<_, _> = named.chain(controllers).chain(cpuset).collect();
        by_name.into_iter().collect()
    }

    fn open_tracker(&self, path: &Path) -> io::Result<Option<OwnedFd>> {
        self.mounts
            .unified
            .as_ref()
            .map(|unified| open(&unified.join(path)))
            .transpose()
    }

    fn attach(&self, path: &Path, pid: u32, tracked: bool) -> io::Result<()> {
        let unified = if tracked { &None } else { &self.mounts.unified };
        for root in self.legacy.iter().chain(unified) {
            std::fs::write(root.join(path).join("cgroup.procs"), pid.to_string())?;
        }
        Ok(())
    }

    fn kill(&self, path: &Path) -> io::Result<()> {
        if let Some(unified) = &self.mounts.unified {
            match std::fs::write(unified.join(path).join("cgroup.kill"), "1") {
                Ok(()) => return Ok(()),
                Err(error) if !is_gone(&error) => return Err(error),
                // The kernel is older than 5.14, or the cgroup does not exist.
                Err(_) => {}
            }
        }
        self.kill_one_by_one(path);
        Ok(())
    }

    fn oom_kills(&self, path: &Path) -> u64 {
        let file = self.control_file("memory", path, "memory.oom_control");
        let content = file
            .and_then(|file| std::fs::read_to_string(file).ok())
            .unwrap_or_default();
        keyed_value(&content, "oom_kill").unwrap_or(0)
    }

    fn usage(&self, path: &Path) -> Option<Usage> {
        let cpu_ns = number(&self.control_file("cpuacct", path, "cpuacct.usage")?)?;

        let memory = |file| self.control_file("memory", path, file);
        let used = memory("memory.usage_in_bytes")
            .and_then(|file| number(&file))
            .unwrap_or(0);
        let stat = memory("memory.stat")
            .and_then(|file| std::fs::read_to_string(file).ok())
            .unwrap_or_default();
        let keys = MemoryKeys {
            inactive_file: "total_inactive_file",
            rss: "total_rss",
        };

        let processes = self
            .control_file("pids", path, "pids.current")
            .and_then(|file| number(&file));
        let cpu_stat = self
            .control_file("cpu", path, "cpu.stat")
            .and_then(|file| std::fs::read_to_string(file).ok());

        let usage =
            Usage::new(cpu_ns, used, &stat, &keys).with_throttling(&cpu_stat.unwrap_or_default());
        let [cache_bytes, swap_bytes] =
            ["total_cache", "total_swap"].map(|key| keyed_value(&stat, key).unwrap_or(0));
        Some(Usage {
            processes: processes.unwrap_or(0),
            cache_bytes,
            swap_bytes,
            ..usage
        })
    }

    fn details(&self, path: &Path) -> Details {
        /// `cpuacct.stat` counts in `USER_HZ`, which is 100 on all architectures.
        const TICK_NS: u64 = 10_000_000;
        /// No limit reads as almost `i64::MAX`.
        const MEMORY_LIMIT_MAX: u64 = 1 << 62;

        let file = |name: &str| self.control_file(name.split('.').next()?, path, name);
        let value = |name| number(&file(name)?);
        let text = |name| {
            file(name)
                .and_then(|file| std::fs::read_to_string(file).ok())
                .unwrap_or_default()
        };
        let times = text("cpuacct.stat");
        let cpu = text("cpu.stat");
        let memory = text("memory.stat");
        let stat = |text, key| keyed_value(text, key).unwrap_or(0);

        Details {
            user_ns: stat(&times, "user") * TICK_NS,
            system_ns: stat(&times, "system") * TICK_NS,
            throttled_ns: stat(&cpu, "throttled_time"),
            cpu_quota_us: value("cpu.cfs_quota_us"),
            cpu_shares: value("cpu.shares").unwrap_or(0),
            memory_limit_bytes: self
                .memory_limit(path)
                .filter(|limit| *limit < MEMORY_LIMIT_MAX),
            memory_peak_bytes: value("memory.max_usage_in_bytes").unwrap_or(0),
            memory_limit_hits: value("memory.failcnt").unwrap_or(0),
            mapped_file_bytes: stat(&memory, "total_mapped_file"),
            active_file_bytes: stat(&memory, "total_active_file"),
            inactive_file_bytes: stat(&memory, "total_inactive_file"),
            page_faults: stat(&memory, "total_pgfault"),
            major_page_faults: stat(&memory, "total_pgmajfault"),
            oom_kills: self.oom_kills(path),
            threads_max: value("pids.max"),
        }
    }

    fn memory_limit(&self, path: &Path) -> Option<u64> {
        number(&self.control_file("memory", path, "memory.limit_in_bytes")?)
    }

    fn remove_once(&self, path: &Path) -> io::Result<()> {
        // OCI runtimes create cgroups in all hierarchies.
        self.mounts
            .all
            .iter()
            .chain(&self.mounts.unified)
            .try_for_each(|root| remove_tree(&root.join(path)))
    }

    fn warnings(&self) -> Vec<String> {
        let missing = |(controller, effect): (&str, &str)| {
            (!self.mounts.controllers.contains_key(controller))
                .then(|| format!("cgroups: no {controller} controller: {effect}"))
        };
        let wanted = [
            ("memory", "memory limits are not enforced"),
            ("cpu", "CPU requests and limits are not enforced"),
            ("pids", "the number of processes is not limited"),
        ];

        let mut warnings: Vec<String> = wanted.into_iter().filter_map(missing).collect();
        warnings.extend(self.devices.warning());
        if self.mounts.unified.is_none() {
            warnings.push(
                "cgroups: no unified hierarchy: the processes of a container are killed one by one"
                    .to_owned(),
            );
        }
        warnings
    }
}
