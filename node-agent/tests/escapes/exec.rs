//! Attacks on commands that enter a running container, which has had time to prepare.

use std::os::unix::fs::PermissionsExt;
use std::time::{Duration, Instant};

use kontiki_node_agent::runtime::plan::{CapabilitySet, ContainerPlan};
use kontiki_node_agent::runtime::session::ExecRequest;
use kontiki_node_agent::runtime::{CommandResult, RuntimeError, Stage};

use crate::fixture::{Pod, Pods, from_both_pods};
use crate::support::wait_until;

impl Pods {
    /// Starts a container that runs `script`, and then sleeps.
    async fn prepare(&mut self, pod: Pod, script: &str, change: impl FnOnce(&mut ContainerPlan)) {
        let mut plan = self.shell(
            pod,
            &format!("(set -e; {script}) 2>&1; echo prepared $?; exec sleep 1000"),
        );
        change(&mut plan);
        let log = plan.log_path.clone();
        self.node.start(pod.uid(), plan).await;
        let is_prepared = || {
            std::fs::read_to_string(&log)
                .unwrap_or_default()
                .contains("prepared")
        };
        wait_until("the container's preparation", is_prepared).await;
        let log = std::fs::read_to_string(&log).unwrap();
        assert!(log.contains("prepared 0"), "{pod:?}: {script}: {log}");
    }

    /// Starts a container that runs [`STOP_ALL`], and returns a check of whether it has stopped a
    /// process.
    async fn start_stopping(&mut self, pod: Pod) -> impl Fn() -> bool + use<> {
        let plan = self.shell(pod, STOP_ALL);
        let log = plan.log_path.clone();
        self.node.start(pod.uid(), plan).await;
        let has_printed = move |text: &str| {
            std::fs::read_to_string(&log)
                .unwrap_or_default()
                .contains(text)
        };
        wait_until("the container's loop", || has_printed("running")).await;
        move || has_printed("stopped one")
    }

    async fn exec(&self, pod: Pod, argv: &[&str]) -> Result<CommandResult, RuntimeError> {
        let argv = argv.iter().map(|argument| (*argument).to_owned()).collect();
        self.node.runtime.run(pod.uid(), "c", argv).await
    }

    async fn exec_script(&self, pod: Pod, script: &str) -> String {
        let result = self.exec(pod, &["/bin/sh", "-c", script]).await.unwrap();
        String::from_utf8(result.output).unwrap()
    }

    async fn expect_refusal(&self, pod: Pod, argv: &[&str], stage: Stage) {
        let error = self.exec(pod, argv).await.expect_err(&format!("{argv:?}"));
        let RuntimeError::Exec(error) = error else {
            panic!("{argv:?}: {error}")
        };
        assert_eq!(error.stage, stage, "{argv:?}: {error}");
    }
}

#[test]
fn a_command_in_a_container_inherits_only_standard_streams() {
    from_both_pods(|mut pods| async move {
        for pod in Pod::ALL {
            pods.prepare(pod, "true", |_| ()).await;
            assert_eq!(
                pods.exec_script(pod, "exec ls /proc/self/fd").await,
                "0\n1\n2\n3\n",
                "{pod:?}"
            );
            let links = pods
                .exec_script(
                    pod,
                    "for link in fd/0 cwd root; do readlink /proc/self/$link; done",
                )
                .await;
            assert_eq!(links, "/dev/null\n/\n/\n", "{pod:?}");
        }
    });
}

