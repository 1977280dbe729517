//! A cluster of `kontiki store` processes, or of etcd's.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use kontiki_api::etcdserverpb as pb;
use kontiki_api::etcdserverpb::kv_client::KvClient;
use kontiki_api::etcdserverpb::maintenance_client::MaintenanceClient;
use kontiki_eventually::free_port;
use tonic::transport::{Channel, Endpoint};

use crate::dev::TIMEOUT;
use crate::programs::{kontiki, pinned};
use crate::{Etcdctl, Kubectl, Process, print_logs, wait_for};

pub struct StoreCluster {
    pub members: Vec<Member>,
    arguments: Vec<String>,
    dir: tempfile::TempDir,
}

pub struct Member {
    name: String,
    pub client_url: String,
    pub peer_url: String,
    /// The initial cluster, for a member that joins a running cluster.
    joins: Option<String>,
    process: Option<Process>,
}

impl Member {
    fn new(index: usize) -> Self {
        let url = || format!("http://127.0.0.1:{}", free_port());
        Self {
            name: format!("m{index}"),
            client_url: url(),
            peer_url: url(),
            joins: None,
            process: None,
        }
    }
}

/// Makes the command for [`StoreCluster::start_member_by`].
pub fn kontiki_store() -> Command {
    let mut command = kontiki();
    command.arg("store");
    command
}

/// The pinned etcd, for [`StoreCluster::start_member_by`].
pub fn etcd() -> Command {
    let mut command = Command::new(pinned("etcd"));
    command.env("ETCD_UNSUPPORTED_ARCH", std::env::consts::ARCH);
    command
}

impl StoreCluster {
    /// Chooses names and ports, but starts nothing.
    pub fn new(size: usize) -> Self {
        Self {
            members: (0..size).map(Member::new).collect(),
            arguments: Vec::new(),
            dir: tempfile::tempdir().unwrap(),
        }
    }

    /// Starts one member of any program with etcd's flags, and does not wait for it.
    pub fn single(command: &mut Command) -> Self {
        let mut cluster = Self::new(1);
        cluster.start_member_by(0, command);
        cluster
    }

    /// Starts `size` members, and waits until each serves linearizable reads.
    pub async fn start(size: usize) -> Self {
        Self::start_with(size, &[]).await
    }

    /// Starts a cluster with further arguments for every member.
    pub async fn start_with(size: usize, arguments: &[&str]) -> Self {
        Self::start_on(size, arguments, |_| {}).await
    }

    /// Starts a cluster after `prepare`, which can set up the members' directories.
    pub async fn start_on(size: usize, arguments: &[&str], prepare: impl FnOnce(&Self)) -> Self {
        let mut cluster = Self::new(size);
        cluster.arguments = arguments.iter().map(ToString::to_string).collect();
        prepare(&cluster);
        for i in 0..size {
            cluster.start_member(i);
        }
        for i in 0..size {
            cluster.await_ready(i).await;
        }
        cluster
    }

    #[expect(clippy::len_without_is_empty, reason = "a cluster is never empty")]
    pub fn len(&self) -> usize {
        self.members.len()
    }

    pub fn start_member(&mut self, i: usize) {
        // The default depends on the cores, and clusters should test both ways on any machine.
        let io_threads = if i == 1 { "0" } else { "2" };
        self.start_member_by(i, kontiki_store().env("ETCD_IO_THREADS", io_threads));
    }

    /// Appends the member's flags to a command, and starts that.
    pub fn start_member_by(&mut self, i: usize, command: &mut Command) {
        assert!(!self.is_running(i), "member {i} is already running");
        let member = &self.members[i];
        let state = if member.joins.is_some() {
            "existing"
        } else {
            "new"
        };

        command
            .args(self.identity_flags(i))
            .args(["--listen-client-urls", &member.client_url])
            .args(["--advertise-client-urls", &member.client_url])
            .args(["--listen-peer-urls", &member.peer_url])
            .args(["--initial-cluster-state", state])
            .args(&self.arguments);
        let process = Process::spawn(&member.name, command, &self.log(i));
        self.members[i].process = Some(process);
    }

    /// The flags that `snapshot restore` takes too.
    pub fn identity_flags(&self, i: usize) -> [String; 5] {
        let member = &self.members[i];
        let founders = self.members.iter().filter(|m| m.joins.is_none());
        let founders: Vec<_> = founders
            .map(|m| format!("{}={}", m.name, m.peer_url))
            .collect();
        let cluster = member.joins.clone().unwrap_or_else(|| founders.join(","));

        [
            format!("--name={}", member.name),
            format!("--data-dir={}", self.data_dir(i).display()),
            format!("--initial-advertise-peer-urls={}", member.peer_url),
            format!("--initial-cluster={cluster}"),
            "--initial-cluster-token=test".to_owned(),
        ]
    }

    /// Prepares a new member without starting it, and returns its index.
    pub fn prepare_member(&mut self) -> usize {
        let i = self.len();
        self.members.push(Member::new(i));
        self.set_initial_cluster(i, "");
        i
    }

    /// Sets the new member's `--initial-cluster`: `name=url,…` of all members, including itself.
    pub fn set_initial_cluster(&mut self, i: usize, cluster: &str) {
        self.members[i].joins = Some(cluster.to_owned());
    }

    pub fn name(&self, i: usize) -> &str {
        &self.members[i].name
    }

