//! A container must not mount, remount or unmount file systems.

use crate::fixture::{attack, from_both_pods};

#[test]
fn mounts_cannot_be_changed() {
    from_both_pods(|mut pods| async move {
        pods.expect_refusals(&[
            attack("mount -t tmpfs none /tmp", "permission denied"),
            attack("mount -t proc none /proc", "permission denied"),
            attack("mount -t cgroup -o memory none /tmp", "permission denied"),
            attack("mount -t cgroup2 none /tmp", "permission denied"),
            attack(
                "mount -t overlay -o lowerdir=/bin:/etc none /tmp",
                "permission denied",
            ),
            attack("mount -o remount,rw /sys", "permission denied"),
            attack("mount -o remount,bind,rw /proc/sys", "permission denied"),
            attack("mount --make-shared /", "Operation not permitted"),
            attack("umount /proc/sys", "Operation not permitted"),
            attack("umount /proc/keys", "Operation not permitted"),
            attack("pivot_root /tmp /tmp", "Operation not permitted"),
        ])
        .await;
    });
}