#[test]
fn a_command_in_a_container_cannot_lead_through_a_descriptor_of_the_shim() {
    from_both_pods(|mut pods| async move {
        let program = pods.node.directory.join("program");
        std::fs::write(&program, "#!/bin/sh\necho escaped\n").unwrap();
        std::fs::set_permissions(&program, PermissionsExt::from_mode(0o755)).unwrap();
        let directory = format!("{}{}", "../".repeat(16), pods.node.directory.display());
        let path: Vec<String> = (0..64)
            .map(|descriptor| format!("/proc/self/fd/{descriptor}/{directory}"))
            .collect();
        for pod in Pod::ALL {
            // The shim searches the `PATH` of the container's plan.
            let script =
                "export PATH=/bin; cd /tmp; ln -s /proc/self/exe exe; ln -s /proc/self/fd fd";
            pods.prepare(pod, script, |plan| {
                plan.argv[0] = "/bin/sh".to_owned();
                plan.argv[2] = plan.argv[2].replace("exec sleep", "exec /bin/sleep");
                plan.env = vec![format!("PATH={}", path.join(":"))];
            })
            .await;
            pods.expect_refusal(pod, &["program"], Stage::Exec).await;
            for command in [
                "/proc/self/exe",
                "/proc/1/exe",
                "/tmp/exe",
                "/proc/self/root/proc/self/exe",
            ] {
                pods.expect_refusal(pod, &[command], Stage::Exec).await;
            }
        }
    });
}

#[test]
fn a_working_directory_replaced_by_a_descriptor_of_the_shim_is_refused() {
    from_both_pods(|mut pods| async move {
        for pod in Pod::ALL {
            let script = "cd /; rmdir /tmp/work; ln -s /proc/self/fd/5 /tmp/work";
            pods.prepare(pod, script, |plan| plan.cwd = "/tmp/work".into())
                .await;
            pods.expect_refusal(pod, &["pwd"], Stage::Cwd).await;
        }
    });
}

/// This is how CVE-2019-5736 was exploited.
#[cfg(target_arch = "x86_64")]
#[test]
fn the_shims_program_cannot_be_overwritten_by_a_command_in_a_container() {
    from_both_pods(|mut pods| async move {
        crate::start::install_overwriting_program(&pods);
        pods.prepare(Pod::Default, "true", |_| ()).await;
        let output =
            String::from_utf8(pods.exec(Pod::Default, &["/start"]).await.unwrap().output).unwrap();
        assert!(
            output.contains("found it") && output.contains("can't create"),
            "{output}"
        );
    });
}

/// The identity comes from the container's plan, and never from files that the container writes.
#[test]
fn a_hostile_user_database_neither_changes_nor_delays_a_command() {
    from_both_pods(|mut pods| async move {
        for database in [
            "mkfifo",
            "ln -s /proc/self/fd/0",
            "echo web:x:1000:0::/evil:/bin/sh >",
        ] {
            let script = format!(
                "rm /etc/passwd /etc/group; for name in passwd group; do {database} /etc/$name; done"
            );
            pods.prepare(Pod::Default, &script, |_| ()).await;
            let output = pods
                .exec_script(
                    Pod::Default,
                    "grep -E '^(Uid|Groups)' /proc/self/status; echo $HOME",
                )
                .await;
            assert_eq!(
                output, "Uid:\t0\t0\t0\t0\nGroups:\t0 \n/root\n",
                "{database}"
            );
            pods.node.kill(Pod::Default.uid(), "c").await;
            pods.node.exit().await;
        }
    });
}

/// Opening the device could have side effects, and the node's own `/dev/null` must not get into a
/// container.
#[test]
fn another_file_in_place_of_the_null_device_is_refused() {
    from_both_pods(|mut pods| async move {
        let admin = |plan: &mut ContainerPlan| {
            plan.capabilities = CapabilitySet::default().with("SYS_ADMIN").unwrap()
        };
        for script in [
            "rm /dev/null && touch /dev/null",
            "mount -o bind /dev/zero /dev/null",
            "mount -t tmpfs none /dev",
        ] {
            pods.prepare(Pod::Default, script, admin).await;
            pods.expect_refusal(Pod::Default, &["true"], Stage::Stdio)
                .await;
            pods.node.kill(Pod::Default.uid(), "c").await;
            pods.node.exit().await;
        }
    });
}

