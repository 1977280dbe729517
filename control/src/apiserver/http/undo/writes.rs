//! The writes that restore one object, and what they need to know about the cluster.

use std::sync::Arc;

use axum::body::Body;
use http::header::CONTENT_TYPE;
use http::{Method, Request};
use kontiki_auth::authorization::Decision;
use kontiki_kinds::catalog::Kind;
use kontiki_kinds::catalog::json_fields::{set_meta, text};
use kontiki_rules::keywords::{Keyword, ReclaimPolicy};
use kontiki_schema::apply::inherit_owners;
use kontiki_schema::status::ApiError;
use kontiki_schema::typed::{self, core_v1};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::{Value, json};

use super::super::history::access;
use super::super::{local_volumes, respond};
use super::kept_volume::KeptVolume;
use super::{Mode, Undoing};
use crate::apiserver::api::{ObjectKey, core_kind};
use crate::history::delta::{essence, mask};
use crate::history::identity::{self, Surroundings, Volume};
use crate::history::mistake::is_container;
use crate::history::restore::{self, Past, RestoreError};
use crate::history::{Change, Point, Restoration, Subject, Undo};
use crate::plan::helm::ReleaseName;

pub(super) const VOLUMES: &str = "persistentvolumes";
const CLAIMS: &str = "persistentvolumeclaims";

#[derive(Clone, Copy)]
pub(super) enum Goal<'a> {
    Point(Point),
    /// These versions.
    Without(&'a [i64]),
}

/// Why an object cannot be restored. The undo of several objects leaves it out, and goes on.
#[derive(Debug, thiserror::Error)]
pub(super) enum Obstacle {
    #[error(transparent)]
    History(RestoreError),
    #[error("{}", .0.message)]
    Forbidden(ApiError),
    #[error("its kind is not served; undo its definition's deletion first")]
    NotServed,
    #[error("it is still being deleted; try again once it is gone")]
    Terminating,
    #[error("it comes back with the undo of its claim")]
    FollowsClaim,
    #[error(
        "its data is kept, but another claim has its name now. Stop what creates that one, \
         delete it, and run `kontiki undo -n {namespace} pvc/{name} --before {version}`"
    )]
    ClaimReplaced {
        namespace: String,
        name: String,
        version: i64,
    },
}

pub(super) struct Prepared {
    /// For the caller.
    pub undo: Undo,
    /// Empty if nothing changes, or if the kind is not served yet.
    pub writes: Vec<Write>,
    /// The versions of a Secret that a refusal may quote. Empty for other kinds.
    pub secrets: Vec<Value>,
    /// What has to come back before the writes of a claim.
    pub kept: Option<KeptVolume>,
}

pub(super) struct Write {
    method: Method,
    path: String,
    body: Value,
    restoration: Option<Restoration>,
}

impl Write {
    pub(super) fn request(&self, mode: Mode) -> Result<Request<Body>, ApiError> {
        let dry_run = match mode {
            Mode::DryRun => "&dryRun=All",
            Mode::Write => "",
        };
        let content_type = match self.method {
            Method::PATCH => "application/merge-patch+json",
            _ => "application/json",
        };

        let mut request = Request::builder()
            .method(&self.method)
            .uri(format!("{}?fieldManager=kontiki-undo{dry_run}", self.path))
            .header(CONTENT_TYPE, content_type);
        if let Some(restoration) = &self.restoration {
            request = request.extension(restoration.clone());
        }
        request
            .body(respond::encoded(&self.body).into())
            .map_err(ApiError::internal)
    }
}

