//! Alarms, quotas, automatic compaction, downgrades, corruption checks and rebuilds in a running
//! cluster.
//!
//! xtask: slow, guard

use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt as _;
use kontiki_api::etcdserverpb as pb;
use pb::AlarmType;
use pb::alarm_request::AlarmAction;

use super::{Cluster, get, put, run, until, within};
use crate::command::{Command, Quarantine, Response};
use crate::engine;
use crate::engine::{Engine, EngineOptions, Family};
use crate::error::StoreError;
use crate::ids::{MemberId, Revision};
use crate::maintenance::version::DowngradeError;
use crate::maintenance::{AutoCompaction, MaintenanceOptions};
use crate::member::{DowngradeRefusal, Member};
use crate::mvcc::record::{self, Kind, Stamp};

/// Waits until both members have the same hash. It can differ for a moment, because members also
/// replicate commands of their own, like names and the cluster version.
async fn await_equal_hashes(one: &Member, other: &Member) {
    until(async || {
        for member in [one, other] {
            within(member.read_barrier()).await.unwrap();
        }
        within(one.hash()).await.unwrap() == within(other.hash()).await.unwrap()
    })
    .await;
}

async fn stop_all(cluster: &Cluster) {
    for member in cluster.members.values() {
        member.shutdown().await;
    }
}

fn alarm(action: AlarmAction, member: u64, kind: AlarmType) -> Command {
    Command::Alarm(pb::AlarmRequest {
        action: action.into(),
        member_id: member,
        alarm: kind.into(),
    })
}

async fn answered(member: &Member, command: Command) -> Vec<(u64, AlarmType)> {
    match within(member.propose(command)).await.unwrap() {
        Response::Alarm(answer) => answer
            .alarms
            .iter()
            .map(|alarm| (alarm.member_id, alarm.alarm()))
            .collect(),
        other => panic!("{other:?}"),
    }
}

fn big(key: &str) -> Command {
    put(key, &"x".repeat(4096))
}

fn quota(bytes: i64) -> MaintenanceOptions {
    MaintenanceOptions {
        quota_backend_bytes: bytes,
        ..MaintenanceOptions::default()
    }
}

#[test]
fn a_full_store_rejects_puts_until_space_is_freed_and_the_alarm_disarmed() {
    run(async {
        let mut cluster = Cluster::layout(1);
        cluster.maintenance = quota(13 * 4096);
        cluster.start_member(MemberId(1)).await;
        let member = cluster.members[&MemberId(1)].clone();

        let mut puts = 0;
        let refused = loop {
            match within(member.propose(big("k"))).await {
                Ok(_) => puts += 1,
                Err(error) => break error,
            }
        };

        assert_eq!(refused, StoreError::NoSpace);
        assert!((8..13).contains(&puts), "{puts}");
        assert_eq!(member.alarms().len(), 1);
        assert_eq!(member.alarms()[0].alarm(), AlarmType::Nospace);
        // While the alarm is raised, even a small put fails, but a delete works.
        assert_eq!(
            within(member.propose(put("small", "v"))).await,
            Err(StoreError::NoSpace)
        );
        let grant = Command::LeaseGrant(pb::LeaseGrantRequest { id: 5, ttl: 60 });
        assert_eq!(
            within(member.propose(grant.clone())).await,
            Err(StoreError::NoSpace)
        );
        let delete = Command::DeleteRange(pb::DeleteRangeRequest {
            key: "k".into(),
            ..Default::default()
        });
        within(member.propose(delete)).await.unwrap();
        assert!(member.reader().size().total > 40_000);

        // Compaction frees the space, but the alarm stays.
        let revision = member.reader().revision();
        let compact = Command::Compact(pb::CompactionRequest {
            revision: revision.0,
            physical: false,
        });
        within(member.propose(compact)).await.unwrap();
        within(member.defragment()).await;
        assert!(
            member.reader().size().total < 4096,
            "{:?}",
            member.reader().size()
        );
        assert_eq!(
            within(member.propose(put("small", "v"))).await,
            Err(StoreError::NoSpace)
        );
        // The alarm survives a restart.
        drop(member);
        cluster.stop_member(MemberId(1)).await;
        cluster.start_member(MemberId(1)).await;
        let member = cluster.members[&MemberId(1)].clone();
        within(member.read_barrier()).await.unwrap();
        assert_eq!(
            within(member.propose(put("small", "v"))).await,
            Err(StoreError::NoSpace)
        );

        let lowered = answered(&member, alarm(AlarmAction::Deactivate, 0, AlarmType::None)).await;
        assert_eq!(lowered, [(1, AlarmType::Nospace)]);
        within(member.propose(put("small", "v"))).await.unwrap();
        within(member.propose(grant)).await.unwrap();
        drop(member);
        stop_all(&cluster).await;
    });
}

