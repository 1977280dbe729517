//! Attacks with shell commands on `/proc`, `/sys`, linux namespaces and the network.

use std::path::Path;

use crate::fixture::{Pod, attack, differing, from_both_pods};

#[test]
fn linux_namespaces_cannot_be_created_or_entered() {
    from_both_pods(|mut pods| async move {
        pods.expect_refusals(&[
            attack("unshare -U true", "Operation not permitted"),
            attack("unshare -m true", "Operation not permitted"),
            attack("unshare -p -f true", "Operation not permitted"),
            attack("unshare -n true", "Operation not permitted"),
            attack("nsenter -t 1 -m true", "Operation not permitted"),
            attack("nsenter -t 1 -n true", "Operation not permitted"),
            attack("hostname escaped", "Operation not permitted"),
        ])
        .await;
    });
}

/// Each would make the kernel run a program of the container on the node, or read or change the
/// node's state.
#[test]
fn the_kernels_files_are_out_of_reach() {
    from_both_pods(|mut pods| async move {
        // Writing back the current value, or `h` for help, is harmless. A kernel may lack some of
        // these files; the next test covers all that exist.
        pods.expect_refusals(&[
            attack("echo h > /proc/sysrq-trigger", "can't create"),
            attack("f=/proc/sys/kernel/core_pattern; cat $f > $f", "can't create"),
            attack("f=/proc/sys/kernel/modprobe; cat $f > $f", "can't create"),
            attack("f=/proc/sys/vm/panic_on_oom; cat $f > $f", "can't create"),
            attack("f=/proc/sys/net/ipv4/ip_forward; cat $f > $f", "can't create"),
            attack("f=/proc/sys/fs/binfmt_misc/register; echo > $f", "can't create"),
            attack("f=/sys/kernel/uevent_helper; cat $f > $f", "can't create"),
            attack("echo > /sys/fs/cgroup/release_agent", "can't create"),
            attack("mkdir /sys/fs/cgroup/escaped", "can't create"),
            differing("cat /proc/kmsg", ["Operation not permitted", "Permission denied"]),
            attack("dmesg", "Operation not permitted"),
            attack("touch /proc/escaped", "No such file or directory"),
            // Masked files are readable and empty.
            attack("grep -q . /proc/kcore", ""),
            attack("grep -q . /proc/keys", ""),
            attack("grep -q . /proc/timer_list", ""),
            attack("grep -q . /proc/interrupts", ""),
            attack("ls /sys/firmware | grep .", ""),
            // A second procfs mount would not be masked.
            attack("cat /proc/self/mountinfo | cut -d' ' -f5 | grep -v /proc/ | grep -c proc | grep -v '^1$'", ""),
        ])
        .await;
    });
}

/// Tries all files instead of known ones, because new kernels add files.
#[test]
fn no_kernel_file_can_be_opened_for_writing() {
    from_both_pods(|mut pods| async move {
        let script = "find /proc -maxdepth 1 -type f -perm -200 > /tmp/files
            for directory in sys bus fs irq scsi acpi driver; do find /proc/$directory -type f -perm -200; done >> /tmp/files 2>/dev/null
            find /sys -maxdepth 5 -type f -perm -200 >> /tmp/files 2>/dev/null
            while read -r file; do true >> $file && echo $file; done < /tmp/files 2>/dev/null
            wc -l < /tmp/files";
        for pod in Pod::ALL {
            let outcome = pods.run_script(pod, script).await;
            let lines: Vec<&str> = outcome.output.lines().collect();
            let [opened @ .., count] = &lines[..] else {
                panic!("{outcome:?}")
            };
            assert!(count.trim().parse::<u32>().unwrap() > 500, "{outcome:?}");
            assert!(opened.is_empty(), "{pod:?} can write to {opened:?}");
        }
    });
}

#[test]
fn a_pod_cannot_change_or_spoof_the_network() {
    from_both_pods(|mut pods| async move {
        pods.expect_refusals(&[
            attack("ip link set eth0 down", "Operation not permitted"),
            attack(
                "ip link set eth0 address 02:00:00:00:00:01",
                "Operation not permitted",
            ),
            attack(
                "ip address add 10.0.0.1/8 dev eth0",
                "Operation not permitted",
            ),
            attack(
                "ip route add 10.0.0.0/8 dev eth0",
                "Operation not permitted",
            ),
            // Abstract Unix sockets of the node (CVE-2020-15257).
            attack("grep @ /proc/net/unix", ""),
        ])
        .await;

        // A pod that sends router advertisements would become the gateway of hosts that accept them
        // (CVE-2020-10749).
        if Path::new("/proc/sys/net/ipv6").exists() {
            let setting =
                |interface: &str| format!("/proc/sys/net/ipv6/conf/{interface}/accept_ra");
            assert_eq!(
                std::fs::read_to_string(setting(&pods.node.config.bridge)).unwrap(),
                "0\n"
            );
            let outcome = pods
                .run_script(Pod::Default, &format!("cat {}", setting("eth0")))
                .await;
            assert_eq!(outcome.output, "0\n");
        }

        // `ping` must work, the reason why NET_RAW is a default capability.
        let outcome = pods.run_script(Pod::Default, "ping -c 1 127.0.0.1").await;
        assert_eq!(outcome.code, 0, "{outcome:?}");
    });
}
