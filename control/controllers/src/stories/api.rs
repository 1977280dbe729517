//! An API server without HTTP and store: the real verbs, admission plugins and quotas, on a map.
//! Each request is atomic, and nobody is refused for lack of rights.

use std::collections::BTreeMap;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::sync::Arc;

use http::Method;
use kontiki_auth::admission::PLUGINS;
use kontiki_auth::authentication::user::MASTERS;
use kontiki_informers::cache::Change;
use kontiki_informers::resource::Key;
use kontiki_kinds::admission::resource_quota::{self, Ledger, Usage};
use kontiki_kinds::admission::{Attributes, AuditAnnotations, Operation, View, Warnings};
use kontiki_kinds::catalog::core::{namespace, pod};
use kontiki_kinds::catalog::policy::eviction::{self, Eviction};
use kontiki_kinds::catalog::{self, Context, Kind, Ranges, Target, User};
use kontiki_kinds::verbs::{self, DeleteOptions, Deletion, NamespaceState, Update};
use kontiki_scheduler::REQUIRE_CLAIMS;
use kontiki_schema::patch;
use kontiki_schema::status::ApiError;
use kontiki_schema::typed::metadata;
use serde_json::{Value, json};

use super::clock;
use crate::cluster::fixture::edit_metadata;
use crate::io::JOB_VERSION;

pub(super) type Answer = Result<Arc<Value>, ApiError>;

pub(super) struct Request {
    pub sender: &'static str,
    pub method: Method,
    pub kind: &'static Kind,
    /// The key of a list has no name.
    pub key: Key,
    pub subresource: String,
    pub body: Value,
    job_version: Option<String>,
    requires_claims: bool,
}

impl Request {
    pub(super) fn new(sender: &'static str, method: &str, path: &str, body: Value) -> Self {
        let (path, query) = path.split_once('?').unwrap_or((path, ""));
        let parameter = |wanted: &str| {
            let mut pairs = query.split('&').filter_map(|pair| pair.split_once('='));
            pairs.find_map(|(name, value)| (name == wanted).then(|| value.to_owned()))
        };
        let segments: Vec<&str> = path.split('/').collect();
        let (group, rest) = match segments[1] {
            "api" => ("", &segments[3..]),
            _ => (segments[2], &segments[4..]),
        };
        let (namespace, rest) = match rest {
            ["namespaces", _, "status" | "finalize"] => ("", rest),
            ["namespaces", namespace, _, ..] => (*namespace, &rest[2..]),
            _ => ("", rest),
        };

        let name = rest.get(1).copied().unwrap_or(metadata(&body).name());
        Self {
            sender,
            method: method.parse().unwrap(),
            kind: catalog::kind(group, rest[0]),
            key: Key::new(namespace, name),
            subresource: rest.get(2).copied().unwrap_or_default().to_owned(),
            body,
            job_version: parameter(JOB_VERSION),
            requires_claims: parameter(REQUIRE_CLAIMS).is_some(),
        }
    }

    fn namespace(&self) -> Option<&str> {
        self.kind.namespaced.then_some(&self.key.namespace)
    }
}

impl std::fmt::Display for Request {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let target = format!("{} {} {}", self.kind.kind, self.key.name, self.subresource);
        write!(f, "{} {} {}", self.sender, self.method, target.trim_end())
    }
}

#[derive(Clone, Default)]
pub(super) struct Api {
    /// The number of the user's current step. The uids of new objects begin with it.
    pub step: usize,
    /// The changes that the world has yet to take, with their plurals.
    pub changes: Vec<(&'static str, Change<Value>)>,
    objects: BTreeMap<&'static str, BTreeMap<Key, Arc<Value>>>,
    revision: u64,
}

/// The step in which an object was created.
pub(super) fn birth(object: &Value) -> &str {
    &metadata(object).uid()[..2]
}

impl Api {
    pub(super) fn find(&self, plural: &str, key: &Key) -> Option<&Arc<Value>> {
        self.objects.get(plural)?.get(key)
    }

    pub(super) fn all_of(&self, plural: &str) -> impl Iterator<Item = &Arc<Value>> {
        let objects = self.objects.get(plural);
        objects.into_iter().flat_map(BTreeMap::values)
    }

