//! Lets an update keep what is wrong with the stored object, as Kubernetes' validation does.
//!
//! An object may be older than a rule, or come from another release. It would otherwise refuse even
//! a new label. The schemas of custom resources ratchet by themselves.

use kontiki_schema::status::FieldError;
use serde_json::Value;

/// Removes each error that the old object has too, unless its field has changed.
pub(super) fn forgive(
    errors: &mut Vec<FieldError>,
    old_errors: &[FieldError],
    new: &Value,
    old: &Value,
) {
    errors.retain(|error| !(old_errors.contains(error) && is_unchanged(&error.field, new, old)));
}

/// Some paths have upstream's internal names, or keys with dots. So the comparison is made at the
/// longest part of the path that the new object has.
fn is_unchanged(path: &str, mut new: &Value, mut old: &Value) -> bool {
    fn step<'a>(value: &'a Value, segment: &str) -> Option<&'a Value> {
        match value {
            Value::Array(items) => items.get(segment.parse::<usize>().ok()?),
            _ => value.get(segment),
        }
    }

    for segment in path.split(['.', '[', ']']).filter(|it| !it.is_empty()) {
        let Some(inner) = step(new, segment) else {
            break;
        };
        new = inner;
        old = step(old, segment).unwrap_or(&Value::Null);
    }
    new == old
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use crate::catalog::{Context, Target, User, kind};
    use crate::verbs::update;

    use super::*;

    fn is_accepted(group: &str, resource: &str, old: &Value, change: impl Fn(&mut Value)) -> bool {
        let ctx = Context {
            now: "2026-01-31T12:00:00Z".to_owned(),
            uid: String::new(),
            name_suffix: String::new(),
            user: User::new("someone", Vec::new()),
        };
        let mut old = old.clone();
        old["metadata"] =
            json!({"name": "a", "namespace": "n", "uid": "1", "resourceVersion": "1"});
        let mut new = old.clone();
        change(&mut new);

        update(
            kind(group, resource),
            Some("n"),
            &old,
            new,
            Target::Main,
            &ctx,
        )
        .is_ok()
    }

    #[test]
    fn an_old_mistake_may_stay_but_not_change_or_spread() {
        let container = |name| json!({"name": name, "image": "i", "imagePullPolicy": "Sometimes"});
        let old = json!({
            "apiVersion": "v1", "kind": "PodTemplate",
            "template": {"spec": {"containers": [container("a")]}},
        });
        let check = |change: &dyn Fn(&mut Value)| {
            is_accepted("", "podtemplates", &old, |new| {
                change(&mut new["template"]["spec"]["containers"])
            })
        };

        assert!(check(&|containers| containers[0]["image"] = "other".into()));
        assert!(!check(
            &|containers| containers[0]["imagePullPolicy"] = "Often".into()
        ));
        assert!(!check(
            &|containers| containers[0]["name"] = "Not a name".into()
        ));
        assert!(!check(
            &|containers| *containers = json!([container("a"), container("b")])
        ));
    }

    #[test]
    fn a_revision_with_a_null_takes_a_label_but_no_other_data() {
        let old = json!({
            "apiVersion": "apps/v1", "kind": "ControllerRevision", "revision": 1,
            "data": {"metadata": {"creationTimestamp": null, "name": "a"}},
        });
        let check =
            |change: &dyn Fn(&mut Value)| is_accepted("apps", "controllerrevisions", &old, change);

        assert!(check(&|new| new["metadata"]["labels"] = json!({"a": "b"})));
        assert!(!check(&|new| new["data"]["metadata"]["name"] = "b".into()));
    }
}
