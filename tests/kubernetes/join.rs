//! Machines join a cluster with the commands that its first server prints.
//!
//! xtask: slow, guard, needs curl

use std::io::{Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::time::{Duration, Instant};

use k8s_openapi::jiff::Timestamp;

use crate::support::dev::TIMEOUT;
use crate::support::images::busybox_image;
use crate::support::machines::{Machine, Network};
use crate::support::pki::Authority;
use crate::support::{
    KONTIKI, Kubectl, Process, client, free_ports, poll, succeed, text, wait_for,
};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};

const KUBECTL: &str = "KUBECONFIG=/var/lib/kontiki/server/admin.kubeconfig kubectl";
const ETCDCTL: &str = ". /var/lib/kontiki/server/etcdctl.env && etcdctl";

const POD: &str = r#"
apiVersion: v1
kind: Pod
metadata: {name: hello}
spec:
  restartPolicy: Never
  containers:
  - {name: c, image: busybox, command: [sh, -c, "echo hello from $HOSTNAME"]}
"#;

#[test]
fn machines_join_with_the_printed_commands() {
    let dir = tempfile::tempdir().unwrap();
    let image = busybox_image(dir.path());
    let mut network = Network::enter().unwrap();
    let machines =
        ["first", "second", "third"].map(|name| Machine::boot(&mut network, dir.path(), name));
    let [first, second, third] = &machines;

    let lines = first.create_cluster("");
    second.spawn("server", &lines[0]);
    third.spawn_agent(&lines[1]);
    await_output(first, &format!("{KUBECTL} get nodes --no-headers"), |out| {
        out.contains("third") && out.contains(" Ready")
    });
    await_output(second, &format!("{ETCDCTL} member list"), |out| {
        out.matches(", started, ").count() == 2
    });
    await_output(second, &format!("{KUBECTL} get nodes"), |out| {
        out.contains(" Ready")
    });
    a_pod_runs(first, third, &image);
    second.spawn_agent(&lines[1]);
    pods_of_both_agents_reach_each_other(first, [second, third], &image);
    unauthenticated_clients_are_rejected(first);
    secrets_are_private_and_not_logged(&machines, &lines);
    a_restart_needs_no_token(second, third);
}

#[track_caller]
fn await_output(machine: &Machine, line: &str, is_right: impl Fn(&str) -> bool) {
    let mut last = String::new();
    let reached = poll(TIMEOUT, || {
        let output = machine.run(line);
        last = text(&output.stdout) + &text(&output.stderr);
        is_right(&last).then_some(())
    });
    assert!(reached.is_some(), "{line}: {last}");
}

fn a_pod_runs(server: &Machine, agent: &Machine, image: &Path) {
    agent.succeed(&format!(
        "kontiki image import --name busybox {}",
        image.display()
    ));
    let manifest = image.with_file_name("pod.yaml");
    std::fs::write(&manifest, POD).unwrap();
    server.succeed(&format!("{KUBECTL} apply -f {}", manifest.display()));
    await_output(
        server,
        &format!("{KUBECTL} get pod hello -o jsonpath={{.status.phase}}"),
        |out| out == "Succeeded",
    );
    // Served by the agent on the other machine.
    assert_eq!(
        server.succeed(&format!("{KUBECTL} logs hello")),
        "hello from hello\n"
    );
    server.succeed(&format!("{KUBECTL} delete pod hello"));
}

