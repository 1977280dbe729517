//! Explains, node by node, where a pod can run and what keeps it from the other nodes.

use std::fmt;

use k8s_openapi::api::core::v1::{Node, Pod, Taint};
use kontiki_informers::object::Object;
use kontiki_informers::pods;
use kontiki_rules::devices;
use kontiki_rules::quantity::{Format, Quantity};
use kontiki_rules::text::escaped;

use super::filter::{PodInfo, untolerated};
use super::incoming::Incoming;
use super::profile::scheduler_name;
use super::score::scores;
use super::view::{Candidate, ClusterView};
use super::{NAME, filter, limits};
use crate::refusal::Refusal;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Explanation {
    /// What there is to say about the pod itself.
    pub summary: String,
    /// The best nodes first, then those that cannot run the pod.
    pub nodes: Vec<(String, Verdict)>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// Among the possible nodes, that with the highest score is chosen.
    Possible {
        score: i64,
    },
    Refused {
        reasons: Vec<String>,
    },
}

impl fmt::Display for Explanation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let width = self
            .nodes
            .iter()
            .map(|(name, _)| name.len())
            .max()
            .unwrap_or(0);
        f.write_str(&self.summary)?;

        for (name, verdict) in &self.nodes {
            write!(f, "\n  {name:width$}  ")?;
            match verdict {
                Verdict::Possible { score } => {
                    write!(f, "can run the pod, with a score of {score}")?
                }
                Verdict::Refused { reasons } => f.write_str(&escaped(&reasons.join("; ")))?,
            }
        }
        Ok(())
    }
}

/// Decides again where the pod could run, as if it had no node yet.
pub fn explain(view: &mut ClusterView, pod: &Pod) -> Explanation {
    // A running pod must not compete with itself.
    view.displace(&pod.key());
    let view = &*view;
    let mut summary = escaped(&summary(pod)).into_owned();

    let mut pod = Pod::clone(pod);
    if let Some(spec) = &mut pod.spec {
        spec.node_name = None;
    }
    let mut incoming = match Incoming::of(&pod, view) {
        Ok(incoming) => incoming,
        Err(why) => {
            summary += &format!("\nNo node can run it: {}.", escaped(&why.to_string()));
            return Explanation {
                summary,
                nodes: Vec::new(),
            };
        }
    };

    if let Some(demand) = &incoming.devices {
        demand.reserve.set(limits::LONG_SEARCH_STEPS);
    } else if devices::entries(&pod).next().is_some() && !view.devices.is_listed() {
        summary += "\nIts ResourceClaims are left out: you may not list all claims and devices.";
    }

    let mut candidates = Vec::new();
    let mut refused = Vec::new();
    for found in view.nodes() {
        match incoming.refusal(found) {
            None => candidates.push(found),
            Some(refusal) => {
                let reasons = reasons(&incoming, found, refusal);
                refused.push((found.view.name.clone(), Verdict::Refused { reasons }));
            }
        }
    }

    if let Some(error) = incoming.device_error() {
        summary += &format!(
            "\nNo node is used until this is fixed: {}.",
            escaped(&error)
        );
    }

    let scores = scores(&incoming, &candidates);
    let mut possible: Vec<(&str, i64)> = candidates
        .iter()
        .zip(scores)
        .map(|(found, score)| (found.view.name.as_str(), score))
        .collect();
    possible.sort_by_key(|(_, score)| -score);
    let possible = possible
        .into_iter()
        .map(|(name, score)| (name.to_owned(), Verdict::Possible { score }));

    Explanation {
        summary,
        nodes: possible.chain(refused).collect(),
    }
}

fn summary(pod: &Pod) -> String {
    let key = pod.key();
    let Some(spec) = &pod.spec else {
        return format!("{key} has no spec.");
    };

    let gates: Vec<&str> = spec
        .scheduling_gates
        .iter()
        .flatten()
        .map(|gate| gate.name.as_str())
        .collect();
    let scheduler = scheduler_name(pod);

    if let Some(node) = pods::node_name(pod) {
        return format!(
            "{key} {} on {node}.",
            if pods::is_finished(pod) { "ran" } else { "is" }
        );
    }
    if !gates.is_empty() {
        return format!(
            "{key} waits until its scheduling gates are removed: {}.",
            gates.join(", ")
        );
    }
    if scheduler != NAME {
        return format!(
            "{key} waits for the scheduler {scheduler}, which its spec.schedulerName requests."
        );
    }
    format!("{key} has no node yet.")
}

