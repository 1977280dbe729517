//! `kontiki bench api`: latency, throughput and memory of the API server and the scheduler.

use anyhow::Result;
use serde_json::{Value, json};

use super::clean_up::LABEL;
use super::client::{Verb, Watched};
use super::nodes::{Fleet, Nodes};
use super::turn::{CLIENTS, Turn, concurrently};

pub(crate) const DEFINITIONS: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
const IDLE_MS: u32 = 10_000;
/// Pods that are patched or read. There are enough that no two clients patch the same at a time.
const EXISTING_PODS: u32 = 500;

#[derive(clap::ValueEnum, Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Load {
    /// CPU, disk writes and memory of the idle control plane
    Idle,
    /// Create and get 1,000 pods, one at a time
    Latency,
    /// Create 3,000 pods with 32 clients
    Create,
    /// Patch a label of 500 pods 3,000 times with 32 clients
    Patch,
    /// Get 500 pods 20,000 times with 32 clients
    Get,
    /// Send changes of a ConfigMap to 1,000 watchers
    FanOut,
    /// Create 10,000 pods, bind them to 100 simulated nodes, and list them
    Bind,
    /// Establish 500 custom resource definitions
    Definitions,
    /// Create 100,000 ConfigMaps
    Fill,
}

/// `requests` replaces the number of requests of the loads with 32 clients.
pub(crate) async fn run(load: Load, turn: &Turn<'_>, requests: Option<u32>) -> Result<()> {
    let count = |default| turn.shrink.of(requests.unwrap_or(default));
    match load {
        Load::Idle => idle(turn).await,
        Load::Latency => latency(turn).await,
        Load::Create => {
            let what = format!("create pods, {CLIENTS} clients");
            create(turn, &what, count(3000)).await
        }
        Load::Patch => patch(turn, count(3000)).await,
        Load::Get => get(turn, count(20_000)).await,
        Load::FanOut => fan_out(turn).await,
        Load::Bind => bind(turn).await,
        Load::Definitions => definitions(turn).await,
        Load::Fill => fill(turn).await,
    }
}

async fn idle(turn: &Turn<'_>) -> Result<()> {
    if turn.cluster.servers.is_empty() {
        eprintln!(
            "{}: idle is not measured, because the processes are unknown: see --pids",
            turn.cluster.name()
        );
        return Ok(());
    }
    // The first interval still has the work of starting up.
    tokio::time::sleep(turn.shrink.millis(IDLE_MS / 2)).await;
    let before = turn.reading()?;
    tokio::time::sleep(turn.shrink.millis(IDLE_MS)).await;
    turn.report("CPU of idle servers", turn.reading()?.steady_use(&before));
    turn.report_memory("memory of idle servers")
}

async fn latency(turn: &Turn<'_>) -> Result<()> {
    let count = turn.shrink.of(1000);
    let pods = Numbered::unscheduled_pods(turn);
    turn.one_by_one("create a pod", count, async |number| {
        pods.create(number).await
    })
    .await?;
    turn.one_by_one("get a pod", count, async |number| {
        turn.client.get(&pods.path_of(number)).await
    })
    .await
}

pub(crate) async fn create(turn: &Turn<'_>, what: &str, count: u32) -> Result<()> {
    let pods = Numbered::unscheduled_pods(turn);
    turn.throughput(what, count, async |number| pods.create(number).await)
        .await
}

