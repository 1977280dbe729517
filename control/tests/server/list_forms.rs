//! Every form of a list shows the same objects, whether they come from the cache or the store.

use std::io::Read as _;

use flate2::read::GzDecoder;
use futures::{AsyncBufReadExt as _, StreamExt as _};
use http::Request;
use http::header::{ACCEPT, ACCEPT_ENCODING, CONTENT_LENGTH, CONTENT_TYPE};
use kontiki_control::limits::WATCH_WINDOW_BYTES_MAX;
use kontiki_schema::{Gvk, protobuf, yaml};
use kube::Client;
use serde_json::{Value, json};
use tokio::time::timeout;

use crate::support::world::{TIMEOUT, World, call, create, exchange};

const MAPS: &str = "/api/v1/namespaces/default/configmaps";
const COUNT: usize = 30;
/// Together, they are more than a list keeps of what it reads from the store.
const MAP_SIZE: usize = 50_000;

const JSON: &str = "application/json";
const YAML: &str = "application/yaml";
const PROTOBUF: &str = "application/vnd.kubernetes.protobuf";
const TABLE: &str = ";as=Table;g=meta.k8s.io;v=v1";
const PARTIAL: &str = ";as=PartialObjectMetadataList;g=meta.k8s.io;v=v1";

/// Objects as their creations have returned them, and a version at which they were all there is.
struct Past {
    maps: Vec<Value>,
    version: String,
}

impl Past {
    async fn create(admin: &Client) -> Self {
        let mut maps = Vec::new();
        for number in 0..COUNT {
            let labels = json!({"third": (number % 3).to_string()});
            let metadata = json!({"name": format!("m{number:02}"), "labels": labels});
            let map = json!({"metadata": metadata, "data": {"text": "x".repeat(MAP_SIZE)}});
            let mut map = create(admin, MAPS, map).await;
            let fields = map.as_object_mut().unwrap();
            fields.retain(|name, _| name != "kind" && name != "apiVersion");
            maps.push(map);
        }

        let list = get(admin, "limit=1").await;
        let version = list["metadata"]["resourceVersion"].as_str().unwrap().into();
        Self { maps, version }
    }

    fn exact(&self) -> String {
        format!(
            "resourceVersion={}&resourceVersionMatch=Exact",
            self.version
        )
    }

    async fn check(&self, admin: &Client) {
        self.check_pages(admin).await;
        self.check_selectors(admin).await;
        self.check_formats(admin).await;
    }

    async fn check_pages(&self, admin: &Client) {
        for limit in [7, 15, COUNT] {
            let pages = pages(admin, &self.exact(), &format!("limit={limit}")).await;
            assert_eq!(pages.len(), COUNT.div_ceil(limit));

            let mut rest = COUNT;
            for (page, maps) in pages.iter().zip(self.maps.chunks(limit)) {
                rest -= maps.len();
                assert!(page["items"] == json!(maps), "{limit}, {rest}");
                assert_eq!(page["metadata"]["resourceVersion"], self.version);
                let remaining = json!((rest > 0).then_some(rest));
                assert_eq!(page["metadata"]["remainingItemCount"], remaining);
            }
        }
    }

    async fn check_selectors(&self, admin: &Client) {
        let is_selected = |map: &&Value| map["metadata"]["labels"]["third"] != "1";
        let most: Vec<&Value> = self.maps.iter().filter(is_selected).collect();

        for (query, expected) in [
            ("labelSelector=third!=1", most.clone()),
            ("labelSelector=third!=1&limit=17", most),
            ("labelSelector=nothing&limit=1", Vec::new()),
            (
                "fieldSelector=metadata.name=m05&limit=1",
                vec![&self.maps[5]],
            ),
        ] {
            let pages = pages(admin, &self.exact(), query).await;
            let items = pages
                .iter()
                .flat_map(|page| page["items"].as_array().unwrap());
            assert!(items.eq(expected), "{query}");
            assert_eq!(pages[0]["metadata"]["remainingItemCount"], Value::Null);
        }
    }

    async fn check_formats(&self, admin: &Client) {
        let query = self.exact();
        let parsed = async |accept: &str| -> Value {
            serde_json::from_slice(&streamed(admin, &query, accept).await).unwrap()
        };

        let plain = parsed(JSON).await;
        assert!(plain["items"] == json!(self.maps));
        assert!(streamed(admin, &query, YAML).await == yaml::to_string(&plain).as_bytes());
        assert!(streamed(admin, &query, PROTOBUF).await == in_protobuf(&plain));

        let metadata = || self.maps.iter().map(|map| &map["metadata"]);
        let partial = parsed(&format!("{JSON}{PARTIAL}")).await;
        let items = partial["items"].as_array().unwrap().iter();
        assert!(items.map(|item| &item["metadata"]).eq(metadata()));
        let encoded = streamed(admin, &query, &format!("{PROTOBUF}{PARTIAL}")).await;
        assert!(encoded == in_protobuf(&partial));

        let table = parsed(&format!("{JSON}{TABLE}")).await;
        let rows = table["rows"].as_array().unwrap().iter();
        assert!(rows.map(|row| &row["object"]["metadata"]).eq(metadata()));
    }
}

