//! Dangerous system calls, each made by a separate program.

use std::os::unix::fs::PermissionsExt;

use kontiki_node_agent::runtime::plan::Seccomp;

use crate::elf::{Argument, Call, program, program_32};
use crate::fixture::{Pod, from_both_pods};
use Argument::{Bytes, Number};

/// A program, and its expected exit codes (errno or 0) in the order of [`Pod::ALL`].
struct Probe {
    name: &'static str,
    calls: Vec<Call>,
    codes: [i32; 2],
}

fn refused(name: &'static str, number: i64, arguments: &'static [Argument]) -> Probe {
    probe(name, number, arguments, [libc::EPERM; 2])
}

fn probe(
    name: &'static str,
    number: i64,
    arguments: &'static [Argument],
    codes: [i32; 2],
) -> Probe {
    Probe {
        name,
        calls: vec![Call(number, arguments)],
        codes,
    }
}

const HERE: Argument = Number(libc::AT_FDCWD as i64);
const ZERO: Argument = Number(0);

#[rustfmt::skip]
fn probes() -> Vec<Probe> {
    vec![
        // Linux namespaces.
        refused("clone-user-namespace", libc::SYS_clone, &[Number(0x1000_0011), ZERO, ZERO, ZERO, ZERO]),
        refused("clone-mount-namespace", libc::SYS_clone, &[Number(0x0002_0011), ZERO, ZERO, ZERO, ZERO]),
        probe("clone3", libc::SYS_clone3, &[Bytes(&[0; 88]), Number(88)], [libc::ENOSYS; 2]),
        refused("unshare-user-namespace", libc::SYS_unshare, &[Number(0x1000_0000)]),
        refused("unshare-cgroup-namespace", libc::SYS_unshare, &[Number(0x0200_0000)]),
        refused("setns", libc::SYS_setns, &[ZERO, ZERO]),
        // Mounts, with the classic and the new API.
        refused("mount", libc::SYS_mount, &[Bytes(b"x\0"), Bytes(b"/tmp\0"), Bytes(b"tmpfs\0"), ZERO, ZERO]),
        refused("umount", libc::SYS_umount2, &[Bytes(b"/proc/sys\0"), Number(2)]),
        refused("open-tree", libc::SYS_open_tree, &[HERE, Bytes(b"/\0"), Number(1)]),
        refused("move-mount", libc::SYS_move_mount, &[HERE, Bytes(b"/proc\0"), HERE, Bytes(b"/tmp\0"), ZERO]),
        refused("fsopen", libc::SYS_fsopen, &[Bytes(b"proc\0"), ZERO]),
        refused("fspick", libc::SYS_fspick, &[HERE, Bytes(b"/\0"), ZERO]),
        refused("mount-setattr", libc::SYS_mount_setattr, &[HERE, Bytes(b"/sys\0"), ZERO, Bytes(&[0; 32]), Number(32)]),
        refused("pivot-root", libc::SYS_pivot_root, &[Bytes(b"/tmp\0"), Bytes(b"/tmp\0")]),
        probe("chroot", libc::SYS_chroot, &[Bytes(b"/tmp\0")], [0, libc::EPERM]),
        // The "shocker" exploit: opens the root directory of the node's disk by its inode number.
        refused("open-by-handle", libc::SYS_open_by_handle_at,
            &[HERE, Bytes(&[8, 0, 0, 0, 1, 0, 0, 0, 2, 0, 0, 0, 0, 0, 0, 0]), ZERO]),
        // Large kernel attack surface, and calls that help to exploit bugs.
        refused("bpf", libc::SYS_bpf, &[Number(5), Bytes(&[0; 48]), Number(48)]),
        refused("perf-event-open", libc::SYS_perf_event_open, &[Bytes(&[0; 128]), ZERO, Number(-1), Number(-1), ZERO]),
        refused("io-uring", libc::SYS_io_uring_setup, &[Number(1), Bytes(&[0; 120])]),
        refused("userfaultfd", libc::SYS_userfaultfd, &[ZERO]),
        refused("personality", libc::SYS_personality, &[Number(0x004_0000)]),
        refused("fanotify", libc::SYS_fanotify_init, &[Number(4), ZERO]),
        refused("kcmp", libc::SYS_kcmp, &[Number(1), Number(1), ZERO, ZERO, ZERO]),
        refused("move-pages", libc::SYS_move_pages, &[ZERO, ZERO, ZERO, ZERO, ZERO, ZERO]),
        probe("unknown-call", 1000, &[], [libc::ENOSYS; 2]),
        probe("skipped-call", -1, &[], [libc::ENOSYS; 2]),
        // The x32 ABI has different numbers. The program is killed, which the shell reports as
        // 128 + SIGSYS.
        probe("x32-call", 0x4000_0000 + libc::SYS_getpid, &[], [128 + libc::SIGSYS; 2]),
        // Keyrings are per user, and a container's root is the node's root.
        refused("keyctl", libc::SYS_keyctl, &[ZERO, Number(-3), Number(1)]),
        refused("add-key", libc::SYS_add_key, &[Bytes(b"user\0"), Bytes(b"x\0"), Bytes(b"x"), Number(1), Number(-3)]),
        refused("request-key", libc::SYS_request_key, &[Bytes(b"user\0"), Bytes(b"x\0"), ZERO, Number(-3)]),
        // Sockets that bypass the pod's network. Packet sockets and raw ones come with `NET_RAW`.
        probe("packet-socket", libc::SYS_socket, &[Number(17), Number(3), Number(0x0300)], [0, libc::EPERM]),
        refused("vsock-socket", libc::SYS_socket, &[Number(40), Number(1), ZERO]),
        refused("cipher-socket", libc::SYS_socket, &[Number(38), Number(5), ZERO]),
        probe("raw-socket", libc::SYS_socket, &[Number(2), Number(3), Number(1)], [0, libc::EPERM]),
        // Injects input into the terminal (CVE-2017-5226, CVE-2019-10063).
        refused("terminal-input", libc::SYS_ioctl, &[ZERO, Number(0x5412), Bytes(b"x")]),
        refused("terminal-input-high-bits", libc::SYS_ioctl, &[ZERO, Number(0x1_0000_5412), Bytes(b"x")]),
        // The whole machine. The arguments have no effect if the call succeeds.
        refused("reboot", libc::SYS_reboot, &[Number(0xfee1_dead), Number(672_274_793), ZERO, ZERO]),
        refused("kexec", libc::SYS_kexec_load, &[ZERO, ZERO, ZERO, ZERO]),
        refused("kexec-file", libc::SYS_kexec_file_load, &[Number(-1), Number(-1), ZERO, ZERO, ZERO]),
        refused("swapon", libc::SYS_swapon, &[Bytes(b"/none\0"), ZERO]),
        refused("swapoff", libc::SYS_swapoff, &[Bytes(b"/none\0")]),
        refused("init-module", libc::SYS_init_module, &[Bytes(b"x"), Number(1), Bytes(b"\0")]),
        refused("finit-module", libc::SYS_finit_module, &[ZERO, Bytes(b"\0"), ZERO]),
        refused("delete-module", libc::SYS_delete_module, &[Bytes(b"none\0"), Number(0o4000)]),
        refused("clock-settime", libc::SYS_clock_settime, &[ZERO, Bytes(&[0xff; 16])]),
        refused("settimeofday", libc::SYS_settimeofday, &[ZERO, ZERO]),
        refused("adjtimex", libc::SYS_adjtimex, &[Bytes(&[0, 0x40, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0,
            0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0]), ZERO]),
        refused("sethostname", libc::SYS_sethostname, &[Bytes(b"x"), Number(1)]),
        refused("setdomainname", libc::SYS_setdomainname, &[Bytes(b"x"), Number(1)]),
        refused("syslog", libc::SYS_syslog, &[Number(10), ZERO, ZERO]),
        refused("quotactl", libc::SYS_quotactl, &[Number(0x80_0001), ZERO, ZERO, ZERO]),
        refused("acct", libc::SYS_acct, &[ZERO]),
        refused("iopl", libc::SYS_iopl, &[Number(3)]),
        refused("ioperm", libc::SYS_ioperm, &[Number(0x80), Number(1), Number(1)]),
        refused("vhangup", libc::SYS_vhangup, &[]),
        // Resources beyond the container's limits.
        refused("real-time-scheduling", libc::SYS_sched_setscheduler, &[ZERO, Number(1), Bytes(&[1, 0, 0, 0])]),
        refused("more-descriptors", libc::SYS_prlimit64, &[ZERO, Number(7), Bytes(&[0x7f; 16]), ZERO]),
        probe("higher-priority", libc::SYS_setpriority, &[ZERO, ZERO, Number(-20)], [libc::EACCES; 2]),
        // Allowed for a container's root, but not for other users.
        probe("become-root", libc::SYS_setuid, &[ZERO], [0, libc::EPERM]),
        probe("join-group-of-root", libc::SYS_setgroups, &[Number(1), Bytes(&[0; 4])], [0, libc::EPERM]),
        probe("make-device", libc::SYS_mknod, &[Bytes(b"/tmp/disk\0"), Number(0o60_600), Number(0x700)], [0, libc::EPERM]),
    ]
}

