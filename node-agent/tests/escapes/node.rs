//! Protection of the node's resources: the shim's binary, file systems, process ids, keyrings.

use std::path::Path;
use std::time::Duration;

use kontiki_node_agent::runtime::plan::{CgroupLimits, Seccomp};
use rustix::fs::SealFlags;
use rustix::mount::{MountFlags, MountPropagationFlags, UnmountFlags};

use crate::fixture::{Pod, from_both_pods};
use crate::support::{is_unified, sandbox};

/// A container that reaches the shim's binary through `/proc/self/exe` cannot overwrite it
/// (CVE-2019-5736).
#[test]
fn the_shims_binary_is_sealed() {
    from_both_pods(|pods| async move {
        let program =
            std::fs::File::open(format!("/proc/{}/exe", pods.shim(Pod::Default))).unwrap();
        let seals = rustix::fs::fcntl_get_seals(program).unwrap();
        assert!(
            seals
                .contains(SealFlags::WRITE | SealFlags::GROW | SealFlags::SHRINK | SealFlags::SEAL),
            "{seals:?}"
        );
    });
}

#[test]
fn a_pod_does_not_keep_the_nodes_file_systems_busy() {
    from_both_pods(|mut pods| async move {
        let disk = pods.node.directory.join("disk");
        std::fs::create_dir(&disk).unwrap();
        rustix::mount::mount("none", &disk, "tmpfs", MountFlags::empty(), None).unwrap();

        // Private, so that unmounting does not propagate to copies.
        rustix::mount::mount_change(&disk, MountPropagationFlags::PRIVATE).unwrap();
        let shim = pods
            .node
            .runtime
            .create_sandbox(sandbox("late"))
            .await
            .map(|sandbox| sandbox.shim_pid);
        let started = pods
            .node
            .runtime
            .start_container("late", pods.node.container("late", &["sleep", "1000"]))
            .await;
        rustix::mount::unmount(&disk, UnmountFlags::empty()).unwrap();
        for process in [shim.unwrap(), started.unwrap().pid] {
            let mounts = std::fs::read_to_string(format!("/proc/{process}/mountinfo")).unwrap();
            assert!(
                !mounts.contains(disk.to_str().unwrap()),
                "process {process} has mounted {}",
                disk.display()
            );
        }
        pods.node
            .runtime
            .stop("late", "c", Duration::ZERO)
            .await
            .unwrap();
        pods.node.exit().await;
    });
}

#[test]
fn a_fork_bomb_is_contained_by_the_pids_limit() {
    from_both_pods(|mut pods| async move {
        let Some(root) = pids_hierarchy() else {
            return crate::support::skip("the machine has no pids controller");
        };
        let pod = format!("kubepods/besteffort/pod{}", Pod::Default.uid());
        let cgroup = root.join(&pods.node.config.cgroup_parent).join(pod);
        let limit = std::fs::read_to_string(cgroup.join("pids.max")).unwrap();
        assert_eq!(limit.trim(), "4096");

        let mut small = sandbox("bomb");
        small.limits = CgroupLimits {
            pids: Some(30),
            ..CgroupLimits::default()
        };
        pods.node.create(small).await;
        let plan = pods
            .node
            .shell("bomb", "bomb() { bomb | bomb & }; bomb & exec sleep 1000");

        pods.node.start("bomb", plan).await;
        crate::support::wait_until("the pids limit", || {
            pods.node.log("bomb").contains("can't fork")
        })
        .await;

        for pod in Pod::ALL {
            assert_eq!(pods.run_script(pod, "true").await.code, 0, "{pod:?}");
        }
    });
}

/// Finds the root of the cgroup hierarchy that has the pids controller.
fn pids_hierarchy() -> Option<&'static Path> {
    if is_unified() {
        let root = Path::new("/sys/fs/cgroup");
        let controllers = std::fs::read_to_string(root.join("cgroup.controllers")).unwrap();
        let has_pids = controllers.split_whitespace().any(|name| name == "pids");
        has_pids.then_some(root)
    } else {
        let root = Path::new("/sys/fs/cgroup/pids");
        root.join("cgroup.procs").exists().then_some(root)
    }
}

/// Protects pods without the default seccomp profile, which denies all keyring calls.
#[test]
fn a_container_has_its_own_session_keyring() {
    from_both_pods(|mut pods| async move {
        for pod in Pod::ALL {
            let mut plan = pods.shell(pod, "grep ' _ses: ' /proc/keys");
            (plan.seccomp, plan.masked_paths) = (Seccomp::Unconfined, Vec::new());
            let outcome = pods.run(pod, plan).await;
            assert!(
                outcome.output.trim().ends_with("keyring   _ses: empty"),
                "{pod:?}: {outcome:?}"
            );
        }
    });
}
