//! Identity providers, proxies and large objects, as Kubernetes' users bring them.
//!
//! xtask: slow, guard

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::{TcpListener, TcpStream};
use std::process::Command;
use std::sync::Arc;

use aws_lc_rs::rand::SystemRandom;
use aws_lc_rs::signature::{ECDSA_P521_SHA512_FIXED_SIGNING, EcdsaKeyPair, KeyPair as _};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde_json::{Value, json};

use crate::support::dev::Dev;
use crate::support::{KONTIKI, Kubectl, text};

/// Only the proxy knows this host.
const HOST: &str = "id.invalid";

fn head(stream: impl std::io::Read) -> String {
    let lines = BufReader::new(stream).lines().map_while(Result::ok);
    Vec::from_iter(lines.take_while(|line| !line.is_empty())).join("\n")
}

/// An HTTP proxy that ends its tunnels in a provider with this key. Returns its URL, and the
/// provider's certificate.
fn provider_behind_proxy(key: &EcdsaKeyPair) -> (String, String) {
    let made = rcgen::generate_simple_self_signed([HOST.to_owned()]).unwrap();
    let private = made.signing_key.serialize_der().try_into().unwrap();
    let tls = rustls::ServerConfig::builder_with_provider(kontiki_tls::provider())
        .with_safe_default_protocol_versions()
        .expect("the provider has these versions")
        .with_no_client_auth();
    let tls = Arc::new(
        tls.with_single_cert(vec![made.cert.der().clone()], private)
            .unwrap(),
    );

    let (x, y) = key.public_key().as_ref()[1..].split_at(66);
    let [x, y] = [x, y].map(|coordinate| URL_SAFE_NO_PAD.encode(coordinate));
    let keys = json!({"keys": [{"kty": "EC", "crv": "P-521", "x": x, "y": y}]});
    let discovery =
        json!({"issuer": format!("https://{HOST}"), "jwks_uri": format!("https://{HOST}/keys")});

    let answer = move |mut stream: TcpStream| {
        assert!(head(&stream).starts_with(&format!("CONNECT {HOST}:443 ")));
        stream.write_all(b"HTTP/1.1 200 OK\r\n\r\n").unwrap();

        let connection = rustls::ServerConnection::new(tls.clone()).unwrap();
        let mut stream = rustls::StreamOwned::new(connection, stream);
        let request = head(&mut stream);
        let (status, body) = match request.split(' ').nth(1).unwrap() {
            _ if !request.contains("user-agent: ") => ("403 Forbidden", String::new()),
            "/keys" => ("302 Found\r\nLocation: moved/keys", String::new()),
            "/moved/keys" => ("200 OK", keys.to_string()),
            _ => ("200 OK", discovery.to_string()),
        };
        let size = body.len();
        write!(
            stream,
            "HTTP/1.1 {status}\r\nConnection: close\r\nContent-Length: {size}\r\n\r\n{body}"
        )
        .unwrap();
        stream.flush().unwrap();
    };

    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    std::thread::spawn(move || listener.incoming().flatten().for_each(answer));
    (url, made.cert.pem())
}

fn token(key: &EcdsaKeyPair, claims: &Value) -> String {
    let parts =
        [&json!({"alg": "ES512"}), claims].map(|part| URL_SAFE_NO_PAD.encode(part.to_string()));
    let signature = key.sign(&SystemRandom::new(), parts.join(".").as_bytes());
    format!(
        "{}.{}",
        parts.join("."),
        URL_SAFE_NO_PAD.encode(signature.unwrap())
    )
}

#[test]
fn a_provider_behind_a_proxy_logs_users_in_and_anonymous_paths_are_limited() {
    let key = EcdsaKeyPair::generate(&ECDSA_P521_SHA512_FIXED_SIGNING).unwrap();
    let (proxy, certificate) = provider_behind_proxy(&key);
    let issuer = format!("https://{HOST}");
    let configuration = json!({
        "apiVersion": "apiserver.config.k8s.io/v1", "kind": "AuthenticationConfiguration",
        "anonymous": {"enabled": true, "conditions": [{"path": "/livez"}]},
        "jwt": [{
            "issuer": {"url": issuer, "certificateAuthority": certificate, "audiences": ["a"]},
            "claimMappings": {
                "username": {"expression": "'sso:' + claims.sub"}, "uid": {"claim": "sub"},
                "groups": {"claim": "groups", "prefix": ""},
                "extra": [{"key": "example.org/site", "valueExpression": "claims.iss"}],
            },
        }],
    });
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, configuration.to_string()).unwrap();
    let mut command = Command::new(KONTIKI);
    command
        .env("HTTPS_PROXY", proxy)
        .env_remove("NO_PROXY")
        .env_remove("no_proxy");
    let flags = ["--authentication-config", file.path().to_str().unwrap()];
    let mut dev = Dev::start_by(command, 1, 0, &flags);

    let server = [
        "config",
        "view",
        "-o=jsonpath={.clusters[0].cluster.server}",
    ];
    let server = dev.kubectl().run(&server);
    let ask = |token: &str, arguments: &[&str]| {
        let output = Kubectl::new("/dev/null", &dev.dir)
            .with("--insecure-skip-tls-verify")
            .with(format!("--server={server}"))
            .with(token)
            .output(arguments);
        text(&output.stdout) + &text(&output.stderr)
    };

    // Over HTTP/2, the token is larger than hyper's limit on headers.
    let groups = Vec::from_iter((0..500).map(|index| format!("{index:036}")));
    let claims =
        json!({"iss": issuer, "aud": "a", "exp": 1_u64 << 40, "sub": "7", "groups": groups});
    let fields = "-o=jsonpath={.status.userInfo['username', 'uid', 'extra']}";
    assert_eq!(
        ask(
            &format!("--token={}", token(&key, &claims)),
            &["auth", "whoami", fields]
        ),
        format!(r#"sso:7 7 {{"example.org/site":["{issuer}"]}}"#)
    );

    // The server ignores Basic authentication. Without any, kubectl would prompt for it.
    let anonymous = |path| ask("--username=a", &["--password=b", "get", "--raw", path]);
    assert_eq!(anonymous("/livez"), "ok");
    assert!(anonymous("/version").contains("logged in"));
    dev.stop();
}

#[test]
fn a_config_map_full_of_escapes_is_stored_and_a_scale_takes_its_parents_kind() {
    let mut dev = Dev::start(3, 0);
    let kubectl = dev.kubectl();

    // kubectl sends protobuf. The JSON has six bytes for each.
    let content = "\x1b".repeat(1_000_000);
    let file = dev.dir.path().join("colours");
    std::fs::write(&file, &content).unwrap();
    kubectl.run(&[
        "create",
        "configmap",
        "a",
        "--from-file",
        file.to_str().unwrap(),
    ]);
    assert!(kubectl.field("configmap/a", ".data.colours") == content);

    kubectl.run(&[
        "create",
        "deployment",
        "web",
        "--image=busybox",
        "--replicas=0",
    ]);
    let patch = r#"{"apiVersion": "apps/v1", "kind": "Deployment", "spec": {"replicas": 2}}"#;
    kubectl.run(&[
        "patch",
        "deployment/web",
        "--subresource=scale",
        "-p",
        patch,
    ]);
    assert_eq!(kubectl.field("deployment/web", ".spec.replicas"), "2");
    dev.stop();
}
