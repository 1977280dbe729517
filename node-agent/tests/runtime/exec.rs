//! Runs commands in running containers.

use std::time::Duration;

use kontiki_node_agent::runtime::plan::{ContainerPlan, Exit, UserPlan};
use kontiki_node_agent::runtime::session::{ExecRequest, Session};
use kontiki_node_agent::runtime::{Runtime, RuntimeError};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use crate::support::{Node, on_a_node, sandbox, wait_until};

pub(crate) fn shell(script: &str) -> ExecRequest {
    ExecRequest {
        argv: ["sh", "-c", script].map(str::to_owned).to_vec(),
        stdin: false,
        tty: false,
    }
}

/// Starts a pod whose container `c` runs until it is killed.
async fn start(node: &Node, pod_uid: &str) {
    node.create(sandbox(pod_uid)).await;
    node.start(pod_uid, node.container(pod_uid, &["sleep", "1000"]))
        .await;
}

/// Reads both outputs to their end. Returns exit, stdout and stderr.
pub(crate) async fn finish(mut session: Session) -> (Exit, String, String) {
    let (mut stdout, mut stderr) = (String::new(), String::new());
    let mut errors = session.stderr.take();
    let read_errors = async {
        if let Some(errors) = &mut errors {
            errors.read_to_string(&mut stderr).await.unwrap();
        }
    };
    let (read, ()) = tokio::join!(session.stdout.read_to_string(&mut stdout), read_errors);
    read.unwrap();
    (session.wait().await, stdout, stderr)
}

async fn run(runtime: &Runtime, pod_uid: &str, script: &str) -> (i32, String) {
    let (exit, stdout, stderr) =
        finish(runtime.exec(pod_uid, "c", shell(script)).await.unwrap()).await;
    assert_eq!(stderr, "", "{script}");
    (exit.code, stdout)
}

#[test]
fn output_and_exit_code_of_a_command_in_a_container_are_returned() {
    on_a_node(|node| async move {
        start(&node, "e1").await;
        let session = node
            .runtime
            .exec("e1", "c", shell("echo $GREETING; echo oops >&2; exit 3"))
            .await
            .unwrap();
        assert!(session.stdin.is_none());

        let (exit, stdout, stderr) = finish(session).await;
        assert_eq!((exit.code, exit.signal), (3, None));
        assert_eq!((stdout.as_str(), stderr.as_str()), ("hello\n", "oops\n"));

        let (exit, ..) = finish(
            node.runtime
                .exec("e1", "c", shell("kill -9 $$"))
                .await
                .unwrap(),
        )
        .await;
        assert_eq!((exit.code, exit.signal), (137, Some(9)));
        assert_eq!(
            node.log("e1"),
            "",
            "the container's log must not contain the output"
        );
    });
}

#[test]
fn stdin_reaches_the_command_until_it_is_closed() {
    on_a_node(|node| async move {
        start(&node, "e2").await;
        let request = ExecRequest {
            stdin: true,
            ..shell("wc -c; echo end")
        };
        let mut session = node.runtime.exec("e2", "c", request).await.unwrap();
        let mut stdin = session.stdin.take().unwrap();
        stdin.write_all(&vec![b'x'; 1 << 20]).await.unwrap();
        stdin.shutdown().await.unwrap();
        let (exit, stdout, _) = finish(session).await;
        assert_eq!((exit.code, stdout.as_str()), (0, "1048576\nend\n"));

        let (_, stdout) = run(&node.runtime, "e2", "cat; readlink /proc/self/fd/0").await;
        assert_eq!(stdout, "/dev/null\n");
    });
}

/// Everything that `/proc` shows of a process and that must be equal for the container's first
/// process and a command.
const IDENTITY: &str = "for name in mnt pid net uts ipc cgroup user; do readlink /proc/self/ns/$name; done; \
    grep -E '^(Uid|Gid|Groups|Cap|NoNewPrivs|Seccomp|Umask)' /proc/self/status; cat /proc/self/cgroup /proc/self/limits; \
    cat /proc/self/oom_score_adj; pwd; env | grep -vE '^(SHLVL|_)=' | sort";

type Change = fn(&mut ContainerPlan);

