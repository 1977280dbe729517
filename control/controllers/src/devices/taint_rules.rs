//! The condition `EvictionInProgress` of a DeviceTaintRule, in upstream's words.
//!
//! With the effect `NoExecute` it follows the evictions. With `None` it is a dry run, which is
//! made once for each generation of the rule.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::api::resource::v1::DeviceTaintRule;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use k8s_openapi::jiff::Timestamp;
use kontiki_informers::object::{self, Object};
use kontiki_informers::resource::{Key, Resource};
use kontiki_rules::devices;
use kontiki_rules::keywords::{ConditionStatus, Keyword};
use parking_lot::Mutex;
use serde_json::json;

use super::eviction::{is_evicting, is_marked, rule_deadline};
use crate::cluster::devices::{NO_EXECUTE, allocated, bound_pods, claims_in_use};
use crate::cluster::{Changed, Cluster};
use crate::controller::Controller;
use crate::plan::{Attempt, Plan};
use crate::{limits, pods};

const IN_PROGRESS: &str = "EvictionInProgress";

/// The reason of the condition [`IN_PROGRESS`].
#[derive(Clone, Copy, PartialEq)]
enum Reason {
    NotStarted,
    PodsPendingEviction,
    Completed,
    NoEffect,
    OtherEffect,
}

impl Reason {
    fn name(self) -> &'static str {
        match self {
            Self::NotStarted => "NotStarted",
            Self::PodsPendingEviction => "PodsPendingEviction",
            Self::Completed => "Completed",
            Self::NoEffect => "NoEffect",
            Self::OtherEffect => "OtherEffect",
        }
    }
}

/// The keys of this controller are rules.
#[derive(Debug, Default)]
pub(crate) struct TaintRules {
    /// The progress of evictions, by the rule's uid. An evicted pod leaves no trace, so `affected`
    /// counts it as it goes.
    progress: Mutex<HashMap<String, Progress>>,
}

#[derive(Debug, Default)]
struct Progress {
    evicted: usize,
    /// A count of the pending pods reads all claims.
    next_count: Timestamp,
}

impl Controller for TaintRules {
    fn name(&self) -> &'static str {
        super::EVICTION_CONTROLLER
    }

    fn affected(&self, cluster: &Cluster, changed: &Changed, keys: &mut Vec<Key>) {
        let evicting = || {
            cluster
                .device_taint_rules
                .iter()
                .filter(|rule| is_evicting(rule))
        };
        match changed {
            Changed::DeviceTaintRule(change) if change.new.is_none() => {
                self.progress.lock().remove(change.object().uid());
            }
            Changed::DeviceTaintRule(change) => keys.push(change.object().key()),
            Changed::ResourceClaim(change) => {
                let versions = change.old.iter().chain(&change.new);
                for claim in versions.filter(|claim| !allocated(claim).is_empty()) {
                    let rules = evicting().filter(|rule| rule_deadline(rule, claim).is_some());
                    keys.extend(rules.map(|rule| rule.key()));
                }
            }
            Changed::Pod(change) if devices::claim_names(change.object()).next().is_some() => {
                let pod = change.object();
                let [was_there, is_there] = [&change.old, &change.new]
                    .map(|pod| pod.as_ref().is_some_and(|pod| !pod.is_terminating()));
                for rule in evicting().filter(|rule| concerns(cluster, rule, pod)) {
                    keys.push(rule.key());
                    if was_there && !is_there && is_marked(pod) {
                        let mut progress = self.progress.lock();
                        progress.entry(rule.uid().to_owned()).or_default().evicted += 1;
                    }
                }
            }
            _ => {}
        }
    }

    fn reconcile(&self, cluster: &Cluster, key: &Key, _attempt: &Attempt, now: Timestamp) -> Plan {
        let mut plan = Plan::nothing();
        let Some(rule) = cluster.device_taint_rules.get(key) else {
            return plan;
        };
        let conditions = rule
            .status
            .iter()
            .flat_map(|it| it.conditions.iter().flatten());
        let generation = rule.metadata.generation;
        let current = conditions
            .clone()
            .find(|it| it.type_ == IN_PROGRESS && it.observed_generation == generation);

        let mut progress = self.progress.lock();
        let progress = progress.entry(rule.uid().to_owned()).or_default();
        if current.is_some() && !is_evicting(rule) {
            return plan;
        }
        if current.is_some() && now < progress.next_count {
            plan.wake(progress.next_count);
            return plan;
        }
        progress.next_count = now + limits::TAINT_RULE_INTERVAL;

        let (reason, message) = describe(cluster, rule, progress.evicted);
        // A new leader has evicted nothing, and keeps what the last one has completed.
        let is_settled =
            |it: &Condition| reason == Reason::NotStarted && ConditionStatus::False.is(&it.status);
        if current.is_some_and(|it| it.message == message || is_settled(it)) {
            return plan;
        }

        let wanted = Condition {
            type_: IN_PROGRESS.to_owned(),
            status: ConditionStatus::from(reason == Reason::PodsPendingEviction)
                .name()
                .to_owned(),
            reason: reason.name().to_owned(),
            message,
            observed_generation: generation,
            last_transition_time: object::time(now),
        };
        let all: Vec<_> = conditions
            .filter(|it| it.type_ != IN_PROGRESS)
            .chain([&wanted])
            .collect();
        plan.patch_status(
            &Resource::DEVICE_TAINT_RULE,
            &**rule,
            json!({"conditions": all}),
        );
        plan
    }
}