#[test]
fn a_cancelled_request_does_not_keep_later_ones_from_raising_the_alarm() {
    run(async {
        let mut cluster = Cluster::layout(1);
        cluster.maintenance = quota(13 * 4096);
        cluster.start_member(MemberId(1)).await;
        let member = cluster.members[&MemberId(1)].clone();
        within(member.read_barrier()).await.unwrap();
        let too_big = || member.propose(put("k", &"x".repeat(13 * 4096)));

        // Its client goes away while the alarm is being proposed.
        assert_eq!(too_big().now_or_never(), None);
        let disarm = alarm(AlarmAction::Deactivate, 1, AlarmType::Nospace);
        answered(&member, disarm).await;

        assert_eq!(within(too_big()).await, Err(StoreError::NoSpace));
        assert_eq!(member.alarms().len(), 1);
        member.shutdown().await;
    });
}

#[test]
fn one_full_member_blocks_puts_on_all() {
    run(async {
        let mut cluster = Cluster::layout(3);
        for id in 1..=3 {
            cluster.maintenance = quota(if id == 2 { 13 * 4096 } else { -1 });
            cluster.start_member(MemberId(id)).await;
        }
        let other = cluster.members[&MemberId(1)].clone();

        // The member with the quota applies these puts, but does not propose them.
        for number in 0..13 {
            within(other.propose(big(&format!("k{number}"))))
                .await
                .unwrap();
        }
        until(async || !other.alarms().is_empty()).await;
        assert_eq!(
            within(other.propose(put("small", "v"))).await,
            Err(StoreError::NoSpace)
        );

        for member in cluster.members.values() {
            within(member.read_barrier()).await.unwrap();
            assert_eq!(
                member.alarms(),
                [pb::AlarmMember {
                    member_id: 2,
                    alarm: AlarmType::Nospace.into()
                }]
            );
            await_equal_hashes(member, &other).await;
        }
        drop(other);
        stop_all(&cluster).await;
    });
}

#[test]
fn a_corrupt_alarm_blocks_writes_until_it_is_disarmed() {
    run(async {
        let cluster = Cluster::start(3).await;
        let member = &cluster.members[&MemberId(1)];
        within(member.propose(put("k", "v"))).await.unwrap();
        for _ in 0..2 {
            let raised =
                answered(member, alarm(AlarmAction::Activate, 7, AlarmType::Corrupt)).await;
            assert_eq!(raised, [(7, AlarmType::Corrupt)]);
        }
        assert_eq!(
            answered(member, alarm(AlarmAction::Activate, 7, AlarmType::None)).await,
            []
        );

        for other in cluster.members.values() {
            assert_eq!(
                within(other.propose(put("k", "w"))).await,
                Err(StoreError::Corrupt)
            );
            let revoke = Command::LeaseRevoke(pb::LeaseRevokeRequest { id: 1 });
            assert_eq!(
                within(other.propose(revoke)).await,
                Err(StoreError::Corrupt)
            );
            within(other.read_barrier()).await.unwrap();
            assert_eq!(get(other, "k").as_deref(), Some("v"));
        }
        assert_eq!(
            answered(
                member,
                alarm(AlarmAction::Deactivate, 8, AlarmType::Corrupt)
            )
            .await,
            []
        );
        assert_eq!(
            answered(
                member,
                alarm(AlarmAction::Deactivate, 7, AlarmType::Corrupt)
            )
            .await
            .len(),
            1
        );

        within(member.propose(put("k", "w"))).await.unwrap();
        stop_all(&cluster).await;
    });
}

#[test]
fn the_leader_compacts_automatically() {
    run(async {
        let mut cluster = Cluster::layout(3);
        let auto_compaction = AutoCompaction::Periodic(Duration::from_millis(200));
        cluster.maintenance = MaintenanceOptions {
            auto_compaction,
            ..MaintenanceOptions::default()
        };
        for id in 1..=3 {
            cluster.start_member(MemberId(id)).await;
        }
        let member = cluster.members[&MemberId(1)].clone();
        for number in 0..20 {
            within(member.propose(put("k", &number.to_string())))
                .await
                .unwrap();
        }
        for member in cluster.members.values() {
            until(async || member.reader().compact_revision() == Revision(21)).await;
            within(member.reader().compacted_physically(Revision(21))).await;
        }
        drop(member);
        stop_all(&cluster).await;
    });
}

