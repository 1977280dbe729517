//! What the runtime arranges around containers.

use std::time::Duration;

use kontiki_node_agent::runtime::Runtime;
use kontiki_node_agent::runtime::plan::{CgroupLimits, QosClass, SandboxPlan};
use rustix::process::{Pid, Signal, kill_process};

use crate::support::{is_unified, on_a_node, sandbox, wait_until};

#[test]
fn only_the_volume_paths_of_a_read_only_root_are_writable() {
    on_a_node(|mut node| async move {
        for (name, target) in [("all", "/"), ("dangling", "/missing"), ("loop", "/loop")] {
            std::os::unix::fs::symlink(target, node.directory.join("rootfs").join(name)).unwrap();
        }
        let mut plan = node.shell(
            "p",
            "for f in /x /../x /bin/x /etc/passwd /new/x; do touch $f 2>&- && echo $f; done",
        );
        plan.read_only_root = true;
        let long = format!("/{}", "x".repeat(300));
        let unusable = [
            "/etc/../bin",
            "/dangling",
            "/dangling/x",
            "/loop",
            "/etc/passwd/x",
            &long,
        ];
        plan.writable_paths = unusable
            .iter()
            .chain(&["/", "/all", "/etc", "/new", "/proc"])
            .map(Into::into)
            .collect();

        assert_eq!(node.run("p", plan).await.1, "/etc/passwd\n/new/x\n");
    });
}

#[test]
fn qos_classes_weigh_what_their_pods_request() {
    on_a_node(|node| async move {
        let assert_weight = |class: &str, shares: &str, weight: &str| {
            let (root, file, expected) = if is_unified() {
                ("", "weight", weight)
            } else {
                ("cpu", "shares", shares)
            };
            let path = format!(
                "/sys/fs/cgroup/{root}/{}/kubepods/{class}/cpu.{file}",
                node.config.cgroup_parent.display()
            );
            assert_eq!(std::fs::read_to_string(path).unwrap().trim(), expected);
        };
        let limits = |shares| CgroupLimits {
            cpu_shares: Some(shares),
            ..CgroupLimits::default()
        };
        for (uid, qos, shares) in [
            ("a", QosClass::Burstable, 1000),
            ("b", QosClass::Burstable, 2000),
            ("c", QosClass::BestEffort, 2),
        ] {
            node.create(SandboxPlan {
                qos,
                limits: limits(shares),
                ..sandbox(uid)
            })
            .await;
        }
        assert_weight("besteffort", "2", "1");
        assert_weight("burstable", "3000", "115");

        node.runtime
            .resize("a", limits(500), Vec::new())
            .await
            .unwrap();
        node.runtime.remove_sandbox("b").await.unwrap();
        assert_weight("burstable", "500", "19");
    });
}

#[test]
fn only_a_plain_pod_takes_the_spare_sandbox() {
    on_a_node(|mut node| async move {
        let (runtime, pods) = (node.runtime.clone(), node.config.run_dir.join("pods"));
        let _keeping = tokio_util::task::AbortOnDropHandle::new(tokio::spawn(async move {
            runtime.keep_spare().await
        }));
        wait_until("a spare", || node.runtime.has_spare()).await;
        let spare = std::fs::read_dir(pods)
            .unwrap()
            .next()
            .unwrap()
            .unwrap()
            .path();
        node.create(SandboxPlan {
            host_ipc: true,
            ..SandboxPlan::plain("special".into())
        })
        .await;
        assert!(spare.exists());

        let plain = SandboxPlan {
            hostname: "mine".into(),
            ..SandboxPlan::plain("plain".into())
        };
        let ip = node.create(plain).await.ip.unwrap();
        assert!(!spare.exists());

        let script = "hostname; ip -4 address show eth0 | grep -o 'inet [0-9.]*'";
        node.start("plain", node.shell("plain", script)).await;
        assert_eq!(node.exit().await.0.pod_uid, "plain");
        assert_eq!(node.log("plain"), format!("mine\ninet {ip}\n"));
        wait_until("the next spare", || node.runtime.has_spare()).await;
    });
}

