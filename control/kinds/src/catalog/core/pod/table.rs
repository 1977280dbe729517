//! The table row of a pod.
//!
//! The status column is derived from phase, reason and container states, with the precedence of
//! upstream's `printPod`.

use std::collections::HashSet;

use kontiki_rules::keywords::{
    ConditionStatus, ContainerReason, Keyword, PodConditionReason, PodConditionType, PodPhase,
};
use kontiki_schema::typed::core_v1;
use serde_json::Value;

use super::types::is_sidecar;
use crate::catalog::json_fields::{first_set, or_none};
use crate::catalog::{AGE_COLUMN, Column, NAME_COLUMN, age, age_cell, name_cell};

pub(crate) static COLUMNS: [Column; 9] = [
    NAME_COLUMN,
    Column::text(
        "Ready",
        "The aggregate readiness state of this pod for accepting traffic.",
    ),
    Column::text(
        "Status",
        "The aggregate status of the containers in this pod.",
    ),
    Column::text(
        "Restarts",
        "The number of times the containers in this pod have been restarted and when the last container in this pod \
         has restarted.",
    ),
    AGE_COLUMN,
    Column::wide(
        "IP",
        "IP address allocated to the pod, routable at least within the cluster.",
    ),
    Column::wide("Node", "Name of the node the pod is scheduled to."),
    Column::wide(
        "Nominated Node",
        "The node on which this pod preempts other pods.",
    ),
    Column::wide(
        "Readiness Gates",
        "The number of readiness gates whose condition is true.",
    ),
];

/// Container states, condensed for the row.
#[derive(Debug)]
pub(crate) struct Summary {
    reason: String,
    ready: usize,
    restarts: i64,
    /// When a container last terminated before a restart, as RFC 3339, or empty.
    last_restart: String,
}

pub(crate) fn cells(pod: core_v1::Pod<'_>, now: &str) -> Vec<Value> {
    let summary = summarise(pod);
    let total = pod.spec().containers().len()
        + pod
            .spec()
            .init_containers()
            .iter()
            .filter(|c| is_sidecar(*c))
            .count();

    let mut restart_text = summary.restarts.to_string();
    if summary.restarts != 0 && !summary.last_restart.is_empty() {
        restart_text = format!(
            "{restart_text} ({} ago)",
            age::since(&summary.last_restart, now)
        );
    }

    let ip = pod
        .status()
        .pod_ips()
        .first()
        .map_or(pod.status().pod_ip(), |ip| ip.ip());

    vec![
        name_cell(pod.json()),
        format!("{}/{total}", summary.ready).into(),
        summary.reason.into(),
        restart_text.into(),
        age_cell(pod.json(), now),
        or_none(ip).into(),
        or_none(pod.spec().node_name()).into(),
        or_none(pod.status().nominated_node_name()).into(),
        readiness_gates(pod).into(),
    ]
}

fn summarise(pod: core_v1::Pod<'_>) -> Summary {
    let phase = pod.status().phase();
    let mut summary = Summary {
        reason: first_set(pod.status().reason(), phase).to_owned(),
        ready: 0,
        restarts: 0,
        last_restart: String::new(),
    };
    let gated = |condition: core_v1::PodCondition<'_>| {
        PodConditionType::PodScheduled.is(condition.type_())
            && PodConditionReason::SchedulingGated.is(condition.reason())
    };
    if pod.status().conditions().iter().any(gated) {
        summary.reason = PodConditionReason::SchedulingGated.into();
    }

    let initialising = add_init_containers(&mut summary, pod);
    if !initialising || condition_is_true(pod, PodConditionType::Initialized.name()) {
        add_containers(&mut summary, pod);
    }

    if pod.metadata().deletion_timestamp().is_some() {
        if pod.status().reason() == "NodeLost" {
            summary.reason = "Unknown".to_owned();
        } else if !PodPhase::parse(phase).is_some_and(PodPhase::is_terminal) {
            summary.reason = "Terminating".to_owned();
        }
    }
    summary
}

fn sidecar_names(pod: core_v1::Pod<'_>) -> HashSet<&str> {
    pod.spec()
        .init_containers()
        .iter()
        .filter(|spec| is_sidecar(*spec))
        .map(|spec| spec.name())
        .collect()
}

