//! TLS for clients and between members, tested with etcdctl and generated certificates.
//!
//! xtask: slow, guard

use std::io::{Read, Write};
use std::net::TcpStream;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use super::gateway::{assert_one_chunk_per_response, wire};
use crate::support::pki::{Authority, Certificate, self_signed};
use crate::support::store::{StoreCluster, kontiki_store};
use crate::support::{Etcdctl, KONTIKI, refusal, succeed, text, wait_for};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};

fn with_schemes(size: usize, client_scheme: &str, peer_scheme: &str) -> StoreCluster {
    let mut cluster = StoreCluster::new(size);
    for member in &mut cluster.members {
        member.client_url = member.client_url.replace("http", client_scheme);
        member.peer_url = member.peer_url.replace("http", peer_scheme);
    }
    cluster
}

/// Starts all members with these flags, and waits until they serve.
fn start(cluster: &mut StoreCluster, flags: &[String]) {
    for i in 0..cluster.len() {
        cluster.start_member_by(i, kontiki_store().args(flags));
    }
    for i in 0..cluster.len() {
        await_logged(cluster, i, "ready to serve client requests");
    }
}

#[track_caller]
fn await_logged(cluster: &StoreCluster, member: usize, part: &str) {
    wait_for(part, Duration::from_secs(20), || {
        cluster.logged(member).contains(part).then_some(())
    });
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

fn etcdctl(endpoints: &str, ca: &Path, own: Option<&Certificate>) -> Etcdctl {
    let etcdctl = Etcdctl::new(endpoints).with(format!("--cacert={}", ca.display()));
    let Some(own) = own else { return etcdctl };
    etcdctl
        .with(format!("--cert={}", own.cert.display()))
        .with(format!("--key={}", own.key.display()))
}

/// etcdctl repeats a failed handshake until its deadline. Only the server's log always has the
/// reason.
#[track_caller]
fn assert_handshake_fails(cluster: &StoreCluster, etcdctl: &Etcdctl, reason: &str) {
    etcdctl.refused(
        &["--command-timeout=5s", "get", "k"],
        "context deadline exceeded",
    );
    await_logged(cluster, 0, "rejected connection on client endpoint");
    await_logged(cluster, 0, reason);
}

#[test]
fn clients_need_a_trusted_certificate_that_is_not_revoked() {
    let mut cluster = with_schemes(1, "https", "http");
    let (ours, theirs) = (
        Authority::new(cluster.path(), "ours"),
        Authority::new(cluster.path(), "theirs"),
    );
    let server = ours.issue("server", 1);
    let (good, stolen) = (ours.issue("good", 2), ours.issue("stolen", 3));
    let untrusted = theirs.issue("untrusted", 4);
    let mut flags = mutual("", &ours, &server);
    flags.extend(flag("client-crl-file", &ours.revoke("revoked", &[&stolen])));
    start(&mut cluster, &flags);
    let url = cluster.client_url(0);
    assert_eq!(
        etcdctl(&url, &ours.ca, Some(&good)).run(&["put", "k", "v"]),
        "OK\n"
    );
    assert_handshake_fails(&cluster, &etcdctl(&url, &ours.ca, None), "no certificates");
    assert_handshake_fails(
        &cluster,
        &etcdctl(&url, &ours.ca, Some(&untrusted)),
        "UnknownIssuer",
    );
    assert_handshake_fails(&cluster, &etcdctl(&url, &ours.ca, Some(&stolen)), "Revoked");

    let plain = url.replace("https", "http");
    assert_handshake_fails(
        &cluster,
        &etcdctl(&plain, &ours.ca, None),
        "does not look like a TLS handshake",
    );

    // The client verifies the server as well.
    assert_handshake_fails(
        &cluster,
        &etcdctl(&url, &theirs.ca, Some(&good)),
        "BadCertificate",
    );
    assert_eq!(
        etcdctl(&url, &ours.ca, Some(&good)).run(&["get", "k", "--print-value-only"]),
        "v\n"
    );
}

#[test]
fn renewed_certificates_are_reloaded_without_a_restart() {
    let mut cluster = with_schemes(1, "https", "http");
    let (old, new) = (
        Authority::new(cluster.path(), "old"),
        Authority::new(cluster.path(), "new"),
    );
    let own = old.issue("server", 1);
    let mut flags = flag("cert-file", &own.cert);
    flags.extend(flag("key-file", &own.key));
    start(&mut cluster, &flags);
    let url = cluster.client_url(0);
    etcdctl(&url, &old.ca, None).run(&["put", "k", "v"]);

    // Ignored until the key matches the certificate.
    let renewed = new.issue("renewed", 2);
    std::fs::copy(&renewed.cert, &own.cert).unwrap();
    etcdctl(&url, &old.ca, None).run(&["get", "k"]);
    std::fs::copy(&renewed.key, &own.key).unwrap();
    etcdctl(&url, &new.ca, None).run(&["get", "k"]);
    assert_handshake_fails(&cluster, &etcdctl(&url, &old.ca, None), "BadCertificate");
}

#[test]
fn one_port_serves_plaintext_and_tls() {
    let mut cluster = with_schemes(1, "https", "http");
    let authority = Authority::new(cluster.path(), "ca");
    let own = authority.issue("server", 1);
    let (secure, plain) = (
        cluster.client_url(0),
        cluster.client_url(0).replace("https", "http"),
    );
    cluster.members[0].client_url = format!("{secure},{plain}");
    let mut flags = flag("cert-file", &own.cert);
    flags.extend(flag("key-file", &own.key));
    start(&mut cluster, &flags);
    etcdctl(&secure, &authority.ca, None).run(&["put", "k", "v"]);
    Etcdctl::new(&plain).check(&["get", "k"], "k\nv\n");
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
fn each_streamed_response_of_the_gateway_is_one_chunk() {
    let mut cluster = with_schemes(1, "https", "http");
    let authority = Authority::new(cluster.path(), "ca");
    let own = authority.issue("server", 1);
    let mut flags = flag("cert-file", &own.cert);
    flags.extend(flag("key-file", &own.key));
    start(&mut cluster, &flags);

    let url = cluster.client_url(0);
    assert_one_chunk_per_response(|| secured(wire::connect(&url), &authority.ca, None));
}

#[test]
fn unix_sockets_support_tls() {
    let mut cluster = with_schemes(1, "https", "http");
    let authority = Authority::new(cluster.path(), "ca");
    let own = authority.issue("server", 1);
    let socket = cluster.path().join("client.sock");
    let secure = cluster.client_url(0);
    cluster.members[0].client_url = format!("{secure},unixs://{}", socket.display());
    let mut flags = flag("cert-file", &own.cert);
    flags.extend(flag("key-file", &own.key));
    start(&mut cluster, &flags);
    etcdctl(&secure, &authority.ca, None).run(&["put", "k", "v"]);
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
    let mut cluster = with_schemes(3, "http", "https");
    let (ours, theirs) = (
        Authority::new(cluster.path(), "ours"),
        Authority::new(cluster.path(), "theirs"),
    );
    for number in 0..2 {
        let own = ours.issue(&format!("peer{number}"), number as u64);
        cluster.start_member_by(number, kontiki_store().args(mutual("peer-", &ours, &own)));
    }
    let untrusted = theirs.issue("untrusted", 9);
    cluster.start_member_by(
        2,
        kontiki_store().args(mutual("peer-", &theirs, &untrusted)),
    );
    let own = ours.issue("own", 7);
    let members_of = |own: &Certificate| {
        let mut stream = secured(connect(&cluster.peer_url(0)), &ours.ca, Some(own));
        let sent = stream.write_all(b"GET /members HTTP/1.0\r\n\r\n");
        let mut answer = Vec::new();
        let _ = sent.and_then(|()| stream.read_to_end(&mut answer));
        text(&answer)
    };
    cluster.etcdctl(&[0]).await_ready();
    for trusted in 0..2 {
        cluster.etcdctl(&[trusted]).run(&["put", "k", "v"]);
    }
    cluster.etcdctl(&[2]).refused(
        &["--command-timeout=2s", "put", "k", "v"],
        "context deadline exceeded",
    );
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
                    cluster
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
    let mut cluster = with_schemes(2, "https", "https");
    let (own, other) = (
        self_signed(cluster.path(), "own"),
        self_signed(cluster.path(), "other"),
    );
    let mut flags = Vec::new();
    for prefix in ["", "peer-"] {
        flags.extend(flag(&format!("{prefix}cert-file"), &own.cert));
        flags.extend(flag(&format!("{prefix}key-file"), &own.key));
        flags.extend(flag(&format!("{prefix}trusted-ca-file"), &own.cert));
        flags.push(format!("--{prefix}client-cert-auth"));
    }
    start(&mut cluster, &flags);

    assert_eq!(
        etcdctl(&cluster.client_url(0), &own.cert, Some(&own)).run(&["put", "k", "v"]),
        "OK\n"
    );
    assert_handshake_fails(
        &cluster,
        &etcdctl(&cluster.client_url(0), &own.cert, Some(&other)),
        "UnknownIssuer",
    );
}

#[test]
fn auto_tls_generates_certificates() {
    let mut cluster = with_schemes(3, "https", "https");
    start(
        &mut cluster,
        &["--auto-tls".to_owned(), "--peer-auto-tls".to_owned()],
    );
    for number in 0..3 {
        cluster
            .etcdctl(&[number])
            .with("--insecure-skip-tls-verify")
            .with("--insecure-transport=false")
            .check(&["put", "k", "v"], "OK\n");
        assert!(
            cluster
                .path()
                .join(format!("m{number}/fixtures/client/cert.pem"))
                .is_file()
        );
    }
}

/// With client certificates and authentication enabled, the common name is the user.
#[test]
fn the_common_name_is_the_user() {
    let mut cluster = with_schemes(1, "https", "http");
    let authority = Authority::new(cluster.path(), "ca");
    let (server, root, alice) = (
        authority.issue("server", 1),
        authority.issue("root", 2),
        authority.issue("alice", 3),
    );
    start(&mut cluster, &mutual("", &authority, &server));
    let url = cluster.client_url(0);
    let as_root = |arguments: &[&str]| etcdctl(&url, &authority.ca, Some(&root)).run(arguments);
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
    let as_alice = etcdctl(&url, &authority.ca, Some(&alice));
    as_alice.check(&["put", "hers/k", "v"], "OK\n");
    as_alice.refused(&["put", "others/k", "v"], "etcdserver: permission denied");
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

    let file = cluster.path().join("snapshot.db");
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
            .args(user);
        command
    };
    assert!(refusal(&mut save(&alice, &[])).contains("etcdserver: permission denied"));
    assert!(text(&succeed(&mut save(&root, &[])).stdout).starts_with("Snapshot saved at "));
    assert!(
        text(&succeed(&mut save(&alice, &["--user", "root:pw"])).stdout)
            .starts_with("Snapshot saved at ")
    );

    let wrong = refusal(&mut save(&alice, &["--user", "root", "--password", "no"]));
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
