//! Pods with `hostUsers: false`: even root with all capabilities is nobody on the node.

use std::os::unix::fs::MetadataExt as _;

use kontiki_node_agent::runtime::plan::{
    CapabilitySet, ContainerPlan, Mount, MountSource, Seccomp, TmpfsPlan, UserPlan,
};
use kontiki_node_agent::runtime::session::ExecRequest;
use tokio::io::AsyncReadExt as _;

use crate::fixture::bind;
use crate::support::{Node, on_a_node, sandbox};

/// Creates a pod with its own users. `false` if the kernel cannot, which the error must explain.
async fn create(node: &Node, pod_uid: &str, share_pids: bool) -> bool {
    let mut plan = sandbox(pod_uid);
    (plan.user_namespace, plan.share_pids) = (true, share_pids);
    plan.tmpfs.insert(
        "memory".to_owned(),
        TmpfsPlan {
            size: None,
            mode: 0o755,
            group: None,
        },
    );
    let created = node.runtime.create_sandbox(plan).await;
    let release = std::fs::read_to_string("/proc/sys/kernel/osrelease").unwrap();
    let mut version = release
        .split('.')
        .map_while(|part| part.parse::<u32>().ok());
    if (version.next(), version.next()) >= (Some(6), Some(3)) {
        created.unwrap();
        return true;
    }
    let error = created.unwrap_err().to_string();
    assert!(
        error.contains("hostUsers: false needs user namespaces and Linux 6.3 or later"),
        "{error}"
    );
    // The virtual machine's kernel is too old as well.
    eprintln!("skipped: user namespaces of pods need Linux 6.3");
    false
}

/// A container with everything that a pod may ask for, except `privileged`.
fn powerful(node: &Node, pod_uid: &str, script: &str) -> ContainerPlan {
    let mut plan = node.shell(pod_uid, script);
    (plan.capabilities, plan.seccomp) = (CapabilitySet::all(), Seccomp::Unconfined);
    (plan.masked_paths, plan.read_only_paths) = (Vec::new(), Vec::new());
    plan
}

async fn output(node: &mut Node, pod_uid: &str, plan: ContainerPlan) -> String {
    let log = plan.log_path.clone();
    let _ = std::fs::remove_file(&log);
    node.start(pod_uid, plan).await;
    node.exit().await;
    node.log(pod_uid)
}

#[test]
fn root_in_a_pod_with_its_own_users_is_nobody_on_the_node() {
    on_a_node(|mut node| async move {
        if !create(&node, "users", false).await {
            return;
        }
        let plan = powerful(
            &node,
            "users",
            "id -u; cat /proc/self/uid_map; exec sleep 1000",
        );
        let pid = node.start("users", plan).await.pid;
        crate::support::wait_until("the container's output", || {
            node.log("users").lines().count() == 2
        })
        .await;
        let log = node.log("users");
        let fields: Vec<u32> = log
            .split_whitespace()
            .map(|field| field.parse().unwrap())
            .collect();
        let [0, 0, first, 65536] = fields[..] else {
            panic!("{log}")
        };
        assert!(first >= 1 << 19 && first % 65536 == 0, "{first}");

        let status = std::fs::read_to_string(format!("/proc/{pid}/status")).unwrap();
        for name in ["Uid", "Gid"] {
            let ids = status
                .lines()
                .find_map(|line| line.strip_prefix(name)?.strip_prefix(":\t"))
                .unwrap();
            assert_eq!(
                ids,
                [first; 4].map(|id| id.to_string()).join("\t"),
                "{name}"
            );
        }

        // Commands that join it are no more powerful.
        let argv = ["sh", "-c", "id -u; cat /proc/self/uid_map; tty"]
            .map(str::to_owned)
            .to_vec();
        let request = ExecRequest {
            argv,
            stdin: false,
            tty: true,
        };
        let mut session = node.runtime.exec("users", "c", request).await.unwrap();
        let mut text = String::new();

        // The end of a terminal may be reported as an error.
        let _ = session.stdout.read_to_string(&mut text).await;
        assert_eq!(
            text.split_whitespace().collect::<Vec<_>>(),
            ["0", "0", &first.to_string(), "65536", "/dev/pts/0"]
        );

        // Another pod has other users.
        assert!(create(&node, "others", false).await);
        let plan = powerful(&node, "others", "cat /proc/self/gid_map");
        let other = output(&mut node, "others", plan).await;
        assert!(!other.contains(&first.to_string()), "{first}: {other}");

        node.kill("users", "c").await;
        node.exit().await;
    });
}

