//! A running store: its leader, and a round below a key prefix of its own.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use futures::future::join_all;
use kontiki_api::etcdserverpb as pb;
use kontiki_api::etcdserverpb::cluster_client::ClusterClient;
use kontiki_api::etcdserverpb::maintenance_client::MaintenanceClient;
use kontiki_etcd_client::locate::{self, Source};
use kontiki_history::Client;
use tokio::time::timeout;

use super::commands::Commands;
use super::retry;
use crate::access::Access;
use crate::quota::{self, QUOTA_SHARE_MAX};
use crate::servers::{Description, Server};
use crate::verify::Arguments;
use crate::verify::clients::{Clients, Settings};
use crate::verify::episode::Traffic as _;
use crate::verify::recording::Recording;
use crate::verify::round::{Cluster, Round};
use crate::verify::store::Workload;
use crate::{clean_up, connection};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
/// What a round of the default clients adds to a store, with a margin.
const ROUND_BYTES_MAX: f64 = 10e6;
const LEADER_TIMEOUT: Duration = Duration::from_secs(10);
/// All but the one that is made of compactions.
const WORKLOADS: [Workload; 3] = [Workload::General, Workload::Writes, Workload::Transactions];

pub(super) struct Store {
    description: Description,
    access: Access,
    members: Vec<pb::Member>,
}

pub(super) fn directory(scope: &str) -> String {
    format!("bench/verify/{scope}")
}

pub(super) fn ensure_harmless(chosen: &[Workload]) -> Result<()> {
    match chosen.iter().find(|workload| !WORKLOADS.contains(workload)) {
        Some(workload) => bail!("--workloads {workload}: a running cluster is never compacted"),
        None => Ok(()),
    }
}

impl Store {
    pub(super) async fn connect(urls: &str, access: &Access) -> Result<Self> {
        let store = locate::Store::at(urls, access, Source::Flag);
        store.check().await?;
        let server = Server::at("cluster", &store).await?;

        let connection = connection::connect_to_any(access, store.endpoints.clone()).await?;
        // A refusal comes before anything is written that would have to be removed.
        let reader = Client::new(connection.clone()).within(&directory("probe"));
        if let Err(status) = reader.revision().await {
            bail!(
                "cannot read below bench/verify/: {}; a store with a login needs --user",
                status.message()
            );
        }

        let list = ClusterClient::new(connection)
            .member_list(pb::MemberListRequest::default())
            .await;
        Ok(Self {
            description: server.description().clone(),
            access: access.clone(),
            members: list
                .context("cannot list the members")?
                .into_inner()
                .members,
        })
    }

    /// The name of the member that leads.
    pub(super) async fn leader(&self) -> Result<String> {
        let find = async || {
            let statuses = self.statuses().await.into_iter().flatten();
            let newest = statuses.max_by_key(|status| status.raft_term);
            let id = newest.context("no member answers")?.leader;
            ensure!(id != 0, "the cluster has no leader");

            let member = self.members.iter().find(|member| member.id == id);
            Ok(member.map_or_else(|| format!("{id:x}"), |member| member.name.clone()))
        };
        retry(LEADER_TIMEOUT, find).await
    }

    /// One for each endpoint.
    async fn statuses(&self) -> Vec<Result<pb::StatusResponse>> {
        let ask = async |endpoint: &String| {
            let connection = connection::connect(&self.access, endpoint).await?;
            let mut client = MaintenanceClient::new(connection);
            anyhow::Ok(client.status(pb::StatusRequest {}).await?.into_inner())
        };
        let ask_in_time = async |endpoint: &String| {
            let answer = timeout(REQUEST_TIMEOUT, ask(endpoint)).await;
            let status = answer.context("no response in time").and_then(|it| it);
            status.with_context(|| format!("{endpoint} does not answer"))
        };
        join_all(self.description.endpoints.iter().map(ask_in_time)).await
    }

    /// A fault must not hit a cluster that lacks a member already, and writes must not fill it.
    async fn ensure_fit(&self) -> Result<()> {
        let mut clusters = Vec::new();
        let mut members = BTreeSet::new();
        for (endpoint, status) in self.description.endpoints.iter().zip(self.statuses().await) {
            let status = status?;
            let header = status.header.context("the response has no header")?;
            clusters.push(header.cluster_id);
            ensure!(
                members.insert((header.cluster_id, header.member_id)),
                "--endpoints names the member at {endpoint} twice"
            );

            let quota_bytes = quota::bytes(&status, endpoint, &self.access).await;
            ensure!(
                status.db_size as f64 + ROUND_BYTES_MAX < quota_bytes as f64 * QUOTA_SHARE_MAX,
                "a round could take the store beyond {:.0} % of its quota: compact and defragment it first",
                QUOTA_SHARE_MAX * 100.0
            );
        }

        clusters.dedup();
        ensure!(clusters.len() <= 1, "--endpoints names several clusters");
        Ok(())
    }

    pub(super) async fn round(
        &self,
        arguments: &Arguments,
        seed: u64,
        scope: &str,
        commands: &mut Commands<'_>,
    ) -> Result<Round> {
        self.ensure_fit().await?;
        let workload = match &arguments.workloads[..] {
            [] => Workload::of_round(&WORKLOADS, seed),
            chosen => Workload::of_round(chosen, seed),
        };
        let mut clients = Clients::start(Settings {
            endpoints: self.description.endpoints.clone(),
            access: self.access.clone(),
            clients: arguments.clients,
            mix: workload.mix(),
            serializable: arguments.serializable,
            seed,
            guest_in: Some(directory(scope)),
        })
        .await?;

        let epoch = Instant::now() - clients.now();
        let served = async {
            commands.play(epoch, Some(self)).await?;
            clients.settle().await
        };
        let error = served.await.err();

        let (history, leaders) = clients.stop().await;
        let asked = self.description.endpoints.len();
        Ok(Round {
            server: self.description.clone(),
            seed,
            setting: format!("{workload}, {asked} of {} members", self.members.len()),
            history: Recording::SharedStore(history),
            cluster: Cluster::Running(None),
            faults: Vec::new(),
            leaders,
            error,
        })
    }

    pub(super) async fn remove(&self, scope: &str) -> Result<()> {
        let endpoints = &self.description.endpoints;
        // A member that has just been healed may still pass on writes. A read comes after them.
        let read = async |endpoint: &String| {
            let connection = connection::connect(&self.access, endpoint).await.ok()?;
            let client = Client::new(connection).within(&directory(scope));
            client.revision().await.ok()
        };
        let reads = endpoints
            .iter()
            .map(|it| timeout(REQUEST_TIMEOUT, read(it)));
        join_all(reads).await;

        let connection = connection::connect_to_any(&self.access, endpoints.clone()).await?;
        clean_up::remove(&connection, &directory(scope)).await
    }
}
