//! iSCSI volumes against the kernel's target, and Fibre Channel volumes on a simulated adapter.
//!
//! Sessions and disks belong to the whole machine, so these run only in the virtual one, which also
//! ends `iscsid` and the targets.
//!
//! xtask: left-to-vm

use std::fs;
use std::process::Command;
use std::sync::Once;

use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::Secret;
use serde_json::{Value, json};

use crate::support::{on_a_node, skip, wait_until};
use crate::{Run, run};

const INITIATOR: &str = "iqn.2026-01.example:pods";
const PASSWORD: &str = "sesame-sesame";

pub(crate) fn chap_secret(password: &str) -> Secret {
    let entry = |key, value: &str| (format!("node.session.auth.{key}"), ByteString(value.into()));
    Secret {
        data: Some([entry("username", "user"), entry("password", password)].into()),
        ..Secret::default()
    }
}

fn shell(script: &str) -> String {
    let output = Command::new("sh").args(["-ec", script]).output().unwrap();
    assert!(output.status.success(), "{script}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

fn has_scsi() -> bool {
    static START: Once = Once::new();

    if !fs::exists("/suites/arguments").unwrap() {
        skip("no iSCSI target and SCSI adapter of its own");
        return false;
    }
    START.call_once(|| {
        shell(
            "for module in sd_mod iscsi_tcp target_core_file iscsi_target_mod; do modprobe $module; done
             mount -t configfs configfs /sys/kernel/config
             mkdir -p /etc/iscsi /run/lock /var/run /disks /sys/kernel/config/target/iscsi
             echo InitiatorName=iqn.2026-01.example:node > /etc/iscsi/initiatorname.iscsi
             touch /etc/iscsi/iscsid.conf /etc/fstab
             iscsid",
        );
    });
    true
}

/// A target with two blank LUNs in `/disks`, for one initiator with a password. Returns the source
/// of the first.
fn target(name: &str) -> Value {
    let iqn = format!("iqn.2026-01.example:{name}");
    shell(&format!(
        "cd /sys/kernel/config/target
         group=$PWD/iscsi/{iqn}/tpgt_1
         acl=$group/acls/{INITIATOR}
         mkdir -p $group/np/127.0.0.1:3260 $acl
         for lun in 0 1; do
             store=$PWD/core/fileio_0/{name}$lun
             mkdir -p $store $group/lun/lun_$lun $acl/lun_$lun
             truncate -s 16M /disks/{name}$lun
             echo fd_dev_name=/disks/{name}$lun,fd_dev_size=16777216 > $store/control
             echo 1 > $store/enable
             ln -s $store $group/lun/lun_$lun/store
             ln -s $group/lun/lun_$lun $acl/lun_$lun/lun
         done
         printf user > $acl/auth/userid
         printf {PASSWORD} > $acl/auth/password
         echo 1 > $group/enable"
    ));

    json!({
        "targetPortal": "127.0.0.1", "iqn": iqn, "lun": 0, "initiatorName": INITIATOR,
        "chapAuthSession": true, "secretRef": {"name": format!("chap-{PASSWORD}")},
    })
}

fn with(source: &Value, field: &str, value: impl Into<Value>) -> Value {
    let mut source = source.clone();
    source[field] = value.into();
    source
}

/// The volumes are at `/v0`, `/v1` and so on.
fn pod(kind: &str, sources: &[Value], script: &str) -> Value {
    let names = (0..sources.len()).map(|index| format!("v{index}"));
    let volumes: Vec<_> = names
        .clone()
        .zip(sources)
        .map(|(name, source)| json!({"name": name, kind: source}))
        .collect();
    let mounts: Vec<_> = names
        .map(|name| json!({"name": name, "mountPath": format!("/{name}")}))
        .collect();

    json!({
        "restartPolicy": "Never", "securityContext": {"runAsUser": 33, "fsGroup": 40}, "volumes": volumes,
        "containers": [{"name": "c", "image": "busybox:1", "command": ["sh", "-ec", script], "volumeMounts": mounts}],
    })
}

fn assert_prints(spec: Value, expected: &'static str) {
    on_a_node(move |node| async move {
        let run = run(node, spec);
        run.until_phase("Succeeded").await;
        assert_eq!(run.log("c"), expected);
        remove(&run).await;
    });
}

fn assert_refused(kind: &str, source: Value, expected: &'static str) {
    let spec = pod(kind, &[source], "true");
    on_a_node(move |node| async move {
        let run = run(node, spec);
        let notes = || run.api.notes.lock().join("\n");
        wait_until("the mount fails", || notes().contains("FailedMount")).await;

        assert!(notes().contains(expected), "{}", notes());
        remove(&run).await;
    });
}

async fn remove(run: &Run) {
    run.delete(0).await;
    wait_until("the pod is deleted", || *run.api.is_deleted.lock()).await;

    let mounts = fs::read_to_string("/proc/self/mountinfo").unwrap();
    assert!(!mounts.contains(run.files.kubelet_dir().to_str().unwrap()));
}

fn assert_logged_out(source: &Value) {
    let left = shell("iscsiadm -m session || true; iscsiadm -m node || true");
    assert!(!left.contains(source["iqn"].as_str().unwrap()), "{left}");
}

#[test]
fn iscsi_luns_are_formatted_once_and_keep_their_files() {
    if !has_scsi() {
        return;
    }
    let first = target("kept");
    let second = with(&first, "lun", 1);

    let script = "echo one > /v0/file; echo two > /v1/file; stat -c %g /v0/file";
    assert_prints(
        pod("iscsi", &[first.clone(), second.clone()], script),
        "40\n",
    );
    assert_logged_out(&first);

    // The reader comes first, and the writer joins its mount.
    let sources = [
        with(&first, "readOnly", true),
        with(&first, "targetPortal", "127.0.0.1:3260"),
        second,
    ];
    let script = "echo more >> /v1/file; cat /v0/file /v2/file; touch /v0/new 2>&1 || true";
    assert_prints(
        pod("iscsi", &sources, script),
        "one\nmore\ntwo\ntouch: /v0/new: Read-only file system\n",
    );
    assert_logged_out(&first);
}

#[test]
fn a_refused_iscsi_lun_is_left_as_it_was() {
    if !has_scsi() {
        return;
    }
    let source = target("refused");
    // An empty partition table.
    shell(r"printf '\125\252' | dd of=/disks/refused1 bs=1 seek=510 conv=notrunc");
    let contents = || ["/disks/refused0", "/disks/refused1"].map(|path| fs::read(path).unwrap());
    let before = contents();

    for (field, value, expected) in [
        (
            "secretRef",
            json!({"name": "chap-not-the-password"}),
            "authorization failure",
        ),
        (
            "readOnly",
            json!(true),
            "a read-only volume is not formatted",
        ),
        ("fsType", json!("x/../../bin/rm"), "fsType is not valid"),
        ("lun", json!(1), "contains a partition table"),
    ] {
        assert_refused("iscsi", with(&source, field, value), expected);
        assert_logged_out(&source);
    }
    assert!(contents() == before);
}

#[test]
fn a_fibre_channel_lun_is_mounted_unless_the_node_uses_it() {
    if !has_scsi() {
        return;
    }
    // The links are udev's.
    let disk = shell(
        "modprobe scsi_debug dev_size_mb=16
         until disk=$(ls /sys/devices/pseudo_0/adapter0/host*/target*/*/block) && [ -b /dev/$disk ]; do sleep 0.1; done
         mkdir -p /dev/disk/by-path /dev/disk/by-id /mnt
         ln -s /dev/$disk /dev/disk/by-path/pci-0000:01:00.0-fc-0x50a1-lun-0
         ln -s /dev/$disk /dev/disk/by-id/scsi-3600a
         mkfs.ext4 -q /dev/$disk
         mount -t ext4 /dev/$disk /mnt
         realpath /sys/block/$disk",
    );

    assert_refused("fc", json!({"wwids": ["3600a"]}), "is in use on the node");
    shell("echo kept > /mnt/file; umount /mnt");
    assert_refused(
        "fc",
        json!({"wwids": ["3600a"], "fsType": "xfs"}),
        "contains ext4",
    );
    assert!(fs::exists(disk.trim()).unwrap());

    let source = json!({"targetWWNs": ["50a2", "50a1"], "lun": 0});
    assert_prints(pod("fc", &[source], "cat /v0/file"), "kept\n");
    assert!(!fs::exists(disk.trim()).unwrap());
}