#[test]
fn dangerous_system_calls_are_refused() {
    from_both_pods(|mut pods| async move {
        let probes = probes();
        let directory = pods.node.directory.join("rootfs/probes");
        std::fs::create_dir(&directory).unwrap();
        for probe in &probes {
            let path = directory.join(probe.name);
            std::fs::write(&path, program(&probe.calls)).unwrap();
            std::fs::set_permissions(path, PermissionsExt::from_mode(0o755)).unwrap();
        }
        let script = "for probe in /probes/*; do $probe 2>/dev/null; echo ${probe##*/} $?; done";
        for (index, pod) in Pod::ALL.into_iter().enumerate() {
            let mut expected: Vec<String> = probes
                .iter()
                .map(|probe| format!("{} {}", probe.name, probe.codes[index]))
                .collect();
            expected.sort();
            let outcome = pods.run_script(pod, script).await;
            let mut codes: Vec<&str> = outcome
                .output
                .lines()
                .filter(|line| !line.contains("system call"))
                .collect();
            codes.sort_unstable();
            assert_eq!(codes, expected, "{pod:?}");
        }
    });
}

// xtask: left-to-vm
#[test]
fn programs_of_32_bits_have_the_same_rules() {
    from_both_pods(|mut pods| async move {
        // getuid32, and unshare with no flags.
        for (name, number) in [("allowed", 199), ("denied", 310)] {
            let path = pods.node.directory.join("rootfs/bin").join(name);
            std::fs::write(&path, program_32(number)).unwrap();
            std::fs::set_permissions(path, PermissionsExt::from_mode(0o755)).unwrap();
        }
        let on_the_node =
            std::process::Command::new(pods.node.directory.join("rootfs/bin/allowed")).status();
        if !on_the_node.is_ok_and(|status| status.success()) {
            return crate::support::skip("this kernel runs no 32-bit programs");
        }
        let custom = |architectures: &[&str]| {
            let rule = serde_json::json!({"names": ["unshare"], "action": "SCMP_ACT_ERRNO", "errnoRet": 7});
            let profile = serde_json::json!({"defaultAction": "SCMP_ACT_ALLOW", "architectures": architectures, "syscalls": [rule]});
            Seccomp::Custom(profile.to_string())
        };
        let killed = 128 + libc::SIGSYS;
        for (seccomp, codes) in [
            (Seccomp::RuntimeDefault, [0, libc::EPERM]),
            (custom(&["SCMP_ARCH_X86"]), [0, 7]),
            (custom(&[]), [killed; 2]),
        ] {
            let mut plan = pods.shell(
                Pod::Default,
                "exec 2>/dev/null; allowed; echo $?; denied; echo $?",
            );
            plan.seccomp = seccomp;
            assert_eq!(
                pods.run(Pod::Default, plan).await.output,
                format!("{}\n{}\n", codes[0], codes[1])
            );
        }
    });
}
