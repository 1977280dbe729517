//! The demonstration, run by `cargo xtask demo`: a command from manifest to log, and recovery from
//! failures.
//!
//! It drives `kontiki dev` with an unmodified kubectl and an etcd client, checks every result that
//! it prints, and fails if one is wrong.

#![allow(clippy::disallowed_methods, reason = "the demonstration does I/O")]
#![allow(unreachable_pub, reason = "a program exports nothing")]

mod cluster;
mod kubectl;
mod timeline;
mod writes;

use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use k8s_openapi::api::batch::v1::Job;
use k8s_openapi::api::core::v1::{Pod, ReplicationController};
use kube::api::{Api, ListParams};

use cluster::Cluster;
use kubectl::Kubectl;

/// The example Pod.
const EXAMPLE_POD: &str = include_str!("../../examples/pod.yaml");

const CONTROLLER: &str = r#"apiVersion: v1
kind: ReplicationController
metadata:
  name: sleepers
spec:
  replicas: 3
  template:
    metadata:
      labels: {app: sleepers}
    spec:
      containers:
      - name: sleeper
        image: debian
        command: ["sleep", "infinity"]
"#;

const JOB: &str = r#"apiVersion: batch/v1
kind: Job
metadata:
  name: count
spec:
  completions: 2
  parallelism: 2
  template:
    spec:
      restartPolicy: Never
      containers:
      - name: count
        image: debian
        command: ["sh", "-c", "ls /usr/bin | wc -l"]
"#;

/// Deadline for each step.
const STEP_TIMEOUT: Duration = Duration::from_secs(60);

fn main() -> Result<()> {
    let mut arguments = std::env::args().skip(1);
    let mut image = None;
    while let Some(argument) = arguments.next() {
        match argument.as_str() {
            "--debian-image" => image = arguments.next().map(PathBuf::from),
            other => anyhow::bail!("unknown argument {other:?}; expected --debian-image PATH"),
        }
    }
    let image = image.context("missing --debian-image PATH (tar of a Debian root filesystem)")?;

    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .enable_all()
        .build()?;
    runtime.block_on(async {
        let mut cluster = Cluster::start(&image)?;
        let shown = show(&mut cluster).await;
        title("Clean-up");
        let stopped = cluster.stop();
        // The cluster is stopped first, but the demonstration's own error is the one to report.
        shown?;
        stopped?;
        println!("\nAll checks passed.");
        Ok(())
    })
}

async fn show(cluster: &mut Cluster) -> Result<()> {
    title("A cluster on this machine");
    println!(
        "ready after {} ms: {}",
        cluster.ready.ready_ms,
        cluster.describe()
    );
    let kubectl = Kubectl::new(&cluster.ready.kubeconfig);
    kubectl.show(&["get", "nodes", "-o", "wide"])?;

    title("From manifest to log");
    one_command(cluster, &kubectl).await?;
    title("The leader is killed with SIGKILL while a client writes");
    kill_leader(cluster).await?;
    title("The cluster keeps working: a ReplicationController with three replicas, and a Job");
    workloads(cluster, &kubectl).await?;
    title("A node agent is killed: its replicas are replaced on another node");
    kill_agent(cluster, &kubectl).await
}

/// Applies the example, and prints the time of each step.
async fn one_command(cluster: &Cluster, kubectl: &Kubectl) -> Result<()> {
    let client = cluster.client().await?;
    let watch = timeline::watch(client, "default", "command-demo");
    print!("{EXAMPLE_POD}");

    let applied = Instant::now();
    kubectl.apply(EXAMPLE_POD)?;
    println!(
        "$ kubectl apply -f pod.yaml      returned after {:.0} ms",
        millis(applied.elapsed())
    );
    let timeline = tokio::time::timeout(STEP_TIMEOUT, watch)
        .await
        .context("the pod did not finish in time")??;
    timeline.print(applied);

    let log = kubectl.output(&["logs", "command-demo"])?;
    println!("$ kubectl logs command-demo\n{log}");
    let lines: Vec<&str> = log.lines().collect();
    ensure!(
        lines.first() == Some(&"command-demo"),
        "the log does not start with the pod's host name"
    );
    ensure!(
        lines
            .get(1)
            .is_some_and(|line| line.starts_with("tcp://") && line.ends_with(":443")),
        "the log does not show KUBERNETES_PORT"
    );

    kubectl.show(&["delete", "pod", "command-demo"])
}