fn concerns(cluster: &Cluster, rule: &DeviceTaintRule, pod: &Pod) -> bool {
    claims_in_use(cluster, pod).any(|claim| rule_deadline(rule, claim).is_some())
}

/// The condition's reason and message.
fn describe(cluster: &Cluster, rule: &DeviceTaintRule, evicted: usize) -> (Reason, String) {
    let (reason, mut message) = match rule.spec.taint.effect.as_str() {
        NO_EXECUTE => match pending(cluster, rule) {
            (0, _) if evicted == 0 => (Reason::NotStarted, String::new()),
            (0, _) => (Reason::Completed, String::new()),
            (pods, namespaces) => {
                let pods = counted(pods, "pod needs", "pods need");
                (
                    Reason::PodsPendingEviction,
                    format!("{pods} to be evicted in {namespaces}."),
                )
            }
        },
        "None" => (Reason::NoEffect, dry_run(cluster, rule)),
        _ => (
            Reason::OtherEffect,
            "Eviction only happens for the NoExecute effect.".to_owned(),
        ),
    };

    if evicted > 0 {
        let pods = counted(evicted, "pod", "pods");
        message += &format!(" {pods} evicted since starting the controller.");
    }
    (reason, message.trim_start().to_owned())
}

fn dry_run(cluster: &Cluster, rule: &DeviceTaintRule) -> String {
    let in_claims = cluster
        .resource_claims
        .iter()
        .flat_map(|claim| allocated(claim))
        .filter(|it| devices::rule_selects(rule, &it.driver, &it.pool, &it.device));
    let (pods, namespaces) = pending(cluster, rule);

    format!(
        "{} selected. {} selected. {} would be evicted in {namespaces} if the effect was \
         NoExecute. This information will not be updated again. Recreate the DeviceTaintRule to \
         trigger an update.",
        counted(
            published(cluster, rule),
            "published device",
            "published devices"
        ),
        counted(in_claims.count(), "allocated device", "allocated devices"),
        counted(pods, "pod", "pods"),
    )
}

/// How many devices the rule selects in the latest generation of each pool.
fn published(cluster: &Cluster, rule: &DeviceTaintRule) -> usize {
    let mut pools: HashMap<_, BTreeMap<i64, usize>> = HashMap::new();
    for spec in cluster.resource_slices.iter().map(|slice| &slice.spec) {
        let selected = spec
            .devices
            .iter()
            .flatten()
            .filter(|it| devices::rule_selects(rule, &spec.driver, &spec.pool.name, &it.name));
        let generations = pools.entry((&spec.driver, &spec.pool.name)).or_default();
        *generations.entry(spec.pool.generation).or_default() += selected.count();
    }
    pools
        .values()
        .filter_map(|it| it.values().next_back())
        .sum()
}

/// How many pods the rule has yet to evict, and in words in how many namespaces.
fn pending(cluster: &Cluster, rule: &DeviceTaintRule) -> (usize, String) {
    let mut uids = BTreeSet::new();
    let mut namespaces = BTreeSet::new();
    for claim in cluster
        .resource_claims
        .iter()
        .filter(|claim| rule_deadline(rule, claim).is_some())
    {
        for pod in bound_pods(cluster, claim) {
            if pods::is_active(pod) && devices::is_reserved_for(claim, pod) {
                uids.insert(pod.uid());
                namespaces.insert(pod.namespace());
            }
        }
    }

    let namespaces = counted(namespaces.len(), "namespace", "different namespaces");
    (uids.len(), namespaces)
}

fn counted(count: usize, one: &str, many: &str) -> String {
    format!("{count} {}", if count == 1 { one } else { many })
}
