//! Finds the server that leads the store, for a fault that is aimed at `leader`.

use std::time::Duration;

use anyhow::{Context as _, Result};
use futures::future::join_all;
use kontiki_admin::etcd::Access;
use kontiki_api::etcdserverpb as pb;
use kontiki_api::etcdserverpb::maintenance_client::MaintenanceClient;
use tokio::time::{sleep, timeout};

use super::control::POLL_INTERVAL;
use super::ready::{Process, Ready};
use kontiki_admin::net;

pub(super) const NAME: &str = "leader";
/// A paused server never answers.
const STATUS_TIMEOUT: Duration = Duration::from_secs(1);
/// An election may be under way.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) fn find(cluster: &Ready) -> Result<String> {
    let files = &cluster.etcdctl;
    let access = Access::default().with_certificate(files.cacert.clone(), files.cert.clone());
    let claim = async |server: &Process| {
        let term = timeout(STATUS_TIMEOUT, term_as_leader(server, &access)).await;
        Some((term.ok()??, server.name.clone()))
    };

    let finding = async {
        loop {
            // A deposed leader may still claim to lead, so the highest term wins.
            let claims = join_all(cluster.servers.iter().map(&claim)).await;
            if let Some((_, name)) = claims.into_iter().flatten().max() {
                return name;
            }
            sleep(POLL_INTERVAL).await;
        }
    };
    let found = net::current_thread()?.block_on(async { timeout(ELECTION_TIMEOUT, finding).await });
    found
        .ok()
        .context("no server leads the store; see `kontiki dev list`")
}

async fn term_as_leader(server: &Process, access: &Access) -> Option<u64> {
    let connection = access.connect(server.client_url.as_ref()?).await.ok()?;
    let mut client = MaintenanceClient::new(connection);
    let status = client.status(pb::StatusRequest {}).await.ok()?.into_inner();
    (status.header?.member_id == status.leader).then_some(status.raft_term)
}
