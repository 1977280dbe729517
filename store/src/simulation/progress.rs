//! Checks that a connected majority serves while one fault lasts, and all members soon after its
//! end.
//!
//! It runs before the other faults, which would widen the timeouts. Each bound is that of a LAN,
//! plus round trips.

use std::rc::Rc;
use std::time::Duration;

use futures::future::{join, join_all};
use kontiki_history::{Key, Outcome, Request, Value};

use super::clients::{Record, no_op, send};
use super::cluster::{Cluster, Machine, POLL};
use super::executor::{below, now, one_in};
use super::faults::both_ways;
use super::images::{self, Intent};
use super::network::Bottleneck;
use super::overload::Overload;
use super::plan::RECOVERY_MAX;
use super::time::{reach, sleep, timeout};
use super::timeline::{count, note};

/// The longest time from the start of a fault until the majority serves.
const FAILOVER_MAX: Duration = Duration::from_secs(2);
/// The same for a fault that lets heartbeats through.
const GRAY_FAILOVER_MAX: Duration = Duration::from_secs(3);
const MTU: usize = 1300;
const TRICKLE_BYTES_PER_SECOND: u32 = 4000;
/// A queue that fills adds this much delay in twice this time.
const BLOAT_STEP: Duration = Duration::from_millis(50);
const BLOAT_STEPS: u32 = 10;
/// The size of an entry that needs several packets.
const LARGE_BYTES: usize = 3000;
/// The longest time from the end of a fault until all members serve.
const HEALING_MAX: Duration = Duration::from_secs(3);
/// The longest time for one write and one read.
const SERVICE_MAX: Duration = Duration::from_millis(700);
/// How long the majority must go on serving.
const OBSERVED: Duration = Duration::from_secs(1);
const FAR: Duration = Duration::from_millis(250);
const SETTLING_MAX: Duration = Duration::from_secs(8);
/// The client's number in the history. Its values are far below those of any workload.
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
        /// The fault is between two machines.
        OneLink,
        /// All open connections go silent.
        Silence,
        /// No machine reaches another, and their old connections never recover.
        LongPartition,
        /// Large packets to and from one machine are lost.
        BlackHole,
        /// What one machine sends gets through, but hardly faster than its heartbeats.
        Trickle,
        DiskHang,
        /// A copy of one machine tries to take its place.
        Clone,
        /// A member forgets writes that only a bare quorum had.
        Rollback,
        /// The queues to and from one machine fill up, slowly enough for its timeouts to follow.
        Bufferbloat,
        /// Clients send ten times what a slow link carries.
        Overload,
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

    let target = match cluster.leader() {
        Some(leader) if !one_in(4) => leader,
        _ => cluster.any(),
    };
    note(format_args!("{lasting:?} of m{}", target.number));
    count(&format!("{lasting:?}"));

    let switch = &cluster.switch;
    let links = target.links();
    let all_links = cluster
        .machines()
        .iter()
        .flat_map(|machine| machine.links()[0].clone())
        .collect::<Vec<_>>();

    let failover_max = trial.stretch(match lasting {
        Lasting::BlackHole | Lasting::Trickle | Lasting::DiskHang | Lasting::Bufferbloat => {
            GRAY_FAILOVER_MAX
        }
        _ => FAILOVER_MAX,
    });
    let length = failover_max + OBSERVED + trial.stretch(SERVICE_MAX);

    let fault = async {
        match lasting {
            Lasting::Distance | Lasting::Clone | Lasting::Rollback | Lasting::Overload => {}
            Lasting::BlackHole => {
                switch
                    .narrow(&links.concat(), Bottleneck::Mtu(MTU), length)
                    .await
            }
            Lasting::Trickle => {
                let rate = Bottleneck::BytesPerSecond(TRICKLE_BYTES_PER_SECOND);
                switch.narrow(&links[0], rate, length).await;
            }
            Lasting::Bufferbloat => {
                let end = now() + length;
                for step in 1..=BLOAT_STEPS {
                    // Jitter of this size would start an election by itself.
                    switch.delay_exactly(&links.concat(), step * (BLOAT_STEP + trial.round_trip));
                    sleep(2 * BLOAT_STEP).await;
                }
                reach(end).await;
                switch.delay_exactly(&links.concat(), Duration::ZERO);
            }
            Lasting::DiskHang => {
                target.disk.hang(length);
                sleep(length).await;
            }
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
            Lasting::Overload => Overload::draw(cluster).check(cluster).await,
            Lasting::Clone => trial.clone_machine(&target).await,
            Lasting::Rollback => trial.roll_back(&target).await,
            _ => {
                // Some faults show only when there is work to do.
                let _ = timeout(
                    failover_max,
                    join(write_large(&cluster.any()), sleep(failover_max)),
                )
                .await;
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

async fn write_large(machine: &Machine) -> bool {
    let write = machine.call(async |serving| serving.member.propose(no_op(LARGE_BYTES)).await);
    match write {
        Some(write) => matches!(write.await, Ok(Ok(_))),
        None => false,
    }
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

    /// The copy exits, and nobody notices that it was there.
    async fn clone_machine(&self, original: &Machine) -> Result<(), String> {
        let everybody = self.cluster.machines().len();
        let length = self.stretch(HEALING_MAX);

        let copy = images::run_copy(self.cluster, original, Intent::Move, length);
        let serving = self.keeps_serving(everybody, length, self.stretch(SERVICE_MAX));
        match join(copy, serving).await {
            (true, served) => served,
            (false, _) => Err("the copy keeps running".to_owned()),
        }
    }

    /// The rolled-back member meets only those that have missed the writes which it forgot. If they
    /// elect a leader, the history shows the loss.
    async fn roll_back(&self, forgetful: &Machine) -> Result<(), String> {
        let switch = &self.cluster.switch;
        let image = images::take(forgetful);
        self.await_all().await;
        sleep(self.stretch(OBSERVED)).await;

        let mut others = self.cluster.machines();
        others.retain(|machine| machine.number != forgetful.number);
        let (laggards, partners) = others.split_at(others.len() / 2);
        let links_of = |machines: &[Rc<Machine>]| -> Vec<_> {
            machines
                .iter()
                .flat_map(|machine| machine.links().concat())
                .collect()
        };
        let length = self.stretch(HEALING_MAX);

        // The reset drops the entries that wait for the laggards.
        let cut = links_of(laggards);
        join(switch.block(&cut, length), self.try_for(forgetful, length)).await;
        switch.reset(&cut);

        images::restore(forgetful, &image, async {}).await;
        let cut = links_of(partners);
        join(
            switch.block(&cut, length),
            self.try_for(&laggards[0], length),
        )
        .await;

        let recovered = timeout(RECOVERY_MAX, images::await_recovery(forgetful)).await;
        recovered.map_err(|_| "the rolled-back member does not catch up".to_owned())
    }

    async fn try_for(&self, machine: &Machine, length: Duration) {
        let attempts = async {
            while !self.serves(machine).await {
                sleep(POLL).await;
            }
        };
        let _ = timeout(length, attempts).await;
    }

    async fn keeps_serving(
        &self,
        members: usize,
        length: Duration,
        limit: Duration,
    ) -> Result<(), String> {
        let end = now() + length;
        let machines = self.cluster.machines();
        loop {
            let next = now() + OBSERVED / 4;
            let served =
                join_all(machines.iter().map(|machine| {
                    timeout(limit, join(self.serves(machine), write_large(machine)))
                }))
                .await;
            let serving = served
                .into_iter()
                .filter(|served| matches!(served, Ok((true, true))))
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
