//! Ensures that CNI plugins get a DEL for every ADD.
//!
//! Plugins keep addresses on disk or in the cluster, so the record of a pod must outlast a power
//! loss, which its state directory does not. A record without a state directory is an orphan. Its
//! DEL is repeated until it succeeds, because many plugins need a daemon that starts as a pod.

#![allow(clippy::disallowed_methods)]

use std::collections::BTreeSet;
use std::io;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use kontiki_rules::network::Networks;

use super::{Inner, Runtime};
use crate::io::blocking_at;
use crate::keyed_lock::KeyedLock;
use crate::runtime::journal::state_dir;
use crate::runtime::limits::CNI_RETRY_INTERVAL;
use crate::runtime::network::Placement;
use crate::runtime::plan::SandboxPlan;
use crate::runtime::{Cni, cgroup};

/// The record's name in a state directory, where earlier releases kept it.
const VOLATILE_NAME: &str = "cni.json";

#[derive(Debug, Default)]
pub(super) struct CniRecords {
    /// Without it, records are in the state directories.
    directory: OnceLock<PathBuf>,
    /// Keeps the DEL of an orphan from undoing the ADD of its pod's next sandbox.
    pods: KeyedLock<String>,
}

impl Runtime {
    pub(crate) fn uses_cni(&self) -> bool {
        self.inner.config.cni.is_some()
    }

    /// Call it before [`Runtime::recover`].
    pub(crate) fn keep_cni_records_in(&self, directory: PathBuf) {
        self.inner.cni_records.directory.get_or_init(|| directory);
    }

    /// Disconnects orphans now and then. Never returns.
    pub(crate) async fn keep_disconnecting_orphans(&self) {
        let mut reported = BTreeSet::new();
        loop {
            let failures = self.disconnect_orphans().await;
            for (pod_uid, error) in failures.iter().filter(|(uid, _)| !reported.contains(uid)) {
                tracing::warn!(%error, pod_uid, "a CNI plugin cannot disconnect a former pod, retrying");
            }
            reported = failures.into_iter().map(|(uid, _)| uid).collect();

            tokio::time::sleep(CNI_RETRY_INTERVAL).await;
        }
    }

    /// Returns the uids of those that remain, with the reason.
    pub(crate) async fn disconnect_orphans(&self) -> Vec<(String, io::Error)> {
        let inner = &self.inner;
        let Some(directory) = inner.cni_records.directory.get() else {
            return Vec::new();
        };
        let uids = blocking_at(directory, recorded_pods).await;

        let mut failures = Vec::new();
        for uid in uids.unwrap_or_default() {
            let is_orphan = || !state_dir(&inner.config.run_dir, &uid).exists();
            if !is_orphan() {
                continue;
            }

            let _pod = inner.cni_records.pods.lock(uid.clone()).await;
            // Checked again: the pod may have got a new sandbox during the wait for the lock.
            if is_orphan()
                && let Err(error) = Cni::delete(&inner.cni_record(&uid), None).await
            {
                failures.push((uid, error));
            }
        }
        failures
    }
}

impl Inner {
    /// Returns the pod's addresses.
    pub(super) async fn cni_add(
        &self,
        cni: &Cni,
        plan: &SandboxPlan,
        shim_pid: u32,
        ranges: Networks,
    ) -> io::Result<Vec<IpAddr>> {
        let _pod = self.cni_records.pods.lock(plan.pod_uid.clone()).await;
        let record = self.cni_record(&plan.pod_uid);

        // The plugins know the pod by its uid, and refuse to give it a second address.
        if let Err(error) = Cni::delete(&record, None).await {
            tracing::warn!(%error, pod_uid = plan.pod_uid, "a CNI plugin cannot disconnect the pod's previous sandbox");
        }

        let placement = Placement {
            shim_pid,
            ranges,
            cgroup: cgroup::pod_path(&self.config.cgroup_parent, plan.qos, &plan.pod_uid),
        };
        cni.add(&record, plan, &placement).await
    }

    /// Undoes [`Self::cni_add`], if it was called. Without `shim_pid`, the pod's shim is gone.
    pub(super) async fn cni_delete(&self, pod_uid: &str, shim_pid: Option<u32>) -> io::Result<()> {
        let _pod = self.cni_records.pods.lock(pod_uid.to_owned()).await;

        Cni::delete(&self.volatile_cni_record(pod_uid), shim_pid).await?;
        Cni::delete(&self.cni_record(pod_uid), shim_pid).await
    }

    fn cni_record(&self, pod_uid: &str) -> PathBuf {
        match self.cni_records.directory.get() {
            Some(directory) => directory.join(format!("{pod_uid}.json")),
            None => self.volatile_cni_record(pod_uid),
        }
    }

    fn volatile_cni_record(&self, pod_uid: &str) -> PathBuf {
        state_dir(&self.config.run_dir, pod_uid).join(VOLATILE_NAME)
    }
}

/// Lists the uids of the pods that have a record in `directory`.
fn recorded_pods(directory: &Path) -> Vec<String> {
    let entries = std::fs::read_dir(directory).into_iter().flatten().flatten();
    let names = entries.filter_map(|entry| entry.file_name().into_string().ok());
    names
        .filter_map(|name| Some(name.strip_suffix(".json")?.to_owned()))
        .collect()
}
