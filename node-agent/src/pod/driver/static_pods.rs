//! Keeps a mirror pod in the API for each manifest in a directory. The node runs them like any
//! other pod.

#![allow(clippy::disallowed_methods, reason = "uses the disk")]

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::Path;

use k8s_openapi::api::core::v1::{Node, Pod};
use kube::api::{DeleteParams, Preconditions};
use kube::{Api, Client, ResourceExt as _};

use super::pod_table::PodTable;
use crate::limits::MANIFEST_POLL_INTERVAL;
use crate::pod::mirror::{Mirror, origin};

/// By file name; the error says what is wrong with the file.
type Manifests = BTreeMap<String, Result<Mirror, String>>;

/// Polls the directory. Never returns.
pub(crate) async fn follow(client: Client, dir: &Path, node: &str, pod_table: &PodTable) {
    // Before that, every existing mirror pod would seem to be missing.
    pod_table.wait_until_complete().await;

    let mut logged = BTreeSet::new();
    loop {
        let errors = match read(dir) {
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

fn read(dir: &Path) -> io::Result<Manifests> {
    let mut manifests = Manifests::new();
    for entry in std::fs::read_dir(dir)? {
        let file = entry?.file_name().to_string_lossy().into_owned();
        if !file.starts_with('.') && dir.join(&file).is_file() {
            let manifest = std::fs::read(dir.join(&file)).map_err(|error| error.to_string());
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
    let existing: BTreeMap<&str, (&str, &Pod)> = pods
        .iter()
        .filter_map(|pod| origin(pod).map(|(file, hash)| (file, (hash, pod))))
        .collect();
    let files: BTreeSet<&str> = manifests
        .keys()
        .map(String::as_str)
        .chain(existing.keys().copied())
        .collect();

    let mut errors = BTreeSet::new();
    for file in files {
        let result = match (manifests.get(file), existing.get(file)) {
            // A file that cannot be parsed may be half written, so its pod stays.
            (Some(Err(error)), _) => Err(error.clone()),
            (Some(Ok(mirror)), Some((hash, pod))) if mirror.hash == *hash && !was_stopped(pod) => {
                Ok(())
            }
            (Some(Ok(mirror)), Some((_, pod))) => make_way(client, node, mirror, pod)
                .await
                .map_err(|error| error.to_string()),
            (None, Some((_, pod))) => delete(client, pod).await.map_err(|error| error.to_string()),
            (Some(Ok(mirror)), None) => create(client, node, mirror, "")
                .await
                .map_err(|error| error.to_string()),
            (None, None) => Ok(()),
        };
        errors.extend(result.err().map(|error| format!("{file}: {error}")));
    }
    errors
}

/// Whether the node has ended the pod, by an eviction or a shutdown.
fn was_stopped(pod: &Pod) -> bool {
    matches!(
        pod.status
            .as_ref()
            .and_then(|status| status.reason.as_deref()),
        Some("Evicted" | "Terminated")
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
