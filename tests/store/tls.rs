//! TLS for clients and between members, tested with etcdctl and generated certificates.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::process::{Command, Output, Stdio};
use std::sync::Arc;
use std::time::Duration;

use crate::support::pki::{Authority, Certificate, self_signed};
use crate::support::{KONTIKI, Process, client, free_ports, text, wait_for};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};

/// Members that differ only in names and addresses.
struct Members {
    dir: tempfile::TempDir,
    clients: Vec<String>,
    peers: Vec<String>,
    processes: Vec<Process>,
}

impl Members {
    fn new(count: usize, client_scheme: &str, peer_scheme: &str) -> Self {
        let ports = free_ports(2 * count);
        let url = |scheme: &str, port: &u16| format!("{scheme}://127.0.0.1:{port}");
        Self {
            dir: tempfile::tempdir().unwrap(),
            clients: ports[..count]
                .iter()
                .map(|port| url(client_scheme, port))
                .collect(),
            peers: ports[count..]
                .iter()
                .map(|port| url(peer_scheme, port))
                .collect(),
            processes: Vec::new(),
        }
    }

    fn path(&self) -> &Path {
        self.dir.path()
    }

    /// Starts the next member.
    fn start(&mut self, flags: &[String]) {
        let number = self.processes.len();
        let name = format!("m{number}");
        let cluster: Vec<String> = self
            .peers
            .iter()
            .enumerate()
            .map(|(n, url)| format!("m{n}={url}"))
            .collect();
        let (client, peer) = (&self.clients[number], &self.peers[number]);
        let mut command = Command::new(KONTIKI);
        command
            .arg("store")
            .args(["--name", &name])
            .arg("--data-dir")
            .arg(self.path().join(&name));
        command.args([
            "--listen-client-urls",
            client,
            "--advertise-client-urls",
            client,
        ]);
        command.args([
            "--listen-peer-urls",
            peer,
            "--initial-advertise-peer-urls",
            peer,
        ]);
        command
            .args(["--initial-cluster", &cluster.join(",")])
            .args(flags);
        let log = self.log(number);
        self.processes
            .push(Process::spawn(&name, &mut command, &log));
    }

    fn log(&self, number: usize) -> std::path::PathBuf {
        self.path().join(format!("m{number}.log"))
    }

    fn logged(&self, number: usize) -> String {
        std::fs::read_to_string(self.log(number)).unwrap_or_default()
    }

    fn await_ready(&self) {
        for number in 0..self.processes.len() {
            wait_for(
                &format!("m{number} to serve"),
                Duration::from_secs(20),
                || {
                    self.logged(number)
                        .contains("ready to serve client requests")
                        .then_some(())
                },
            );
        }
    }
}

fn flag(name: &str, value: &Path) -> Vec<String> {
    vec![format!("--{name}"), value.to_str().unwrap().to_owned()]
}

/// Flags for TLS with client certificates from the same authority.
fn mutual(prefix: &str, authority: &Authority, own: &Certificate) -> Vec<String> {
    let files = [
        ("cert-file", &own.cert),
        ("key-file", &own.key),
        ("trusted-ca-file", &authority.ca),
    ];
    let mut flags: Vec<String> = files
        .iter()
        .flat_map(|(name, path)| flag(&format!("{prefix}{name}"), path))
        .collect();
    flags.push(format!("--{prefix}client-cert-auth"));
    flags
}

fn etcdctl(endpoints: &str, ca: &Path, own: Option<&Certificate>, arguments: &[&str]) -> Output {
    let mut command = Command::new(client("etcdctl"));
    command.env("ETCDCTL_API", "3").args([
        "--endpoints",
        endpoints,
        "--dial-timeout=3s",
        "--command-timeout=5s",
    ]);
    command.arg("--cacert").arg(ca);
    if let Some(own) = own {
        command
            .arg("--cert")
            .arg(&own.cert)
            .arg("--key")
            .arg(&own.key);
    }
    command
        .args(arguments)
        .stdin(Stdio::null())
        .output()
        .unwrap()
}

#[track_caller]
fn works(output: &Output) -> String {
    assert!(output.status.success(), "{}", text(&output.stderr));
    text(&output.stdout)
}

#[track_caller]
fn refused(output: &Output) -> String {
    assert!(
        !output.status.success(),
        "it worked: {}",
        text(&output.stdout)
    );
    text(&output.stderr)
}

