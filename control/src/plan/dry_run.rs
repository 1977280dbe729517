//! Sends the [requests](super::request) of kubectl or Helm to the API server, with `dryRun=All`.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use http::header::CONTENT_TYPE;
use kontiki_informers::resource::Resource;
use kontiki_kinds::catalog::Kind;
use kontiki_kinds::catalog::custom::KnownDefinitions;
use kontiki_kinds::catalog::json_fields::{set_meta, text};
use kontiki_rules::keywords::KindName;
use kontiki_schema::apply::{Writer, apply, taken_over, without_managed_fields};
use kontiki_schema::patch::{self, Versions};
use kontiki_schema::typed::{self, Items, apiextensions_v1};
use kontiki_schema::views;
use kube::Client;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::request::{Applier, Request, Verb};
use super::sandbox::built_in;
use super::{helm, title_of};
use crate::history::delta::essence;
use crate::object::AnyObject;

/// Kinds that admission looks up by name.
const LOOKED_UP: [&str; 5] = [
    "ServiceAccount",
    "PriorityClass",
    "RuntimeClass",
    "Role",
    "ClusterRole",
];

/// An object of the input, and its counterpart in the cluster.
pub(super) struct Located {
    /// The object, with its namespace.
    pub given: Value,
    /// `None` for a kind that is not served.
    pub resource: Option<Resource>,
    pub live: Option<Value>,
    /// Why the live object cannot be read.
    pub failure: Option<String>,
}

pub(super) struct Answer {
    pub given: Value,
    pub resource: Option<Resource>,
    pub live: Option<Value>,
    pub applier: Applier,
    /// `null` for an object that is deleted.
    pub result: Result<Value, Refusal>,
}

pub(super) enum Refusal {
    Final(String),
    /// The write needs an object that does not exist or will change, which may be in the input.
    Premature {
        needs: String,
        is_planned: bool,
        /// About what would be stored.
        estimate: Value,
    },
}

/// An object that a refused one refers to.
struct Missing {
    needs: String,
    /// Whether the input has it.
    is_planned: bool,
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct PlannedObject {
    kind: String,
    name: String,
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct GroupKind {
    group: String,
    kind: String,
}

/// What the server does about unknown fields.
#[derive(Clone, Copy)]
enum FieldValidation {
    Strict,
    Ignore,
}

views! {
    /// The discovery document of a group-version.
    ResourceList {
        resources "/resources": Items<'a, ServedResource<'a>>,
    }

    ServedResource {
        name "/name": &'a str,
        kind "/kind": Option<&'a str>,
        namespaced "/namespaced": bool,
    }
}

pub(super) struct DryRun<'a> {
    client: &'a Client,
    /// The objects of the input.
    planned: BTreeSet<PlannedObject>,
    /// The kinds whose definitions the input creates or changes.
    defined: BTreeSet<GroupKind>,
    /// The discovery documents, by API version.
    discovery: HashMap<String, Value>,
    pub notes: Vec<String>,
}

impl Located {
    pub(super) fn answered(self, applier: &Applier, result: Result<Value, Refusal>) -> Answer {
        Answer {
            given: self.given,
            resource: self.resource,
            live: self.live,
            applier: applier.clone(),
            result,
        }
    }
}

impl<'a> DryRun<'a> {
    pub(super) fn new(client: &'a Client, objects: &[Value]) -> Self {
        let planned = objects.iter().map(|object| PlannedObject {
            kind: text(object, "/kind").to_owned(),
            name: typed::metadata(object).name().to_owned(),
        });
        Self {
            client,
            planned: planned.collect(),
            defined: BTreeSet::new(),
            discovery: HashMap::new(),
            notes: Vec::new(),
        }
    }

    /// `namespace` is for an object that names none.
    pub(super) async fn locate(
        &mut self,
        mut given: Value,
        namespace: &str,
    ) -> kube::Result<Located> {
        let resource = self.resource(&given).await?;
        let mut live = None;
        let mut failure = None;

        if let Some(resource) = &resource {
            let own = typed::metadata(&given).namespace();
            let namespace = Value::from(if own.is_empty() { namespace } else { own });
            set_meta(
                &mut given,
                "namespace",
                resource.namespaced.then_some(namespace),
            );

            if !typed::metadata(&given).name().is_empty() {
                match get(self.client, &path(resource, &given)).await {
                    Ok(found) => live = Some(found),
                    Err(kube::Error::Api(status)) if status.code == 404 => {}
                    Err(kube::Error::Api(status)) if is_verdict(status.code) => {
                        failure = Some(status.message)
                    }
                    Err(error) => return Err(error),
                }
            }
        }

        Ok(Located {
            given,
            resource,
            live,
            failure,
        })
    }

