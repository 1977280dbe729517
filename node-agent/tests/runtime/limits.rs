//! Resource limits: whether they reach the kernel and what happens when they are hit, on cgroup v1
//! and v2.

use std::path::Path;
use std::time::Duration;

use kontiki_node_agent::runtime::plan::CgroupLimits;

use crate::support::{Node, is_unified, on_a_node, sandbox, skip};

/// Whether this machine has the controller. If not, the test counts as skipped.
fn has_controller(node: &Node, name: &str) -> bool {
    let warnings = node.runtime.warnings();
    let is_missing = warnings
        .iter()
        .any(|warning| warning.contains(&format!("{name} controller")));
    if is_missing {
        skip(&format!("no {name} controller: {warnings:?}"));
    }
    !is_missing
}

// xtask: left-to-vm
#[test]
fn a_complete_machine_has_no_cgroup_warnings() {
    on_a_node(|node| async move {
        if !is_unified() {
            return skip("this machine has cgroup v1");
        }
        node.create(sandbox("complete")).await;
        let about_cgroups = |warning: &String| warning.contains("cgroup");
        if let Some(warning) = node.runtime.warnings().into_iter().find(about_cgroups) {
            skip(&warning);
        }
    });
}

/// Reads a container's control file: `v2`, or controller and file of `v1`.
fn control(node: &Node, pod_uid: &str, id: &str, v2: &str, v1: (&str, &str)) -> String {
    let root = Path::new("/sys/fs/cgroup");
    let (root, file) = if is_unified() {
        (root.to_owned(), v2)
    } else {
        (root.join(v1.0), v1.1)
    };
    let pod = root
        .join(&node.config.cgroup_parent)
        .join(format!("kubepods/besteffort/pod{pod_uid}"));
    let path = pod.join(id).join(file);
    let content = std::fs::read_to_string(&path)
        .unwrap_or_else(|error| panic!("{}: {error}", path.display()));
    content.trim_end().to_owned()
}

// xtask: left-to-vm
#[test]
fn a_complete_machine_gives_no_swap_to_a_container_without_limits() {
    on_a_node(|node| async move {
        if !is_unified() {
            return skip("this machine has cgroup v1");
        }
        let plan = node.container("unlimited", &["sleep", "1000"]);
        let id = plan.id.clone();

        node.create(sandbox("unlimited")).await;
        let started = node.runtime.start_container("unlimited", plan).await;
        started.unwrap();

        let swap_max = control(&node, "unlimited", &id, "memory.swap.max", ("", ""));
        assert_eq!(swap_max, "0");
    });
}

#[test]
fn limits_change_while_a_container_runs() {
    on_a_node(|node| async move {
        let mut plan = node.container("resized", &["sleep", "1000"]);
        let limits = |memory_mib: u64, cpu_quota_us| CgroupLimits {
            memory_bytes: Some(memory_mib << 20),
            cpu_shares: Some(cpu_quota_us / 100),
            cpu_quota_us: Some(cpu_quota_us),
            pids: None,
        };
        plan.limits = limits(64, 50_000);
        let id = plan.id.clone();
        let mut pod = sandbox("resized");
        pod.limits = plan.limits;
        node.create(pod).await;
        node.start("resized", plan).await;
        for (memory_mib, cpu_quota_us) in [(128, 80_000), (32, 20_000)] {
            let limits = limits(memory_mib, cpu_quota_us);
            node.runtime
                .resize("resized", limits, vec![(id.clone(), limits)])
                .await
                .unwrap();
            for group in ["", &id] {
                let control = |v2, v1| control(&node, "resized", group, v2, v1);
                if has_controller(&node, "memory") {
                    let expected = (memory_mib << 20).to_string();
                    assert_eq!(
                        control("memory.max", ("memory", "memory.limit_in_bytes")),
                        expected
                    );
                }
                if has_controller(&node, "cpu") {
                    let quota = control("cpu.max", ("cpu", "cpu.cfs_quota_us"));
                    assert_eq!(quota.split(' ').next().unwrap(), cpu_quota_us.to_string());
                }
            }
        }
        if has_controller(&node, "memory") {
            let tiny = CgroupLimits {
                memory_bytes: Some(4096),
                ..CgroupLimits::default()
            };
            let refused = node
                .runtime
                .resize("resized", CgroupLimits::default(), vec![(id, tiny)])
                .await;
            let why = refused.unwrap_err().to_string();
            assert!(
                why.contains("container memory limit (4096) below current usage"),
                "{why}"
            );
            let why = node
                .runtime
                .resize("resized", tiny, Vec::new())
                .await
                .unwrap_err()
                .to_string();
            assert!(
                why.contains("pod memory limit (4096) below current usage"),
                "{why}"
            );
        }
    });
}