/// The scheduler's reasons, with what the node lacks.
fn reasons(incoming: &Incoming<'_>, found: Candidate<'_>, refusal: Refusal) -> Vec<String> {
    let info = &incoming.info;
    let details = details(info, found);
    if !details.is_empty() && filter::refusal(info, found).is_some() {
        return details;
    }
    if let Some(demand) = &incoming.devices
        && let Some(why) = demand.explanation(found.node, &found.view.allocatable)
    {
        return vec![why];
    }

    let plain = |reason: &str| reason.strip_prefix("node(s) ").unwrap_or(reason).to_owned();
    refusal.reasons.iter().map(|reason| plain(reason)).collect()
}

/// All that is wrong with the node itself. The scheduler stops at the first of these reasons.
fn details(info: &PodInfo<'_>, found: Candidate<'_>) -> Vec<String> {
    let mut details = Vec::new();
    if found.node.spec.as_ref().and_then(|spec| spec.unschedulable) == Some(true) {
        details.push("is cordoned".to_owned());
    }

    let taints = untolerated(info.pod, found.node, &["NoSchedule", "NoExecute"]);
    // That taint only repeats that the node is cordoned.
    let others = taints.filter(|taint| taint.key != "node.kubernetes.io/unschedulable");
    details.extend(others.map(|taint| {
        format!(
            "has the taint {}, which the pod does not tolerate",
            format_taint(taint)
        )
    }));
    details.extend(missing_labels(info.pod, found.node));

    for (resource, amount) in info.needs(found.view) {
        let has = found.view.allocatable.get(resource);
        let free = has - found.view.requested.get(resource);
        if amount > free {
            let [amount, free, has] =
                [amount, free.max(0), has].map(|amount| format_amount(resource, amount));
            details.push(format!(
                "has {free} of {has} {resource} left, but the pod requests {amount}"
            ));
        }
    }
    details
}

fn missing_labels(pod: &Pod, node: &Node) -> Vec<String> {
    let wanted = pod
        .spec
        .iter()
        .flat_map(|spec| spec.node_selector.iter().flatten());
    let missing = wanted.filter(|(key, value)| node.label(key) != Some(value));
    missing
        .map(|(key, value)| format!("lacks the label {key}={value}"))
        .collect()
}

fn format_taint(taint: &Taint) -> String {
    match taint.value.as_deref().filter(|value| !value.is_empty()) {
        Some(value) => format!("{}={value}:{}", taint.key, taint.effect),
        None => format!("{}:{}", taint.key, taint.effect),
    }
}

/// An amount as people write it: `500m` for CPU, `1536Mi` for memory.
fn format_amount(resource: &str, amount: i64) -> String {
    const MEBIBYTE: i64 = 1 << 20;
    let (nanos, format) = match resource {
        "cpu" => (i128::from(amount) * 1_000_000, Format::DecimalSi),
        _ if amount >= MEBIBYTE => (
            i128::from(amount - amount % MEBIBYTE) * 1_000_000_000,
            Format::BinarySi,
        ),
        _ => (i128::from(amount) * 1_000_000_000, Format::DecimalSi),
    };
    Quantity { nanos, format }.to_string()
}

#[cfg(test)]
mod tests {
    use expect_test::expect;

    use crate::decide::script::check;

    #[test]
    fn every_node_has_its_reasons() {
        check(
            "
            node free cpu=8 disk=ssd
            node full cpu=4 disk=ssd
            node small cpu=1
            node tainted taint=gpu disk=ssd
            node used cpu=6 disk=ssd
            pod old on=full cpu=2500m
            pod other app=db on=used cpu=2
            why new cpu=2 select=disk:ssd; apart app=db per host
            pod new cpu=2 select=disk:ssd
            why new cpu=2 on=free
            ",
            expect![[r#"
                default/new has no node yet.
                  free     can run the pod, with a score of 454
                  full     has 1500m of 4 cpu left, but the pod requests 2
                  small    lacks the label disk=ssd; has 1 of 1 cpu left, but the pod requests 2
                  tainted  has the taint gpu:NoSchedule, which the pod does not tolerate
                  used     didn't match pod anti-affinity rules
                new: free
                default/new is on free.
                  free     can run the pod, with a score of 454
                  used     can run the pod, with a score of 430
                  full     has 1500m of 4 cpu left, but the pod requests 2
                  small    has 1 of 1 cpu left, but the pod requests 2
                  tainted  has the taint gpu:NoSchedule, which the pod does not tolerate
            "#]],
        );
    }

    #[test]
    fn text_from_the_pod_is_escaped() {
        let spec = serde_json::json!({"containers": [], "schedulerName": "a\x1b[2J\nb"});
        let pod =
            serde_json::from_value(serde_json::json!({"metadata": {"name": "p"}, "spec": spec}))
                .unwrap();
        let text = super::explain(&mut super::ClusterView::default(), &pod).to_string();
        assert!(
            text.contains(r"the scheduler a\u001b[2J\nb, which"),
            "{text}"
        );
    }
}