    async fn resource(&mut self, object: &Value) -> kube::Result<Option<Resource>> {
        let api_version = text(object, "/apiVersion");
        let kind = text(object, "/kind");
        let (group, version) = api_version.split_once('/').unwrap_or(("", api_version));
        let path = match group {
            "" => format!("/api/{}", encoded(version)),
            _ => format!("/apis/{}/{}", encoded(group), encoded(version)),
        };

        if !self.discovery.contains_key(&path) {
            let listed = match get(self.client, &path).await {
                Err(kube::Error::Api(status)) if status.code == 404 => Value::Null,
                listed => listed?,
            };
            self.discovery.insert(path.clone(), listed);
        }

        let mut served = ResourceList(&self.discovery[&path]).resources().iter();
        Ok(served
            .find(|one| one.kind() == Some(kind) && !one.name().contains('/'))
            .map(|one| Resource {
                group: group.to_owned().into(),
                version: version.to_owned().into(),
                kind: kind.to_owned().into(),
                plural: one.name().to_owned().into(),
                namespaced: one.namespaced(),
            }))
    }

    /// Definitions have to come first: their objects are judged by whether they change.
    pub(super) async fn submit(
        &mut self,
        located: Located,
        applier: &Applier,
    ) -> kube::Result<Answer> {
        let result = self.judge(&located, applier).await?;

        let Located { given, live, .. } = &located;
        let is_same = |result: &Value| {
            live.as_ref()
                .is_some_and(|live| AnyObject(live).spec() == AnyObject(result).spec())
        };
        if is_definition(given) && !result.as_ref().is_ok_and(is_same) {
            let spec = apiextensions_v1::CustomResourceDefinition::of(given).spec();
            self.defined.insert(GroupKind {
                group: spec.group().to_owned(),
                kind: spec.names().kind().to_owned(),
            });
        }
        Ok(located.answered(applier, result))
    }

    /// Tries the deletion, for an object that Helm deletes.
    pub(super) async fn delete(&self, located: Located, applier: &Applier) -> kube::Result<Answer> {
        let mut result = Ok(Value::Null);
        if let Some(resource) = &located.resource {
            let request = http::Request::delete(path(resource, &located.given) + "?dryRun=All");
            match send::<Value>(self.client, request, Vec::new()).await {
                Err(kube::Error::Api(status)) if is_verdict(status.code) => {
                    result = Err(Refusal::Final(status.message))
                }
                deleted => drop(deleted?),
            }
        }
        Ok(located.answered(applier, result))
    }

    async fn judge(
        &mut self,
        located: &Located,
        applier: &Applier,
    ) -> kube::Result<Result<Value, Refusal>> {
        let Located { given, live, .. } = located;
        let api_version = text(given, "/apiVersion");
        let kind = text(given, "/kind");
        let group = api_version.split_once('/').map_or("", |(group, _)| group);
        let is_redefined = self.defined.contains(&GroupKind {
            group: group.to_owned(),
            kind: kind.to_owned(),
        });
        let undefined = |estimate| Refusal::Premature {
            needs: format!("the new definition of {kind}"),
            is_planned: true,
            estimate,
        };

        if let Some(why) = &located.failure {
            return Ok(Err(Refusal::Final(why.clone())));
        }
        let Some(resource) = &located.resource else {
            return Ok(Err(if is_redefined {
                undefined(given.clone())
            } else {
                Refusal::Final(format!(
                    "the cluster does not serve this kind in {api_version}"
                ))
            }));
        };

        let is_recreated = matches!(applier, Applier::Helm { .. })
            && helm::is_hook(given)
            && helm::is_recreated(given);
        let Some(mut request) = applier.request(resource, given, live.as_ref()) else {
            return Ok(Ok(live.clone().unwrap_or_default()));
        };
        if is_recreated {
            request.verb = Verb::Create;
        }

        if let Some(list) = patch::ambiguous_list(&request.body) {
            self.notes.push(format!(
                "{}: items of {list} share a merge key, which patches mishandle, so the \
                 result may differ; server-side apply tells them apart",
                title_of(given)
            ));
        }

        let status = match self.write_as(applier, resource, located, &request).await {
            Err(kube::Error::Api(status)) if is_verdict(status.code) => status,
            written => return Ok(Ok(written?)),
        };
        // The name is checked last, after validation and admission.
        if is_recreated && status.reason == "AlreadyExists" {
            return Ok(Ok(given.clone()));
        }

        let estimate = live
            .as_ref()
            .map_or_else(|| given.clone(), |live| request.estimate(resource, live));
        let is_of_schema = matches!(status.code, 400 | 422 | 500);
        Ok(Err(
            match self.missing(status.code, &status.message, given) {
                Some(Missing { needs, is_planned }) => Refusal::Premature {
                    needs,
                    is_planned,
                    estimate,
                },
                None if is_redefined && is_of_schema => undefined(estimate),
                None if status.message.starts_with("Apply failed with") => Refusal::Final(format!(
                    "{}; --force-conflicts takes over, and plan has that flag too",
                    status.message.replace('\n', " ")
                )),
                None => Refusal::Final(status.message),
            },
        ))
    }

