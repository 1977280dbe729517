//! Checks the local volumes that pods use: finishes their expansion, and reports the full ones in
//! their claim's status and as an Event.
//!
//! A project quota tells the usage in one system call. Other volumes are walked, and the longer
//! that takes, the more rarely.

#![allow(clippy::disallowed_methods)]

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Instant;

use k8s_openapi::api::core::v1::{
    PersistentVolume, PersistentVolumeClaim, PersistentVolumeClaimCondition,
    PersistentVolumeClaimStatus, Pod,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use k8s_openapi::jiff::Timestamp;
use kontiki_rules::keywords::{Keyword, PodPhase};
use kontiki_rules::local_volumes::Reference;
use kontiki_rules::volumes::VOLUME_FULL;
use kube::api::PostParams;
use kube::{Api, Client, Resource as _, ResourceExt as _};

use super::eviction::disk_usage;
use crate::client::outage::warn_unless_outage;
use crate::client::recorder::{Note, Recorder};
use crate::io::files::Files;
use crate::io::spawn_blocking;
use crate::limits::{VOLUME_CHECK_INTERVAL, VOLUME_MEASURING_PAUSE, VOLUME_RECHECK_INTERVAL};
use crate::pod::driver::context::Context;
use crate::pod::driver::volumes::locate;
use crate::spec::{quantity, spec_of};
use crate::volume::claim::{self, ClaimError};
use crate::volume::local::LocalVolumes;
use crate::volume::plan::VolumeLocation;
use crate::volume::{expansion, quota};

#[derive(Debug, thiserror::Error)]
enum CheckError {
    #[error(transparent)]
    Api(#[from] kube::Error),
    #[error(transparent)]
    Claim(#[from] ClaimError),
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error(transparent)]
    Task(#[from] tokio::task::JoinError),
}

/// The claim through which a pod uses a volume.
struct Use {
    namespace: String,
    claim: String,
    is_starting: bool,
}

/// What the agent remembers of a volume.
struct Watched {
    path: PathBuf,
    check_at: Instant,
    walk_at: Instant,
    walked_bytes: u64,
}

/// Never returns.
pub(crate) async fn follow(client: &Client, context: &Context, recorder: &Recorder) {
    let mut watched = BTreeMap::new();
    loop {
        tokio::time::sleep(VOLUME_RECHECK_INTERVAL).await;
        let files = context.files.clone();
        let pods = context.pod_table.all();
        let Ok(uses) = spawn_blocking(move || uses(&files, pods)).await else {
            continue;
        };
        watched.retain(|path, _| uses.contains_key(path));
        // All volumes share the time for walks.
        let pause = VOLUME_MEASURING_PAUSE.saturating_mul(uses.len() as u32);

        let now = Instant::now();
        for (path, used) in uses {
            let volume = watched.entry(path.clone()).or_insert(Watched {
                path,
                check_at: now,
                walk_at: now,
                walked_bytes: 0,
            });
            if now < volume.check_at {
                continue;
            }

            match volume.check(client, recorder, &used, pause).await {
                Ok(is_full) if is_full || used.is_starting => {}
                Ok(_) => volume.check_at = now + VOLUME_CHECK_INTERVAL,
                Err(error) => warn_unless_outage!(
                    claim = used.claim,
                    error = error.to_string(),
                    "cannot check the size of a volume"
                ),
            }
        }
    }
}

/// Returns the uses of volumes, by the directory of the volume. Blocks.
fn uses(files: &Files, pods: Vec<Pod>) -> BTreeMap<PathBuf, Use> {
    let own = files.persistent_dir();
    let mut uses = BTreeMap::new();
    for pod in pods {
        let phase = pod
            .status
            .as_ref()
            .and_then(|status| status.phase.as_deref());

        for volume in spec_of(&pod).volumes.iter().flatten() {
            if let Some((claim, _)) = claim::claim_of(&pod, volume)
                && let Some(VolumeLocation::Path(path) | VolumeLocation::ReadOnly(path)) =
                    locate(files, &pod, &volume.name)
                && path.parent() == Some(&own)
            {
                let used = Use {
                    namespace: pod.namespace().unwrap_or_default(),
                    claim,
                    is_starting: PodPhase::Pending.is(phase),
                };
                uses.insert(path, used);
            }
        }
    }
    uses
}

impl Watched {
    /// Returns whether the volume is full.
    async fn check(
        &mut self,
        client: &Client,
        recorder: &Recorder,
        used: &Use,
        pause: u32,
    ) -> Result<bool, CheckError> {
        let claims = Api::<PersistentVolumeClaim>::namespaced(client.clone(), &used.namespace);
        let mut claim = claims.get(&used.claim).await?;
        let name = claim
            .spec
            .as_ref()
            .and_then(|spec| spec.volume_name.as_ref());
        let volume: PersistentVolume = Api::all(client.clone())
            .get(name.ok_or(ClaimError::Unbound)?)
            .await?;
        // The claim may have been replaced by one with the same name.
        let is_same = |path: &Path| path.file_name() == self.path.file_name();
        if !matches!(claim::source(&claim, &volume)?, claim::Source::Local { path, .. } if is_same(&path))
        {
            return Ok(false);
        }

        self.note_request(&volume).await?;

        let path = self.path.clone();
        let limit_bytes = quota::limit_bytes(&volume);
        let (used_bytes, is_limited) =
            match spawn_blocking(move || quota::apply(&path, limit_bytes)).await?? {
                Some(counted) => (counted, limit_bytes.is_some()),
                None => (self.walk(pause).await?, false),
            };
        let size_bytes = expansion::size_bytes(&volume);
        let finding = finding(used_bytes, size_bytes, is_limited);

        let before = claim.status.clone();
        let has_grown = expansion::capacity_bytes(&claim).unsigned_abs() < size_bytes;
        let status = claim.status.get_or_insert_default();
        if has_grown {
            status.capacity = volume.spec.and_then(|spec| spec.capacity);
        }
        let is_news = set_condition(status, finding.as_ref(), Timestamp::now());

        if claim.status != before {
            claims
                .replace_status(&used.claim, &PostParams::default(), &claim)
                .await?;
        }
        if is_news && let Some(note) = finding.clone() {
            recorder.record_object(claim.object_ref(&()), note);
        }
        Ok(finding.is_some())
    }

    /// The size and the reclaim policy may have changed since the pod has started. The node needs
    /// them when the API is away, or has forgotten the volume.
    async fn note_request(&self, volume: &PersistentVolume) -> Result<(), CheckError> {
        let (Some(dir), Some(volume)) = (self.path.parent(), Reference::of(volume, true)) else {
            return Ok(());
        };
        let volumes = LocalVolumes { dir: dir.into() };
        let note = move || volumes.note_owner(volume.directory(), None, volume.request.as_ref());
        Ok(spawn_blocking(note).await?)
    }

    async fn walk(&mut self, pause: u32) -> Result<u64, CheckError> {
        if self.walk_at <= Instant::now() {
            let path = self.path.clone();
            let (found, took) = spawn_blocking(move || {
                let started = Instant::now();
                (disk_usage::measure(&path, Path::new("")), started.elapsed())
            })
            .await?;

            self.walk_at = Instant::now() + took * pause;
            self.walked_bytes = found?.bytes;
        }
        Ok(self.walked_bytes)
    }
}

fn finding(used_bytes: u64, size_bytes: u64, is_limited: bool) -> Option<Note> {
    let size = quantity::binary(size_bytes);
    // Writes fail a little below the limit.
    let is_near = used_bytes >= size_bytes - size_bytes / 100;

    let (reason, fact) = if used_bytes > size_bytes {
        // Rounded down to two digits, or a growing volume would cost a write at each check.
        let percent = u128::from(used_bytes) * 100 / u128::from(size_bytes.max(1));
        let percent = percent - percent % 10_u128.pow(percent.ilog10() - 1);
        (
            "VolumeSizeExceeded",
            format!("is past its size of {size}, at {percent}% or more"),
        )
    } else if is_limited && is_near {
        (
            "VolumeLimitReached",
            format!("has reached its limit of {size}"),
        )
    } else {
        return None;
    };

    Some(Note {
        is_warning: true,
        reason,
        message: format!("The volume {fact}. Delete files, or raise the claim's request"),
        field_path: None,
    })
}

/// Returns whether the volume has just become full.
fn set_condition(
    status: &mut PersistentVolumeClaimStatus,
    finding: Option<&Note>,
    now: Timestamp,
) -> bool {
    let conditions = status.conditions.as_mut();
    let earlier =
        conditions.and_then(|all| all.extract_if(.., |it| it.type_ == VOLUME_FULL).next());
    let Some(finding) = finding else {
        return false;
    };

    let is_news = earlier.is_none();
    let condition = PersistentVolumeClaimCondition {
        type_: VOLUME_FULL.to_owned(),
        status: "True".to_owned(),
        reason: Some(finding.reason.to_owned()),
        message: Some(finding.message.clone()),
        last_transition_time: earlier.map_or(Some(Time(now)), |it| it.last_transition_time),
        last_probe_time: None,
    };
    status.conditions.get_or_insert_default().push(condition);
    is_news
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use kube::client::Body;
    use parking_lot::Mutex;
    use serde_json::{Value, json};

    use super::*;

    /// Checks a volume of this size against an API with only that and the claim. Returns the claim.
    async fn checked(path: &Path, size: &str, claim: Value) -> Value {
        let volume = json!({"spec": {"capacity": {"storage": size}, "local": {"path": path}}});
        let claim = Arc::new(Mutex::new(claim));
        let stored = claim.clone();
        let api = tower::service_fn(move |request: http::Request<Body>| {
            let stored = stored.clone();
            let volume = request.uri().path().ends_with("/v").then(|| volume.clone());
            async move {
                if request.uri().path().ends_with("/c/status") {
                    let body = request.into_body().collect_bytes().await.unwrap();
                    *stored.lock() = serde_json::from_slice(&body).unwrap();
                }
                let answer = volume.unwrap_or_else(|| stored.lock().clone());
                io::Result::Ok(http::Response::new(Body::from(
                    answer.to_string().into_bytes(),
                )))
            }
        });
        let client = Client::new(api, "a");
        let (recorder, _events) = crate::client::recorder::recorder(client.clone(), "n".into());

        let now = Instant::now();
        let mut volume = Watched {
            path: path.into(),
            check_at: now,
            walk_at: now,
            walked_bytes: 0,
        };
        let used = Use {
            namespace: "a".into(),
            claim: "c".into(),
            is_starting: false,
        };
        volume.check(&client, &recorder, &used, 0).await.unwrap();
        claim.lock().clone()
    }

    #[tokio::test]
    async fn a_claim_is_full_until_its_volume_has_grown() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join("file"), vec![1; 64 << 10]).unwrap();

        let full = checked(dir.path(), "16Ki", json!({"spec": {"volumeName": "v"}})).await;
        assert_eq!(full["status"]["conditions"][0]["type"], VOLUME_FULL);

        let grown = checked(dir.path(), "1Mi", full).await;
        assert_eq!(
            grown["status"],
            json!({"capacity": {"storage": "1Mi"}, "conditions": []})
        );
    }

    #[test]
    fn a_volume_is_full_near_its_limit_or_past_its_size() {
        let reason = |used, is_limited| finding(used, 1000, is_limited).map(|note| note.reason);

        assert_eq!(reason(989, true), None);
        assert_eq!(reason(990, true), Some("VolumeLimitReached"));
        assert_eq!(reason(1000, false), None);
        assert_eq!(reason(1001, false), Some("VolumeSizeExceeded"));
        assert_eq!(reason(u64::MAX, true), Some("VolumeSizeExceeded"));
    }

    #[test]
    fn slight_growth_changes_no_status() {
        let mut status = PersistentVolumeClaimStatus::default();
        assert!(set_condition(
            &mut status,
            finding(2000, 1000, false).as_ref(),
            Timestamp::MIN
        ));

        let before = status.clone();
        assert!(!set_condition(
            &mut status,
            finding(2090, 1000, false).as_ref(),
            Timestamp::MAX
        ));
        assert_eq!(status, before);
    }
}
