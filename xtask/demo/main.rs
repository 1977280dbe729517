//! The demonstration, run by `cargo xtask demo`: a command from manifest to log, and recovery from
//! failures.
//!
//! It drives `kontiki dev` with an unmodified kubectl and an etcd client, checks every result that
//! it prints, and fails if one is wrong.

#![allow(clippy::disallowed_methods, reason = "the demonstration does I/O")]
#![allow(unreachable_pub, reason = "a program exports nothing")]

mod timeline;

use std::fs;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, ensure};
use k8s_openapi::api::batch::v1::Job;
use k8s_openapi::api::core::v1::{Pod, ReplicationController};
use kontiki_harness::dev::Dev;
use kontiki_harness::load::Load;
use kontiki_harness::{Kubectl, programs, store};
use kube::api::{Api, ListParams};
use serde::Deserialize;
use tonic::transport::{Certificate, Channel, ClientTlsConfig, Endpoint, Identity};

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

/// What the demonstration needs of the output of `kontiki dev`.
#[derive(Deserialize)]
struct Ready {
    ready_ms: u64,
    etcdctl: Credentials,
    servers: Vec<Server>,
    agents: Vec<Agent>,
}

#[derive(Deserialize)]
struct Server {
    name: String,
    pid: i32,
    client_url: String,
}

#[derive(Deserialize)]
struct Agent {
    name: String,
    pid: i32,
}

/// PEM files for clients of the store.
#[derive(Deserialize)]
struct Credentials {
    cacert: PathBuf,
    cert: PathBuf,
    key: PathBuf,
}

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
    let flags = [format!("--image=debian={}", image.display())];
    let mut cluster = Dev::launch(programs::kontiki(), tempfile::tempdir()?, &flags)
        .map_err(|status| anyhow!("kontiki dev did not start: {status}"))?;
    runtime.block_on(demonstrate(&cluster))?;

    title("Clean-up");
    cluster.stop();
    check_nothing_is_left(&cluster)?;
    println!("\nAll checks passed.");
    Ok(())
}

async fn demonstrate(cluster: &Dev) -> Result<()> {
    title("A cluster on this machine");
    let ready = Ready::deserialize(&cluster.ready)?;
    let servers = ready
        .servers
        .iter()
        .map(|s| format!("{} (pid {}, {})", s.name, s.pid, s.client_url));
    let agents = ready
        .agents
        .iter()
        .map(|a| format!("{} (pid {})", a.name, a.pid));
    let processes: Vec<_> = servers.chain(agents).collect();
    println!(
        "ready after {} ms: {}",
        ready.ready_ms,
        processes.join(", ")
    );

    // The one on PATH: this may run as a user who has no pinned programs.
    let kubectl = Kubectl::of_program("kubectl".into(), cluster.kubeconfig(), cluster.dir.path());
    show(&kubectl, &["get", "nodes", "-o", "wide"]);

    title("From manifest to log");
    one_command(cluster, &kubectl).await?;
    title("The leader is killed with SIGKILL while a client writes");
    kill_leader(cluster, &ready).await?;
    title("The cluster keeps working: a ReplicationController with three replicas, and a Job");
    workloads(cluster, &kubectl).await?;
    title("A node agent is killed: its replicas are replaced on another node");
    kill_agent(cluster, &kubectl).await
}

/// Applies the example, and prints the time of each step.
async fn one_command(cluster: &Dev, kubectl: &Kubectl) -> Result<()> {
    let client = cluster.client(None).await;
    let watch = timeline::watch(client, "default", "command-demo").await?;
    print!("{EXAMPLE_POD}");

    let applied = Instant::now();
    kubectl.file("apply", EXAMPLE_POD);
    println!(
        "$ kubectl apply -f pod.yaml      returned after {:.0} ms",
        millis(applied.elapsed())
    );
    let timeline = tokio::time::timeout(STEP_TIMEOUT, watch)
        .await
        .context("the pod did not finish in time")???;
    timeline.print(applied);

    let log = kubectl.run(&["logs", "command-demo"]);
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

    show(kubectl, &["delete", "pod", "command-demo"]);
    Ok(())
}

