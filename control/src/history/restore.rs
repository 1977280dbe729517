//! Computes earlier versions of an object, and what has to differ when one is written again.
//!
//! All functions take the object's changes oldest first, and its [`essence`] as it is now, or
//! `None`.

use kontiki_kinds::catalog::json_fields::{items, set_meta, text};
use serde_json::Value;

use super::delta::{DERIVED_ANNOTATIONS, essence, remove, revert};
use super::{Change, Point, Verb, Write};

/// The object that a change found, given the one that it left.
fn preceding(left: Option<Value>, change: &Change) -> Result<Option<Value>, String> {
    let Change {
        version,
        write:
            Write {
                verb,
                before,
                after,
                api_version,
                omitted,
                ..
            },
        ..
    } = change;
    if let Some(why) = omitted {
        return Err(format!(
            "the content of version {version} is not known: {why}"
        ));
    }
    match (verb, left) {
        (Verb::Created, _) => Ok(None),
        (Verb::Deleted, _) => Ok(Some(before.clone())),
        (Verb::Updated | Verb::Deleting, None) => {
            Err("its deletion is not in the history".to_owned())
        }
        (_, Some(left)) if left["apiVersion"] != **api_version => Err(format!(
            "version {version} was written as {api_version}, and later ones in another API version"
        )),
        (_, Some(mut object)) => {
            revert(&mut object, before, after);
            Ok(Some(essence(&object)))
        }
    }
}

/// Gives each creation the object that it made, as far as that can be told.
pub(crate) fn fill_creations(mut state: Option<Value>, changes: &mut [Change]) {
    for change in changes.iter_mut().rev() {
        if change.write.verb == Verb::Created {
            change.write.after = state.clone().unwrap_or_default();
        }
        state = preceding(state, change).ok().flatten();
    }
}

/// The object at `point` and the changes that it takes back, or why it cannot be had.
pub(crate) fn version_at<'a>(
    present: Option<&Value>,
    changes: &'a [Change],
    point: Point,
) -> Result<(Value, &'a [Change]), String> {
    let position = |version: i64| {
        let found = changes.iter().position(|change| change.version == version);
        found.ok_or_else(|| format!("version {version} is not in its history"))
    };
    let first_undone =
        match point {
            Point::At(version) => position(version)? + 1,
            Point::Before(version) => position(version)?,
            Point::Previous if present.is_none() => changes.len().saturating_sub(1),
            Point::Previous => {
                let counts = |write: &Write| write.verb == Verb::Created || !write.is_automatic();
                let last = changes.iter().rposition(|change| counts(&change.write));
                match last.map(|at| (at, &changes[at])) {
                    // What controllers have done since, such as binding a pod, often cannot be
                    // taken back.
                    Some((at, change)) if change.write.verb == Verb::Updated => {
                        return earlier(present, &changes[at..=at]);
                    }
                    Some((at, change)) if change.write.verb != Verb::Created => at,
                    Some((at @ 1.., _)) => at - 1,
                    _ => return Err(
                        "no user has changed it since its creation, or since the history begins"
                            .to_owned(),
                    ),
                }
            }
        };
    earlier(present, &changes[first_undone..])
}

fn earlier<'a>(
    present: Option<&Value>,
    undone: &'a [Change],
) -> Result<(Value, &'a [Change]), String> {
    let state = undone.iter().rev().try_fold(present.cloned(), preceding)?;
    Ok((
        state.ok_or("it did not exist at that point; undo never deletes")?,
        undone,
    ))
}

/// Makes a past version fit to be written. Returns what does not come back.
pub(crate) fn prepare(
    resource: &str,
    object: &mut Value,
    was_deleted: bool,
    present: Option<&Value>,
) -> Vec<String> {
    set_meta(object, "deletionTimestamp", None);
    set_meta(object, "deletionGracePeriodSeconds", None);
    if !was_deleted {
        return Vec::new();
    }
    if let Some(present) = present {
        // These belong to the new object of this name.
        for field in ["ownerReferences", "finalizers"] {
            set_meta(object, field, present["metadata"].get(field).cloned());
        }
        return Vec::from_iter(forget_identity(resource, object).map(str::to_owned));
    }
    // With an owner that is gone, the garbage collector would delete it again. Controllers add
    // their finalizers anew.
    let owners = items(object, "/metadata/ownerReferences").iter();
    let disowned = |owner| {
        format!(
            "It no longer belongs to {} {}.",
            text(owner, "/kind"),
            text(owner, "/name")
        )
    };
    let mut caveats = Vec::from_iter(owners.map(disowned));
    set_meta(object, "ownerReferences", None);
    set_meta(object, "finalizers", None);
    caveats.extend(forget_identity(resource, object).map(str::to_owned));
    caveats
}

