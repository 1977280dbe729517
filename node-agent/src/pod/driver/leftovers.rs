//! What previous agents have left of pods. The disk may be slow, so it is used from other threads.

use std::collections::BTreeMap;
use std::sync::Arc;

use k8s_openapi::api::core::v1::Pod;

use super::context::Context;
use crate::io::blocking;
use crate::io::start_records::StartRecord;
use crate::pod::machine::{RestoredContainer, RestoredState};
use crate::spec::containers_of;

/// The uids of pods with files or NFS shares on this node.
pub(super) async fn pods(context: &Context) -> Vec<String> {
    let files = context.files.clone();
    blocking(move || Ok([files.known_pods(), files.pods_with_shares()].concat()))
        .await
        .unwrap_or_default()
}

/// The containers whose start is on record, for a pod that the runtime has forgotten.
pub(super) async fn recorded_starts(context: &Context, uid: &str) -> Vec<RestoredContainer> {
    let pod_dir = context.files.pod_dir(uid);
    let records = blocking(move || Ok(StartRecord::all(&pod_dir))).await;

    let unknown = |record: StartRecord| RestoredContainer {
        name: record.container,
        attempt: record.attempt,
        container_id: record.container_id,
        started_at: None,
        state: RestoredState::Unknown,
    };
    records.into_iter().flatten().map(unknown).collect()
}

/// The attempt of each container's newest log.
pub(super) async fn log_attempts(context: &Context, pod: &Arc<Pod>) -> BTreeMap<String, u32> {
    let (files, pod) = (context.files.clone(), pod.clone());
    let read = move || {
        let lasting = pod
            .spec
            .iter()
            .flat_map(containers_of)
            .map(|(_, container)| &container.name);
        let ephemeral = pod
            .spec
            .iter()
            .flat_map(|spec| spec.ephemeral_containers.iter().flatten());
        let names = lasting.chain(ephemeral.map(|container| &container.name));
        Ok(names
            .filter_map(|name| Some((name.clone(), files.newest_attempt(&pod, name)?)))
            .collect())
    };
    blocking(read).await.unwrap_or_default()
}

/// Removes a pod that the API no longer has.
pub(super) async fn remove(context: &Context, uid: &str) {
    tracing::info!(pod = uid, "removing an orphaned pod");
    match context.containers.remove_sandbox(uid).await {
        Ok(()) => context.devices.release(uid).await,
        Err(error) => tracing::debug!(pod = uid, %error, "cannot remove an orphan's sandbox"),
    }
    let (files, name) = (context.files.clone(), uid.to_owned());
    if let Err(error) = blocking(move || {
        files
            .remove_unknown(&name)
            .map_err(|error| error.to_string())
    })
    .await
    {
        tracing::warn!(pod = uid, error, "cannot remove all files of an orphan");
    }
    super::volumes::unmount(context, uid).await;
}
