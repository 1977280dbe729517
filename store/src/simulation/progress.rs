//! Checks that a connected majority serves while one fault of the network lasts, and all members
//! soon after its end.
//!
//! It runs before the other faults, which would widen the timeouts. Each bound is that of a LAN,
//! plus round trips.

use std::rc::Rc;
use std::time::Duration;

use futures::future::{join, join_all};
use kontiki_history::{Key, Outcome, Request, Value};

use super::clients::{Record, send};
use super::cluster::{Cluster, Machine, POLL};
use super::executor::{below, now, one_in};
use super::faults::both_ways;
use super::plan::RECOVERY_MAX;
use super::time::{reach, sleep, timeout};
use super::timeline::{count, note};

/// From the start of a fault until the majority serves.
const FAILOVER_MAX: Duration = Duration::from_secs(2);
/// From the end of a fault until all members serve.
const HEALING_MAX: Duration = Duration::from_secs(3);
/// For one write and one read.
const SERVICE_MAX: Duration = Duration::from_millis(700);
/// How long the majority must go on serving.
const OBSERVED: Duration = Duration::from_secs(1);
const FAR: Duration = Duration::from_millis(250);
const SETTLING_MAX: Duration = Duration::from_secs(8);
/// Its number in the history. Its values are far below those of any workload.
const CLIENT: usize = 99;

listed! {
    pub(super) enum Lasting in LASTING {
        /// The round trip becomes 500 ms, and later short again.
        Distance,
        /// One machine loses all packets in one direction.
        OneDirection,
        /// The connections to one machine are blocked.
        InboundPort,
        OutboundPort,
        /// Between two machines.
        OneLink,
        /// All open connections go silent.
        Silence,
        /// No machine reaches another, and their old connections never recover.
        LongPartition,
    }
}

pub(super) async fn check(
    cluster: &Rc<Cluster>,
    record: &Record,
    lasting: Lasting,
) -> Result<(), String> {
    let trial = Trial {
        cluster,
        record,
        round_trip: 2 * cluster.plan.latency,
    };
    let everybody = cluster.machines().len();
    timeout(RECOVERY_MAX, trial.await_all())
        .await
        .map_err(|_| "the new cluster does not serve")?;
    sleep(trial.stretch(OBSERVED)).await;

    let target = cluster
        .leader()
        .filter(|_| !one_in(4))
        .unwrap_or_else(|| cluster.any());
    note(format_args!("{lasting:?} of m{}", target.number));
    count(&format!("{lasting:?}"));
    let (switch, links) = (&cluster.switch, target.links());
    let all_links = cluster
        .machines()
        .iter()
        .flat_map(|machine| machine.links()[0].clone())
        .collect::<Vec<_>>();
    let length = trial.stretch(FAILOVER_MAX) + OBSERVED + trial.stretch(SERVICE_MAX);

    let fault = async {
        match lasting {
            Lasting::Distance => {}
            Lasting::OneDirection => switch.block(&links[below(2) as usize], length).await,
            Lasting::InboundPort => switch.filter(&links[1], length).await,
            Lasting::OutboundPort => switch.filter(&links[0], length).await,
            Lasting::OneLink => {
                switch
                    .block(&both_ways(&target, &cluster.any()), length)
                    .await
            }
            Lasting::Silence => switch.silence(&all_links),
            Lasting::LongPartition => {
                switch.silence(&all_links);
                switch.block(&all_links, 4 * length).await;
            }
        }
    };
    let during = async {
        match lasting {
            Lasting::Distance => trial.move_apart().await,
            Lasting::Silence | Lasting::LongPartition => Ok(()),
            _ => {
                sleep(trial.stretch(FAILOVER_MAX)).await;
                trial
                    .keeps_serving(everybody / 2 + 1, OBSERVED, trial.stretch(SERVICE_MAX))
                    .await
            }
        }
    };
    join(fault, during).await.1?;

    note("the lasting fault has ended");
    sleep(trial.stretch(HEALING_MAX) - SERVICE_MAX).await;
    trial
        .keeps_serving(everybody, Duration::ZERO, trial.stretch(SERVICE_MAX))
        .await
}

struct Trial<'a> {
    cluster: &'a Cluster,
    record: &'a Record,
    round_trip: Duration,
}

impl Trial<'_> {
    /// A handshake and an election take this many round trips, and so do a write and a read on a
    /// follower, at worst.
    fn stretch(&self, time: Duration) -> Duration {
        time + 14 * self.round_trip
    }

    async fn await_all(&self) {
        for machine in self.cluster.machines() {
            while !self.serves(&machine).await {
                sleep(POLL).await;
            }
        }
    }

    /// Every request is served throughout, and elections end.
    async fn move_apart(&self) -> Result<(), String> {
        let everybody = self.cluster.machines().len();
        self.cluster.switch.set_latency(FAR);
        self.keeps_serving(everybody, SETTLING_MAX, RECOVERY_MAX)
            .await?;

        let term = self.cluster.term();
        self.keeps_serving(everybody, SETTLING_MAX, RECOVERY_MAX)
            .await?;
        self.cluster.switch.set_latency(self.cluster.plan.latency);
        self.keeps_serving(everybody, OBSERVED, RECOVERY_MAX)
            .await?;
        if self.cluster.term() == term {
            Ok(())
        } else {
            Err(format!("an election after term {term} had settled"))
        }
    }

    async fn keeps_serving(
        &self,
        members: usize,
        length: Duration,
        limit: Duration,
    ) -> Result<(), String> {
        let (end, machines) = (now() + length, self.cluster.machines());
        loop {
            let next = now() + OBSERVED / 4;
            let served = join_all(
                machines
                    .iter()
                    .map(|machine| timeout(limit, self.serves(machine))),
            )
            .await;
            let serving = served
                .into_iter()
                .filter(|served| matches!(served, Ok(true)))
                .count();
            if serving < members {
                return Err(format!(
                    "{serving} members serve within {limit:?}, but {members} should"
                ));
            }
            if now() >= end {
                return Ok(());
            }
            reach(next).await;
        }
    }

    async fn serves(&self, machine: &Machine) -> bool {
        let value = Value(self.record.borrow().operations.len() as u64);
        for request in [
            Request::Put {
                key: Key(0),
                value,
                lease: None,
            },
            Request::List,
        ] {
            if !matches!(
                send(machine, self.record, CLIENT, &request, RECOVERY_MAX).await,
                Some(Outcome::Done(_))
            ) {
                return false;
            }
        }
        true
    }
}
