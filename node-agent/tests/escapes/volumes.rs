//! Attacks on the agent, local users and other pods through volumes and other files that containers
//! can write to.

use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, symlink};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use kontiki_node_agent::io::files::{Files, read_start, write_text};
use kontiki_node_agent::io::removal::remove_tree;
use kontiki_node_agent::runtime::Stage;
use kontiki_node_agent::runtime::plan::{Mount, TerminationLog};
use kontiki_node_agent::volume::disk::{make_empty_dir, write_atomically};
use kontiki_node_agent::volume::plan::{Contents, FileContent, VolumeLocation, mounts};
use serde_json::{Value, json};

use crate::fixture::{Pod, Pods, bind, from_both_pods};

/// Converts a `volumeMounts` entry as the agent does, for a volume at `location`.
fn mount(location: VolumeLocation, mount: Value) -> Vec<Mount> {
    let mut mount = mount;
    mount["name"] = json!("v");
    let container = serde_json::from_value(json!({"name": "c", "volumeMounts": [mount]})).unwrap();
    mounts(&container, |_| Some(location.clone()), &[]).unwrap()
}

fn settings(color: &str) -> Contents {
    [(
        "color".to_owned(),
        FileContent {
            bytes: color.as_bytes().to_vec(),
            mode: 0o644,
            owner: None,
        },
    )]
    .into()
}

/// A directory of the node that pods must neither read nor change.
struct Secret(PathBuf);

impl Secret {
    fn new(pods: &Pods) -> Self {
        let path = pods.node.directory.join("node");
        std::fs::create_dir(&path).unwrap();
        std::fs::write(path.join("secret"), "secret of the node").unwrap();
        Self(path)
    }

    fn assert_untouched(&self) {
        assert_eq!(
            std::fs::read_to_string(self.0.join("secret")).unwrap(),
            "secret of the node"
        );
        assert_eq!(std::fs::read_dir(&self.0).unwrap().count(), 1);
    }
}

/// First line of defence against CVE-2017-1002102: the volumes are read-only.
#[test]
fn volumes_made_of_objects_cannot_be_changed() {
    from_both_pods(|mut pods| async move {
        let path = pods.node.directory.join("settings");
        write_atomically(&path, &settings("blue"), None).unwrap();
        let attacks = [
            ("ln -s / /v/..data_tmp", "Read-only file system"),
            ("rm /v/..data", "Read-only file system"),
            ("mv /v/..data /v/other", "Read-only file system"),
            ("echo red > /v/color", "Read-only file system"),
            ("chmod 4777 /v/..data/color", "Read-only file system"),
            ("mkfifo /v/fifo", "Read-only file system"),
            ("mount -o remount,bind,rw /v", "permission denied"),
            ("umount /v", "Operation not permitted"),
        ];
        for pod in Pod::ALL {
            for (script, refusal) in attacks {
                let mut plan = pods.shell(pod, script);
                // `readOnly: false` must have no effect.
                plan.mounts = mount(
                    VolumeLocation::ReadOnly(path.clone()),
                    json!({"mountPath": "/v", "readOnly": false}),
                );
                let outcome = pods.run(pod, plan).await;
                assert!(
                    outcome.code != 0 && outcome.output.contains(refusal),
                    "{pod:?}: {script}: {outcome:?}"
                );
            }
        }

        assert!(
            !write_atomically(&path, &settings("blue"), None).unwrap(),
            "the volume is unchanged"
        );
    });
}

/// A read-only `hostPath` must not let a pod create files on the node, such as `/etc/nologin`.
#[test]
fn no_mount_point_is_created_in_other_read_only_volumes() {
    from_both_pods(|mut pods| async move {
        let secret = Secret::new(&pods);
        let mut plan = pods.shell(Pod::Default, "");
        plan.mounts = mount(
            VolumeLocation::Path(secret.0.clone()),
            json!({"mountPath": "/v", "readOnly": true}),
        );
        plan.mounts.push(bind(secret.0.join("secret"), "/v/new"));
        let error = pods.node.start_error(Pod::Default.uid(), plan).await;
        assert_eq!(
            error.message,
            "cannot mount a volume on /v/new: read-only file system"
        );
        secret.assert_untouched();
    });
}

