//! Gives a restored claim the local volume that its node has kept.
//!
//! A tenant can forge all of a claim but its uid. So the volume is taken from the history's record
//! of the PersistentVolume, and only if that names the deleted claim's uid. It is created before
//! the claim, and reserved for a uid that the server then gives to that claim alone. An interrupted
//! undo therefore leaves a volume that nobody else can bind, and the next one goes on from there.

use axum::body::Body;
use http::{Method, StatusCode};
use k8s_openapi::api::core::v1::PersistentVolume;
use kontiki_auth::authentication::user::APISERVER;
use kontiki_kinds::catalog::User;
use kontiki_rules::annotations::VOLUME_USED;
use kontiki_rules::keywords::{Keyword, ReclaimPolicy};
use kontiki_rules::local_volumes::{MOVE, MOVE_EXPIRES, RESTORES, STAYS_RETAINED, directory_of};
use kontiki_schema::status::ApiError;
use kube::ResourceExt as _;
use serde_json::json;

use super::super::history::newest;
use super::super::local_volumes::{Location, accepted, typed};
use super::Undoing;
use super::writes::VOLUMES;
use crate::apiserver::api::{WriteOptions, core_kind};
use crate::history::{Subject, Verb};
use crate::{clock, limits};

pub(super) struct KeptVolume {
    location: Location,
    /// The uid that the restored claim has to get.
    pub claim_uid: String,
    /// `None` if an interrupted undo has created it.
    to_create: Option<PersistentVolume>,
}

impl Undoing<'_> {
    /// The volume `name`, if it was that of the deleted claim `uid` and its data is still there.
    pub(super) async fn kept_volume(
        &self,
        name: &str,
        uid: &str,
    ) -> Result<Option<KeptVolume>, ApiError> {
        if name.is_empty() || uid.is_empty() {
            return Ok(None);
        }

        let (volume, is_deleted) = match self.settled_volume(name, uid).await? {
            Some(live) if live.annotations().get(RESTORES).is_some_and(|of| of == uid) => {
                (live, false)
            }
            Some(_) => return Ok(None),
            None => match self.deleted_volume(name).await? {
                Some(deleted) if holder(&deleted) == uid => (reserved_anew(deleted), true),
                _ => return Ok(None),
            },
        };

        Ok(self.find_data(&volume).await?.map(|location| KeptVolume {
            location,
            claim_uid: holder(&volume).to_owned(),
            to_create: is_deleted.then_some(volume),
        }))
    }

    /// Where the data of a deleted volume is. A silent node is an error: to go on without the data
    /// would give the claim an empty volume for good.
    pub(super) async fn find_data(
        &self,
        volume: &PersistentVolume,
    ) -> Result<Option<Location>, ApiError> {
        let Some(location) = self.server.locate_volume(volume).await? else {
            return Ok(None);
        };

        let ask = async {
            let answer = self
                .server
                .ask_about_volume(&location, Method::GET, "", Body::empty())
                .await?;
            // Agents of release 0.4.0 keep nothing, and do not know the method.
            match answer.status() {
                StatusCode::NOT_FOUND | StatusCode::METHOD_NOT_ALLOWED => Ok(false),
                _ => accepted(&location, answer).await.map(|_| true),
            }
        };
        let has_data = ask
            .await
            .map_err(|error| unavailable(&volume.name_any(), error))?;
        Ok(has_data.then_some(location))
    }

    /// Makes the volume ready for its claim. Can be repeated.
    pub(super) async fn bring_back(&self, kept: &KeptVolume) -> Result<(), ApiError> {
        // First, so that no directory is ever in use without an object that names it.
        if let Some(volume) = &kept.to_create {
            let options = WriteOptions::of(User::new(APISERVER, Vec::new()));
            let api = &self.server.inner.api;
            api.create(core_kind(VOLUMES), None, json!(volume), &options)
                .await?;
        }

        let at = &kept.location;
        let restore = async {
            let answer = self
                .server
                .ask_about_volume(at, Method::POST, "/restore", Body::empty());
            accepted(at, answer.await?).await.map(drop)
        };
        restore
            .await
            .map_err(|error| unavailable(&at.directory, error))
    }

    /// The volume `name`, once the controller has done with it what the deletion of the claim `uid`
    /// asks for.
    async fn settled_volume(
        &self,
        name: &str,
        uid: &str,
    ) -> Result<Option<PersistentVolume>, ApiError> {
        let is_going = |volume: &PersistentVolume| {
            let spec = volume.spec.as_ref();
            let policy = spec.and_then(|spec| spec.persistent_volume_reclaim_policy.as_deref());
            directory_of(volume).is_some()
                && holder(volume) == uid
                && policy.and_then(ReclaimPolicy::parse) == Some(ReclaimPolicy::Delete)
        };
        let mut failure = None;
        let wait = async {
            loop {
                let found = self.find(core_kind(VOLUMES), "", name).await?;
                match found.map(typed).transpose()? {
                    Some(volume) if is_going(&volume) => {
                        failure = volume.status.and_then(|status| status.message);
                        tokio::time::sleep(limits::VOLUME_DELETION_POLL).await
                    }
                    settled => return Ok(settled),
                }
            }
        };

        let settled = tokio::time::timeout(limits::VOLUME_DELETION_WAIT, wait).await;
        settled.map_err(|_| {
            let cause = failure.map_or(String::new(), |message| format!(" ({message})"));
            not_yet(name, &format!("it is still being deleted{cause}"))
        })?
    }

    /// As it was last deleted: after an earlier deletion, it may have served another claim.
    async fn deleted_volume(&self, name: &str) -> Result<Option<PersistentVolume>, ApiError> {
        let journal = self.server.inner.api.journal();
        let is_it = |subject: &Subject| subject.resource == VOLUMES && subject.name == name;
        let listed = journal.list_records(0, is_it).await?;

        let last = journal.read_records(newest(&listed, 1)).await?.pop();
        let deletion =
            last.filter(|last| last.write.verb == Verb::Deleted && last.write.omitted.is_none());
        deletion
            .map(|deletion| typed(deletion.write.before))
            .transpose()
    }
}