#[test]
fn a_command_has_the_identity_of_the_container() {
    on_a_node(|node| async move {
        let changes: [(&str, Change); 4] = [
            ("e3a", |plan| plan.oom_score_adj = Some(500)),
            ("e3b", |plan| {
                plan.no_new_privileges = true;
                plan.user = UserPlan {
                    uid: 33,
                    gid: 33,
                    groups: vec![40],
                };
            }),
            ("e3c", |plan| plan.host_pid = true),
            ("e3d", |plan| plan.privileged = true),
        ];
        for (uid, change) in changes {
            node.create(sandbox(uid)).await;
            let mut plan = node.shell(uid, &format!("{IDENTITY}; echo end; sleep 1000"));
            plan.cwd = "/tmp".into();
            change(&mut plan);
            node.start(uid, plan).await;
            wait_until("the container's output", || {
                node.log(uid).ends_with("end\n")
            })
            .await;
            let (code, output) = run(&node.runtime, uid, &format!("{IDENTITY}; echo end")).await;
            assert_eq!((code, output), (0, node.log(uid)));
        }
    });
}

#[test]
fn a_terminal_has_a_size_and_echoes() {
    on_a_node(|node| async move {
        start(&node, "e4").await;
        let request = ExecRequest {
            stdin: true,
            tty: true,
            ..shell("read line; stty size; tty; echo $TERM; exit 4")
        };
        let mut session = node.runtime.exec("e4", "c", request).await.unwrap();
        assert!(session.stderr.is_none());

        session.control.resize(132, 43);
        session
            .stdin
            .as_mut()
            .unwrap()
            .write_all(b"go\n")
            .await
            .unwrap();
        let (exit, stdout, _) = finish(session).await;
        assert_eq!(
            (exit.code, stdout.replace('\r', "").as_str()),
            (4, "go\n43 132\n/dev/pts/0\nxterm\n")
        );
    });
}

#[test]
fn a_client_that_disconnects_hangs_up_the_terminal() {
    on_a_node(|node| async move {
        start(&node, "e5").await;
        let request = ExecRequest {
            stdin: true,
            tty: true,
            ..shell("echo ready; exec sleep 999")
        };
        let mut session = node.runtime.exec("e5", "c", request).await.unwrap();
        session.stdout.read_exact(&mut [0; 5]).await.unwrap();
        let control = session.control.clone();
        drop(session);
        assert_eq!(control.ended().await.signal, Some(1));
    });
}

#[test]
fn a_command_is_killed_with_its_process_group() {
    on_a_node(|node| async move {
        start(&node, "e6").await;
        let session = node
            .runtime
            .exec("e6", "c", shell("sleep 998 & sleep 998; echo no"))
            .await
            .unwrap();
        session.control.kill();
        let (exit, stdout, _) = finish(session).await;
        assert_eq!((exit.signal, stdout.as_str()), (Some(9), ""));

        let hanging = node
            .runtime
            .run("e6", "c", ["sleep", "997"].map(str::to_owned).to_vec());
        assert!(
            tokio::time::timeout(Duration::from_millis(300), hanging)
                .await
                .is_err()
        );

        let (_, left) = run(
            &node.runtime,
            "e6",
            "while ps | grep 'sleep 99[78]$' >&2; do sleep 0.02; done 2>/dev/null",
        )
        .await;
        assert_eq!(left, "");
    });
}

#[test]
fn commands_that_cannot_start_are_explained() {
    on_a_node(|node| async move {
        start(&node, "e7").await;
        let prefix = "OCI runtime exec failed: exec failed: unable to start container process: ";
        let rows = [
            (
                "nope",
                "exec: \"nope\": executable file not found in $PATH: unknown",
            ),
            (
                "/no/such",
                "exec: \"/no/such\": stat /no/such: no such file or directory: unknown",
            ),
            (
                "/etc/passwd",
                "exec: \"/etc/passwd\": permission denied: unknown",
            ),
        ];
        for (command, expected) in rows {
            let request = ExecRequest {
                argv: vec![command.to_owned()],
                ..ExecRequest::default()
            };
            let error = node
                .runtime
                .exec("e7", "c", request)
                .await
                .unwrap_err()
                .to_string();
            assert_eq!(error, format!("{prefix}{expected}"));
        }
        let error = node
            .runtime
            .exec("e7", "c", ExecRequest::default())
            .await
            .unwrap_err();
        assert!(
            error.to_string().contains("no command specified"),
            "{error}"
        );

        let error = node
            .runtime
            .exec("e7", "other", shell("true"))
            .await
            .unwrap_err();
        assert!(matches!(error, RuntimeError::NoContainer { .. }), "{error}");
    });
}

