//! Adds file systems and traffic to `/stats/summary`.
//!
//! Walking a pod's files is expensive, so its figures are kept for a while, as a kubelet's are.

#![allow(clippy::disallowed_methods)]

use std::collections::{BTreeMap, HashMap};
use std::path::Path;
use std::sync::Arc;
use std::time::Instant;

use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::jiff::Timestamp;
use kube::ResourceExt as _;
use rustix::fs::StatVfs;
use tokio::sync::Mutex;

use super::driver::Accounting;
use super::summary::{ClaimReference, FsStats, PodStats, Summary, VolumeStats};
use super::{PodAccount, Sample, traffic};
use crate::eviction::{ContainerUse, DiskUse, PodUse};
use crate::io::files::Files;
use crate::io::{machine, spawn_blocking};
use crate::limits::DISK_USAGE_AGE_MAX;
use crate::node::eviction::disk_usage;
use crate::pod::driver::volumes::metrics::claim_stats;
use crate::spec::spec_of;
use crate::volume::claim::claim_of;

/// What the pods had on disk when they were last measured, by uid.
#[derive(Debug, Default)]
pub(crate) struct Disks(Arc<Mutex<HashMap<String, Measured>>>);

#[derive(Clone, Debug)]
struct Measured {
    at: Instant,
    used: PodUse,
    /// The size of the logs, by the name of the container.
    logs: HashMap<String, DiskUse>,
}

impl Disks {
    /// Adds the figures to `summary`. The summary was made from `sample`, and so has the same pods
    /// and containers in the same order.
    pub(crate) async fn complete(
        &self,
        summary: &mut Summary,
        sample: &Sample,
        pods: Vec<Pod>,
        files: &Files,
        accounting: &dyn Accounting,
    ) {
        let scratch_dir = files.scratch_dir();
        let Ok(Ok(disk)) = spawn_blocking(move || rustix::fs::statvfs(scratch_dir)).await else {
            return;
        };

        let time = sample.at.to_string();
        let disk = FsStats::new(&disk, sample.at);
        summary.node.fs = Some(disk);
        summary.node.network = Some(traffic::stats(&machine::read("/proc/net/dev"), &time));

        let claims = claim_stats(files, pods.clone()).await;
        let measured = self.measure(sample, pods.clone(), files.clone()).await;
        for (stats, account) in summary.pods.iter_mut().zip(&sample.pods) {
            let uid = &account.total.id;
            stats.network = accounting
                .traffic(uid)
                .map(|table| traffic::stats(&table, &time));

            if let Some(pod) = find_pod(&pods, uid)
                && let Some(measured) = measured.get(uid)
            {
                stats.ephemeral_storage = Some(disk.part(measured.used.disk.unwrap_or_default()));
                measured.add_containers(stats, account, disk);

                let mut volumes = measured.empty_dirs(disk);
                volumes.extend(claimed_volumes(pod, &claims, sample.at));
                stats.volume = Some(volumes);
            }
        }
    }

    /// Walks the files of the pods whose figures are missing or too old, and returns all figures.
    async fn measure(
        &self,
        sample: &Sample,
        pods: Vec<Pod>,
        files: Files,
    ) -> HashMap<String, Measured> {
        let accounts = sample.pods.clone();
        // The thread holds the lock, so that clients that give up start no second walk.
        let mut known = self.0.clone().lock_owned().await;

        let measuring = spawn_blocking(move || {
            known.retain(|_, measured| measured.at.elapsed() < DISK_USAGE_AGE_MAX);
            for account in &accounts {
                let uid = &account.total.id;
                let is_known = known.get(uid).is_some_and(|it| it.covers(account));
                if !is_known && let Some(pod) = find_pod(&pods, uid) {
                    known.insert(uid.clone(), Measured::of(pod, account, &files));
                }
            }
            known.clone()
        });
        measuring.await.unwrap_or_default()
    }
}

