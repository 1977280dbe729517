//! The stages of a pod's start, from the user's request to its first log line.
//!
//! The [history](kontiki_control::history) has the requests, the node's agent has the stages from
//! scheduling on, and the log has its own times. Each is by the clock of the machine that noted it.

use anyhow::Result;
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::jiff::{SignedDuration, Timestamp};
use kontiki_control::history::{Change, Changes, Subject, Verb};
use kontiki_node_agent::pod::timeline::Timeline;
use kontiki_rules::annotations::TIMELINE;
use kontiki_schema::typed;
use kube::{Client, ResourceExt as _};

use crate::api::{self, Failure, encoded};
use crate::history;

pub const FIRST_LINE: &str = "first log line";
/// An owner's change that is older than this has not caused the pod, which may replace one that
/// died.
const REACTION_MAX: SignedDuration = SignedDuration::from_secs(30);
/// A pod, its Job and the CronJob.
const OWNERS_MAX: usize = 3;
const CHANGES_READ_MAX: usize = 50;

pub type Stage = (String, Timestamp);

/// Returns a pod's stages in the order of time. The stages from the history and the log are left
/// out if the user may not read them.
pub async fn stages(client: &Client, pod: &Pod) -> Result<Vec<Stage>, Failure> {
    let Some(node) = pod.spec.as_ref().and_then(|spec| spec.node_name.as_ref()) else {
        return Err(Failure::unanswered(
            "the pod has no node yet: `kontiki why` tells the reason",
        ));
    };

    let (requests, on_node, first_line) = tokio::join!(
        requests(client, pod),
        timeline(client, pod, node),
        first_line(client, pod)
    );
    let Timeline(on_node) = on_node.map_err(|why| Failure {
        message: format!("node {node}: {}", why.message),
        ..why
    })?;

    // The scheduler notes when it learns of the pod, right after Raft has committed it.
    let explained = |(stage, time): Stage| {
        (
            if stage == "saved" {
                "saved (Raft commit)".to_owned()
            } else {
                stage
            },
            time,
        )
    };
    let mut stages: Vec<_> = requests
        .into_iter()
        .chain(on_node.into_iter().map(explained))
        .chain(first_line)
        .collect();
    stages.sort_by_key(|(_, time)| *time);
    Ok(stages)
}

/// Reads a pod's timeline through the node, which servers of release 0.4.0 can do too, or else with
/// the right to read the pod's log.
async fn timeline(client: &Client, pod: &Pod, node: &str) -> Result<Timeline, Failure> {
    let uid = encoded(&pod.uid().unwrap_or_default());
    let path = format!("/api/v1/nodes/{}/proxy/pods/{uid}/timeline", encoded(node));
    match api::get(client, &path).await {
        Err(Failure {
            code: Some(403), ..
        }) => {}
        answer => return answer,
    }

    let container = pod.spec.iter().flat_map(|spec| &spec.containers).next();
    let container = container.map_or("", |container| &container.name);
    // A server that does not know the parameter must not send a whole log.
    let query = [
        (TIMELINE, "true"),
        ("container", container),
        ("limitBytes", "1"),
    ];
    api::get(client, &api::with_query(&log_path(pod), &query)).await
}

fn log_path(pod: &Pod) -> String {
    let namespace = pod.namespace().unwrap_or_default();
    api::object_path("v1/pods", &namespace, &pod.name_any()) + "/log"
}

/// The request that created the pod, and those to its owners that led to it.
async fn requests(client: &Client, pod: &Pod) -> Vec<Stage> {
    let mut subject = Subject {
        resource: "pods".to_owned(),
        namespace: pod.namespace().unwrap_or_default(),
        name: pod.name_any(),
    };

    let mut stages = Vec::new();
    let mut effect = None;
    for _ in 0..OWNERS_MAX {
        let Ok(Changes { changes, .. }) =
            api::get(client, &history::path(&subject, "", CHANGES_READ_MAX)).await
        else {
            break;
        };
        let Some(change) = cause(&changes, effect) else {
            break;
        };

        let name = format!("{} {}", change.write.kind, subject.name);
        let write = &change.write;
        let received = change
            .time
            .checked_sub(std::time::Duration::from_micros(write.admission_us))
            .unwrap_or(change.time);
        stages.push((
            format!("{name}: request by {}", history::author(&write.user)),
            received,
        ));
        stages.push((format!("{name}: admitted"), change.time));

        let created = changes
            .iter()
            .rfind(|change| change.write.verb == Verb::Created);
        let owners =
            created.map(|created| typed::metadata(&created.write.after).owner_references());
        let Some(owner) = owners.and_then(|all| all.first()) else {
            break;
        };
        if !write.is_automatic() {
            break;
        }

        let (group, _) = owner.api_version().split_once('/').unwrap_or_default();
        subject.resource = format!("{}.{group}", owner.kind());
        subject.name = owner.name().to_owned();
        effect = Some((change.version, change.time));
    }
    stages
}

/// The object's creation, or its last change before the version and time of an `effect`.
fn cause(changes: &[Change], effect: Option<(i64, Timestamp)>) -> Option<&Change> {
    let Some((version, time)) = effect else {
        return changes
            .iter()
            .rfind(|change| change.write.verb == Verb::Created);
    };
    changes
        .iter()
        .rfind(|change| change.version < version)
        .filter(|change| time.duration_since(change.time) < REACTION_MAX)
}

/// Of the first container, unless it has restarted.
async fn first_line(client: &Client, pod: &Pod) -> Option<Stage> {
    let container = &pod.spec.as_ref()?.containers.first()?.name;
    let mut statuses = pod.status.as_ref()?.container_statuses.iter().flatten();
    statuses.find(|status| status.name == *container && status.restart_count == 0)?;

    // As long as a time and a space.
    let path = api::with_query(
        &log_path(pod),
        &[
            ("container", container),
            ("timestamps", "true"),
            ("limitBytes", "31"),
        ],
    );

    let start = client
        .request_text(http::Request::get(path).body(Vec::new()).ok()?)
        .await
        .ok()?;
    Some((
        format!("{container}: {FIRST_LINE}"),
        start.split(' ').next()?.parse().ok()?,
    ))
}
