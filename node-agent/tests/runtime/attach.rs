//! Attaches to the first process of containers.

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use crate::exec::{finish, shell};
use crate::support::{on_a_node, sandbox, wait_until};

#[test]
fn attached_clients_read_new_output_and_the_log_has_all() {
    on_a_node(|node| async move {
        node.create(sandbox("a1")).await;
        let mut plan = node.shell(
            "a1",
            "echo early; while read line; do echo got $line; echo err >&2; done; exit 6",
        );
        (plan.stdin, plan.stdin_once) = (true, true);
        node.start("a1", plan).await;
        wait_until("the first line", || node.log("a1") == "early\n").await;
        let mut writer = node.runtime.attach("a1", "c", true).await.unwrap();
        let reader = node.runtime.attach("a1", "c", false).await.unwrap();
        assert!(reader.stdin.is_none());

        let mut stdin = writer.stdin.take().unwrap();
        stdin.write_all(b"one\ntwo\n").await.unwrap();
        drop(stdin);
        for session in [writer, reader] {
            let (exit, stdout, stderr) = finish(session).await;
            assert_eq!(
                (exit.code, stdout.as_str(), stderr.as_str()),
                (6, "got one\ngot two\n", "err\nerr\n")
            );
        }
        let mut lines: Vec<String> = node.log("a1").lines().map(str::to_owned).collect();
        lines.sort_unstable();
        assert_eq!(lines, ["early", "err", "err", "got one", "got two"]);
    });
}

/// Without `stdinOnce`, a client's end of input only ends its attachment.
#[test]
fn stdin_stays_open_for_the_next_client() {
    on_a_node(|node| async move {
        node.create(sandbox("a2")).await;
        let mut plan = node.shell("a2", "while read line; do echo got $line; done; echo end");
        plan.stdin = true;
        node.start("a2", plan).await;
        for word in ["one", "two"] {
            let mut session = node.runtime.attach("a2", "c", true).await.unwrap();
            session
                .stdin
                .as_mut()
                .unwrap()
                .write_all(format!("{word}\n").as_bytes())
                .await
                .unwrap();
            let mut answer = vec![0; 8];
            session.stdout.read_exact(&mut answer).await.unwrap();
            assert_eq!(answer, format!("got {word}\n").as_bytes());
            session.stdin = None;
            assert_eq!(finish(session).await.1, "");
        }

        assert_eq!(node.log("a2"), "got one\ngot two\n");
    });
}

#[test]
fn a_terminal_is_shared_by_its_clients() {
    on_a_node(|mut node| async move {
        node.create(sandbox("a3")).await;
        let mut plan = node.shell("a3", "read line; stty size; echo $line; exit 2");
        (plan.stdin, plan.tty) = (true, true);
        node.start("a3", plan).await;
        let mut session = node.runtime.attach("a3", "c", true).await.unwrap();
        assert!(session.stderr.is_none());

        session.control.resize(101, 17);
        session
            .stdin
            .as_mut()
            .unwrap()
            .write_all(b"word\n")
            .await
            .unwrap();
        let (exit, stdout, _) = finish(session).await;
        assert_eq!(
            (exit.code, stdout.replace('\r', "").as_str()),
            (2, "word\n17 101\nword\n")
        );
        assert_eq!(node.exit().await.1.code, 2);
        assert_eq!(node.log("a3").replace('\r', ""), "word\n17 101\nword\n");
    });
}

/// systemd keeps its console open only while it writes a message.
#[test]
fn a_terminal_can_be_opened_again_after_all_have_closed_it() {
    on_a_node(|node| async move {
        node.create(sandbox("a9")).await;
        let script = "exec </dev/null >/dev/null 2>&1; touch /dev/shm/closed; exec sleep 1000";
        let mut plan = node.shell("a9", script);
        plan.tty = true;
        node.start("a9", plan).await;

        // The shim starts the second command only after it has seen the terminal closed.
        for script in [
            "until [ -e /dev/shm/closed ]; do sleep 0.01; done",
            "echo back >/dev/console",
        ] {
            let session = node.runtime.exec("a9", "c", shell(script)).await.unwrap();
            let (exit, _, errors) = finish(session).await;
            assert_eq!(exit.code, 0, "{script}: {errors}");
        }
        wait_until("the line", || node.log("a9").contains("back")).await;
    });
}

/// Much more output than pipes hold, read only after the container has exited.
#[test]
fn a_slow_client_loses_nothing() {
    on_a_node(|mut node| async move {
        node.create(sandbox("a4")).await;
        let mut plan = node.shell("a4", "read line; seq 200000; echo end");
        (plan.stdin, plan.stdin_once) = (true, true);
        node.start("a4", plan).await;
        let mut session = node.runtime.attach("a4", "c", true).await.unwrap();
        let gone = node.runtime.attach("a4", "c", false).await.unwrap();
        let mut stdin = session.stdin.take().unwrap();
        stdin.write_all(b"go\n").await.unwrap();

        // The container cannot finish while this client does not read.
        wait_until("the log's growth", || node.log("a4").len() > 60_000).await;
        drop(gone);
        assert!(node.events.try_recv().is_err());

        let (exit, stdout, _) = finish(session).await;
        assert_eq!((exit.code, stdout.lines().count()), (0, 200_001));
        assert!(stdout.ends_with("200000\nend\n"));
        assert_eq!(node.exit().await.1.code, 0);
        assert_eq!(node.log("a4"), stdout);
    });
}

#[test]
fn a_container_without_stdin_gets_no_input() {
    on_a_node(|node| async move {
        for (uid, tty) in [("a5", false), ("a6", true)] {
            node.create(sandbox(uid)).await;
            let mut plan = node.container(uid, &["sleep", "1000"]);
            plan.tty = tty;
            node.start(uid, plan).await;
            assert!(
                node.runtime
                    .attach(uid, "c", true)
                    .await
                    .unwrap()
                    .stdin
                    .is_none()
            );
        }
    });
}