async fn get(admin: &Client, query: &str) -> Value {
    let (code, list) = call(admin, "GET", &format!("{MAPS}?{query}"), Value::Null).await;
    assert_eq!(code, 200, "{query}: {list}");
    list
}

/// `start` is for the first page only.
async fn pages(admin: &Client, start: &str, query: &str) -> Vec<Value> {
    let mut pages = vec![get(admin, &format!("{query}&{start}")).await];
    while let Some(token) = pages.last().unwrap()["metadata"]["continue"].as_str() {
        let next = format!("{query}&continue={token}");
        pages.push(get(admin, &next).await);
    }
    pages
}

/// The body of a response that must be streamed, with gzip.
async fn streamed(admin: &Client, query: &str, accept: &str) -> Vec<u8> {
    let request = Request::get(format!("{MAPS}?{query}"))
        .header(ACCEPT, accept)
        .header(ACCEPT_ENCODING, "gzip");
    let response = exchange(admin, request, &Value::Null).await;
    let headers = response.headers();
    assert_eq!(headers[CONTENT_TYPE], accept.split(';').next().unwrap());
    assert_eq!(headers.get(CONTENT_LENGTH), None, "{accept}");

    let mut body = Vec::new();
    let mut decoder = GzDecoder::new(response.body().as_slice());
    decoder.read_to_end(&mut body).unwrap();
    body
}

fn in_protobuf(list: &Value) -> Vec<u8> {
    let text = |field: &str| list[field].as_str().unwrap();
    protobuf::encode(
        list,
        &Gvk::from_api_version(text("apiVersion"), text("kind")),
    )
    .unwrap()
}

/// The names in the events of a watch, until it has shown `count`.
async fn watched_names(admin: &Client, query: &str, count: usize) -> Vec<String> {
    let request = Request::get(format!("{MAPS}?watch=1&{query}")).body(Vec::new());
    let events = admin.request_stream(request.unwrap()).await.unwrap();
    let name = |line: std::io::Result<String>| {
        let event: Value = serde_json::from_str(&line.unwrap()).unwrap();
        event["object"]["metadata"]["name"].as_str().unwrap().into()
    };
    events.lines().take(count).map(name).collect().await
}

/// Deletes some objects, keeps some, changes most, and creates others among them.
async fn change(admin: &Client) {
    for number in 0..COUNT {
        let path = format!("{MAPS}/m{number:02}");
        let (method, body) = match number % 10 {
            0 => continue,
            5 => ("DELETE", Value::Null),
            _ => ("PATCH", json!({"metadata": {"labels": {"third": "1"}}})),
        };
        assert_eq!(call(admin, method, &path, body).await.0, 200);
    }
    create(admin, MAPS, json!({"metadata": {"name": "m10-new"}})).await;
}

async fn overflow_window(admin: &Client) {
    const SIZE: usize = 1_000_000;
    let maps = "/api/v1/namespaces/kube-public/configmaps";
    let map = json!({"metadata": {"name": "large"}, "data": {"text": "x".repeat(SIZE)}});
    create(admin, maps, map).await;

    // A change counts twice, with the object before and after it.
    for round in 0..=WATCH_WINDOW_BYTES_MAX / (2 * SIZE) {
        let patch = json!({"data": {"round": round.to_string()}});
        let patched = call(admin, "PATCH", &format!("{maps}/large"), patch).await;
        assert_eq!(patched.0, 200);
    }
}

/// What the store has sent, once the cache has received all changes.
async fn bytes_from_store(world: &World, admin: &Client) -> f64 {
    get(admin, "limit=1").await;
    let metrics = world.store_metrics().await;
    let name = "etcd_network_client_grpc_sent_bytes_total ";
    let value = metrics.lines().find_map(|line| line.strip_prefix(name));
    value.unwrap().parse().unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn all_forms_of_a_past_list_agree_from_the_cache_and_from_the_store() {
    let world = World::single().await;
    let admin = &world.admin(0).await;
    let past = Past::create(admin).await;
    let lists_read = async || {
        let before = bytes_from_store(&world, admin).await;
        past.check(admin).await;
        (bytes_from_store(&world, admin).await - before) / (COUNT * MAP_SIZE) as f64
    };

    change(admin).await;
    assert!(lists_read().await < 1.0, "the cache serves them");

    overflow_window(admin).await;
    assert!(lists_read().await > 1.0, "the store serves them");

    // A deletion of a collection names what it has listed.
    let path = format!("{MAPS}?{}", past.exact());
    let (code, deleted) = call(admin, "DELETE", &path, Value::Null).await;
    assert!(code == 200 && deleted["items"] == json!(past.maps));
    let left = get(admin, "").await;
    assert_eq!(left["items"].as_array().unwrap().len(), 1);
    world.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_watch_loses_no_event_between_its_chunks() {
    let world = World::single().await;
    let admin = &world.admin(0).await;
    let before = get(admin, "").await["metadata"]["resourceVersion"].take();
    Past::create(admin).await;

    let names: Vec<String> = (0..COUNT).map(|number| format!("m{number:02}")).collect();
    let changes = format!("resourceVersion={}", before.as_str().unwrap());
    for query in ["", &changes] {
        let watched = timeout(TIMEOUT, watched_names(admin, query, COUNT)).await;
        assert_eq!(watched.unwrap(), names, "{query}");
    }
    world.stop().await;
}
