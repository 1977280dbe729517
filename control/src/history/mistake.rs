//! Finds the changes that make up a whole [`Mistake`], and the order in which to take them back.
//! Pure.
//!
//! A deletion includes what followed from it: the contents of a namespace, the objects of a
//! definition, and the dependents of an owner. What a controller will make again is left to it.

use std::collections::{BTreeMap, BTreeSet};

use kontiki_rules::keywords::{Keyword, KindName};
use kontiki_schema::typed::{self, core_v1};

use super::record::Pool;
use super::restore::{deletion_start, standing};
use super::{Change, Mistake, Subject, Verb};

const NAMESPACES: &str = "namespaces";
const DEFINITIONS: &str = "customresourcedefinitions.apiextensions.k8s.io";
const CLAIMS: &str = "persistentvolumeclaims";
/// No controller can make their content again.
const DATA: [&str; 3] = ["secrets", "configmaps", CLAIMS];
/// Each group may need those before it. All other kinds come in the place of the empty group.
const ORDER: [&[&str]; 9] = [
    &[NAMESPACES, DEFINITIONS],
    &[
        "priorityclasses.scheduling.k8s.io",
        "runtimeclasses.node.k8s.io",
        "storageclasses.storage.k8s.io",
        "ingressclasses.networking.k8s.io",
        "persistentvolumes",
        "serviceaccounts",
        "limitranges",
        "networkpolicies.networking.k8s.io",
        "roles.rbac.authorization.k8s.io",
        "clusterroles.rbac.authorization.k8s.io",
    ],
    &[
        "rolebindings.rbac.authorization.k8s.io",
        "clusterrolebindings.rbac.authorization.k8s.io",
    ],
    &DATA,
    &["services"],
    &[],
    // These could refuse what was there before them, or need a program that is not running yet.
    &["resourcequotas"],
    &["apiservices.apiregistration.k8s.io"],
    &[
        "mutatingwebhookconfigurations.admissionregistration.k8s.io",
        "validatingwebhookconfigurations.admissionregistration.k8s.io",
        "validatingadmissionpolicybindings.admissionregistration.k8s.io",
    ],
];

/// The changes of each object, oldest first.
pub(crate) type Histories = BTreeMap<Subject, Vec<Change>>;

/// What to take back of one object.
#[derive(Debug)]
pub(crate) struct Selected<'a> {
    pub history: &'a [Change],
    /// `Err` says why the object is left as it is.
    pub versions: Result<Vec<i64>, &'static str>,
}

/// The contents of a namespace or a definition cannot come back before it is gone.
#[derive(Debug, thiserror::Error)]
#[error("{kind} {name} is still being deleted; try again once it is gone")]
pub(crate) struct StillDeleting {
    kind: String,
    name: String,
}

/// From the request to delete an object until it is gone.
#[derive(Clone, Copy)]
struct Deletion<'a> {
    start: &'a Change,
    /// Has the whole object.
    end: Option<&'a Change>,
}

/// Whether a record can be a part of a mistake. Most records are of pods, and need not be read.
pub(crate) fn may_matter(pool: Pool, resource: &str) -> bool {
    pool != Pool::Owned || DATA.contains(&resource)
}

/// The objects in the order of their restoration.
pub(crate) fn select<'a>(
    mistake: &Mistake,
    histories: &'a Histories,
) -> Result<Vec<Selected<'a>>, StillDeleting> {
    let deletions = consequences(mistake, histories);
    let is_pending =
        |deletion: &&Deletion<'_>| deletion.end.is_none() && is_container(&deletion.start.subject);
    if let Some(Deletion { start, .. }) = deletions.values().find(is_pending) {
        return Err(StillDeleting {
            kind: start.write.kind.clone(),
            name: start.subject.name.clone(),
        });
    }

    let mut selected = Vec::new();
    for history in histories.values() {
        let is_meant =
            |change: &&Change| is_by(mistake, change) || deletions.contains_key(&change.version);
        let own: Vec<_> = standing(history).into_iter().filter(is_meant).collect();
        let deletion = own.iter().find_map(|change| deletions.get(&change.version));
        if let Some(versions) = verdict(mistake, &own, deletion) {
            selected.push(Selected { history, versions });
        }
    }

    let depths = depths(&deletions);
    selected.sort_by_cached_key(|one| {
        let subject = &one.history[0].subject;
        (
            depths.get(subject).copied().unwrap_or(0),
            rank(&subject.resource),
        )
    });
    Ok(selected)
}

fn is_by(mistake: &Mistake, change: &Change) -> bool {
    matches!(mistake, Mistake::User { name, .. } if *name == change.write.user)
}

/// Whether deleting it deletes other objects that do not name it as their owner.
pub(crate) fn is_container(subject: &Subject) -> bool {
    [NAMESPACES, DEFINITIONS].contains(&subject.resource.as_str())
}

