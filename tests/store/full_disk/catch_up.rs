//! A member on a small disk catches up by a snapshot.
//!
//! xtask: slow, guard

use std::fs::DirEntry;

use rand::Rng;

use super::*;
use crate::store::gateway::metric;
use crate::store::membership::grow;
use crate::support::store::kontiki_store;
use crate::support::wait_for;

/// A member that misses a few entries needs a snapshot.
const SHORT_LOG: [&str; 2] = ["--snapshot-count=1", "--snapshot-catchup-entries=0"];
const OTHERS: [usize; 2] = [0, 2];
const REJECTED: &str = "rejecting a snapshot";

/// A MiB that does not compress.
fn noise() -> Vec<u8> {
    let mut value = vec![0; 1 << 20];
    rand::rng().fill_bytes(&mut value);
    value
}

fn free_mib(disk: &SmallDisk) -> u64 {
    let found = rustix::fs::statvfs(&disk.dir).unwrap();
    (found.f_bavail * found.f_frsize) >> 20
}

/// Takes all but `mib` of the disk with another file, and returns its path.
fn leave_free(disk: &SmallDisk, mib: u64) -> PathBuf {
    let path = disk.dir.join("other");
    let _ = std::fs::remove_file(&path);
    let file = std::fs::File::create(&path).unwrap();
    let bytes = (free_mib(disk) - mib) << 20;
    rustix::fs::fallocate(file, rustix::fs::FallocateFlags::empty(), 0, bytes).unwrap();
    path
}

/// Starts three members with `mib` of data. Only [`SMALL`] keeps a long log.
async fn start_with_data(mib: usize) -> (StoreCluster, SmallDisk) {
    let mut cluster = StoreCluster::new(3);
    let disk = SmallDisk::mount(&cluster.data_dir(SMALL), 600);
    cluster.start_member_by(SMALL, kontiki_store().arg(NO_QUOTA));
    for member in OTHERS {
        cluster.start_member_by(member, kontiki_store().args(SHORT_LOG));
    }

    cluster.await_ready(SMALL).await;
    for n in 0..mib {
        put(&cluster, SMALL, &format!("k{n}"), noise()).await;
    }
    (cluster, disk)
}

/// Stops [`SMALL`], and writes until the others have purged what it has missed.
async fn leave_behind(cluster: &mut StoreCluster) {
    cluster.kill(SMALL);
    cluster.await_ready(OTHERS[0]).await;

    // A flush is purged in the round of the next one at the latest.
    for _ in 0..3 {
        let flushes = |member| cluster.logged(member).matches("saved snapshot").count();
        let before = OTHERS.map(flushes);
        put(cluster, OTHERS[0], "k-missed", Vec::new()).await;
        for (member, before) in OTHERS.into_iter().zip(before) {
            wait_for("a flush", TIMEOUT, || {
                (flushes(member) > before).then_some(())
            });
        }
    }
}

/// The first line of a member's log with these words.
#[track_caller]
fn await_line(cluster: &StoreCluster, member: usize, words: &str) -> String {
    wait_for(
        &format!("member {member} to log {words:?}"),
        TIMEOUT,
        || {
            let log = cluster.logged(member);
            Some(log.lines().find(|line| line.contains(words))?.to_owned())
        },
    )
}

/// The numbers of "needs 1 MiB, but 2 are free".
fn needed_and_free_mib(line: &str) -> (u64, u64) {
    let after = |words: &str| {
        let (_, rest) = line.split_once(words).unwrap();
        rest.split(' ').next().unwrap().parse().unwrap()
    };
    (after(" needs "), after(" MiB, but "))
}

#[test]
fn a_snapshot_that_does_not_fit_is_refused_until_there_is_room() {
    in_mount_namespace(async {
        let (mut cluster, disk) = start_with_data(100).await;
        leave_behind(&mut cluster).await;
        let leader = cluster.leader().await;

        leave_free(&disk, 40);
        cluster.start_member(SMALL);
        let line = await_line(&cluster, SMALL, REJECTED);
        assert!(line.contains("small-disk"), "{line}");
        let (needed, free) = needed_and_free_mib(&line);
        assert!(
            (164..170).contains(&needed) && (30..140).contains(&free),
            "{line}"
        );

        // The leader hears the reason too, but has not had to try again meanwhile.
        await_line(&cluster, leader, &format!("needs {needed} MiB"));
        let attempts = cluster.logged(leader).matches("sending a snapshot").count();
        assert!(attempts <= 2, "{attempts} attempts");
        assert!(free_mib(&disk) + 2 >= free, "the refusal has taken space");

        // No more than it has asked for.
        leave_free(&disk, needed + 2);
        await_line(&cluster, SMALL, "applied snapshot");
        cluster.await_ready(SMALL).await;
        assert_eq!(contents(&cluster, SMALL).await.len(), 101);
        cluster.assert_same_hash().await;
        wait_for("the old state to be deleted", TIMEOUT, || {
            (free_mib(&disk) + 20 > needed).then_some(())
        });
    });
}