/// Evaluates the init containers up to the first unfinished one. Returns whether there is one.
fn add_init_containers(summary: &mut Summary, pod: core_v1::Pod<'_>) -> bool {
    let specs = pod.spec().init_containers();
    let sidecars = sidecar_names(pod);
    for (index, status) in pod.status().init_container_statuses().iter().enumerate() {
        count_restarts(summary, status);
        let sidecar = sidecars.contains(status.name());
        let terminated = status.state().terminated();
        let waiting = status.state().waiting().reason();
        if terminated.is_present() && terminated.exit_code() == 0 {
            continue;
        }
        if sidecar && status.started().unwrap_or(false) {
            summary.ready += usize::from(status.ready());
            continue;
        }

        summary.reason = if terminated.is_present() {
            format!("Init:{}", terminated_reason(terminated))
        } else if !waiting.is_empty() && !ContainerReason::PodInitializing.is(waiting) {
            format!("Init:{waiting}")
        } else {
            format!("Init:{index}/{}", specs.len())
        };
        return true;
    }
    false
}

/// After initialisation, init containers no longer count as restarts unless they are sidecars, and
/// the first container determines the status.
fn add_containers(summary: &mut Summary, pod: core_v1::Pod<'_>) {
    summary.restarts = 0;
    summary.last_restart.clear();
    let sidecars = sidecar_names(pod);
    for status in pod.status().init_container_statuses() {
        if sidecars.contains(status.name()) {
            count_restarts(summary, status);
        }
    }

    let mut any_running = false;
    // Backwards, so that the first container's reason is written last.
    for status in pod.status().container_statuses().iter().rev() {
        count_restarts(summary, status);
        let waiting = status.state().waiting().reason();
        let terminated = status.state().terminated();
        if !waiting.is_empty() {
            waiting.clone_into(&mut summary.reason);
        } else if terminated.is_present() {
            summary.reason = terminated_reason(terminated);
        } else if status.ready() && status.state().running().is_present() {
            any_running = true;
            summary.ready += 1;
        }
    }

    if ContainerReason::Completed.is(&summary.reason) && any_running {
        let ready = condition_is_true(pod, PodConditionType::Ready.name());
        summary.reason = if ready { "Running" } else { "NotReady" }.to_owned();
    }
}

fn terminated_reason(terminated: core_v1::ContainerStateTerminated<'_>) -> String {
    match (terminated.reason(), terminated.signal()) {
        ("", 0) => format!("ExitCode:{}", terminated.exit_code()),
        ("", signal) => format!("Signal:{signal}"),
        (reason, _) => reason.to_owned(),
    }
}

fn count_restarts(summary: &mut Summary, status: core_v1::ContainerStatus<'_>) {
    summary.restarts += status.restart_count();
    let ended = status
        .last_state()
        .terminated()
        .finished_at()
        .unwrap_or_default();
    if age::parse_us(ended) > age::parse_us(&summary.last_restart) {
        ended.clone_into(&mut summary.last_restart);
    }
}

fn condition_is_true(pod: core_v1::Pod<'_>, name: &str) -> bool {
    pod.status()
        .conditions()
        .iter()
        .any(|c| c.type_() == name && ConditionStatus::True.is(c.status()))
}

fn readiness_gates(pod: core_v1::Pod<'_>) -> String {
    let gates = pod.spec().readiness_gates();
    if gates.is_empty() {
        return "<none>".to_owned();
    }
    let open = gates
        .iter()
        .filter(|gate| condition_is_true(pod, gate.condition_type()))
        .count();
    format!("{open}/{}", gates.len())
}

#[cfg(test)]
mod tests {
    use crate::catalog::kind;
    use crate::catalog::testing;

    /// The cells Ready, Status and Restarts.
    fn shown(spec: &str, status: &str, metadata: &str) -> String {
        let source = format!(
            "{{metadata: {{name: p, creationTimestamp: '2026-01-01T00:00:00Z'{metadata}}}, spec: {{{spec}}}, status: {{{status}}}}}"
        );
        let row = testing::row(kind("", "pods"), &source);
        let cells: Vec<&str> = row.split(" | ").collect();
        cells[1..4].join(" | ")
    }

    const ONE: &str = "containers: [{name: a}]";
    const TWO: &str = "containers: [{name: a}, {name: b}]";
    const INIT: &str = "initContainers: [{name: i}, {name: j}], containers: [{name: a}]";
    const SIDECAR: &str =
        "initContainers: [{name: i, restartPolicy: Always}], containers: [{name: a}]";

