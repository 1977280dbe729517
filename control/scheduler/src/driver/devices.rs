//! Schedules the pods that need devices: their claims are allocated and reserved before their
//! volumes are requested, and released again if the pod gets no node after all.

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;

use k8s_openapi::api::core::v1::{Node, Pod};
use k8s_openapi::api::resource::v1::ResourceClaim;
use k8s_openapi::jiff::Timestamp;
use kontiki_informers::action::Failure;
use kontiki_informers::cache::{Change, Index, WatchEvent};
use kontiki_informers::object::{self, Object};
use kontiki_informers::pods;
use kontiki_informers::resource::Key;
use kontiki_informers::watched::Watched;
use kontiki_rules::devices::{self, is_reserved_for};
use uuid::Uuid;

use self::writes::Writer;
use super::{Done, Driver, UNSCHEDULABLE, is_ours};
use crate::decide::{Decision, no_nodes_available, select};
use crate::devices::claims::{self, Readiness};
use crate::devices::{Assignment, Demand, Findings, Obstacle, extended};
use crate::epoch::{Begun, Epoch};
use crate::incoming::Incoming;
use crate::limits;
use crate::resources::Request;
use crate::view::volumes::Progress;

mod writes;

#[derive(Debug, Default)]
pub(super) struct Allocator {
    pub epoch: Option<Epoch>,
    is_beginning: bool,
    /// The pods that queue for a long search, with their turns.
    pub long_searches: BTreeMap<Key, Timestamp>,
}

/// A completed request.
pub(super) enum Completed {
    Begun(Result<Begun, Failure>),
    Assigned {
        pod: Arc<Pod>,
        node: String,
        assignment: Assignment,
        writer: Writer,
        result: Result<(), Failure>,
    },
    Released {
        pod: Arc<Pod>,
        writer: Writer,
        result: Result<(), Failure>,
    },
    /// The time for some binding conditions is up.
    Timeout,
}

/// Files a pending pod under its claims.
pub(super) fn index(pod: &Pod) -> Vec<Index> {
    match pods::node_name(pod) {
        None => claim_keys(pod).map(Index::ResourceClaim).collect(),
        Some(_) => Vec::new(),
    }
}

pub(super) fn claim_keys(pod: &Pod) -> impl Iterator<Item = Key> {
    devices::claim_names(pod).map(|name| Key::new(pod.namespace(), name))
}

impl Driver {
    pub(super) fn needs_devices(&self, pod: &Pod) -> bool {
        let inventory = &self.view.devices;
        let is_provided = || {
            extended::provided(&Request::of(pod).amounts, inventory)
                .next()
                .is_some()
        };

        devices::entries(pod).next().is_some()
            || extended::status(pod).is_some()
            || (!inventory.classes.is_empty() && is_provided())
    }

    pub(super) fn device_obstacle(&self, pod: &Pod) -> Option<Obstacle> {
        Demand::of(pod, &Request::of(pod).amounts, &self.view.devices).err()
    }

    pub(super) fn decide_with_devices(&mut self, pod: Arc<Pod>) {
        let key = pod.key();
        let now = self.clock.now();
        let is_long = self.allocator.long_searches.remove(&key).is_some();
        let Some(epoch) = self
            .allocator
            .epoch
            .filter(|_| self.view.devices.is_listed())
        else {
            self.begin_epoch();
            return self.queue.incomplete(&key, now);
        };
        if self.clear_failed_attempt(&pod, epoch) {
            return;
        }

        let mut incoming = match Incoming::of(&pod, &self.view) {
            Ok(incoming) => incoming,
            Err(_)
                if self
                    .device_obstacle(&pod)
                    .is_some_and(|one| one.is_transient) =>
            {
                return self.queue.incomplete(&key, now);
            }
            Err(why) => {
                let message = no_nodes_available(self.view.node_count(), &why);
                return self.mark_unschedulable(&pod, UNSCHEDULABLE, message, self.queue.cycle());
            }
        };
        if is_long && let Some(demand) = &incoming.devices {
            demand.reserve.set(limits::LONG_SEARCH_STEPS);
        }

        match (select(&mut incoming, &mut self.tie), incoming.devices) {
            (Decision::Bind { node }, None) => self.request_volumes(pod, node),
            (Decision::Bind { node }, Some(demand)) => {
                let found = self.view.candidate(&node).expect("the chosen node exists");
                let assignment = demand.assignment(&node, &found.view.allocatable, new_uuid);
                self.assign(pod, node, assignment, epoch);
            }
            (Decision::Unschedulable { message }, demand) => {
                let findings = demand.map(|one| one.findings.take()).unwrap_or_default();
                if findings.is_exhausted && findings.error.is_none() && !is_long {
                    self.queue_long_search(&pod, message);
                } else {
                    self.give_up(&pod, message, &findings, epoch);
                }
            }
        }
    }