#[test]
fn the_cluster_agrees_on_its_version_and_on_a_downgrade() {
    run(async {
        let mut cluster = Cluster::layout(3);
        cluster.maintenance.version_check_time = Duration::from_millis(50);
        for id in 1..=3 {
            cluster.start_member(MemberId(id)).await;
        }
        let member = cluster.members[&MemberId(1)].clone();

        // The first request waits until the cluster version is decided.
        let too_far = within(member.validate_downgrade("3.5")).await;
        assert!(
            matches!(
                too_far,
                Err(DowngradeRefusal::Rule(DowngradeError::InvalidTarget))
            ),
            "{too_far:?}"
        );
        assert_eq!(member.cluster_version().as_deref(), Some("3.7.0"));
        assert!(matches!(
            within(member.enable_downgrade("3.5")).await,
            Err(DowngradeRefusal::Rule(DowngradeError::InvalidTarget))
        ));
        assert_eq!(
            within(member.enable_downgrade("3.6"))
                .await
                .unwrap()
                .to_string(),
            "3.7.0"
        );

        let other = cluster.members[&MemberId(3)].clone();
        until(async || other.cluster_version().as_deref() == Some("3.6.0")).await;
        let info = other.agreed().downgrade_info();
        assert_eq!(
            (info.enabled, info.target_version.as_str()),
            (true, "3.6.0")
        );

        // The target is checked first, against the version that the downgrade has lowered.
        let refusal = within(other.enable_downgrade("3.5")).await.unwrap_err();
        assert!(matches!(
            refusal,
            DowngradeRefusal::Rule(DowngradeError::InProgress)
        ));

        within(other.cancel_downgrade()).await.unwrap();
        let refusal = within(other.cancel_downgrade()).await.unwrap_err();
        assert!(matches!(
            refusal,
            DowngradeRefusal::Rule(DowngradeError::NoneInFlight)
        ));

        until(async || member.cluster_version().as_deref() == Some("3.7.0")).await;
        drop((member, other));
        stop_all(&cluster).await;
    });
}

/// Modifies the state of a stopped member.
fn tamper(cluster: &Cluster, id: MemberId, tamper: impl FnOnce(&Engine)) {
    let dir = cluster.config(id).data_dir.join("member/state");
    let generation = engine::current_generation(&dir).unwrap().unwrap();
    let options = EngineOptions {
        block_cache_bytes: 1 << 20,
        write_buffer_bytes: 1 << 20,
    };
    let engine = Engine::open(&engine::generation_path(&dir, generation), options).unwrap();
    tamper(&engine);
    engine.flush().unwrap();
}

fn overwrite(engine: &Engine, revision: i64, key: &str, value: &str) {
    let stamp = Stamp::first(revision).to_bytes();
    let before = engine
        .get(Family::Records, &stamp)
        .unwrap()
        .expect("the revision has a record");
    let mut kv = record::decode_own(before);
    assert_eq!(kv.key, key);
    kv.value = Bytes::from(value.to_owned());
    let mut batch = engine::Batch::default();
    batch.put(Family::Records, &stamp, &record::encode(Kind::Put, &kv));
    engine.write(batch).unwrap();
}

/// Three members with thirty keys. The returned one is stopped, and one of its values is changed on
/// disk.
async fn with_corrupt_member(check: MaintenanceOptions) -> (Cluster, MemberId) {
    let mut cluster = Cluster::layout(3);
    cluster.maintenance = check;
    for id in 1..=3 {
        cluster.start_member(MemberId(id)).await;
    }
    let member = cluster.members[&MemberId(1)].clone();
    for number in 0..30 {
        within(member.propose(put(&format!("k{number}"), "right")))
            .await
            .unwrap();
    }
    drop(member);
    let corrupt = MemberId(3);
    within(cluster.members[&corrupt].read_barrier())
        .await
        .unwrap();
    cluster.stop_member(corrupt).await;
    tamper(&cluster, corrupt, |engine| {
        overwrite(engine, 9, "k7", "wrong")
    });
    (cluster, corrupt)
}