async fn kill_leader(cluster: &Dev, ready: &Ready) -> Result<()> {
    let mut leader = None;
    let mut survivors = Vec::new();
    for server in &ready.servers {
        let channel = connect(&server.client_url, &ready.etcdctl)?;
        if store::is_leader(channel.clone()).await {
            leader = Some(&server.name);
        } else {
            survivors.push((&server.client_url, channel));
        }
    }
    let leader = leader.context("no server is the leader")?;
    let (url, channel) = survivors.first().context("the leader is the only server")?;

    let load = Load::start(1, vec![channel.clone()]).await;
    load.await_progress(500).await;
    cluster.kill(leader);
    println!("killed the leader, {leader}; the client writes through {url}");
    load.await_progress(500).await;

    let writes = load.stop().await;
    let gaps = writes.gaps();
    println!(
        "{} writes acknowledged; median latency {:.2} ms; longest gap between acknowledgements {:.0} ms",
        gaps.len(),
        millis(gaps[gaps.len() / 2]),
        millis(writes.longest_gap())
    );

    let survivors = survivors.into_iter().map(|(_, channel)| channel);
    let history = writes.read_back(survivors.collect()).await;
    // The control plane writes to the same store.
    kontiki_history::check(&history.without_foreign_revisions())?;
    println!("no acknowledged write was lost");

    ensure!(
        writes.longest_gap() < Duration::from_secs(1),
        "the gap exceeds one second"
    );
    Ok(())
}

fn connect(url: &str, files: &Credentials) -> Result<Channel> {
    let tls = ClientTlsConfig::new()
        .ca_certificate(Certificate::from_pem(fs::read(&files.cacert)?))
        .identity(Identity::from_pem(
            fs::read(&files.cert)?,
            fs::read(&files.key)?,
        ));
    let endpoint = Endpoint::from_shared(url.to_owned())?.tls_config(tls)?;
    Ok(endpoint
        .connect_timeout(Duration::from_secs(2))
        .connect_lazy())
}

async fn workloads(cluster: &Dev, kubectl: &Kubectl) -> Result<()> {
    kubectl.file("apply", CONTROLLER);
    kubectl.file("apply", JOB);

    let client = cluster.client(None).await;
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
    show(
        kubectl,
        &["get", "replicationcontrollers,jobs,pods", "-o", "wide"],
    );
    Ok(())
}

async fn kill_agent(cluster: &Dev, kubectl: &Kubectl) -> Result<()> {
    let pods = Api::<Pod>::namespaced(cluster.client(None).await, "default");
    let sleepers = ListParams::default().labels("app=sleepers");
    let victim = pods
        .list(&sleepers)
        .await?
        .items
        .into_iter()
        .find_map(|pod| pod.spec.and_then(|spec| spec.node_name))
        .context("no replica is running")?;

    let killed = Instant::now();
    cluster.kill(&victim);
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

    show(kubectl, &["get", "nodes"]);
    show(
        kubectl,
        &["get", "pods", "-l", "app=sleepers", "-o", "wide"],
    );
    show(
        kubectl,
        &[
            "delete",
            "replicationcontroller/sleepers",
            "job/count",
            "--wait=false",
        ],
    );
    Ok(())
}

fn check_nothing_is_left(cluster: &Dev) -> Result<()> {
    let root = cluster
        .kubeconfig()
        .parent()
        .context("the kubeconfig has no parent directory")?;
    ensure!(!root.exists(), "{} was left behind", root.display());

    let mounts = fs::read_to_string("/proc/self/mounts")?;
    let left: Vec<&str> = mounts
        .lines()
        .filter(|line| line.contains(&*root.to_string_lossy()))
        .collect();
    ensure!(
        left.is_empty(),
        "mounts were left behind:\n{}",
        left.join("\n")
    );

    println!("no processes, mounts or directories are left");
    Ok(())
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

/// Prints a command and its output.
fn show(kubectl: &Kubectl, arguments: &[&str]) {
    println!("$ kubectl {}", arguments.join(" "));
    print!("{}", kubectl.run(arguments));
}

fn title(text: &str) {
    println!("\n== {text}");
}

pub(crate) fn millis(duration: Duration) -> f64 {
    duration.as_secs_f64() * 1e3
}