    /// Returns whether the pod has to wait for that.
    fn clear_failed_attempt(&mut self, pod: &Arc<Pod>, epoch: Epoch) -> bool {
        if let Some(claim) = self.view.devices.claims().get(&extended::claim_key(pod))
            && devices::is_owned_by(claim, pod)
            && (!claim.is_terminating() || is_reserved_for(claim, pod))
        {
            self.release(pod, Arc::clone(claim), epoch);
            return true;
        }

        for claim in self.claims_of(pod) {
            if claim.is_terminating() && is_reserved_for(&claim, pod) {
                self.release(pod, claim, epoch);
                return true;
            }
            let Readiness::Failed(why) = claims::readiness(&claim, self.clock.now()) else {
                continue;
            };

            self.record_event(pod, true, "FailedScheduling", why);
            if is_reserved_for(&claim, pod) || claims::consumers(&claim).is_empty() {
                self.release(pod, claim, epoch);
            } else {
                // Until the last of the other pods has released it.
                self.queue.incomplete(&pod.key(), self.clock.now());
            }
            return true;
        }
        false
    }

    fn queue_long_search(&mut self, pod: &Pod, message: String) {
        let now = self.clock.now();
        let last = self
            .allocator
            .long_searches
            .values()
            .copied()
            .fold(now, Ord::max);
        let turn = last + limits::LONG_SEARCH_INTERVAL;

        self.allocator.long_searches.insert(pod.key(), turn);
        self.queue.defer(&pod.key(), turn);
        self.record_event(pod, true, "FailedScheduling", message);
    }

    /// Devices that only this pod holds may be what keeps it, or another pod, from a node.
    fn give_up(&mut self, pod: &Arc<Pod>, message: String, findings: &Findings, epoch: Epoch) {
        let is_idle = |claim: &Arc<ResourceClaim>| {
            is_reserved_for(claim, pod)
                || (claims::consumers(claim).is_empty()
                    && findings.unavailable.contains(&claim.key()))
        };
        if let Some(claim) = self.claims_of(pod).into_iter().find(is_idle) {
            return self.release(pod, claim, epoch);
        }

        // Node autoscalers add nodes only for pods that are `Unschedulable`.
        let reason = if findings.error.is_some() {
            "SchedulerError"
        } else {
            UNSCHEDULABLE
        };
        self.mark_unschedulable(pod, reason, message, self.queue.cycle());
    }

    fn claims_of(&self, pod: &Pod) -> Vec<Arc<ResourceClaim>> {
        claim_keys(pod)
            .filter_map(|key| self.view.devices.claims().get(&key).cloned())
            .collect()
    }

    fn assign(&mut self, pod: Arc<Pod>, node: String, mut assignment: Assignment, epoch: Epoch) {
        self.assume_on(&pod, &node);
        for reservation in &mut assignment.reservations {
            if let Some(allocation) = &mut reservation.allocation {
                allocation.allocation_timestamp = Some(object::time(self.clock.now()));
                self.view
                    .devices
                    .assume(&reservation.claim.key(), allocation.clone());
            }
        }

        self.binding += 1;
        self.queue.binding_started(pod.namespace());
        let mut writer = self.writer(epoch);
        self.spawn(async move {
            let result = writer.assign(&pod, &assignment).await;
            Completed::Assigned {
                pod,
                node,
                assignment,
                writer,
                result,
            }
        });
    }

