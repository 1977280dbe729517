mod evictions;
mod kubelets;
mod pace;
mod replicas;
mod silence;

use std::time::Duration;

use k8s_openapi::api::core::v1::{Taint, Toleration};
use kontiki_informers::action::Action;
use kontiki_informers::resource::Key;
use kontiki_rules::taints::tolerates;
use serde_json::{Value, json};

use super::*;
use crate::ControllersConfig;
use crate::cluster::fixture::{at, stamp};
use crate::controller::Controller;
use crate::plan::{Attempt, Plan};

fn config() -> ControllersConfig {
    let (node_grace, force_remove_after) = (Duration::from_secs(4), Some(Duration::from_secs(5)));
    ControllersConfig {
        node_grace,
        force_remove_after,
        ..Default::default()
    }
}

/// A cluster whose controllers have started at second 0.
#[derive(Clone)]
struct Timeline {
    cluster: Cluster,
    second: i64,
    version: u64,
}

impl Timeline {
    fn new(objects: impl IntoIterator<Item = Value>) -> Self {
        Self {
            cluster: Cluster::new(&config()).with(objects),
            second: 0,
            version: 1,
        }
    }

    /// Ready nodes with these names.
    fn of(nodes: &[&str]) -> Self {
        Self::new(
            nodes
                .iter()
                .flat_map(|name| [node(name, "True", Value::Null), lease(name, 0)]),
        )
    }

    /// At second 5, `failed` has been silent since second 1 and is tainted, while `alive` reports.
    fn with_failed_node(objects: impl IntoIterator<Item = Value>) -> Self {
        let mut timeline = Self::of(&["alive", "failed"]);
        timeline
            .until(1, &["alive", "failed"])
            .until(5, &["alive"])
            .put(node("failed", "Unknown", unreachable(5)));
        for object in objects {
            timeline.put(object);
        }
        timeline
    }

    fn put(&mut self, mut object: Value) -> &mut Self {
        self.version += 1;
        object["metadata"]["resourceVersion"] = self.version.to_string().into();
        self.cluster.put(object, at(self.second));
        self
    }

    /// Lets time pass, while these nodes renew their leases every second.
    fn until(&mut self, end: i64, reporting: &[&str]) -> &mut Self {
        while self.second < end {
            self.second += 1;
            self.cluster.idle_until(at(self.second));
            for name in reporting {
                self.put(lease(name, self.second));
            }
        }
        self
    }

    fn plan(&self, controller: &dyn Controller, key: &Key) -> Plan {
        controller.reconcile(&self.cluster, key, &Attempt::default(), at(self.second))
    }

    fn health(&self, node: &str) -> Vec<String> {
        summary(&self.plan(&NodeHealth, &Key::cluster(node)))
    }

    /// What happens to the pod `p`.
    fn eviction(&self) -> Vec<String> {
        summary(&self.plan(&Evictions::new(&config()), &Key::new("a", "p")))
    }

    /// The first of the next 400 seconds at which `p` is deleted, if `alive` keeps reporting.
    fn deleted_at(mut self) -> Option<i64> {
        let is_deleted = |timeline: &Self| {
            timeline
                .eviction()
                .iter()
                .any(|line| line.starts_with("delete"))
        };
        (self.second..self.second + 400).find(|second| is_deleted(self.until(*second, &["alive"])))
    }
}

fn node(name: &str, ready: &str, taints: Value) -> Value {
    let ready = json!({"type": "Ready", "status": ready, "reason": "KubeletReady", "lastHeartbeatTime": stamp(0)});
    json!({
        "kind": "Node",
        "metadata": {"name": name, "labels": {"host": name}},
        "spec": {"taints": taints},
        "status": {"conditions": [ready], "allocatable": {"cpu": "2", "pods": "110"}},
    })
}

