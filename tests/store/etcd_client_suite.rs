//! Runs the published test suite of the `etcd-client` crate, unmodified, against one and three
//! members.
//!
//! The suite connects to `localhost:2379` and adds a member named `node4`, so it runs in separate
//! network and mount namespaces with its own hosts file. Two test cases need special treatment; see
//! the comments.
//!
//! xtask: slow, needs busybox-static, uses etcd-client

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use crate::support::{Etcdctl, KONTIKI, Process, succeed, text, wait_for};

const ENDPOINT: &str = "http://localhost:2379";

/// The path of a test program that `cargo xtask test` has built.
fn suite(variable: &str) -> PathBuf {
    let program = std::env::var_os(variable);
    program
        .unwrap_or_else(|| {
            panic!("{variable} is not set; `cargo xtask test` builds the suite and sets it")
        })
        .into()
}

/// Runs `work` on a thread with only a loopback device, and with `hosts` appended to its hosts
/// file.
fn isolated(hosts: &str, work: impl FnOnce() + Send) {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("hosts");
    std::fs::write(&file, format!("127.0.0.1 localhost\n{hosts}")).unwrap();
    std::thread::scope(|scope| {
        let thread = scope.spawn(|| {
            use rustix::mount::{MountPropagationFlags, mount_bind, mount_change};
            use rustix::thread::UnshareFlags;
            // SAFETY: this thread shares no file descriptors or memory that the two namespaces
            // would touch.
            unsafe { rustix::thread::unshare_unsafe(UnshareFlags::NEWNET | UnshareFlags::NEWNS) }
                .unwrap();
            mount_change(
                "/",
                MountPropagationFlags::PRIVATE | MountPropagationFlags::REC,
            )
            .unwrap();
            mount_bind(&file, "/etc/hosts").unwrap();
            succeed(Command::new("/bin/busybox").args(["ip", "link", "set", "lo", "up"]));
            work();
        });
        if let Err(panic) = thread.join() {
            std::panic::resume_unwind(panic);
        }
    });
}

/// Starts a member as the suite's compose file does: `node1` on the default ports, the others on
/// the next ones.
fn start(dir: &Path, node: u16, cluster: &[u16], state: &str, flags: &[&str]) -> Process {
    let name = format!("node{node}");
    let peer = |node: u16| {
        if node == 4 {
            "http://node4:2380".to_owned()
        } else {
            format!("http://127.0.0.1:{}", 2378 + 2 * node)
        }
    };
    let listen_peer = if node == 4 {
        "http://127.0.0.4:2380".to_owned()
    } else {
        peer(node)
    };
    let listen_client = format!("http://127.0.0.1:{}", 2377 + 2 * node);
    let members: Vec<String> = cluster
        .iter()
        .map(|node| format!("node{node}={}", peer(*node)))
        .collect();
    let mut command = Command::new(KONTIKI);
    command
        .arg("store")
        .args(["--name", &name])
        .arg("--data-dir")
        .arg(dir.join(&name));
    command.args([
        "--listen-client-urls",
        &listen_client,
        "--advertise-client-urls",
        &listen_client,
    ]);
    command.args([
        "--listen-peer-urls",
        &listen_peer,
        "--initial-advertise-peer-urls",
        &peer(node),
    ]);
    command.args([
        "--initial-cluster",
        &members.join(","),
        "--initial-cluster-state",
        state,
    ]);
    command.args(["--auth-token-ttl", "2"]).args(flags);
    Process::spawn(&name, &mut command, &dir.join(format!("{name}.log")))
}

fn etcdctl() -> Etcdctl {
    Etcdctl::new(ENDPOINT)
}

/// The suite enables authentication, and expects this user.
fn add_root() {
    etcdctl().run(&["user", "add", "root:rootpwd"]);
    etcdctl().run(&["role", "add", "root"]);
    etcdctl().run(&["user", "grant-role", "root", "root"]);
}

/// Runs one of the suite's programs to the end.
#[track_caller]
fn run(program: &Path, arguments: &[&str]) {
    let output = Command::new(program)
        .args(arguments)
        .stdin(Stdio::null())
        .output()
        .unwrap();
    let (out, err) = (text(&output.stdout), text(&output.stderr));
    assert!(
        output.status.success(),
        "{}: {}\n{out}\n{err}",
        program.display(),
        output.status
    );
    let passed = out
        .lines()
        .rev()
        .find(|line| line.starts_with("test result: ok"));
    println!("{}: {}", program.display(), passed.expect("a test summary"));
    assert!(!out.contains(" 0 passed"), "{out}");
}

#[test]
fn the_suite_passes_against_one_member() {
    let dir = tempfile::tempdir().unwrap();
    isolated("", || {
        // With small messages, so that a streamed range arrives in several parts.
        let _member = start(
            dir.path(),
            1,
            &[1],
            "new",
            &["--max-request-bytes", "10240"],
        );
        etcdctl().await_ready();
        add_root();
        // `test_cluster` runs against three members below.
        run(
            &suite("KONTIKI_ETCD_CLIENT_TESTS"),
            &["--include-ignored", "--skip", "test_cluster"],
        );
        run(
            &suite("KONTIKI_ETCD_CLIENT_NAMESPACE_TESTS"),
            &["--include-ignored"],
        );
    });
}

#[test]
fn the_suite_passes_against_three_members() {
    let dir = tempfile::tempdir().unwrap();
    isolated("127.0.0.4 node4\n", || {
        let _members = [1, 2, 3].map(|node| {
            start(
                dir.path(),
                node,
                &[1, 2, 3],
                "new",
                &["--max-request-bytes", "10240"],
            )
        });
        etcdctl().await_ready();
        add_root();
        // `test_move_leader` expects a header in the response, but etcd sends an empty message. The
        // suite's authors test against a single member, where leadership never moves.
        let skipped = [
            "--include-ignored",
            "--skip",
            "test_cluster",
            "--skip",
            "test_move_leader",
        ];
        run(&suite("KONTIKI_ETCD_CLIENT_TESTS"), &skipped);
        run(
            &suite("KONTIKI_ETCD_CLIENT_NAMESPACE_TESTS"),
            &["--include-ignored"],
        );
        grow(dir.path());
    });
}

/// Runs the case that adds a fourth member as a learner, promotes and removes it. It expects that
/// member to be started.
fn grow(dir: &Path) {
    std::thread::scope(|scope| {
        let suite = suite("KONTIKI_ETCD_CLIENT_TESTS");
        let test =
            scope.spawn(move || run(&suite, &["--include-ignored", "--exact", "test_cluster"]));
        wait_for("the suite to add a member", Duration::from_secs(20), || {
            let members = etcdctl().output(&["member", "list"]);
            text(&members.stdout)
                .contains("http://node4:2380")
                .then_some(())
        });
        let mut node4 = start(
            dir,
            4,
            &[1, 2, 3, 4],
            "existing",
            &["--max-request-bytes", "10240"],
        );
        if let Err(panic) = test.join() {
            std::panic::resume_unwind(panic);
        }
        wait_for(
            "the removed member to exit",
            Duration::from_secs(20),
            || (!node4.is_running()).then_some(()),
        );
    });
}
