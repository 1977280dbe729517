//! What previous agents have left of pods. The disk may be slow, so it is used from other threads.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use k8s_openapi::api::core::v1::Pod;
use tokio_util::sync::CancellationToken;

use super::context::Context;
use super::expulsion_record;
use crate::io::blocking;
use crate::io::start_records::StartRecord;
use crate::pod::machine::{Expulsion, RestoredContainer, RestoredState};
use crate::spec::{all_containers, containers_of};

/// The id of a container whose start record cannot be read.
const UNKNOWN_ID: &str = "unknown";

/// The uids of pods with files or NFS shares on this node.
pub(super) async fn pods(context: &Context) -> Vec<String> {
    let files = context.files.clone();
    blocking(move || Ok([files.known_pods(), files.pods_with_shares()].concat()))
        .await
        .unwrap_or_default()
}

/// What the disk knows of a pod's earlier containers.
#[derive(Default)]
pub(super) struct Traces {
    /// The containers whose start is on record.
    pub starts: Vec<RestoredContainer>,
    /// The attempt of each container's newest log.
    pub log_attempts: BTreeMap<String, u32>,
    pub expulsion: Option<Expulsion>,
}

pub(super) async fn traces(context: &Context, pod: &Arc<Pod>, wants_starts: bool) -> Traces {
    let files = context.files.clone();
    let pod = pod.clone();

    let read = move || {
        let uid = pod.metadata.uid.as_deref().unwrap_or_default();
        let pod_dir = files.pod_dir(uid);
        let mut traces = Traces {
            expulsion: expulsion_record::read(&files, uid),
            ..Traces::default()
        };

        for name in container_names(&pod) {
            if let Some(attempt) = files.newest_attempt(&pod, name) {
                traces.log_attempts.insert(name.clone(), attempt);
            }
            if wants_starts {
                traces.starts.extend(recorded_start(&pod_dir, &pod, name));
            }
        }
        Ok(traces)
    };
    blocking(read).await.unwrap_or_default()
}

fn container_names(pod: &Pod) -> impl Iterator<Item = &String> {
    let lasting = pod
        .spec
        .iter()
        .flat_map(containers_of)
        .map(|(_, container)| &container.name);
    let ephemeral = pod
        .spec
        .iter()
        .flat_map(|spec| spec.ephemeral_containers.iter().flatten());
    lasting.chain(ephemeral.map(|container| &container.name))
}

/// A record that cannot be read counts as a start, unless the pod's status has that already.
fn recorded_start(pod_dir: &Path, pod: &Pod, name: &str) -> Option<RestoredContainer> {
    let mut reported = pod.status.iter().flat_map(all_containers);
    let is_reported = reported.any(|status| status.name == name && status.container_id.is_some());

    let (attempt, container_id) = match StartRecord::read(pod_dir, name) {
        Ok(record) => record.map(|record| (record.attempt, record.container_id))?,
        Err(_) if is_reported => return None,
        Err(error) => {
            tracing::error!(pod = pod.metadata.name, container = name, %error, "cannot read a start record: the container may have run");
            (0, UNKNOWN_ID.to_owned())
        }
    };
    Some(RestoredContainer {
        name: name.to_owned(),
        attempt,
        container_id,
        started_at: None,
        state: RestoredState::Unknown,
    })
}

/// Removes a pod that the API no longer has. Cancels `ended` once it has no processes.
pub(super) async fn remove(context: &Context, uid: &str, ended: &CancellationToken) {
    tracing::info!(pod = uid, "removing an orphaned pod");
    // While the sandbox exists, its containers may still use their devices and volumes.
    super::sandbox::remove(context, uid).await;
    ended.cancel();
    context.devices.release(uid).await;

    let files = context.files.clone();
    let name = uid.to_owned();
    if let Err(error) = blocking(move || {
        files.remove_pod_dir_in_background(&name);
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

#[cfg(test)]
#[allow(clippy::disallowed_methods)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn an_unreadable_record_counts_as_a_start_but_replaces_no_reported_one() {
        let dir = tempfile::tempdir().unwrap();
        let state = |pod: &Pod| recorded_start(dir.path(), pod, "job").map(|start| start.state);
        assert_eq!(state(&Pod::default()), None);

        std::fs::create_dir(dir.path().join("job.started")).unwrap();
        assert_eq!(state(&Pod::default()), Some(RestoredState::Unknown));

        let status = json!({"containerStatuses": [{"name": "job", "containerID": "kontiki://a"}]});
        let reported = serde_json::from_value(json!({"status": status})).unwrap();
        assert_eq!(state(&reported), None);
    }
}
