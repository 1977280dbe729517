//! Samples the resource usage of this node and its pods.

#![allow(clippy::disallowed_methods)]

use std::collections::VecDeque;
use std::sync::Arc;

use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::jiff::Timestamp;
use parking_lot::Mutex;

use super::disks::Disks;
use super::{Account, PodAccount, Report, Sample, base};
use crate::limits::USAGE_INTERVAL;
use crate::pod::driver::pod_table::PodTable;
use crate::runtime::{Details, Runtime, Usage};
use crate::spec::all_containers;

/// Where usage is read from, implemented by [`Runtime`].
pub(crate) trait Accounting: Send + Sync {
    fn node(&self) -> Usage;
    /// A pod, or one of its containers.
    fn pod(&self, uid: &str, container_id: Option<&str>) -> Option<Usage>;
    /// Limit and working set of each cgroup that contains all pods.
    fn memory_limits(&self) -> Vec<(u64, u64)>;
    /// `/proc/net/dev` of a pod with its own network.
    fn traffic(&self, _uid: &str) -> Option<String> {
        None
    }
    /// More about a container.
    fn details(&self, _uid: &str, _container_id: &str) -> Option<Details> {
        None
    }
}

impl Accounting for Runtime {
    fn node(&self) -> Usage {
        self.node_usage()
    }

    fn pod(&self, uid: &str, container_id: Option<&str>) -> Option<Usage> {
        self.pod_usage(uid, container_id)
    }

    fn memory_limits(&self) -> Vec<(u64, u64)> {
        Self::memory_limits(self)
    }

    fn traffic(&self, uid: &str) -> Option<String> {
        self.pod_traffic(uid)
    }

    fn details(&self, uid: &str, container_id: &str) -> Option<Details> {
        self.container_details(uid, container_id)
    }
}

pub(crate) struct UsageMonitor {
    pub node_name: String,
    pub disks: Disks,
    accounting: Arc<dyn Accounting>,
    pod_table: Arc<PodTable>,
    /// The last two, oldest first. CPU usage is the difference to one of them.
    samples: Mutex<VecDeque<Arc<Sample>>>,
}

impl UsageMonitor {
    pub(crate) fn new(
        node_name: &str,
        accounting: Arc<dyn Accounting>,
        pod_table: Arc<PodTable>,
    ) -> Self {
        Self {
            node_name: node_name.to_owned(),
            disks: Disks::default(),
            accounting,
            pod_table,
            samples: Mutex::default(),
        }
    }

    pub(crate) fn accounting(&self) -> &dyn Accounting {
        &*self.accounting
    }

    /// Takes a sample at regular intervals, so that there is always a recent one to compare with.
    pub(crate) async fn keep_sampling(&self) {
        let mut tick = tokio::time::interval(USAGE_INTERVAL);
        tick.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        loop {
            tick.tick().await;
            let sample = Arc::new(self.sample());
            let mut samples = self.samples.lock();
            samples.push_back(sample);
            if samples.len() > 2 {
                samples.pop_front();
            }
        }
    }

    /// The usage now.
    pub(crate) fn report(&self) -> Report {
        let current = self.sample();
        let base = base(self.samples.lock().make_contiguous(), current.at);
        Report {
            node_name: self.node_name.clone(),
            base,
            current,
        }
    }

    pub(crate) fn sample(&self) -> Sample {
        let pods = self.pod_table.all();
        let pods = pods.iter().filter_map(|pod| self.pod(pod)).collect();
        Sample {
            at: Timestamp::now(),
            node: self.accounting.node(),
            pods,
        }
    }

    fn pod(&self, pod: &Pod) -> Option<PodAccount> {
        let uid = pod.metadata.uid.clone().unwrap_or_default();
        let status = pod.status.as_ref()?;
        let usage = self.accounting.pod(&uid, None)?;

        let containers = all_containers(status).filter_map(|container| {
            let started_at = container
                .state
                .as_ref()?
                .running
                .as_ref()?
                .started_at
                .as_ref()?
                .0;
            let id = container.container_id.as_deref()?.rsplit('/').next()?;
            let usage = self.accounting.pod(&uid, Some(id))?;
            Some(Account {
                name: container.name.clone(),
                id: id.to_owned(),
                image: container.image.clone(),
                started_at,
                usage,
            })
        });
        let containers = containers.collect();

        let started_at = status.start_time.as_ref()?.0;
        let namespace = pod.metadata.namespace.clone().unwrap_or_default();
        let name = pod.metadata.name.clone().unwrap_or_default();
        Some(PodAccount {
            namespace,
            total: Account {
                name,
                id: uid,
                image: String::new(),
                started_at,
                usage,
            },
            containers,
        })
    }
}
