//! Keeps a mirror pod in the API for each manifest in a directory. The node runs them like any
//! other pod.

#![allow(clippy::disallowed_methods)]

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::Path;

use k8s_openapi::api::core::v1::{Node, Pod};
use k8s_openapi::jiff::Timestamp;
use kube::api::{DeleteParams, Preconditions};
use kube::{Api, Client, ResourceExt as _};

use super::pod_table::PodTable;
use crate::eviction::{EVICTED, is_static};
use crate::io::blocking_at;
use crate::limits::{MANIFEST_POLL_INTERVAL, STATIC_POD_RETRY};
use crate::pod::admission::REJECTED;
use crate::pod::mirror::{ManifestError, Mirror, origin};
use crate::pod::preemption::PREEMPTING;

/// The manifests by file name. An error says what is wrong with the file.
type Manifests = BTreeMap<String, Result<Mirror, ManifestError>>;

enum Action<'a> {
    Create(&'a Mirror),
    Replace(&'a Mirror, &'a Pod),
    Delete(&'a Pod),
    Report(&'a ManifestError),
}

/// Polls the directory. Never returns.
pub(crate) async fn follow(client: Client, dir: &Path, node: &str, pod_table: &PodTable) {
    // Before that, every existing mirror pod would seem to be missing.
    pod_table.wait_until_complete().await;

    let mut logged = BTreeSet::new();
    loop {
        let errors = match blocking_at(dir, read).await.flatten() {
            Ok(manifests) => sync(&client, node, &manifests, &pod_table.all()).await,
            Err(error) => BTreeSet::from([error.to_string()]),
        };

        // An error is logged when it appears, not at each poll.
        for error in errors.difference(&logged) {
            tracing::error!(dir = %dir.display(), error, "cannot apply a static pod");
        }
        logged = errors;
        tokio::time::sleep(MANIFEST_POLL_INTERVAL).await;
    }
}

/// Whether the pod mirrors a manifest in the directory. Its annotations alone prove nothing.
pub(crate) async fn has_manifest(dir: &Path, node: &str, pod: &Pod) -> bool {
    let manifests = blocking_at(dir, read).await.flatten().unwrap_or_default();
    manifests
        .values()
        .flatten()
        .any(|mirror| mirror.describes(pod, node))
}

fn read(dir: &Path) -> io::Result<Manifests> {
    let mut manifests = Manifests::new();
    for entry in std::fs::read_dir(dir)? {
        let file = entry?.file_name().to_string_lossy().into_owned();
        if !file.starts_with('.') && dir.join(&file).is_file() {
            let manifest = std::fs::read(dir.join(&file)).map_err(ManifestError::from);
            let mirror = manifest.and_then(|manifest| Mirror::parse(&file, &manifest));
            manifests.insert(file, mirror);
        }
    }
    Ok(manifests)
}

/// Returns the errors.
async fn sync(
    client: &Client,
    node: &str,
    manifests: &Manifests,
    pods: &[Pod],
) -> BTreeSet<String> {
    let mut errors = BTreeSet::new();
    for (file, action) in plan(node, manifests, pods, Timestamp::now()) {
        let result = match action {
            Action::Create(mirror) => create(client, node, mirror, "").await,
            Action::Replace(mirror, pod) => make_way(client, node, mirror, pod).await,
            Action::Delete(pod) => delete(client, pod).await,
            Action::Report(error) => {
                errors.insert(format!("{file}: {error}"));
                continue;
            }
        };
        errors.extend(result.err().map(|error| format!("{file}: {error}")));
    }
    errors
}

/// What to do, and for which file.
fn plan<'a>(
    node: &str,
    manifests: &'a Manifests,
    pods: &'a [Pod],
    now: Timestamp,
) -> Vec<(&'a String, Action<'a>)> {
    let mut actions = Vec::new();
    let mut occupied = BTreeSet::new();

    for pod in pods {
        let Some(file) = origin(pod) else { continue };
        match manifests.get(file) {
            None => actions.push((file, Action::Delete(pod))),
            // A file that cannot be parsed may be half written, so its pod stays.
            Some(Err(_)) => {}
            Some(Ok(mirror)) => {
                if !mirror.describes(pod, node) || needs_restart(pod, now) {
                    actions.push((file, Action::Replace(mirror, pod)));
                }
                // Any pod can name the file, and refuse to go. The static pod does not wait for it.
                if is_static(pod) || mirror.names(pod, node) {
                    occupied.insert(file);
                }
            }
        }
    }

    for (file, manifest) in manifests {
        match manifest {
            Err(error) => actions.push((file, Action::Report(error))),
            Ok(_) if occupied.contains(file) => {}
            Ok(mirror) => actions.push((file, Action::Create(mirror))),
        }
    }
    actions
}

/// Whether the node has stopped the pod, or rejected it a while ago.
fn needs_restart(pod: &Pod, now: Timestamp) -> bool {
    let Some(status) = &pod.status else {
        return false;
    };

    if status
        .message
        .as_ref()
        .is_some_and(|text| text.starts_with(REJECTED))
    {
        let since = status.start_time.as_ref();
        return since
            .is_none_or(|time| now.duration_since(time.0).unsigned_abs() >= STATIC_POD_RETRY);
    }
    matches!(
        status.reason.as_deref(),
        Some(EVICTED | PREEMPTING | "Terminated")
    )
}

/// Deletes the pod of a changed manifest, unless the API server finds the new one invalid.
async fn make_way(
    client: &Client,
    node: &str,
    mirror: &Mirror,
    pod: &Pod,
) -> Result<(), kube::Error> {
    match create(client, node, mirror, "&dryRun=All").await {
        // The old pod holds the name, and perhaps the quota.
        Err(kube::Error::Api(status)) if matches!(status.code, 403 | 409) => {}
        result => result?,
    }
    delete(client, pod).await
}

async fn create(
    client: &Client,
    node: &str,
    mirror: &Mirror,
    options: &str,
) -> Result<(), kube::Error> {
    let node = Api::<Node>::all(client.clone()).get(node).await?;

    let path = format!(
        "/api/v1/namespaces/{}/pods?fieldValidation=Strict{options}",
        mirror.namespace()
    );
    let request = http::Request::post(path);
    let request = request
        .header("content-type", "application/json")
        .body(mirror.on(&node).to_string().into_bytes());

    client
        .request_text(request.map_err(kube::Error::HttpError)?)
        .await
        .map(drop)
}

async fn delete(client: &Client, pod: &Pod) -> Result<(), kube::Error> {
    let options = DeleteParams::default().preconditions(Preconditions {
        uid: pod.uid(),
        resource_version: None,
    });
    let pods = Api::<Pod>::namespaced(client.clone(), &pod.namespace().unwrap_or_default());
    pods.delete(&pod.name_any(), &options).await.map(drop)
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;
    use crate::eviction::set_static;

    const MANIFEST: &str = "{metadata: {name: vip, namespace: system}, spec: {containers: []}}";
    const START: Timestamp = Timestamp::UNIX_EPOCH;

    fn mirror() -> Mirror {
        Mirror::parse("vip.yaml", MANIFEST.as_bytes()).unwrap()
    }

    fn mirror_pod() -> Pod {
        let node = from_value(json!({"metadata": {"name": "n", "uid": "1"}})).unwrap();
        from_value(mirror().on(&node)).unwrap()
    }

    fn manifests() -> Manifests {
        [("vip.yaml".to_owned(), Ok(mirror()))].into()
    }

    #[tokio::test]
    async fn a_copy_in_another_namespace_does_not_take_the_place_of_a_static_pod() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join("vip.yaml"), MANIFEST).unwrap();
        let mut pod = mirror_pod();
        assert!(has_manifest(dir.path(), "n", &pod).await);

        pod.metadata.namespace = Some("other".to_owned());
        assert!(!has_manifest(dir.path(), "n", &pod).await);

        set_static(&mut pod, false);
        assert!(matches!(
            plan("n", &manifests(), &[pod], START)[..],
            [(_, Action::Replace(..)), (_, Action::Create(_))]
        ));
    }

    #[test]
    fn a_rejected_static_pod_is_replaced_after_a_while() {
        let mut pods = [mirror_pod()];
        let later = START + STATIC_POD_RETRY;
        assert!(plan("n", &manifests(), &pods, later).is_empty());

        let status = json!({"message": REJECTED, "startTime": START.to_string()});
        pods[0].status = from_value(status).unwrap();
        assert!(plan("n", &manifests(), &pods, START).is_empty());
        assert!(matches!(
            plan("n", &manifests(), &pods, later)[..],
            [(_, Action::Replace(..))]
        ));
    }
}