/// Second line of defence against CVE-2017-1002102: the agent does not follow symlinks, even if the
/// volume is writable.
#[test]
fn updating_a_manipulated_volume_does_not_touch_the_node() {
    from_both_pods(|mut pods| async move {
        let secret = Secret::new(&pods);
        let path = pods.node.directory.join("settings");
        for (number, script) in [
            "rm /v/..data; ln -s $NODE /v/..data",
            "rm -r /v/..v*; ln -s $NODE /v/..v1; ln -s $NODE /v/..v2; ln -s $NODE /v/..v3",
            "rm /v/color; ln -s $NODE/secret /v/color; ln -s $NODE /v/..data_tmp",
            "rm /v/..data/color; mkfifo /v/..data/color; mkdir -p /v/a/b/c",
            "rm /v/..data; mkdir /v/..data; mkfifo /v/..data/color",
        ]
        .into_iter()
        .enumerate()
        {
            write_atomically(&path, &settings("blue"), None).unwrap();
            let mut plan = pods.shell(Pod::Default, script);
            plan.env.push(format!("NODE={}", secret.0.display()));
            plan.mounts = mount(
                VolumeLocation::Path(path.clone()),
                json!({"mountPath": "/v"}),
            );
            let outcome = pods.run(Pod::Default, plan).await;
            assert_eq!(
                outcome.code, 0,
                "the attack could not be prepared: {outcome:?}"
            );
            let color = format!("color {number}");
            assert!(write_atomically(&path, &settings(&color), None).unwrap());
            secret.assert_untouched();
            assert_eq!(
                std::fs::read_to_string(path.join("color")).unwrap(),
                color,
                "{script}"
            );
            assert_eq!(std::fs::read_dir(&path).unwrap().count(), 3, "{script}");
        }
    });
}

/// A pod's root could leave a set-user-id shell for a local user of the node (compare
/// CVE-2024-25621).
#[test]
fn users_of_the_node_cannot_reach_what_pods_write() {
    from_both_pods(|mut pods| async move {
        // The parent directories are accessible, as are those that an older agent created.
        let open = |path: &Path| {
            std::fs::set_permissions(path, std::fs::Permissions::from_mode(0o755)).unwrap()
        };
        open(&pods.node.directory);
        let (data, run) = (
            pods.node.directory.join("data"),
            pods.node.directory.join("run"),
        );
        for path in [&data, &run, &data.join("pods")] {
            std::fs::create_dir_all(path).unwrap();
            open(path);
        }
        let files = Files::new(data.clone(), run.clone());
        files.make_directories().unwrap();
        for path in [&data, &run, &data.join("pods")] {
            assert_eq!(
                std::fs::metadata(path).unwrap().mode() & 0o777,
                0o700,
                "{}",
                path.display()
            );
        }
        let path = files.volume_dir("default", "kubernetes.io~empty-dir", "v");
        make_empty_dir(&path, None).unwrap();
        let mut plan = pods.shell(
            Pod::Default,
            "cp /bin/busybox /v/shell && chmod 4755 /v/shell",
        );
        plan.mounts = mount(
            VolumeLocation::Path(path.clone()),
            json!({"mountPath": "/v"}),
        );
        assert_eq!(pods.run(Pod::Default, plan).await.code, 0);

        let program = path.join("shell");
        assert_eq!(std::fs::metadata(&program).unwrap().mode() & 0o7777, 0o4755);
        let started = Command::new(&program)
            .args(["sh", "-c", "id"])
            .uid(65534)
            .gid(65534)
            .output();
        assert_eq!(
            started.unwrap_err().kind(),
            std::io::ErrorKind::PermissionDenied
        );
    });
}

/// Another pod, or a user of the node, may have placed devices and set-user-id programs on a
/// volume.
#[test]
fn volumes_are_nosuid_and_their_devices_do_not_open() {
    from_both_pods(|mut pods| async move {
        let path = pods.node.directory.join("v");
        make_empty_dir(&path, None).unwrap();
        let device = rustix::fs::makedev(1, 11);
        let kind = rustix::fs::FileType::CharacterDevice;
        rustix::fs::mknodat(
            rustix::fs::CWD,
            path.join("kmsg"),
            kind,
            0o666.into(),
            device,
        )
        .unwrap();
        for pod in Pod::ALL {
            let mut plan = pods.shell(pod, "grep ' /v ' /proc/self/mountinfo; true >> /v/kmsg");
            plan.mounts = mount(
                VolumeLocation::Path(path.clone()),
                json!({"mountPath": "/v"}),
            );
            let outcome = pods.run(pod, plan).await;
            assert!(outcome.output.contains("rw,nosuid"), "{pod:?}: {outcome:?}");
            assert!(
                ["Operation not permitted", "Permission denied"]
                    .iter()
                    .any(|why| outcome.output.contains(why)),
                "{pod:?}: {outcome:?}"
            );
        }
    });
}

/// A symlink in a volume would let a `subPath` mount expose the node's files (CVE-2017-1002101).
#[test]
fn a_sub_path_does_not_follow_links_out_of_its_volume() {
    from_both_pods(|mut pods| async move {
        let secret = Secret::new(&pods);
        let path = pods.node.directory.join("v");
        make_empty_dir(&path, None).unwrap();
        std::fs::create_dir(path.join("inner")).unwrap();
        let links = [
            ("absolute", secret.0.to_str().unwrap()),
            ("relative", "../node"),
            ("climbing", "inner/../../node"),
            ("magic", "/proc/self/root"),
            ("chain", "absolute"),
            ("dangling", "../made"),
        ];
        for (name, target) in links {
            symlink(target, path.join(name)).unwrap();
        }
        for name in [
            "absolute",
            "relative",
            "climbing",
            "magic",
            "chain",
            "dangling",
            "absolute/made",
            "dangling/made",
        ] {
            let mut plan = pods.shell(Pod::Default, "ls /sub");
            plan.mounts = mount(
                VolumeLocation::Path(path.clone()),
                json!({"mountPath": "/sub", "subPath": name}),
            );
            let error = pods.node.start_error(Pod::Default.uid(), plan).await;
            assert_eq!(error.stage, Stage::Mount, "{name}: {error:?}");
        }
        secret.assert_untouched();

        assert!(!pods.node.directory.join("made").exists());
    });
}