/// An agent's, which fences nothing.
fn lease(name: &str, renewed: i64) -> Value {
    let annotations = json!({kontiki_rules::annotations::ENDS_PODS: "none"});
    json!({
        "kind": "Lease",
        "metadata": {"name": name, "namespace": "kube-node-lease", "uid": format!("lease-{name}"), "annotations": annotations},
        "spec": {"renewTime": stamp(renewed).replace('Z', ".000000Z"), "leaseDurationSeconds": 20},
    })
}

fn unreachable(seconds: i64) -> Value {
    json!([
        {"key": UNREACHABLE, "effect": "NoSchedule", "timeAdded": stamp(seconds)},
        {"key": UNREACHABLE, "effect": "NoExecute", "timeAdded": stamp(seconds)},
    ])
}

/// The pod `p` on the node `failed`, with a merge patch.
fn pod(change: Value) -> Value {
    let toleration = |key: &str| json!({"key": key, "operator": "Exists", "effect": "NoExecute", "tolerationSeconds": 300});
    let mut pod = json!({
        "kind": "Pod",
        "metadata": {"name": "p", "namespace": "a"},
        "spec": {"nodeName": "failed", "containers": [], "tolerations": [toleration(NOT_READY), toleration(UNREACHABLE)]},
        "status": {"phase": "Running", "conditions": [{"type": "Ready", "status": "False"}]},
    });
    json_patch::merge(&mut pod, &change);
    pod
}

fn owner(kind: &str) -> Value {
    json!([{"apiVersion": "apps/v1", "kind": kind, "name": "owner", "uid": "uid-owner", "controller": true}])
}

fn tolerating(seconds: Option<i64>) -> Value {
    json!([{"operator": "Exists", "effect": "NoExecute", "tolerationSeconds": seconds}])
}

fn summary(plan: &Plan) -> Vec<String> {
    let lines = plan.actions().map(|action| match action {
        Action::Event(event) => format!("event {}", event.reason),
        Action::Delete { grace_period_s, .. } => format!("delete {grace_period_s:?}"),
        Action::Patch {
            patch,
            subresource: Some("status"),
            ..
        } => {
            let conditions = patch["status"]["conditions"].as_array().unwrap().iter();
            let text = |c: &Value, field: &str| c[field].as_str().unwrap_or_default().to_owned();
            conditions
                .map(|c| {
                    format!(
                        "{}={}({})",
                        text(c, "type"),
                        text(c, "status"),
                        text(c, "reason")
                    )
                })
                .collect::<Vec<_>>()
                .join(" ")
        }
        Action::Patch { patch, .. } => {
            let taints = patch["spec"]["taints"].as_array().into_iter().flatten();
            let lines = taints.map(|t| {
                format!(
                    "{}:{}",
                    t["key"].as_str().unwrap().rsplit('/').next().unwrap(),
                    t["effect"].as_str().unwrap()
                )
            });
            format!("taints [{}]", lines.collect::<Vec<_>>().join(" "))
        }
        other => panic!("unexpected {other:?}"),
    });
    lines.collect()
}

#[test]
fn tolerations_match_by_key_operator_value_and_effect() {
    let taint = |effect: &str| Taint {
        key: "k".into(),
        value: Some("v".into()),
        effect: effect.into(),
        time_added: None,
    };
    let table = [
        (json!({"key": "k", "operator": "Exists"}), true),
        (json!({"operator": "Exists"}), true),
        (json!({"key": "k", "operator": "Equal", "value": "v"}), true),
        (
            json!({"key": "k", "value": "v", "effect": "NoExecute"}),
            true,
        ),
        (json!({"key": "k", "value": "w"}), false),
        (
            json!({"key": "k", "value": "v", "effect": "NoSchedule"}),
            false,
        ),
        (json!({"key": "other", "operator": "Exists"}), false),
        (json!({}), false),
    ];
    for (toleration, expected) in table {
        let parsed: Toleration = serde_json::from_value(toleration.clone()).unwrap();
        assert_eq!(
            tolerates(&parsed, &taint("NoExecute")),
            expected,
            "{toleration}"
        );
    }
}