    pub fn peer_url(&self, i: usize) -> String {
        self.members[i].peer_url.clone()
    }

    pub fn kill(&mut self, i: usize) {
        // Dropping sends SIGKILL and waits.
        drop(self.members[i].process.take());
    }

    pub fn process(&mut self, i: usize) -> &mut Process {
        self.members[i]
            .process
            .as_mut()
            .expect("the member is running")
    }

    pub fn forget(&mut self, i: usize) {
        self.members[i].process = None;
    }

    pub fn is_running(&self, i: usize) -> bool {
        self.members[i].process.is_some()
    }

    pub fn client_url(&self, i: usize) -> String {
        self.members[i].client_url.clone()
    }

    pub fn endpoints(&self) -> String {
        (0..self.len())
            .map(|i| self.client_url(i))
            .collect::<Vec<_>>()
            .join(",")
    }

    /// Starts `kontiki control` on this store, with its output in `control.log`, and waits until its
    /// controllers work.
    pub fn start_control(&self, flags: &[&str]) -> (Process, Kubectl) {
        let mut command = kontiki();
        command
            .current_dir(self.path())
            .env_remove("KONTIKI_LOG")
            .args(["control", "--data-dir=control", "--kubeconfig=kubeconfig"])
            .arg(format!("--etcd-servers={}", self.endpoints()))
            .arg(format!("--api-listen=127.0.0.1:{}", free_port()))
            .args(flags);
        let control = Process::spawn("control", &mut command, &self.path().join("control.log"));

        let kubectl = Kubectl::new(self.path().join("kubeconfig"), self.path());
        for object in ["--raw=/readyz", "serviceaccount/default"] {
            wait_for(object, TIMEOUT, || {
                kubectl.succeeds(&["get", object]).then_some(())
            });
        }
        (control, kubectl)
    }

    /// Makes a client for these members.
    pub fn etcdctl(&self, members: &[usize]) -> Etcdctl {
        let urls: Vec<_> = members.iter().map(|i| self.client_url(*i)).collect();
        Etcdctl::new(&urls.join(","))
    }

    /// Has the members' data and logs, and room for the test's own files.
    pub fn path(&self) -> &Path {
        self.dir.path()
    }

    pub fn data_dir(&self, i: usize) -> PathBuf {
        self.dir.path().join(&self.members[i].name)
    }

    pub fn log(&self, i: usize) -> PathBuf {
        self.dir
            .path()
            .join(format!("{}.log", self.members[i].name))
    }

    pub fn logged(&self, i: usize) -> String {
        std::fs::read_to_string(self.log(i)).unwrap_or_default()
    }

    pub fn channels(&self) -> Vec<Channel> {
        (0..self.len()).map(|i| self.channel(i)).collect()
    }

    /// A lazy connection to one member.
    pub fn channel(&self, i: usize) -> Channel {
        let endpoint = Endpoint::from_shared(self.client_url(i)).unwrap();
        endpoint
            .connect_timeout(Duration::from_secs(1))
            .timeout(Duration::from_secs(10))
            .tcp_nodelay(true)
            .connect_lazy()
    }

    pub async fn await_ready(&self, i: usize) {
        let deadline = tokio::time::Instant::now() + Duration::from_secs(20);
        let mut client = KvClient::new(self.channel(i));
        loop {
            let read = client
                .range(pb::RangeRequest {
                    key: "ready".into(),
                    ..Default::default()
                })
                .await;
            match read {
                Ok(_) => return,
                Err(status) if tokio::time::Instant::now() > deadline => {
                    panic!("member {i} is not ready: {status}")
                }
                Err(_) => tokio::time::sleep(Duration::from_millis(10)).await,
            }
        }
    }

    /// Checks that all running members have the same history.
    pub async fn assert_same_hash(&self) {
        let mut revision = 0;
        let mut hashes = Vec::new();
        for member in (0..self.len()).filter(|member| self.is_running(*member)) {
            let mut client = MaintenanceClient::new(self.channel(member));
            let answer = client
                .hash_kv(pb::HashKvRequest { revision })
                .await
                .unwrap()
                .into_inner();
            revision = answer.hash_revision;
            hashes.push(answer.hash);
        }
        assert!(
            hashes.iter().all(|hash| *hash == hashes[0]),
            "hashes at revision {revision}: {hashes:?}"
        );
    }

    /// Waits for a leader, and returns its index.
    pub async fn leader(&self) -> usize {
        let deadline = tokio::time::Instant::now() + Duration::from_secs(10);
        loop {
            for i in (0..self.len()).filter(|i| self.is_running(*i)) {
                if is_leader(self.channel(i)).await {
                    return i;
                }
            }
            assert!(tokio::time::Instant::now() < deadline, "no leader");
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }
}

impl Drop for StoreCluster {
    fn drop(&mut self) {
        let members = self.members.drain(..);
        let exits: Vec<_> = members.map(|m| m.process?.exit_status()).collect();

        if std::thread::panicking() {
            // A member that a signal has ended logs nothing.
            eprintln!("members that had exited: {exits:?}");
            print_logs(self.path());
        }
    }
}

pub async fn is_leader(member: Channel) -> bool {
    let mut client = MaintenanceClient::new(member);
    let Ok(status) = client.status(pb::StatusRequest {}).await else {
        return false;
    };
    let status = status.into_inner();
    status
        .header
        .is_some_and(|header| header.member_id == status.leader)
}
