//! Sends each object to the API server as kubectl or Helm would, with `dryRun=All`.

use std::collections::{BTreeSet, HashMap};

use http::Method;
use http::header::CONTENT_TYPE;
use kontiki_informers::resource::Resource;
use kontiki_kinds::catalog::json_fields::{items, set_meta, text};
use kontiki_schema::typed;
use kube::Client;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::removals::with_removals;
use super::sandbox::built_in;

/// Managers that send patches, and remove the fields that their last manifest had and this one has
/// not.
const PATCHING_MANAGERS: [&str; 2] = ["kubectl-client-side-apply", "helm"];
const APPLYING_MANAGERS: [&str; 3] = ["helm", "kubectl", "kontiki-manifests"];

pub(super) struct Answer {
    /// With its namespace.
    pub given: Value,
    /// `None` for a kind that is not served.
    pub resource: Option<Resource>,
    pub live: Option<Value>,
    pub result: Result<Value, Refusal>,
}

pub(super) enum Refusal {
    Final(String),
    /// It needs an object that does not exist, which may be in the input.
    Premature {
        needs: String,
        is_planned: bool,
    },
}

pub(super) struct DryRun<'a> {
    client: &'a Client,
    namespace: &'a str,
    /// Kinds and names in the input.
    planned: BTreeSet<(String, String)>,
    /// Groups and kinds that the input defines.
    defined: BTreeSet<(String, String)>,
    /// By API version.
    discovery: HashMap<String, Value>,
}

impl<'a> DryRun<'a> {
    pub(super) fn new(client: &'a Client, namespace: &'a str, objects: &[Value]) -> Self {
        let pair = |object: &Value, one, other| {
            (text(object, one).to_owned(), text(object, other).to_owned())
        };
        let planned = objects
            .iter()
            .map(|object| pair(object, "/kind", "/metadata/name"))
            .collect();
        let definitions = objects
            .iter()
            .filter(|object| object["kind"] == "CustomResourceDefinition");
        let defined = definitions
            .map(|object| pair(object, "/spec/group", "/spec/names/kind"))
            .collect();
        Self {
            client,
            namespace,
            planned,
            defined,
            discovery: HashMap::new(),
        }
    }

    pub(super) async fn submit(&mut self, mut given: Value) -> kube::Result<Answer> {
        let (api_version, kind) = (
            text(&given, "/apiVersion").to_owned(),
            text(&given, "/kind").to_owned(),
        );
        let (group, version) = api_version.split_once('/').unwrap_or(("", &api_version));
        let Some(resource) = self.resource(group, version, &kind).await? else {
            let refusal = match self.defined.contains(&(group.to_owned(), kind.clone())) {
                true => Refusal::Premature {
                    needs: format!("the definition of {kind}"),
                    is_planned: true,
                },
                false => Refusal::Final(format!(
                    "the cluster does not serve this kind in {api_version}"
                )),
            };
            return Ok(Answer {
                given,
                resource: None,
                live: None,
                result: Err(refusal),
            });
        };
        let namespace = Some(typed::metadata(&given).namespace())
            .filter(|own| !own.is_empty())
            .unwrap_or(self.namespace)
            .to_owned();
        set_meta(
            &mut given,
            "namespace",
            resource.namespaced.then(|| namespace.as_str().into()),
        );
        let collection = resource.path(&encoded(&namespace));
        let path = format!("{collection}/{}", encoded(typed::metadata(&given).name()));
        let (live, written) = match get::<Value>(self.client, &path).await {
            Ok(live) => {
                let written = self.update(&path, &resource, &live, &given).await;
                (Some(live), written)
            }
            Err(kube::Error::Api(status)) if status.code == 404 => (
                None,
                self.write(Method::POST, &collection, "", "application/json", &given)
                    .await,
            ),
            Err(error) => (None, Err(error)),
        };
        let result = match written {
            Err(kube::Error::Api(status)) if !matches!(status.code, 401 | 429 | 503 | 504) => {
                Err(self.refusal(status.code, status.message, &namespace))
            }
            written => Ok(written?),
        };
        Ok(Answer {
            given,
            resource: Some(resource),
            live,
            result,
        })
    }

