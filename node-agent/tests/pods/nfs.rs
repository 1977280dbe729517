//! NFS volumes, against the kernel's own server in a network namespace.

use std::fs;
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use kontiki_node_agent::runtime::{Netlink, unshare_network_of_thread};
use rustix::mount::{MountFlags, UnmountFlags};
use serde_json::{Value, json};

use crate::support::{on_a_node, skip, wait_until};
use crate::{Run, run};

pub(crate) fn claim() -> PersistentVolumeClaim {
    let metadata =
        json!({"uid": "claim-1", "annotations": {"pv.kubernetes.io/bind-completed": "yes"}});
    serde_json::from_value(json!({"metadata": metadata, "spec": {"volumeName": "share"}})).unwrap()
}

pub(crate) fn volume() -> PersistentVolume {
    let (nfs, options) = (
        json!({"server": "localhost", "path": "/data"}),
        ["nfsvers=4.1", "noatime,rsize=8192"],
    );
    let spec = json!({"claimRef": {"uid": "claim-1"}, "nfs": nfs, "mountOptions": options});
    serde_json::from_value(json!({"metadata": {"name": "share"}, "spec": spec})).unwrap()
}

/// Exports a directory with NFSv4, by filling the kernel's tables as `exportfs` and `rpc.mountd`
/// would.
struct Server(tempfile::TempDir);

impl Server {
    /// `None` if the kernel has none.
    fn start() -> Option<Self> {
        let server = Self(tempfile::tempdir_in("/var/tmp").unwrap());
        fs::create_dir(server.0.path().join("nfsd")).unwrap();
        rustix::mount::mount(
            "nfsd",
            server.0.path().join("nfsd"),
            "nfsd",
            MountFlags::empty(),
            None,
        )
        .ok()?;
        fs::create_dir_all(server.data()).unwrap();
        fs::set_permissions(server.data(), fs::Permissions::from_mode(0o777)).unwrap();
        let (root, forever) = (
            server.0.path().join("export").display().to_string(),
            i32::MAX,
        );
        // `fsid=0`, `no_subtree_check` and `async`.
        let flags = 0x2000 | 0x400 | 0x10;
        for (table, entry) in [
            ("auth.unix.ip", format!("nfsd 127.0.0.1 {forever} pods\n")),
            ("auth.unix.ip", format!("nfsd ::1 {forever} pods\n")),
            (
                "nfsd.export",
                format!("pods {root} {forever} {flags} 65534 65534 0\n"),
            ),
            ("nfsd.fh", format!("pods 1 \\x00000000 {forever} {root}\n")),
        ] {
            fs::write(format!("/proc/thread-self/net/rpc/{table}/channel"), entry).unwrap();
        }
        // Version 3 would need rpcbind.
        for (file, text) in [
            ("versions", "-3 +4"),
            ("portlist", "tcp 2049"),
            ("threads", "2"),
        ] {
            server
                .set(file, text)
                .unwrap_or_else(|error| panic!("{file}: {error}"));
        }
        Some(server)
    }

    fn set(&self, file: &str, text: &str) -> std::io::Result<()> {
        fs::write(self.0.path().join("nfsd").join(file), format!("{text}\n"))
    }

    fn data(&self) -> PathBuf {
        self.0.path().join("export/data")
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        let _ = self.set("threads", "0");
        let _ = rustix::mount::unmount(self.0.path().join("nfsd"), UnmountFlags::DETACH);
    }
}

fn with_own_network(test: impl FnOnce() + Send + 'static) {
    let thread = std::thread::spawn(move || {
        unshare_network_of_thread().unwrap();
        let mut netlink = Netlink::open().unwrap();
        let loopback = netlink.index("lo").unwrap().unwrap();
        netlink.set_up(loopback).unwrap();
        test();
    });
    thread.join().unwrap();
}

fn pod(volumes: &Value, mounts: &Value, script: &str) -> Value {
    let container = json!({"name": "c", "image": "busybox:1", "command": ["sh", "-c", script], "volumeMounts": mounts});
    let security = json!({"runAsUser": 33, "fsGroup": 40});
    json!({"hostNetwork": true, "securityContext": security, "volumes": volumes, "containers": [container]})
}

