use serde_json::json;

use super::*;

fn service(name: &str) -> Service {
    serde_json::from_value(json!({"metadata": {"namespace": "n", "name": name}})).unwrap()
}

fn slice(name: &str, service: &str) -> EndpointSlice {
    let labels = json!({SERVICE_LABEL: service});
    serde_json::from_value(
        json!({"metadata": {"namespace": "n", "name": name, "labels": labels}, "addressType": "IPv4"}),
    )
    .unwrap()
}

/// The names of the changed Services.
fn after(change: impl FnOnce(&mut BTreeSet<ServiceName>)) -> String {
    let mut changed = BTreeSet::new();
    change(&mut changed);
    changed
        .into_iter()
        .map(|name| name.name)
        .collect::<Vec<_>>()
        .join(" ")
}

#[test]
fn a_new_list_removes_what_it_lacks() {
    let mut objects = Objects::default();
    let mut list = |names: &[&str]| {
        after(|changed| {
            objects.apply_service(Event::Init, changed);
            names
                .iter()
                .for_each(|name| objects.apply_service(Event::InitApply(service(name)), changed));
            objects.apply_service(Event::InitDone, changed);
        })
    };

    assert_eq!(list(&["a", "b"]), "a b");
    assert_eq!(list(&["b"]), "a b");
    assert_eq!(objects.services().count(), 1);
}

#[test]
fn a_slice_can_move_to_another_service() {
    let mut objects = Objects::default();
    after(|changed| objects.apply_slice(Event::Apply(slice("s", "a")), changed));

    assert_eq!(
        after(|changed| objects.apply_slice(Event::Apply(slice("s", "b")), changed)),
        "a b"
    );
    assert_eq!(
        objects
            .iter()
            .map(|(name, _)| name.name.as_str())
            .collect::<Vec<_>>(),
        ["b"]
    );
    assert_eq!(
        after(|changed| objects.apply_slice(Event::Delete(slice("s", "b")), changed)),
        "b"
    );
    assert_eq!(objects.iter().count(), 0);
}
