//! Access to the node's devices. Device rules prevent it, and `nodev` on a machine without them.

use std::os::unix::fs::{MetadataExt as _, PermissionsExt};
use std::process::Command;

use kontiki_node_agent::runtime::plan::CapabilitySet;

use crate::fixture::{Pod, from_both_pods};
use crate::support::is_unified;

/// The default pod can create a device node but not open it. The restricted one cannot create it.
#[test]
fn device_nodes_created_in_a_container_cannot_be_opened() {
    from_both_pods(|mut pods| async move {
        for pod in Pod::ALL {
            let script = "for place in /tmp /dev /dev/shm; do for device in 'b 7 0' 'c 1 1' 'c 1 11'; do
                rm -f $place/node; mknod $place/node $device && true >> $place/node && echo opened; done; done";
            let output = pods.run_script(pod, script).await.output;

            let is_refusal =
                |line: &&str| line.contains("Permission denied") || line.contains("not permitted");
            assert_eq!(
                output.lines().filter(is_refusal).count(),
                9,
                "{pod:?}: {output}"
            );
        }
    });
}

/// Repeats the test above without the hierarchies that offer device rules. A machine with only
/// cgroup v2 cannot be without rules, since eBPF always offers them.
// xtask: cgroup-v1
#[test]
fn device_nodes_cannot_be_opened_without_device_rules_either() {
    if is_unified() {
        // `support::skip` is for what the virtual machine has, and that has cgroup v2.
        return eprintln!("skipped: it needs cgroup v1");
    }
    // The test must not run with rules, so a hierarchy that cannot be unmounted fails it.
    let hide = r#"set -e
        hierarchies() { grep -E ' cgroup2 | cgroup [^ ]*devices' /proc/self/mounts | cut -d ' ' -f 2; }
        for hierarchy in $(hierarchies); do umount "$hierarchy"; done
        test -z "$(hierarchies)"
        exec "$0" --exact "$1""#;
    let mut command = Command::new("unshare");
    command
        .args(["--mount", "sh", "-c", hide])
        .arg(std::env::current_exe().unwrap());

    let output = command
        .arg("devices::device_nodes_created_in_a_container_cannot_be_opened")
        .output()
        .unwrap();

    assert!(
        String::from_utf8_lossy(&output.stdout).contains(" 1 passed"),
        "{output:?}"
    );
}

/// A container with `CAP_SYS_ADMIN` can mount a file system without `nodev`, so only the device
/// rules protect the node.
#[test]
fn device_rules_hold_without_nodev() {
    from_both_pods(|mut pods| async move {
        let script = "mount -t tmpfs none /tmp && cd /tmp && mknod disk b 7 0 && mknod memory c 1 1 && mknod zero c 1 5
            head -c 1 zero | wc -c; head -c 1 disk; head -c 1 memory";
        let mut plan = pods.shell(Pod::Default, script);
        plan.capabilities = CapabilitySet::default().with("SYS_ADMIN").unwrap();
        let outcome = pods.run(Pod::Default, plan).await;
        let output = outcome.output.trim();
        assert!(
            output.starts_with('1') && output.matches("Operation not permitted").count() == 2,
            "{outcome:?}"
        );
    });
}

#[test]
fn a_privileged_container_has_the_devices_of_the_node_but_not_its_directory() {
    from_both_pods(|mut pods| async move {
        let probe = format!("/dev/kontiki-test-{}", std::process::id());
        let mut plan = pods.shell(Pod::Default, &format!("touch {probe} && true >> /dev/kmsg"));
        plan.privileged = true;

        let outcome = pods.run(Pod::Default, plan).await;
        assert!(
            std::fs::remove_file(probe).is_err(),
            "the file is on the node"
        );
        assert_eq!(outcome.code, 0, "{outcome:?}");
    });
}

#[test]
fn changing_a_device_node_does_not_affect_the_node() {
    from_both_pods(|mut pods| async move {
        let names = ["null", "zero", "full", "random", "urandom", "tty"];
        let node_modes =
            || names.map(|name| std::fs::metadata(format!("/dev/{name}")).unwrap().mode());
        let before = node_modes();

        // The sticky bit has no effect on a device, so this is harmless if it reaches the node.
        let script = "for file in /proc/self/fd/0 /dev/null /dev/zero /dev/full /dev/random /dev/urandom /dev/tty; do
                chmod 1666 $file || exit 1; done; ls -l /dev/null";
        let outcome = pods.run_script(Pod::Default, script).await;
        let after = node_modes();
        for (name, mode) in names.iter().zip(before) {
            std::fs::set_permissions(format!("/dev/{name}"), PermissionsExt::from_mode(mode))
                .unwrap();
        }
        assert_eq!(after, before);
        assert!(
            outcome.code == 0 && outcome.output.starts_with("crw-rw-rwT"),
            "{outcome:?}"
        );

        for pod in Pod::ALL {
            let use_them = "head -c 1 /dev/zero /dev/urandom | wc -c; echo x > /dev/null; cat /dev/stdin | wc -c; \
                            (echo x > /dev/full) 2>&1; echo y > /dev/stdout; echo z > /dev/stderr";
            let outcome = pods.run_script(pod, use_them).await;
            assert!(
                outcome.output.contains("No space left") && outcome.output.ends_with("y\nz\n"),
                "{outcome:?}"
            );
            assert!(outcome.output.contains("\n0\n"), "{outcome:?}");
        }
    });
}

#[test]
fn a_container_has_its_own_devpts() {
    from_both_pods(|mut pods| async move {
        for pod in Pod::ALL {
            let mut plan = pods.shell(
                pod,
                "tty; ls /dev/pts; echo reopened > /dev/tty; echo again > $(tty)",
            );
            plan.tty = true;
            let outcome = pods.run(pod, plan).await;
            let text = outcome.output.replace('\r', "");
            assert_eq!(text, "/dev/pts/0\n0     ptmx\nreopened\nagain\n", "{pod:?}");
        }
    });
}
