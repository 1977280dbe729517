use http_body_util::BodyExt as _;
use kontiki_eventually::wait_until;
use kontiki_kinds::verbs::table::{self, Include};
use kontiki_schema::{Gvk, yaml};
use serde_json::Value;

use super::*;
use crate::apiserver::watch_cache::WatchCache;
use crate::object::without_type;

const MIB: usize = 1 << 20;

fn map(name: usize, text: &str) -> Value {
    json!({
        "kind": "ConfigMap",
        "apiVersion": "v1",
        "metadata": {"namespace": "a", "name": format!("m{name:02}")},
        "data": {"text": text},
    })
}

async fn encoder(cache: &WatchCache, format: Format, encoding: Encoding) -> Encoder {
    let metadata = json!({"resourceVersion": "7"});
    let encoder = Encoder::new(cache.kind(), format, encoding, metadata, cache.all().into());
    encoder.await.unwrap()
}

/// `None` for a list that is never streamed in this encoding.
fn encoded_at_once(list: &Value, encoding: Encoding, count: usize) -> Option<Vec<u8>> {
    match encoding {
        Encoding::Json => Some(format!("{list}\n").into()),
        Encoding::Yaml => (count > 0).then(|| yaml::to_string(list).into()),
        Encoding::Protobuf => {
            let gvk = Gvk::from_api_version(list["apiVersion"].as_str()?, list["kind"].as_str()?);
            kontiki_schema::protobuf::encode(list, &gvk)
        }
    }
}

#[tokio::test]
async fn chunks_of_any_size_add_up_to_the_list() {
    // In YAML, the end of a text of several lines depends on what follows it.
    let texts = ["x", "a\nb", "a\n\n\n", "  a\n b\n", ""];

    for count in [0, 1, 5] {
        let cache = WatchCache::detached("", "configmaps");
        let maps: Vec<Value> = (0..count).map(|name| map(name, texts[name])).collect();
        maps.iter().for_each(|map| cache.store(map));

        let metadata = json!({"resourceVersion": "7"});
        let items: Vec<Value> = maps.iter().cloned().map(without_type).collect();
        let plain = json!({"kind": "ConfigMapList", "apiVersion": "v1", "metadata": metadata, "items": items});
        let partial = |version| table::partial_list(metadata.clone(), &maps, version);
        let lists = [
            (Format::Json, plain),
            (Format::Partial("v1"), partial("v1")),
            (Format::Partial("v1beta1"), partial("v1beta1")),
            (
                Format::Table("v1", Include::Object),
                table::table(cache.kind(), "v1", metadata, &maps, Include::Object, ""),
            ),
        ];

        for (format, list) in lists {
            for encoding in [Encoding::Json, Encoding::Yaml, Encoding::Protobuf] {
                let Some(expected) = encoded_at_once(&list, encoding, count) else {
                    continue;
                };

                for (size, chunk_count) in [(1, count + 1), (usize::MAX, 1)] {
                    let mut encoder = encoder(&cache, format, encoding).await;
                    assert_eq!(encoder.measure().await, Ok(expected.len()));
                    let mut chunks = Vec::new();
                    while let Some(chunk) = encoder.next_chunk(size).await.unwrap() {
                        chunks.push(chunk);
                    }

                    assert_eq!(chunks.len(), chunk_count);
                    assert_eq!(Bytes::from(chunks.concat()), Bytes::from(expected.clone()));
                }
            }
        }
    }
}

#[tokio::test]
async fn an_overdue_list_frees_its_objects_once_the_window_has_moved_on() {
    let cache = WatchCache::detached("", "configmaps");
    let count = limits::WATCH_WINDOW_BYTES_MAX / MIB + 1;
    let rewrite = || (0..count).for_each(|name| cache.store(&map(name, &"x".repeat(MIB))));
    rewrite();
    let last = Arc::downgrade(cache.all().last().unwrap());
    let hold = cache.hold(cache.revision(), &cache.all(), 0);
    let encoder = encoder(&cache, Format::Json, Encoding::Json).await;
    let mut body = streamed(encoder, Some(hold), Duration::ZERO);

    assert!(body.frame().await.unwrap().is_ok());
    rewrite();
    rewrite();

    wait_until("the list is dropped", || last.strong_count() == 0).await;
    let error = body.frame().await.unwrap().unwrap_err();
    assert_eq!(error.to_string(), overdue().to_string());
}