    pub(super) fn all(&self) -> impl Iterator<Item = &Arc<Value>> {
        self.objects.values().flat_map(BTreeMap::values)
    }

    pub(super) fn serve(&mut self, request: &Request) -> Answer {
        let Request {
            kind, key, body, ..
        } = request;
        let ctx = self.context();
        let found = self.find(&kind.resource, key).cloned();
        let old = found.ok_or_else(|| ApiError::not_found(&kind.group, &kind.resource, &key.name));

        match (request.method.as_str(), request.subresource.as_str()) {
            ("GET", "") if key.name.is_empty() => {
                let items = self.list(&kind.group, &kind.resource, request.namespace());
                Ok(json!({"items": items}).into())
            }
            ("GET", "") => old,
            ("GET", "scale") => Err(ApiError::unknown_resource()),
            ("POST", "") => self.create(request, &ctx),
            ("DELETE", "") => self.delete(kind, old?, &DeleteOptions::from_body(body)?, &ctx),
            ("POST", "eviction") => self.evict(request, &*old?, &ctx),
            _ => self.update(request, old?, &ctx),
        }
    }

    fn context(&self) -> Context {
        let random = BuildHasherDefault::<DefaultHasher>::new().hash_one(self.revision);
        Context {
            now: format!("{:.0}", clock::now()),
            uid: format!("{:02}-{random:016x}", self.step),
            name_suffix: format!("{:05}", self.revision),
            user: User::new("admin", vec![MASTERS.to_owned()]),
        }
    }

    fn create(&mut self, request: &Request, ctx: &Context) -> Answer {
        let kind = request.kind;
        let mut new = verbs::prepare_create(kind, request.namespace(), request.body.clone(), ctx)?;
        let key = key_of(&new);
        if kind.namespaced {
            let namespace = self.find("namespaces", &Key::cluster(&key.namespace));
            let state = namespace.map_or(NamespaceState::Missing, |it| NamespaceState::of(it));
            verbs::check_namespace(kind, &key.namespace, &key.name, state)?;
        }

        let write = Attributes {
            operation: Operation::Create,
            kind,
            subresource: "",
            namespace: request.namespace(),
            name: &key.name,
            user: &ctx.user,
            old: None,
            dry_run: false,
            options: &Value::Null,
            warnings: &Warnings::default(),
            audit: &AuditAnnotations::default(),
        };
        for plugin in PLUGINS {
            plugin.mutate(&write, &mut new, self)?;
        }
        let mut new = verbs::finish_create(kind, new, ctx)?;
        self.validate(&write, &new)?;

        if self.find(&kind.resource, &key).is_some() {
            return Err(ApiError::already_exists(
                &kind.group,
                &kind.resource,
                &key.name,
            ));
        }
        if let Some(version) = &request.job_version {
            let name = metadata(&new).owner_references().first().unwrap().name();
            let job = self.find("jobs", &Key::new(&key.namespace, name));
            if job.is_none_or(|job| metadata(job).resource_version() != version) {
                return Err(ApiError::conflict("batch", "jobs", name, "it has changed"));
            }
        }
        if kind.strategy.allocates(&new) {
            let others: Vec<&Value> = self.all_of(&kind.resource).map(Arc::as_ref).collect();
            kind.strategy
                .allocate(&mut new, &others, &Ranges::default(), ctx)?;
        }
        Ok(self.store(kind, new))
    }

    fn validate(&self, write: &Attributes<'_>, new: &Value) -> Result<(), ApiError> {
        for plugin in PLUGINS {
            plugin.validate(write, new, self)?;
        }

        // The only webhook of the stories is for pods, and is down.
        if write.is("", "pods") && self.all_of("validatingwebhookconfigurations").count() > 0 {
            return Err(ApiError::internal("failed calling webhook"));
        }

        let quotas = resource_quota::quotas(write, self);
        if quotas.is_empty() {
            return Ok(());
        }
        let mut ledger = Ledger::default();
        for other in self.all_of(&write.kind.resource) {
            ledger.set(
                metadata(other).name().into(),
                Some(Usage::of(write.kind, other)),
            );
        }
        resource_quota::check(write, new, &quotas, ledger.totals()).map(drop)
    }

