//! Adds file systems and traffic to `/stats/summary`.
//!
//! Walking a pod's files is expensive, so its figures are kept for a while, as a kubelet's are.

#![allow(clippy::disallowed_methods, reason = "reads the clock")]

use std::collections::HashMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Instant;

use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt as _;
use rustix::fs::StatVfs;
use serde_json::{Value, json};
use tokio::sync::Mutex;

use super::driver::Accounting;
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
    /// Adds the figures to `summary`. It was made from `sample`, and so has the same pods and
    /// containers in the same order.
    pub(crate) async fn complete(
        &self,
        summary: &mut Value,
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
        let whole = file_system(&disk, &time);
        let part = |used: DiskUse| {
            let mut stats = whole.clone();
            stats["usedBytes"] = used.bytes.into();
            stats["inodesUsed"] = used.inodes.into();
            stats
        };

        summary["node"]["fs"] = whole.clone();
        summary["node"]["network"] = traffic::stats(&machine::read("/proc/net/dev"), &time);

        let claims = claim_stats(files, pods.clone()).await;
        let measured = self.measure(sample, pods.clone(), files.clone()).await;
        for (index, account) in sample.pods.iter().enumerate() {
            let uid = &account.total.id;
            let stats = &mut summary["pods"][index];
            if let Some(table) = accounting.traffic(uid) {
                stats["network"] = traffic::stats(&table, &time);
            }

            let pod = pods
                .iter()
                .find(|pod| pod.metadata.uid.as_ref() == Some(uid));
            let Some((pod, Measured { used, logs, .. })) = pod.zip(measured.get(uid)) else {
                continue;
            };
            stats["ephemeral-storage"] = part(used.disk.unwrap_or_default());

            for (position, container) in account.containers.iter().enumerate() {
                let own = used.containers.iter().find(|it| it.id == container.id);
                let Some(all) = own.and_then(|it| it.disk) else {
                    continue;
                };
                let log = logs.get(&container.name).copied().unwrap_or_default();
                stats["containers"][position]["logs"] = part(log);
                stats["containers"][position]["rootfs"] = part(DiskUse {
                    bytes: all.bytes.saturating_sub(log.bytes),
                    inodes: all.inodes.saturating_sub(log.inodes),
                });
            }

            let named = |mut stats: Value, name: &str| {
                stats["name"] = name.into();
                stats
            };
            let empty_dirs = used.volumes.iter();
            let empty_dirs = empty_dirs.map(|(name, used)| named(part(*used), name));
            let volumes = spec_of(pod).volumes.iter().flatten();
            let of_claims = volumes.filter_map(|volume| {
                let key = (pod.namespace()?, claim_of(pod, volume)?.0);
                let mut stats = named(file_system(claims.get(&key)?, &time), &volume.name);
                stats["pvcRef"] = json!({"namespace": key.0, "name": key.1});
                Some(stats)
            });
            stats["volume"] = empty_dirs.chain(of_claims).collect();
        }
    }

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
                if let Some(pod) = pods
                    .iter()
                    .find(|pod| pod.metadata.uid.as_ref() == Some(uid))
                {
                    let entry = known.entry(uid.clone());
                    entry.or_insert_with(|| Measured::of(pod, account, &files));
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
}

fn file_system(of: &StatVfs, time: &str) -> Value {
    let bytes = |blocks: u64| blocks.saturating_mul(of.f_frsize);
    json!({
        "time": time,
        "availableBytes": bytes(of.f_bavail),
        "capacityBytes": bytes(of.f_blocks),
        "usedBytes": bytes(of.f_blocks.saturating_sub(of.f_bfree)),
        "inodes": of.f_files,
        "inodesFree": of.f_ffree,
        "inodesUsed": of.f_files.saturating_sub(of.f_ffree),
    })
}
