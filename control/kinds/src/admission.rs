//! Admission: checks and completes the objects of authorized writes.
//!
//! A plugin is a pure function of the write and of a view of the cluster. The API server runs them
//! in one ordered chain for creates, updates, patches, applies and deletes. Only webhooks wait for
//! the network.

pub mod certificate_subject_restriction;
pub mod configuration;
pub mod default_ingress_class;
pub mod default_storage_class;
pub mod default_toleration_seconds;
pub mod dynamic;
pub mod host_image;
pub mod ingress_warnings;
pub mod limit_ranger;
pub mod ownership;
pub mod persistent_volume_claim_resize;
pub mod pod_resize_validator;
pub mod pod_security;
pub mod pod_topology_labels;
pub mod priority;
pub mod resource_quota;
pub mod runtime_class;
pub mod service_account;
pub mod storage_object_in_use_protection;
pub mod taint_nodes_by_condition;
pub mod unserved;

#[cfg(test)]
mod test_cluster;

use std::any::Any;
use std::collections::BTreeMap;
use std::sync::Arc;

use kontiki_schema::status::ApiError;
use kontiki_schema::{json, typed};
use parking_lot::Mutex;
use serde_json::Value;

use crate::catalog::{self, Claim, Kind, Target, User};
use crate::limits;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Operation {
    Create,
    Update,
    Delete,
    /// `exec`, `attach`, `portforward` or `proxy`. Only policies and webhooks see it.
    Connect,
}

/// A write, as plugins see it.
#[derive(Clone, Copy, Debug)]
pub struct Attributes<'a> {
    pub operation: Operation,
    pub kind: &'a Kind,
    /// Empty for the object itself.
    pub subresource: &'a str,
    /// `None` for cluster-scoped kinds.
    pub namespace: Option<&'a str>,
    /// Empty while `generateName` has not been resolved.
    pub name: &'a str,
    pub user: &'a User,
    /// The stored object; `None` for a create.
    pub old: Option<&'a Value>,
    pub dry_run: bool,
    /// The client's `CreateOptions`, `UpdateOptions` or `DeleteOptions`, without their type and
    /// `dryRun`. `null` if it set none.
    pub options: &'a Value,
    /// Plugins add what the client should know.
    pub warnings: &'a Warnings,
    pub audit: &'a AuditAnnotations,
}

impl Attributes<'_> {
    /// Whether the object itself is written, not a subresource.
    pub fn is(&self, group: &str, resource: &str) -> bool {
        self.subresource.is_empty() && self.kind.group == group && self.kind.resource == resource
    }

    pub fn creates(&self, group: &str, resource: &str) -> bool {
        self.operation == Operation::Create && self.is(group, resource)
    }

    /// The namespace that policies and webhooks are told. A Namespace counts as part of itself.
    pub(crate) fn request_namespace(&self) -> &str {
        if self.is_of_namespace() {
            self.name
        } else {
            self.namespace.unwrap_or_default()
        }
    }

    /// Whether a Namespace or one of its subresources is written.
    pub(crate) fn is_of_namespace(&self) -> bool {
        self.kind.group.is_empty() && self.kind.resource == "namespaces"
    }

    /// Whether containers of a running pod get other requests and limits.
    pub fn resizes_pod(&self) -> bool {
        self.updates(Target::Resize)
    }

    /// Whether this is an update through the subresource of `target`.
    pub(crate) fn updates(&self, target: Target) -> bool {
        self.operation == Operation::Update && self.subresource == target.subresource()
    }

    /// Rejects the write.
    pub fn forbidden(&self, why: &str) -> ApiError {
        ApiError::forbidden(&self.kind.group, &self.kind.resource, self.name, why)
    }
}

/// Looks up objects, which may lag behind the store.
///
/// All follows from [`Self::get`] and [`Self::list`], which parse what they return. The API server
/// answers the other questions from indexes, so that the cost of a write does not depend on
/// unrelated objects.
pub trait View: Sync {
    fn get(
        &self,
        group: &str,
        resource: &str,
        namespace: Option<&str>,
        name: &str,
    ) -> Option<Value>;

    /// All objects of a namespace, or of the cluster.
    fn list(&self, group: &str, resource: &str, namespace: Option<&str>) -> Vec<Value>;

    /// Works like [`Self::get`], for configuration that many writes read and few change.
    fn get_shared(
        &self,
        group: &str,
        resource: &str,
        namespace: Option<&str>,
        name: &str,
    ) -> Option<Arc<Value>> {
        self.get(group, resource, namespace, name).map(Arc::new)
    }

    /// Works like [`Self::list`], for configuration that many writes read and few change.
    fn list_shared(&self, group: &str, resource: &str, namespace: Option<&str>) -> Vec<Arc<Value>> {
        self.list(group, resource, namespace)
            .into_iter()
            .map(Arc::new)
            .collect()
    }

    /// The parameters of a policy, in the version of `kind`: the one with that name, or else all.
    fn params(
        &self,
        kind: &Arc<Kind>,
        namespace: Option<&str>,
        name: Option<&str>,
    ) -> Vec<Arc<Value>> {
        let Some(name) = name else {
            return self.list_shared(&kind.group, &kind.resource, namespace);
        };
        let found = self.get_shared(&kind.group, &kind.resource, namespace, name);
        found.into_iter().collect()
    }

