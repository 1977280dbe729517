use k8s_openapi::api::core::v1::Pod;
use kontiki_schema::selector::LabelSelector;
use proptest::collection::{btree_map, vec};
use proptest::{option, prop_assert_eq, proptest};
use serde_json::json;

use super::*;
use crate::VISITS;

fn pod(name: &str, uid: &str, resource_version: u64) -> Arc<Pod> {
    let pod = json!({
        "metadata": {"namespace": "default", "name": name, "uid": uid, "resourceVersion": resource_version.to_string()},
        "spec": {"containers": [], "nodeName": format!("node-of-{resource_version}")},
    });
    Arc::new(serde_json::from_value(pod).unwrap())
}

fn cache() -> ObjectCache<Pod> {
    ObjectCache::new(|pod| {
        pod.spec
            .iter()
            .flat_map(|s| s.node_name.clone())
            .map(Index::Node)
            .collect()
    })
}

fn names(cache: &ObjectCache<Pod>) -> Vec<String> {
    cache
        .iter()
        .map(|p| format!("{}@{}", p.uid(), p.resource_version_number()))
        .collect()
}

fn at(second: i64) -> Timestamp {
    Timestamp::from_second(second).unwrap()
}

#[test]
fn a_list_replaces_the_cache() {
    let mut cache = cache();
    cache.feed(WatchEvent::Apply(pod("a", "1", 1)));
    cache.feed(WatchEvent::Apply(pod("b", "2", 2)));
    cache.feed(WatchEvent::Init);
    cache.feed(WatchEvent::InitApply(pod("b", "2", 2)));
    cache.feed(WatchEvent::InitApply(pod("c", "3", 3)));
    assert!(!cache.is_listed());

    let changes = cache.feed(WatchEvent::InitDone);
    assert!(cache.is_listed());
    assert_eq!(names(&cache), ["2@2", "3@3"]);
    assert_eq!(
        changes.len(),
        2,
        "a was deleted and c created, b is unchanged"
    );
}

#[test]
fn a_write_is_visible_at_once_and_not_undone_by_older_events() {
    let mut cache = cache();
    assert!(!cache.record_write(pod("a", "1", 5), at(0)).is_empty());
    assert!(cache.feed(WatchEvent::Apply(pod("a", "1", 4))).is_empty());
    assert_eq!(names(&cache), ["1@5"]);
    assert_eq!(cache.feed(WatchEvent::Apply(pod("a", "1", 6))).len(), 1);
    assert_eq!(names(&cache), ["1@6"]);
}

#[test]
fn a_list_ends_the_wait_for_the_deletions_that_came_before_it() {
    let mut cache = cache();
    for (name, uid) in [("gone", "1"), ("listed", "2")] {
        cache.feed(WatchEvent::Apply(pod(name, uid, 1)));
        cache.record_removal(&Key::new("default", name), uid);
    }

    cache.feed(WatchEvent::Init);
    cache.feed(WatchEvent::InitApply(pod("listed", "2", 1)));
    cache.feed(WatchEvent::InitDone);
    assert_eq!(cache.removed_locally, HashSet::from(["2".to_owned()]));

    cache.record_write(pod("gone", "1", 2), at(0));
    assert!(cache.is_empty());
}

#[test]
fn a_late_event_does_not_restore_an_object_we_removed() {
    let mut cache = cache();
    cache.feed(WatchEvent::Apply(pod("a", "1", 1)));
    assert!(
        cache
            .record_removal(&Key::new("default", "a"), "1")
            .is_some()
    );
    assert!(cache.feed(WatchEvent::Apply(pod("a", "1", 2))).is_empty());
    assert!(cache.is_empty());

    cache.feed(WatchEvent::Delete(pod("a", "1", 3)));
    cache.feed(WatchEvent::Apply(pod("a", "2", 4)));
    assert_eq!(
        names(&cache),
        ["2@4"],
        "a recreated object is a different one"
    );
}

#[test]
fn a_late_response_does_not_restore_a_deleted_object() {
    let mut cache = cache();
    cache.feed(WatchEvent::Apply(pod("a", "1", 1)));
    cache.feed(WatchEvent::Delete(pod("a", "1", 2)));
    assert!(cache.record_write(pod("a", "1", 1), at(0)).is_empty());
    assert!(cache.is_empty());
}

#[test]
fn a_late_response_does_not_replace_a_successor() {
    let mut cache = cache();
    cache.feed(WatchEvent::Apply(pod("a", "1", 1)));
    cache.record_write(pod("a", "2", 4), at(0));

    assert!(cache.record_write(pod("a", "1", 2), at(0)).is_empty());
    assert_eq!(names(&cache), ["2@4"]);
}

#[test]
fn an_unconfirmed_write_survives_a_list_until_its_deadline() {
    let mut cache = cache();
    cache.record_write(pod("a", "1", 5), at(0));
    cache.feed(WatchEvent::Init);
    cache.feed(WatchEvent::InitDone);
    assert_eq!(names(&cache), ["1@5"]);
    assert!(cache.expire_unconfirmed(at(1)).is_empty());
    let kept_s = i64::try_from(limits::UNCONFIRMED_WRITE_KEPT.as_secs()).unwrap();
    assert_eq!(cache.expire_unconfirmed(at(kept_s)).len(), 1);
    assert!(cache.is_empty());
}