/// The kernel ends a PID namespace only after all its processes are reaped.
#[test]
fn a_container_exits_although_commands_run_in_it() {
    on_a_node(|mut node| async move {
        start(&node, "e8").await;
        let session = node
            .runtime
            .exec("e8", "c", shell("sleep 1000"))
            .await
            .unwrap();
        node.kill("e8", "c").await;
        assert_eq!(finish(session).await.0.signal, Some(9));
        assert_eq!(node.exit().await.1.code, 137);

        let error = node
            .runtime
            .exec("e8", "c", shell("true"))
            .await
            .unwrap_err();
        assert!(
            error.to_string().contains("container \"c\" is not running"),
            "{error}"
        );
    });
}

#[test]
fn many_commands_run_at_the_same_time() {
    on_a_node(|node| async move {
        let shim = node.create(sandbox("e9")).await.shim_pid;
        let container = node.container("e9", &["sleep", "1000"]);
        let container = node.start("e9", container).await.pid;
        let started = std::time::Instant::now();
        let runs = (0..40).map(|number| {
            let runtime = node.runtime.clone();
            async move { run(&runtime, "e9", &format!("echo {number}; exit {number}")).await }
        });
        for (number, (code, output)) in (0..).zip(futures::future::join_all(runs).await) {
            assert_eq!((code, output), (number, format!("{number}\n")));
        }
        println!("40 commands: {:?}", started.elapsed());
        let children = format!("/proc/{shim}/task/{shim}/children");
        let only_container = format!("{container} ");
        wait_until("the reaping of all", || {
            std::fs::read_to_string(&children).unwrap() == only_container
        })
        .await;
    });
}

#[test]
fn a_restarted_agent_can_run_commands_in_containers() {
    on_a_node(|node| async move {
        start(&node, "e10").await;
        let Node {
            runtime,
            events,
            config,
            ..
        } = node;
        let running = runtime
            .exec("e10", "c", shell("sleep 0.3; touch /survived; sleep 1000"))
            .await
            .unwrap();
        drop((running, runtime, events));
        let runtime = Runtime::open(config).await.unwrap();
        runtime.recover().await.unwrap();
        let (code, _) = run(
            &runtime,
            "e10",
            "while ! test -e /survived; do sleep 0.02; done",
        )
        .await;

        assert_eq!(code, 0);
    });
}

#[test]
fn ports_are_reached_through_the_pods_loopback_interface() {
    on_a_node(|node| async move {
        node.create(sandbox("e11")).await;
        let plan = node
            .shell("e11", "echo four > /tmp/index.html; httpd -p 127.0.0.1:80 -h /tmp; httpd -f -p [::1]:81 -h /tmp");
        node.start("e11", plan).await;
        for port in [80, 81] {
            let mut connection = loop {
                match node.runtime.connect("e11", port).await {
                    Ok(connection) => break connection,
                    Err(error) => assert_eq!(
                        error.kind(),
                        std::io::ErrorKind::ConnectionRefused,
                        "{error}"
                    ),
                }
                tokio::time::sleep(Duration::from_millis(5)).await;
            };
            connection
                .write_all(b"GET / HTTP/1.0\r\n\r\n")
                .await
                .unwrap();
            let mut response = String::new();
            connection.read_to_string(&mut response).await.unwrap();
            assert!(response.ends_with("four\n"), "{response}");
        }
        let error = node
            .runtime
            .connect("e11", 82)
            .await
            .unwrap_err()
            .to_string();
        let refused = "connection refused";

        assert_eq!(
            error,
            format!(
                "failed to connect to localhost:82 in the pod, IPv4: {refused}, IPv6: {refused}"
            )
        );
    });
}
