//! Hides the values of a workload's Secrets where its Events or termination messages quote them.
//!
//! A user who may not read a Secret gets such a message as kubectl would show it.

use std::collections::{BTreeMap, BTreeSet};

use futures::{StreamExt as _, TryStreamExt as _, stream};
use kontiki_control::secrets::Values;
use kontiki_rules::keywords::{Keyword, KindName};
use kontiki_schema::typed;
use kube::Client;
use serde_json::Value;

use super::kind::Kind;
use super::snapshot::Snapshot;
use super::{Cause, Finding, Name, pods};
use crate::api::{self, Failure};

/// Only these causes quote output that may contain a Secret's value.
const QUOTING: [Cause; 4] = [Cause::Exit, Cause::Probe, Cause::Refused, Cause::NotReady];
const READS_IN_FLIGHT_MAX: usize = 16;

/// The paths of the Secrets that a pod uses, or the pods of a workload.
pub fn paths(object: &Value) -> Vec<String> {
    let namespace = typed::metadata(object).namespace();
    let pod = object.pointer("/spec/template").unwrap_or(object);
    pods::configuration(pod)
        .iter()
        .filter(|source| KindName::Secret.is(&source.kind))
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

pub(super) async fn hide(
    client: &Client,
    snapshot: &Snapshot,
    findings: &mut [Finding],
) -> Result<(), Failure> {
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
            .and_then(|pod| snapshot.get(Kind::Pod, namespace, pod));
        pod.or_else(|| snapshot.get(Kind::named(kind)?, namespace, name))
    };

    let wanted: BTreeSet<String> = findings.iter().filter_map(quoted).flat_map(paths).collect();
    let secrets = read(client, wanted).await?;

    for finding in findings {
        let Some(object) = quoted(finding) else {
            continue;
        };
        let own = paths(object)
            .into_iter()
            .filter_map(|path| secrets.get(&path));
        finding.sentence = values(object, own).hidden_in(&finding.sentence);
    }
    Ok(())
}

async fn read(
    client: &Client,
    paths: BTreeSet<String>,
) -> Result<BTreeMap<String, Value>, Failure> {
    let read_one =
        |path: String| async move { get(client, &path).await.map(|secret| (path, secret)) };
    stream::iter(paths)
        .map(read_one)
        .buffer_unordered(READS_IN_FLIGHT_MAX)
        .try_collect()
        .await
}

/// `null` if the Secret is missing or forbidden. Other failures must not unmask its values.
pub async fn get(client: &Client, path: &str) -> Result<Value, Failure> {
    match api::get(client, path).await {
        Err(failure) if !failure.is_passing() => Ok(Value::Null),
        read => read,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn an_outage_is_not_taken_for_a_refusal() {
        for (code, expected) in [(403, Ok(Value::Null)), (500, Err(Some(500)))] {
            let server = tower::service_fn(move |_| {
                std::future::ready(
                    http::Response::builder()
                        .status(code)
                        .body(kube::client::Body::empty()),
                )
            });

            let read = get(&Client::new(server, "a"), "/secret").await;
            assert_eq!(read.map_err(|failure| failure.code), expected);
        }
    }
}
