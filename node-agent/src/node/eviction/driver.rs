//! Watches what the node has left, removes images that no pod needs and kept volumes, and stops
//! pods when that is not enough.

#![allow(clippy::disallowed_methods)]

use std::sync::Arc;
use std::time::{Duration, Instant};

use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::jiff::Timestamp;
use tokio::sync::{mpsc, oneshot, watch};

use super::availability::Availability;
use super::disk_usage;
use super::image_collection::ImageCollector;
use super::volume_relief::{Relief, VolumeRelief};
use crate::client::recorder::{Note, Recorder};
use crate::config::AgentConfig;
use crate::eviction::pressure::{Pressure, Pressures};
use crate::eviction::threshold::{Resource, Shortage};
use crate::eviction::{
    Cause, ContainerUse, Eviction, Order, PodUse, is_critical, message, ranking, storage,
};
use crate::image::Images;
use crate::io::files::Files;
use crate::limits::{
    DISK_MEASURING_PAUSE, EVICTION_INTERVAL, EVICTION_TIMEOUT, SHUTDOWN_REPORT_TIME,
};
use crate::node::usage::PodAccount;
use crate::node::usage::driver::UsageMonitor;
use crate::node::volume_keeper::VolumeKeeper;
use crate::pod::driver::pod_table::PodTable;

pub(crate) struct Evictor {
    pub config: Arc<AgentConfig>,
    pub files: Files,
    pub images: Arc<dyn Images>,
    pub usage: Arc<UsageMonitor>,
    pub pod_table: Arc<PodTable>,
    pub volume_keeper: Arc<VolumeKeeper>,
    pub recorder: Recorder,
    pub orders: mpsc::Sender<Order>,
    /// What the Node reports, and new pods are checked against.
    pub pressures: watch::Sender<Vec<Pressure>>,
}

impl Evictor {
    /// Checks the node at regular intervals. Never returns.
    pub(crate) async fn run(&self) {
        // Before, the images of running pods look unused.
        self.pod_table.wait_until_complete().await;

        let mut observed = Pressures::default();
        let mut measure_at = Instant::now();
        let mut collector = ImageCollector::new(self);
        let mut volumes = VolumeRelief::new(self);
        loop {
            collector.collect_if_due().await;

            let mut stopping = Vec::new();
            if measure_at <= Instant::now() {
                let started = Instant::now();
                stopping = self.enforce_limits().await;
                measure_at =
                    Instant::now() + started.elapsed() * DISK_MEASURING_PAUSE.unsigned_abs();
            }

            if stopping.is_empty() {
                self.collect_images(&mut collector).await;
                let (shortages, relief) = self.shortages(&mut volumes).await;
                self.log_new(&shortages);

                // The thresholds do not cover a disk that has only volumes.
                let of_volumes = (!matches!(relief, Relief::Ranked)).then_some(Pressure::Disk);
                let found = shortages
                    .iter()
                    .map(|shortage| shortage.resource.pressure());
                self.publish(observed.observe(found.chain(of_volumes), Timestamp::now()));
                stopping.extend(self.relieve(&shortages, relief).await);
            }

            if stopping.is_empty() {
                tokio::time::sleep(EVICTION_INTERVAL).await;
            } else {
                // Further pods may be spared once these have left.
                let _ = tokio::time::timeout(EVICTION_TIMEOUT, futures::future::join_all(stopping))
                    .await;
            }
        }
    }

    /// Stops all pods before the machine shuts down. Critical ones go last, and get a third of the
    /// time.
    pub(crate) async fn stop_all(&self) {
        let (critical, regular): (Vec<_>, _) =
            self.pod_table.all().into_iter().partition(is_critical);
        let last = if critical.is_empty() {
            Duration::ZERO
        } else {
            self.config.shutdown_grace / 3
        };

        for (pods, grace) in [
            (regular, self.config.shutdown_grace.saturating_sub(last)),
            (critical, last),
        ] {
            let eviction = &Eviction {
                message: "Pod was terminated in response to imminent node shutdown.".to_owned(),
                cause: Cause::Shutdown {
                    grace_s: grace.as_secs().cast_signed(),
                },
            };
            let stop =
                |pod: Pod| async move { self.evict(&pod, eviction.clone()).await?.await.ok() };
            let stopping = futures::future::join_all(pods.into_iter().map(stop));
            let _ = tokio::time::timeout(grace + SHUTDOWN_REPORT_TIME, stopping).await;
        }
    }

    /// Evicts pods that have more on disk than they may.
    async fn enforce_limits(&self) -> Vec<oneshot::Receiver<()>> {
        let limited = self
            .running()
            .into_iter()
            .filter(|(pod, _)| storage::is_limited(pod))
            .collect();

        let mut stopping = Vec::new();
        for (pod, used) in self.measured(limited).await {
            if let Some(message) = storage::excess(&pod, &used) {
                stopping.extend(
                    self.evict(
                        &pod,
                        Eviction {
                            message,
                            cause: Cause::Limit,
                        },
                    )
                    .await,
                );
            }
        }
        stopping
    }

    /// First collects down to the low threshold. Only if that is not enough, removes all unused
    /// images.
    async fn collect_images(&self, collector: &mut ImageCollector<'_>) {
        let lacks_disk = || self.observe().iter().any(is_of_disk);
        if !lacks_disk() {
            return;
        }

        collector.collect().await;
        if lacks_disk() {
            collector.remove_all().await;
        }
    }

