//! `kontiki bench scale`: the whole control plane with many simulated nodes, and what each node,
//! pod and watcher costs.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use kontiki_encodings::duration;
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::{Value, json};

use super::admission::{self, Admission};
use super::agents::{Agents, watch_as_agents, watch_routes};
use super::api::{self, Numbered, simulated_pod, unscheduled_pod};
use super::client::Verb;
use super::devices;
use super::nodes::{Fleet, Nodes};
use super::results::Figure;
use super::turn::{CLIENTS, Shrink, Turn, concurrently};

const REPLICAS: u32 = 50;
/// As long as the slowest heartbeat's interval.
const STEADY_MS: u32 = 10_000;

#[derive(clap::ValueEnum, Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Load {
    /// Start Deployments of 50 pods with Services at the first size, and roll them to a new version
    Deployments,
    /// Start and roll Deployments, then create 3,000 pods, with a webhook, a
    /// ValidatingAdmissionPolicy and a quota
    Admission,
    /// Register the nodes of the last size, and measure what their heartbeats cost
    Nodes,
    /// Open a watch of pods for each node of the last size, and measure what the watches cost
    Watchers,
    /// Start the Deployments at every size, and compare the time per pod
    Growth,
    /// Start the Deployments at the first size with a ResourceClaim for each pod, and devices on
    /// each node
    Devices,
}

#[derive(clap::Args, Clone, Debug)]
#[group(skip)]
pub(crate) struct Options {
    /// Numbers of simulated nodes, one for each size.
    #[arg(long, value_delimiter = ',', default_value = "100,1000", value_parser = clap::value_parser!(u32).range(1..))]
    nodes: Vec<u32>,
    /// Numbers of pods, one for each size [default: ten for each node].
    #[arg(long, value_delimiter = ',', value_parser = clap::value_parser!(u32).range(1..))]
    pods: Vec<u32>,
    /// Give each node a watch and a connection of its own, as real agents have, instead of one for
    /// all.
    #[arg(long)]
    watch_per_node: bool,
    /// Let this many nodes also watch all Nodes, Services and EndpointSlices, as real agents do.
    #[arg(long, value_name = "N", default_value_t = 0)]
    routing_nodes: u32,
    /// Interval of heartbeats [default: that of the cluster's own agents: what Kontiki announces,
    /// or the kubelet's 10s].
    #[arg(long, value_name = "DURATION", value_parser = duration::parse)]
    heartbeat: Option<Duration>,
    /// Address of this machine at which the servers reach the benchmark's webhook.
    #[arg(long, value_name = "IP[:PORT]", default_value = "127.0.0.1", value_parser = admission::parse_address)]
    webhook_address: SocketAddr,
}

impl Options {
    /// The sizes at which a load runs.
    pub(crate) fn fleets(&self, load: Load, shrink: Shrink) -> Result<Vec<Fleet>> {
        let nodes = self.nodes.len();
        let pods = self.pods.len();
        ensure!(
            pods == 0 || pods == nodes,
            "--nodes has {nodes} sizes and --pods has {pods}: give as many of each"
        );
        ensure!(
            self.heartbeat != Some(Duration::ZERO),
            "--heartbeat must be more than 0"
        );

        let fleet = |size: usize| Fleet {
            nodes: shrink.of(self.nodes[size]),
            pods: shrink.of(self
                .pods
                .get(size)
                .copied()
                .unwrap_or(self.nodes[size].saturating_mul(10))),
            heartbeat: self.heartbeat,
        };
        Ok(match load {
            Load::Deployments | Load::Admission | Load::Devices => vec![fleet(0)],
            Load::Nodes | Load::Watchers => vec![fleet(nodes - 1)],
            Load::Growth => (0..nodes).map(fleet).collect(),
        })
    }
}

pub(crate) async fn run(
    load: Load,
    turn: &Turn<'_>,
    fleet: Fleet,
    options: &Options,
) -> Result<()> {
    match load {
        Load::Deployments => deployments(turn, fleet, options, "").await,
        Load::Admission => {
            let _admission = Admission::install(turn, options.webhook_address).await?;
            deployments(turn, fleet, options, ", with admission").await
        }
        Load::Nodes => nodes(turn, fleet).await,
        Load::Watchers => watchers(turn, fleet).await,
        Load::Growth => growth(turn, fleet, options).await,
        Load::Devices => claims(turn, fleet, options).await,
    }
}

