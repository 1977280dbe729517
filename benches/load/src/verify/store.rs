//! One round on a new cluster of a store.

use std::fmt;

use anyhow::Result;
use clap::ValueEnum;
use kontiki_history::Mix;

use super::clients::{Clients, Settings};
use super::recording::Recording;
use super::round::{Cluster, Round};
use super::schedule::Plan;
use super::{Arguments, episode, faults};
use crate::access::Access;
use crate::servers::{Program, Servers};

#[derive(ValueEnum, Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Workload {
    /// Reads, writes, leases and compactions.
    General,
    /// Writes at a high rate, without compactions.
    Writes,
    /// Puts and deletions, and compactions up to the newest revision.
    Compactions,
    /// Transactions, some of which read a revision that is compacted or lies ahead.
    Transactions,
}

impl Workload {
    /// The chosen workloads, or else all, take turns across consecutive seeds.
    pub(super) fn of_round(chosen: &[Self], seed: u64) -> Self {
        let all = match chosen {
            [] => Self::value_variants(),
            _ => chosen,
        };
        all[(seed % all.len() as u64) as usize]
    }

    pub(super) fn mix(self) -> Mix {
        match self {
            Self::General => Mix::General,
            Self::Writes => Mix::Writes,
            Self::Compactions => Mix::Compactions,
            Self::Transactions => Mix::Transactions,
        }
    }
}

impl fmt::Display for Workload {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let value = self.to_possible_value().expect("no workload is hidden");
        f.write_str(value.get_name())
    }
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
    let server = servers.describe().remove(0);

    let workload = Workload::of_round(&arguments.workloads, plan.seed);
    let mut clients = Clients::start(Settings {
        endpoints: server.endpoints.clone(),
        access: Access::default(),
        clients: arguments.clients,
        mix: workload.mix(),
        serializable: arguments.serializable,
        seed: plan.seed,
        guest_in: None,
    })
    .await?;

    let mut injected = Vec::new();
    let served = async {
        for episode in &plan.episodes {
            episode::play(episode, servers.get_mut(0), &mut clients, &mut injected).await?;
        }
        clients.settle().await?;
        servers.get_mut(0).ensure_running()
    };
    // The history is checked even if the cluster has failed.
    let error = served.await.err();

    let (history, leaders) = clients.stop().await;
    servers.stop().await?;
    Ok(Round {
        server,
        seed: plan.seed,
        setting: match plan.members {
            1 => format!("{workload}, 1 member"),
            members => format!("{workload}, {members} members"),
        },
        history: Recording::Store(history),
        cluster: Cluster::Started,
        faults: injected,
        leaders,
        error,
    })
}