fn pods_of_both_agents_reach_each_other(server: &Machine, agents: [&Machine; 2], image: &Path) {
    let manifest = image.with_file_name("pods.yaml");
    let apply = |name: &str, node: &str, script: &str| {
        let container = format!("{{name: c, image: busybox, command: [sh, -c, {script:?}]}}");
        let spec = format!("{{nodeName: {node}, restartPolicy: Never, containers: [{container}]}}");
        let pod = format!("apiVersion: v1\nkind: Pod\nmetadata: {{name: {name}}}\nspec: {spec}\n");
        std::fs::write(&manifest, pod).unwrap();
        server.succeed(&format!("{KUBECTL} apply -f {}", manifest.display()));
    };
    let [web, client] = agents;
    let nodes = format!("{KUBECTL} get nodes -o 'jsonpath={{.items[*].spec.podCIDR}}'");
    await_output(server, &nodes, |out| out.split(' ').count() == 2);
    web.succeed(&format!(
        "kontiki image import --name busybox {}",
        image.display()
    ));
    apply(
        "web",
        "second",
        "echo hello from another machine > index.html; httpd -f",
    );
    let field =
        |pod: &str, field: &str| format!("{KUBECTL} get pod {pod} -o jsonpath={{.status.{field}}}");
    await_output(server, &field("web", "phase"), |out| out == "Running");
    let address = server.succeed(&field("web", "podIP"));
    apply(
        "client",
        "third",
        &format!("until wget -qO- http://{address}; do sleep 0.1; done"),
    );
    await_output(server, &field("client", "phase"), |out| out == "Succeeded");
    assert!(
        server
            .succeed(&format!("{KUBECTL} logs client"))
            .contains("hello from another machine")
    );
    let routes = client.succeed("busybox ip route");
    assert!(routes.contains(&format!("via {}", web.address)), "{routes}");
    server.succeed(&format!("{KUBECTL} delete pod web client"));
}

/// Checks that unauthenticated clients are rejected, from another machine and from the server's
/// own.
fn unauthenticated_clients_are_rejected(server: &Machine) {
    let peer_port = format!("{}:2380", server.address);
    let mut plain = TcpStream::connect(&peer_port).unwrap();
    plain
        .write_all(b"GET /members HTTP/1.1\r\nhost: a\r\n\r\n")
        .unwrap();
    let mut answer = Vec::new();
    // The connection is reset or closed, perhaps after a TLS alert.
    let _ = plain.read_to_end(&mut answer);
    assert!(answer.len() < 16, "{}", text(&answer));
    for path in ["members", "version"] {
        let output = Command::new(client("curl"))
            .args(["-sk", &format!("https://{peer_port}/{path}")])
            .output()
            .unwrap();
        assert!(
            !output.status.success() && output.stdout.is_empty(),
            "{}",
            text(&output.stdout)
        );
    }
    let error = TcpStream::connect(format!("{}:2379", server.address)).unwrap_err();
    assert_eq!(
        error.kind(),
        std::io::ErrorKind::ConnectionRefused,
        "the store accepts clients only on loopback"
    );
    let without_certificate = "ETCDCTL_API=3 etcdctl --endpoints https://127.0.0.1:2379 --command-timeout 2s \
                  --cacert /var/lib/kontiki/server/pki/store-ca.crt get / --prefix --keys-only";
    let refused = server.run(without_certificate);
    assert!(
        !refused.status.success() && refused.stdout.is_empty(),
        "{}",
        text(&refused.stdout)
    );
    // The administrator's Kubernetes certificate does not give access to the store either.
    let node = "cat /var/lib/kontiki/server/admin.kubeconfig | sed -n 's/.*client-certificate-data: //p' | base64 -d >/run/c.pem; \
                cat /var/lib/kontiki/server/admin.kubeconfig | sed -n 's/.*client-key-data: //p' | base64 -d >/run/k.pem";
    server.succeed(node);
    let refused = server.run(&format!(
        "{without_certificate} --cert /run/c.pem --key /run/k.pem"
    ));
    assert!(
        !refused.status.success() && refused.stdout.is_empty(),
        "{}",
        text(&refused.stdout)
    );
}

fn secrets_are_private_and_not_logged(machines: &[Machine; 3], lines: &[String]) {
    for machine in machines {
        let open = machine.succeed("find /var/lib/kontiki -maxdepth 1 -mindepth 1 -perm /077");
        assert_eq!(open, "", "directories accessible to others");
        let keys = "find /var/lib/kontiki -type f \\( -name '*.key' -o -name '*.pem' -o -name '*.kubeconfig' \\)";
        let open = machine.succeed(&format!("{keys} -perm /077"));
        assert_eq!(open, "", "keys readable by others");
        assert_ne!(machine.succeed(keys), "");
        for line in lines {
            let secret = line.rsplit('.').next().unwrap();
            for log in [machine.logged("server"), machine.logged("agent")] {
                assert!(!log.contains(secret), "{log}");
            }
        }
    }
}