/// The uid of the volume's claim.
fn holder(volume: &PersistentVolume) -> &str {
    let claim = volume
        .spec
        .as_ref()
        .and_then(|spec| spec.claim_ref.as_ref());
    claim
        .and_then(|claim| claim.uid.as_deref())
        .unwrap_or_default()
}

/// The deleted volume as it is created again, for a claim that does not exist yet.
fn reserved_anew(mut volume: PersistentVolume) -> PersistentVolume {
    let former_uid = holder(&volume).to_owned();
    let spec = volume.spec.get_or_insert_default();
    let was_retained = ReclaimPolicy::Retain.is(&spec.persistent_volume_reclaim_policy);

    let annotations = volume.annotations_mut();
    // `Retain` says nothing on a volume that an undo has left unbound.
    if was_retained && !annotations.contains_key(RESTORES) {
        annotations.insert(STAYS_RETAINED.to_owned(), "true".to_owned());
    }
    annotations.retain(|name, _| name != MOVE && name != MOVE_EXPIRES);
    annotations.insert(RESTORES.to_owned(), former_uid);
    annotations.insert(VOLUME_USED.to_owned(), "true".to_owned());

    volume.metadata.finalizers = None;
    volume.metadata.deletion_timestamp = None;
    volume.metadata.deletion_grace_period_seconds = None;

    let spec = volume.spec.get_or_insert_default();
    spec.persistent_volume_reclaim_policy = Some("Retain".to_owned());
    let claim = spec.claim_ref.get_or_insert_default();
    claim.uid = Some(clock::new_uid());
    claim.resource_version = None;
    volume
}

/// A node that refuses has found a conflict, which no waiting resolves.
fn unavailable(volume: &str, error: ApiError) -> ApiError {
    if error.code == StatusCode::UNPROCESSABLE_ENTITY.as_u16() {
        let message = format!("cannot bring back the volume {volume}: {}", error.message);
        return ApiError::new(409, "", message);
    }
    not_yet(volume, &error.message)
}

fn not_yet(volume: &str, why: &str) -> ApiError {
    let message = format!(
        "cannot bring back the volume {volume} yet: {why}. Try again once its node runs and \
         `kontiki status` has no warning for it. If the machine is lost, delete its Node to go on \
         without the data"
    );
    // Clients retry a 503 for minutes, without showing its message.
    ApiError::new(502, "", message)
}
