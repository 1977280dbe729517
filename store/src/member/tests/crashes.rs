//! Crashes: each member has its own runtime, which is dropped to simulate a kill.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::runtime::Runtime;

use super::{Cluster, get, put, run, until, within};
use crate::ids::MemberId;
use crate::io::disk::LocalDisk;
use crate::io::random::SystemRandom;
use crate::member::{Member, Timing};
use crate::wal::{Wal, WalOptions};
use crate::wal_format::segment::Owner;
use crate::wal_format::{Entry, EntryId};

struct Process {
    /// `None` while it is being dropped.
    runtime: Option<Runtime>,
    member: Member,
}

impl Process {
    fn start(cluster: &Cluster, id: MemberId) -> Self {
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(1)
            .enable_all()
            .build()
            .expect("a runtime");
        let config = cluster.config(id);
        let member =
            runtime.block_on(async { tokio::spawn(Member::start(config)).await.unwrap().unwrap() });
        Self {
            runtime: Some(runtime),
            member,
        }
    }

    /// Stops all tasks immediately: sockets close, nothing is flushed.
    fn kill(self) {
        drop(self);
    }

    fn runtime(&self) -> &Runtime {
        self.runtime
            .as_ref()
            .expect("the runtime exists until the process is dropped")
    }

    fn put(&self, key: String) {
        let member = self.member.clone();
        let write = async move { within(member.propose(put(&key, "v"))).await.unwrap() };
        self.runtime()
            .block_on(async { tokio::spawn(write).await.unwrap() });
    }

    fn leader(&self) -> MemberId {
        let mut leadership = self.member.leadership();
        let leader = async move {
            leadership
                .wait_for(|now| now.leader.is_some())
                .await
                .unwrap()
                .leader
                .unwrap()
        };
        self.runtime().block_on(within(leader))
    }

    fn read_barrier(&self) {
        let member = self.member.clone();
        let barrier = async move { within(member.read_barrier()).await.unwrap() };
        self.runtime()
            .block_on(async { tokio::spawn(barrier).await.unwrap() });
    }
}

/// Also runs after a failed assertion, whose message an abort would hide.
impl Drop for Process {
    fn drop(&mut self) {
        // A runtime in shutdown rejects blocking work, which looks like a disk failure to Raft.
        // That must not abort the test process.
        self.member
            .parts
            .replica
            .stopping
            .store(true, std::sync::atomic::Ordering::SeqCst);
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_timeout(Duration::from_secs(10));
        }
    }
}

/// Kills and restarts the leader three times while a survivor takes writes.
#[test]
fn no_acknowledged_write_is_lost_when_the_leader_is_killed() {
    let mut cluster = Cluster::layout(3);
    cluster.timing = Timing::default();
    let ids: Vec<MemberId> = cluster.peers.keys().copied().collect();
    let mut processes: BTreeMap<MemberId, Process> = ids
        .iter()
        .map(|id| (*id, Process::start(&cluster, *id)))
        .collect();
    let mut acknowledged = 0;
    for _round in 0..3 {
        let leader = processes.values().next().unwrap().leader();
        for _ in 0..20 {
            processes[&leader].put(format!("k{acknowledged}"));
            acknowledged += 1;
        }
        let killed = Instant::now();
        processes.remove(&leader).unwrap().kill();
        let survivor = processes.values().next().unwrap();
        survivor.put(format!("k{acknowledged}"));
        acknowledged += 1;
        eprintln!(
            "from kill to next acknowledged write: {:?}",
            killed.elapsed()
        );
        for _ in 0..20 {
            survivor.put(format!("k{acknowledged}"));
            acknowledged += 1;
        }
        processes.insert(leader, Process::start(&cluster, leader));
    }
    for process in processes.values() {
        process.read_barrier();
        for number in 0..acknowledged {
            assert_eq!(
                get(&process.member, &format!("k{number}")).as_deref(),
                Some("v"),
                "write {number}"
            );
        }
        assert_eq!(
            process.member.reader().revision().0,
            acknowledged + 1,
            "each write is applied once"
        );
    }
    for (_, process) in processes {
        process.kill();
    }
}

/// The leader is killed while a follower forwards the writes of many clients.
#[test]
fn forwarded_writes_in_flight_are_applied_exactly_once() {
    const CLIENTS: usize = 64;
    let mut cluster = Cluster::layout(3);
    cluster.timing = Timing::default();
    let ids: Vec<MemberId> = cluster.peers.keys().copied().collect();
    let mut processes: BTreeMap<MemberId, Process> = ids
        .iter()
        .map(|id| (*id, Process::start(&cluster, *id)))
        .collect();
    processes[&ids[0]].put("first".to_owned());
    let leader = processes[&ids[0]].leader();
    let follower = *ids.iter().find(|id| **id != leader).unwrap();
    let process = &processes[&follower];
    let writers: Vec<_> = (0..CLIENTS)
        .map(|client| {
            let member = process.member.clone();
            process.runtime().spawn(async move {
                for number in 0..20 {
                    within(member.propose(put(&format!("c{client}-{number}"), "v")))
                        .await
                        .unwrap();
                }
            })
        })
        .collect();

    // Kill the leader after some of the writes.
    let mut progress = process.member.parts.replica.progress.clone();
    process.runtime().block_on(async {
        within(progress.wait_for(|now| now.next > 300))
            .await
            .unwrap()
    });
    processes.remove(&leader).unwrap().kill();
    let process = &processes[&follower];
    for writer in writers {
        process
            .runtime()
            .block_on(async { within(writer).await.unwrap() });
    }
    process.read_barrier();
    assert_eq!(
        process.member.reader().revision().0 as usize,
        1 + 1 + CLIENTS * 20,
        "each write is applied once"
    );

    for (_, process) in processes {
        process.kill();
    }
}