#[test]
fn root_with_all_capabilities_cannot_change_the_node() {
    on_a_node(|mut node| async move {
        if !create(&node, "users", false).await {
            return;
        }
        let attacks = [
            ("mknod /tmp/disk b 8 0", "Operation not permitted"),
            ("adjtimex -t 10000", "Operation not permitted"),
            // If it succeeds, it writes the present value back.
            (
                "value=$(cat /proc/sys/kernel/core_pattern); echo \"$value\" > /proc/sys/kernel/core_pattern",
                "Permission denied",
            ),
            // The same.
            (
                "value=$(cat /proc/sys/vm/swappiness); echo $value > /proc/sys/vm/swappiness",
                "Permission denied",
            ),
            (
                "mkdir /tmp/m && mount -t tmpfs none /tmp/m && mknod /tmp/m/disk b 8 0",
                "Operation not permitted",
            ),
            (
                "mount -o remount,rw /sys; value=$(cat /sys/kernel/mm/ksm/run) && echo $value > /sys/kernel/mm/ksm/run",
                "Permission denied",
            ),
            ("swapon /bin/busybox", "Operation not permitted"),
        ];
        for (attempt, (script, refusal)) in attacks.into_iter().enumerate() {
            let mut plan = powerful(
                &node,
                "users",
                &format!("({script}) 2>&1 && echo SUCCEEDED"),
            );
            plan.attempt = u32::try_from(attempt).unwrap();
            let text = output(&mut node, "users", plan).await;
            let is_refused = text.to_lowercase().contains(&refusal.to_lowercase());
            assert!(
                is_refused && !text.contains("SUCCEEDED"),
                "{script}: {text}"
            );
        }
    });
}

#[test]
fn files_belong_to_the_pods_users_in_it_and_keep_their_ids_on_disk() {
    on_a_node(|mut node| async move {
        if !create(&node, "users", true).await {
            return;
        }
        let volume = node.directory.join("volume");
        std::fs::create_dir(&volume).unwrap();
        for (name, owner) in [("root", 0), ("web", 33)] {
            std::fs::write(volume.join(name), "").unwrap();
            std::os::unix::fs::chown(volume.join(name), Some(owner), Some(owner)).unwrap();
        }
        let script = "stat -c '%n %u %g' /bin/busybox /v/root /v/web /m /dev/null /dev/pts /dev/shm /etc; \
                      touch /v/new /m/new /bin/new /dev/shm/new && chown 33:40 /v/new && stat -c '%n %u %g' /v/new /m/new; \
                      echo > /dev/null; ls -d /sys/class/net/lo; echo $$";
        let mut plan = powerful(&node, "users", script);
        let memory = MountSource::SandboxTmpfs {
            name: "memory".to_owned(),
            sub_path: None,
        };
        plan.mounts = vec![
            bind(&volume, "/v"),
            Mount {
                source: memory,
                ..bind(&volume, "/m")
            },
        ];
        let text = output(&mut node, "users", plan).await;
        let expected = "/bin/busybox 0 0\n/v/root 0 0\n/v/web 33 33\n/m 0 0\n/dev/null 0 0\n/dev/pts 65534 65534\n\
                        /dev/shm 0 0\n/etc 0 0\n/v/new 33 40\n/m/new 0 0\n/sys/class/net/lo\n2\n";
        assert_eq!(text, expected);

        let new = std::fs::metadata(volume.join("new")).unwrap();
        assert_eq!((new.uid(), new.gid()), (33, 40));

        // Users that the pod does not have.
        let mut plan = node.shell("users", "true");
        plan.user = UserPlan {
            uid: 65536,
            gid: 0,
            groups: Vec::new(),
        };
        let error = node.start_error("users", plan).await;
        assert_eq!(
            error.message,
            "a pod with hostUsers: false has no user or group 65536: the highest is 65535"
        );
    });
}
