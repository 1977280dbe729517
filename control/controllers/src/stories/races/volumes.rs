//! Races between claims.

use std::collections::BTreeSet;

use serde_json::Value;

use super::{Open, Runs, id_if};
use crate::stories::trace::{Id, Trace};

/// A StatefulSet makes more claims at once than there are free volumes. Any of them may get the
/// last one.
pub(super) fn last_volume(volume: &Value, runs: Runs<'_>) -> Option<Vec<Open>> {
    let id = id_if(volume, &["PersistentVolume"])?;
    let is_free = |it: &Value| it["kind"] == "PersistentVolume" && it["spec"]["claimRef"].is_null();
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
        .find_map(|it| id_if(it, &["StatefulSet"]))?;
    let pods = [Open::Survivors, Open::Readiness, Open::Counts].map(|open| open(set.clone()));
    let claims = (&one ^ &other).into_iter().map(Open::Binding);
    Some(claims.chain(pods).collect())
}

fn pending_claims(run: &Trace) -> BTreeSet<Id> {
    let pending = run
        .after
        .iter()
        .filter(|it| it["status"]["phase"] == "Pending");
    pending
        .filter_map(|it| id_if(it, &["PersistentVolumeClaim"]))
        .collect()
}