#[test]
fn clients_need_a_trusted_certificate_that_is_not_revoked() {
    let mut members = Members::new(1, "https", "http");
    let (ours, theirs) = (
        Authority::new(members.path(), "ours"),
        Authority::new(members.path(), "theirs"),
    );
    let server = ours.issue("server", 1);
    let (good, stolen) = (ours.issue("good", 2), ours.issue("stolen", 3));
    let untrusted = theirs.issue("untrusted", 4);
    let mut flags = mutual("", &ours, &server);
    flags.extend(flag("client-crl-file", &ours.revoke("revoked", &[&stolen])));
    members.start(&flags);
    members.await_ready();
    let url = members.clients[0].clone();
    assert_eq!(
        works(&etcdctl(&url, &ours.ca, Some(&good), &["put", "k", "v"])),
        "OK\n"
    );
    refused(&etcdctl(&url, &ours.ca, None, &["get", "k"]));
    refused(&etcdctl(&url, &ours.ca, Some(&untrusted), &["get", "k"]));
    refused(&etcdctl(&url, &ours.ca, Some(&stolen), &["get", "k"]));
    let plain = url.replace("https", "http");
    refused(&etcdctl(&plain, &ours.ca, None, &["get", "k"]));
    // The client verifies the server as well.
    refused(&etcdctl(&url, &theirs.ca, Some(&good), &["get", "k"]));
    assert!(
        members
            .logged(0)
            .contains("rejected connection on client endpoint"),
        "{}",
        members.logged(0)
    );
    assert_eq!(
        works(&etcdctl(
            &url,
            &ours.ca,
            Some(&good),
            &["get", "k", "--print-value-only"]
        )),
        "v\n"
    );
}

#[test]
fn renewed_certificates_are_reloaded_without_a_restart() {
    let mut members = Members::new(1, "https", "http");
    let (old, new) = (
        Authority::new(members.path(), "old"),
        Authority::new(members.path(), "new"),
    );
    let own = old.issue("server", 1);
    let mut flags = flag("cert-file", &own.cert);
    flags.extend(flag("key-file", &own.key));
    members.start(&flags);
    members.await_ready();
    let url = members.clients[0].clone();
    works(&etcdctl(&url, &old.ca, None, &["put", "k", "v"]));
    // Ignored until the key matches the certificate.
    let renewed = new.issue("renewed", 2);
    std::fs::copy(&renewed.cert, &own.cert).unwrap();
    works(&etcdctl(&url, &old.ca, None, &["get", "k"]));
    std::fs::copy(&renewed.key, &own.key).unwrap();
    works(&etcdctl(&url, &new.ca, None, &["get", "k"]));
    refused(&etcdctl(&url, &old.ca, None, &["get", "k"]));
}