/// The data directories hold the membership and credentials.
fn a_restart_needs_no_token(server: &Machine, agent: &Machine) {
    server.stop("server");
    agent.stop("agent");
    server.spawn("server", "kontiki server");
    agent.spawn_agent("kontiki node-agent");
    await_output(server, &format!("{ETCDCTL} endpoint health"), |out| {
        out.contains("is healthy")
    });
    await_output(server, &format!("{KUBECTL} get nodes"), |out| {
        out.contains(" Ready")
    });
    // The agent has discovered the second server.
    let servers = "grep -c 'server: https://' /var/lib/kontiki/node-agent/agent.kubeconfig";
    await_output(agent, servers, |out| out.trim() == "2");
    let begun = agent.logged("agent").matches("joined the cluster").count();
    assert_eq!(begun, 1, "it joined more than once");
}

/// A server on free ports of this machine.
struct Server {
    dir: tempfile::TempDir,
    url: String,
    _process: Process,
}

impl Server {
    fn start(further: &[&str]) -> Self {
        let (dir, ports) = (tempfile::tempdir().unwrap(), free_ports(3));
        let mut command = Command::new(KONTIKI);
        command
            .arg("server")
            .arg("--data-dir")
            .arg(dir.path().join("data"))
            .args(further);
        command.args([
            "--api-listen",
            &format!("127.0.0.1:{}", ports[0]),
            "--address",
            "127.0.0.1",
        ]);
        command.args([
            "--listen-client-urls",
            &format!("https://127.0.0.1:{}", ports[1]),
        ]);
        command.args([
            "--listen-peer-urls",
            &format!("https://127.0.0.1:{}", ports[2]),
        ]);
        let process = Process::spawn("server", &mut command, &dir.path().join("log"));
        let server = Self {
            dir,
            url: format!("https://127.0.0.1:{}", ports[0]),
            _process: process,
        };
        wait_for("the server to be ready", TIMEOUT, || {
            let log = std::fs::read_to_string(server.dir.path().join("log")).unwrap();
            log.contains("kubectl get nodes").then_some(())
        });
        server
    }

    fn kubeconfig(&self) -> PathBuf {
        self.dir.path().join("data/admin.kubeconfig")
    }

    fn kubectl(&self, arguments: &[&str]) -> Command {
        Kubectl::new(self.kubeconfig(), &self.dir).command(arguments)
    }

    /// `kontiki token …`.
    fn token(&self, arguments: &[&str]) -> String {
        let mut command = Command::new(KONTIKI);
        text(
            &succeed(
                command
                    .arg("token")
                    .args(arguments)
                    .arg("--kubeconfig")
                    .arg(self.kubeconfig()),
            )
            .stdout,
        )
    }

    /// Creates a token.
    fn new_token(&self, arguments: &[&str]) -> String {
        let line = self.token(&[&["create"], arguments].concat());
        assert!(
            line.contains(&format!(" --join {} --token K1", self.url)),
            "{line}"
        );
        line.trim().rsplit(' ').next().unwrap().to_owned()
    }
}

/// The log of a machine that fails to join.
#[track_caller]
fn refused(role: &str, url: &str, token: &str) -> String {
    let dir = tempfile::tempdir().unwrap();
    let mut command = Command::new(KONTIKI);
    command
        .args([role, "--join", url])
        .env("KONTIKI_TOKEN", token)
        .arg("--data-dir")
        .arg(dir.path().join("data"));
    let log = dir.path().join("log");
    let status = Process::spawn(role, &mut command, &log).exited(TIMEOUT);
    assert!(
        !status.success() && !dir.path().join("data").exists(),
        "it joined"
    );
    std::fs::read_to_string(log).unwrap()
}

