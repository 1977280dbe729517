//! Reads what a diagnosis needs, with the user's own rights. What is forbidden is left out.

use std::collections::BTreeSet;
use std::sync::LazyLock;

use futures::future::join_all;
use http::header::ACCEPT;
use k8s_openapi::jiff::Timestamp;
use kontiki_control::history::{Change, Changes, Subject, Verb};
use kontiki_control::limits::RECORDS_CHANGES_MAX;
use kontiki_kinds::catalog;
use kontiki_schema::typed::{self, networking_v1};
use kube::Client;
use serde_json::Value;

use super::kind::Kind;
use super::snapshot::Snapshot;
use super::{Cause, Diagnosis, network, pods, secrets};
use crate::api::{self, Failure};
use crate::history;

const PAGE_SIZE: &str = "500";
/// This many of the latest deletions of other kinds are checked for a stuck finalizer.
const DELETIONS_MAX: usize = 20;
const JSON: &str = "application/json";
const METADATA: &str = "application/json;as=PartialObjectMetadataList;g=meta.k8s.io;v=v1";

struct Source {
    kind: Kind,
    collection: String,
    definition: &'static catalog::Kind,
}

static SOURCES: LazyLock<[Source; 19]> = LazyLock::new(|| {
    [
        Kind::Pod,
        Kind::Event,
        Kind::Deployment,
        Kind::ReplicaSet,
        Kind::ReplicationController,
        Kind::StatefulSet,
        Kind::DaemonSet,
        Kind::Job,
        Kind::CronJob,
        Kind::Service,
        Kind::Ingress,
        Kind::PersistentVolumeClaim,
        Kind::Namespace,
        Kind::Node,
        Kind::PersistentVolume,
        Kind::StorageClass,
        Kind::IngressClass,
        Kind::MutatingWebhookConfiguration,
        Kind::ValidatingWebhookConfiguration,
    ]
    .map(Source::of)
});
/// Only the names of Secrets are read, and only for the certificates of Ingresses.
static SECRETS: LazyLock<Source> = LazyLock::new(|| Source::of(Kind::Secret));

impl Source {
    fn of(kind: Kind) -> Self {
        // Of the two kinds named Event, that of the core group comes first.
        let definition = catalog::kinds()
            .iter()
            .find(|one| one.kind == kind.name())
            .expect("the kind is built in");
        let api_version = definition.api_version();

        Self {
            kind,
            collection: format!("{api_version}/{}", definition.resource),
            definition,
        }
    }

    /// As kubectl, this takes `NAME`, `NAME.GROUP` and `NAME.VERSION.GROUP`, and a group's prefix.
    fn is_named(&self, given: &str) -> bool {
        let definition = self.definition;
        let (name, qualifier) = given.split_once('.').unwrap_or((given, ""));

        let has_name = name == definition.resource
            || name.eq_ignore_ascii_case(self.kind.name())
            || definition.short_names.iter().any(|short| short == name);
        let versioned = format!("{}.{}", definition.version, definition.group);
        has_name && (definition.group.starts_with(qualifier) || versioned.starts_with(qualifier))
    }
}

/// The kind, its collection and whether it is namespaced, for a name as kubectl takes it. `None` if
/// a diagnosis does not read it.
pub fn kind_named(given: &str) -> Option<(&'static str, &'static str, bool)> {
    let given = given.to_lowercase();
    let source = SOURCES.iter().find(|source| source.is_named(&given))?;
    Some((
        source.kind.name(),
        &source.collection,
        source.definition.namespaced,
    ))
}

pub(super) fn collection_of(kind: &str) -> Option<&'static str> {
    SOURCES
        .iter()
        .find(|source| source.kind.name() == kind)
        .map(|source| source.collection.as_str())
}

/// An empty `namespace` is the whole cluster.
pub async fn diagnose(client: &Client, namespace: &str) -> Result<Diagnosis, Failure> {
    let mut snapshot = Snapshot::default();
    read(client, SOURCES.iter(), namespace, &mut snapshot).await?;
    snapshot.changes = changes(client, namespace).await?;
    snapshot.deleting = deleting(client, &snapshot.changes).await;

    let has_tls = |ingress: &Value| !networking_v1::Ingress::of(ingress).spec().tls().is_empty();
    if snapshot.all(Kind::Ingress).any(has_tls) {
        read(client, [&*SECRETS].into_iter(), namespace, &mut snapshot).await?;
    }

    snapshot.now = Timestamp::now();
    snapshot.scope = BTreeSet::from([namespace.to_owned()]);
    let diagnosis = conclude(client, &snapshot).await?;
    if namespace.is_empty()
        || diagnosis
            .findings()
            .all(|finding| finding.cause != Cause::DeadWebhook)
    {
        return Ok(diagnosis);
    }

    // The cause lies where the webhook runs.
    for other in network::webhook_namespaces(&snapshot)
        .into_iter()
        .filter(|other| other != namespace)
    {
        let unread = std::mem::take(&mut snapshot.unread);
        read(
            client,
            SOURCES.iter().filter(|source| source.definition.namespaced),
            &other,
            &mut snapshot,
        )
        .await?;
        // Add it to the scope only if all its kinds were readable. Otherwise forbidden objects
        // would look missing.
        if std::mem::replace(&mut snapshot.unread, unread).is_empty() {
            snapshot.scope.insert(other);
        }
    }

    let mut diagnosis = conclude(client, &snapshot).await?;
    for finding in &mut diagnosis.findings {
        finding.is_quiet |= !["", namespace].contains(&&*finding.object.namespace);
    }
    Ok(diagnosis)
}

