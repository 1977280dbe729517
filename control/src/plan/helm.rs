//! What Helm knows and does beyond the rendered manifest: its record of a release, the metadata
//! that it adds, and hooks.

use std::io::Read as _;

use flate2::read::GzDecoder;
use kontiki_encodings::{bytes, yaml};
use kontiki_kinds::catalog::json_fields::{items, text};
use kontiki_schema::typed;
use kontiki_schema::views;
use kube::Client;
use serde_json::Value;

use super::dry_run::{encoded, get};
use crate::limits;
use crate::object::AnyObject;

pub(super) const MANAGER: &str = "helm";

const MANAGED_BY: &str = "app.kubernetes.io/managed-by";
const RELEASE_NAME: &str = "meta.helm.sh/release-name";
const RELEASE_NAMESPACE: &str = "meta.helm.sh/release-namespace";
const HOOK: &str = "helm.sh/hook";
const HOOK_DELETE_POLICY: &str = "helm.sh/hook-delete-policy";
const RESOURCE_POLICY: &str = "helm.sh/resource-policy";

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ReleaseName {
    pub namespace: String,
    pub name: String,
}

impl ReleaseName {
    pub(crate) fn of(object: &Value) -> Option<Self> {
        let annotations = typed::metadata(object).annotations();
        Some(Self {
            namespace: annotations.get(RELEASE_NAMESPACE)?.to_owned(),
            name: annotations.get(RELEASE_NAME)?.to_owned(),
        })
    }
}

#[derive(Clone, Debug)]
pub(super) struct Release {
    pub name: Option<ReleaseName>,
    /// Whether Helm will upgrade rather than install.
    pub exists: bool,
    pub is_server_side: bool,
    /// The objects of the deployed revision. `None` without a readable record.
    pub manifest: Option<Vec<Value>>,
    /// Helm refuses to begin while an operation is pending.
    pub is_pending: bool,
}

/// The object in which Helm keeps one revision of a release.
struct Record {
    driver: Driver,
    object: Value,
}

/// Helm keeps its records in Secrets, or on request in ConfigMaps.
#[derive(Clone, Copy, PartialEq)]
enum Driver {
    Secret,
    ConfigMap,
}

views! {
    /// The content of a [`Record`].
    Revision {
        manifest "/manifest": &'a str,
        apply_method "/apply_method": &'a str,
    }
}

/// The state of a revision, from the label `status` of Helm's record.
#[derive(PartialEq)]
enum Status {
    Deployed,
    Uninstalled,
    /// An installation, an upgrade or a rollback is under way.
    Pending,
    /// Failed, superseded or being uninstalled.
    Other,
}

impl Status {
    fn of(record: &Record) -> Self {
        match label(record, "status") {
            "deployed" => Self::Deployed,
            "uninstalled" => Self::Uninstalled,
            status if status.starts_with("pending") => Self::Pending,
            _ => Self::Other,
        }
    }
}

fn label<'a>(record: &'a Record, key: &str) -> &'a str {
    let labels = typed::metadata(&record.object).labels();
    labels.get(key).unwrap_or_default()
}

impl Release {
    /// Completes what the live objects suggest from Helm's record, if there is one.
    pub(super) async fn read(mut self, client: &Client) -> kube::Result<Self> {
        let Some(name) = &self.name else {
            return Ok(self);
        };

        let mut records = records(client, name).await?;
        records.sort_by_key(|record| label(record, "version").parse::<u64>().unwrap_or(0));

        let Some(last) = records
            .last()
            .filter(|last| Status::of(last) != Status::Uninstalled)
        else {
            return Ok(self);
        };
        // After a failed upgrade, Helm still compares with the last deployed revision.
        let deployed = records
            .iter()
            .rfind(|record| Status::of(record) == Status::Deployed);

        self.exists = true;
        self.is_pending = Status::of(last) == Status::Pending;
        if let Some(last) = open(last) {
            self.is_server_side = Revision(&last).apply_method() == "ssa";
        }

        self.manifest = open(deployed.unwrap_or(last)).and_then(|release| {
            let documents =
                yaml::documents::<Value>(Revision(&release).manifest().as_bytes()).ok()?;
            let objects = documents.into_iter().flat_map(|(_, it)| flattened(it));
            Some(objects.collect())
        });
        Ok(self)
    }

    pub(super) fn description(&self) -> String {
        let verb = if self.exists { "upgrade" } else { "install" };
        let name = self
            .name
            .as_ref()
            .map_or_else(String::new, |name| format!(" {}", name.name));
        let side = if self.is_server_side {
            "server"
        } else {
            "client"
        };
        format!("helm {verb}{name} ({side}-side)")
    }

