//! Lists that are larger than the window of changes from which watches start.

use std::io::Read as _;

use flate2::read::GzDecoder;
use http::header::{ACCEPT, ACCEPT_ENCODING, CONTENT_ENCODING, CONTENT_LENGTH};
use http::{Request, Version};
use http_body_util::BodyExt as _;
use kontiki_control::limits::WATCH_WINDOW_BYTES_MAX;
use kube::Client;
use kube::client::Body;
use serde_json::{Value, json};

use crate::support::world::{World, call, create, exchange};

const MAPS: &str = "/api/v1/namespaces/default/configmaps";
const MAP_SIZE: usize = 1_000_000;
/// A change counts twice, with the object before and after it.
const CHANGES: usize = WATCH_WINDOW_BYTES_MAX / (2 * MAP_SIZE) + 1;
const COUNT: usize = 2 * CHANGES + 1;

async fn fill(admin: &Client) {
    for number in 0..COUNT {
        let metadata = json!({"name": format!("m{number:02}")});
        let map = json!({"metadata": metadata, "data": {"text": "x".repeat(MAP_SIZE)}});
        create(admin, MAPS, map).await;
    }
}

/// Makes more changes than the window has room for.
async fn overflow_window(admin: &Client, round: &str) {
    for number in 0..CHANGES {
        let patch = json!({"metadata": {"labels": {"round": round}}});
        let path = format!("{MAPS}/m{number:02}");
        assert_eq!(call(admin, "PATCH", &path, patch).await.0, 200);
    }

    // A consistent read waits until the cache has the changes.
    let path = format!("{MAPS}?labelSelector=nothing");
    assert_eq!(call(admin, "GET", &path, Value::Null).await.0, 200);
}

async fn open(admin: &Client, query: &str) -> Body {
    let request = Request::get(format!("{MAPS}?{query}")).body(Body::empty());
    admin.send(request.unwrap()).await.unwrap().into_body()
}

/// Returns the type of the watch's first event that is no `ADDED`.
async fn first_change(mut watch: Body) -> String {
    let mut unread = Vec::new();
    loop {
        let data = watch.frame().await.unwrap().unwrap().into_data().unwrap();
        for part in data.split_inclusive(|byte| *byte == b'\n') {
            unread.extend_from_slice(part);
            if !part.ends_with(b"\n") {
                continue;
            }

            let event: Value = serde_json::from_slice(&std::mem::take(&mut unread)).unwrap();
            if event["type"] != "ADDED" {
                return event["type"].as_str().unwrap().to_owned();
            }
        }
    }
}

