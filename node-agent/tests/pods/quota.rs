//! The hard limit of local volumes, on an ext4 with project quotas in a file.
//!
//! xtask: left-to-vm, needs e2fsprogs

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use kontiki_node_agent::volume::quota;
use rustix::mount::{UnmountFlags, unmount};
use serde_json::json;

use crate::support::{on_a_node, skip};
use crate::{Api, run_with};

const MIB: u64 = 1 << 20;

/// Unmounted on drop.
struct Disk(PathBuf);

impl Disk {
    /// `None` if this machine cannot.
    fn mount(path: PathBuf) -> Option<Self> {
        let image = path.with_extension("ext4");
        fs::create_dir_all(&path).unwrap();
        fs::File::create(&image).unwrap().set_len(32 * MIB).unwrap();

        let mut format = Command::new("/sbin/mke2fs");
        format.args(["-t", "ext4", "-I", "256", "-O", "quota,project"]);
        let formatted = format.arg(&image).output().ok()?;
        assert!(formatted.status.success(), "{formatted:?}");

        let mut mount = Command::new("mount");
        mount.args(["-t", "ext4", "-o", "loop,prjquota"]);
        let mounted = mount.args([&image, &path]).output().ok()?;
        mounted.status.success().then(|| Self(path))
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        let _ = unmount(&self.0, UnmountFlags::DETACH);
    }
}

/// Returns the size as `df` shows it.
fn size(path: &Path) -> u64 {
    let stat = rustix::fs::statvfs(path).unwrap();
    stat.f_blocks * stat.f_frsize
}

#[test]
fn a_new_volume_keeps_to_its_size() {
    on_a_node(|node| async move {
        let Some(disk) = Disk::mount(node.directory.join("data/volumes")) else {
            return skip("no ext4 with project quotas");
        };
        let path = disk.0.join("pvc-claim-1");
        let volume = json!({
            "metadata": {"name": "pvc-claim-1", "annotations": {"kontiki/enforce-size": "true"}},
            "spec": {"claimRef": {"uid": "claim-1"}, "capacity": {"storage": "2Mi"}, "local": {"path": path}},
        });
        let api = Api {
            volume: serde_json::from_value(volume).unwrap(),
            ..Api::default()
        };
        let container = json!({
            "name": "c", "image": "busybox:1", "command": ["dd", "if=/dev/zero", "of=/data/file", "bs=4k", "count=768"],
            "volumeMounts": [{"name": "v", "mountPath": "/data", "subPath": "inner"}],
        });
        let volumes = json!([{"name": "v", "persistentVolumeClaim": {"claimName": "share"}}]);
        let spec = json!({"restartPolicy": "Never", "volumes": volumes, "containers": [container]});

        let run = run_with(api, node, spec);
        run.until_phase("Failed").await;
        assert!(run.log("c").contains("quota exceeded"), "{}", run.log("c"));

        let used = quota::apply(&path, Some(4 * MIB)).unwrap().unwrap();
        assert!((MIB..=2 * MIB).contains(&used), "{used}");
        assert_eq!(size(&path), 4 * MIB);

        quota::release(&disk.0, "pvc-claim-1").unwrap();
        assert_eq!(size(&path), size(&disk.0));
    });
}

#[test]
fn a_volume_that_does_not_ask_or_has_files_gets_no_limit() {
    let dir = tempfile::tempdir_in("/var/tmp").unwrap();
    let Some(disk) = Disk::mount(dir.path().join("volumes")) else {
        return skip("no ext4 with project quotas");
    };
    let path = disk.0.join("old");
    fs::create_dir(&path).unwrap();
    assert_eq!(quota::apply(&path, None).unwrap(), None);

    fs::write(path.join("file"), "data").unwrap();
    assert_eq!(quota::apply(&path, Some(MIB)).unwrap(), None);
    assert_eq!(size(&path), size(&disk.0));
}