    /// The objects of a built-in resource that hold any of the claims, in the order of a list.
    fn holders(&self, group: &str, resource: &str, claims: &[Claim]) -> Vec<Value> {
        let strategy = &catalog::kind(group, resource).strategy;
        let mut all = self.list(group, resource, None);
        all.retain(|object| {
            strategy
                .claims(object)
                .iter()
                .any(|claim| claims.contains(claim))
        });
        all
    }

    fn node_label(&self, node: &str, key: &str) -> Option<String> {
        let node = self.get("", "nodes", None, node)?;
        typed::metadata(&node).labels().get(key).map(str::to_owned)
    }

    /// The API server's index of roles and bindings, whose type only its own plugins know.
    fn roles(&self) -> Option<&dyn Any> {
        None
    }

    /// The name of a kind's resource, and whether it is namespaced.
    fn resource(&self, group: &str, kind: &str) -> Option<(String, bool)> {
        let found = catalog::kinds()
            .iter()
            .find(|known| known.group == group && known.kind == kind)?;
        Some((found.resource.clone(), found.namespaced))
    }

    /// A kind at one version. As in client-go's discovery, its name may also be in lower case.
    fn served_kind(&self, group: &str, version: &str, kind: &str) -> Option<Arc<Kind>> {
        find_kind(catalog::kinds(), group, version, kind)
    }

    /// The cluster's defaults and exemptions, if it has any.
    fn pod_security(&self) -> Option<&pod_security::Settings> {
        None
    }
}

/// [`View::served_kind`] among these `kinds`.
pub fn find_kind(kinds: &[Arc<Kind>], group: &str, version: &str, kind: &str) -> Option<Arc<Kind>> {
    let mut served = kinds
        .iter()
        .filter(|known| known.group == group && known.version == version);
    served
        .find(|known| known.kind == kind || known.kind.to_lowercase() == kind)
        .cloned()
}

/// A built-in admission plugin.
pub trait Plugin: Sync {
    /// Upstream's name: `LimitRanger`.
    fn name(&self) -> &'static str;

    /// Group and name of the resources that it looks up. Writes wait until they can be read.
    fn reads(&self) -> &'static [(&'static str, &'static str)] {
        &[]
    }

    /// Completes the object of a create or update. Runs after defaults have been set, which then
    /// happens again. May run several times on one object, so it must be idempotent.
    ///
    /// # Errors
    /// To reject the write.
    fn mutate(
        &self,
        _write: &Attributes<'_>,
        _object: &mut Value,
        _view: &dyn View,
    ) -> Result<(), ApiError> {
        Ok(())
    }

    /// Checks the final object, for deletes the stored one.
    ///
    /// # Errors
    /// To reject the write.
    fn validate(
        &self,
        _write: &Attributes<'_>,
        _object: &Value,
        _view: &dyn View,
    ) -> Result<(), ApiError> {
        Ok(())
    }
}

/// Collects the annotations of a request's audit event.
#[derive(Clone, Debug, Default)]
pub struct AuditAnnotations(Arc<Mutex<BTreeMap<String, String>>>);

impl AuditAnnotations {
    pub fn set(&self, key: impl Into<String>, value: impl Into<String>) {
        self.0.lock().insert(key.into(), value.into());
    }

    pub(crate) fn contains(&self, key: &str) -> bool {
        self.0.lock().contains_key(key)
    }

    /// Adds a value to an annotation that separates them by commas, unless it is there already.
    pub(crate) fn join(&self, key: String, value: &str) {
        let mut all = self.0.lock();
        let text = all.entry(key).or_default();
        if text.is_empty() {
            text.push_str(value);
        } else if !format!(", {text}, ").contains(&format!(", {value}, ")) {
            text.extend([", ", value]);
        }
    }

    /// Adds an item to an annotation that holds a JSON list, unless it is there already or the
    /// list is full.
    pub fn append(&self, key: &str, item: Value) {
        let mut all = self.0.lock();
        let text = all.entry(key.to_owned()).or_default();
        let mut list: Vec<Value> = serde_json::from_str(text).unwrap_or_default();
        if list.len() < limits::AUDITED_FAILURES_MAX && !list.contains(&item) {
            list.push(item);
        }
        *text = json::html_escaped(&Value::from(list).to_string());
    }

    pub fn all(&self) -> BTreeMap<String, String> {
        self.0.lock().clone()
    }
}

/// Collects the `Warning` headers of a response.
#[derive(Clone, Debug, Default)]
pub struct Warnings(Arc<Mutex<Vec<String>>>);

impl Warnings {
    pub fn add(&self, warning: impl Into<String>) {
        self.extend([warning]);
    }

    /// Adds warnings that are not there already: writes are retried after conflicts. Beyond the
    /// limit, they are dropped.
    pub fn extend(&self, warnings: impl IntoIterator<Item: Into<String>>) {
        let mut all = self.0.lock();
        for warning in warnings {
            if all.len() == limits::WARNINGS_MAX {
                return;
            }
            let warning = warning.into();
            if !warning.is_empty() && !all.contains(&warning) {
                all.push(warning);
            }
        }
    }

    pub fn take(&self) -> Vec<String> {
        std::mem::take(&mut self.0.lock())
    }
}
