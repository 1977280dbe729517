//! cgroup v2's rule of no internal processes: for an agent in a container, and for containers with
//! child cgroups.
//!
//! xtask: left-to-vm

use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::Command;

use crate::exec::{finish, shell};
use crate::support::{is_unified, on_a_node, sandbox, skip, wait_until};

/// Runs another test of this program as Docker would: in a cgroup that is the root of its cgroup
/// namespace.
#[test]
fn pods_get_their_limits_when_the_agent_runs_in_a_container() {
    if !is_unified() {
        return skip("this machine has cgroup v1");
    }
    let root = Path::new("/sys/fs/cgroup");
    let container = root.join(format!("kontiki-container-{}", std::process::id()));
    std::fs::write(root.join("cgroup.subtree_control"), "+cpu +memory +pids").unwrap();
    std::fs::create_dir(&container).unwrap();
    let script = "mount --make-rprivate / && umount /sys/fs/cgroup && mount -t cgroup2 none /sys/fs/cgroup &&
                  \"$0\" --exact limits::limits_reach_the_kernel";
    let mut command = Command::new("/bin/busybox");
    command
        .args(["sh", "-c", script])
        .arg(std::env::current_exe().unwrap());
    let processes = std::fs::File::create(container.join("cgroup.procs")).unwrap();
    let enter = move || {
        rustix::io::write(&processes, b"0")?;
        // SAFETY: these flags do not affect the process's memory or descriptors.
        let result = unsafe {
            libc::unshare(libc::CLONE_NEWCGROUP | libc::CLONE_NEWNS | libc::CLONE_NEWNET)
        };
        if result == 0 {
            Ok(())
        } else {
            Err(std::io::Error::last_os_error())
        }
    };

    // SAFETY: `enter` only makes system calls.
    let output = unsafe { command.pre_exec(enter) }.output().unwrap();
    std::fs::write(container.join("cgroup.kill"), "1").unwrap();
    let is_removed = || {
        let _ = std::fs::remove_dir(container.join("init"));
        std::fs::remove_dir(&container).is_ok()
    };
    assert!(
        String::from_utf8_lossy(&output.stdout).contains(" 1 passed"),
        "{output:?}"
    );

    let executor = tokio::runtime::Builder::new_current_thread()
        .enable_time()
        .build()
        .unwrap();
    executor.block_on(wait_until(
        "the removal of the container's cgroup",
        is_removed,
    ));
}

#[test]
fn a_command_joins_the_first_process_in_a_child_cgroup() {
    if !is_unified() {
        return skip("this machine has cgroup v1");
    }
    on_a_node(|node| async move {
        // A privileged container sees the node's whole hierarchy.
        let script = "cd /sys/fs/cgroup$(grep ^0: /proc/self/cgroup | cut -d: -f3) &&
                      mkdir init.scope && echo 1 > init.scope/cgroup.procs &&
                      echo +memory > cgroup.subtree_control && echo ready && sleep 1000";
        let mut plan = node.shell("nested", script);
        plan.privileged = true;
        node.create(sandbox("nested")).await;
        node.start("nested", plan).await;
        wait_until("the container's first line", || {
            !node.log("nested").is_empty()
        })
        .await;
        assert_eq!(node.log("nested"), "ready\n");
        let session = node
            .runtime
            .exec("nested", "c", shell("grep ^0: /proc/self/cgroup"))
            .await
            .unwrap();
        let (_, cgroup, _) = finish(session).await;
        assert!(cgroup.ends_with("/init.scope\n"), "{cgroup}");
    });
}