#[test]
fn a_confirmed_write_does_not_expire() {
    let mut cache = cache();
    cache.record_write(pod("a", "1", 5), at(0));
    cache.feed(WatchEvent::Apply(pod("a", "1", 5)));
    assert!(cache.expire_unconfirmed(at(1_000_000)).is_empty());
    assert_eq!(names(&cache), ["1@5"]);
}

#[test]
fn the_index_is_kept_up_to_date() {
    let mut cache = cache();
    cache.feed(WatchEvent::Apply(pod("a", "1", 1)));
    cache.feed(WatchEvent::Apply(pod("a", "1", 2)));
    assert_eq!(cache.by(&Index::Node("node-of-1".into())).count(), 0);
    assert_eq!(cache.by(&Index::Node("node-of-2".into())).count(), 1);
    cache.feed(WatchEvent::Delete(pod("a", "1", 3)));
    assert_eq!(cache.by(&Index::Node("node-of-2".into())).count(), 0);
}

#[test]
fn a_recreated_object_is_reported_as_deleted_and_created() {
    let mut cache = cache();
    cache.feed(WatchEvent::Apply(pod("a", "1", 1)));
    let changes = cache.feed(WatchEvent::Apply(pod("a", "2", 5)));
    let ends: Vec<(bool, bool)> = changes
        .iter()
        .map(|c| (c.old.is_some(), c.new.is_some()))
        .collect();
    assert_eq!(ends, [(true, false), (false, true)]);
    assert_eq!(cache.by(&Index::Node("node-of-1".into())).count(), 0);
}

/// A pod that is also filed as a selector of its own labels.
fn labelled(name: &str, resource_version: u64, labels: &serde_json::Value) -> Arc<Pod> {
    let mut pod = Pod::clone(&pod(name, name, resource_version));
    pod.metadata.labels = serde_json::from_value(labels.clone()).unwrap();
    Arc::new(pod)
}

fn label_indexes(pod: &Pod) -> Vec<Index> {
    let labels = pod
        .metadata
        .labels
        .iter()
        .flatten()
        .map(|(key, value)| (key.as_str(), value.as_str()));
    Index::labels(pod)
        .chain([Index::owner(pod), Index::requiring(pod, labels)])
        .collect()
}

#[test]
fn a_label_that_all_objects_share_costs_nothing_in_either_direction() {
    let mut cache = ObjectCache::new(label_indexes);
    for name in (0..20).map(|number| number.to_string()) {
        cache.feed(WatchEvent::Apply(labelled(
            &name,
            1,
            &json!({"a": "all", "m": name, "z": "all"}),
        )));
    }
    let seventh = Arc::clone(cache.get(&Key::new("default", "7")).unwrap());
    VISITS.set(0);

    assert_eq!(
        cache.selected("default", &LabelSelector::parse("a=all,m=7,z=all").unwrap()),
        [&seventh]
    );
    assert_eq!(
        cache.labelled("default", seventh.metadata.labels.as_ref().unwrap()),
        [&seventh]
    );
    assert_eq!(
        Vec::from_iter(cache.selecting(seventh.as_ref())),
        [&seventh]
    );
    assert_eq!(VISITS.get(), 3);
}

#[test]
fn an_owner_reference_from_another_namespace_does_not_count() {
    let (mut cache, owner) = (ObjectCache::new(label_indexes), pod("owner", "1", 1));
    for namespace in ["default", "other"] {
        let owners = json!([{"apiVersion": "v1", "kind": "Pod", "name": "owner", "uid": "1", "controller": true}]);
        let pod = json!({"metadata": {"namespace": namespace, "name": "a", "uid": namespace, "ownerReferences": owners}});
        cache.feed(WatchEvent::Apply(serde_json::from_value(pod).unwrap()));
    }
    assert_eq!(
        Vec::from_iter(cache.owned_by(owner.as_ref()).map(|pod| pod.namespace())),
        ["default"]
    );
}

proptest! {
    #[test]
    fn indexes_find_what_a_walk_finds(
        events in vec(("[p-s]", option::weighted(0.8, btree_map("[a-c]", "[xy]", 0..3))), 0..20),
        selector in "(|a=x|a in \\(x,y\\)|a!=x|a),(|b=y|!b|a=y)",
    ) {
        let (mut cache, selector) = (ObjectCache::new(label_indexes), LabelSelector::parse(selector.trim_matches(',')).unwrap());
        for ((name, labels), version) in events.into_iter().zip(1..) {
            let pod = labelled(&name, version, &json!(labels));
            cache.feed(if labels.is_some() { WatchEvent::Apply(pod) } else { WatchEvent::Delete(pod) });
        }
        let walked = Vec::from_iter(cache.iter().filter(|pod| selector.matches(|key| pod.label(key))));
        prop_assert_eq!(&cache.selected("default", &selector), &walked);
        prop_assert_eq!(&cache.claimable(pod("owner", "1", 1).as_ref(), Some(&selector)), &walked);
        for pod in cache.iter() {
            let is_subset = |of: &&Arc<Pod>| of.metadata.labels.iter().flatten().all(|(k, v)| pod.label(k) == Some(v));
            let mut found = Vec::from_iter(cache.selecting(pod.as_ref()));
            found.sort_by_key(|pod| pod.key());
            prop_assert_eq!(found, Vec::from_iter(cache.iter().filter(is_subset)));
        }
    }
}