/// `None` if there is nothing to do or to say.
fn verdict(
    mistake: &Mistake,
    own: &[&Change],
    deletion: Option<&Deletion<'_>>,
) -> Option<Result<Vec<i64>, &'static str>> {
    let first = own.first()?;
    let last = deletion.and_then(|deletion| deletion.end);
    let name = &first.subject.name;
    let is_named = matches!(mistake, Mistake::Deletion(subject) if *subject == first.subject);

    match first.write.verb {
        Verb::Created if deletion.is_some() => None,
        Verb::Created => Some(Err("it was created, and undo never deletes")),
        _ if is_named => Some(Ok(own.iter().map(|change| change.version).collect())),
        _ if last.is_some_and(comes_back_by_itself) => None,
        _ if last.is_some_and(|last| last.write.provenance.is_finished) => {
            Some(Err("it had finished, and would run again"))
        }
        _ if deletion.is_none() && name.starts_with("sh.helm.release.") => {
            Some(Err("it is Helm's own record of a release"))
        }
        _ => Some(Ok(own.iter().map(|change| change.version).collect())),
    }
}

/// `end` is the record of its deletion.
fn comes_back_by_itself(end: &Change) -> bool {
    let object = &end.write.before;
    let Subject { resource, name, .. } = &end.subject;
    let metadata = typed::metadata(object);
    let account = core_v1::ServiceAccount::of(object);

    match (resource.as_str(), name.as_str()) {
        ("configmaps", "kube-root-ca.crt") => true,
        ("serviceaccounts", "default") => {
            let is_plain = metadata.labels().is_empty() && metadata.annotations().is_empty();
            is_plain
                && account.image_pull_secrets().is_empty()
                && account.secrets().is_empty()
                && account.automount_service_account_token().is_none()
        }
        _ => metadata
            .owner_references()
            .iter()
            .any(|owner| KindName::Pod.is(owner.kind())),
    }
}

/// The deletions of the mistake, by the version of their start. Those that have been undone count
/// too, so that an interrupted undo finds the rest.
fn consequences<'a>(mistake: &Mistake, histories: &'a Histories) -> BTreeMap<i64, Deletion<'a>> {
    let is_root = |deletion: &Deletion<'_>| match mistake {
        Mistake::User { .. } => is_by(mistake, deletion.start),
        Mistake::Deletion(subject) => *subject == deletion.start.subject,
    };
    let (mut causes, mut rest): (Vec<_>, Vec<_>) = histories
        .values()
        .flat_map(|history| deletions(history))
        .partition(is_root);

    // Breadth first: the effects of one round are the causes of the next.
    let mut found = BTreeMap::new();
    while !causes.is_empty() {
        let uids: BTreeSet<_> = causes.iter().filter_map(Deletion::uid).collect();
        let containers: Vec<_> = causes
            .iter()
            .filter(|cause| is_container(&cause.start.subject))
            .collect();
        let effects;
        (effects, rest) = rest.into_iter().partition(|other: &Deletion<'_>| {
            containers.iter().any(|container| container.contains(other))
                || (other.start.write.is_automatic()
                    && other.owners().any(|uid| uids.contains(uid)))
        });

        found.extend(causes.iter().map(|cause| (cause.start.version, *cause)));
        causes = effects;
    }
    found
}

fn deletions(history: &[Change]) -> impl Iterator<Item = Deletion<'_>> {
    history.iter().enumerate().filter_map(|(at, start)| {
        let end = || {
            history[at..]
                .iter()
                .find(|change| change.write.verb == Verb::Deleted)
        };
        // A deletion that began before these changes is not ours to take back.
        (starts_deletion(start) && deletion_start(history, at) == at)
            .then(|| Deletion { start, end: end() })
    })
}

pub(crate) fn starts_deletion(change: &Change) -> bool {
    match change.write.verb {
        Verb::Deleting => true,
        Verb::Deleted => typed::metadata(&change.write.before)
            .deletion_timestamp()
            .is_none(),
        Verb::Created | Verb::Updated => false,
    }
}

impl<'a> Deletion<'a> {
    fn uid(&self) -> Option<&'a str> {
        Some(self.end?.write.provenance.uid.as_str()).filter(|uid| !uid.is_empty())
    }

    fn owners(&self) -> impl Iterator<Item = &'a str> + use<'a> {
        let references = self
            .end
            .map(|end| typed::metadata(&end.write.before).owner_references());
        references.into_iter().flatten().map(|owner| owner.uid())
    }

    fn contains(&self, other: &Self) -> bool {
        let own = &self.start.subject;
        let inner = &other.start.subject;
        let container = if own.resource == NAMESPACES {
            &inner.namespace
        } else {
            &inner.resource
        };
        let end = self.end.map_or(i64::MAX, |end| end.version);
        *container == own.name && (self.start.version..end).contains(&other.start.version)
    }
}