async fn conclude(client: &Client, snapshot: &Snapshot) -> Result<Diagnosis, Failure> {
    let mut diagnosis = Diagnosis::of(snapshot);
    secrets::hide(client, snapshot, &mut diagnosis.findings).await?;
    Ok(diagnosis)
}

async fn read(
    client: &Client,
    sources: impl Iterator<Item = &'static Source>,
    namespace: &str,
    snapshot: &mut Snapshot,
) -> Result<(), Failure> {
    let lists = sources.map(async |source| (source, list(client, source, namespace).await));
    for (source, listed) in join_all(lists.collect::<Vec<_>>()).await {
        match listed {
            Ok(objects) => snapshot.add(source.kind, objects),
            Err(Failure {
                code: Some(403), ..
            }) => snapshot.unread.push(&source.definition.resource),
            Err(Failure {
                code: Some(404), ..
            }) => {}
            Err(failure) => return Err(failure),
        }
    }
    Ok(())
}

async fn list(client: &Client, source: &Source, namespace: &str) -> Result<Vec<Value>, Failure> {
    let path = api::collection_path(
        &source.collection,
        if source.definition.namespaced {
            namespace
        } else {
            ""
        },
    );
    let selector = if source.kind == Kind::Event {
        "type=Warning"
    } else {
        ""
    };
    let accept = if source.kind == Kind::Secret {
        METADATA
    } else {
        JSON
    };

    let mut objects = Vec::new();
    let mut token = String::new();
    loop {
        let query = [
            ("fieldSelector", selector),
            ("limit", PAGE_SIZE),
            ("continue", &token),
        ];
        let request = http::Request::get(api::with_query(&path, &query)).header(ACCEPT, accept);
        let mut page: Value = api::send(client, request, Vec::new()).await?;

        let items = page["items"]
            .as_array_mut()
            .map(std::mem::take)
            .unwrap_or_default();
        objects.extend(items.into_iter().map(|object| slimmed(source.kind, object)));
        match page["metadata"]["continue"].as_str() {
            None | Some("") => return Ok(objects),
            Some(next) => next.clone_into(&mut token),
        }
    }
}

/// A large cluster's objects would take gigabytes.
fn slimmed(kind: Kind, mut object: Value) -> Value {
    if let Some(metadata) = object["metadata"].as_object_mut() {
        metadata.retain(|field, _| !matches!(field.as_str(), "managedFields" | "annotations"));
    }
    if kind == Kind::Pod {
        pods::slimmed(object)
    } else {
        object
    }
}

/// Reads the changes, also those outside the namespace: a class or a webhook breaks things in every
/// namespace.
async fn changes(client: &Client, namespace: &str) -> Result<Vec<Change>, Failure> {
    let mut changes = Vec::new();
    for namespace in BTreeSet::from([namespace, ""]) {
        let subject = Subject {
            namespace: namespace.to_owned(),
            ..Subject::default()
        };
        let path = history::path(&subject, "", RECORDS_CHANGES_MAX) + "&automatic=false";
        match api::get::<Changes>(client, &path).await {
            Ok(found) => changes.extend(found.changes),
            // Not a Kontiki, or no history for this user.
            Err(Failure {
                code: Some(400..500),
                ..
            }) => {}
            Err(failure) => return Err(failure),
        }
    }

    changes.sort_by_key(|change| change.version);
    changes.dedup_by_key(|change| change.version);
    Ok(changes)
}

/// Listing every kind would cost too much, but the history tells what users have deleted.
async fn deleting(client: &Client, changes: &[Change]) -> Vec<(String, Value)> {
    let mut seen = BTreeSet::new();
    let candidates = changes.iter().rev().filter(|change| {
        change.write.verb == Verb::Deleting
            && collection_of(&change.write.kind).is_none()
            && seen.insert(&change.subject)
    });

    let reads = candidates
        .take(DELETIONS_MAX)
        .map(async |Change { subject, write, .. }| {
            let plural = subject.resource.split('.').next()?;
            let collection = format!("{}/{plural}", write.api_version);
            let path = api::object_path(&collection, &subject.namespace, &subject.name);
            let object: Value = api::get(client, &path).await.ok()?;
            typed::metadata(&object)
                .deletion_timestamp()
                .is_some()
                .then_some((collection, object))
        });
    join_all(reads.collect::<Vec<_>>())
        .await
        .into_iter()
        .flatten()
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_kind_of_another_group_is_not_taken_for_a_built_in_one() {
        for (given, collection) in [
            ("Event", Some("v1/events")),
            ("deploy.v1.apps", Some("apps/v1/deployments")),
            (
                "ingresses.networking",
                Some("networking.k8s.io/v1/ingresses"),
            ),
            ("services.serving.knative.dev", None),
            ("", None),
        ] {
            assert_eq!(
                kind_named(given).map(|found| found.1),
                collection,
                "{given}"
            );
        }
    }
}
