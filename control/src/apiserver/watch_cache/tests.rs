use futures::FutureExt as _;
use serde_json::json;

use super::*;
use crate::apiserver::api::core_kind;

/// A cache of pods without a feed.
pub(super) fn cache() -> Arc<WatchCache> {
    let no_store =
        tower::service_fn(|_| async { Err::<http::Response<tonic::body::Body>, _>("no store") });
    Arc::new(WatchCache::new(
        core_kind("pods").clone(),
        Storage::new(no_store),
        Converter::default(),
    ))
}

/// Writes the pod `namespace/name`, or without a node deletes it.
fn write(cache: &WatchCache, key: &str, node: Option<&str>) {
    let (revision, (namespace, name)) = (cache.revision() + 1, key.split_once('/').unwrap());
    let pod = |node| json!({"metadata": {"namespace": namespace, "name": name}, "spec": {"nodeName": node}});
    let current = node.map(|node| Arc::new(Entry::new(cache.kind(), &pod(node), revision)));
    let update = Update {
        key: key.to_owned(),
        revision,
        current: Ok(current),
    };
    cache.apply(vec![update], revision, Instant::now());
}

fn watch(cache: &Arc<WatchCache>, namespace: Option<&str>, fields: &str) -> (Watcher, Vec<String>) {
    let fields = FieldSelector::parse(fields).unwrap();
    let (watcher, items) = Watcher::from_now(
        cache.clone(),
        namespace.map(Into::into),
        LabelSelector::default(),
        fields,
    );
    (
        watcher,
        items.iter().map(|entry| entry.name.to_string()).collect(),
    )
}

fn events(watcher: &mut Watcher) -> String {
    let sign = |event: &WatchEvent| match event {
        WatchEvent::Added(_) => '+',
        WatchEvent::Modified(_) => '~',
        WatchEvent::Deleted(..) => '-',
    };
    watcher
        .next()
        .now_or_never()
        .unwrap()
        .unwrap()
        .iter()
        .map(sign)
        .collect()
}

#[test]
fn a_change_wakes_only_the_watchers_of_its_name_node_or_namespace() {
    let cache = cache();
    let concerned = [
        (None, "", "+~~-"),
        (Some("a"), "", "+~~-"),
        (Some("a"), "metadata.name=p", "+~~-"),
        (None, "metadata.name=p", "+~~-"),
        (None, "spec.nodeName=", "+-"),
        (None, "spec.nodeName!=", "+~-"),
        (None, "spec.nodeName=n", "+~-"),
    ];
    let others = [
        (Some("b"), ""),
        (Some("b"), "metadata.name=p"),
        (Some("a"), "metadata.name=q"),
        (None, "spec.nodeName=m"),
    ];
    let concerned = concerned
        .map(|(namespace, fields, expected)| (watch(&cache, namespace, fields).0, expected));
    let others = others.map(|(namespace, fields)| watch(&cache, namespace, fields).0);
    [Some(""), Some("n"), Some("n"), None]
        .into_iter()
        .for_each(|node| write(&cache, "a/p", node));
    for (mut watcher, expected) in concerned {
        assert_eq!(watcher.revision(), 0, "no bookmark may pass an event");
        assert_eq!(
            (events(&mut watcher), watcher.revision()),
            (expected.to_owned(), 4)
        );
    }
    for watcher in others {
        assert_eq!((watcher.is_woken(), watcher.revision()), (false, 4));
    }
    assert_eq!(
        format!("{:?}", cache.subscribers.lock()),
        format!("{:?}", Subscribers::default())
    );
}

