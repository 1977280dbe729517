//! A pod that needs a node, with all that the filters need to know.

use std::sync::Arc;

use k8s_openapi::api::core::v1::Pod;
use kontiki_informers::object::Object;

use super::devices::Demand;
use super::filter;
use super::filter::PodInfo;
use super::neighbours::pod_affinity::InterPodAffinity;
use super::neighbours::spread::Spread;
use super::view::node::{NodeView, PlacedPod};
use super::view::{Candidate, ClusterView, NodeId};
use crate::refusal::Refusal;
use crate::view::priority;
use crate::view::volumes::PodVolumes;

#[derive(Debug)]
pub(crate) struct Incoming<'a> {
    pub view: &'a ClusterView,
    pub info: PodInfo<'a>,
    pub volumes: PodVolumes<'a>,
    /// How many volumes of other pods name this pod's `ReadWriteOncePod` claims.
    claim_conflicts: i64,
    spread: Spread<'a>,
    pub pod_affinity: InterPodAffinity<'a>,
    pub devices: Option<Demand<'a>>,
}

impl<'a> Incoming<'a> {
    /// # Errors
    /// Why the pod cannot run anywhere yet.
    pub(crate) fn of(pod: &'a Pod, view: &'a ClusterView) -> Result<Self, String> {
        let volumes = view
            .storage
            .of_pod(pod, |claim| view.is_claim_in_use(claim))?;
        let uses = volumes.exclusive.iter().map(|key| view.uses_of_claim(key));
        let claim_conflicts = uses.sum::<usize>() as i64;

        let info = PodInfo::of(pod, view);
        let devices = Demand::of(pod, &info.request.amounts, &view.devices)
            .map_err(|obstacle| obstacle.message)?;
        let spread = Spread::of(&info, view);
        let pod_affinity = InterPodAffinity::of(pod, view);
        Ok(Self {
            view,
            info,
            volumes,
            claim_conflicts,
            spread,
            pod_affinity,
            devices,
        })
    }

    /// Why the pod cannot run on the node, from the first filter that refuses it.
    ///
    /// Pods of the same or a higher priority that are nominated for the node count as if they were
    /// there. But they may not come, so the pod must not depend on them either.
    pub(crate) fn refusal(&mut self, found: Candidate<'a>) -> Option<Refusal> {
        self.refusal_with(found, found.view)
    }

    /// Works like [`Self::refusal`], if the node had the pods of `changed` only. They must have
    /// been [moved](Self::shift) before.
    pub(crate) fn refusal_with(
        &mut self,
        found: Candidate<'a>,
        changed: &NodeView,
    ) -> Option<Refusal> {
        let pod = self.info.pod;
        let is_counted = |placed: &&PlacedPod| {
            priority(&placed.pod) >= priority(pod) && placed.pod.uid() != pod.uid()
        };
        let nominated: Vec<&'a PlacedPod> = self
            .view
            .nominated_for(&changed.name)
            .filter(is_counted)
            .collect();
        if nominated.is_empty() {
            return self.check(found, changed);
        }

        let mut crowded = changed.clone();
        for placed in &nominated {
            crowded.add(Arc::new((*placed).clone()));
            self.shift(placed, found.id, 1);
        }
        let refusal = self.check(found, &crowded);
        for placed in nominated {
            self.shift(placed, found.id, -1);
        }

        // The pod must fit without the nominated pods too: they may never come, so its affinity
        // cannot rely on them.
        refusal.or_else(|| self.check(found, changed))
    }

    fn check(&self, found: Candidate<'a>, changed: &NodeView) -> Option<Refusal> {
        filter::refusal(
            &self.info,
            Candidate {
                view: changed,
                ..found
            },
        )
        .or_else(|| self.view.storage.limit_refusal(self.info.pod, changed))
        .or_else(|| self.view.storage.refusal(&self.volumes, found.node))
        .or_else(|| self.spread.refusal(found.id))
        .or_else(|| self.pod_affinity.refusal(found.id))
        .or_else(|| {
            self.devices
                .as_ref()?
                .refusal(found.node, &changed.allocatable)
        })
    }

    /// A mistake in the pod's claims that the filter has met. It keeps the pod from all nodes.
    pub(crate) fn device_error(&self) -> Option<String> {
        self.devices.as_ref()?.findings.borrow().error.clone()
    }

    /// Counts a pod on the node as one more (1) or one less (-1).
    pub(crate) fn shift(&mut self, placed: &'a PlacedPod, node: NodeId, by: i64) {
        self.spread.shift(placed, node, by);
        self.pod_affinity.shift(placed, node, by);

        for claim in &placed.claims {
            if self.volumes.exclusive.contains(claim) {
                self.claim_conflicts += by;
            }
        }
        self.volumes.is_taken = self.claim_conflicts > 0;
    }
}
