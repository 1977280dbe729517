//! A full disk: the member exits with an error that names the disk, and the others keep working.
//! Once there is space, it starts again without having lost an acknowledged write.
//! [`catch_up`] has the disks that are too small for a snapshot.
//!
//! The disk is a small tmpfs in the mount namespace of the test's thread, and disappears with it.
//!
//! xtask: root

mod catch_up;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use crate::support::store::StoreCluster;
use crate::support::{client, succeed, text};
use kontiki_api::etcdserverpb as pb;
use kontiki_api::etcdserverpb::kv_client::KvClient;
use kontiki_api::etcdserverpb::maintenance_client::MaintenanceClient;
use rustix::mount::{MountPropagationFlags, mount_change};

const TIMEOUT: Duration = Duration::from_secs(60);
/// The member whose disk is small.
const SMALL: usize = 1;
/// The default quota would end the writes before the disk is full.
const NO_QUOTA: &str = "--quota-backend-bytes=-1";

/// Runs `test` on a thread with a separate mount namespace, which its child processes inherit.
fn in_mount_namespace(test: impl Future<Output = ()> + Send) {
    std::thread::scope(|scope| {
        let thread = scope.spawn(|| {
            // SAFETY: this thread shares no file descriptors or memory that the namespace would
            // touch.
            unsafe { rustix::thread::unshare_unsafe(rustix::thread::UnshareFlags::NEWNS) }.unwrap();
            mount_change(
                "/",
                MountPropagationFlags::PRIVATE | MountPropagationFlags::REC,
            )
            .unwrap();
            let runtime = tokio::runtime::Builder::new_current_thread()
                .enable_all()
                .build()
                .unwrap();
            runtime.block_on(test);
        });
        if let Err(panic) = thread.join() {
            std::panic::resume_unwind(panic);
        }
    });
}

/// A tmpfs.
struct SmallDisk {
    dir: PathBuf,
}

impl SmallDisk {
    fn mount(dir: &Path, megabytes: u32) -> Self {
        std::fs::create_dir_all(dir).unwrap();
        let disk = Self {
            dir: dir.to_owned(),
        };
        disk.run(&[
            "-t",
            "tmpfs",
            "-o",
            &format!("size={megabytes}m,mode=700"),
            "small-disk",
        ]);
        disk
    }

    fn grow(&self, megabytes: u32) {
        self.run(&["-o", &format!("remount,size={megabytes}m")]);
    }

    /// Fills the disk with a file, and returns its path.
    fn fill(&self) -> PathBuf {
        let ballast = self.dir.join("ballast");
        let zeros = std::fs::File::open("/dev/zero").unwrap();
        let error = std::io::copy(
            &mut { zeros },
            &mut std::fs::File::create(&ballast).unwrap(),
        )
        .unwrap_err();
        assert_eq!(error.kind(), std::io::ErrorKind::StorageFull);
        ballast
    }

    fn run(&self, arguments: &[&str]) {
        succeed(Command::new(client("mount")).args(arguments).arg(&self.dir));
    }
}

async fn start(megabytes: u32) -> (StoreCluster, SmallDisk) {
    let mut disk = None;
    let prepare =
        |cluster: &StoreCluster| disk = Some(SmallDisk::mount(&cluster.data_dir(SMALL), megabytes));
    let cluster = StoreCluster::start_on(3, &[NO_QUOTA], prepare).await;
    (cluster, disk.unwrap())
}

async fn put(cluster: &StoreCluster, member: usize, key: &str, value: Vec<u8>) {
    let request = pb::PutRequest {
        key: key.to_owned().into(),
        value: value.into(),
        ..Default::default()
    };
    KvClient::new(cluster.channel(member))
        .put(request)
        .await
        .unwrap();
}

