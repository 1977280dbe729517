//! The nodes, which treat a pod as its annotations say. `stories.py` defines them.

use kontiki_informers::resource::{Resource, Target};
use kontiki_rules::keywords::{ConditionStatus, Keyword, PodConditionType};
use kontiki_schema::typed::core_v1::{Pod, PodStatus};
use serde_json::{Value, json};

use super::api::Request;
use super::clock;
use crate::pods::Phase;

/// The exit code of a container that SIGTERM has ended.
const TERMINATED: u8 = 143;

/// What a node reports of a pod.
#[derive(Clone, Copy, PartialEq)]
enum Report {
    Ready,
    Unready,
    Exited(u8),
}

impl Report {
    fn phase(self) -> &'static str {
        match self {
            Self::Ready | Self::Unready => "Running",
            Self::Exited(0) => "Succeeded",
            Self::Exited(_) => "Failed",
        }
    }

    fn is_on(self, pod: &Value) -> bool {
        Pod::of(pod).status().phase() == self.phase() && is_ready(pod) == (self == Self::Ready)
    }
}

pub(super) fn phase(pod: &Value) -> Phase {
    Phase::parse(Pod::of(pod).status().phase())
}

pub(super) fn has_ended(pod: &Value) -> bool {
    matches!(phase(pod), Phase::Succeeded | Phase::Failed)
}

pub(super) fn is_ready(pod: &Value) -> bool {
    let mut conditions = Pod::of(pod).status().conditions().iter();
    conditions
        .any(|it| PodConditionType::Ready.is(it.type_()) && ConditionStatus::True.is(it.status()))
}

pub(super) fn is_on_node(pod: &Value) -> bool {
    !name(pod).is_empty()
}

/// Returns the name of the pod's node.
pub(super) fn name(pod: &Value) -> &str {
    Pod::of(pod).spec().node_name()
}

pub(super) fn fate(pod: &Value) -> Option<&str> {
    Pod::of(pod).metadata().annotations().get("fate")
}

/// Whether the pod ignores its deletion.
pub(super) fn hangs(pod: &Value) -> bool {
    Pod::of(pod).metadata().annotations().contains_key("hangs")
}

/// What the pod's node does next.
pub(super) fn next_request(pod: &Value) -> Option<Request> {
    let metadata = Pod::of(pod).metadata();
    let path = Target::new(Resource::POD, metadata.namespace(), metadata.name()).path();
    let must_stop = metadata.deletion_timestamp().is_some() && !hangs(pod);

    if has_ended(pod) {
        let options = json!({"gracePeriodSeconds": 0});
        return must_stop.then(|| Request::new("node", "DELETE", &path, options));
    }

    let report = match fate(pod) {
        _ if must_stop => Report::Exited(TERMINATED),
        Some("failed") => Report::Exited(1),
        Some("succeeded") => Report::Exited(0),
        Some("unready") => Report::Unready,
        _ => Report::Ready,
    };
    if !is_on_node(pod) || report.is_on(pod) {
        return None;
    }

    let patch = json!({"status": status(pod, report)});
    Some(Request::new("node", "PATCH", &(path + "/status"), patch))
}

fn status(pod: &Value, report: Report) -> Value {
    let now = format!("{:.0}", clock::now());
    let all = Pod::of(pod).status().conditions().iter();
    let others = all.filter(|it| !PodConditionType::Ready.is(it.type_()));
    let mut conditions: Vec<Value> = others.map(|it| it.json().clone()).collect();
    let readiness = ConditionStatus::from(report == Report::Ready);
    conditions.push(json!({"type": "Ready", "status": readiness, "lastTransitionTime": now}));

    let mut status = json!({"phase": report.phase(), "conditions": conditions});
    let mut edited = PodStatus::edit(&mut status);
    if let Report::Exited(code) = report {
        let state = json!({"terminated": {"exitCode": code, "finishedAt": now}});
        let container = json!({"name": "main", "state": state});
        edited.container_statuses().set_items([container]);
    }

    if phase(pod) == Phase::Pending {
        let unique: u16 = Pod::of(pod).metadata().resource_version().parse().unwrap();
        let address = format!("10.0.{}.{}", unique / 256, unique % 256);
        edited.pod_ip().set(&address);
        edited.pod_ips().set_items([json!({"ip": address})]);
    }
    status
}
