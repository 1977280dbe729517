//! Computes earlier versions of an object.
//!
//! All functions take the object's changes oldest first, and its [`essence`] as it is now, or
//! `None`.

use std::collections::BTreeSet;

use kontiki_schema::typed;
use serde_json::Value;

use super::delta::{DERIVED_ANNOTATIONS, essence, is_in_effect, revert};
use super::{Change, Point, Verb, Write};
use crate::object::{AnyObject, copy_metadata_field, edit_metadata};

/// Why an earlier version of an object cannot be had.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RestoreError {
    #[error("version {0} is not in its history")]
    UnknownVersion(i64),
    #[error("the content of version {version} is not known: {why}")]
    Omitted { version: i64, why: String },
    #[error("its deletion is not in the history")]
    UnrecordedDeletion,
    #[error(
        "version {version} was written as {api_version}, and later ones in another API version"
    )]
    OtherApiVersion { version: i64, api_version: String },
    #[error("no user has changed it since its creation, or since the history begins")]
    Unchanged,
    #[error("it did not exist at that point; undo never deletes")]
    DidNotExist,
    #[error("{user} has created it again")]
    Recreated { user: String },
    #[error("somebody else has deleted it since")]
    DeletedSince,
    #[error("the fields of version {0} have changed again since")]
    Overwritten(i64),
}

/// The object that a change found, given the one that it left.
fn preceding(left: Option<Value>, change: &Change) -> Result<Option<Value>, RestoreError> {
    let version = change.version;
    let Write {
        verb,
        before,
        after,
        api_version,
        omitted,
        ..
    } = &change.write;

    if let Some(why) = omitted {
        return Err(RestoreError::Omitted {
            version,
            why: why.clone(),
        });
    }

    match (verb, left) {
        (Verb::Created, _) => Ok(None),
        (Verb::Deleted, _) => Ok(Some(before.clone())),
        (Verb::Updated | Verb::Deleting, None) => Err(RestoreError::UnrecordedDeletion),
        (_, Some(left)) if AnyObject(&left).api_version() != Some(api_version) => {
            Err(RestoreError::OtherApiVersion {
                version,
                api_version: api_version.clone(),
            })
        }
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

/// An object without some of its changes.
#[derive(Debug)]
pub(crate) struct Past<'a> {
    pub object: Value,
    /// Oldest first.
    pub undone: Vec<&'a Change>,
}

impl<'a> Past<'a> {
    pub(crate) fn versions(&self) -> Vec<i64> {
        self.undone.iter().map(|change| change.version).collect()
    }

    /// The record of the object's deletion, if that is undone.
    pub(crate) fn deletion(&self) -> Option<&'a Write> {
        let mut writes = self.undone.iter().map(|change| &change.write);
        writes.find(|write| write.verb == Verb::Deleted)
    }

    /// The `managedFields` of that time. `None` if they are those of now, or were not recorded.
    pub(crate) fn managers(&self) -> Option<&'a Vec<Value>> {
        let mut lists = self
            .undone
            .iter()
            .map(|change| &change.write.provenance.managers);
        lists.find(|managers| !managers.is_empty())
    }
}

/// The object at `point`, or why it cannot be had.
pub(crate) fn version_at<'a>(
    present: Option<&Value>,
    changes: &'a [Change],
    point: Point,
) -> Result<Past<'a>, RestoreError> {
    let first_undone = match point {
        Point::At(version) => position(changes, version)? + 1,
        Point::Before(version) => position(changes, version)?,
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
                // It was created again, so go back to before the deletion that precedes this.
                Some((at @ 1.., _)) => at - 1,
                _ => return Err(RestoreError::Unchanged),
            }
        }
    };

    earlier(present, &changes[deletion_start(changes, first_undone)..])
}