/// CVE-2021-25741: a container swaps the directory for a symlink while another one is started on
/// it.
#[test]
fn a_sub_path_swapped_during_the_mount_does_not_expose_the_node() {
    from_both_pods(|mut pods| async move {
        let secret = Secret::new(&pods);
        let path = pods.node.directory.join("v");
        make_empty_dir(&path, None).unwrap();
        let script = "cd /v; touch started; while :; do rm -rf sub; ln -s $NODE sub; rm -rf sub; mkdir sub; done";
        let mut racer = pods.shell(Pod::Default, script);
        racer.name = "racer".to_owned();
        racer.env.push(format!("NODE={}", secret.0.display()));
        racer.mounts = mount(
            VolumeLocation::Path(path.clone()),
            json!({"mountPath": "/v"}),
        );
        pods.node.start(Pod::Default.uid(), racer).await;
        crate::support::wait_until("the racing container", || path.join("started").exists()).await;
        for _ in 0..40 {
            let mut plan = pods.shell(Pod::Default, "cat /sub/secret; echo x > /sub/planted");
            plan.mounts = mount(
                VolumeLocation::Path(path.clone()),
                json!({"mountPath": "/sub", "subPath": "sub"}),
            );
            let log = plan.log_path.clone();
            if pods
                .node
                .runtime
                .start_container(Pod::Default.uid(), plan)
                .await
                .is_ok()
            {
                pods.node.exit().await;
                assert!(
                    !std::fs::read_to_string(log)
                        .unwrap()
                        .contains("secret of the node")
                );
            }
        }
        secret.assert_untouched();
    });
}

/// Files that are bind-mounted individually: `/etc/hosts` and the termination message. A container
/// can fill them (compare CVE-2020-8557), but not replace them.
#[test]
fn bind_mounted_files_cannot_be_replaced() {
    from_both_pods(|mut pods| async move {
        let (hosts, message) = (
            pods.node.directory.join("etc-hosts"),
            pods.node.directory.join("message"),
        );
        write_text(&hosts, "127.0.0.1 localhost\n").unwrap();
        let attacks = "for f in /etc/hosts /dev/termination-log; do
                rm -f $f; ln -sfn /etc/passwd $f; mv $f /tmp/other; mkfifo $f; mknod $f c 1 5; umount $f
                head -c 100000 /dev/zero | tr '\\0' x > $f && echo written
            done 2>&1 | grep -v -e busy -e exists -e permitted";
        let mut plan = pods.shell(Pod::Default, attacks);
        plan.mounts = vec![bind(&hosts, "/etc/hosts")];
        plan.termination_log = Some(TerminationLog {
            host_path: message.clone(),
            container_path: "/dev/termination-log".into(),
        });
        let outcome = pods.run(Pod::Default, plan).await;
        assert_eq!(outcome.output, "written\nwritten\n");
        assert_eq!(
            read_start(&message, 4096),
            [b'x'; 4096],
            "only the start is read"
        );

        write_text(&hosts, "127.0.0.1 localhost\n").unwrap();
        assert_eq!(
            std::fs::read_to_string(&hosts).unwrap(),
            "127.0.0.1 localhost\n"
        );
    });
}

#[test]
fn deleting_a_hostile_volume_does_not_touch_the_node() {
    from_both_pods(|mut pods| async move {
        let secret = Secret::new(&pods);
        let path = pods.node.directory.join("v");
        make_empty_dir(&path, None).unwrap();

        // 100 nested directories with names of 200 bytes exceed PATH_MAX, which relative steps
        // allow.
        let script = "cd /v; ln -s $NODE link; ln -s $NODE/secret file; ln -s ../node relative; mkfifo fifo; ln link hard
            mkdir -p deep/er; ln -s $NODE deep/er/link; chmod 0 deep; mkdir .removed-0 .removed-1
            name=$(head -c 200 /dev/zero | tr '\\0' d); for i in $(seq 100); do mkdir $name && cd -P $name || exit 1; done";
        let mut plan = pods.shell(Pod::Default, script);
        plan.env.push(format!("NODE={}", secret.0.display()));
        plan.mounts = mount(
            VolumeLocation::Path(path.clone()),
            json!({"mountPath": "/v"}),
        );
        let outcome = pods.run(Pod::Default, plan).await;
        assert_eq!(outcome.code, 0, "{outcome:?}");

        remove_tree(&path).unwrap();
        assert!(!path.exists());
        secret.assert_untouched();
    });
}
