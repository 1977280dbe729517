//! Changes the limits of running pods. The agent does so itself: shims only know the limits with
//! which they started.

use std::path::Path;
use std::sync::atomic::Ordering;

use super::{Inner, Runtime};
use crate::runtime::cgroup::{self, CgroupDriver};
use crate::runtime::error::RuntimeError;
use crate::runtime::limits::PIDS_UNLIMITED;
use crate::runtime::plan::{CPU_SHARES_MAX, CPU_SHARES_MIN, CgroupLimits, QosClass};

impl Runtime {
    /// Changes the limits of a pod, and of some of its running containers, by id. Limits that are
    /// `None` stay.
    pub async fn resize(
        &self,
        pod_uid: &str,
        limits: CgroupLimits,
        containers: Vec<(String, CgroupLimits)>,
    ) -> Result<(), RuntimeError> {
        let pod = self.inner.pod(pod_uid)?;
        let path = cgroup::pod_path(&self.inner.config.cgroup_parent, pod.plan.qos, pod_uid);
        let driver = self.inner.driver.clone();

        // The kernel may have to free memory first.
        let work =
            crate::io::spawn_blocking(move || resize(driver.as_ref(), &path, &limits, &containers));
        work.await
            .expect("invariant: resizing does not panic")
            .map_err(RuntimeError::Refused)?;

        if let Some(shares) = limits.cpu_shares {
            pod.cpu_shares.store(shares, Ordering::Relaxed);
            self.inner.weigh(pod.plan.qos);
        }
        Ok(())
    }

    /// Gives all pods together the CPU weight of their cores, as a kubelet does. With the kernel's
    /// default, they would weigh as much as one service of the machine.
    pub(crate) fn weigh_pods(&self, cpu_milli: u64) {
        let parent = &self.inner.config.cgroup_parent;
        let limits = CgroupLimits {
            cpu_shares: Some(CgroupLimits::shares_from_milli_cpu(cpu_milli)),
            ..CgroupLimits::default()
        };

        // The parent competes with the machine's services, and its child with the shims.
        for path in [parent, &cgroup::class_path(parent, QosClass::Guaranteed)] {
            let created = self.inner.driver.create(path, &limits);
            self.inner.warn(created.unwrap_or_else(|error| {
                vec![format!(
                    "cgroups: cannot set the CPU weight of all pods: {error}"
                )]
            }));
        }
    }

    /// Limits the processes of all pods together. `None` lifts the limit that a previous agent may
    /// have set.
    pub fn limit_pids_of_pods(&self, pids: Option<u64>) -> Result<(), RuntimeError> {
        let path = cgroup::class_path(&self.inner.config.cgroup_parent, QosClass::Guaranteed);
        let limits = CgroupLimits {
            pids: pids.or(Some(PIDS_UNLIMITED)),
            ..CgroupLimits::default()
        };

        if pids.is_some() {
            let created = self.inner.driver.create(&path, &limits);
            self.inner
                .warn(created.map_err(RuntimeError::io("cannot create the cgroup of all pods"))?);
        } else {
            // Before the first pod, there is no such cgroup.
            let _ = self.inner.driver.resize(&path, &limits);
        }
        Ok(())
    }
}

impl Inner {
    /// Sets the CPU weight of a QoS class. With the kernel's default, pods without requests would
    /// get as much as all burstable ones together.
    pub(super) fn weigh(&self, class: QosClass) {
        // Held during the write, so that the last sum wins.
        let pods = self.pods.lock();
        let members = pods.values().filter(|pod| pod.plan.qos == class);
        let shares: u64 = match class {
            QosClass::Guaranteed => return,
            QosClass::Burstable => members
                .map(|pod| pod.cpu_shares.load(Ordering::Relaxed))
                .sum(),
            QosClass::BestEffort => 0,
        };

        let limits = CgroupLimits {
            cpu_shares: Some(shares.clamp(CPU_SHARES_MIN, CPU_SHARES_MAX)),
            ..CgroupLimits::default()
        };
        self.warn(self.driver.resize(
            &cgroup::class_path(&self.config.cgroup_parent, class),
            &limits,
        ));
    }
}

fn resize(
    driver: &dyn CgroupDriver,
    pod: &Path,
    limits: &CgroupLimits,
    containers: &[(String, CgroupLimits)],
) -> Result<(), String> {
    let children = containers
        .iter()
        .map(|(id, limits)| ("container", pod.join(id), limits));
    for (what, cgroup, limits) in children.chain([("pod", pod.to_owned(), limits)]) {
        let used = driver.usage(&cgroup).unwrap_or_default().working_set_bytes;
        // With less than it uses, a container would be killed. Clients match upstream's words.
        if let Some(limit) = limits.memory_bytes.filter(|limit| *limit < used) {
            return Err(format!(
                "attempting to set {what} memory limit ({limit}) below current usage ({used})"
            ));
        }
    }

    // A container cannot have more than its pod: the pod grows before its containers, and shrinks
    // after them. The kernel may refuse this first write, so only the second one counts.
    driver.resize(pod, limits);
    let mut failures: Vec<String> = containers
        .iter()
        .flat_map(|(id, limits)| driver.resize(&pod.join(id), limits))
        .collect();
    failures.extend(driver.resize(pod, limits));

    if failures.is_empty() {
        Ok(())
    } else {
        Err(failures.join("; "))
    }
}