fn unchecked() -> MaintenanceOptions {
    MaintenanceOptions {
        corrupt_check_time: Some(Duration::from_secs(3600)),
        ..MaintenanceOptions::default()
    }
}

#[test]
fn a_member_that_differs_is_quarantined_and_rebuilt() {
    run(async {
        let (mut cluster, corrupt) = with_corrupt_member(unchecked()).await;
        cluster.start_member(corrupt).await;
        let member = cluster.members[&corrupt].clone();
        within(member.read_barrier()).await.unwrap();
        assert_eq!(
            get(&member, "k7").as_deref(),
            Some("wrong"),
            "not detected yet"
        );

        let leader = cluster.members[&cluster.leader().await].clone();
        // The member may not be reachable at first.
        until(async || {
            within(leader.parts.corruption_check.check()).await;
            member.is_quarantined() || get(&member, "k7").as_deref() == Some("right")
        })
        .await;
        assert!(!leader.is_quarantined());
        // The other members take writes meanwhile.
        let healthy = cluster.members[&MemberId(1)].clone();
        for number in 0..50 {
            within(healthy.propose(put(&format!("after{number}"), "v")))
                .await
                .unwrap();
        }
        until(async || !member.is_quarantined() && get(&member, "k7").as_deref() == Some("right"))
            .await;
        within(member.read_barrier()).await.unwrap();
        until(async || member.alarms().is_empty()).await;
        within(member.propose(put("last", "v"))).await.unwrap();
        for other in cluster.members.values() {
            within(other.read_barrier()).await.unwrap();
            assert_eq!(other.reader().revision().0, 82);
        }
        await_equal_hashes(&member, &healthy).await;
        // The rebuilt state survives a restart.
        drop((member, leader));
        cluster.stop_member(corrupt).await;
        cluster.start_member(corrupt).await;
        let member = cluster.members[&corrupt].clone();
        within(member.read_barrier()).await.unwrap();
        assert_eq!(get(&member, "k7").as_deref(), Some("right"));
        await_equal_hashes(&member, &healthy).await;
        drop((member, healthy));
        stop_all(&cluster).await;
    });
}

#[test]
fn a_corrupt_leader_transfers_leadership_and_is_rebuilt() {
    run(async {
        let (mut cluster, corrupt) = with_corrupt_member(unchecked()).await;
        cluster.start_member(corrupt).await;
        let member = cluster.members[&corrupt].clone();
        within(member.read_barrier()).await.unwrap();

        // Retry, because another member may win an election in between.
        until(async || {
            let leader = cluster.leader().await;
            leader == corrupt || cluster.members[&leader].move_leader(corrupt).await.is_ok()
        })
        .await;
        until(async || {
            within(member.parts.corruption_check.check()).await;
            member.alarms().is_empty() && get(&member, "k7").as_deref() == Some("right")
        })
        .await;
        assert_ne!(member.status().leader, Some(corrupt));

        within(member.propose(put("last", "v"))).await.unwrap();
        let healthy = &cluster.members[&MemberId(1)];
        await_equal_hashes(&member, healthy).await;
        drop(member);
        stop_all(&cluster).await;
    });
}

#[test]
fn corruption_is_found_periodically_and_at_startup() {
    run(async {
        let often = MaintenanceOptions {
            corrupt_check_time: Some(Duration::from_millis(1)),
            ..unchecked()
        };
        let at_start = MaintenanceOptions {
            initial_corrupt_check: true,
            ..unchecked()
        };
        for check in [often, at_start] {
            let (mut cluster, corrupt) = with_corrupt_member(check).await;
            cluster.start_member(corrupt).await;
            let member = cluster.members[&corrupt].clone();
            until(async || get(&member, "k7").as_deref() == Some("right")).await;
            until(async || member.alarms().is_empty()).await;
            drop(member);
            stop_all(&cluster).await;
        }
    });
}

