//! The pods of this node with their current status, for the kubelet's API.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Instant;

use k8s_openapi::api::core::v1::{Pod, PodStatus};
use k8s_openapi::jiff::Timestamp;
use kontiki_rules::keywords::{Keyword, PodPhase};
use parking_lot::RwLock;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::pod::probe::ProbeSeries;
use crate::pod::timeline::{REPORTED, Timeline};

#[derive(Debug, Default)]
pub struct PodTable {
    /// The pods, by namespace and name. A newer pod replaces an older one of the same name.
    pods: RwLock<HashMap<(String, String), Entry>>,
    /// Cancelled when the first list of pods is complete.
    complete: CancellationToken,
}

#[derive(Debug, Clone)]
struct Entry {
    pod: Arc<Pod>,
    status: watch::Receiver<PodStatus>,
    timeline: Timeline,
    /// Until a pod that arrived as pending has started.
    pending_since: Option<Instant>,
    probes: HashMap<ProbeSeries, u64>,
}

impl PodTable {
    /// Adds a pod and returns the channel for its status updates.
    pub fn insert(&self, pod: Arc<Pod>) -> watch::Sender<PodStatus> {
        let (sender, status) = watch::channel(pod.status.clone().unwrap_or_default());
        let is_pending = status
            .borrow()
            .phase
            .as_deref()
            .is_none_or(|phase| PodPhase::Pending.is(phase));
        #[allow(clippy::disallowed_methods)]
        let pending_since = is_pending.then(Instant::now);
        let timeline = Timeline::of(&pod);

        self.pods.write().insert(
            key(&pod),
            Entry {
                timeline,
                pending_since,
                pod,
                status,
                probes: HashMap::new(),
            },
        );
        sender
    }

    /// Evictions go by the requests that a pod has now.
    pub(super) fn update(&self, pod: &Arc<Pod>) {
        self.edit(pod, |entry| entry.pod = pod.clone());
    }

    /// Tells that no pod of this node is missing any more.
    pub fn complete(&self) {
        self.complete.cancel();
    }

    pub async fn wait_until_complete(&self) {
        self.complete.cancelled().await;
    }

    /// Removes a pod, unless a newer one has replaced it.
    pub fn remove(&self, pod: &Pod) {
        let mut pods = self.pods.write();
        if pods
            .get(&key(pod))
            .is_some_and(|entry| entry.pod.metadata.uid == pod.metadata.uid)
        {
            pods.remove(&key(pod));
        }
    }

    pub fn find(
        &self,
        namespace: &str,
        name: &str,
    ) -> Option<(Arc<Pod>, watch::Receiver<PodStatus>)> {
        let pods = self.pods.read();
        pods.get(&(namespace.to_owned(), name.to_owned()))
            .map(|entry| (entry.pod.clone(), entry.status.clone()))
    }

    pub fn mark(&self, pod: &Pod, stage: &str, now: Timestamp) {
        self.edit(pod, |entry| {
            entry.timeline.mark(stage, now);
            if stage == REPORTED
                && let Some(since) = entry.pending_since.take()
            {
                crate::metrics::POD_START.observe([], since.elapsed().as_secs_f64());
            }
        });
    }

    pub fn count_probe(&self, pod: &Pod, series: ProbeSeries) {
        self.edit(pod, |entry| *entry.probes.entry(series).or_default() += 1);
    }

    pub fn probe_counts(&self) -> Vec<(Arc<Pod>, HashMap<ProbeSeries, u64>)> {
        self.pods
            .read()
            .values()
            .map(|entry| (entry.pod.clone(), entry.probes.clone()))
            .collect()
    }

    fn edit(&self, pod: &Pod, edit: impl FnOnce(&mut Entry)) {
        if let Some(entry) = self
            .pods
            .write()
            .get_mut(&key(pod))
            .filter(|entry| entry.pod.metadata.uid == pod.metadata.uid)
        {
            edit(entry);
        }
    }

    pub fn timeline(&self, uid: &str) -> Option<Timeline> {
        let pods = self.pods.read();
        pods.values()
            .find(|entry| entry.pod.metadata.uid.as_deref() == Some(uid))
            .map(|entry| entry.timeline.clone())
    }

    /// All pods with their current status.
    pub fn all(&self) -> Vec<Pod> {
        let pods = self.pods.read();
        let current = |entry: &Entry| Pod {
            status: Some(entry.status.borrow().clone()),
            ..(*entry.pod).clone()
        };
        pods.values().map(current).collect()
    }
}

fn key(pod: &Pod) -> (String, String) {
    (
        pod.metadata.namespace.clone().unwrap_or_default(),
        pod.metadata.name.clone().unwrap_or_default(),
    )
}