    /// The object's version in the deployed revision.
    pub(super) fn last_version(&self, given: &Value) -> Option<&Value> {
        let mut objects = self.manifest.iter().flatten();
        objects.find(|last| self.is_same(last, given))
    }

    /// Whether an object of the deployed revision is one of the input, which has its namespace.
    pub(super) fn is_same(&self, last: &Value, given: &Value) -> bool {
        let group = |object| {
            text(object, "/apiVersion")
                .rsplit_once('/')
                .map(|(group, _)| group)
        };
        let old = typed::metadata(last);
        let new = typed::metadata(given);
        let namespace = match (old.namespace(), &self.name) {
            ("", Some(release)) => &release.namespace,
            (own, _) => own,
        };

        group(last) == group(given)
            && last["kind"] == given["kind"]
            && old.name() == new.name()
            && (new.namespace().is_empty() || new.namespace() == namespace)
    }

    pub(super) fn add_metadata(&self, object: &mut Value) {
        let metadata = &mut object["metadata"];
        let mut set = |map: &str, key: &str, value: &str| {
            if metadata[map].is_object() || metadata[map].is_null() {
                metadata[map][key] = value.into();
            }
        };

        set("labels", MANAGED_BY, "Helm");
        if let Some(ReleaseName { namespace, name }) = &self.name {
            set("annotations", RELEASE_NAME, name);
            set("annotations", RELEASE_NAMESPACE, namespace);
        }
    }

    pub(super) fn owns(&self, live: &Value) -> bool {
        typed::metadata(live).labels().get(MANAGED_BY) == Some("Helm")
            && self.name.is_some()
            && ReleaseName::of(live) == self.name
    }

    pub(super) fn runs(&self, hook: &Value) -> bool {
        let operation = if self.exists { "upgrade" } else { "install" };
        let events = [format!("pre-{operation}"), format!("post-{operation}")];
        listed(hook, HOOK).any(|event| events.contains(&event))
    }
}

pub(super) fn is_hook(object: &Value) -> bool {
    typed::metadata(object).annotations().contains_key(HOOK)
}

/// Whether Helm deletes what an earlier run of the hook has left.
pub(super) fn is_recreated(hook: &Value) -> bool {
    let policies: Vec<_> = listed(hook, HOOK_DELETE_POLICY).collect();
    policies.is_empty()
        || policies
            .iter()
            .any(|policy| policy == "before-hook-creation")
}

/// Whether the object stays when it leaves the chart.
pub(super) fn is_kept(live: &Value) -> bool {
    typed::metadata(live).annotations().get(RESOURCE_POLICY) == Some("keep")
}

fn listed(object: &Value, annotation: &str) -> impl Iterator<Item = String> {
    let list = typed::metadata(object).annotations().get(annotation);
    list.into_iter()
        .flat_map(|list| list.split(','))
        .map(|word| word.trim().to_lowercase())
}

/// One for each revision.
async fn records(client: &Client, release: &ReleaseName) -> kube::Result<Vec<Record>> {
    let selector = encoded(&format!("owner=helm,name={}", release.name));
    for (driver, plural) in [
        (Driver::Secret, "secrets"),
        (Driver::ConfigMap, "configmaps"),
    ] {
        let namespace = encoded(&release.namespace);
        let path = format!("/api/v1/namespaces/{namespace}/{plural}?labelSelector={selector}");
        let objects = match get::<Value>(client, &path).await {
            Err(kube::Error::Api(status)) if matches!(status.code, 400 | 403) => continue,
            listed => items(&listed?, "/items").to_vec(),
        };

        if !objects.is_empty() {
            let record = |object| Record { driver, object };
            return Ok(objects.into_iter().map(record).collect());
        }
    }
    Ok(Vec::new())
}

/// A release is JSON, in gzip, in base64; a Secret adds its own base64.
fn open(record: &Record) -> Option<Value> {
    let mut packed = bytes::decode(text(&record.object, "/data/release")).ok()?;
    if record.driver == Driver::Secret {
        packed = bytes::decode(str::from_utf8(&packed).ok()?).ok()?;
    }

    let mut json = Vec::new();
    let mut unpacking = GzDecoder::new(&packed[..]).take(limits::PLAN_RELEASE_SIZE_MAX);
    unpacking.read_to_end(&mut json).ok()?;
    serde_json::from_slice(&json).ok()
}

fn flattened(document: Value) -> Vec<Value> {
    let items = AnyObject(&document).items();
    match text(&document, "/kind") {
        "" => Vec::new(),
        kind if kind.ends_with("List") && items.json().is_array() => items.as_slice().to_vec(),
        _ => vec![document],
    }
}