/// Looks at every process all the time, with a capability that lets it see everything of them.
#[test]
fn a_command_on_its_way_into_a_container_has_nothing_to_steal() {
    from_both_pods(|mut pods| async move {
        // Each process is stopped while it is looked at, or it would be past its `execve` before
        // `ls` has started.
        let watch = "{ read -r self _ </proc/self/stat; while :; do for process in /proc/[0-9]*; do
                case ${process#/proc/} in 1 | $self) continue ;; esac
                kill -STOP ${process#/proc/}
                /bin/ls -ld $process/root $process/cwd $process/exe $process/fd/*
                kill -CONT ${process#/proc/}
            done; done; } 2>/dev/null | /bin/awk -F ' -> ' 'NF > 1 && !seen[$2]++ { print $2; fflush() }'";
        let mut plan = pods.shell(Pod::Default, watch);
        plan.capabilities = CapabilitySet::default().with("SYS_PTRACE").unwrap();

        // Commands search 2,000 folders before their `execve`, so there is time to see them.
        plan.env = vec![format!("PATH={}/bin", "/n:".repeat(2_000))];
        let log = plan.log_path.clone();
        pods.node.start(Pod::Default.uid(), plan).await;
        let shim = "/memfd:kontiki-shim (deleted)";
        let deadline = Instant::now() + Duration::from_secs(60);
        let log = loop {
            let commands = (0..20).map(|_| pods.exec(Pod::Default, &["true"]));
            assert!(
                futures::future::join_all(commands)
                    .await
                    .iter()
                    .all(Result::is_ok)
            );
            let log = std::fs::read_to_string(&log).unwrap();
            if log.contains(shim) {
                break log;
            }
            assert!(
                Instant::now() < deadline,
                "the container has not seen a process before its `execve`:\n{log}"
            );
        };
        let seen = log.lines().filter_map(|line| line.splitn(4, ' ').nth(3));
        assert!(
            seen.clone().any(|link| link == shim),
            "the log has another format:\n{log}"
        );

        let is_harmless = |link: &&str| {
            ["/", "/bin/busybox", "/dev/null", shim].contains(link)
                || link.starts_with("pipe:")
                || link.starts_with("/proc/")
        };
        let leaks: Vec<&str> = seen.filter(|link| !is_harmless(link)).collect();
        assert!(leaks.is_empty(), "{leaks:?}");
    });
}

/// Stops every other process of the container.
const STOP_ALL: &str = "echo running; while :; do for process in /proc/[0-9]*; do process=${process#/proc/}
    test $process != 1 && kill -STOP $process && test -z $told && told=yes && echo stopped one; done; done 2>/dev/null";

/// A shim that waited for the stopped process could not kill the pod any more.
#[test]
fn a_container_that_stops_every_new_process_does_not_block_its_shim() {
    from_both_pods(|mut pods| async move {
        let has_stopped_one = pods.start_stopping(Pod::Default).await;
        let request = || ExecRequest {
            argv: vec!["sleep".to_owned(), "1000".to_owned()],
            ..ExecRequest::default()
        };
        let commands = (0..20).map(|_| {
            let (runtime, request) = (pods.node.runtime.clone(), request());
            tokio::spawn(async move { runtime.exec(Pod::Default.uid(), "c", request).await })
        });
        let mut commands = futures::future::join_all(commands);
        wait_until("a stopped command", has_stopped_one).await;

        // One that was stopped before its `execve` never reports its start.
        let _started = tokio::time::timeout(Duration::from_millis(500), &mut commands).await;
        pods.node.kill(Pod::Default.uid(), "c").await;
        assert_eq!(pods.node.exit().await.1.code, 137);
    });
}

#[test]
fn a_container_cannot_stop_or_trace_one_that_joins_its_processes() {
    from_both_pods(|mut pods| async move {
        for pod in Pod::ALL {
            // One that has not been executed yet would stop the shim too.
            let has_stopped_one = pods.start_stopping(pod).await;
            for number in 0..20 {
                let mut plan = pods.shell(pod, "exec sleep 1000");
                plan.name = format!("joining-{number}");
                plan.pid_namespace_of = Some("c".to_owned());
                pods.node.start(pod.uid(), plan).await;
            }
            wait_until(
                "a container that is stopped after its start",
                has_stopped_one,
            )
            .await;
        }
    });
}
