//! Successions between data planes that run as tasks. `tests/operations/restarts.rs` has processes.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpStream, UnixStream};
use tokio::task::JoinHandle;
use tokio::time::{Duration, sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::channel::{Channel, Settings};
use super::jobs::Jobs;
use super::{Predecessor, Supervisor, process};
use crate::health::Health;
use crate::network::desired::{self, Desired, Job, Port};
use crate::network::services::ServiceName;
use crate::network::services::router::PORTS_FILE;

const TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// An agent whose data plane answers each connection with the agent's name.
struct Agent {
    address: SocketAddr,
    complete: CancellationToken,
    informing: JoinHandle<()>,
    data_plane: JoinHandle<std::io::Result<()>>,
}

impl Agent {
    async fn start(run_dir: &Path, name: &str) -> Self {
        let desired = Arc::new(Desired::default());
        let predecessor = Predecessor::find(run_dir).await;
        for (port, socket) in &predecessor.sockets {
            desired.inherit(port.clone(), socket);
        }

        let service = ServiceName {
            namespace: "n".to_owned(),
            name: "s".to_owned(),
        };
        let port = Port::HealthCheck(service, 0);
        let bind = || desired::listen_for_tcp(([127, 0, 0, 1], 0).into());
        let socket = desired.socket(&port, bind).unwrap();
        let address = desired::local_address(&socket).unwrap();
        let response = name.to_owned();
        desired.serve(port, Job::HealthCheck { response }, Some(socket));

        let mut supervisor = Supervisor {
            desired,
            settings: settings(),
            run_dir: run_dir.to_owned(),
            is_separate: true,
            predecessor: Some(predecessor),
            health: Health::default(),
            failed_at: None,
        };
        let (own, other) = UnixStream::pair().unwrap();
        let complete = CancellationToken::new();
        let is_complete = complete.clone();
        Self {
            address,
            complete,
            informing: tokio::spawn(async move {
                let Err(error) = supervisor.inform(Channel::new(own), &is_complete).await;
                panic!("{error}");
            }),
            data_plane: tokio::spawn(process::serve(Channel::new(other))),
        }
    }

    /// Starts the agent `old`, lets its data plane take charge, and kills the agent.
    async fn killed_in_charge(run_dir: &Path) -> Self {
        let mut agent = Self::start(run_dir, "old").await.in_charge(run_dir).await;
        agent.kill().await;
        agent
    }

    /// Lets the first data plane of a run directory take over.
    async fn in_charge(self, run_dir: &Path) -> Self {
        self.complete.cancel();
        until(async || run_dir.join("data-plane.sock").exists()).await;
        self
    }

    async fn kill(&mut self) {
        self.informing.abort();
        assert!((&mut self.informing).await.unwrap_err().is_cancelled());
    }

    async fn await_end_of_data_plane(&mut self) {
        let ended = timeout(TIMEOUT, &mut self.data_plane).await;
        ended.unwrap().unwrap().unwrap();
    }
}

fn settings() -> Settings {
    Settings {
        bridge: "absent".to_owned(),
        cluster_domain: "cluster.local".to_owned(),
        resolv_conf: None,
        trusted_proxies: Vec::new(),
    }
}

async fn until(condition: impl AsyncFn() -> bool) {
    let polling = async {
        while !condition().await {
            sleep(POLL_INTERVAL).await;
        }
    };
    timeout(TIMEOUT, polling).await.unwrap();
}

async fn ask(address: SocketAddr) -> std::io::Result<String> {
    let mut stream = TcpStream::connect(address).await?;
    stream.write_all(b"?").await?;

    let mut answer = String::new();
    stream.read_to_string(&mut answer).await?;
    Ok(answer)
}

#[tokio::test]
async fn the_next_agent_takes_the_socket_over_and_the_old_data_plane_ends() {
    let dir = tempfile::tempdir().unwrap();
    let mut old = Agent::killed_in_charge(dir.path()).await;
    assert_eq!(ask(old.address).await.unwrap(), "old");

    let new = Agent::start(dir.path(), "new").await;
    new.complete.cancel();
    old.await_end_of_data_plane().await;

    assert_eq!(new.address, old.address);
    assert_eq!(ask(old.address).await.unwrap(), "new");
}

#[tokio::test]
async fn an_agent_that_dies_before_it_takes_over_leaves_the_old_data_plane_in_charge() {
    let dir = tempfile::tempdir().unwrap();
    let old = Agent::killed_in_charge(dir.path()).await;

    let mut new = Agent::start(dir.path(), "new").await;
    until(async || ask(old.address).await.unwrap() == "new").await;
    new.kill().await;
    new.await_end_of_data_plane().await;

    assert_eq!(ask(old.address).await.unwrap(), "old");
    assert_eq!(Agent::start(dir.path(), "third").await.address, old.address);
}

#[tokio::test]
async fn a_data_plane_gives_way_to_an_agent_that_does_not_know_it() {
    let dir = tempfile::tempdir().unwrap();
    let mut old = Agent::killed_in_charge(dir.path()).await;

    let record = dir.path().join(PORTS_FILE);
    // The data plane may notice the end of its agent only after the first write.
    until(async || {
        std::fs::write(&record, "").unwrap();
        ask(old.address).await.is_err()
    })
    .await;

    old.await_end_of_data_plane().await;
}

#[tokio::test]
async fn a_closed_port_refuses_although_the_agent_holds_its_socket_and_reopens_at_its_address() {
    let held_by_agent = Arc::new(desired::listen_for_tcp(([127, 0, 0, 1], 0).into()).unwrap());
    let address = desired::local_address(&held_by_agent).unwrap();
    let job = Arc::new(Job::HealthCheck {
        response: "served".to_owned(),
    });
    let mut jobs = Jobs::new(settings()).unwrap();
    let socket = held_by_agent.try_clone().ok();
    jobs.serve(Port::Ingress(address), job, socket)
        .await
        .unwrap();

    jobs.refuse_outside_clients();
    let refusal = ask(address).await.unwrap_err();
    assert_eq!(refusal.kind(), std::io::ErrorKind::ConnectionRefused);

    jobs.reopen().await;
    assert_eq!(ask(address).await.unwrap(), "served");

    // A lent socket keeps listening, for a successor of any release.
    jobs.set_lent(true).await;
    jobs.refuse_outside_clients();
    assert!(ask(address).await.is_err());
    assert!(rustix::net::sockopt::socket_acceptconn(&held_by_agent).unwrap());
}