impl Undoing<'_> {
    /// The inner error says why there is no such version. `changes` are not empty, and `earlier`
    /// are the undos that will be done before this one.
    pub(super) async fn prepare(
        &self,
        changes: &[Change],
        kind: Option<&Arc<Kind>>,
        live: Option<Value>,
        goal: Goal<'_>,
        earlier: &[&Undo],
    ) -> Result<Result<Prepared, Obstacle>, ApiError> {
        let Change {
            subject,
            version,
            write: last,
            ..
        } = changes.last().expect("the caller has checked");
        if live
            .as_ref()
            .is_some_and(|live| typed::metadata(live).deletion_timestamp().is_some())
        {
            return Ok(Err(Obstacle::Terminating));
        }

        let present = live.as_ref().map(essence);
        let past = match goal {
            Goal::Point(point) => restore::version_at(present.as_ref(), changes, point),
            Goal::Without(versions) => restore::without(present.as_ref(), changes, versions),
        };
        let past = match past {
            Ok(past) => past,
            Err(why) => return Ok(Err(Obstacle::History(why))),
        };

        let former = with_former_managers(&past, live.as_ref());
        let kept = match self.data_of(subject, &past, live.is_some()).await? {
            Ok(kept) => kept,
            Err(why) => return Ok(Err(why)),
        };

        let mut restored = former.clone();
        let mut caveats = Vec::new();
        let mut writes = Vec::new();
        match (past.deletion(), &present) {
            (Some(_), Some(present)) => {
                identity::prepare_replacement(&subject.resource, &mut restored, present)
            }
            (Some(deletion), None) => {
                let (mut around, release) = self
                    .surroundings(subject, &former, &deletion.provenance.uid, earlier)
                    .await?;
                if kept.is_some() {
                    around.volume = Volume::Available;
                }
                caveats = identity::prepare_creation(&subject.resource, &mut restored, &around);

                // Marked as a restoration, so that a later undo does not take it for the user's change.
                let restoration = Restoration {
                    undoes: past.versions(),
                    has_managers: false,
                    uid: None,
                };
                writes.extend(release.map(|write| Write {
                    restoration: Some(restoration),
                    ..write
                }));

                if is_container(subject)
                    && matches!(goal, Goal::Point(Point::At(_) | Point::Before(_)))
                {
                    caveats.push(
                        "Its objects come back only with an undo that names no version.".to_owned(),
                    );
                }
            }
            (None, _) => caveats.extend(ReleaseName::of(&former).map(|release| {
                format!(
                    "Helm does not learn of this: the next upgrade of {} applies its chart again.",
                    release.name
                )
            })),
        }

        let mut present = present.unwrap_or_default();
        let mut shown = essence(&restored);
        // Compare before masking hides the values.
        let has_changes = present != shown;
        let is_secret = subject.is_secret();
        mask(is_secret, &mut present, &mut shown);
        if has_changes && let Some(kind) = kind {
            let versions = [&former, &restored];
            let uid = kept.as_ref().map(|kept| kept.claim_uid.clone());
            writes.push(main_write(
                kind,
                subject,
                &past,
                versions,
                live.as_ref(),
                uid,
            ));
        }

        let undo = Undo {
            subject: subject.clone(),
            kind: last.kind.clone(),
            present,
            restored: shown,
            changes: has_changes,
            caveats,
            basis: *version,
        };
        let secrets = if is_secret {
            live.into_iter().chain([restored]).collect()
        } else {
            Vec::new()
        };

        Ok(Ok(Prepared {
            undo,
            writes,
            secrets,
            kept,
        }))
    }

    /// The kept volume of a deleted claim. The inner error refuses an undo that would miss the
    /// data.
    async fn data_of(
        &self,
        subject: &Subject,
        past: &Past<'_>,
        exists: bool,
    ) -> Result<Result<Option<KeptVolume>, Obstacle>, ApiError> {
        let Some(deletion) = past.deletion() else {
            return Ok(Ok(None));
        };

        if subject.resource == VOLUMES && !exists {
            let volume = local_volumes::typed(past.object.clone())?;
            let spec = core_v1::PersistentVolume::of(&past.object).spec();
            let policy = ReclaimPolicy::parse(spec.persistent_volume_reclaim_policy());
            if policy == Some(ReclaimPolicy::Delete) && self.find_data(&volume).await?.is_some() {
                return Ok(Err(Obstacle::FollowsClaim));
            }
        }
        if subject.resource != CLAIMS {
            return Ok(Ok(None));
        }

        let name = text(&deletion.before, "/spec/volumeName");
        let kept = self.kept_volume(name, &deletion.provenance.uid).await?;
        if kept.is_some() && exists {
            return Ok(Err(Obstacle::ClaimReplaced {
                namespace: subject.namespace.clone(),
                name: subject.name.clone(),
                version: past.undone[0].version,
            }));
        }
        Ok(Ok(kept))
    }

    /// Also returns the write that frees a claim's volume for it.
    async fn surroundings(
        &self,
        subject: &Subject,
        object: &Value,
        uid: &str,
        earlier: &[&Undo],
    ) -> Result<(Surroundings, Option<Write>), ApiError> {
        let api = &self.server.inner.api;
        let mut around = Surroundings::default();
        let mut release = None;
        let is_coming = |kind: &str, name: &str| {
            earlier.iter().any(|undo| {
                let is_near = ["", &subject.namespace].contains(&undo.subject.namespace.as_str());
                undo.kind == kind && undo.subject.name == name && is_near
            })
        };
        let uid_of = async |kind: &Arc<Kind>, name: &str| {
            let found = self.find(kind, &subject.namespace, name).await?;
            Ok::<_, ApiError>(found.map(|found| typed::metadata(&found).uid().to_owned()))
        };

        let catalog = api.catalog();
        for owner in typed::metadata(object).owner_references() {
            let group = owner
                .api_version()
                .split_once('/')
                .map_or("", |(group, _)| group);
            let mut kinds = catalog.kinds().iter().filter(|kind| kind.is_stored());
            let found = match kinds.find(|kind| kind.kind == owner.kind() && kind.group == group) {
                Some(kind) => uid_of(kind, owner.name()).await?,
                None => None,
            };
            let restored = is_coming(owner.kind(), owner.name()).then(|| owner.uid().to_owned());
            around.owners.push(found.or(restored));
        }

        match (
            subject.resource.as_str(),
            identity::account_of(object),
            text(object, "/spec/volumeName"),
        ) {
            ("secrets", Some(name), _) => {
                let found = uid_of(core_kind("serviceaccounts"), name).await?;
                around.has_account = found.is_some() || is_coming("ServiceAccount", name);
            }
            ("services", ..) => {
                let services = api.cache(core_kind("services"));
                services.wait_for_latest().await?;
                around.taken = identity::claims_of(object);
                around
                    .taken
                    .retain(|claim| !services.holders(std::slice::from_ref(claim)).is_empty());
            }
            ("persistentvolumeclaims", _, name) if is_coming("PersistentVolume", name) => {
                around.volume = Volume::Available;
            }
            ("persistentvolumeclaims", _, name) if !name.is_empty() => {
                (around.volume, release) = self.volume(name, object, uid).await?;
            }
            _ => {}
        }
        Ok((around, release))
    }

    async fn volume(
        &self,
        name: &str,
        claim: &Value,
        uid: &str,
    ) -> Result<(Volume, Option<Write>), ApiError> {
        let kind = core_kind(VOLUMES);
        let Some(found) = self.find(kind, "", name).await? else {
            return Ok((Volume::Gone, None));
        };

        let patch = access("patch", VOLUMES, "", name);
        let decision = self.server.inner.gate.decide(self.user, &patch).await?;
        let volume = Volume::of(&found, claim, uid, decision == Decision::Allowed);

        // Without the uid, the volume is reserved for the claim of that name.
        let release = (volume == Volume::Retained { may_patch: true }).then(|| Write {
            method: Method::PATCH,
            path: path(kind, "", name),
            body: json!({
                "metadata": {"resourceVersion": typed::metadata(&found).resource_version()},
                "spec": {"claimRef": {"uid": null, "resourceVersion": null}},
            }),
            restoration: None,
        });
        Ok((volume, release))
    }

    pub(super) async fn find(
        &self,
        kind: &Arc<Kind>,
        namespace: &str,
        name: &str,
    ) -> Result<Option<Value>, ApiError> {
        let key = ObjectKey::new(kind, kind.namespaced.then_some(namespace), name);
        match self.server.inner.api.get(key).await {
            Err(error) if error.code == 404 => Ok(None),
            found => found.map(Some),
        }
    }
}