impl Measured {
    fn of(pod: &Pod, account: &PodAccount, files: &Files) -> Self {
        let containers = account.containers.iter().map(|container| ContainerUse {
            name: container.name.clone(),
            id: container.id.clone(),
            ..ContainerUse::default()
        });
        let used = PodUse {
            containers: containers.collect(),
            ..PodUse::default()
        };

        let log_dir = files.log_dir(pod);
        let logs = account.containers.iter().filter_map(|container| {
            let used = disk_usage::measure(&log_dir, Path::new(&container.name)).ok()?;
            Some((container.name.clone(), used))
        });
        Self {
            at: Instant::now(),
            logs: logs.collect(),
            used: disk_usage::add(files, pod, used),
        }
    }

    /// Whether no container has started since the pod was measured.
    fn covers(&self, account: &PodAccount) -> bool {
        let is_measured = |id: &String| self.used.containers.iter().any(|it| it.id == *id);
        account.containers.iter().all(|it| is_measured(&it.id))
    }

    /// Adds `logs` and `rootfs` to the containers in a pod's `stats`.
    fn add_containers(&self, stats: &mut PodStats, account: &PodAccount, disk: FsStats) {
        for (stats, container) in stats.containers.iter_mut().zip(&account.containers) {
            let own = self.used.containers.iter().find(|it| it.id == container.id);
            let Some(total) = own.and_then(|own| own.disk) else {
                continue;
            };

            let logs = self.logs.get(&container.name).copied().unwrap_or_default();
            let rootfs = DiskUse {
                bytes: total.bytes.saturating_sub(logs.bytes),
                inodes: total.inodes.saturating_sub(logs.inodes),
            };
            stats.logs = Some(disk.part(logs));
            stats.rootfs = Some(disk.part(rootfs));
        }
    }

    fn empty_dirs(&self, disk: FsStats) -> Vec<VolumeStats> {
        let volumes = self.used.volumes.iter().map(|(name, used)| VolumeStats {
            file_system: disk.part(*used),
            name: name.clone(),
            pvc_ref: None,
        });
        volumes.collect()
    }
}

/// Lists the pod's volumes whose claims have been measured.
fn claimed_volumes(pod: &Pod, claims: &ClaimStats, time: Timestamp) -> Vec<VolumeStats> {
    let volumes = spec_of(pod).volumes.iter().flatten();
    let measured = volumes.filter_map(|volume| {
        let namespace = pod.namespace()?;
        let (name, _) = claim_of(pod, volume)?;
        let status = claims.get(&(namespace.clone(), name.clone()))?;
        Some(VolumeStats {
            file_system: FsStats::new(status, time),
            name: volume.name.clone(),
            pvc_ref: Some(ClaimReference { namespace, name }),
        })
    });
    measured.collect()
}

fn find_pod<'a>(pods: &'a [Pod], uid: &str) -> Option<&'a Pod> {
    pods.iter()
        .find(|pod| pod.metadata.uid.as_deref() == Some(uid))
}

/// The file systems of claims, by namespace and name.
type ClaimStats = BTreeMap<(String, String), StatVfs>;

impl FsStats {
    fn new(status: &StatVfs, time: Timestamp) -> Self {
        let bytes = |blocks: u64| blocks.saturating_mul(status.f_frsize);
        Self {
            time,
            available_bytes: bytes(status.f_bavail),
            capacity_bytes: bytes(status.f_blocks),
            used_bytes: bytes(status.f_blocks.saturating_sub(status.f_bfree)),
            inodes: status.f_files,
            inodes_free: status.f_ffree,
            inodes_used: status.f_files.saturating_sub(status.f_ffree),
        }
    }

    /// Returns the figures of some files: their own usage, and the room of their file system.
    fn part(self, used: DiskUse) -> Self {
        Self {
            used_bytes: used.bytes,
            inodes_used: used.inodes,
            ..self
        }
    }
}