fn mounts_below(dir: &Path) -> usize {
    fs::read_to_string("/proc/self/mountinfo")
        .unwrap()
        .matches(dir.to_str().unwrap())
        .count()
}

async fn remove(run: &Run) {
    run.delete(0).await;
    wait_until("the pod is deleted", || *run.api.is_deleted.lock()).await;
    assert_eq!(
        (
            mounts_below(&run.files.shares_dir()),
            run.files.pods_with_shares()
        ),
        (0, Vec::new())
    );
}

// xtask: left-to-vm
#[test]
fn shares_are_mounted_as_asked_and_keep_their_files_when_the_pod_goes() {
    with_own_network(|| {
        let Some(server) = Server::start() else {
            return skip("the kernel has no NFS server");
        };
        let data = server.data();
        on_a_node(|node| async move {
            let volumes = json!([
                {"name": "inline", "nfs": {"server": "127.0.0.1", "path": "/data"}},
                {"name": "six", "nfs": {"server": "::1", "path": "/", "readOnly": true}},
                {"name": "claimed", "persistentVolumeClaim": {"claimName": "share"}}]);
            let mounts = json!([
                {"name": "inline", "mountPath": "/inline", "subPath": "new/part"},
                {"name": "six", "mountPath": "/six"}, {"name": "claimed", "mountPath": "/claimed"}]);
            // A link, because a new server opens no file during its grace period.
            let script = "ln -s hello /inline/link; readlink /six/data/new/part/link; readlink /claimed/new/part/link; \
                          ln -s x /six/x 2>&1; grep -c '/claimed .*noatime.*vers=4.1,rsize=8192' /proc/mounts; \
                          exec sleep 1000";
            let run = run(node, pod(&volumes, &mounts, script));
            run.until_phase("Running").await;
            wait_until("the output", || run.log("c").lines().count() >= 4).await;
            let mut lines = Vec::from_iter(run.log("c").lines().map(str::to_owned));
            lines.sort();
            assert_eq!(
                lines,
                ["1", "hello", "hello", "ln: /six/x: Read-only file system"]
            );
            assert_eq!(mounts_below(&run.files.shares_dir()), 3);
            remove(&run).await;
            assert_eq!(
                fs::read_link(data.join("new/part/link")).unwrap(),
                Path::new("hello")
            );
            assert_eq!(
                fs::metadata(data).unwrap().gid(),
                0,
                "fsGroup does not apply"
            );
        });
    });
}

#[test]
fn a_pod_without_its_server_says_so_and_can_be_deleted() {
    with_own_network(|| {
        on_a_node(|node| async move {
            let volumes = json!([{"name": "v", "nfs": {"server": "127.0.0.1", "path": "/data"}}]);
            let run = run(
                node,
                pod(&volumes, &json!([{"name": "v", "mountPath": "/v"}]), "true"),
            );
            let expected = "FailedMount: MountVolume.SetUp failed for volume \"v\" : cannot mount 127.0.0.1:/data: ";
            wait_until("the Event", || {
                run.api
                    .notes
                    .lock()
                    .iter()
                    .any(|note| note.starts_with(expected))
            })
            .await;
            remove(&run).await;
        });
    });
}

#[test]
fn tearing_a_node_down_never_enters_a_mounted_share() {
    on_a_node(|node| async move {
        let (data, target) = (
            node.directory.join("data"),
            node.config.run_dir.join("shares/uid-1/v"),
        );
        for dir in [&data, &target] {
            fs::create_dir_all(dir).unwrap();
        }
        fs::write(data.join("file"), "").unwrap();
        rustix::mount::mount_bind(&data, &target).unwrap();

        // The removal may rename the directories above it.
        let mount = fs::File::open(&target).unwrap();
        let result = node.runtime.tear_down().await;
        rustix::mount::unmount(
            format!("/proc/self/fd/{}", mount.as_raw_fd()),
            UnmountFlags::DETACH,
        )
        .unwrap();
        assert!(data.join("file").exists(), "{result:?}");

        let error = result.unwrap_err().to_string();
        assert!(
            error.starts_with("cannot remove cgroups and run directory"),
            "{error}"
        );
    });
}