/// The past object, alive and with the managers that it had.
fn with_former_managers(past: &Past<'_>, live: Option<&Value>) -> Value {
    let recorded = past.managers().map(|managers| json!(managers));
    let unchanged = || typed::metadata(live?).json().get("managedFields").cloned();

    let mut object = past.object.clone();
    set_meta(&mut object, "managedFields", recorded.or_else(unchanged));
    set_meta(&mut object, "deletionTimestamp", None);
    set_meta(&mut object, "deletionGracePeriodSeconds", None);
    object
}

fn main_write(
    kind: &Kind,
    subject: &Subject,
    past: &Past<'_>,
    [former, restored]: [&Value; 2],
    live: Option<&Value>,
    uid: Option<String>,
) -> Write {
    let (method, name, mut body) = match live {
        Some(live) => (
            Method::PUT,
            &*subject.name,
            restore::update_of(live, restored.clone()),
        ),
        None => (Method::POST, "", restored.clone()),
    };

    // The tool that managed the fields has to be able to change them again, and to remove them.
    let sources: Vec<_> = [former].into_iter().chain(live).collect();
    inherit_owners(kind.type_ref(), &sources, &mut body);
    let restoration = Restoration {
        undoes: past.versions(),
        has_managers: !typed::metadata(&body).managed_fields().is_empty(),
        uid,
    };

    Write {
        method,
        path: path(kind, &subject.namespace, name),
        body,
        restoration: Some(restoration),
    }
}

/// Returns the path of an object or, without a name, of its collection.
fn path(kind: &Kind, namespace: &str, name: &str) -> String {
    let segment = |text| format!("/{}", utf8_percent_encode(text, NON_ALPHANUMERIC));
    let root = if kind.group.is_empty() { "api" } else { "apis" };
    let namespace = if kind.namespaced {
        format!("/namespaces{}", segment(namespace))
    } else {
        String::new()
    };
    let name = if name.is_empty() {
        String::new()
    } else {
        segment(name)
    };

    format!(
        "/{root}/{}{namespace}/{}{name}",
        kind.api_version(),
        kind.resource
    )
}