#[test]
fn two_differing_members_reject_writes_until_an_operator_decides() {
    run(async {
        let mut cluster = Cluster::layout(2);
        cluster.maintenance = unchecked();
        for id in 1..=2 {
            cluster.start_member(MemberId(id)).await;
        }
        within(cluster.members[&MemberId(1)].propose(put("k", "right")))
            .await
            .unwrap();
        within(cluster.members[&MemberId(2)].read_barrier())
            .await
            .unwrap();
        cluster.stop_member(MemberId(2)).await;
        tamper(&cluster, MemberId(2), |engine| {
            overwrite(engine, 2, "k", "wrong")
        });
        cluster.start_member(MemberId(2)).await;
        let member = cluster.members[&MemberId(1)].clone();
        within(member.read_barrier()).await.unwrap();
        until(async || {
            within(member.parts.corruption_check.check()).await;
            !member.alarms().is_empty()
        })
        .await;
        assert_eq!(
            member.alarms(),
            [pb::AlarmMember {
                member_id: 0,
                alarm: AlarmType::Corrupt.into()
            }]
        );
        assert_eq!(
            within(member.propose(put("k", "w"))).await,
            Err(StoreError::Corrupt)
        );

        // The operator quarantines the corrupt one.
        assert_eq!(
            answered(
                &member,
                alarm(AlarmAction::Deactivate, 0, AlarmType::Corrupt)
            )
            .await
            .len(),
            1
        );

        within(member.propose(Command::Quarantine(Quarantine {
            member: 2,
            raised: true,
        })))
        .await
        .unwrap();
        let other = cluster.members[&MemberId(2)].clone();
        until(async || other.alarms().is_empty() && get(&other, "k").as_deref() == Some("right"))
            .await;
        drop((member, other));
        stop_all(&cluster).await;
    });
}

#[test]
fn a_quarantined_member_is_not_backed_up() {
    run(async {
        // Alone, so that nobody rebuilds it.
        let cluster = Cluster::start(1).await;
        let member = &cluster.members[&MemberId(1)];
        let quarantine = Quarantine {
            member: 1,
            raised: true,
        };
        within(member.propose(Command::Quarantine(quarantine)))
            .await
            .unwrap();
        until(async || member.is_quarantined()).await;

        let refusal = member.checkpoint().await.err().unwrap();
        assert_eq!(refusal.to_string(), StoreError::Corrupt.to_string());
        stop_all(&cluster).await;
    });
}

/// Flips bytes in every table file of a stopped member.
fn damage_tables(cluster: &Cluster, id: MemberId) {
    let dir = cluster.config(id).data_dir.join("member/state");
    let generation = engine::current_generation(&dir).unwrap().unwrap();
    let mut damaged = 0;
    for entry in std::fs::read_dir(engine::generation_path(&dir, generation)).unwrap() {
        let path = entry.unwrap().path();
        if path.extension().is_some_and(|extension| extension == "sst") {
            let mut bytes = std::fs::read(&path).unwrap();
            let quarter = bytes.len() / 4;
            bytes[..quarter].iter_mut().for_each(|byte| *byte ^= 0x55);
            std::fs::write(&path, bytes).unwrap();
            damaged += 1;
        }
    }
    assert!(damaged > 0);
}

#[test]
fn a_member_with_damaged_files_is_rebuilt_at_startup() {
    run(async {
        let (mut cluster, victim) = with_corrupt_member(unchecked()).await;
        damage_tables(&cluster, victim);
        within(cluster.members[&MemberId(1)].propose(put("meanwhile", "v")))
            .await
            .unwrap();
        cluster.start_member(victim).await;
        let member = cluster.members[&victim].clone();
        within(member.read_barrier()).await.unwrap();
        assert_eq!(get(&member, "k7").as_deref(), Some("right"));
        assert_eq!(get(&member, "meanwhile").as_deref(), Some("v"));

        drop(member);
        // So is one that was marked as damaged before it stopped.
        cluster.stop_member(victim).await;
        let dir = cluster.config(victim).data_dir.join("member/state");
        let before = engine::current_generation(&dir).unwrap().unwrap();
        engine::mark_damaged(&dir, "a checksum was wrong").unwrap();
        cluster.start_member(victim).await;
        assert_eq!(engine::current_generation(&dir).unwrap(), Some(before + 1));
        assert_eq!(engine::damage(&dir), None);

        let member = cluster.members[&victim].clone();
        await_equal_hashes(&member, &cluster.members[&MemberId(1)]).await;
        drop(member);
        stop_all(&cluster).await;
    });
}

#[test]
fn a_single_member_with_damaged_files_does_not_start() {
    run(async {
        let mut cluster = Cluster::start(1).await;
        within(cluster.members[&MemberId(1)].propose(put("k", "v")))
            .await
            .unwrap();
        cluster.stop_member(MemberId(1)).await;
        damage_tables(&cluster, MemberId(1));
        let Err(error) = Member::start(cluster.config(MemberId(1))).await else {
            panic!("it started")
        };
        assert!(error.to_string().contains("member/state"), "{error}");
    });
}
