//! Two minutes of rollouts, Jobs, drains and killed machines, while one watch follows every change
//! of every pod.
//!
//! Afterwards, that history must satisfy the invariants, all work must finish, and deleting it must
//! leave nothing behind.
//!
//! xtask: slow, guard, alone

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::{Duration, Instant};

use crate::support::dev::{Dev, TIMEOUT};
use crate::support::{Kubectl, succeed, text, wait_for};
use futures::StreamExt as _;
use k8s_openapi::api::core::v1::{Pod, PodCondition};
use kube::ResourceExt as _;
use kube::api::{Api, WatchEvent, WatchParams};
use serde_json::json;

const STORM: Duration = Duration::from_secs(120);
const SERVERS: [&str; 3] = ["server-1", "server-2", "server-3"];
const PARALLELISM: usize = 2;
const COMPLETIONS: usize = 6;
/// The disruption budget of the Deployment `guarded`, which has three pods.
const AVAILABLE_MIN: usize = 2;
/// Creating this pod ends the history.
const LAST_POD: &str = "last";

/// A node without its agent, from and to which resource version.
#[derive(Debug)]
struct Outage {
    node: String,
    versions: Range<u64>,
}

#[test]
fn every_invariant_holds_through_a_storm() {
    let mut dev = Dev::start(3, 3);
    let kubectl = dev.kubectl();
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let history = runtime.spawn(watch(
        SERVERS.map(|server| runtime.block_on(dev.client(Some(server)))),
    ));
    for name in ["rolling", "guarded"] {
        kubectl.file("create", &deployment(name));
    }
    kubectl.run(&["expose", "deployment/rolling", "--port=80"]);
    kubectl.run(&[
        "create",
        "pdb",
        "guarded",
        "--selector=app=guarded",
        &format!("--min-available={AVAILABLE_MIN}"),
    ]);

    let (start, mut rounds, mut outages) = (Instant::now(), 0, Vec::new());
    while start.elapsed() < STORM {
        rounds += 1;
        outages.extend(round(&dev, rounds));
    }

    succeed(&mut kubectl.command(&["rollout", "status", "deployment/rolling", "--timeout=60s"]));
    for round in 1..=rounds {
        kubectl.await_field(
            &format!("job/job-{round}"),
            ".status.succeeded",
            &COMPLETIONS.to_string(),
        );
    }
    nothing_is_left_after_deleting(&kubectl);
    kubectl.run(&[
        "run",
        LAST_POD,
        "--image=busybox",
        "--restart=Never",
        "--",
        "true",
    ]);
    check(
        &runtime
            .block_on(async { tokio::time::timeout(TIMEOUT, history).await })
            .unwrap()
            .unwrap(),
        &outages,
    );
    dev.stop();
}

/// Starts new work, and then takes a server and a node away.
fn round(dev: &Dev, round: usize) -> Option<Outage> {
    let kubectl = dev.kubectl();
    kubectl.await_field("deployment/guarded", ".status.readyReplicas", "3");
    let node = kubectl.run(&[
        "get",
        "pods",
        "-l",
        "app=guarded",
        "-o",
        "jsonpath={.items[0].spec.nodeName}",
    ]);
    let server = SERVERS[round % 3];
    kubectl.run(&[
        "set",
        "env",
        "deployment/rolling",
        &format!("ROUND={round}"),
    ]);
    kubectl.file("create", &job(round));
    let outage = if round % 2 == 1 {
        dev.kill(server);
        succeed(&mut kubectl.command(&["drain", &node, "--timeout=90s"]));
        kubectl.run(&["uncordon", &node]);
        None
    } else {
        // `kontiki dev` exits once all processes that it has started are gone, so one is spared.
        let node = node.replace("node-3", "node-1");
        let await_ready = |status| {
            kubectl.await_field(
                &format!("node/{node}"),
                r#".status.conditions[?(@.type=="Ready")].status"#,
                status,
            )
        };
        let version = || {
            kubectl
                .field(&format!("node/{node}"), ".metadata.resourceVersion")
                .parse::<u64>()
                .unwrap()
        };
        let from = version();
        dev.kill(&node);
        await_ready("Unknown");
        // Otherwise, marks for eviction could still be on their way when the node returns.
        wait_for(
            &format!("the replicas of {node} to be evicted"),
            TIMEOUT,
            || {
                let here = format!("--field-selector=spec.nodeName={node}");
                let deletions = "jsonpath={range .items[*]}[{.metadata.deletionTimestamp}]{end}";
                (!kubectl
                    .run(&["get", "pods", "-l", "app", &here, "-o", deletions])
                    .contains("[]"))
                .then_some(())
            },
        );
        dev.kill(server);
        dev.restart(&node);
        await_ready("True");
        kubectl.await_field(&format!("node/{node}"), ".spec.taints", "");
        Some(Outage {
            versions: from..version(),
            node: node.clone(),
        })
    };
    dev.restart(server);
    let url = dev.process(server)["api_url"].as_str().unwrap();
    wait_for(&format!("{server} to be ready"), TIMEOUT, || {
        kubectl
            .command(&["--server", url, "get", "--raw=/readyz"])
            .output()
            .unwrap()
            .status
            .success()
            .then_some(())
    });
    outage
}