async fn kill_leader(cluster: &mut Cluster) -> Result<()> {
    let credentials = cluster.ready.etcdctl.clone();
    let leader = writes::leader(&cluster.live_endpoints(), &credentials).await?;
    let survivors: Vec<String> = cluster
        .live_endpoints()
        .into_iter()
        .filter(|url| *url != leader)
        .collect();
    let survivor = survivors
        .first()
        .context("the leader is the only server")?
        .clone();

    let writer = writes::Writer::start(&survivor, &credentials)?;
    writer.await_writes(500).await?;
    let name = cluster.kill_server(&leader)?;
    println!("killed the leader, {name}; the client writes through {survivor}");
    writer.await_writes(500).await?;

    let report = writer.stop().await?;
    println!(
        "{} writes acknowledged; median latency {:.2} ms; longest gap between acknowledgements {:.0} ms",
        report.acknowledged,
        millis(report.median),
        millis(report.longest_gap)
    );

    let lost = report.lost(&survivors, &credentials).await?;
    ensure!(lost == 0, "{lost} acknowledged writes were lost");
    println!("no acknowledged write was lost");
    ensure!(
        report.longest_gap < Duration::from_secs(1),
        "the gap exceeds one second"
    );
    Ok(())
}

async fn workloads(cluster: &Cluster, kubectl: &Kubectl) -> Result<()> {
    kubectl.apply(CONTROLLER)?;
    kubectl.apply(JOB)?;

    let client = cluster.client().await?;
    let controllers = Api::<ReplicationController>::namespaced(client.clone(), "default");
    until("three replicas to be ready", || async {
        let controller = controllers.get("sleepers").await?;
        Ok(controller
            .status
            .is_some_and(|status| status.ready_replicas == Some(3)))
    })
    .await?;

    let jobs = Api::<Job>::namespaced(client, "default");
    until("the job to complete", || async {
        Ok(jobs
            .get("count")
            .await?
            .status
            .is_some_and(|status| status.succeeded == Some(2)))
    })
    .await?;
    kubectl.show(&["get", "replicationcontrollers,jobs,pods", "-o", "wide"])
}

async fn kill_agent(cluster: &mut Cluster, kubectl: &Kubectl) -> Result<()> {
    let pods = Api::<Pod>::namespaced(cluster.client().await?, "default");
    let sleepers = ListParams::default().labels("app=sleepers");
    let victim = pods
        .list(&sleepers)
        .await?
        .items
        .into_iter()
        .find_map(|pod| pod.spec.and_then(|spec| spec.node_name))
        .context("no replica is running")?;

    let killed = Instant::now();
    cluster.kill_agent(&victim)?;
    println!("killed the agent of {victim}");
    until("three replicas to be ready on live nodes", || async {
        let ready = pods.list(&sleepers).await?.items.into_iter().filter(|pod| {
            let elsewhere = pod
                .spec
                .as_ref()
                .is_some_and(|spec| spec.node_name.as_deref() != Some(&victim));
            elsewhere && pod.metadata.deletion_timestamp.is_none() && is_ready(pod)
        });
        Ok(ready.count() == 3)
    })
    .await?;
    println!(
        "three replicas are ready on live nodes {:.1} s later",
        killed.elapsed().as_secs_f64()
    );

    kubectl.show(&["get", "nodes"])?;
    kubectl.show(&["get", "pods", "-l", "app=sleepers", "-o", "wide"])?;
    kubectl.show(&[
        "delete",
        "replicationcontroller/sleepers",
        "job/count",
        "--wait=false",
    ])
}

fn is_ready(pod: &Pod) -> bool {
    let conditions = pod
        .status
        .as_ref()
        .and_then(|status| status.conditions.as_ref());
    conditions
        .into_iter()
        .flatten()
        .any(|condition| condition.type_ == "Ready" && condition.status == "True")
}

/// Polls until the condition holds. Ignores errors, since an API server fails briefly after losing
/// its leader.
async fn until<F: Future<Output = kube::Result<bool>>>(
    what: &str,
    mut holds: impl FnMut() -> F,
) -> Result<()> {
    let deadline = Instant::now() + STEP_TIMEOUT;
    let mut last = None;
    while Instant::now() < deadline {
        match holds().await {
            Ok(true) => return Ok(()),
            Ok(false) => last = None,
            Err(error) => last = Some(error),
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }

    match last {
        Some(error) => {
            Err(error).with_context(|| format!("waited {} s for {what}", STEP_TIMEOUT.as_secs()))
        }
        None => anyhow::bail!("waited {} s for {what}", STEP_TIMEOUT.as_secs()),
    }
}

fn title(text: &str) {
    println!("\n== {text}");
}

pub(crate) fn millis(duration: Duration) -> f64 {
    duration.as_secs_f64() * 1e3
}