/// `variant` ends each line's name, and is empty without admission.
async fn deployments(
    turn: &Turn<'_>,
    fleet: Fleet,
    options: &Options,
    variant: &str,
) -> Result<()> {
    let Fleet {
        nodes: node_count,
        pods,
        ..
    } = fleet;
    let mut nodes = Nodes::ready(turn, fleet).await?;
    let agents = Agents::start(turn, &mut nodes, options.watch_per_node).await?;
    watch_routes(turn, &mut nodes, options.routing_nodes).await?;
    turn.settle().await?;
    let before = turn.reading()?;
    deploy(turn, pods, &pod_spec(turn)).await?;
    agents.until_running(pods, 1).await?;
    turn.report_time(
        format!("run {pods} pods on {node_count} nodes{variant}"),
        pods,
        &before,
    )?;

    turn.settle().await?;
    let before = turn.reading()?;
    let template = json!({"metadata": {"labels": {"version": "2"}}, "spec": {"containers": [{"name": "main", "image": "bench:2"}]}});
    let patch = json!({"spec": {"template": template}}).to_string();
    concurrently(
        "updating Deployments",
        pods.div_ceil(REPLICAS),
        async |number| {
            let path = format!("{}/app-{number}", deployments_path(turn));
            turn.client
                .send(Verb::StrategicPatch, &path, patch.clone())
                .await
                .map(drop)
        },
    )
    .await?;
    agents.until_running(pods, 2).await?;
    turn.report_time(
        format!("roll them to a new version{variant}"),
        pods,
        &before,
    )?;
    turn.report_memory(format!("memory of servers after that{variant}"))?;
    report_events(turn, format!("Events after that{variant}"), pods).await?;
    if !variant.is_empty() {
        api::create(
            turn,
            &format!("create pods, {CLIENTS} clients{variant}"),
            turn.shrink.of(3000),
        )
        .await?;
    }
    nodes.shared.check()
}

/// Control planes drop Events when they are busy, and one that drops more has less to write.
async fn report_events(turn: &Turn<'_>, what: String, pods: u32) -> Result<()> {
    #[derive(Deserialize)]
    struct List {
        items: Vec<IgnoredAny>,
    }

    // Events are written after what they report.
    turn.settle().await?;
    let events: List = turn.client.read(&turn.path("events")).await?;

    let per_pod = events.items.len() as f64 / f64::from(pods);
    turn.report(what, [Figure::gain("per pod", per_pod, "")]);
    Ok(())
}

async fn growth(turn: &Turn<'_>, fleet: Fleet, options: &Options) -> Result<()> {
    let Fleet {
        nodes: node_count,
        pods,
        ..
    } = fleet;
    let mut nodes = Nodes::ready(turn, fleet).await?;
    let agents = Agents::start(turn, &mut nodes, options.watch_per_node).await?;
    watch_routes(turn, &mut nodes, options.routing_nodes).await?;
    turn.settle().await?;
    let before = turn.reading()?;
    deploy(turn, pods, &pod_spec(turn)).await?;
    agents.until_running(pods, 1).await?;
    turn.report_time(
        format!("run {pods} pods on {node_count} nodes"),
        pods,
        &before,
    )?;
    turn.report(
        format!("cost of one of {pods} pods"),
        turn.reading()?.memory_each(&before, pods),
    );
    turn.report_memory(format!("memory of servers with {pods} pods"))?;
    api::list(turn, pods, 5).await?;
    nodes.shared.check()
}

/// Times the same steps as the first line of [`deployments`].
async fn claims(turn: &Turn<'_>, fleet: Fleet, options: &Options) -> Result<()> {
    let skip = || {
        let cluster = turn.cluster.name();
        eprintln!("skipping the load devices: {cluster} has no dynamic resource allocation");
        Ok(())
    };
    if !devices::is_served(turn).await? {
        return skip();
    }

    let pods = fleet.pods;
    let mut nodes = Nodes::ready(turn, fleet).await?;
    devices::install(turn, &nodes.names, pods).await?;
    let agents = Agents::start(turn, &mut nodes, options.watch_per_node).await?;
    watch_routes(turn, &mut nodes, options.routing_nodes).await?;
    turn.settle().await?;

    let before = turn.reading()?;
    deploy(turn, pods, &devices::with_claim(pod_spec(turn))).await?;
    agents.until_running(pods, 1).await?;
    if !devices::has_claims(turn).await? {
        return skip();
    }

    let what = format!("run {pods} pods on {} nodes, with claims", fleet.nodes);
    turn.report_time(what, pods, &before)?;

    devices::verify(turn, pods).await?;
    nodes.shared.check()
}