#[test]
fn a_member_far_behind_catches_up_with_a_snapshot() {
    super::run(async {
        let mut cluster = Cluster::start(3).await;
        let leader = cluster.leader().await;
        let away = *cluster.members.keys().find(|id| **id != leader).unwrap();
        cluster.stop_member(away).await;
        let ahead = cluster.members[&leader].clone();
        for number in 0..100 {
            within(ahead.propose(put(&format!("k{number}"), "v")))
                .await
                .unwrap();
        }
        let raft = &ahead.parts.replica.raft;
        raft.snapshot().await;
        until(async || raft.snapshot_end() > 90).await;
        raft.purge_log(90).await;
        until(async || {
            ahead
                .parts
                .replica
                .log
                .bounds()
                .0
                .is_some_and(|purged| purged.index >= 90)
        })
        .await;

        // The stopped member's log ends before entry 90.
        for round in 0..2 {
            cluster.start_member(away).await;
            let back = cluster.members[&away].clone();
            within(back.read_barrier()).await.unwrap();
            for number in 0..100 {
                assert_eq!(get(&back, &format!("k{number}")).as_deref(), Some("v"));
            }
            within(back.propose(put(&format!("after-{round}"), "v")))
                .await
                .unwrap();
            assert_eq!(back.reader().revision().0, 102 + round);
            let arrived = &back.metrics().snapshots.received_s;
            assert_eq!(
                arrived.get_sample_count() > 0,
                round == 0,
                "the second start needs no snapshot"
            );
            drop(back);
            cluster.stop_member(away).await;
        }
        drop(ahead);
        for member in cluster.members.values() {
            member.shutdown().await;
        }
    });
}

/// A deposed leader applies its successor's entries before its own disk has replaced the ones that
/// it appended alone.
#[test]
fn a_member_starts_when_its_state_is_ahead_of_a_superseded_log() {
    run(async {
        let mut cluster = Cluster::start(3).await;
        let old = cluster.leader().await;
        let others: Vec<MemberId> = cluster
            .peers
            .keys()
            .copied()
            .filter(|id| *id != old)
            .collect();
        within(cluster.members[&old].propose(put("k", "old")))
            .await
            .unwrap();
        cluster.stop_member(old).await;
        // Its log as a crash leaves it: with many entries that reached nobody else.
        let config = cluster.config(old);
        let (log, saved) = (config.log_dir(), cluster.dir.path().join("superseded"));
        std::fs::create_dir(&saved).unwrap();
        for file in std::fs::read_dir(&log).unwrap().map(Result::unwrap) {
            std::fs::copy(file.path(), saved.join(file.file_name())).unwrap();
        }
        let owner = Owner {
            cluster: config.cluster_id.0,
            member: old.0,
        };
        let segment_bytes = crate::limits::LOG_SEGMENT_BYTES;
        let options = WalOptions {
            dir: saved.clone(),
            owner,
            segment_bytes,
            cache_bytes: 0,
            fsync: false,
        };
        let wal = Wal::open(Arc::new(LocalDisk), &SystemRandom, options).unwrap();
        let last = wal.reader().bounds().1.unwrap();
        let blank = |index| Entry {
            id: EntryId { index, ..last },
            kind: 0,
            payload: Default::default(),
        };
        let (done, written) = tokio::sync::oneshot::channel();
        wal.append(
            (last.index + 1..last.index + 100).map(blank).collect(),
            Box::new(|| done.send(()).unwrap()),
        );
        written.await.unwrap();

        // A change of leader, so that the state ends in a later term than that log.
        for id in &others {
            cluster.stop_member(*id).await;
        }
        for id in &others {
            cluster.start_member(*id).await;
        }
        cluster.leader().await;
        cluster.start_member(old).await;
        within(cluster.members[&old].propose(put("k", "new")))
            .await
            .unwrap();

        // A crash keeps the vote, which is durable before any state of its term. With the old one,
        // the member might resume leading.
        let vote = cluster.members[&old].parts.replica.log.vote();
        wal.save_vote(vote, Box::new(|| ()));
        drop(wal);

        // In such a crash, the member has not acknowledged those entries. So no leader may remember
        // that it has here.
        for id in [&old].into_iter().chain(&others) {
            cluster.stop_member(*id).await;
        }
        std::fs::remove_dir_all(&log).unwrap();
        std::fs::rename(saved, log).unwrap();

        cluster.start_member(old).await;
        assert_eq!(get(&cluster.members[&old], "k").as_deref(), Some("new"));
        for id in &others {
            cluster.start_member(*id).await;
        }
        within(cluster.members[&old].propose(put("k", "newer")))
            .await
            .unwrap();
    });
}
