//! The routes of the history, and the requests that wait for its next change.

mod gaps;
mod reach;

use kube::Client;
use serde_json::{Value, json};

use crate::support::world::{World, call, create};

async fn ok(client: &Client, method: &str, path: &str, body: Value) -> Value {
    let (code, answer) = call(client, method, path, body).await;
    assert_eq!(code, 200, "{method} {path}: {answer}");
    answer
}

async fn changes(client: &Client, query: &str) -> Vec<Value> {
    let path = format!("/kontiki/v1/history?{query}");
    let answer = ok(client, "GET", &path, Value::Null).await;
    answer["changes"].as_array().unwrap().clone()
}

async fn opened_watches(world: &World) -> u32 {
    let page = world.store_metrics().await;
    let line = page
        .lines()
        .find(|line| line.starts_with("grpc_server_started_total{grpc_method=\"Watch\""));
    line.unwrap().rsplit(' ').next().unwrap().parse().unwrap()
}

#[tokio::test]
async fn waiting_requests_share_a_watch_and_wake_at_a_change() {
    let world = World::single().await;
    let admin = world.admin(0).await;
    let next = async |after: i64| {
        let (code, answer) = call(
            &admin,
            "GET",
            &format!("/kontiki/v1/history/next?after={after}"),
            Value::Null,
        )
        .await;
        assert_eq!(code, 200, "{answer}");
    };
    let before = opened_watches(&world).await;
    futures::future::join_all((0..100).map(|_| next(1))).await;
    // Watch caches open on first use, and count too.
    assert!(opened_watches(&world).await < before + 50);

    let change = async {
        let revision = world.storage().revision().await.unwrap();
        let write = create(
            &admin,
            "/api/v1/namespaces/default/configmaps",
            json!({"metadata": {"name": "new"}}),
        );
        tokio::join!(next(revision), write)
    };
    tokio::select! {
        biased;
        () = next(i64::MAX) => panic!("a request that began earlier and has no change to wait for was answered first"),
        _ = change => {}
    }
    world.stop().await;
}
