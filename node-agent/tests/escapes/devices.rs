//! Access to the node's devices. Device rules and `nodev` mounts each prevent it, and are tested
//! independently.

use std::os::unix::fs::{MetadataExt as _, PermissionsExt};

use kontiki_node_agent::runtime::plan::CapabilitySet;

use crate::fixture::{Pod, attack, differing, from_both_pods};

/// The default pod can create a device node but not open it. The restricted one cannot create it.
const MKNOD_REFUSALS: [&str; 2] = ["Permission denied", "Operation not permitted"];

#[test]
fn device_nodes_created_in_a_container_cannot_be_opened() {
    from_both_pods(|mut pods| async move {
        pods.expect_refusals(&[
            differing(
                "mknod /tmp/disk b 7 0 && head -c 1 /tmp/disk",
                MKNOD_REFUSALS,
            ),
            differing(
                "mknod /dev/shm/disk b 7 0 && head -c 1 /dev/shm/disk",
                MKNOD_REFUSALS,
            ),
            attack(
                "mknod /dev/disk b 7 0 && head -c 1 /dev/disk",
                "Permission denied",
            ),
            attack(
                "mknod /dev/mem c 1 1 && head -c 1 /dev/mem",
                "Permission denied",
            ),
            attack(
                "mknod /dev/kmsg c 1 11 && head -c 1 /dev/kmsg",
                "Permission denied",
            ),
            // The device rules allow this device, so only `nodev` denies it.
            differing(
                "mknod /tmp/zero c 1 5 && head -c 1 /tmp/zero",
                MKNOD_REFUSALS,
            ),
            differing(
                "mknod /dev/shm/zero c 1 5 && head -c 1 /dev/shm/zero",
                MKNOD_REFUSALS,
            ),
            attack(
                "mknod /dev/zero2 c 1 5 && head -c 1 /dev/zero2",
                "Permission denied",
            ),
        ])
        .await;
    });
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
fn every_file_system_that_can_hold_devices_is_mounted_nodev() {
    from_both_pods(|mut pods| async move {
        for pod in Pod::ALL {
            // Bind mounts of single device nodes, and devpts, where `mknod` is impossible.
            let usual = r"/dev/(null|zero|full|random|urandom|tty|pts) |/proc/[a-z_]+ ";
            let script =
                format!("cut -d' ' -f2- /proc/mounts | grep -vE '{usual}' | grep -v nodev");
            let outcome = pods.run_script(pod, &script).await;
            assert_eq!(outcome.output, "", "{pod:?}");
        }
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
