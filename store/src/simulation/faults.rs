//! The faults of machines and of the network. They start at random times, and so overlap; each one
//! ends by itself.

use std::rc::Rc;
use std::time::Duration;

use tokio::sync::oneshot;

use super::cluster::{Cluster, Machine, Serving};
use super::executor::{below, between, millis, now, one_in};
use super::images;
use super::network::{Bottleneck, Link};
use super::overload::Load;
use super::task::spawn_local;
use super::time::{reach, sleep, timeout};
use super::timeline::{count, note};
use crate::io::disk::simulated::Tripwire;

/// How long a fault waits for the disk operation or the answer that it aims at.
const STEP_WAIT: Duration = Duration::from_secs(3);

listed! {
    pub(super) enum Fault in FAULTS {
        Kill,
        /// Kills the member again soon after it has started.
        CrashLoop,
        Restart,
        PowerLoss,
        /// A power loss right after one of the next disk operations.
        CrashAtStep,
        /// A power loss on all machines.
        Blackout,
        /// A blackout right after a client has learned of a write, or of the end of a lease.
        BlackoutAtAnswer,
        FailedSync,
        /// A failure of a rename, a removal, or the sync of a directory.
        FailedRename,
        /// Of the next log segment that is purged, however late that is.
        FailedRetirement,
        FullDisk,
        SlowDisk,
        HungDisk,
        /// A copy of the disk runs at another address.
        CopiedDisk,
        Isolation,
        /// The leader and one more machine are split off from all others.
        SplitOff,
        OneWayPartition,
        /// The link is broken between two machines only.
        BrokenLink,
        /// A firewall blocks the connections to a machine, or those that it opens.
        Firewall,
        SilentConnections,
        SmallMtu,
        Throttle,
        /// Clients send more large values than the links of a machine carry.
        Burst,
        Delay,
        Reset,
        /// A member sees its connections reset, and the others read from them for a while.
        HalfOpen,
        Pause,
        /// A pause that the member's clock does not count.
        Suspend,
        /// A pause or a suspend of the leader that outlasts a lease.
        LeaderStall,
        ClockJump,
        LeaderTransfer,
        /// A member forwards requests but hears nothing, while the others write on under a new
        /// leader.
        LeftBehind,
    }
}

/// Returns when the last fault has ended.
pub(super) async fn inject(cluster: &Rc<Cluster>) {
    let plan = &cluster.plan;
    let mut running = Vec::new();
    let end = now() + plan.length;
    while now() < end {
        sleep(between(Duration::ZERO, plan.calm)).await;
        // Wakes the clients, so that the fault hits requests in flight.
        cluster.rush.notify_waiters();
        sleep(between(
            Duration::ZERO,
            4 * plan.latency + 2 * plan.sync_time,
        ))
        .await;

        let fault = plan.faults[below(plan.faults.len() as u64) as usize];
        let target = match cluster.leader() {
            Some(leader) if one_in(2) => leader,
            _ => cluster.any(),
        };
        let length = if one_in(3) {
            millis(1000, 6000)
        } else {
            millis(10, 1000)
        };

        note(format_args!(
            "{fault:?} of m{} for {length:.0?}",
            target.number
        ));
        count(&format!("{fault:?}"));
        running.push(spawn_local(strike(cluster.clone(), fault, target, length)));
    }

    for fault in running {
        fault.await.unwrap();
    }

    // What a failed operation has left on a disk may show only at the next start.
    for machine in cluster
        .machines()
        .iter()
        .filter(|machine| machine.process().has_bad_disk())
    {
        machine.process().kill();
    }
}