    fn release(&mut self, pod: &Arc<Pod>, claim: Arc<ResourceClaim>, epoch: Epoch) {
        let pod = Arc::clone(pod);
        let mut writer = self.writer(epoch);
        self.spawn(async move {
            let result = writer.release(&pod, &claim).await;
            Completed::Released {
                pod,
                writer,
                result,
            }
        });
    }

    fn begin_epoch(&mut self) {
        if self.allocator.epoch.is_some() || self.allocator.is_beginning {
            return;
        }

        self.allocator.is_beginning = true;
        let client = self.client.clone();
        self.spawn(async move {
            let result = Epoch::begin(&client, new_uuid()).await;
            if result.is_err() {
                tokio::time::sleep(limits::BACKOFF_FIRST).await;
            }
            Completed::Begun(result)
        });
    }

    fn writer(&self, epoch: Epoch) -> Writer {
        Writer {
            client: self.client.clone(),
            epoch,
            written: Vec::new(),
        }
    }

    fn spawn(&mut self, request: impl Future<Output = Completed> + Send + 'static) {
        self.running
            .spawn(async move { Done::Devices(Box::new(request.await)) });
    }

    pub(super) fn devices_completed(&mut self, completed: Completed) {
        match completed {
            Completed::Begun(result) => {
                self.allocator.is_beginning = false;
                match result {
                    Ok(begun) => self.epoch_begun(begun),
                    Err(failure) => {
                        tracing::warn!(%failure, "cannot begin to allocate devices, retrying")
                    }
                }
                self.queue.claims_changed(|_| true);
            }
            Completed::Assigned {
                pod,
                node,
                assignment,
                writer,
                result,
            } => {
                self.check_epoch(Some(writer.epoch), &result);
                self.record_claims(writer.written);
                self.assigned(&pod, node, assignment, result);
            }
            Completed::Released {
                pod,
                writer,
                result,
            } => {
                self.check_epoch(Some(writer.epoch), &result);
                self.record_claims(writer.written);
                if self.current(&pod).is_some() {
                    self.queue.failed(&pod.key(), self.clock.now());
                }
            }
            Completed::Timeout => self.bind_waiting(),
        }
    }

    fn epoch_begun(&mut self, begun: Begun) {
        let listed: HashSet<&str> = begun.claims.iter().map(Object::uid).collect();
        let is_gone = |claim: &&Arc<ResourceClaim>| {
            claim.resource_version_number() <= begun.listed_at && !listed.contains(claim.uid())
        };
        let gone: Vec<_> = self
            .view
            .devices
            .claims()
            .iter()
            .filter(is_gone)
            .cloned()
            .collect();

        for claim in gone {
            self.feed_devices(Watched::ResourceClaim(WatchEvent::Delete(claim)));
        }
        self.record_claims(begun.claims);
        self.allocator.epoch = Some(begun.epoch);
    }

    /// Ends the epoch in which a write was sent, if its result calls for that.
    pub(super) fn check_epoch(&mut self, epoch: Option<Epoch>, result: &Result<(), Failure>) {
        if self.allocator.epoch == epoch && result.as_ref().is_err_and(Epoch::is_ended_by) {
            self.allocator.epoch = None;
        }
    }

    fn assigned(
        &mut self,
        pod: &Pod,
        node: String,
        assignment: Assignment,
        result: Result<(), Failure>,
    ) {
        self.binding -= 1;
        self.queue.binding_ended(pod.namespace());
        for reservation in assignment
            .reservations
            .iter()
            .filter(|one| one.allocation.is_some())
        {
            self.view.devices.forget(&reservation.claim.key());
            self.wake_users(&reservation.claim);
        }
        if result.is_err() {
            self.queue.cluster_changed(self.clock.now());
        }

        let Some(current) = self
            .current(pod)
            .filter(|pod| pods::node_name(pod).is_none())
        else {
            return;
        };
        let is_wanted = is_ours(current, &self.view.profiles);
        if let Err(Failure::Rejected { message, .. }) = &result {
            self.record_event(pod, true, "FailedScheduling", message.clone());
        }
        if result.is_err() || !is_wanted {
            return self.retry(pod);
        }

        let mut pod = Arc::clone(current);
        if extended::status(&pod) != assignment.extended.as_ref() {
            let status = Arc::make_mut(&mut pod).status.get_or_insert_default();
            status.extended_resource_claim_status = assignment.extended;
        }
        self.await_conditions(&pod, &node);
        self.request_volumes(pod, node);
    }