    #[test]
    fn container_states_determine_the_status() {
        let table = [
            (ONE, "phase: Pending", "0/1 | Pending | 0"),
            (ONE, "phase: Failed, reason: Evicted", "0/1 | Evicted | 0"),
            (ONE, "phase: Pending, conditions: [{type: PodScheduled, reason: SchedulingGated}]", "0/1 | SchedulingGated | 0"),
            (
                ONE,
                "phase: Pending, containerStatuses: [{name: a, state: {waiting: {reason: ContainerCreating}}}]",
                "0/1 | ContainerCreating | 0",
            ),
            (ONE, "phase: Running, containerStatuses: [{name: a, ready: true, state: {running: {}}}]", "1/1 | Running | 0"),
            (
                ONE,
                "phase: Running, containerStatuses: [{name: a, restartCount: 3, state: {waiting: {reason: CrashLoopBackOff}},
                  lastState: {terminated: {finishedAt: '2026-01-01T00:03:00Z'}}}]",
                "0/1 | CrashLoopBackOff | 3 (2m ago)",
            ),
            (
                ONE,
                "phase: Succeeded, containerStatuses: [{name: a, state: {terminated: {reason: Completed, exitCode: 0}}}]",
                "0/1 | Completed | 0",
            ),
            (
                ONE,
                "phase: Failed, containerStatuses: [{name: a, state: {terminated: {exitCode: 7}}}]",
                "0/1 | ExitCode:7 | 0",
            ),
            (
                ONE,
                "phase: Failed, containerStatuses: [{name: a, state: {terminated: {exitCode: 137, signal: 9}}}]",
                "0/1 | Signal:9 | 0",
            ),
            (
                TWO,
                "phase: Running, conditions: [{type: Ready, status: 'False'}], containerStatuses: [
                  {name: a, state: {terminated: {reason: Completed}}}, {name: b, ready: true, state: {running: {}}}]",
                "1/2 | NotReady | 0",
            ),
        ];
        for (spec, status, expected) in table {
            assert_eq!(shown(spec, status, ""), expected, "{status}");
        }
    }

    #[test]
    fn unfinished_init_containers_determine_the_status() {
        let table = [
            (INIT, "phase: Pending, initContainerStatuses: [{name: i, state: {running: {}}}, {name: j}]", "0/1 | Init:0/2 | 0"),
            (
                INIT,
                "phase: Pending, initContainerStatuses: [{name: i, state: {terminated: {exitCode: 0}}},
                  {name: j, restartCount: 2, state: {waiting: {reason: CrashLoopBackOff}}}]",
                "0/1 | Init:CrashLoopBackOff | 2",
            ),
            (
                INIT,
                "phase: Pending, initContainerStatuses: [{name: i, state: {terminated: {exitCode: 1, reason: Error}}}]",
                "0/1 | Init:Error | 0",
            ),
            (
                INIT,
                "phase: Pending, initContainerStatuses: [{name: i, state: {waiting: {reason: PodInitializing}}}],
                 containerStatuses: [{name: a, state: {waiting: {reason: PodInitializing}}}]",
                "0/1 | Init:0/2 | 0",
            ),
            (
                INIT,
                "phase: Running, initContainerStatuses: [{name: i, restartCount: 5, state: {terminated: {exitCode: 0}}}],
                 containerStatuses: [{name: a, ready: true, state: {running: {}}}]",
                "1/1 | Running | 0",
            ),
            (
                SIDECAR,
                "phase: Running, initContainerStatuses: [{name: i, started: true, ready: true, restartCount: 1,
                  state: {running: {}}}], containerStatuses: [{name: a, ready: true, state: {running: {}}}]",
                "2/2 | Running | 1",
            ),
        ];
        for (spec, status, expected) in table {
            assert_eq!(shown(spec, status, ""), expected, "{status}");
        }
    }

    #[test]
    fn a_deleted_pod_is_terminating_unless_finished() {
        let deleted = ", deletionTimestamp: '2026-01-01T00:04:00Z'";

        assert_eq!(
            shown(ONE, "phase: Running", deleted),
            "0/1 | Terminating | 0"
        );
        assert_eq!(
            shown(ONE, "phase: Running, reason: NodeLost", deleted),
            "0/1 | Unknown | 0"
        );
        assert_eq!(
            shown(ONE, "phase: Succeeded", deleted),
            "0/1 | Succeeded | 0"
        );
    }

    #[test]
    fn empty_wide_cells_show_none() {
        let pod =
            "{metadata: {name: p}, spec: {nodeName: node-1, readinessGates: [{conditionType: a}, {conditionType: b}]},
                    status: {podIP: 10.1.0.2, conditions: [{type: a, status: 'True'}]}}";
        assert_eq!(
            testing::row(kind("", "pods"), pod),
            "p | 0/0 |  | 0 | <unknown> | 10.1.0.2 | node-1 | <none> | 1/2"
        );
    }
}