    async fn resource(
        &mut self,
        group: &str,
        version: &str,
        kind: &str,
    ) -> kube::Result<Option<Resource>> {
        let root = if group.is_empty() {
            "/api".to_owned()
        } else {
            format!("/apis/{}", encoded(group))
        };
        let path = format!("{root}/{}", encoded(version));
        if !self.discovery.contains_key(&path) {
            let listed = match get(self.client, &path).await {
                Err(kube::Error::Api(status)) if status.code == 404 => Value::Null,
                listed => listed?,
            };
            self.discovery.insert(path.clone(), listed);
        }
        let mut served = items(&self.discovery[&path], "/resources").iter();
        Ok(served
            .find(|one| one["kind"] == kind && !text(one, "/name").contains('/'))
            .map(|one| Resource {
                group: group.to_owned().into(),
                version: version.to_owned().into(),
                kind: kind.to_owned().into(),
                plural: text(one, "/name").to_owned().into(),
                namespaced: one["namespaced"] == true,
            }))
    }

    /// As the tool that has written the object before, so that fields which have left the manifest
    /// are removed.
    async fn update(
        &self,
        path: &str,
        resource: &Resource,
        live: &Value,
        given: &Value,
    ) -> kube::Result<Value> {
        let entry_of = |managers: &[&str], operation: &str| {
            items(live, "/metadata/managedFields").iter().find(|entry| {
                entry["operation"] == operation
                    && entry["subresource"].is_null()
                    && managers.contains(&text(entry, "/manager"))
            })
        };
        if let Some(entry) = entry_of(&APPLYING_MANAGERS, "Apply") {
            let options = format!("&force=true&fieldManager={}", text(entry, "/manager"));
            return self
                .write(
                    Method::PATCH,
                    path,
                    &options,
                    "application/apply-patch+yaml",
                    given,
                )
                .await;
        }
        let is_strategic = built_in(resource).is_some();
        let owned =
            entry_of(&PATCHING_MANAGERS, "Update").map_or(&Value::Null, |entry| &entry["fieldsV1"]);
        let content_type = if is_strategic {
            "application/strategic-merge-patch+json"
        } else {
            "application/merge-patch+json"
        };
        self.write(
            Method::PATCH,
            path,
            "",
            content_type,
            &with_removals(given, owned, is_strategic),
        )
        .await
    }

    async fn write(
        &self,
        method: Method,
        path: &str,
        options: &str,
        content_type: &str,
        body: &Value,
    ) -> kube::Result<Value> {
        let request = http::Request::builder()
            .method(method)
            .header(CONTENT_TYPE, content_type);
        let request = request.uri(format!("{path}?dryRun=All&fieldValidation=Strict{options}"));
        self.client
            .request(
                request
                    .body(body.to_string().into_bytes())
                    .map_err(kube::Error::HttpError)?,
            )
            .await
    }

    /// A dry run cannot see the objects before it. Only the message tells whether that was the
    /// reason.
    fn refusal(&self, code: u16, message: String, namespace: &str) -> Refusal {
        if code == 404 && message == format!("namespaces {namespace:?} not found") {
            let is_planned = self
                .planned
                .contains(&("Namespace".to_owned(), namespace.to_owned()));
            return Refusal::Premature {
                needs: format!("the namespace {namespace}"),
                is_planned,
            };
        }
        let lowered = message.to_lowercase();
        let is_missed = |(kind, name): &&(String, String)| {
            let is_looked_up = [
                "ServiceAccount",
                "PriorityClass",
                "RuntimeClass",
                "Role",
                "ClusterRole",
            ]
            .contains(&&**kind);
            let is_absence = lowered.contains("not found") || lowered.contains("was found");
            is_looked_up
                && is_absence
                && lowered.contains(&kind.to_lowercase())
                && message.contains(name)
        };
        match self.planned.iter().find(is_missed) {
            Some((kind, name)) => Refusal::Premature {
                needs: format!("the {kind} {name}"),
                is_planned: true,
            },
            None => Refusal::Final(message),
        }
    }
}

pub(super) async fn get<T: DeserializeOwned>(client: &Client, path: &str) -> kube::Result<T> {
    client
        .request(
            http::Request::get(path)
                .body(Vec::new())
                .map_err(kube::Error::HttpError)?,
        )
        .await
}

fn encoded(segment: &str) -> String {
    utf8_percent_encode(segment, NON_ALPHANUMERIC).to_string()
}