/// Creates Deployments with this many pods in all, and a Service for each.
async fn deploy(turn: &Turn<'_>, pods: u32, spec: &Value) -> Result<()> {
    concurrently("creating Deployments", pods.div_ceil(REPLICAS), async |number| {
        let name = format!("app-{number}");
        let ports = json!([{"port": 80, "targetPort": 8080}]);
        let service = json!({"metadata": {"name": name}, "spec": {"selector": {"app": name}, "ports": ports}});
        turn.client.create(&turn.path("services"), &service).await?;
        let replicas = REPLICAS.min(pods - number * REPLICAS);
        turn.client.create(&deployments_path(turn), &deployment(&name, replicas, spec)).await
    })
    .await
}

fn deployments_path(turn: &Turn<'_>) -> String {
    format!("/apis/apps/v1/namespaces/{}/deployments", turn.name)
}

fn pod_spec(turn: &Turn<'_>) -> Value {
    let mut spec = simulated_pod(turn, "app")["spec"].take();
    // So that a pod goes only when its node has confirmed.
    spec["terminationGracePeriodSeconds"] = 30.into();
    spec
}

fn deployment(name: &str, replicas: u32, spec: &Value) -> Value {
    let template = json!({"metadata": {"labels": {"app": name, "version": "1"}}, "spec": spec});
    json!({
        "metadata": {"name": name},
        "spec": {"replicas": replicas, "selector": {"matchLabels": {"app": name}}, "template": template},
    })
}

async fn nodes(turn: &Turn<'_>, fleet: Fleet) -> Result<()> {
    let count = fleet.nodes;
    turn.settle().await?;
    let empty = turn.reading()?;
    let start = Instant::now();
    let (nodes, mut times) = Nodes::register(turn, fleet).await?;
    turn.report_time(format!("register {count} nodes"), count, &empty)?;

    times.insert(0, start);
    let part = count.div_ceil(5) as usize;
    let rate =
        |from: usize| part as f64 / times[from + part].duration_since(times[from]).as_secs_f64();
    let first = rate(0);
    let last = rate(count as usize - part);
    turn.report(
        "register the first and last fifth",
        [Figure::rate("first", first), Figure::rate("last", last)],
    );

    // The nodes first have to learn the pace for their number, and to spread over its interval.
    tokio::time::sleep(turn.shrink.millis(STEADY_MS)).await;
    let before = turn.reading()?;
    let renewals = nodes.shared.renewals.get();
    tokio::time::sleep(turn.shrink.millis(STEADY_MS)).await;
    let after = turn.reading()?;
    let renewals = (nodes.shared.renewals.get() - renewals) as f64 / after.seconds_since(&before);
    let figures = [Figure::cost("heartbeats", renewals, "/s")]
        .into_iter()
        .chain(after.steady_use(&before));
    turn.report(format!("keep {count} idle nodes"), figures);
    let cpu = after
        .cores_since(&before)
        .map(|cores| Figure::cost("CPU each", cores * 1e6 / f64::from(count), "µs/s"));
    turn.report(
        format!("cost of one of {count} nodes"),
        cpu.into_iter().chain(after.memory_each(&empty, count)),
    );
    nodes.shared.check()
}

/// The watches are those of agents, and the pods concern none of them: that is what most changes
/// are to most agents.
async fn watchers(turn: &Turn<'_>, fleet: Fleet) -> Result<()> {
    let count = fleet.nodes;
    let pods = turn.shrink.of(2000);
    let unwatched = Numbered::new(turn, "pods", "unwatched", unscheduled_pod);
    turn.throughput("create pods without watchers", pods, async |number| {
        unwatched.create(number).await
    })
    .await?;

    turn.settle().await?;
    let before = turn.reading()?;
    let names: Vec<_> = (0..count)
        .map(|number| format!("{}-{number}", turn.name))
        .collect();
    let _watches = watch_as_agents(turn, &names).await?;
    turn.report_time(format!("open {count} watches"), count, &before)?;
    turn.report(
        format!("cost of one of {count} watchers"),
        turn.reading()?.memory_each(&before, count),
    );
    api::create(turn, &format!("create pods beside {count} watchers"), pods).await
}
