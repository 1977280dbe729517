//! The request that a tool sends for an object. Pure.

use std::sync::Arc;

use http::Method;
use kontiki_informers::resource::Resource;
use kontiki_kinds::catalog::json_fields::set_meta;
use kontiki_schema::apply::{LAST_APPLIED, encode_last_applied, read_last_applied};
use kontiki_schema::patch::{self, Versions};
use kontiki_schema::typed;
use serde_json::Value;

use super::helm::{self, Release};
use super::sandbox::built_in;
use super::tool::KUBECTL;

const CLIENT_SIDE_MANAGER: &str = "kubectl-client-side-apply";
const EDITOR_MANAGER: &str = "kontiki-ui";

#[derive(Clone, Debug)]
pub(super) enum Applier {
    ClientSide,
    ServerSide {
        manager: String,
        forces: bool,
    },
    Helm {
        release: Arc<Release>,
        forces: bool,
    },
    /// Sends the difference from this version, as `kubectl edit` does.
    Editor(Arc<Value>),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verb {
    Create,
    Apply { forces: bool },
    StrategicPatch,
    MergePatch,
}

#[derive(Clone, Debug)]
pub(super) struct Request {
    pub verb: Verb,
    pub manager: String,
    pub body: Value,
}

impl Verb {
    pub(super) fn method(self) -> Method {
        match self {
            Self::Create => Method::POST,
            Self::Apply { .. } | Self::StrategicPatch | Self::MergePatch => Method::PATCH,
        }
    }

    pub(super) fn content_type(self) -> &'static str {
        match self {
            Self::Create => "application/json",
            Self::Apply { .. } => "application/apply-patch+yaml",
            Self::StrategicPatch => "application/strategic-merge-patch+json",
            Self::MergePatch => "application/merge-patch+json",
        }
    }
}

impl Applier {
    /// The command, as a user would type it.
    pub(super) fn description(&self) -> String {
        let force = |forces: &bool| if *forces { " --force-conflicts" } else { "" };
        match self {
            Self::ClientSide => "kubectl apply".to_owned(),
            Self::ServerSide { manager, forces } if manager == KUBECTL => {
                format!("kubectl apply --server-side{}", force(forces))
            }
            Self::ServerSide { manager, forces } => {
                format!(
                    "kubectl apply --server-side --field-manager={manager}{}",
                    force(forces)
                )
            }
            Self::Helm { release, forces } => release.description() + force(forces),
            Self::Editor(_) => "an edit".to_owned(),
        }
    }

    /// `None` if the tool finds nothing to send.
    pub(super) fn request(
        &self,
        resource: &Resource,
        given: &Value,
        live: Option<&Value>,
    ) -> Option<Request> {
        let mut new = given.clone();
        let request = |verb, manager: &str, body| {
            Some(Request {
                verb,
                manager: manager.to_owned(),
                body,
            })
        };

        match (self, live) {
            (Self::ServerSide { manager, forces }, _) => {
                request(Verb::Apply { forces: *forces }, manager, new)
            }
            (Self::ClientSide, None) => {
                add_last_applied(&mut new);
                drop_nulls(&mut new);
                request(Verb::Create, CLIENT_SIDE_MANAGER, new)
            }
            (Self::ClientSide, Some(live)) => {
                add_last_applied(&mut new);
                let last = &read_last_applied(live).unwrap_or_default();
                let new = &new;
                patch_request(resource, CLIENT_SIDE_MANAGER, Versions { last, new, live })
            }
            (Self::Editor(_), None) => request(Verb::Create, EDITOR_MANAGER, new),
            (Self::Editor(last), Some(_)) => patch_request(
                resource,
                EDITOR_MANAGER,
                Versions {
                    last,
                    new: &new,
                    live: last,
                },
            ),
            (Self::Helm { release, forces }, _) => {
                if !helm::is_hook(given) {
                    release.add_metadata(&mut new);
                }
                let has_name = !typed::metadata(given).name().is_empty();
                match live {
                    _ if release.is_server_side && has_name => {
                        request(Verb::Apply { forces: *forces }, helm::MANAGER, new)
                    }
                    Some(live) if !helm::is_hook(given) => {
                        helm_patch(resource, release, &new, live)
                    }
                    _ => request(Verb::Create, helm::MANAGER, new),
                }
            }
        }
    }
}

fn helm_patch(
    resource: &Resource,
    release: &Release,
    new: &Value,
    live: &Value,
) -> Option<Request> {
    // Helm removes nothing from an object that it adopts.
    let last = release.last_version(new).unwrap_or(new);
    // Of a custom resource it sends only what the chart has changed, and so never corrects a drift.
    let ignores_live = built_in(resource).is_none() && release.manifest.is_some();
    let live = if ignores_live { last } else { live };
    patch_request(resource, helm::MANAGER, Versions { last, new, live })
}

fn patch_request(resource: &Resource, manager: &str, versions: Versions<'_>) -> Option<Request> {
    let gvk = built_in(resource).map(|kind| kind.gvk());
    let body = patch::three_way(versions, gvk.as_ref());
    let is_empty = body.as_object().is_none_or(serde_json::Map::is_empty);

    (!is_empty).then(|| Request {
        verb: if gvk.is_some() {
            Verb::StrategicPatch
        } else {
            Verb::MergePatch
        },
        manager: manager.to_owned(),
        body,
    })
}

impl Request {
    /// About what the server would store, for an object that it cannot judge yet.
    pub(super) fn estimate(&self, resource: &Resource, live: &Value) -> Value {
        let patched = match built_in(resource) {
            Some(kind) => patch::strategic(live, &self.body, &kind.gvk()),
            None => patch::merge(live, &self.body),
        };
        patched.unwrap_or_else(|_| live.clone())
    }
}

fn add_last_applied(object: &mut Value) {
    let annotations = typed::metadata(object).annotations().json();
    let mut annotations = annotations.as_object().cloned().unwrap_or_default();
    // Set first, so that the recorded copy has `annotations` even if they are empty.
    set_meta(object, "annotations", Some(annotations.clone().into()));

    annotations.insert(LAST_APPLIED.to_owned(), encode_last_applied(object).into());
    set_meta(object, "annotations", Some(annotations.into()));
}

fn drop_nulls(value: &mut Value) {
    match value {
        Value::Object(fields) => {
            fields.retain(|_, field| !field.is_null());
            fields.values_mut().for_each(drop_nulls);
        }
        Value::Array(items) => items.iter_mut().for_each(drop_nulls),
        _ => {}
    }
}