/// Keys and value sizes, read from one member.
async fn contents(cluster: &StoreCluster, member: usize) -> BTreeMap<String, usize> {
    let mut found = BTreeMap::new();
    let mut from = b"k".to_vec();
    loop {
        let page = pb::RangeRequest {
            key: from.into(),
            range_end: "l".into(),
            limit: 5,
            ..Default::default()
        };
        let page = KvClient::new(cluster.channel(member))
            .max_decoding_message_size(64 << 20)
            .range(page)
            .await;
        let page = page.unwrap().into_inner();
        let Some(last) = page.kvs.last() else {
            return found;
        };
        from = [&last.key[..], &[0]].concat();
        found.extend(page.kvs.iter().map(|kv| (text(&kv.key), kv.value.len())));
    }
}

/// Checks that the member exits by itself, with an error that names the disk.
#[track_caller]
fn exits_with_disk_full(cluster: &mut StoreCluster, disk: &SmallDisk) {
    let status = cluster.process(SMALL).exited(TIMEOUT);
    let log = cluster.logged(SMALL);
    assert_eq!(status.code(), Some(1), "{status}\n{log}");
    let dir = disk.dir.display().to_string();
    let expected = format!("kontiki: no space left on small-disk, mounted at {dir}: {dir}");
    let last = log
        .lines()
        .rfind(|line| line.starts_with("kontiki: "))
        .unwrap_or_default();
    assert!(
        last.starts_with(&expected),
        "{last:?} does not start with {expected:?}\n{log}"
    );
    cluster.forget(SMALL);
}

#[test]
fn a_member_exits_when_its_log_has_no_space_and_recovers() {
    in_mount_namespace(async {
        // Less than the log's least three segments. On a larger disk, the log would be purged, and
        // these values take no space in the state.
        let (mut cluster, disk) = start(40).await;
        let other = (SMALL + 1) % 3;
        let mut written = BTreeMap::new();
        while cluster.process(SMALL).is_running() {
            let key = format!("k{:04}", written.len());
            put(&cluster, other, &key, vec![7; 1 << 20]).await;
            written.insert(key, 1 << 20);
            assert!(written.len() < 200, "the disk does not fill up");
        }
        exits_with_disk_full(&mut cluster, &disk);
        for n in 0..10 {
            put(&cluster, other, &format!("kk{n}"), vec![8; 100]).await;
            written.insert(format!("kk{n}"), 100);
        }
        disk.grow(1000);
        cluster.start_member(SMALL);
        cluster.await_ready(SMALL).await;
        assert!(
            contents(&cluster, SMALL).await == written,
            "no acknowledged write is lost"
        );
        cluster.assert_same_hash().await;
    });
}

#[test]
fn a_member_exits_when_its_state_has_no_space_and_recovers() {
    in_mount_namespace(async {
        let (mut cluster, disk) = start(72).await;
        for n in 0..20 {
            put(&cluster, SMALL, &format!("k{n}"), vec![7; 10_000]).await;
        }
        let before = contents(&cluster, SMALL).await;
        let ballast = disk.fill();

        // Flushes the state; the log still has preallocated space. The response may come before the
        // flush fails.
        let _ = MaintenanceClient::new(cluster.channel(SMALL))
            .defragment(pb::DefragmentRequest {})
            .await;
        exits_with_disk_full(&mut cluster, &disk);
        put(&cluster, (SMALL + 1) % 3, "kk", vec![8; 100]).await;

        // It fails again while the disk is full.
        cluster.start_member(SMALL);
        exits_with_disk_full(&mut cluster, &disk);
        std::fs::remove_file(ballast).unwrap();
        cluster.start_member(SMALL);
        cluster.await_ready(SMALL).await;
        let after = contents(&cluster, SMALL).await;
        assert_eq!(after.len(), before.len() + 1);
        assert!(
            before
                .iter()
                .all(|(key, size)| after.get(key) == Some(size)),
            "{after:?} after {before:?}"
        );
        cluster.assert_same_hash().await;
    });
}