async fn strike(cluster: Rc<Cluster>, fault: Fault, machine: Rc<Machine>, length: Duration) {
    let switch = &cluster.switch;
    let process = machine.process();
    let disk = &machine.disk;
    let links = machine.links();
    match fault {
        Fault::Kill => machine.hold(sleep(length)).await,
        Fault::CrashLoop => {
            for _ in 0..3 {
                machine.process().kill();
                sleep(millis(50, 1000)).await;
            }
        }
        Fault::Restart => {
            if let Some(stopping) = machine.call(async |serving| serving.member.shutdown().await) {
                // Another fault may kill it first.
                let _ = stopping.await;
                machine.hold(sleep(length)).await;
            }
        }
        Fault::PowerLoss => lose_power(&cluster, &machine, length).await,
        Fault::CrashAtStep => {
            let (done, tripped) = oneshot::channel();
            disk.set(|faults| {
                faults.tripwire = Some(Tripwire {
                    skipped: below(8),
                    only_names: one_in(2),
                    done,
                })
            });
            if let Ok(Ok(step)) = timeout(STEP_WAIT, tripped).await {
                reach(step).await;
                lose_power(&cluster, &machine, length).await;
            }
        }
        Fault::Blackout => black_out(&cluster, length).await,
        Fault::BlackoutAtAnswer => {
            let answer = if one_in(2) {
                &cluster.written
            } else {
                &cluster.lease_gone
            };
            if timeout(STEP_WAIT, answer.notified()).await.is_ok() {
                black_out(&cluster, length).await;
            }
        }
        Fault::FailedSync => {
            during(length, |is_on| {
                disk.set(|faults| faults.fails_next_sync = is_on)
            })
            .await
        }
        Fault::FailedRename => {
            let skipped = below(4) as u32;
            during(STEP_WAIT, |is_on| {
                disk.set(|faults| faults.fails_name_after = is_on.then_some(skipped))
            })
            .await;
        }
        Fault::FailedRetirement => disk.set(|faults| faults.fails_next_retirement = true),
        Fault::FullDisk => during(length, |is_on| disk.set(|faults| faults.is_full = is_on)).await,
        Fault::SlowDisk => {
            let slow = millis(10, 500);
            let usual = cluster.plan.sync_time;
            during(length, |is_on| {
                disk.set(|faults| faults.sync_time = if is_on { slow } else { usual })
            })
            .await;
        }
        Fault::HungDisk => {
            disk.hang(length);
            sleep(length).await;
        }
        Fault::CopiedDisk => {
            images::run_copy(&cluster, &machine, images::Intent::Stay, length).await;
        }
        Fault::SmallMtu => {
            // Values are small, so the limit is too.
            let mtu = Bottleneck::Mtu(130 + below(400) as usize);
            switch.narrow(&links.concat(), mtu, length).await;
        }
        Fault::Throttle => {
            let rate = Bottleneck::BytesPerSecond(500 + below(10_000) as u32);
            switch.narrow(&links[below(2) as usize], rate, length).await;
        }
        Fault::Burst => {
            let load = Load::of_burst();
            let writes = load.offer(|| cluster.any(), length);
            let links = &links[below(2) as usize];
            switch.share(links, load.bytes_per_second, writes).await;
        }
        Fault::Isolation => switch.block(&links.concat(), length).await,
        Fault::SplitOff => {
            let leader = cluster.leader().unwrap_or(machine);
            let cut = around(&leader, &cluster.any());
            futures::future::join(switch.block(&cut, length), rush(&cluster)).await;
        }
        Fault::OneWayPartition => switch.block(&links[below(2) as usize], length).await,
        Fault::BrokenLink => {
            switch
                .block(&both_ways(&machine, &cluster.any()), length)
                .await
        }
        Fault::Firewall => switch.filter(&links[below(2) as usize], length).await,
        Fault::SilentConnections => switch.silence(&links.concat()),
        Fault::Delay => {
            let links = &links[below(2) as usize];
            let delay = millis(5, 400);
            during(length, |is_on| {
                switch.delay(links, if is_on { delay } else { Duration::ZERO })
            })
            .await;
        }
        Fault::Reset => switch.reset(&if one_in(2) {
            links.concat()
        } else {
            both_ways(&machine, &cluster.any())
        }),
        Fault::HalfOpen => switch.reset_callers(&links[0], between(Duration::ZERO, length / 4)),
        Fault::Pause => {
            during(length, |is_on| {
                if is_on {
                    process.pause()
                } else {
                    process.resume()
                }
            })
            .await
        }
        // Two at once would set the clock back.
        Fault::Suspend if process.is_paused() => {}
        Fault::Suspend => {
            let clock = process.clock();
            during(length, |is_on| {
                if is_on {
                    process.pause()
                } else {
                    process.resume()
                }
            })
            .await;
            // Unlike a pause, a suspend stops the monotonic clock.
            process.set_clock(clock);
        }
        Fault::LeaderStall => {
            let stall = if one_in(2) {
                Fault::Pause
            } else {
                Fault::Suspend
            };
            let leader = cluster.leader();
            Box::pin(strike(
                cluster.clone(),
                stall,
                leader.unwrap_or(machine),
                millis(3000, 5000),
            ))
            .await;
        }
        Fault::LeftBehind => {
            let overtake = async {
                rush(&cluster).await;
                let transfer =
                    async |serving: Serving| serving.member.transfer_leadership(None).await;
                drop(cluster.leader().map(|leader| leader.call(transfer)));
                rush(&cluster).await;
            };
            futures::future::join(switch.block(&links[1], millis(500, 2500)), overtake).await;
        }
        Fault::ClockJump => process.set_clock(process.clock() + length * 10),
        Fault::LeaderTransfer => {
            drop(machine.call(async |serving| serving.member.transfer_leadership(None).await))
        }
    }
}

/// Keeps the clients busy for a moment.
async fn rush(cluster: &Cluster) {
    for _ in 0..10 {
        cluster.rush.notify_waiters();
        sleep(millis(5, 50)).await;
    }
}

async fn during(length: Duration, switch: impl Fn(bool)) {
    switch(true);
    sleep(length).await;
    switch(false);
}

pub(super) fn both_ways(one: &Machine, other: &Machine) -> Vec<Link> {
    vec![(one.number, other.number), (other.number, one.number)]
}

/// The links between these two machines and all others.
pub(super) fn around(one: &Machine, other: &Machine) -> Vec<Link> {
    let inner = both_ways(one, other);
    let mut links = [one.links(), other.links()].concat().concat();
    links.retain(|link| !inner.contains(link));
    links
}

async fn black_out(cluster: &Cluster, length: Duration) {
    let machines = cluster.machines();
    let outages = machines
        .iter()
        .map(|machine| lose_power(cluster, machine, between(length / 4, length)));
    futures::future::join_all(outages).await;
}

/// The other machines notice nothing until it is back and resets their connections.
async fn lose_power(cluster: &Cluster, machine: &Machine, length: Duration) {
    let links = machine.links().concat();
    let outage = async {
        let unsynced = machine.disk.lose_power();
        note(format_args!(
            "m{} loses power with {unsynced} unsynced writes",
            machine.number
        ));
        if unsynced > 0 {
            count("power lost with unsynced writes");
        }
        cluster.switch.reset(&links);
        cluster.switch.block(&links, length).await;
    };
    machine.hold(outage).await;
}
