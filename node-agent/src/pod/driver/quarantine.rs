//! Looks after a pod whose worker has panicked, with as little of its code as possible.
//!
//! A bug in the agent is no reason to stop a pod, so its containers keep running, without probes or
//! restarts. When one of them ends, or the pod is evicted, the pod fails, so that its controller
//! replaces it. It can always be deleted.

use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt as _;
use serde_json::json;
use tokio::sync::mpsc;

use super::context::Context;
use super::sandbox;
use super::worker::Message;
use crate::client::api_backoff::retry;
use crate::client::pod_api::ApiFailure;
use crate::client::recorder::Note;
use crate::io::blocking;
use crate::limits::{EVICTION_GRACE_S, ORPHAN_GRACE_S};
use crate::spec::containers_of;
use crate::supervision::{Panic, contain_async};

pub(super) fn report(context: &Context, pod: &Pod, panic: &Panic) {
    tracing::error!(pod = pod.uid(), %panic, "contained a panic");
    context.api.record(
        pod,
        Note {
            is_warning: true,
            reason: Panic::REASON,
            message: panic.to_string(),
            field_path: None,
        },
    );
}

/// Runs until the pod is removed from node and API, or the inbox closes.
pub(super) async fn run(
    context: &Context,
    mut pod: Arc<Pod>,
    mut inbox: mpsc::Receiver<Message>,
    panic: &Panic,
) {
    report(context, &pod, panic);

    // In the background, because a full inbox would block all other pods.
    let mut failing = futures::stream::FuturesUnordered::new();
    let mut has_failed = false;
    let mut is_gone = false;
    while !is_gone && pod.metadata.deletion_timestamp.is_none() {
        let message = tokio::select! {
            message = inbox.recv() => message,
            Some(_) = futures::StreamExt::next(&mut failing) => continue,
        };
        match message {
            None => return,
            Some(Message::Gone) => is_gone = true,
            Some(Message::Pod(new)) => pod = new,
            // Without probes, nothing shows that the pod is ready again.
            Some(Message::ResizeDeferred(_) | Message::StatusOverwritten) => {}
            Some(Message::ClockStepped) => {}
            Some(
                Message::Exited { .. }
                | Message::SandboxLost
                | Message::Evicted { .. }
                | Message::Preempted,
            ) => {
                if !std::mem::replace(&mut has_failed, true) {
                    failing.push(contain_async(fail(context, pod.clone(), panic)));
                }
            }
        }
    }

    // Closes the inbox, so that nobody waits to send while the pod is torn down.
    drop((inbox, failing));
    if let Err(panic) = contain_async(tear_down(context, &pod)).await {
        report(context, &pod, &panic);
    }
    context.pod_table.remove(&pod);
    // If the API has the pod now, a restore has brought it back.
    if is_gone {
        return;
    }

    let namespace = pod.namespace().unwrap_or_default();
    let name = pod.name_any();
    let uid = pod.uid().unwrap_or_default();
    retry("delete the pod", || {
        context.api.delete(&namespace, &name, &uid)
    })
    .await;
}

async fn fail(context: &Context, pod: Arc<Pod>, panic: &Panic) {
    stop(context, &pod, EVICTION_GRACE_S).await;

    let namespace = pod.namespace().unwrap_or_default();
    let name = pod.name_any();
    let uid = pod.uid().unwrap_or_default();
    let conditions = [json!({"type": "Ready", "status": "False"})];
    let status = json!({"phase": "Failed", "reason": Panic::REASON, "message": panic.to_string(), "conditions": conditions});

    let patch = || async {
        match context
            .api
            .patch_status(&namespace, &name, &uid, &status)
            .await
        {
            // A retry would get the same answer.
            Err(ApiFailure::Gone(_) | ApiFailure::Refused(_)) => Ok(()),
            other => other,
        }
    };
    retry("report the pod as failed", patch).await;
}

async fn tear_down(context: &Context, pod: &Pod) {
    stop(
        context,
        pod,
        pod.metadata
            .deletion_grace_period_seconds
            .unwrap_or(ORPHAN_GRACE_S),
    )
    .await;

    let uid = pod.uid().unwrap_or_default();
    let files = context.files.clone();
    super::volumes::unmount(context, &uid).await;
    if let Err(error) = blocking(move || {
        files
            .remove_unknown(&uid)
            .map_err(|error| error.to_string())
    })
    .await
    {
        tracing::warn!(pod = pod.uid(), error, "cannot remove all files of the pod");
    }
}

async fn stop(context: &Context, pod: &Pod, grace_s: i64) {
    let uid = pod.uid().unwrap_or_default();
    let grace = Duration::from_secs(grace_s.try_into().unwrap_or(0));
    let containers = pod.spec.iter().flat_map(containers_of);
    let stops: Vec<_> = containers
        .map(|(_, container)| context.containers.stop(&uid, &container.name, grace))
        .collect();
    // Fails for those that are not running. Removing the sandbox kills what is left.
    futures::future::join_all(stops).await;

    sandbox::remove(context, &uid).await;
    context.devices.release(&uid).await;
    context.devices.claims.released(&uid).await;
}