    fn update(&mut self, request: &Request, old: Arc<Value>, ctx: &Context) -> Answer {
        let Request { kind, body, .. } = request;
        let (new, target) = match (request.method.as_str(), request.subresource.as_str()) {
            ("PATCH", "") => (patched(kind, &old, body)?, Target::Main),
            ("PATCH", "status") => (patched(kind, &old, body)?, Target::Status),
            ("POST", "binding") => (pod::binding::bind(&old, body, ctx)?, Target::Exact),
            ("PUT", "finalize") => (namespace::finalize(body, &old), Target::Exact),
            _ => panic!("not simulated: {request}"),
        };

        if request.requires_claims {
            let Key { namespace, name } = &request.key;
            for claim in pod::binding::claims(&new) {
                let found = self.find("persistentvolumeclaims", &Key::new(namespace, &claim));
                pod::binding::check_claim(name, &claim, found.map(Arc::as_ref))?;
            }
        }

        let update = verbs::update(kind, request.namespace(), &old, new, target, ctx)?;
        Ok(match update {
            Update::Unchanged => old,
            Update::Write(new) => self.store(kind, new),
            Update::Remove(last) => self.remove(kind, last),
        })
    }

    fn delete(
        &mut self,
        kind: &'static Kind,
        old: Arc<Value>,
        options: &DeleteOptions,
        ctx: &Context,
    ) -> Answer {
        Ok(match verbs::delete(kind, &old, options, ctx)? {
            Deletion::Unchanged => old,
            Deletion::Mark(new) => self.store(kind, new),
            Deletion::Remove(last) if kind.returns_deleted => self.remove(kind, last),
            Deletion::Remove(last) => {
                self.remove(kind, last);
                json!({"kind": "Status", "metadata": {}}).into()
            }
        })
    }

    fn evict(&mut self, request: &Request, pod: &Value, ctx: &Context) -> Answer {
        let kind = catalog::kind("policy", "poddisruptionbudgets");
        let budgets = self.list(&kind.group, &kind.resource, request.namespace());
        if let Eviction::Budgeted(budget) = eviction::decide(pod, &budgets)? {
            self.store(kind, eviction::spend(budget, &request.key.name, ctx)?);
        }

        let status = json!({"conditions": [{"type": "DisruptionTarget", "status": "True"}]});
        let pod = patch::strategic(pod, &json!({"status": status}), &request.kind.gvk())?;
        let pod = self.store(request.kind, pod);
        self.delete(request.kind, pod, &DeleteOptions::default(), ctx)
    }

    fn store(&mut self, kind: &'static Kind, object: Value) -> Arc<Value> {
        let object = self.at_next_revision(object);
        let objects = self.objects.entry(&kind.resource).or_default();
        let old = objects.insert(key_of(&object), Arc::clone(&object));

        let new = Some(Arc::clone(&object));
        self.changes.push((&kind.resource, Change { old, new }));
        object
    }

    fn remove(&mut self, kind: &'static Kind, last: Value) -> Arc<Value> {
        let objects = self.objects.entry(&kind.resource).or_default();
        let old = objects.remove(&key_of(&last));

        self.changes
            .push((&kind.resource, Change { old, new: None }));
        self.at_next_revision(last)
    }

    fn at_next_revision(&mut self, mut object: Value) -> Arc<Value> {
        self.revision += 1;
        edit_metadata(&mut object)
            .resource_version()
            .set(self.revision.to_string());
        object.into()
    }
}

impl View for Api {
    fn get(&self, _: &str, plural: &str, namespace: Option<&str>, name: &str) -> Option<Value> {
        let found = self.find(plural, &Key::new(namespace.unwrap_or_default(), name))?;
        Some(Value::clone(found))
    }

    /// A story has one namespace.
    fn list(&self, _: &str, plural: &str, _: Option<&str>) -> Vec<Value> {
        self.all_of(plural).map(|it| Value::clone(it)).collect()
    }
}

pub(super) fn key_of(object: &Value) -> Key {
    Key::new(metadata(object).namespace(), metadata(object).name())
}

fn patched(kind: &Kind, old: &Value, patch: &Value) -> Result<Value, ApiError> {
    let new = match patch {
        Value::Array(_) => patch::json(old, patch.to_string().as_bytes())?,
        _ => patch::merge(old, patch)?,
    };
    verbs::check_patched_uid(kind, &new, old)?;
    Ok(new)
}