fn deployment(name: &str) -> String {
    let container = json!({"name": "c", "image": "busybox", "imagePullPolicy": "Never", "command": ["sleep", long_time()]});
    let spec = json!({"containers": [container], "terminationGracePeriodSeconds": 1});
    let template = json!({"metadata": {"labels": {"app": name}}, "spec": spec});
    let spec =
        json!({"replicas": 3, "selector": {"matchLabels": {"app": name}}, "template": template});
    json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": name}, "spec": spec})
        .to_string()
}

fn job(round: usize) -> String {
    let container = json!({"name": "c", "image": "busybox", "imagePullPolicy": "Never", "command": ["sleep", "1"]});
    let template = json!({"spec": {"containers": [container], "restartPolicy": "Never"}});
    let spec = json!({"parallelism": PARALLELISM, "completions": COMPLETIONS, "backoffLimit": 100, "template": template});
    json!({"apiVersion": "batch/v1", "kind": "Job", "metadata": {"name": format!("job-{round}")}, "spec": spec})
        .to_string()
}

/// An argument of `sleep` that only this test's containers have.
fn long_time() -> String {
    (100_000_000 + std::process::id()).to_string()
}

fn nothing_is_left_after_deleting(kubectl: &Kubectl) {
    let containers = || {
        let commands = std::fs::read_dir("/proc")
            .unwrap()
            .flatten()
            .flat_map(|entry| std::fs::read(entry.path().join("cmdline")));
        commands
            .filter(|command| text(command) == format!("sleep\0{}\0", long_time()))
            .count()
    };
    wait_for(
        "exactly the six containers of the Deployments",
        TIMEOUT,
        || (containers() == 6).then_some(()),
    );
    kubectl.run(&["delete", "deployments,jobs", "--all"]);
    kubectl.run(&["delete", "service", "rolling"]);
    wait_for("all dependents to be deleted", TIMEOUT, || {
        let left = kubectl.run(&["get", "pods,replicasets,endpointslices", "-o", "name"]);
        left.lines()
            .all(|name| name.contains("/kubernetes"))
            .then_some(())
    });
    wait_for("all containers to end", TIMEOUT, || {
        (containers() == 0).then_some(())
    });
}

/// Collects all events. When its server dies, the watch resumes on the next one, and never lists
/// again.
async fn watch(mut servers: [kube::Client; 3]) -> Vec<WatchEvent<Pod>> {
    let (mut history, mut version) = (Vec::new(), "0".to_owned());
    let mut attempts = tokio::time::interval(Duration::from_millis(100));
    attempts.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        attempts.tick().await;
        servers.rotate_left(1);
        let pods = Api::<Pod>::default_namespaced(servers[0].clone());
        let Ok(events) = pods
            .watch(&WatchParams::default().disable_bookmarks(), &version)
            .await
        else {
            continue;
        };
        let mut events = events.boxed();
        while let Some(Ok(event)) = events.next().await {
            let (WatchEvent::Added(pod) | WatchEvent::Modified(pod) | WatchEvent::Deleted(pod)) =
                &event
            else {
                // A server that has just restarted lacks the older events.
                break;
            };
            if pod.name_any() == LAST_POD {
                return history;
            }
            version = pod.resource_version().unwrap();
            history.push(event);
        }
    }
}