    /// Sends the request, and what the tool would send after it.
    async fn write_as(
        &mut self,
        applier: &Applier,
        resource: &Resource,
        located: &Located,
        request: &Request,
    ) -> kube::Result<Value> {
        let Located { given, live, .. } = located;
        let written = self
            .write(resource, given, request, FieldValidation::Strict)
            .await;

        match (applier, written, live) {
            // Helm 3 only prints the server's warning.
            (Applier::Helm { release, .. }, Err(kube::Error::Api(status)), _)
                if !release.is_server_side =>
            {
                let Some((_, unknown)) = status.message.rsplit_once("strict decoding error: ")
                else {
                    return Err(kube::Error::Api(status));
                };
                self.notes.push(format!(
                    "{}: Helm goes on despite {unknown}",
                    title_of(given)
                ));
                self.write(resource, given, request, FieldValidation::Ignore)
                    .await
            }
            (Applier::ServerSide { .. }, Ok(first), Some(live)) => {
                match self.reapplied(resource, &first, request).await {
                    Some(second) => {
                        let versions = [live, &first, &second];
                        self.prune(resource, given, request, versions).await
                    }
                    None => Ok(first),
                }
            }
            (_, written, _) => written,
        }
    }

    /// Has the server judge the result of kubectl's `second` apply, sent as a merge patch.
    async fn prune(
        &mut self,
        resource: &Resource,
        given: &Value,
        request: &Request,
        [live, first, second]: [&Value; 3],
    ) -> kube::Result<Value> {
        let [live, new] = &[live, second].map(essence);
        let last = live;
        let merge = Request {
            verb: Verb::MergePatch,
            body: patch::three_way(Versions { last, new, live }, None),
            manager: request.manager.clone(),
        };

        match self
            .write(resource, given, &merge, FieldValidation::Ignore)
            .await
        {
            // kubectl only warns, and its first apply stands.
            Err(kube::Error::Api(status)) if is_verdict(status.code) => {
                self.notes.push(format!(
                    "{}: the fields that have left the manifest stay, because their removal is \
                     refused",
                    title_of(given)
                ));
                Ok(first.clone())
            }
            second => second,
        }
    }

    /// kubectl takes over the fields of client-side apply and applies again, which prunes them. A
    /// dry run cannot build on another, so that apply is computed here.
    async fn reapplied(
        &mut self,
        resource: &Resource,
        first: &Value,
        request: &Request,
    ) -> Option<Value> {
        let migrated = taken_over(first, &request.manager)?;
        let Some(kind) = self.kind(resource).await else {
            self.notes.push(format!(
                "{}: kubectl also removes the fields that have left the manifest; seeing \
                 them needs the right to get its definition",
                title_of(first)
            ));
            return None;
        };

        let writer = Writer {
            manager: &request.manager,
            api_version: &resource.api_version(),
            subresource: "",
            now: "",
            resets: Writer::MAIN_RESETS,
        };
        let second = apply(
            kind.type_ref(),
            Some(&migrated),
            &request.body,
            &writer,
            true,
        )
        .ok()?;
        Some(without_managed_fields(&second))
    }