#[test]
fn only_a_watcher_that_has_missed_one_of_its_own_changes_expires() {
    let cache = cache();
    let [mut quiet, mut slow] =
        ["spec.nodeName=n", "spec.nodeName=m"].map(|fields| watch(&cache, None, fields).0);
    (0..=limits::WATCH_WINDOW_CHANGES_MAX).for_each(|_| write(&cache, "a/q", Some("m")));
    write(&cache, "a/p", Some("n"));
    assert_eq!(events(&mut quiet), "+");
    assert_eq!(slow.next().now_or_never().unwrap().unwrap_err().code, 410);

    let mut waiting = Box::pin(quiet.next());
    assert!(waiting.as_mut().now_or_never().is_none());
    cache.replace(
        Items::new(),
        BTreeMap::new(),
        cache.revision(),
        (Instant::now(), 0),
    );
    assert_eq!(waiting.now_or_never().unwrap().unwrap_err().code, 410);
}

#[test]
fn an_undecryptable_object_fails_the_lists_that_might_contain_it_until_it_is_gone() {
    let cache = cache();
    let is_listed = |namespace, fields| {
        let (labels, fields) = (
            &LabelSelector::default(),
            &FieldSelector::parse(fields).unwrap(),
        );
        cache
            .check_decryptable(|key| {
                Filter {
                    namespace,
                    labels,
                    fields,
                }
                .may_accept(key)
            })
            .is_ok()
    };
    let lost = Unreadable::Undecryptable(StoreFailure::Undecryptable("no key".into()));
    let unreadable = |key: &str, why| Update {
        key: key.into(),
        revision: 1,
        current: Err(why),
    };
    let updates = vec![
        unreadable("a/p", lost),
        unreadable("b/q", Unreadable::Malformed),
    ];
    cache.apply(updates, 1, Instant::now());

    for (namespace, fields) in [
        (None, ""),
        (Some("a"), ""),
        (None, "spec.nodeName=n"),
        (None, "metadata.name=p"),
    ] {
        assert!(!is_listed(namespace, fields), "{namespace:?} {fields}");
    }
    for (namespace, fields) in [
        (Some("b"), ""),
        (None, "metadata.namespace=b"),
        (Some("a"), "metadata.name=q"),
    ] {
        assert!(is_listed(namespace, fields), "{namespace:?} {fields}");
    }

    write(&cache, "a/p", None);
    assert!(is_listed(None, ""));
}

#[test]
fn old_changes_are_dropped_except_for_the_last_hundred() {
    let (cache, start) = (cache(), Instant::now());
    let resumes = |revision| {
        Watcher::after(
            cache.clone(),
            None,
            LabelSelector::default(),
            FieldSelector::default(),
            revision,
        )
        .is_ok()
    };
    (0..150).for_each(|_| write(&cache, "a/p", Some("n")));
    cache.apply(Vec::new(), 150, start + limits::WATCH_WINDOW_AGE_MAX);
    assert!(resumes(0));
    cache.apply(
        Vec::new(),
        150,
        Instant::now() + 2 * limits::WATCH_WINDOW_AGE_MAX,
    );
    assert!(!resumes(49) && resumes(50));
}

#[test]
fn the_pods_of_a_node_are_indexed_through_changes_and_lists() {
    let cache = cache();
    [
        ("a/p", "n"),
        ("a/q", "m"),
        ("b/r", "n"),
        ("b/s", ""),
        ("b/s", "n"),
        ("a/q", "n"),
        ("a/t", "o"),
    ]
    .into_iter()
    .for_each(|(key, node)| write(&cache, key, Some(node)));
    write(&cache, "a/t", None);
    for _ in 0..2 {
        assert_eq!(
            watch(&cache, None, "spec.nodeName=n").1,
            ["p", "q", "r", "s"]
        );
        assert_eq!(watch(&cache, Some("b"), "spec.nodeName=n").1, ["r", "s"]);
        assert_eq!(watch(&cache, None, "spec.nodeName=m").1, [""; 0]);
        assert_eq!(cache.state.read().by_node.len(), 1);
        let items = cache.state.read().items.clone();
        cache.replace(
            items,
            BTreeMap::new(),
            cache.revision(),
            (Instant::now(), 0),
        );
    }
}