/// Replays the history, and checks the invariants after each event.
fn check(history: &[WatchEvent<Pod>], outages: &[Outage]) {
    let (mut pods, mut evictions) = (BTreeMap::new(), 0);
    for event in history {
        let (pod, old) = match event {
            WatchEvent::Added(pod) | WatchEvent::Modified(pod) => {
                (pod, pods.insert(pod.uid(), pod))
            }
            WatchEvent::Deleted(pod) => (pod, pods.remove(&pod.uid())),
            WatchEvent::Bookmark(_) | WatchEvent::Error(_) => {
                unreachable!("only changes are collected")
            }
        };
        let name = pod.name_any();
        assert_eq!(
            old.is_none(),
            matches!(event, WatchEvent::Added(_)),
            "an event of {name} is missing or repeated"
        );
        assert!(
            old.and_then(node)
                .is_none_or(|first| node(pod) == Some(first)),
            "{name} was bound twice"
        );
        if is_disrupted(pod, "DeletionByTaintManager")
            && !old.is_some_and(|old| is_disrupted(old, "DeletionByTaintManager"))
        {
            let version: u64 = pod.resource_version().unwrap().parse().unwrap();
            let explains = |outage: &Outage| {
                node(pod) == Some(&outage.node) && outage.versions.contains(&version)
            };
            assert!(
                outages.iter().any(explains),
                "{name} was evicted from the live {:?} at {version}: {outages:?}",
                node(pod)
            );
            assert!(
                !pod.labels().contains_key("job-name"),
                "{name} was evicted without waiting for its node"
            );
        }
        let siblings = || {
            pods.values().filter(|other| {
                other.owner_references() == pod.owner_references() && is_active(other)
            })
        };
        if pod.labels().contains_key("job-name") {
            let active = Vec::from_iter(siblings().map(|other| other.name_any()));
            assert!(
                active.len() <= PARALLELISM,
                "a Job exceeded its parallelism: {active:?}"
            );
        }
        if name.starts_with("guarded") && is_evicted(pod) && old.is_some_and(is_available) {
            evictions += 1;
            let available = siblings().filter(|other| is_available(other)).count();
            assert!(
                available >= AVAILABLE_MIN,
                "the eviction of {name} left only {available} pods"
            );
        }
    }
    assert!(
        evictions > 0 && pods.is_empty(),
        "{evictions} evictions, {} pods left",
        pods.len()
    );
}

fn node(pod: &Pod) -> Option<&String> {
    pod.spec.as_ref()?.node_name.as_ref()
}

fn is_active(pod: &Pod) -> bool {
    let phase = pod
        .status
        .as_ref()
        .and_then(|status| status.phase.as_deref());
    pod.metadata.deletion_timestamp.is_none() && !matches!(phase, Some("Succeeded" | "Failed"))
}

fn is_evicted(pod: &Pod) -> bool {
    is_disrupted(pod, "EvictionByEvictionAPI")
}

fn is_disrupted(pod: &Pod, reason: &str) -> bool {
    conditions(pod).any(|condition| condition.reason.as_deref() == Some(reason))
}

fn is_available(pod: &Pod) -> bool {
    is_active(pod)
        && !is_evicted(pod)
        && conditions(pod).any(|c| c.type_ == "Ready" && c.status == "True")
}

fn conditions(pod: &Pod) -> impl Iterator<Item = &PodCondition> {
    pod.status
        .iter()
        .flat_map(|status| status.conditions.iter().flatten())
}