async fn patch(turn: &Turn<'_>, count: u32) -> Result<()> {
    let paths = existing_pods(turn, count).await?;
    let send = async |number: u32| {
        let path = &paths[number as usize % paths.len()];
        let patch = format!(r#"{{"metadata":{{"labels":{{"change":"{number}"}}}}}}"#);
        turn.client
            .send(Verb::MergePatch, path, patch)
            .await
            .map(drop)
    };

    let what = format!("patch pods, {CLIENTS} clients");
    turn.throughput(&what, count, send).await
}

async fn get(turn: &Turn<'_>, count: u32) -> Result<()> {
    let paths = existing_pods(turn, count).await?;
    let get = async |number: u32| turn.client.get(&paths[number as usize % paths.len()]).await;
    turn.throughput(&format!("get pods, {CLIENTS} clients"), count, get)
        .await
}

/// Creates pods for `requests` requests, and returns their paths.
async fn existing_pods(turn: &Turn<'_>, requests: u32) -> Result<Vec<String>> {
    let count = EXISTING_PODS.min(requests);
    let pods = Numbered::unscheduled_pods(turn);
    concurrently("creating pods", count, async |number| {
        pods.create(number).await
    })
    .await?;
    Ok((0..count).map(|number| pods.path_of(number)).collect())
}

async fn fan_out(turn: &Turn<'_>) -> Result<()> {
    let maps = Numbered::config_maps(turn);
    maps.create(0).await?;

    let mut watches = Vec::new();
    for _ in 0..turn.shrink.of(1000) {
        let mut watch = turn
            .client
            .watch(&maps.path, "fieldSelector=metadata.name%3Dsettings-0")
            .await?;
        // Skip the initial event.
        watch.event().await?;
        watches.push(watch);
    }

    turn.one_by_one(
        &format!("one change to {} watchers", watches.len()),
        turn.shrink.of(100),
        async |number| {
            let patch = json!({"data": {"change": number.to_string()}});
            turn.client
                .send(Verb::MergePatch, &maps.path_of(0), patch.to_string())
                .await?;
            for watch in &mut watches {
                watch.event().await?;
            }
            Ok(())
        },
    )
    .await
}

async fn bind(turn: &Turn<'_>) -> Result<()> {
    let nodes = turn.shrink.of(100);
    let count = turn.shrink.of(10_000);
    let fleet = Fleet {
        nodes,
        pods: count,
        heartbeat: None,
    };
    let simulation = Nodes::ready(turn, fleet).await?;

    let pods = Numbered::new(turn, "pods", "pod", |name| simulated_pod(turn, name));
    let mut bound = turn
        .client
        .watch(&pods.path, "fieldSelector=spec.nodeName!%3D")
        .await?;
    let all_bound = async {
        let mut seen = 0;
        while seen < count {
            // With this selector, a pod is ADDED when it is bound.
            seen += u32::from(bound.event().await?.starts_with(br#"{"type":"ADDED""#));
        }
        Ok(())
    };

    let before = turn.reading()?;
    let create = async |number| pods.create(number).await;
    tokio::try_join!(concurrently("creating pods", count, create), all_bound)?;
    let what = format!("create and bind {count} pods on {nodes} nodes");
    turn.report_time(what, count, &before)?;

    turn.report_memory("memory of servers with these pods")?;
    list(turn, count, 20).await?;
    simulation.shared.check()
}

/// Lists the namespace's `count` pods.
pub(crate) async fn list(turn: &Turn<'_>, count: u32, times: u32) -> Result<()> {
    turn.settle().await?;
    let path = turn.path("pods");
    turn.one_by_one(
        &format!("list {count} pods"),
        turn.shrink.of(times),
        async |_| turn.client.get(&path).await,
    )
    .await
}

async fn definitions(turn: &Turn<'_>) -> Result<()> {
    let schema =
        json!({"openAPIV3Schema": {"type": "object", "properties": {"size": {"type": "integer"}}}});
    let group = format!("{}.example.com", turn.name);
    let definition = |number| {
        json!({
            "metadata": turn.metadata(&format!("things{number}.{group}")),
            "spec": {
                "group": group, "scope": "Namespaced",
                "names": {"plural": format!("things{number}"), "kind": format!("Thing{number}")},
                "versions": [{"name": "v1", "served": true, "storage": true, "schema": schema}],
            },
        })
    };

    let is_established = |definition: &Watched| definition.status.is_true("Established");

    let count = turn.shrink.of(500);
    let mut watch = turn.client.watch(DEFINITIONS, &turn.selector()).await?;
    let before = turn.reading()?;
    let create = async |number| turn.client.create(DEFINITIONS, &definition(number)).await;
    tokio::try_join!(
        concurrently("creating definitions", count, create),
        watch.until(count, is_established)
    )?;
    let what = format!("establish {count} custom resource definitions");
    turn.report_time(what, count, &before)
}

async fn fill(turn: &Turn<'_>) -> Result<()> {
    let count = turn.shrink.of(100_000);
    let maps = Numbered::config_maps(turn);
    let before = turn.reading()?;
    concurrently("creating ConfigMaps", count, async |number| {
        maps.create(number).await
    })
    .await?;
    turn.report_time(format!("create {count} ConfigMaps"), count, &before)?;
    turn.report_memory("memory of servers with these ConfigMaps")
}

/// Objects that differ only in the number at the end of their names. They are serialised once.
pub(crate) struct Numbered<'a> {
    turn: &'a Turn<'a>,
    path: String,
    stem: &'a str,
    around_number: (String, String),
}

impl<'a> Numbered<'a> {
    pub(crate) fn new(
        turn: &'a Turn<'a>,
        resource: &str,
        stem: &'a str,
        object: impl Fn(&str) -> Value,
    ) -> Self {
        let text = object(&format!("{stem}-$NUMBER")).to_string();
        let (head, tail) = text.split_once("$NUMBER").expect("the object has its name");
        Self {
            turn,
            path: turn.path(resource),
            stem,
            around_number: (head.to_owned(), tail.to_owned()),
        }
    }

    fn unscheduled_pods(turn: &'a Turn<'a>) -> Self {
        Self::new(turn, "pods", "unscheduled", unscheduled_pod)
    }

    fn config_maps(turn: &'a Turn<'a>) -> Self {
        let config_map =
            |name: &str| json!({"metadata": {"name": name}, "data": {"value": "x".repeat(256)}});
        Self::new(turn, "configmaps", "settings", config_map)
    }

    pub(crate) async fn create(&self, number: u32) -> Result<()> {
        let (head, tail) = &self.around_number;
        let body = [head, number.to_string().as_str(), tail].concat();
        self.turn
            .client
            .send(Verb::Create, &self.path, body)
            .await
            .map(drop)
    }

    fn path_of(&self, number: u32) -> String {
        format!("{}/{}-{number}", self.path, self.stem)
    }
}

pub(crate) fn pod(name: &str) -> Value {
    let requests = json!({"cpu": "10m", "memory": "16Mi"});
    let container = json!({
        "name": "main", "image": "bench", "imagePullPolicy": "Never", "command": ["sleep", "3600"],
        "resources": {"requests": requests},
    });
    json!({
        "apiVersion": "v1", "kind": "Pod", "metadata": {"name": name, "labels": {"app": "bench"}},
        "spec": {"containers": [container], "terminationGracePeriodSeconds": 0},
    })
}

pub(crate) fn unscheduled_pod(name: &str) -> Value {
    let mut pod = pod(name);
    pod["spec"]["schedulerName"] = "nobody".into();
    pod
}

/// It fits only on simulated nodes.
pub(crate) fn simulated_pod(turn: &Turn<'_>, name: &str) -> Value {
    let mut pod = pod(name);
    pod["spec"]["nodeSelector"] = json!({LABEL: turn.owner});
    pod["spec"]["tolerations"] =
        json!([{"key": LABEL, "value": turn.owner, "effect": "NoSchedule"}]);
    pod
}