/// The object without these changes, and with those of others.
pub(crate) fn without<'a>(
    present: Option<&Value>,
    changes: &'a [Change],
    versions: &[i64],
) -> Result<Past<'a>, RestoreError> {
    let positions = versions.iter().map(|version| position(changes, *version));
    let positions = positions.collect::<Result<BTreeSet<usize>, RestoreError>>()?;
    let is_deletion =
        |at: &usize| matches!(changes[*at].write.verb, Verb::Deleting | Verb::Deleted);
    let deletion = positions
        .iter()
        .copied()
        .find(is_deletion)
        .unwrap_or(changes.len());

    let is_of_another = |change: &&Change| {
        change.write.verb == Verb::Created
            && !change.write.is_automatic()
            && !versions.contains(&change.version)
    };
    if let Some(change) = standing(&changes[deletion..])
        .into_iter()
        .find(is_of_another)
    {
        return Err(RestoreError::Recreated {
            user: change.write.user.clone(),
        });
    }
    if present.is_none() && deletion == changes.len() {
        return Err(RestoreError::DeletedSince);
    }

    let mut past = earlier(present, &changes[deletion..])?;
    for change in positions.range(..deletion).rev().map(|at| &changes[*at]) {
        let Write {
            before,
            after,
            omitted,
            ..
        } = &change.write;
        if omitted.is_none() && !is_in_effect(&past.object, before, after) {
            return Err(RestoreError::Overwritten(change.version));
        }

        past.object = preceding(Some(past.object), change)?.ok_or(RestoreError::DidNotExist)?;
        past.undone.insert(0, change);
    }
    Ok(past)
}

fn position(changes: &[Change], version: i64) -> Result<usize, RestoreError> {
    let found = changes.iter().position(|change| change.version == version);
    found.ok_or(RestoreError::UnknownVersion(version))
}

fn earlier<'a>(present: Option<&Value>, undone: &'a [Change]) -> Result<Past<'a>, RestoreError> {
    let state = undone.iter().rev().try_fold(present.cloned(), preceding)?;
    Ok(Past {
        object: state.ok_or(RestoreError::DidNotExist)?,
        undone: undone.iter().collect(),
    })
}

/// Where the deletion began that ends at `at`; for another change, `at` itself. On its way out an
/// object loses its finalizers.
pub(crate) fn deletion_start(changes: &[Change], at: usize) -> usize {
    if changes
        .get(at)
        .is_none_or(|change| change.write.verb != Verb::Deleted)
    {
        return at;
    }

    let previous = changes[..at]
        .iter()
        .rposition(|change| change.write.verb != Verb::Updated);
    previous
        .filter(|start| changes[*start].write.verb == Verb::Deleting)
        .unwrap_or(at)
}

/// The changes that are no undo, and that no undo has taken back.
pub(crate) fn standing(changes: &[Change]) -> Vec<&Change> {
    let mut undone = BTreeSet::<i64>::new();
    let mut standing = Vec::new();
    for change in changes.iter().rev() {
        let undoes = &change.write.provenance.undoes;
        if !undone.contains(&change.version) {
            undone.extend(undoes);
            standing.extend(undoes.is_empty().then_some(change));
        }
    }
    standing.reverse();
    standing
}

/// The body of the update that turns `live` into a past version. What the history leaves out stays
/// as it is.
pub(crate) fn update_of(live: &Value, mut past: Value) -> Value {
    copy_metadata_field(live, &mut past, "resourceVersion");

    for key in DERIVED_ANNOTATIONS {
        if let Some(value) = typed::metadata(live).annotations().get(key) {
            let mut metadata = edit_metadata(&mut past);
            metadata.annotations().create().entry(key).set(value);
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
                provenance: Default::default(),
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
        version_at(present.as_ref(), &changes, point).map_or_else(
            |why| why.to_string(),
            |past| past.object["spec"].to_string(),
        )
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
    fn one_users_changes_go_unless_another_has_built_on_them() {
        let (present, changes) = story(&[
            ("ann", json!({"a": 1, "b": 1})),
            ("ann", json!({"a": 2, "b": 1})),
            ("ann", json!({"a": 2, "b": 2})),
            ("bob", json!({"a": 2, "b": 3})),
        ]);
        let spec = |versions: &[i64]| {
            without(present.as_ref(), &changes, versions)
                .map(|past| past.object["spec"].to_string())
        };

        assert_eq!(spec(&[2]).unwrap(), r#"{"a":1,"b":3}"#);
        assert_eq!(
            spec(&[2, 3]).unwrap_err().to_string(),
            "the fields of version 3 have changed again since"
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
                .to_string()
                .ends_with("too large")
        );
    }
}
