//! `kontiki bench pods`: how fast pods start on real nodes with their image present, and how much
//! memory an agent needs.

use std::path::PathBuf;
use std::time::Instant;

use anyhow::{Context as _, Result};
use jiff::Timestamp;
use serde::Deserialize;
use serde_json::Value;

use super::client::Identity;
use super::results::Figure;
use super::turn::{Turn, concurrently, latency_of};
use super::{api, oci_runtimes};

const RUNNING: &str = "fieldSelector=status.phase%3DRunning";

#[derive(clap::ValueEnum, Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Load {
    /// Start 100 pods, one at a time
    Singles,
    /// Start 100 pods at once
    Burst,
}

#[derive(clap::Args, Clone, Debug)]
#[group(skip)]
pub(crate) struct Options {
    /// An image with `sleep` for the new cluster: a rootfs tar, docker archive or OCI layout.
    #[arg(long, value_name = "PATH", required_unless_present = "kubeconfig")]
    pub image: Option<PathBuf>,
    /// An image with `sleep` that the clusters of --kubeconfig and --vs have, or can pull.
    #[arg(long, value_name = "NAME", default_value = "busybox:latest")]
    image_name: String,
}

pub(crate) async fn run(load: Load, turn: &Turn<'_>, options: &Options) -> Result<()> {
    let count = turn.shrink.of(100);
    if !turn.cluster.is_own() {
        // This one may have to pull the image.
        let mut running = turn.client.watch(&turn.path("pods"), RUNNING).await?;
        turn.client
            .create(&turn.path("pods"), &pod(turn, options, "first"))
            .await?;
        running
            .event()
            .await
            .with_context(|| format!("no pod with the image {} runs", options.image_name))?;
    }
    match load {
        Load::Singles => singles(turn, options, count).await,
        Load::Burst => burst(turn, options, count).await,
    }
}

fn pod(turn: &Turn<'_>, options: &Options, name: &str) -> Value {
    let mut pod = api::pod(name);
    if !turn.cluster.is_own() {
        let container = &mut pod["spec"]["containers"][0];
        container["image"] = options.image_name.as_str().into();
        container["imagePullPolicy"] = "IfNotPresent".into();
    }
    pod
}

/// Each pod finds the cluster idle: the previous one has written its last Event.
async fn singles(turn: &Turn<'_>, options: &Options, count: u32) -> Result<()> {
    let pods = turn.path("pods");
    let agent = turn.cluster.agents.first();
    if let (Some(agent), Some(image)) = (agent, &options.image) {
        // Beside another cluster they would have nothing to be compared with.
        if turn.is_alone {
            oci_runtimes::run(turn, &image.canonicalize()?, turn.shrink.of(30))?;
        }
        turn.report("PSS of an idle agent", proportional_memory(*agent)?);
    }

    let mut running = turn.client.watch(&pods, RUNNING).await?;
    let mut events = turn
        .client
        .watch(&turn.path("events"), "fieldSelector=reason%3DStarted")
        .await?;

    let mut whole = Vec::new();
    for number in 0..count {
        let name = format!("single-{number}");
        let start = Instant::now();
        turn.client
            .create(&pods, &pod(turn, options, &name))
            .await?;
        running.until(1, |pod| pod.metadata.name == name).await?;
        whole.push(start.elapsed());
        events
            .until(1, |event| event.involved_object.name == name)
            .await?;
    }

    if let Some(agent) = agent {
        turn.report(
            format!("PSS of an agent with {count} pods"),
            proportional_memory(*agent)?,
        );
        report_timelines(turn).await?;
    }
    turn.report("from creating a pod to seeing it run", latency_of(&whole));
    Ok(())
}

#[derive(Deserialize)]
struct Pods {
    items: Vec<Pod>,
}

#[derive(Deserialize)]
struct Pod {
    metadata: Identity,
    spec: PodSpec,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct PodSpec {
    #[serde(default)]
    node_name: String,
}

async fn report_timelines(turn: &Turn<'_>) -> Result<()> {
    let pods: Pods = turn.client.read(&turn.path("pods")).await?;

    let mut times = Vec::new();
    for pod in pods.items {
        let node = pod.spec.node_name;
        let uid = pod.metadata.uid;
        let stages: Vec<(String, String)> = turn
            .client
            .read(&format!("/api/v1/nodes/{node}/proxy/pods/{uid}/timeline"))
            .await?;
        let at = |stage: &str| -> Result<Timestamp> {
            Ok(stages
                .iter()
                .find(|(name, _)| name == stage)
                .with_context(|| format!("no stage {stage}"))?
                .1
                .parse()?)
        };
        times.push(
            at("main: running")?
                .duration_since(at("scheduled")?)
                .unsigned_abs(),
        );
    }
    turn.report(
        "from binding a pod to its running process",
        latency_of(&times),
    );
    Ok(())
}

async fn burst(turn: &Turn<'_>, options: &Options, count: u32) -> Result<()> {
    let pods = turn.path("pods");
    let mut running = turn.client.watch(&pods, RUNNING).await?;
    let before = turn.reading()?;
    let create = async |number| {
        turn.client
            .create(&pods, &pod(turn, options, &format!("burst-{number}")))
            .await
    };
    let all_run = running.until(count, |pod| pod.metadata.name != "first");
    tokio::try_join!(concurrently("creating pods", count, create), all_run)?;

    let place = if turn.cluster.agents.len() == 2 {
        " on two nodes"
    } else {
        ""
    };
    turn.report_time(format!("start {count} pods{place}"), count, &before)
}

/// Pages that the process shares with others, such as its code, count in part.
fn proportional_memory(pid: u32) -> Result<[Figure; 2]> {
    let totals = std::fs::read_to_string(format!("/proc/{pid}/smaps_rollup"))?;
    let megabytes = |key: &str| {
        let kib: f64 = totals
            .split_whitespace()
            .skip_while(|word| *word != key)
            .nth(1)?
            .parse()
            .ok()?;
        Some(kib * 1024.0 / 1e6)
    };
    let (all, heap) = megabytes("Pss:")
        .zip(megabytes("Pss_Anon:"))
        .context("the kernel reports no PSS")?;
    Ok([
        Figure::cost("all", all, "MB"),
        Figure::cost("anonymous", heap, "MB"),
    ])
}
