//! Evicts pods from devices with a `NoExecute` taint, from a ResourceSlice or a DeviceTaintRule.
//!
//! A toleration counts from the taint's `timeAdded`, so a new leader keeps the deadlines.

use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::api::resource::v1::{
    DeviceRequestAllocationResult, DeviceTaint, DeviceTaintRule, ResourceClaim,
};
use k8s_openapi::jiff::Timestamp;
use kontiki_informers::cache::Index;
use kontiki_informers::object::{self, Object};
use kontiki_informers::resource::{Key, Resource};
use kontiki_rules::devices;
use kontiki_rules::events::EventRecord;
use kontiki_rules::keywords::ConditionStatus;

use super::EVICTION_CONTROLLER;
use crate::cluster::devices::{NO_EXECUTE, allocated, bound_pods, claims_in_use, pool_of};
use crate::cluster::{Changed, Cluster};
use crate::controller::Controller;
use crate::plan::{Attempt, Plan};
use crate::pods;

const DISRUPTION_TARGET: &str = "DisruptionTarget";
const BY_TAINT: &str = "DeletionByDeviceTaintManager";

/// The keys of this controller are pods.
#[derive(Debug)]
pub(crate) struct DeviceEvictions;

impl Controller for DeviceEvictions {
    fn name(&self) -> &'static str {
        EVICTION_CONTROLLER
    }

    /// A taint that goes needs no work: the reconcile at its deadline finds nothing.
    fn affected(&self, cluster: &Cluster, changed: &Changed, keys: &mut Vec<Key>) {
        let mut check = |claim: &ResourceClaim| {
            if claim_deadline(cluster, claim).is_some() {
                keys.extend(bound_pods(cluster, claim).map(|pod| pod.key()));
            }
        };

        match changed {
            Changed::Pod(change) if pod_deadline(cluster, change.object()).is_some() => {
                keys.push(change.object().key());
            }
            Changed::ResourceClaim(change) => check(change.object()),
            Changed::ResourceSlice(change) => {
                // Any slice can change which generation of its pool counts.
                let spec = &change.object().spec;
                let tainted = Index::TaintedPool(spec.driver.clone(), spec.pool.name.clone());
                if cluster.resource_slices.count(&tainted) > 0 {
                    let pool = Index::Pool(spec.driver.clone(), spec.pool.name.clone());
                    cluster
                        .resource_claims
                        .by(&pool)
                        .for_each(|claim| check(claim));
                }
            }
            Changed::DeviceTaintRule(change)
                if is_evicting(change.object()) && change.alters(|rule| &rule.spec) =>
            {
                cluster
                    .resource_claims
                    .iter()
                    .filter(|claim| rule_deadline(change.object(), claim).is_some())
                    .for_each(|claim| check(claim));
            }
            _ => {}
        }
    }

    fn reconcile(&self, cluster: &Cluster, key: &Key, _attempt: &Attempt, now: Timestamp) -> Plan {
        let Some(pod) = cluster.pods.get(key) else {
            return Plan::nothing();
        };

        match pod_deadline(cluster, pod) {
            Some(at) if at <= now => evict(pod, now),
            wake_at => Plan {
                wake_at,
                ..Plan::nothing()
            },
        }
    }
}

fn evict(pod: &Pod, now: Timestamp) -> Plan {
    let mut plan = Plan::nothing();
    if !is_marked(pod) {
        let message = "Device Taint manager: deleting due to NoExecute taint";
        let mark = pods::set_condition(
            pod,
            DISRUPTION_TARGET,
            ConditionStatus::True,
            BY_TAINT,
            message,
            now,
        );
        plan.then([mark.into()]);
    }

    let event = EventRecord {
        about: object::reference(&Resource::POD, pod),
        component: EVICTION_CONTROLLER,
        warning: false,
        reason: "DeviceTaintManagerEviction",
        message: "Marking for deletion".to_owned(),
    };
    plan.then([event.into(), pods::delete_action(pod, None).into()]);
    plan
}

pub(super) fn is_marked(pod: &Pod) -> bool {
    pods::true_condition(pod, DISRUPTION_TARGET)
        .is_some_and(|it| it.reason.as_deref() == Some(BY_TAINT))
}

pub(super) fn is_evicting(rule: &DeviceTaintRule) -> bool {
    rule.spec.taint.effect == NO_EXECUTE
}

/// When the pod has to go, if ever.
fn pod_deadline(cluster: &Cluster, pod: &Pod) -> Option<Timestamp> {
    pods::node_name(pod).filter(|_| pods::is_active(pod))?;
    claims_in_use(cluster, pod)
        .filter_map(|claim| claim_deadline(cluster, claim))
        .min()
}

fn claim_deadline(cluster: &Cluster, claim: &ResourceClaim) -> Option<Timestamp> {
    let devices = Some(allocated(claim)).filter(|devices| !devices.is_empty())?;
    let by_slices = devices.iter().filter_map(|it| slice_deadline(cluster, it));
    let rules = cluster
        .device_taint_rules
        .iter()
        .filter(|rule| is_evicting(rule));
    by_slices
        .chain(rules.filter_map(|rule| rule_deadline(rule, claim)))
        .min()
}

/// When the rule evicts the claim's pods, or would with the effect `NoExecute`.
pub(super) fn rule_deadline(rule: &DeviceTaintRule, claim: &ResourceClaim) -> Option<Timestamp> {
    let taint = || DeviceTaint {
        effect: NO_EXECUTE.to_owned(),
        ..rule.spec.taint.clone()
    };
    allocated(claim)
        .iter()
        .filter(|it| devices::rule_selects(rule, &it.driver, &it.pool, &it.device))
        .filter_map(|device| deadline(device, &taint(), rule))
        .min()
}

fn slice_deadline(cluster: &Cluster, device: &DeviceRequestAllocationResult) -> Option<Timestamp> {
    let slices = &cluster.resource_slices;
    let is_current = |generation| {
        slices
            .by(&pool_of(device))
            .all(|it| it.spec.pool.generation <= generation)
    };

    let mut tainted = slices.by(&Index::TaintedPool(
        device.driver.clone(),
        device.pool.clone(),
    ));
    let (slice, taints) = tainted.find_map(|slice| {
        let mut offered = slice.spec.devices.iter().flatten();
        let taints = offered
            .find(|it| it.name == device.device)?
            .taints
            .as_ref()?;
        is_current(slice.spec.pool.generation).then_some((&**slice, taints))
    })?;

    let evicting = taints.iter().filter(|taint| taint.effect == NO_EXECUTE);
    evicting
        .filter_map(|taint| deadline(device, taint, slice))
        .min()
}

/// `source` has the taint, which earlier releases may have stored without a time.
fn deadline(
    device: &DeviceRequestAllocationResult,
    taint: &DeviceTaint,
    source: &impl Object,
) -> Option<Timestamp> {
    let seconds = device
        .tolerations
        .iter()
        .flatten()
        .filter(|it| devices::tolerates(it, taint))
        .map(|toleration| toleration.toleration_seconds);
    // `None` is the least, so a toleration without a limit wins.
    let tolerated_s = seconds.min().unwrap_or(Some(0))?;

    let added = taint.time_added.as_ref().map(|time| time.0);
    Some(object::seconds_after(
        added.or(source.created_at())?,
        tolerated_s,
    ))
}