    async fn kind(&self, resource: &Resource) -> Option<Arc<Kind>> {
        if let Some(kind) = built_in(resource) {
            return Some(kind.clone());
        }

        let name = format!("{}.{}", resource.plural, resource.group);
        let path = format!(
            "/apis/apiextensions.k8s.io/v1/customresourcedefinitions/{}",
            encoded(&name)
        );
        let definition: Value = get(self.client, &path).await.ok()?;

        let mut definitions = KnownDefinitions::default();
        definitions.insert(&name, 0, &definition.to_string().into());
        definitions
            .kinds()
            .into_iter()
            .find(|kind| kind.version == resource.version)
    }

    async fn write(
        &self,
        resource: &Resource,
        object: &Value,
        request: &Request,
        validation: FieldValidation,
    ) -> kube::Result<Value> {
        let options = match validation {
            FieldValidation::Strict => "&dryRun=All&fieldValidation=Strict",
            FieldValidation::Ignore => "&dryRun=All&fieldValidation=Ignore",
        };
        write(self.client, resource, object, request, options).await
    }

    /// What a refused object lacks, and whether the input has it. A dry run cannot see the objects
    /// before it, and only the message tells whether that was the reason.
    fn missing(&self, code: u16, message: &str, given: &Value) -> Option<Missing> {
        let namespace = typed::metadata(given).namespace();
        if code == 404 && message == format!("namespaces {namespace:?} not found") {
            let is_planned = self.planned.contains(&PlannedObject {
                kind: "Namespace".to_owned(),
                name: namespace.to_owned(),
            });
            return Some(Missing {
                needs: format!("the namespace {namespace}"),
                is_planned,
            });
        }

        let lowered = message.to_lowercase();
        let is_absence = lowered.contains("not found") || lowered.contains("was found");
        let PlannedObject { kind, name } =
            self.planned.iter().find(|PlannedObject { kind, name }| {
                LOOKED_UP.contains(&kind.as_str())
                    && is_absence
                    && lowered.contains(&kind.to_lowercase())
                    && message.contains(name)
            })?;
        Some(Missing {
            needs: format!("the {kind} {name}"),
            is_planned: true,
        })
    }
}

pub(super) fn is_definition(object: &Value) -> bool {
    AnyObject(object).kind_name() == Some(KindName::CustomResourceDefinition)
}

/// Whether the server has judged the request, rather than failed to.
fn is_verdict(code: u16) -> bool {
    !matches!(code, 401 | 429 | 503 | 504)
}

fn collection(resource: &Resource, object: &Value) -> String {
    resource.path(&encoded(typed::metadata(object).namespace()))
}

fn path(resource: &Resource, object: &Value) -> String {
    let name = encoded(typed::metadata(object).name());
    format!("{}/{name}", collection(resource, object))
}

/// `options` continue the query.
pub(super) async fn write(
    client: &Client,
    resource: &Resource,
    object: &Value,
    request: &Request,
    options: &str,
) -> kube::Result<Value> {
    let (target, force) = match request.verb {
        Verb::Create => (collection(resource, object), ""),
        Verb::Apply { forces: true } => (path(resource, object), "&force=true"),
        Verb::Apply { forces: false } | Verb::StrategicPatch | Verb::MergePatch => {
            (path(resource, object), "")
        }
    };

    let builder = http::Request::builder()
        .method(request.verb.method())
        .header(CONTENT_TYPE, request.verb.content_type())
        .uri(format!(
            "{target}?fieldManager={}{force}{options}",
            encoded(&request.manager)
        ));
    send(client, builder, request.body.to_string().into_bytes()).await
}

pub(super) async fn get<T: DeserializeOwned>(client: &Client, path: &str) -> kube::Result<T> {
    send(client, http::Request::get(path), Vec::new()).await
}

async fn send<T: DeserializeOwned>(
    client: &Client,
    request: http::request::Builder,
    body: Vec<u8>,
) -> kube::Result<T> {
    client
        .request(request.body(body).map_err(kube::Error::HttpError)?)
        .await
}

pub(super) fn encoded(segment: &str) -> String {
    utf8_percent_encode(segment, NON_ALPHANUMERIC).to_string()
}