#[test]
fn a_shim_that_cannot_be_dialled_is_not_taken_for_dead() {
    on_a_node(|node| async move {
        let socket = node.config.run_dir.join("pods/p/shim.sock");
        std::fs::create_dir(socket.parent().unwrap()).unwrap();
        std::os::unix::fs::symlink(&socket, &socket).unwrap();

        let error = node.runtime.recover().await.unwrap_err().to_string();
        std::fs::remove_file(socket).unwrap();
        assert!(error.starts_with("cannot connect to the shim"), "{error}");
    });
}

#[test]
fn a_shim_that_exits_while_it_is_dialled_does_not_fail_the_recovery() {
    on_a_node(|node| async move {
        let socket = node.config.run_dir.join("pods/p/shim.sock");
        std::fs::create_dir(socket.parent().unwrap()).unwrap();
        let listener = std::os::unix::net::UnixListener::bind(socket).unwrap();

        let mut recovery = std::pin::pin!(node.runtime.recover());
        assert!(futures::poll!(&mut recovery).is_pending());
        drop(listener);

        assert!(recovery.await.unwrap().is_empty());
    });
}

#[test]
fn a_pod_is_fenced_although_its_shim_hangs() {
    on_a_node(|node| async move {
        let runtime = &node.runtime;
        runtime.extend_lease(Duration::from_secs(1 << 30)).unwrap();
        let mut plan = sandbox("p");
        plan.lease_period = Some(runtime.lease_period());
        let shim = runtime.create_sandbox(plan).await.unwrap().shim_pid;
        let shim = Pid::from_raw(shim.cast_signed()).unwrap();
        let plan = node.container("p", &["sleep", "1000"]);
        let pid = runtime.start_container("p", plan).await.unwrap().pid;

        kill_process(shim, Signal::STOP).unwrap();
        runtime.extend_lease(Duration::from_secs(1)).unwrap();
        // In a task, so that the shim continues even if the wait fails.
        let has_ended = move || std::fs::read_link(format!("/proc/{pid}/exe")).is_err();
        let ended = tokio::spawn(wait_until("the container's end", has_ended)).await;
        kill_process(shim, Signal::CONT).unwrap();
        ended.unwrap();
    });
}

#[test]
fn the_journal_forgets_removed_containers() {
    on_a_node(|mut node| async move {
        node.run("p", node.shell("p", "true")).await;
        let path = node.config.run_dir.join("pods/p/journal");
        let journal = || std::fs::read_to_string(&path).unwrap();
        let before = journal();

        for _ in 0..2 {
            let plan = node.shell("p", "true");
            node.start("p", plan).await;
            let (key, _) = node.exit().await;
            assert!(journal().contains(&key.id));
            node.runtime.remove_container(&key).await.unwrap();
            assert_eq!(journal(), before);
        }
    });
}

/// The names of the bridge's ports that are up.
fn ports_of(bridge: &str) -> Vec<String> {
    let mut ip = std::process::Command::new("ip");
    ip.args(["-brief", "link", "show", "up", "master", bridge]);
    let shown = String::from_utf8(ip.output().unwrap().stdout).unwrap();
    let names = shown.lines().filter_map(|line| line.split('@').next());
    names.map(str::to_owned).collect()
}

#[test]
fn an_interface_goes_down_with_its_pod_although_its_namespace_stays() {
    on_a_node(|node| async move {
        node.create(sandbox("other")).await;
        let others = ports_of(&node.config.bridge);
        let shim = node.create(sandbox("p")).await.shim_pid;
        // Like a socket with unsent data.
        let _namespace = std::fs::File::open(format!("/proc/{shim}/ns/net")).unwrap();
        assert_eq!(ports_of(&node.config.bridge).len(), 2);

        node.runtime.remove_sandbox("p").await.unwrap();

        assert_eq!(ports_of(&node.config.bridge), others);
    });
}

#[test]
fn the_next_agent_does_not_reuse_the_address_of_a_removed_pod() {
    on_a_node(|node| async move {
        let old = node.create(sandbox("old")).await.ip;
        node.runtime.remove_sandbox("old").await.unwrap();

        let next = Runtime::open(node.config.clone()).await.unwrap();
        let range = node.pod_cidr.parse().unwrap();
        next.set_pod_cidr(range).await.unwrap();

        assert_ne!(next.create_sandbox(sandbox("new")).await.unwrap().ip, old);
    });
}