#[test]
fn one_port_serves_plaintext_and_tls() {
    let mut members = Members::new(1, "https", "http");
    let authority = Authority::new(members.path(), "ca");
    let own = authority.issue("server", 1);
    let (secure, plain) = (
        members.clients[0].clone(),
        members.clients[0].replace("https", "http"),
    );
    members.clients[0] = format!("{secure},{plain}");
    let mut flags = flag("cert-file", &own.cert);
    flags.extend(flag("key-file", &own.key));
    members.start(&flags);
    members.await_ready();
    works(&etcdctl(&secure, &authority.ca, None, &["put", "k", "v"]));
    let output = Command::new(client("etcdctl"))
        .env("ETCDCTL_API", "3")
        .args(["--endpoints", &plain, "get", "k"])
        .output();
    assert_eq!(works(&output.unwrap()), "k\nv\n");
    let range = r#"{"key":"aw=="}"#;
    let over_tls = https(connect(&secure), &authority.ca, None, "/v3/kv/range", range);
    assert!(
        over_tls.starts_with("HTTP/1.1 200 OK\r\n") && over_tls.contains(r#""count":"1""#),
        "{over_tls}"
    );
    let over_tcp = http(connect(&plain), "/v3/kv/range", range);
    assert!(
        over_tcp.starts_with("HTTP/1.1 200 OK\r\n") && over_tcp.contains(r#""count":"1""#),
        "{over_tcp}"
    );
}

#[test]
fn unix_sockets_support_tls() {
    let mut members = Members::new(1, "https", "http");
    let authority = Authority::new(members.path(), "ca");
    let own = authority.issue("server", 1);
    let socket = members.path().join("client.sock");
    let secure = members.clients[0].clone();
    members.clients[0] = format!("{secure},unixs://{}", socket.display());
    let mut flags = flag("cert-file", &own.cert);
    flags.extend(flag("key-file", &own.key));
    members.start(&flags);
    members.await_ready();
    works(&etcdctl(&secure, &authority.ca, None, &["put", "k", "v"]));
    let stream = UnixStream::connect(&socket).unwrap();
    let got = https(
        stream,
        &authority.ca,
        None,
        "/v3/kv/range",
        r#"{"key":"aw=="}"#,
    );
    assert!(
        got.starts_with("HTTP/1.1 200 OK\r\n") && got.contains(r#""count":"1""#),
        "{got}"
    );
    let plain = UnixStream::connect(&socket).unwrap();
    assert!(
        !http(plain, "/v3/kv/range", "{}").starts_with("HTTP/1.1 200"),
        "a unixs socket accepts only TLS"
    );
}

fn connect(url: &str) -> TcpStream {
    TcpStream::connect(url.rsplit_once('/').unwrap().1).unwrap()
}

/// The response to a POST, or an empty string if the connection was closed.
fn http(mut stream: impl Read + Write, path: &str, body: &str) -> String {
    let length = body.len();
    let head = format!(
        "POST {path} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\nContent-Length: {length}"
    );
    stream
        .write_all(format!("{head}\r\n\r\n{body}").as_bytes())
        .unwrap();
    let mut answer = Vec::new();
    // Ignores a missing close_notify: the response is complete.
    let _ = stream.read_to_end(&mut answer);
    text(&answer)
}

fn https(
    stream: impl Read + Write,
    ca: &Path,
    own: Option<&Certificate>,
    path: &str,
    body: &str,
) -> String {
    http(secured(stream, ca, own), path, body)
}

fn secured<S: Read + Write>(
    stream: S,
    ca: &Path,
    own: Option<&Certificate>,
) -> rustls::StreamOwned<rustls::ClientConnection, S> {
    let mut roots = rustls::RootCertStore::empty();
    roots
        .add(CertificateDer::from_pem_file(ca).unwrap())
        .unwrap();
    let config = rustls::ClientConfig::builder_with_provider(Arc::new(
        rustls::crypto::aws_lc_rs::default_provider(),
    ))
    .with_safe_default_protocol_versions()
    .unwrap()
    .with_root_certificates(roots);
    let config = match own {
        None => config.with_no_client_auth(),
        Some(own) => {
            let certificate = CertificateDer::from_pem_file(&own.cert).unwrap();
            let key = PrivateKeyDer::from_pem_file(&own.key).unwrap();
            config
                .with_client_auth_cert(vec![certificate], key)
                .unwrap()
        }
    };
    let connection =
        rustls::ClientConnection::new(Arc::new(config), "localhost".try_into().unwrap()).unwrap();
    rustls::StreamOwned::new(connection, stream)
}

#[test]
fn members_accept_only_peers_with_a_trusted_certificate() {
    let mut members = Members::new(3, "http", "https");
    let (ours, theirs) = (
        Authority::new(members.path(), "ours"),
        Authority::new(members.path(), "theirs"),
    );
    for number in 0..2 {
        let own = ours.issue(&format!("peer{number}"), number);
        members.start(&mutual("peer-", &ours, &own));
    }
    let untrusted = theirs.issue("untrusted", 9);
    members.start(&mutual("peer-", &theirs, &untrusted));
    let own = ours.issue("own", 7);
    let members_of = |own: &Certificate| {
        let mut stream = secured(connect(&members.peers[0]), &ours.ca, Some(own));
        let sent = stream.write_all(b"GET /members HTTP/1.0\r\n\r\n");
        let mut answer = Vec::new();
        let _ = sent.and_then(|()| stream.read_to_end(&mut answer));
        text(&answer)
    };
    let put = |n: usize| {
        let mut command = Command::new(client("etcdctl"));
        command.env("ETCDCTL_API", "3").args([
            "--endpoints",
            &members.clients[n],
            "--command-timeout=2s",
            "put",
            "k",
            "v",
        ]);
        command.output().unwrap()
    };
    wait_for("the two to elect a leader", Duration::from_secs(20), || {
        put(0).status.success().then_some(())
    });
    works(&put(1));
    refused(&put(2));
    let response = members_of(&own);
    assert!(
        response.starts_with("HTTP/1.0 200 OK\r\n") && response.contains("x-etcd-cluster-id: "),
        "{response}"
    );
    assert_eq!(members_of(&untrusted), "");
    wait_for(
        "the rejected peer to be logged",
        Duration::from_secs(10),
        || {
            (0..2)
                .any(|n| {
                    members
                        .logged(n)
                        .contains("rejected connection on peer endpoint")
                })
                .then_some(())
        },
    );
}

/// One certificate serves as CA, server and client certificate, as in etcd's tutorials.
#[test]
fn a_self_signed_certificate_works_as_its_own_ca() {
    let mut members = Members::new(2, "https", "https");
    let (own, other) = (
        self_signed(members.path(), "own"),
        self_signed(members.path(), "other"),
    );
    for _ in 0..2 {
        let mut flags = Vec::new();
        for prefix in ["", "peer-"] {
            flags.extend(flag(&format!("{prefix}cert-file"), &own.cert));
            flags.extend(flag(&format!("{prefix}key-file"), &own.key));
            flags.extend(flag(&format!("{prefix}trusted-ca-file"), &own.cert));
            flags.push(format!("--{prefix}client-cert-auth"));
        }
        members.start(&flags);
    }
    members.await_ready();
    assert_eq!(
        works(&etcdctl(
            &members.clients[0],
            &own.cert,
            Some(&own),
            &["put", "k", "v"]
        )),
        "OK\n"
    );
    refused(&etcdctl(
        &members.clients[0],
        &own.cert,
        Some(&other),
        &["get", "k"],
    ));
}

#[test]
fn auto_tls_generates_certificates() {
    let mut members = Members::new(3, "https", "https");
    for _ in 0..3 {
        members.start(&["--auto-tls".to_owned(), "--peer-auto-tls".to_owned()]);
    }
    members.await_ready();
    for number in 0..3 {
        let url = &members.clients[number];
        let mut command = Command::new(client("etcdctl"));
        command.env("ETCDCTL_API", "3").args([
            "--endpoints",
            url,
            "--insecure-skip-tls-verify",
            "--insecure-transport=false",
        ]);
        assert_eq!(
            works(&command.args(["put", "k", "v"]).output().unwrap()),
            "OK\n"
        );
        assert!(
            members
                .path()
                .join(format!("m{number}/fixtures/client/cert.pem"))
                .is_file()
        );
    }
}

/// With client certificates and authentication enabled, the common name is the user.
#[test]
fn the_common_name_is_the_user() {
    let mut members = Members::new(1, "https", "http");
    let authority = Authority::new(members.path(), "ca");
    let (server, root, alice) = (
        authority.issue("server", 1),
        authority.issue("root", 2),
        authority.issue("alice", 3),
    );
    members.start(&mutual("", &authority, &server));
    members.await_ready();
    let url = members.clients[0].clone();
    let as_root = |arguments: &[&str]| works(&etcdctl(&url, &authority.ca, Some(&root), arguments));
    as_root(&["user", "add", "root:pw"]);
    as_root(&["user", "add", "alice:pw"]);
    as_root(&["role", "add", "root"]);
    as_root(&["role", "add", "hers"]);
    as_root(&[
        "role",
        "grant-permission",
        "hers",
        "readwrite",
        "hers/",
        "--prefix",
    ]);
    as_root(&["user", "grant-role", "root", "root"]);
    as_root(&["user", "grant-role", "alice", "hers"]);
    as_root(&["auth", "enable"]);
    let as_alice = |arguments: &[&str]| etcdctl(&url, &authority.ca, Some(&alice), arguments);
    assert_eq!(works(&as_alice(&["put", "hers/k", "v"])), "OK\n");
    let denied = refused(&as_alice(&["put", "others/k", "v"]));
    assert!(denied.contains("etcdserver: permission denied"), "{denied}");
    as_root(&["put", "others/k", "v"]);
    // The gateway ignores the common name, so etcd rejects client certificates there.
    let range = r#"{"key":"aw=="}"#;
    let response = https(
        connect(&url),
        &authority.ca,
        Some(&alice),
        "/v3/kv/range",
        range,
    );
    assert!(
        response.starts_with("HTTP/1.1 400 Bad Request\r\n"),
        "{response}"
    );
    let ignored = "CommonName of client sending a request against gateway will be ignored and not used as expected\n";
    assert!(response.ends_with(ignored), "{response}");
    let health = https(connect(&url), &authority.ca, Some(&alice), "/health", "");
    assert!(
        health.starts_with("HTTP/1.1 405"),
        "only the gateway rejects them: {health}"
    );
    let file = members.path().join("snapshot.db");
    let save = |own: &Certificate, user: &[&str]| {
        let mut command = Command::new(KONTIKI);
        command
            .args(["snapshot", "save", "--endpoints", &url])
            .arg(&file)
            .arg("--cacert")
            .arg(&authority.ca);
        command
            .arg("--cert")
            .arg(&own.cert)
            .arg("--key")
            .arg(&own.key)
            .args(user)
            .output()
            .unwrap()
    };
    assert!(refused(&save(&alice, &[])).contains("etcdserver: permission denied"));
    assert!(works(&save(&root, &[])).starts_with("Snapshot saved at "));
    assert!(works(&save(&alice, &["--user", "root:pw"])).starts_with("Snapshot saved at "));
    let wrong = refused(&save(&alice, &["--user", "root", "--password", "no"]));
    assert_eq!(
        wrong,
        "kontiki: cannot log in as root: etcdserver: authentication failed, invalid user ID or password\n"
    );
    as_root(&["auth", "disable"]);
    let response = https(
        connect(&url),
        &authority.ca,
        Some(&alice),
        "/v3/kv/range",
        range,
    );
    assert!(response.starts_with("HTTP/1.1 200 OK\r\n"), "{response}");
}