    fn await_conditions(&mut self, pod: &Pod, node: &str) {
        for claim in self.claims_of(pod) {
            if let Readiness::Pending { until } = claims::readiness(&claim, self.clock.now()) {
                let message = format!("waiting for binding conditions for device on node {node}");
                self.record_event(pod, false, "BindingConditionsPending", message);

                let deadline = self.clock.instant(until);
                self.spawn(async move {
                    tokio::time::sleep_until(deadline).await;
                    Completed::Timeout
                });
            }
        }
    }

    /// Whether the pod can be bound, as far as its claims go.
    pub(super) fn device_progress(&self, pod: &Pod, node: &Node) -> Progress {
        let mut progress = Progress::Bound;
        for key in claim_keys(pod) {
            let readiness = self
                .view
                .devices
                .claims()
                .get(&key)
                .filter(|claim| is_reserved_for(claim, pod) && claims::is_available_on(claim, node))
                .map(|claim| claims::readiness(claim, self.clock.now()));

            match readiness {
                Some(Readiness::Pending { .. }) => progress = Progress::Pending,
                Some(Readiness::Ready) if self.allocator.epoch.is_some() => {}
                _ => return Progress::Undone,
            }
        }
        progress
    }

    pub(super) fn feed_devices(&mut self, event: Watched) {
        let inventory = &mut self.view.devices;
        let was_listed = inventory.is_listed();
        let is_class = matches!(event, Watched::DeviceClass(_));

        let may_help = match event {
            Watched::DeviceClass(feed) => !inventory.classes.feed(feed).is_empty(),
            Watched::DeviceTaintRule(feed) => !inventory.taint_rules.feed(feed).is_empty(),
            Watched::ResourceSlice(feed) => inventory.feed_slice(feed),
            Watched::ResourceClaim(feed) => {
                // The watch may have missed the whole life of a claim that a response has shown.
                if matches!(feed, WatchEvent::InitDone) {
                    self.allocator.epoch = None;
                }
                let changes = inventory.feed_claim(feed);
                self.resource_claims_changed(&changes);
                self.bind_waiting();
                false
            }
            _ => false,
        };

        if may_help {
            self.queue.cluster_changed(self.clock.now());
        }
        if (may_help && is_class) || was_listed != self.view.devices.is_listed() {
            self.queue.claims_changed(|_| true);
        }
    }

    fn record_claims(&mut self, claims: Vec<ResourceClaim>) {
        for claim in claims {
            let changes = self.view.devices.record_claim(claim, self.clock.now());
            self.resource_claims_changed(&changes);
        }
        self.bind_waiting();
    }

    fn resource_claims_changed(&mut self, changes: &[Change<ResourceClaim>]) {
        for change in changes {
            let had_devices = change.old.as_deref().and_then(claims::allocation).is_some();
            if had_devices && change.alters(claims::allocation) {
                self.queue.cluster_changed(self.clock.now());
            }
            self.wake_users(change.object());
        }
    }

    fn wake_users(&mut self, claim: &ResourceClaim) {
        let users = self
            .pods
            .by(&Index::ResourceClaim(claim.key()))
            .map(|pod| pod.key());
        // Its status may not name the claim yet.
        let owner = claim
            .controller()
            .map(|pod| Key::new(claim.namespace(), &pod.name));

        for pod in users.chain(owner) {
            self.queue.wake(&pod, self.clock.now());
        }
    }
}

fn new_uuid() -> String {
    Uuid::new_v4().to_string()
}
