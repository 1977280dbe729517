use http_body_util::BodyExt as _;
use kontiki_eventually::wait_until;
use kontiki_kinds::verbs::table::Include;

use super::*;
use crate::apiserver::watch_cache::WatchCache;

const MIB: usize = 1 << 20;

fn map(name: usize, size: usize) -> Value {
    json!({
        "kind": "ConfigMap",
        "apiVersion": "v1",
        "metadata": {"namespace": "a", "name": format!("m{name:02}")},
        "data": {"text": "x".repeat(size)},
    })
}

fn encoder(cache: &WatchCache, format: Format) -> Encoder {
    let metadata = json!({"resourceVersion": "7"});
    Encoder::new(cache.kind().clone(), format, metadata, cache.all())
}

#[tokio::test]
async fn chunks_of_any_size_add_up_to_the_list() {
    for count in [0, 1, 5] {
        let cache = WatchCache::detached("", "configmaps");
        let maps: Vec<Value> = (0..count).map(|name| map(name, 100)).collect();
        maps.iter().for_each(|map| cache.store(map));

        let metadata = json!({"resourceVersion": "7"});
        let items: Vec<Value> = maps.iter().cloned().map(without_type).collect();
        let plain = json!({"kind": "ConfigMapList", "apiVersion": "v1", "metadata": metadata, "items": items});
        let partial = table::partial_list(metadata.clone(), &maps, "v1");
        let rows = table::table(cache.kind(), "v1", metadata, &maps, Include::Object, "");

        for (format, expected) in [
            (Format::Json, plain),
            (Format::Partial("v1"), partial),
            (Format::Table("v1", Include::Object), rows),
        ] {
            for (size, chunk_count) in [(1, count + 1), (usize::MAX, 1)] {
                let mut encoder = encoder(&cache, format);
                let chunks: Vec<Bytes> = std::iter::from_fn(|| encoder.next_chunk(size)).collect();

                assert_eq!(chunks.len(), chunk_count);
                let joined = String::from_utf8(chunks.concat()).unwrap();
                assert_eq!(joined, format!("{expected}\n"));
            }
        }
    }
}

#[tokio::test]
async fn an_overdue_list_frees_its_objects_once_the_window_has_moved_on() {
    let cache = WatchCache::detached("", "configmaps");
    let count = limits::WATCH_WINDOW_BYTES_MAX / MIB + 1;
    let rewrite = || (0..count).for_each(|name| cache.store(&map(name, MIB)));
    rewrite();
    let last = Arc::downgrade(cache.all().last().unwrap());
    let hold = cache.hold(cache.revision(), &cache.all(), 0).unwrap();
    let mut body = streamed(encoder(&cache, Format::Json), hold, Duration::ZERO).into_body();

    assert!(body.frame().await.unwrap().is_ok());
    rewrite();
    rewrite();

    wait_until("the list is dropped", || last.strong_count() == 0).await;
    let error = body.frame().await.unwrap().unwrap_err();
    assert_eq!(error.to_string(), Overdue.to_string());
}
