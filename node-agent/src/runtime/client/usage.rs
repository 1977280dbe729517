//! Resource usage of pods and node.

#![allow(clippy::disallowed_methods)]

use std::path::{Path, PathBuf};

use super::{Inner, Runtime};
use crate::runtime::cgroup::{self, Details, Usage};
use crate::runtime::plan::NetworkMode;

impl Runtime {
    /// What the whole machine uses.
    pub fn node_usage(&self) -> Usage {
        let meminfo = std::fs::read_to_string("/proc/meminfo").unwrap_or_default();
        self.inner
            .driver
            .usage(Path::new(""))
            .unwrap_or_default()
            .with_memory_of_machine(&meminfo)
    }

    /// Limit and working set of each cgroup that contains all pods, such as that of a container in
    /// which the agent runs.
    pub fn memory_limits(&self) -> Vec<(u64, u64)> {
        let Inner { config, driver, .. } = &*self.inner;
        let bound = |path| {
            Some((
                driver.memory_limit(path)?,
                driver.usage(path)?.working_set_bytes,
            ))
        };
        config.cgroup_parent.ancestors().filter_map(bound).collect()
    }

    /// `/proc/net/dev` of a pod with its own network.
    pub fn pod_traffic(&self, pod_uid: &str) -> Option<String> {
        let pod = self
            .inner
            .pod(pod_uid)
            .ok()
            .filter(|pod| pod.plan.network == NetworkMode::Pod)?;
        std::fs::read_to_string(format!("/proc/{}/net/dev", pod.shim.pid)).ok()
    }

    /// What a pod uses, or one of its containers. `None` if it is not running.
    pub fn pod_usage(&self, pod_uid: &str, container_id: Option<&str>) -> Option<Usage> {
        self.inner
            .driver
            .usage(&self.cgroup_of(pod_uid, container_id)?)
    }

    /// Works like [`Self::pod_usage`], for what only monitoring reads.
    pub(crate) fn container_details(&self, pod_uid: &str, container_id: &str) -> Option<Details> {
        Some(
            self.inner
                .driver
                .details(&self.cgroup_of(pod_uid, Some(container_id))?),
        )
    }

    fn cgroup_of(&self, pod_uid: &str, container_id: Option<&str>) -> Option<PathBuf> {
        let pod = self.inner.pod(pod_uid).ok()?;
        let mut path = cgroup::pod_path(&self.inner.config.cgroup_parent, pod.plan.qos, pod_uid);
        path.extend(container_id);
        Some(path)
    }
}
