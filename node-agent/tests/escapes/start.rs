//! Attacks on container setup, while a copy of the shim runs inside the container.

use std::os::unix::fs::PermissionsExt;

use kontiki_node_agent::runtime::Stage;

use crate::fixture::{Pod, Pods, from_both_pods};

/// Creates a program on the node, and returns a relative path to it that works from any directory.
fn program_of_the_node(pods: &Pods) -> String {
    let path = pods.node.directory.join("program");
    std::fs::write(&path, "#!/bin/sh\necho escaped\n").unwrap();
    std::fs::set_permissions(&path, PermissionsExt::from_mode(0o755)).unwrap();
    format!("{}{}", "../".repeat(16), path.display())
}

#[test]
fn a_command_cannot_lead_through_a_descriptor_of_the_shim() {
    from_both_pods(|mut pods| async move {
        let program = program_of_the_node(&pods);
        let directory = program.trim_end_matches("/program");

        // More descriptors than a shim has open. `PATH` tries them all with a single start.
        let path: Vec<String> = (0..64)
            .map(|descriptor| format!("/proc/self/fd/{descriptor}/{directory}"))
            .collect();
        for pod in Pod::ALL {
            let mut plan = pods.shell(pod, "");
            plan.argv = vec!["program".to_owned()];
            plan.env = vec![format!("PATH={}", path.join(":"))];
            let error = pods.node.start_error(pod.uid(), plan).await;
            assert_eq!(error.stage, Stage::Exec, "{error}");
        }
    });
}

#[test]
fn a_working_directory_cannot_be_a_descriptor_of_the_shim() {
    from_both_pods(|mut pods| async move {
        for descriptor in [0, 3, 5, 8] {
            let mut plan = pods.shell(Pod::Default, "pwd");
            plan.cwd = format!("/proc/self/fd/{descriptor}").into();
            let error = pods.node.start_error(Pod::Default.uid(), plan).await;
            assert_eq!(error.stage, Stage::Cwd, "{error}");
        }
    });
}

#[test]
fn the_shims_binary_cannot_be_executed() {
    from_both_pods(|mut pods| async move {
        for command in [
            "/proc/self/exe",
            "/proc/1/exe",
            "/proc/self/root/proc/self/exe",
        ] {
            let mut plan = pods.shell(Pod::Default, "");
            plan.argv = vec![command.to_owned()];
            let error = pods.node.start_error(Pod::Default.uid(), plan).await;
            assert_eq!(error.stage, Stage::Exec, "{command}: {error}");
        }
    });
}

/// Installs the exploit of CVE-2019-5736 as `/start`: a script with the interpreter
/// `/proc/self/exe` runs the shim's binary with the image's dynamic loader. The loader opens the
/// binary, executes another program so that the binary is no longer busy, and overwrites it.
#[cfg(target_arch = "x86_64")]
pub(crate) fn install_overwriting_program(pods: &Pods) {
    use crate::elf::{Argument, Call, program};
    let rootfs = pods.node.directory.join("rootfs");
    let install = |path: &str, content: &[u8]| {
        let path = rootfs.join(path);
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(&path, content).unwrap();
        std::fs::set_permissions(path, PermissionsExt::from_mode(0o755)).unwrap();
    };
    let loader = program(&[
        Call(
            libc::SYS_open,
            &[
                Argument::Bytes(b"/proc/self/exe\0"),
                Argument::Number(libc::O_PATH as i64),
            ],
        ),
        Call(
            libc::SYS_execve,
            &[
                Argument::Bytes(b"/overwrite\0"),
                Argument::Number(0),
                Argument::Number(0),
            ],
        ),
    ]);
    install("lib64/ld-linux-x86-64.so.2", &loader);
    install("start", b"#!/proc/self/exe\n");
    let overwrite = b"#!/bin/sh
        for fd in 3 4 5 6 7; do
            case $(readlink /proc/self/fd/$fd) in *shim*) echo found it; echo overwritten >> /proc/self/fd/$fd;; esac
        done\n";
    install("overwrite", overwrite);
}

#[cfg(target_arch = "x86_64")]
#[test]
fn the_shims_program_cannot_be_overwritten() {
    from_both_pods(|mut pods| async move {
        install_overwriting_program(&pods);
        let mut plan = pods.shell(Pod::Default, "");
        plan.argv = vec!["/start".to_owned()];
        let outcome = pods.run(Pod::Default, plan).await;
        assert!(
            outcome.output.contains("found it") && outcome.output.contains("can't create"),
            "{outcome:?}"
        );
    });
}

#[test]
fn a_program_inherits_only_standard_streams() {
    from_both_pods(|mut pods| async move {
        for pod in Pod::ALL {
            // 3 is the directory that `ls` reads.
            let outcome = pods.run_script(pod, "exec ls /proc/self/fd").await;
            assert_eq!(outcome.output, "0\n1\n2\n3\n", "{pod:?}");
            let outcome = pods
                .run_script(
                    pod,
                    "for link in fd/0 cwd root; do readlink /proc/self/$link; done",
                )
                .await;
            assert_eq!(outcome.output, "/dev/null\n/\n/\n", "{pod:?}");
        }
    });
}

/// The kernel takes this id as "no change", so the container would run as root (compare
/// CVE-2024-40635).
#[test]
fn a_user_id_that_means_no_change_is_refused() {
    from_both_pods(|mut pods| async move {
        let mut plan = pods.shell(Pod::Restricted, "id");
        plan.user.uid = u32::MAX;
        let error = pods.node.start_error(Pod::Restricted.uid(), plan).await;
        assert_eq!(
            (error.stage, error.message.as_str()),
            (Stage::Plan, "4294967295 is not a user or group id")
        );
    });
}

/// A set-group-id program must not escape permissions that deny access to the primary group
/// (CVE-2022-36109, CVE-2023-25173).
#[test]
fn the_primary_group_is_also_supplementary() {
    from_both_pods(|mut pods| async move {
        for (pod, groups) in [(Pod::Default, "0"), (Pod::Restricted, "1000")] {
            let outcome = pods
                .run_script(pod, "grep ^Groups: /proc/self/status | cut -f2")
                .await;
            assert_eq!(outcome.output.trim(), groups, "{pod:?}");
        }
    });
}