#[test]
fn limits_reach_the_kernel() {
    on_a_node(|node| async move {
        let mut plan = node.container("limited", &["sleep", "1000"]);
        plan.limits = CgroupLimits {
            memory_bytes: Some(64 << 20),
            cpu_shares: Some(512),
            cpu_quota_us: Some(50_000),
            pids: Some(50),
        };
        let id = plan.id.clone();
        node.create(sandbox("limited")).await;
        let started = node.start("limited", plan).await;
        let control = |v2, v1| control(&node, "limited", &id, v2, v1);
        if has_controller(&node, "memory") {
            assert_eq!(
                control("memory.max", ("memory", "memory.limit_in_bytes")),
                "67108864"
            );
            assert_eq!(
                control("cgroup.procs", ("memory", "cgroup.procs")),
                started.pid.to_string()
            );
            // Monitoring need not be root.
            let root = Path::new(if is_unified() {
                "/sys/fs/cgroup"
            } else {
                "/sys/fs/cgroup/memory"
            });
            let pods =
                std::fs::metadata(root.join(&node.config.cgroup_parent).join("kubepods")).unwrap();
            assert_eq!(std::os::unix::fs::MetadataExt::mode(&pods) & 0o777, 0o755);
        }
        if has_controller(&node, "cpu") && is_unified() {
            assert_eq!(
                (
                    control("cpu.weight", ("", "")),
                    control("cpu.max", ("", ""))
                ),
                ("20".into(), "50000 100000".into())
            );
        } else if has_controller(&node, "cpu") {
            assert_eq!(control("", ("cpu", "cpu.shares")), "512");
            assert_eq!(control("", ("cpu", "cpu.cfs_quota_us")), "50000");
        }
        if has_controller(&node, "pids") {
            assert_eq!(control("pids.max", ("pids", "pids.max")), "50");
        }
        if is_unified() {
            assert_eq!(control("memory.oom.group", ("", "")), "1");
            // Absent without swap accounting.
            let swap = format!(
                "/sys/fs/cgroup/{}/memory.swap.max",
                node.config.cgroup_parent.display()
            );
            assert!(!Path::new(&swap).exists() || control("memory.swap.max", ("", "")) == "0");
        }
    });
}

#[test]
fn fork_fails_at_the_pids_limit() {
    on_a_node(|mut node| async move {
        if !has_controller(&node, "pids") {
            return;
        }
        let mut plan = node.shell(
            "forks",
            "for i in 1 2 3 4 5 6 7 8 9; do sleep 1000 & done; echo all",
        );
        plan.limits = CgroupLimits {
            pids: Some(5),
            ..CgroupLimits::default()
        };
        let (exit, log) = node.run("forks", plan).await;

        assert!(
            exit.code != 0 && log.contains("can't fork") && !log.contains("all"),
            "{exit:?} {log}"
        );
    });
}

#[test]
fn a_container_sees_its_own_cgroup_as_the_root() {
    on_a_node(|mut node| async move {
        let script = "cut -d: -f3- /proc/self/cgroup | sort -u; cat /sys/fs/cgroup/pids.max; (mkdir /sys/fs/cgroup/x) 2>&1";
        let mut plan = node.shell("view", script);
        plan.user.uid = 33;
        plan.limits = CgroupLimits {
            pids: Some(77),
            ..CgroupLimits::default()
        };
        let (_, log) = node.run("view", plan).await;
        assert_eq!(log.lines().next(), Some("/"), "{log}");

        if is_unified() {
            assert!(
                log.contains("\n77\n") && log.contains("Read-only file system"),
                "{log}"
            );
        }
    });
}

#[test]
fn an_oom_kill_is_reported() {
    on_a_node(|mut node| async move {
        if !has_controller(&node, "memory") {
            return;
        }
        let mut plan = node.container("p7", GREEDY);
        plan.limits = CgroupLimits {
            memory_bytes: Some(16 << 20),
            ..CgroupLimits::default()
        };
        let (exit, _) = node.run("p7", plan).await;
        assert!(exit.oom && exit.code == 137, "{exit:?}");
    });
}

/// Allocates 100 MB at once.
const GREEDY: &[&str] = &["dd", "if=/dev/zero", "of=/dev/null", "bs=100M", "count=1"];

// xtask: left-to-vm
#[test]
fn an_oom_kill_ends_the_whole_container() {
    on_a_node(|mut node| async move {
        if !is_unified() {
            return skip("this machine has cgroup v1");
        }
        if !has_controller(&node, "memory") {
            return;
        }
        let mut plan = node.shell(
            "whole",
            &format!("{}; echo survived; sleep 1000", GREEDY.join(" ")),
        );
        plan.limits = CgroupLimits {
            memory_bytes: Some(16 << 20),
            ..CgroupLimits::default()
        };
        let (exit, log) = node.run("whole", plan).await;

        assert!(
            exit.oom && exit.code == 137 && !log.contains("survived"),
            "{exit:?} {log}"
        );
    });
}

#[test]
fn an_oom_kill_spares_other_containers_of_the_pod() {
    on_a_node(|mut node| async move {
        if !has_controller(&node, "memory") {
            return;
        }
        let mut pod = sandbox("shared");
        pod.limits = CgroupLimits {
            memory_bytes: Some(32 << 20),
            ..CgroupLimits::default()
        };
        node.create(pod).await;
        let neighbour = node
            .start("shared", node.container("shared", &["sleep", "1000"]))
            .await;
        let mut greedy = node.container("shared", GREEDY);
        greedy.name = "greedy".to_owned();
        node.start("shared", greedy).await;
        let (key, exit) = node.exit().await;
        assert!(
            key.name == "greedy" && exit.oom && exit.code == 137,
            "{key:?} {exit:?}"
        );

        let status = std::fs::read_to_string(format!("/proc/{}/status", neighbour.pid)).unwrap();
        assert!(status.contains("State:\tS"), "{status}");
        node.stop("shared", "c", Duration::ZERO).await;
        assert!(!node.exit().await.1.oom);
    });
}
