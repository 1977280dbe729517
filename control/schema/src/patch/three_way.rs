//! Computes the patch that `kubectl apply` and Helm 3 send.
//!
//! It sets what the new manifest has and the live object lacks, and removes what only the last
//! manifest had. What others have added to the live object stays. The effect is that of
//! apimachinery's `CreateThreeWayMergePatch` and `CreateThreeWayJSONMergePatch`.

use serde_json::{Map, Value, json};

use super::strategic::{
    DELETE_FROM_PRIMITIVE_LIST, Directive, PATCH, RETAIN_KEYS, SET_ELEMENT_ORDER, message_of,
};
use crate::table::{Field, Message, Strategy};

type Object = Map<String, Value>;

/// One place in each of the three versions. `null` where a version lacks it.
#[derive(Clone, Copy, Debug)]
pub struct Versions<'a> {
    pub last: &'a Value,
    pub new: &'a Value,
    pub live: &'a Value,
}

impl Versions<'_> {
    fn below(self, name: &str) -> Self {
        Self {
            last: &self.last[name],
            new: &self.new[name],
            live: &self.live[name],
        }
    }
}

/// Without a schema, lists are replaced as a whole, which makes a JSON merge patch.
pub(super) fn of_object(
    versions: Versions<'_>,
    schema: Option<&'static Message>,
    retains_keys: bool,
) -> Object {
    let mut patch = Object::new();
    for (name, new) in fields(versions.new) {
        let below = versions.below(name);
        let field = schema.and_then(|schema| schema.field(name));
        let strategy = field.map(|field| field.patch.strategy).unwrap_or_default();

        match (new, below.live, field) {
            (Value::Object(_), Value::Object(_), _) if strategy != Strategy::Replace => {
                let inner = of_field(below, field);
                if !inner.is_empty() {
                    patch.insert(name.clone(), inner.into());
                }
            }
            (Value::Array(_), Value::Array(_), Some(field))
                if matches!(strategy, Strategy::MergeSet | Strategy::MergeBy(_)) =>
            {
                add_list(&mut patch, below, field);
            }
            // A merge patch repeats no deletion.
            (Value::Null, ..) if schema.is_none() && versions.last.get(name) == Some(new) => {}
            _ if new != below.live => drop(patch.insert(name.clone(), new.clone())),
            _ => {}
        }
    }

    let is_dropped = |(name, _): &(&String, &Value)| versions.new.get(name).is_none();
    patch.extend(
        fields(versions.last)
            .filter(is_dropped)
            .map(|(name, _)| (name.clone(), Value::Null)),
    );

    let kept: Vec<_> = fields(versions.new)
        .filter(|(_, value)| !value.is_null())
        .map(|(name, _)| name)
        .collect();
    // The directive also removes what only the live object has, so it may be all that there is to
    // send.
    let has_work = !patch.is_empty() || fields(versions.live).any(|field| is_dropped(&field));
    if retains_keys && has_work && !kept.is_empty() {
        patch.insert(RETAIN_KEYS.to_owned(), json!(kept));
    }
    patch
}

fn of_field(versions: Versions<'_>, field: Option<&Field>) -> Object {
    of_object(
        versions,
        field.and_then(message_of),
        field.is_some_and(|field| field.patch.is_retain_keys),
    )
}

fn add_list(patch: &mut Object, versions: Versions<'_>, field: &Field) {
    let last = items(versions.last);
    let new = items(versions.new);
    let live = items(versions.live);

    let (changes, removed, order, is_in_order) = match field.patch.strategy {
        Strategy::MergeBy(key) => {
            let keys = |list: &[Value]| {
                list.iter()
                    .map(|item| json!({key: item.get(key)}))
                    .collect::<Vec<_>>()
            };
            let changes = keyed_changes(versions, field, key);
            (changes, Vec::new(), keys(new), keys(new) == keys(live))
        }
        _ => {
            let only_in = |one: &[Value], other: &[Value]| {
                one.iter()
                    .filter(|item| !other.contains(item))
                    .cloned()
                    .collect::<Vec<_>>()
            };
            let added = only_in(new, live);
            let removed = only_in(last, new);
            (added, removed, new.to_vec(), new == live)
        }
    };

    let is_untouched = changes.is_empty() && removed.is_empty() && is_in_order;
    let order = if is_untouched { Vec::new() } else { order };
    for (directive, list) in [
        ("", changes),
        (DELETE_FROM_PRIMITIVE_LIST, removed),
        (SET_ELEMENT_ORDER, order),
    ] {
        if !list.is_empty() {
            patch.insert(format!("{directive}{}", field.name), list.into());
        }
    }
}

fn keyed_changes(versions: Versions<'_>, field: &Field, key: &str) -> Vec<Value> {
    let last = items(versions.last);
    let new = items(versions.new);
    let live = items(versions.live);

    let changed = new.iter().enumerate().rev().filter_map(|(at, item)| {
        let Some(live) = partner(&new[at..], live, key) else {
            return Some(item.clone());
        };
        let last = partner(&new[at..], last, key).unwrap_or(&Value::Null);
        let mut inner = of_field(
            Versions {
                last,
                new: item,
                live,
            },
            Some(field),
        );
        (!inner.is_empty()).then(|| {
            inner.insert(key.to_owned(), item[key].clone());
            inner.into()
        })
    });
    let deleted = (0..last.len())
        .filter(|at| partner(&last[*at..], new, key).is_none())
        .map(|at| json!({key: last[at].get(key), PATCH: "delete"}));

    let mut changes: Vec<_> = changed.collect();
    changes
        .sort_by_cached_key(|change| new.iter().position(|item| item.get(key) == change.get(key)));
    changes.extend(deleted);
    changes
}