/// Reads a list to its end, and returns the first change of a watch that follows the list.
async fn watch_after(admin: &Client, list: Body) -> String {
    let list: Value = serde_json::from_slice(&list.collect_bytes().await.unwrap()).unwrap();
    let version = list["metadata"]["resourceVersion"].as_str().unwrap();
    first_change(open(admin, &format!("watch=1&resourceVersion={version}")).await).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_watch_can_follow_a_large_list_that_many_changes_have_overtaken() {
    let world = World::single().await;
    let admin = &world.admin(0).await;
    fill(admin).await;

    let small = open(admin, "fieldSelector=metadata.name=m00").await;
    overflow_window(admin, "small").await;
    assert_eq!(watch_after(admin, small).await, "ERROR");

    for (round, query) in [("whole", ""), ("paged", "limit=1")] {
        let list = open(admin, query).await;
        overflow_window(admin, round).await;
        assert_eq!(watch_after(admin, list).await, "MODIFIED", "{round}");
    }

    let initial_events = open(admin, "watch=1").await;
    overflow_window(admin, "events").await;
    assert_eq!(first_change(initial_events).await, "MODIFIED");
    world.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_list_that_the_store_stops_serving_does_not_look_complete() {
    let world = World::single().await;
    let admin = &world.admin(0).await;
    fill(admin).await;
    let (_, nothing) = call(
        admin,
        "GET",
        &format!("{MAPS}?labelSelector=a"),
        Value::Null,
    )
    .await;
    let version = nothing["metadata"]["resourceVersion"].as_str().unwrap();
    // The answer to a deletion of all would be a list, and hold the window.
    for number in 0..COUNT {
        let path = format!("{MAPS}/m{number:02}");
        assert_eq!(call(admin, "DELETE", &path, Value::Null).await.0, 200);
    }
    assert_eq!(
        call(admin, "GET", MAPS, Value::Null).await.1["items"],
        json!([])
    );

    // Unlike a part of JSON, a part of YAML is valid.
    let path = format!("{MAPS}?resourceVersion={version}&resourceVersionMatch=Exact");
    let request = Request::get(&path).header(ACCEPT, "application/yaml");
    let response = admin
        .send(request.body(Body::empty()).unwrap())
        .await
        .unwrap();
    assert_eq!(response.status(), 200);

    world.compact().await;
    assert!(response.into_body().collect_bytes().await.is_err());
    assert_eq!(call(admin, "GET", &path, Value::Null).await.0, 410);
    world.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_timeout_of_a_watch_ends_its_initial_events_without_a_bookmark() {
    let world = World::single().await;
    let admin = &world.admin(0).await;
    fill(admin).await;

    let query = "watch=1&allowWatchBookmarks=true&timeoutSeconds=1";
    let unread = open(admin, query).await;
    let later = open(admin, "watch=1&labelSelector=nothing&timeoutSeconds=2").await;
    later.collect_bytes().await.unwrap();

    let events = unread.collect_bytes().await.unwrap();
    let events = serde_json::Deserializer::from_slice(&events).into_iter::<Value>();
    let types: Vec<Value> = events.map(|event| event.unwrap()["type"].take()).collect();
    assert!(types.len() < COUNT, "{types:?}");
    assert!(types.iter().all(|found| found == "ADDED"), "{types:?}");
    world.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_large_list_is_streamed_also_with_gzip() {
    let world = World::single().await;
    let admin = &world.admin(0).await;
    fill(admin).await;
    let get = async |header, value| {
        let request = Request::get(MAPS).header(header, value);
        exchange(admin, request, &Value::Null).await
    };

    let plain = get(ACCEPT, "application/json").await;
    assert_eq!(plain.headers().get("content-length"), None);
    let list: Value = serde_json::from_slice(plain.body()).unwrap();
    assert_eq!(list["items"].as_array().unwrap().len(), COUNT);

    let compressed = get(ACCEPT_ENCODING, "gzip").await;
    assert_eq!(compressed.headers()[CONTENT_ENCODING], "gzip");
    let mut text = Vec::new();
    let mut decoder = GzDecoder::new(compressed.body().as_slice());
    decoder.read_to_end(&mut text).unwrap();
    let again: Value = serde_json::from_slice(&text).unwrap();
    assert!(again["items"] == list["items"]);
    world.stop().await;
}

#[tokio::test]
async fn a_list_in_yaml_has_a_length_where_nothing_else_shows_its_end() {
    let world = World::single().await;
    let admin = world.admin(0).await;
    let map = json!({"metadata": {"name": "large"}, "data": {"text": "x".repeat(MAP_SIZE)}});
    create(&admin, MAPS, map).await;

    for (version, has_length) in [(Version::HTTP_10, true), (Version::HTTP_11, false)] {
        let request = Request::get(MAPS).header(ACCEPT, "application/yaml");
        let request = request.version(version).body(Body::empty()).unwrap();
        let (head, body) = admin.send(request).await.unwrap().into_parts();

        let size = body.collect_bytes().await.unwrap().len();
        let expected = has_length.then(|| size.into());
        assert!(size > MAP_SIZE);
        assert_eq!(head.headers.get(CONTENT_LENGTH), expected.as_ref());
    }
    world.stop().await;
}