    /// The shortages that remain after kept volumes have paid, and what the volumes say to them.
    async fn shortages(&self, volumes: &mut VolumeRelief<'_>) -> (Vec<Shortage>, Relief) {
        let before = self.observe();
        let relief = volumes.check().await;

        // One that has begun meanwhile waits for the next round, because a claim may be its cause.
        let mut shortages = self.observe();
        shortages.retain(|it| before.iter().any(|known| known.resource == it.resource));
        (shortages, relief)
    }

    fn observe(&self) -> Vec<Shortage> {
        let data_dir = self.config.data_dir.clone();
        let availability = Availability {
            image_dir: data_dir.join("images"),
            data_dir,
        };
        self.config
            .eviction_hard
            .shortages(&availability.observe(self.usage.accounting()))
    }

    /// Logs the shortages that the Node does not report yet.
    fn log_new(&self, shortages: &[Shortage]) {
        for Shortage {
            resource,
            threshold,
            available,
        } in shortages
        {
            if !self.pressures.borrow().contains(&resource.pressure()) {
                let resource = resource.name();
                tracing::warn!(
                    resource,
                    available,
                    threshold,
                    "below --eviction-hard: rejecting and evicting pods"
                );
            }
        }
    }

    fn publish(&self, current: Vec<Pressure>) {
        self.pressures.send_if_modified(|published| {
            for pressure in Pressure::ALL {
                let is_present = current.contains(&pressure);
                if is_present != published.contains(&pressure) {
                    self.record(false, pressure.texts(is_present).event, |node, event| {
                        format!("Node {node} status is now: {event}")
                    });
                }
            }
            let is_changed = *published != current;
            *published = current;
            is_changed
        });
    }

    /// Evicts a single pod: the next measurement shows whether another one has to go.
    async fn relieve(
        &self,
        shortages: &[Shortage],
        relief: Relief,
    ) -> Option<oneshot::Receiver<()>> {
        let lacks_memory = shortages.iter().any(|it| it.resource == Resource::Memory);
        let shortage = match relief {
            Relief::Evict {
                pod,
                resource,
                message,
            } if !lacks_memory => {
                self.record_attempt(resource);
                return self.evict_for(resource, &pod, message).await;
            }
            Relief::Hold { spares_pods: true } => shortages.iter().find(|it| !is_of_disk(it)),
            Relief::Evict { .. } | Relief::Hold { .. } | Relief::Ranked => shortages.first(),
        }?;
        let resource = shortage.resource;
        self.record_attempt(resource);

        let mut pods = self.running();
        // Measuring walks the pods' directories, so it is done only when the ranking needs it.
        if is_of_disk(shortage) {
            pods = self.measured(pods).await;
        }
        let (pod, used) = ranking::choose(resource, &pods)?;
        let message = message::low_on(shortage, pod, used);
        self.evict_for(resource, pod, message).await
    }

    fn record_attempt(&self, resource: Resource) {
        self.record(true, "EvictionThresholdMet", |_, _| {
            format!("Attempting to reclaim {}", resource.name())
        });
    }

    async fn evict_for(
        &self,
        resource: Resource,
        pod: &Pod,
        message: String,
    ) -> Option<oneshot::Receiver<()>> {
        crate::metrics::EVICTIONS.add([resource.signal_name()], 1.0);
        let cause = Cause::Pressure;
        self.evict(pod, Eviction { message, cause }).await
    }

    async fn evict(&self, pod: &Pod, eviction: Eviction) -> Option<oneshot::Receiver<()>> {
        let uid = pod.metadata.uid.clone()?;
        let (stopped, left) = oneshot::channel();
        tracing::warn!(
            pod = pod.metadata.name,
            uid,
            message = eviction.message,
            "evicting a pod"
        );

        self.orders
            .send(Order {
                uid,
                eviction,
                stopped,
            })
            .await
            .ok()?;
        Some(left)
    }

    pub(crate) fn record(
        &self,
        is_warning: bool,
        reason: &'static str,
        message: impl FnOnce(&str, &str) -> String,
    ) {
        let message = message(&self.config.node_name, reason);
        self.recorder.record_node(
            &self.config.node_name,
            Note {
                is_warning,
                reason,
                message,
                field_path: None,
            },
        );
    }

    /// The pods with processes, and what they use apart from the disk.
    pub(super) fn running(&self) -> Vec<(Pod, PodUse)> {
        let accounts = self.usage.sample().pods;
        let used = |pod: Pod| {
            let account = accounts
                .iter()
                .find(|account| Some(&account.total.id) == pod.metadata.uid.as_ref())?;
            Some((pod, pod_use(account)))
        };
        self.pod_table.all().into_iter().filter_map(used).collect()
    }

    pub(super) async fn measured(&self, pods: Vec<(Pod, PodUse)>) -> Vec<(Pod, PodUse)> {
        let files = self.files.clone();
        let measure = move |(pod, used): (Pod, PodUse)| {
            let used = disk_usage::add(&files, &pod, used);
            (pod, used)
        };
        let measured =
            crate::io::blocking(move || Ok(pods.into_iter().map(measure).collect())).await;
        measured.unwrap_or_else(|error| {
            tracing::error!(error, "cannot measure what pods have on disk");
            Vec::new()
        })
    }
}

fn is_of_disk(shortage: &Shortage) -> bool {
    shortage.resource.pressure() == Pressure::Disk
}

fn pod_use(account: &PodAccount) -> PodUse {
    let containers = account.containers.iter().map(|container| ContainerUse {
        name: container.name.clone(),
        id: container.id.clone(),
        memory_bytes: container.usage.working_set_bytes,
        disk: None,
    });
    PodUse {
        memory_bytes: account.total.usage.working_set_bytes,
        processes: account.total.usage.processes,
        containers: containers.collect(),
        ..PodUse::default()
    }
}
