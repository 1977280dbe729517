//! Hides the values of a workload's Secrets where its Events or termination messages quote them.
//!
//! A user who may not read a Secret gets such a message as kubectl would show it.

use std::collections::{BTreeMap, BTreeSet};

use futures::{StreamExt as _, stream};
use kontiki_control::secrets::Values;
use kontiki_schema::typed;
use kube::Client;
use serde_json::Value;

use super::snapshot::Snapshot;
use super::{Cause, Finding, Name, pods};
use crate::api;

/// Only these causes quote output that may contain a Secret's value.
const QUOTING: [Cause; 4] = [Cause::Exit, Cause::Probe, Cause::Refused, Cause::NotReady];
const READS_IN_FLIGHT_MAX: usize = 16;

/// The paths of the Secrets that a pod uses, or the pods of a workload.
pub fn paths(object: &Value) -> Vec<String> {
    let namespace = typed::metadata(object).namespace();
    let pod = object.pointer("/spec/template").unwrap_or(object);
    pods::configuration(pod)
        .iter()
        .filter(|source| source.kind == "Secret")
        .map(|secret| api::object_path("v1/secrets", namespace, &secret.name))
        .collect()
}

/// What to hide in messages about an object. `secrets` are those at its [`paths`].
pub fn values<'a>(object: &Value, secrets: impl IntoIterator<Item = &'a Value>) -> Values {
    Values::distinct(
        secrets,
        format!("{} {}", object["metadata"], object["spec"]),
    )
}

pub(super) async fn hide(client: &Client, snapshot: &Snapshot, findings: &mut [Finding]) {
    let quoted = |finding: &Finding| {
        if !QUOTING.contains(&finding.cause) {
            return None;
        }

        let Name {
            kind,
            namespace,
            name,
        } = &finding.object;
        let pod = finding
            .pods
            .first()
            .and_then(|pod| snapshot.get("Pod", namespace, pod));
        pod.or(snapshot.get(kind, namespace, name))
    };

    let wanted: BTreeSet<String> = findings.iter().filter_map(quoted).flat_map(paths).collect();
    let secrets = read(client, wanted).await;

    for finding in findings {
        let Some(object) = quoted(finding) else {
            continue;
        };
        let own = paths(object)
            .into_iter()
            .filter_map(|path| secrets.get(&path));
        finding.sentence = values(object, own).hidden_in(&finding.sentence);
    }
}

/// Leaves out those that cannot be read.
async fn read(client: &Client, paths: BTreeSet<String>) -> BTreeMap<String, Value> {
    let read_one = |path: String| async move {
        let secret = api::get::<Value>(client, &path).await.ok()?;
        Some((path, secret))
    };
    let found: Vec<_> = stream::iter(paths)
        .map(read_one)
        .buffer_unordered(READS_IN_FLIGHT_MAX)
        .collect()
        .await;
    found.into_iter().flatten().collect()
}