/// The item of `others` that stands for the first one of `own`. Keys can repeat, as in the ports of
/// a DNS server: apimachinery pairs such items from the end.
fn partner<'a>(own: &[Value], others: &'a [Value], key: &str) -> Option<&'a Value> {
    let (item, later) = own.split_first()?;
    let id = item.get(key)?;
    let has_id = |other: &&Value| other.get(key) == Some(id);
    others
        .iter()
        .filter(has_id)
        .nth_back(later.iter().filter(has_id).count())
}

/// The name of a list that the patch changes although its items share a key. Such patches do not
/// mean what their manifest says, and kubectl's may differ from this one.
pub fn ambiguous_list(patch: &Value) -> Option<&str> {
    let own = fields(patch).find_map(|(directive, order)| {
        let name = directive.strip_prefix(SET_ELEMENT_ORDER)?;
        let order = items(order);
        let changes = items(&patch[name]);
        let is_deleted = |id: &Value| {
            changes.iter().any(|change| {
                Directive::of(change) == Some(Directive::Delete)
                    && fields(id).all(|(key, value)| change[key] == *value)
            })
        };
        let mut ids = order.iter().enumerate();
        ids.any(|(at, id)| order[..at].contains(id) || is_deleted(id))
            .then_some(name)
    });

    let mut below = fields(patch).map(|(_, value)| value).chain(items(patch));
    own.or_else(|| below.find_map(ambiguous_list))
}

fn fields(object: &Value) -> impl Iterator<Item = (&String, &Value)> {
    object.as_object().into_iter().flatten()
}

fn items(list: &Value) -> &[Value] {
    list.as_array().map_or(&[], Vec::as_slice)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Gvk, patch};

    /// The spec that a Deployment has after the patch.
    fn applied([last, new, live]: [Value; 3]) -> Value {
        let gvk = Gvk::new("apps", "v1", "Deployment");
        let [last, new, live] = [last, new, live].map(|spec| json!({"spec": spec}));
        let versions = Versions {
            last: &last,
            new: &new,
            live: &live,
        };

        patch::strategic(&live, &patch::three_way(versions, Some(&gvk)), &gvk).unwrap()["spec"]
            .take()
    }

    #[test]
    fn a_field_that_left_the_manifest_goes_whoever_changed_it_since() {
        let versions = [
            json!({"replicas": 2}),
            json!({}),
            json!({"replicas": 4, "paused": true}),
        ];
        assert_eq!(applied(versions), json!({"paused": true}));
    }

    #[test]
    fn items_of_others_stay_and_the_manifest_sets_the_order() {
        let with = |names: &[&str]| {
            let env = Vec::from_iter(names.iter().map(|name| json!({"name": name})));
            json!({"template": {"spec": {"containers": [{"name": "c", "env": env}]}}})
        };
        let versions = [
            with(&["a", "b", "c"]),
            with(&["c", "a"]),
            with(&["a", "b", "c", "x"]),
        ];
        assert_eq!(applied(versions), with(&["c", "a", "x"]));
    }

    #[test]
    fn a_union_loses_its_other_members() {
        let rolling =
            json!({"strategy": {"type": "RollingUpdate", "rollingUpdate": {"maxSurge": 1}}});
        let recreate = json!({"strategy": {"type": "Recreate"}});
        assert_eq!(applied([json!({}), recreate.clone(), rolling]), recreate);
    }

    #[test]
    fn a_port_for_two_protocols_makes_a_patch_ambiguous() {
        let gvk = Gvk::new("", "v1", "Service");
        let service = |ports: &[(u16, &str)]| {
            let ports = Vec::from_iter(
                ports
                    .iter()
                    .map(|(port, name)| json!({"port": port, "name": name})),
            );
            json!({"spec": {"ports": ports}})
        };
        let is_ambiguous = |live: &Value, new: &Value| {
            ambiguous_list(&patch::three_way(
                Versions {
                    last: live,
                    new,
                    live,
                },
                Some(&gvk),
            )) == Some("ports")
        };
        let (one, both) = (
            service(&[(53, "udp")]),
            service(&[(53, "udp"), (53, "tcp")]),
        );

        assert!(is_ambiguous(&one, &both) && is_ambiguous(&both, &one));
        assert!(!is_ambiguous(&both, &both) && !is_ambiguous(&one, &service(&[(54, "udp")])));
    }

    #[test]
    fn without_a_schema_lists_are_replaced() {
        let versions = Versions {
            last: &json!({"a": 1, "list": [1], "same": 1}),
            new: &json!({"list": [2], "same": 1}),
            live: &json!({"a": 5, "b": 1, "list": [1, 3], "same": 1}),
        };
        assert_eq!(
            patch::three_way(versions, None),
            json!({"a": null, "list": [2]})
        );
    }
}