#[test]
fn a_member_that_refuses_a_snapshot_drops_its_old_log() {
    in_mount_namespace(async {
        let (mut cluster, disk) = start_with_data(40).await;
        leave_behind(&mut cluster).await;

        leave_free(&disk, 20);
        cluster.start_member(SMALL);
        await_line(&cluster, SMALL, REJECTED);

        // However full its disk is, a member otherwise keeps two.
        wait_for("the log to shrink to one segment", TIMEOUT, || {
            let files = std::fs::read_dir(disk.dir.join("member/log")).unwrap();
            let is_segment =
                |file: &DirEntry| file.path().extension().is_some_and(|it| it == "wal");
            (files.flatten().filter(is_segment).count() == 1).then_some(())
        });

        // The state has all that those entries had.
        cluster.kill(SMALL);
        disk.grow(1000);
        cluster.start_member(SMALL);
        cluster.await_ready(SMALL).await;
        cluster.assert_same_hash().await;
        assert!(!cluster.logged(SMALL).contains("the state is corrupt"));
    });
}

async fn quota_mib(cluster: &StoreCluster, member: usize) -> u64 {
    cluster.await_ready(member).await;
    let url = cluster.client_url(member);
    let bytes = metric(&url, "etcd_server_quota_backend_bytes").await;
    bytes.unwrap() as u64 >> 20
}

#[test]
fn a_member_catches_up_with_all_that_the_default_quota_accepts() {
    in_mount_namespace(async {
        let mount_all = |cluster: &StoreCluster| {
            for member in 0..3 {
                SmallDisk::mount(&cluster.data_dir(member), 400);
            }
        };
        let mut cluster = StoreCluster::start_on(3, &SHORT_LOG, mount_all).await;
        let quota_mib = quota_mib(&cluster, SMALL).await;
        for n in 1..quota_mib {
            put(&cluster, SMALL, &format!("k{n}"), noise()).await;
        }
        leave_behind(&mut cluster).await;

        let beyond = pb::PutRequest {
            key: "k-beyond".into(),
            value: vec![0; 1_500_000].into(),
            ..Default::default()
        };
        let refused = KvClient::new(cluster.channel(0)).put(beyond).await;
        assert!(refused.unwrap_err().message().contains("space exceeded"));

        cluster.start_member(SMALL);
        await_line(&cluster, SMALL, "applied snapshot");
        cluster.await_ready(SMALL).await;
        cluster.assert_same_hash().await;
    });
}

#[test]
fn a_member_that_joins_takes_over_the_founders_quota() {
    in_mount_namespace(async {
        let mount = |cluster: &StoreCluster| drop(SmallDisk::mount(&cluster.data_dir(0), 492));
        let mut cluster = StoreCluster::start_on(1, &[], mount).await;
        let etcdctl = cluster.etcdctl(&[0]);
        let joiner = grow(&mut cluster, &etcdctl, &[]);
        assert_eq!(quota_mib(&cluster, joiner).await, 100);

        cluster.kill(joiner);
        cluster.start_member(joiner);
        assert_eq!(quota_mib(&cluster, joiner).await, 100);

        cluster.kill(joiner);
        cluster.start_member_by(
            joiner,
            kontiki_store().arg("--quota-backend-bytes=209715200"),
        );
        assert_eq!(quota_mib(&cluster, joiner).await, 200);
    });
}

#[test]
fn a_small_disk_does_not_lower_the_quota_of_an_existing_cluster() {
    in_mount_namespace(async {
        // Founded with the flag, its directory is like that of an older release.
        let mut cluster = StoreCluster::new(1);
        SmallDisk::mount(&cluster.data_dir(0), 160);
        cluster.start_member_by(0, kontiki_store().arg(NO_QUOTA));
        cluster.await_ready(0).await;
        // More than the 20 MiB that a new cluster would get on this disk.
        for n in 0..24 {
            put(&cluster, 0, &format!("k{n}"), noise()).await;
        }

        cluster.kill(0);
        cluster.start_member(0);
        assert_eq!(quota_mib(&cluster, 0).await, 2048);

        SmallDisk::mount(&cluster.data_dir(0).with_file_name("m1"), 160);
        let etcdctl = cluster.etcdctl(&[0]);
        let joiner = grow(&mut cluster, &etcdctl, &[]);
        assert_eq!(quota_mib(&cluster, joiner).await, 2048);
        assert!(cluster.data_dir(joiner).ends_with("m1"));
        put(&cluster, joiner, "k", noise()).await;
    });
}

#[test]
fn a_damaged_state_is_replaced_once_there_is_room_for_a_copy() {
    in_mount_namespace(async {
        let (mut cluster, disk) = start_with_data(20).await;
        cluster.kill(SMALL);
        std::fs::write(disk.dir.join("member/state/damaged"), "planted").unwrap();

        let other_file = leave_free(&disk, 10);
        cluster.start_member(SMALL);
        let line = await_line(&cluster, SMALL, "no room for a copy");
        let (needed, free) = needed_and_free_mib(&line);
        assert!((40..45).contains(&needed) && free <= 10, "{line}");

        std::fs::remove_file(other_file).unwrap();
        await_line(&cluster, SMALL, "fetched the state");
        cluster.await_ready(SMALL).await;
        cluster.assert_same_hash().await;
    });
}