/// How many restored owners are above each object, which needs their new uids. Claims do not wait:
/// their StatefulSet would make empty ones meanwhile.
fn depths<'a>(deletions: &BTreeMap<i64, Deletion<'a>>) -> BTreeMap<&'a Subject, usize> {
    let by_uid: BTreeMap<_, _> = deletions
        .values()
        .filter_map(|one| Some((one.uid()?, one)))
        .collect();
    let depth = |deletion: &Deletion<'a>| {
        let above = |below: &&Deletion<'a>| below.owners().find_map(|uid| by_uid.get(uid).copied());
        // Owner references can form a cycle.
        std::iter::successors(Some(deletion), above)
            .skip(1)
            .take(ORDER.len())
            .count()
    };

    let waiting = deletions
        .values()
        .filter(|one| one.start.subject.resource != CLAIMS);
    waiting
        .map(|one| (&one.start.subject, depth(one)))
        .collect()
}

fn rank(resource: &str) -> usize {
    let position = |is_it: &dyn Fn(&[&str]) -> bool| ORDER.iter().position(|group| is_it(group));
    position(&|group| group.contains(&resource))
        .or(position(&|group| group.is_empty()))
        .unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::super::{Provenance, Write};
    use super::*;

    const CONTROLLER: &str = "system:kube-controller-manager";

    fn subject(path: &str) -> Subject {
        let [resource, namespace, name] = Vec::from_iter(path.split('/').map(str::to_owned))
            .try_into()
            .unwrap();
        Subject {
            resource,
            namespace,
            name,
        }
    }

    /// Versions count from 1. A deleted object's uid is its name; `extra` is its owner, or the
    /// version that a write has undone.
    fn selected(mistake: &Mistake, steps: &[(&str, Verb, &str, Value)]) -> Vec<String> {
        let mut histories = Histories::new();
        for (version, (user, verb, path, extra)) in (1..).zip(steps) {
            let subject = subject(path);
            let provenance = Provenance {
                uid: subject.name.clone(),
                undoes: Vec::from_iter(extra.as_i64()),
                is_finished: subject.name == "done",
                ..Provenance::default()
            };
            let write = Write {
                verb: *verb,
                user: (*user).to_owned(),
                api_version: String::new(),
                kind: String::new(),
                admission_us: 0,
                before: json!({"metadata": {"ownerReferences": [{"uid": extra}]}}),
                after: Value::Null,
                omitted: None,
                provenance,
            };
            let change = Change {
                version,
                time: Default::default(),
                subject: subject.clone(),
                write,
            };
            histories.entry(subject).or_default().push(change);
        }

        let shown =
            |one: Selected<'_>| format!("{} {:?}", one.history[0].subject.name, one.versions);
        select(mistake, &histories)
            .unwrap()
            .into_iter()
            .map(shown)
            .collect()
    }

    #[test]
    fn a_namespace_comes_back_in_order_also_after_an_interruption() {
        let mut steps = vec![
            ("bob", Verb::Deleted, "secrets/shop/earlier", json!(null)),
            ("ann", Verb::Deleting, "namespaces//shop", json!(null)),
            (
                CONTROLLER,
                Verb::Deleted,
                "secrets/shop/owned",
                json!("web"),
            ),
            (
                CONTROLLER,
                Verb::Deleted,
                "deployments.apps/shop/web",
                json!(null),
            ),
            (CONTROLLER, Verb::Deleted, "secrets/shop/key", json!(null)),
            (
                CONTROLLER,
                Verb::Deleted,
                "jobs.batch/shop/done",
                json!(null),
            ),
            (CONTROLLER, Verb::Deleted, "secrets/other/key", json!(null)),
            (CONTROLLER, Verb::Deleted, "namespaces//shop", json!(null)),
        ];
        let mistake = Mistake::Deletion(subject("namespaces//shop"));
        let all = [
            "shop Ok([2])",
            "key Ok([5])",
            "web Ok([4])",
            "done Err(\"it had finished, and would run again\")",
            "owned Ok([3])",
        ];
        assert_eq!(selected(&mistake, &steps), all);

        steps.push(("ann", Verb::Created, "namespaces//shop", json!(2)));
        steps.push(("ann", Verb::Created, "secrets/shop/key", json!(5)));
        assert_eq!(selected(&mistake, &steps), all[2..]);
    }

    #[test]
    fn a_users_changes_include_their_cascade_and_nothing_of_others() {
        let steps = [
            ("ann", Verb::Updated, "configmaps/shop/site", json!(null)),
            ("bob", Verb::Updated, "configmaps/shop/site", json!(null)),
            (
                "ann",
                Verb::Deleted,
                "widgets.example.com/shop/w",
                json!(null),
            ),
            (CONTROLLER, Verb::Deleted, "secrets/shop/of-w", json!("w")),
            ("ann", Verb::Created, "services/shop/new", json!(null)),
            ("ann", Verb::Created, "services/shop/brief", json!(null)),
            ("ann", Verb::Deleted, "services/shop/brief", json!(null)),
        ];
        let mistake = Mistake::User {
            name: "ann".to_owned(),
            since: Default::default(),
            namespace: String::new(),
        };

        assert_eq!(
            selected(&mistake, &steps),
            [
                "site Ok([1])",
                "new Err(\"it was created, and undo never deletes\")",
                "w Ok([3])",
                "of-w Ok([4])"
            ]
        );
    }
}