/// Removes what the cluster had assigned to the deleted object.
fn forget_identity(resource: &str, object: &mut Value) -> Option<&'static str> {
    let forget = |object: &mut Value, pointers: &[&str]| {
        pointers
            .iter()
            .for_each(|field| drop(remove(object, field)))
    };
    Some(match resource {
        "persistentvolumeclaims" => {
            forget(object, &["/spec/volumeName"]);
            retain(object, "/metadata/annotations", |key| {
                !key.starts_with("pv.") && !key.starts_with("volume.")
            });
            "The volume's data does not come back: the claim is bound anew, usually to an empty volume."
        }
        "persistentvolumes" => {
            forget(
                object,
                &["/spec/claimRef/uid", "/spec/claimRef/resourceVersion"],
            );
            "If the volume's data was deleted, it does not come back."
        }
        "pods" => {
            forget(
                object,
                &[
                    "/spec/nodeName",
                    "/spec/ephemeralContainers",
                    "/spec/priority",
                ],
            );
            "The pod starts anew, perhaps on another node, without its logs and the files of its containers."
        }
        "services"
            if object["spec"]["clusterIP"] != "None"
                && object["spec"]["type"] != "ExternalName" =>
        {
            forget(object, &["/spec/clusterIP", "/spec/clusterIPs"]);
            "The Service gets a new cluster IP."
        }
        "jobs.batch" => {
            if object["spec"]["manualSelector"] != true {
                remove(object, "/spec/selector");
                for labels in ["/metadata/labels", "/spec/template/metadata/labels"] {
                    retain(object, labels, |key| !key.ends_with("controller-uid"));
                }
            }
            "The Job runs again from the start."
        }
        "deployments.apps" | "daemonsets.apps" | "replicasets.apps" => {
            "Deleted pods are replaced by new ones."
        }
        "statefulsets.apps" => {
            "Deleted pods are replaced by new ones. Those whose claim was deleted start empty."
        }
        "namespaces" => "The objects in it do not come back with it: undo each of them next.",
        "customresourcedefinitions.apiextensions.k8s.io" => {
            "Its objects do not come back with it: undo each next."
        }
        "serviceaccounts" => "Its old tokens stay invalid.",
        "nodes" => {
            forget(object, &["/spec/podCIDR", "/spec/podCIDRs"]);
            "Its agent stays locked out until it joins again."
        }
        _ => return None,
    })
}

fn retain(object: &mut Value, pointer: &str, keeps: impl Fn(&str) -> bool) {
    if let Some(Value::Object(fields)) = object.pointer_mut(pointer) {
        fields.retain(|key, _| keeps(key));
    }
}

/// The body of the update that turns `live` into a past version. What the history leaves out stays
/// as it is.
pub(crate) fn update_of(live: &Value, mut past: Value) -> Value {
    set_meta(
        &mut past,
        "resourceVersion",
        live["metadata"].get("resourceVersion").cloned(),
    );
    for key in DERIVED_ANNOTATIONS {
        if let Some(value) = live["metadata"]["annotations"].get(key) {
            past["metadata"]["annotations"][key] = value.clone();
        }
    }
    if let Some(status) = live.get("status") {
        past["status"] = status.clone();
    }
    past
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::super::delta::between;
    use super::*;

    const SCHEDULER: &str = "system:kube-scheduler";

    fn object(spec: &Value) -> Option<Value> {
        (!spec.is_null()).then(|| json!({"apiVersion": "v1", "spec": spec}))
    }

    /// The changes, with versions from 1, of an object that these users gave these specs; `null`
    /// deletes it.
    fn story(steps: &[(&str, Value)]) -> (Option<Value>, Vec<Change>) {
        let (mut state, mut changes) = (None, Vec::new());
        for (version, (user, spec)) in (1..).zip(steps) {
            let new = object(spec);
            let (verb, (before, after)) = match (&state, &new) {
                (None, _) => (Verb::Created, Default::default()),
                (Some(old), None) => (Verb::Deleted, (Value::clone(old), Value::Null)),
                (Some(old), Some(new)) => (Verb::Updated, between(old, new).unwrap()),
            };
            let (user, api_version, kind) = ((*user).to_owned(), "v1".to_owned(), String::new());
            let write = Write {
                verb,
                user,
                api_version,
                kind,
                admission_us: 0,
                before,
                after,
                omitted: None,
            };
            changes.push(Change {
                version,
                time: Default::default(),
                subject: Default::default(),
                write,
            });
            state = new;
        }
        (state, changes)
    }

    fn undone(steps: &[(&str, Value)], point: Point) -> String {
        let (present, changes) = story(steps);
        version_at(present.as_ref(), &changes, point)
            .map_or_else(|why| why, |(object, _)| object["spec"].to_string())
    }

    #[test]
    fn undo_takes_back_the_last_change_of_a_user_and_keeps_what_controllers_did_since() {
        let steps = [
            ("ann", json!({"a": 1})),
            ("ann", json!({"a": 2})),
            (SCHEDULER, json!({"a": 2, "node": "n"})),
        ];
        assert_eq!(undone(&steps, Point::Previous), r#"{"a":1,"node":"n"}"#);
        assert_eq!(undone(&steps, Point::At(1)), r#"{"a":1}"#);
        assert_eq!(undone(&steps, Point::Before(3)), r#"{"a":2}"#);
        assert_eq!(
            undone(&steps, Point::At(9)),
            "version 9 is not in its history"
        );
        assert!(undone(&steps, Point::Before(1)).starts_with("it did not exist"));
        assert!(undone(&steps[..1], Point::Previous).starts_with("no user has changed it"));
    }

    #[test]
    fn versions_reach_across_a_deletion() {
        let steps = [
            ("ann", json!(1)),
            ("ann", json!(2)),
            ("ann", Value::Null),
            ("ann", json!(4)),
        ];
        assert_eq!(undone(&steps[..3], Point::Previous), "2");
        assert_eq!(undone(&steps, Point::Previous), "2");
        assert_eq!(undone(&steps, Point::At(1)), "1");
        let (present, mut changes) = story(&steps);
        fill_creations(present, &mut changes);
        assert_eq!(
            [
                &changes[0].write.after["spec"],
                &changes[3].write.after["spec"]
            ],
            [1, 4]
        );
    }

    #[test]
    fn a_version_behind_an_omitted_change_is_refused() {
        let (present, mut changes) =
            story(&[("ann", json!(1)), ("ann", json!(2)), ("ann", json!(3))]);
        changes[1].write.omitted = Some("too large".to_owned());
        assert!(version_at(present.as_ref(), &changes, Point::At(2)).is_ok());
        assert!(
            version_at(present.as_ref(), &changes, Point::At(1))
                .unwrap_err()
                .ends_with("too large")
        );
    }
}
