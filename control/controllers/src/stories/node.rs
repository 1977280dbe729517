//! The nodes, which treat a pod as its annotations say. `stories.py` defines them.

use kontiki_informers::resource::{Resource, Target};
use kontiki_schema::typed::core_v1::Pod;
use serde_json::{Value, json};

use super::api::Request;
use super::clock;

pub(super) fn has_ended(pod: &Value) -> bool {
    matches!(Pod::of(pod).status().phase(), "Succeeded" | "Failed")
}

pub(super) fn is_ready(pod: &Value) -> bool {
    let mut conditions = Pod::of(pod).status().conditions().iter();
    conditions.any(|it| it.type_() == "Ready" && it.status() == "True")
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

/// What the pod's node does next.
pub(super) fn next_request(pod: &Value) -> Option<Request> {
    let metadata = Pod::of(pod).metadata();
    let annotations = metadata.annotations();
    let path = Target::new(Resource::POD, metadata.namespace(), metadata.name()).path();
    let must_stop = metadata.deletion_timestamp().is_some() && annotations.get("hangs").is_none();

    if has_ended(pod) {
        let options = json!({"gracePeriodSeconds": 0});
        return must_stop.then(|| Request::new("node", "DELETE", &path, options));
    }

    let (phase, ready, exit_code) = match fate(pod) {
        _ if must_stop => ("Failed", false, Some(143)),
        Some("failed") => ("Failed", false, Some(1)),
        Some("succeeded") => ("Succeeded", false, Some(0)),
        fate => ("Running", fate != Some("unready"), None),
    };
    if !is_on_node(pod) || (Pod::of(pod).status().phase() == phase && is_ready(pod) == ready) {
        return None;
    }

    let patch = json!({"status": status(pod, phase, ready, exit_code)});
    Some(Request::new("node", "PATCH", &(path + "/status"), patch))
}

fn status(pod: &Value, phase: &str, ready: bool, exit_code: Option<u8>) -> Value {
    let now = format!("{:.0}", clock::now());
    let all = Pod::of(pod).status().conditions().iter();
    let others = all.filter(|it| it.type_() != "Ready");
    let mut conditions: Vec<Value> = others.map(|it| it.json().clone()).collect();
    let readiness = if ready { "True" } else { "False" };
    conditions.push(json!({"type": "Ready", "status": readiness, "lastTransitionTime": now}));

    let mut status = json!({"phase": phase, "conditions": conditions});
    if let Some(code) = exit_code {
        let state = json!({"terminated": {"exitCode": code, "finishedAt": now}});
        status["containerStatuses"] = json!([{"name": "main", "state": state}]);
    }

    if Pod::of(pod).status().phase() == "Pending" {
        let unique: u16 = Pod::of(pod).metadata().resource_version().parse().unwrap();
        let address = format!("10.0.{}.{}", unique / 256, unique % 256);
        status["podIP"] = json!(address);
        status["podIPs"] = json!([{"ip": address}]);
    }
    status
}
