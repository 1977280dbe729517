//! Races between claims.

use std::collections::BTreeSet;

use kontiki_informers::resource::Resource;
use kontiki_rules::keywords::{ClaimPhase, Keyword};
use kontiki_schema::typed::core_v1::{PersistentVolume, PersistentVolumeClaim};
use serde_json::Value;

use super::{Open, Runs, id_if};
use crate::stories::trace::{Id, Trace, is_a};

/// A StatefulSet makes more claims at once than there are free volumes. Any of them may get the
/// last one.
pub(super) fn last_volume(volume: &Value, runs: Runs<'_>) -> Option<Vec<Open>> {
    let id = id_if(volume, &[Resource::PERSISTENT_VOLUME])?;
    let is_free = |it: &Value| {
        is_a(it, &Resource::PERSISTENT_VOLUME)
            && !PersistentVolume::of(it).spec().claim_ref().is_present()
    };
    let runs_out = |run: &Trace| {
        run.writes_to(&id).any(|it| it.ends(is_free)) && !run.after.iter().any(|it| is_free(it))
    };

    let [one, other] = runs.map(pending_claims);
    if !runs.both(runs_out) || one == other || one.len() != other.len() {
        return None;
    }

    let set = runs
        .calm
        .after
        .iter()
        .find_map(|it| id_if(it, &[Resource::STATEFUL_SET]))?;
    let pods = [Open::Survivors, Open::Readiness, Open::Counts].map(|open| open(set.clone()));
    let claims = (&one ^ &other).into_iter().map(Open::Binding);
    Some(claims.chain(pods).collect())
}

fn pending_claims(run: &Trace) -> BTreeSet<Id> {
    let pending = run
        .after
        .iter()
        .filter(|it| ClaimPhase::Pending.is(PersistentVolumeClaim::of(it).status().phase()));
    pending
        .filter_map(|it| id_if(it, &[Resource::PERSISTENT_VOLUME_CLAIM]))
        .collect()
}
