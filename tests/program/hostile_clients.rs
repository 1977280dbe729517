//! Denial-of-service attacks: the server rejects them, limits its memory use, and keeps serving
//! other clients.
//!
//! xtask: slow

mod api;
mod kinds;
mod store;
mod strangers;

use std::process::Command;
use std::time::{Duration, Instant};

use crate::support::KONTIKI;
use crate::support::memory::{peak_bytes, reset_peak};
use api::{Answer, Server};
use futures::StreamExt;
use futures::future::join_all;
use http::{Request, StatusCode};
use http_body_util::StreamBody;
use serde_json::{Value, json};
use tokio::net::TcpStream;

/// Longest response time for other clients during an attack, on a busy machine.
const PROMPT: Duration = Duration::from_secs(5);
/// Largest growth in a server's peak memory for one hostile request.
const GROWTH_BYTES: u64 = 400 << 20;

/// `kontiki` with a limited number of file descriptors.
fn limited(descriptors: u32) -> Command {
    let mut command = Command::new("sh");
    command.args([
        "-c",
        "ulimit -n \"$0\" && exec \"$@\"",
        &descriptors.to_string(),
        KONTIKI,
    ]);
    command
}

async fn idle_connections(address: &str, count: usize) -> Vec<TcpStream> {
    let mut open = Vec::new();
    for _ in 0..count {
        let connected = tokio::time::timeout(PROMPT, TcpStream::connect(address)).await;
        // A refused connection is fine, a hanging one is not.
        open.extend(
            connected
                .unwrap_or_else(|_| panic!("connection {} hangs", open.len()))
                .ok(),
        );
    }
    open
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn idle_connections_do_not_exhaust_an_api_servers_descriptors() {
    let server = Server::start(limited(900)).await;
    let before = server.admin();
    before.is_served_promptly("/readyz").await;
    let _idle = idle_connections(&server.address(), 1000).await;
    server.anonymous().is_served_promptly("/readyz").await;
    server.admin().is_served_promptly("/api/v1/pods").await;
    before.is_served_promptly("/api/v1/pods").await;

    // The store opens a new file of its log after 16 MB.
    for n in 0..20 {
        let map =
            json!({"metadata": {"name": format!("m{n}")}, "data": {"x": "x".repeat(1_000_000)}})
                .to_string();
        let answer = server
            .admin()
            .send("POST", "/api/v1/namespaces/default/configmaps", "", map)
            .await;
        assert_eq!(
            answer.code,
            StatusCode::CREATED,
            "{}",
            crate::support::text(&answer.body)
        );
    }
}

/// Small bodies that would expand or take long to process.
fn hostile_bodies() -> Vec<(&'static str, &'static str, Vec<u8>)> {
    let (json, yaml) = ("application/json", "application/yaml");
    let repeated = |text: &str, count: usize| vec![text; count].join(",");
    let mut tree = "a0: &a0 [x,x,x,x,x,x,x,x,x,x]\n".to_owned();
    for n in 1..9 {
        tree.push_str(&format!(
            "a{n}: &a{n} [{}]\n",
            repeated(&format!("*a{}", n - 1), 10)
        ));
    }
    let wide = format!(
        "data: {{a: &a [{}]}}\nb: [{}]\n",
        repeated("x", 100_000),
        repeated("*a", 100_000)
    );
    let long = format!(
        "data: {{a: &a \"{}\"}}\nb: [{}]\n",
        "x".repeat(1 << 20),
        repeated("*a", 100_000)
    );
    let below = |key: &str, value: &str| {
        format!(
            r#"{{"metadata": {{"name": "x", "managedFields": [{{"fieldsV1": {{"{key}": {value}}}}}]}}}}"#
        )
    };
    let twice = below(
        &"k".repeat(1 << 20),
        &format!("{{{}}}", repeated(r#""a":1"#, 200_000)),
    );
    let unknown: Vec<String> = (0..200_000).map(|n| format!("\"u{n}\":1")).collect();
    let deep = below(
        "k",
        &format!("{}{}", "[".repeat(100_000), "]".repeat(100_000)),
    );
    let wrong = format!(r#"{{"metadata": {{"name": "{}"}}}}"#, "X".repeat(2 << 20));
    vec![
        ("a tree of aliases", yaml, tree.into()),
        ("aliases of a long list", yaml, wide.into()),
        ("aliases of a long text", yaml, long.into()),
        ("duplicate keys below a long one", json, twice.into()),
        (
            "unknown fields",
            json,
            format!("{{{}}}", unknown.join(",")).into(),
        ),
        ("lists in lists", json, deep.into()),
        ("a name of two megabytes", json, wrong.into()),
        (
            "more values than an object has",
            json,
            below("k", &format!("[{}]", repeated("1", 1_000_000))).into(),
        ),
    ]
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn hostile_bodies_are_rejected_quickly_and_cheaply() {
    let server = Server::start(Command::new(KONTIKI)).await;
    let (admin, other) = (server.admin(), server.admin());
    let path = "/api/v1/namespaces/default/configmaps?fieldValidation=Strict";
    for (name, media_type, body) in hostile_bodies() {
        reset_peak(server.pid());
        let (before, since) = (peak_bytes(server.pid()), Instant::now());
        let hostile = admin.send("POST", path, media_type, body);
        let meanwhile = async {
            tokio::time::sleep(Duration::from_millis(50)).await;
            other.is_served_promptly("/api/v1/namespaces").await;
        };
        let attack = async { tokio::join!(hostile, meanwhile).0 };
        let answer = tokio::time::timeout(Duration::from_secs(60), attack).await;
        let answer = answer.unwrap_or_else(|_| panic!("{name}: no response within a minute"));
        let grown = peak_bytes(server.pid()).saturating_sub(before);
        println!(
            "{name}: {} after {:?}, {} MB more",
            answer.code,
            since.elapsed(),
            grown >> 20
        );
        assert!(answer.code.is_client_error(), "{name}: {}", answer.code);
        assert!(
            answer.body.len() < 256 << 10,
            "{name}: {} bytes say what is wrong",
            answer.body.len()
        );
        assert_eq!(answer.json()["kind"], "Status", "{name}");
        assert!(grown < GROWTH_BYTES, "{name}: {grown} bytes more");
    }
    kinds::refusals_name_the_field(&admin).await;
}

/// A pod with 900,000 empty containers, each of which would get a dozen defaults.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn defaulting_does_not_amplify_a_body() {
    let server = Server::start(Command::new(KONTIKI)).await;
    let containers = vec!["{}"; 900_000].join(",");
    let pod =
        format!(r#"{{"metadata": {{"name": "x"}}, "spec": {{"containers": [{containers}]}}}}"#);
    reset_peak(server.pid());
    let before = peak_bytes(server.pid());
    let answer = server
        .admin()
        .send("POST", "/api/v1/namespaces/default/pods", "", pod)
        .await;
    let grown = peak_bytes(server.pid()).saturating_sub(before);

    assert!(answer.code.is_client_error(), "{}", answer.code);
    assert!(grown < GROWTH_BYTES, "{grown} bytes more");
}

/// Patches with potentially quadratic cost.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn long_patches_are_processed_quickly() {
    let server = Server::start(Command::new(KONTIKI)).await;
    let admin = server.admin();
    let keys: Vec<String> = (0..60_000).map(|n| format!("k{n}")).collect();
    let data = |value: Value| {
        Value::Object(
            keys.iter()
                .map(|key| (key.clone(), value.clone()))
                .collect(),
        )
    };
    let map = json!({"metadata": {"name": "long"}, "data": data("".into())});
    let created = admin
        .send(
            "POST",
            "/api/v1/namespaces/default/configmaps",
            "",
            map.to_string(),
        )
        .await;
    assert_eq!(
        created.code,
        StatusCode::CREATED,
        "{}",
        crate::support::text(&created.body)
    );

    let finalizers: Vec<String> = (0..30_000).map(|n| format!("example.com/f{n}")).collect();
    let ports: Vec<Value> = (0..200_000).map(|_| json!(0)).collect();
    let mut inserts = vec![json!({"op": "add", "path": "/data/x", "value": ports})];
    inserts.resize(9000, json!({"op": "add", "path": "/data/x/0", "value": 0}));
    for (name, media_type, patch, expected) in [
        (
            "inserts",
            "json-patch",
            json!(inserts),
            StatusCode::PAYLOAD_TOO_LARGE,
        ),
        (
            "nulls",
            "strategic-merge-patch",
            json!({"data": data(Value::Null)}),
            StatusCode::OK,
        ),
        (
            "nulls again",
            "merge-patch",
            json!({"data": data(Value::Null)}),
            StatusCode::OK,
        ),
        (
            "a long list",
            "strategic-merge-patch",
            json!({"metadata": {"finalizers": finalizers}}),
            StatusCode::OK,
        ),
        (
            "and again",
            "strategic-merge-patch",
            json!({"metadata": {"finalizers": finalizers}}),
            StatusCode::OK,
        ),
    ] {
        let (since, path) = (Instant::now(), "/api/v1/namespaces/default/configmaps/long");
        let media_type = format!("application/{media_type}+json");
        let patched = admin.send("PATCH", path, &media_type, patch.to_string());
        let answer = tokio::time::timeout(Duration::from_secs(30), patched).await;
        let answer = answer.unwrap_or_else(|_| panic!("{name}: no response within 30 s"));
        println!("{name}: {} after {:?}", answer.code, since.elapsed());
        assert_eq!(
            answer.code,
            expected,
            "{name}: {}",
            crate::support::text(&answer.body)
        );
    }
}

/// Requests without an end exhaust the account's own share of concurrent requests only.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_flood_from_one_account_does_not_delay_others() {
    let server = Server::start(Command::new(KONTIKI)).await;
    let (flood, calm) = (server.account("flood").await, server.account("calm").await);
    let path = "/apis/authentication.k8s.io/v1/selfsubjectreviews";
    let flooder = server.unfinished_client();
    let request = || {
        let request = Request::post(format!("https://{}{path}", server.address()))
            .header("content-type", "application/json")
            .header(
                "authorization",
                format!("Bearer {}", flood.token.as_ref().unwrap()),
            );
        flooder.request(
            request
                .body(StreamBody::new(futures::stream::pending()))
                .unwrap(),
        )
    };
    let mut flood: futures::stream::FuturesUnordered<_> = (0..400).map(|_| request()).collect();
    for _ in 0..100 {
        let next = tokio::time::timeout(6 * PROMPT, flood.next()).await;
        let answer = next
            .expect("part of the flood is rejected")
            .unwrap()
            .unwrap();
        let answer = Answer::read(answer).await;
        assert_eq!(
            answer.code,
            StatusCode::TOO_MANY_REQUESTS,
            "{}",
            crate::support::text(&answer.body)
        );
        assert_eq!(answer.json()["reason"], "TooManyRequests");
        assert!(answer.retry_after.unwrap().parse::<u32>().unwrap() > 0);
    }
    let others = (0..20).map(|_| async {
        let asked = calm.send("POST", path, "application/json", "{}");
        let answer = tokio::time::timeout(PROMPT, asked)
            .await
            .expect("others are served");
        assert_eq!(
            answer.code,
            StatusCode::CREATED,
            "{}",
            crate::support::text(&answer.body)
        );
    });
    join_all(others).await;
    server.anonymous().is_served_promptly("/readyz").await;
    server.admin().is_served_promptly("/api/v1/pods").await;
}

/// Unauthenticated clients share a small number of concurrent requests, and machines join without
/// credentials.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_flood_of_anonymous_requests_does_not_block_joining() {
    let server = Server::start(Command::new(KONTIKI)).await;
    let (path, clients) = ("/kontiki/v1/join", server.unfinished_client());
    let unfinished = || {
        let request = Request::post(format!("https://{}{path}", server.address()));
        clients.request(
            request
                .body(StreamBody::new(futures::stream::pending()))
                .unwrap(),
        )
    };
    let flood = join_all((0..20).map(|_| unfinished()));
    let joiner = server.anonymous();

    // Repeat for a second, to overlap with the flood.
    let joins = async {
        let since = Instant::now();
        while since.elapsed() < Duration::from_secs(1) {
            let asked = joiner.send("POST", path, "application/json", "{}");
            let answer = tokio::time::timeout(PROMPT, asked)
                .await
                .expect("a joining machine gets a response");
            assert_eq!(
                answer.code,
                StatusCode::BAD_REQUEST,
                "{}",
                crate::support::text(&answer.body)
            );
        }
    };
    tokio::select! {
        _ = flood => panic!("unfinished requests got responses"),
        () = joins => {}
    }
}