fn id(token: &str) -> &str {
    token.split('.').nth(1).unwrap()
}

#[test]
fn invalid_tokens_are_rejected_with_a_reason() {
    let server = Server::start(&[]);
    let good = server.new_token(&["--role", "server", "--description", "rack 7"]);
    assert!(server.token(&["list"]).contains("rack 7"));

    let wrong = format!("{}0123456789abcdef", &good[..good.len() - 16]);
    let why = refused("server", &server.url, &wrong);
    assert!(
        why.contains("invalid token: it was mistyped or revoked"),
        "{why}"
    );
    let why = refused("server", &server.url, "K1nonsense");
    assert!(why.contains("a join token has the form K1"), "{why}");

    let agents_only = server.new_token(&[]);
    let why = refused("server", &server.url, &agents_only);
    assert!(why.contains("the token admits node agents only"), "{why}");

    // A Kubernetes bootstrap token, so kubectl can change it.
    let name = format!("bootstrap-token-{}", id(&agents_only));
    let expire_at = |time: Timestamp| {
        let patch = format!(r#"{{"stringData": {{"expiration": "{time}"}}}}"#);
        succeed(&mut server.kubectl(&[
            "patch",
            "secret",
            "-n",
            "kube-system",
            &name,
            "-p",
            &patch,
        ]));
    };
    expire_at(Timestamp::now());
    let why = refused("node-agent", &server.url, &agents_only);
    assert!(why.contains("the token has expired"), "{why}");
    expire_at(Timestamp::UNIX_EPOCH);
    succeed(&mut server.kubectl(&["wait", "--for=delete", "secret", "-n", "kube-system", &name]));

    server.token(&["delete", id(&good)]);
    let why = refused("server", &server.url, &good);
    assert!(
        why.contains("invalid token: it was mistyped or revoked"),
        "{why}"
    );
    assert!(!server.token(&["list"]).contains("rack 7"));
}

#[test]
fn servers_can_join_concurrently() {
    let server = Server::start(&[]);
    let token = server.new_token(&["--role", "server"]);
    let ports = free_ports(6);
    let join = |name: &str, ports: &[u16]| {
        let mut command = Command::new(KONTIKI);
        command
            .args(["server", "--name", name, "--join", &server.url])
            .env("KONTIKI_TOKEN", &token);
        command
            .arg("--data-dir")
            .arg(server.dir.path().join(name))
            .args(["--address", "127.0.0.1"]);
        command.args(["--api-listen", &format!("127.0.0.1:{}", ports[0])]);
        command.args([
            "--listen-client-urls",
            &format!("https://127.0.0.1:{}", ports[1]),
        ]);
        command.args([
            "--listen-peer-urls",
            &format!("https://127.0.0.1:{}", ports[2]),
        ]);
        Process::spawn(
            name,
            &mut command,
            &server.dir.path().join(format!("{name}.log")),
        )
    };
    let _joined = [join("b", &ports[..3]), join("c", &ports[3..])];
    let members = format!(
        ". {}/data/etcdctl.env && etcdctl member list",
        server.dir.path().display()
    );
    wait_for("three members to have started", TIMEOUT, || {
        let listed = Command::new("sh").args(["-c", &members]).output().unwrap();
        (text(&listed.stdout).matches(", started, ").count() == 3).then_some(())
    });

    // The name is in use.
    let mut third = Command::new(KONTIKI);
    third
        .args(["server", "--name", "b", "--join", &server.url])
        .env("KONTIKI_TOKEN", &token);
    let log = server.dir.path().join("d.log");
    Process::spawn(
        "d",
        third.arg("--data-dir").arg(server.dir.path().join("d")),
        &log,
    )
    .exited(TIMEOUT);
    let why = std::fs::read_to_string(log).unwrap();
    assert!(
        why.contains("the name b is taken by the member at"),
        "{why}"
    );
}

/// The server has a certificate of another authority.
#[test]
fn a_man_in_the_middle_does_not_get_the_token() {
    let dir = tempfile::tempdir().unwrap();
    let theirs = Authority::new(dir.path(), "theirs").issue("kubernetes.default.svc", 1);
    let chain = CertificateDer::pem_file_iter(&theirs.cert)
        .unwrap()
        .collect::<Result<_, _>>()
        .unwrap();
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let tls = rustls::ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .unwrap();
    let tls = tls
        .with_no_client_auth()
        .with_single_cert(chain, PrivateKeyDer::from_pem_file(&theirs.key).unwrap());
    let tls = Arc::new(tls.unwrap());
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("https://{}", listener.local_addr().unwrap());
    let middle = std::thread::spawn(move || {
        let (mut stream, _) = listener.accept().unwrap();
        let mut connection = rustls::ServerConnection::new(tls).unwrap();
        let mut received = Vec::new();
        let ended = rustls::Stream::new(&mut connection, &mut stream).read_to_end(&mut received);
        (received, ended.map_err(|error| error.to_string()))
    });
    let token = format!("K1{}.abcdef.0123456789abcdef", "a5".repeat(32));
    let why = refused("node-agent", &url, &token);
    assert!(
        why.contains("cannot prove that it belongs to this cluster"),
        "{why}"
    );

    let (received, ended) = middle.join().unwrap();
    assert_eq!(received, b"", "data was sent");
    let ended = ended.unwrap_err();
    assert!(ended.starts_with("received fatal alert"), "{ended}");
}

#[test]
fn certificates_are_renewed_without_interruption() {
    const LIFETIME: Duration = Duration::from_secs(20);
    let server = Server::start(&[
        "--certificate-lifetime",
        "20",
        "--pod-network",
        "10.99.0.0/24",
    ]);
    let begun = Instant::now();
    let agent_dir = server.dir.path().join("agent");
    let run_dir = server.dir.path().join("run");
    let agent = |further: &[&str]| {
        let mut command = Command::new(KONTIKI);
        command.args([
            "node-agent",
            "--node-name",
            "renewed",
            "--listen",
            "127.0.0.1:0",
            "--bridge",
            "ktrenew",
        ]);
        command.args(["--cgroup-parent", "kontiki-renewed", "--lease-renew", "1"]);
        command
            .arg("--data-dir")
            .arg(&agent_dir)
            .arg("--run-dir")
            .arg(&run_dir)
            .args(further);
        command
    };
    let token = server.new_token(&[]);
    let _cleanup = Cleanup(agent(&["--only-remove-pods"]));
    let mut joining = agent(&["--join", &server.url]);
    let _agent = Process::spawn(
        "agent",
        joining.env("KONTIKI_TOKEN", token),
        &server.dir.path().join("agent.log"),
    );
    let status = "jsonpath={.status.conditions[?(@.type=='Ready')].status}";
    let is_ready = || {
        let asked = server
            .kubectl(&["get", "node", "renewed", "-o", status])
            .output()
            .unwrap();
        text(&asked.stdout) == "True"
    };
    wait_for("the node to be ready", TIMEOUT, || is_ready().then_some(()));
    let files = [
        agent_dir.join("agent.kubeconfig"),
        server.kubeconfig(),
        server.dir.path().join("data/pki/store-member.pem"),
    ];
    let before = files.clone().map(|file| std::fs::read(file).unwrap());
    let health = format!(
        ". {}/data/etcdctl.env && etcdctl endpoint health",
        server.dir.path().display()
    );
    while begun.elapsed() < 2 * LIFETIME {
        assert!(is_ready(), "the node stays ready");
        succeed(Command::new("sh").args(["-c", &health]));
    }
    for (file, before) in files.iter().zip(before) {
        assert_ne!(std::fs::read(file).unwrap(), before, "{}", file.display());
    }
}

/// Removes the agent's resources, even if the test fails.
struct Cleanup(Command);

impl Drop for Cleanup {
    fn drop(&mut self) {
        let output = self.0.output().unwrap();
        assert!(
            output.status.success() || std::thread::panicking(),
            "{}",
            text(&output.stderr)
        );
    }
}
