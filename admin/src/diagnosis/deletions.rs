//! Why a deleted object is still there.

use kontiki_rules::keywords::{Keyword, KindName};
use kontiki_schema::typed::{self, core_v1};
use serde_json::Value;

use super::culprit::Suspect;
use super::kind::Kind;
use super::snapshot::{Snapshot, condition, name_of};
use super::{Cause, Finding, Trouble, claims};
use crate::text::age;

/// A deletion may take this long, counted from the end of the grace period.
const DELETION_MAX_S: i64 = 30;
const CLAIM_PROTECTION: &str = "kubernetes.io/pvc-protection";

pub(super) fn findings(snapshot: &Snapshot) -> impl Iterator<Item = Finding> {
    let listed = snapshot
        .everything()
        .filter_map(|object| finding(snapshot, object));
    let others = snapshot.deleting.iter().filter_map(|(collection, object)| {
        let finding = finding(snapshot, object)?;
        Some(Finding {
            collection: collection.clone(),
            ..finding
        })
    });
    listed.chain(others)
}

fn finding(snapshot: &Snapshot, object: &Value) -> Option<Finding> {
    let metadata = typed::metadata(object);
    let name = name_of(object);
    let waited_s = snapshot.seconds_since(metadata.deletion_timestamp());
    if waited_s < DELETION_MAX_S {
        return None;
    }

    let finalizers = metadata.finalizers().to_vec();
    let is_user =
        |pod: &&Value| claims::used_by(core_v1::Pod::of(pod)).any(|claim| claim == name.name);
    let user = if finalizers.contains(&CLAIM_PROTECTION) {
        snapshot.within(Kind::Pod, &name.namespace).find(is_user)
    } else {
        None
    };
    let remaining = [
        "NamespaceFinalizersRemaining",
        "NamespaceContentRemaining",
        "NamespaceDeletionDiscoveryFailure",
    ]
    .into_iter()
    .find_map(|remaining| condition(object, remaining, "True"));

    let why = match (user, remaining, &finalizers[..]) {
        (Some(pod), ..) => format!("the pod {} still uses it", typed::metadata(pod).name()),
        (_, Some(remaining), _) => remaining.message().to_owned(),
        (_, _, []) if KindName::Pod.is(&name.kind) => format!(
            "its node {} has not reported its end",
            core_v1::Pod::of(object).spec().node_name()
        ),
        (_, _, []) => return None,
        (_, _, [one]) => format!("no controller removes its finalizer {one}"),
        (_, _, several) => format!(
            "no controller removes its finalizers {}",
            several.join(", ")
        ),
    };

    let trouble = Trouble::new(
        Cause::Finalizer,
        format!("Its deletion has been waiting for {}: {why}", age(waited_s)),
    );
    Some(
        trouble
            .suspecting([Suspect::Deleted(name.clone())])
            .at(name.clone()),
    )
}
