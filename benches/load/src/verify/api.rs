//! One round on a new cluster that serves the Kubernetes API.

use std::time::Duration;

use anyhow::{Context as _, Result};
use kontiki_history::Request;
use tokio::time::timeout;

use super::episode::Traffic;
use super::leaders::Leaders;
use super::recording::Recording;
use super::round::{Cluster, Round};
use super::schedule::Plan;
use super::{Arguments, episode, faults};
use crate::access::Access;
use crate::api_load::{ApiLoad, Settings};
use crate::connection;
use crate::servers::{Program, Servers};

/// A request to the API costs many times what one to a store does.
pub(super) const THINK_TIME: Duration = Duration::from_millis(100);
const COMPACT_TIMEOUT: Duration = Duration::from_secs(2);

struct Clients {
    load: ApiLoad,
    /// Those of the store.
    endpoints: Vec<String>,
}

pub(super) async fn round(arguments: &Arguments, program: &Program, plan: &Plan) -> Result<Round> {
    let kinds = plan.faults();
    let mut servers = Servers::start_one(
        faults::isolation(&kinds)?,
        arguments.dir.as_deref(),
        &episode::prepared(program, &kinds),
        plan.members,
    )
    .await?;
    let configs = servers.await_api(program).await?;
    let server = servers.describe().remove(0);

    let load = ApiLoad::start(Settings {
        servers: configs,
        namespace: "default".to_owned(),
        clients: arguments.clients.into(),
        think_time: THINK_TIME,
        seed: plan.seed,
    })
    .await?;
    let leaders = Leaders::observe(&server.endpoints, &Access::default(), load.epoch());
    let mut clients = Clients {
        load,
        endpoints: server.endpoints.clone(),
    };

    let mut injected = Vec::new();
    let served = async {
        for episode in &plan.episodes {
            episode::play(episode, servers.get_mut(0), &mut clients, &mut injected).await?;
            clients.load.await_serving().await?;
        }
        clients.load.settle().await
    };
    // The history is checked even if the cluster has failed. A crash explains more than its
    // effects.
    let served = served.await;
    let error = servers.ensure_api_running().and(served).err();

    let setting = setting(plan.members, &clients.load);
    let history = clients.load.stop().await;
    servers.stop().await?;
    Ok(Round {
        server,
        seed: plan.seed,
        setting,
        history: Recording::Api(history),
        cluster: Cluster::Started,
        faults: injected,
        leaders: leaders.stop(),
        error,
    })
}

pub(super) fn setting(servers: usize, load: &ApiLoad) -> String {
    let servers = match servers {
        1 => "1 server".to_owned(),
        _ => format!("{servers} servers"),
    };
    match load.listed_changes() {
        0 => format!("API, {servers}"),
        changes => format!("API, {servers}, changes read from lists: {changes}"),
    }
}

impl Traffic for Clients {
    fn now(&self) -> Duration {
        self.load.epoch().elapsed()
    }

    async fn probe(&mut self, cut_off: usize) -> Result<()> {
        let other = (cut_off + 1) % self.endpoints.len();
        self.load.await_write(other).await.with_context(|| {
            format!("the majority does not write while member {cut_off} is cut off")
        })?;

        self.load.list(cut_off).await;
        Ok(())
    }

    /// Only up to what the watches have recorded, so that the history keeps all changes.
    async fn compact(&mut self, member: usize) {
        let revision = self.load.recorded().0.cast_signed();
        let compact = async {
            let connected = connection::connect(&Access::default(), &self.endpoints[member]).await;
            let client = kontiki_history::Client::new(connected.ok()?);
            Some(client.send(&Request::Compact { revision }).await)
        };
        let _ = timeout(COMPACT_TIMEOUT, compact).await;
    }
}
