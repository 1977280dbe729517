//! Runs the admission chain, with the watch caches as its view of the cluster.

use std::any::Any;
use std::fmt;
use std::sync::{Arc, OnceLock};

use kontiki_auth::admission::claim_access::ClaimAccess;
use kontiki_auth::admission::volume_move::VolumeMove;
use kontiki_auth::admission::{OPTIONAL_PLUGINS, PLUGINS};
use kontiki_auth::authentication::token::Issuer;
use kontiki_auth::authentication::{token_request, user};
use kontiki_auth::authorization;
use kontiki_auth::authorization::node::NoPods;
use kontiki_auth::authorization::rbac::Roles;
use kontiki_auth::authorization::{Attributes as Request, ResourceRequest, authorize};
use kontiki_kinds::admission::{Attributes, Operation, Plugin, View, find_kind, pod_security};
use kontiki_kinds::catalog::{self, Claim, Kind, User};
use kontiki_kinds::verbs::{NamespaceState, check_namespace, check_path};
use kontiki_schema::cel::{Decision, Question};
use kontiki_schema::status::ApiError;
use serde_json::Value;

use super::caches::Caches;
use super::hooks::Phase;
use super::{ObjectKey, WriteOptions, core_kind, roles};
use crate::apiserver::conversion::Converter;
use crate::apiserver::subresource::Subresource;
use crate::apiserver::watch_cache::{Entry, WatchCache};

#[derive(Debug)]
pub(super) struct Phases {
    mutating: Phase,
    validating: Phase,
}

/// The plugins that run, in their order.
pub(crate) struct Plugins(Vec<&'static dyn Plugin>);

impl Plugins {
    pub(crate) fn new(enabled: &[String], disabled: &[String]) -> Self {
        let is_in = |names: &[String], name: &str| names.iter().any(|listed| listed == name);
        let usual = PLUGINS.iter().filter(|it| !is_in(disabled, it.name()));
        let optional = OPTIONAL_PLUGINS
            .iter()
            .filter(|it| is_in(enabled, it.name()));
        Self(usual.chain(optional).copied().collect())
    }
}

impl fmt::Debug for Plugins {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let names = self.0.iter().map(|plugin| plugin.name());
        f.debug_list().entries(names).finish()
    }
}

/// Decides whether a write may happen, and completes its object.
#[derive(Debug)]
pub(crate) struct Admission {
    pub(super) caches: Arc<Caches>,
    pub(super) converter: Converter,
    pod_security: pod_security::Settings,
    plugins: Plugins,
    pub(super) roles: OnceLock<Arc<dyn Roles>>,
    pub(super) default_roles: Arc<roles::Defaults>,
    /// Set once all caches that admission reads are filled.
    phases: OnceLock<Phases>,
    issuer: OnceLock<Issuer>,
}

impl Admission {
    pub(super) fn new(
        caches: Arc<Caches>,
        converter: Converter,
        pod_security: pod_security::Settings,
        plugins: Plugins,
    ) -> Self {
        Self {
            caches,
            converter,
            pod_security,
            plugins,
            roles: OnceLock::new(),
            default_roles: Arc::default(),
            phases: OnceLock::new(),
            issuer: OnceLock::new(),
        }
    }

    /// Must precede the first request for a token.
    pub(crate) fn set_issuer(&self, issuer: Issuer) {
        self.issuer.get_or_init(|| issuer);
    }

    /// Lets admission complete an object: plugins first, then policies, then webhooks. Returns
    /// whether it must be prepared for its verb again.
    ///
    /// # Errors
    /// If one rejects the write.
    pub(super) async fn mutate(
        &self,
        options: &WriteOptions,
        write: &Attributes<'_>,
        object: &mut Value,
    ) -> Result<bool, ApiError> {
        let phases = self.wait_for_view().await?;
        self.check_lifecycle(write).await?;
        if write.operation != Operation::Delete {
            self.mutate_by_plugins(write, object).await?;
        }

        let is_rewritten = !options.is_admitted
            && self
                .run_mutating(&phases.mutating, options, write, object)
                .await?;

        // Before validation: who may not make a change is told so, even if it is invalid too.
        let verb = if options.is_patch { "patch" } else { "update" };
        let check = &mut |plugin: &dyn Plugin| plugin.validate(write, object, self);
        self.run_plugins(&[&ClaimAccess { verb }, &VolumeMove], check)
            .await?;
        Ok(is_rewritten)
    }

    /// Lets admission check the final object, and collects the kind's own warnings about it.
    /// Follows [`Self::mutate`].
    ///
    /// # Errors
    /// If one rejects the write.
    pub(super) async fn validate(
        &self,
        options: &WriteOptions,
        write: &Attributes<'_>,
        object: &Value,
    ) -> Result<(), ApiError> {
        if write.operation != Operation::Delete && write.subresource.is_empty() {
            write.warnings.extend(match write.old {
                Some(old) => write.kind.strategy.update_warnings(object, old),
                None => write.kind.strategy.warnings(object),
            });
        }

        let validate = &mut |plugin: &dyn Plugin| plugin.validate(write, object, self);
        self.run_plugins(&self.plugins.0, validate).await?;

        let phase = &self.wait_for_view().await?.validating;
        if options.is_admitted {
            Ok(())
        } else {
            self.run_validating(phase, options, write, object).await
        }
    }

    /// Runs policies and webhooks on a request that has its own kind, such as an Eviction or a
    /// Scale. Returns the options for the writes that carry it out.
    ///
    /// # Errors
    /// If one rejects the request.
    pub(crate) async fn admit(
        &self,
        operation: Operation,
        key: ObjectKey<'_>,
        options: WriteOptions,
        old: Option<&Value>,
        request: &mut Value,
    ) -> Result<WriteOptions, ApiError> {
        let phases = self.wait_for_view().await?;
        let write = options.attributes(operation, key, old);
        self.check_lifecycle(&write).await?;

        let is_changed = self
            .run_mutating(&phases.mutating, &options, &write, request)
            .await?;
        if is_changed && operation != Operation::Connect {
            check_path(key.kind, key.namespace, key.name, request)?;
        }

        let issuer = self.issuer.get_or_init(Issuer::default);
        let completed = (Subresource::parse(write.subresource) == Some(Subresource::Token))
            .then(|| token_request::with_audiences_of(issuer, request));
        self.run_validating(
            &phases.validating,
            &options,
            &write,
            completed.as_ref().unwrap_or(request),
        )
        .await?;

        Ok(WriteOptions {
            is_admitted: true,
            ..options
        })
    }

    pub(super) async fn mutate_by_plugins(
        &self,
        write: &Attributes<'_>,
        object: &mut Value,
    ) -> Result<(), ApiError> {
        self.run_plugins(&self.plugins.0, &mut |plugin| {
            plugin.mutate(write, object, self)
        })
        .await
    }

    /// A plugin that refuses gets a second try with up-to-date caches: it may have missed an object
    /// that is only just created.
    async fn run_plugins(
        &self,
        plugins: &[&dyn Plugin],
        run: &mut (dyn FnMut(&dyn Plugin) -> Result<(), ApiError> + Send),
    ) -> Result<(), ApiError> {
        for plugin in plugins {
            if run(*plugin).is_ok() {
                continue;
            }

            for (group, resource) in plugin.reads() {
                self.caches
                    .cache(catalog::kind(group, resource))
                    .wait_for_latest()
                    .await?;
            }
            run(*plugin)?;
        }
        Ok(())
    }

    /// Upstream's `NamespaceLifecycle`. It decides on the cache, not on the store: PodSecurity and
    /// namespace selectors read the labels from there, and would let everything into a namespace
    /// that the cache does not have yet.
    async fn check_lifecycle(&self, write: &Attributes<'_>) -> Result<(), ApiError> {
        if write.operation == Operation::Delete && write.is("", "namespaces") {
            return write
                .old
                .map_or(Ok(()), |old| write.kind.strategy.check_delete(old));
        }

        let Some(namespace) = write.namespace else {
            return Ok(());
        };
        let cache = self.caches.cache(core_kind("namespaces"));
        let check = || match cache.get(namespace) {
            None => check_namespace(write.kind, namespace, write.name, NamespaceState::Missing),
            Some(entry) if write.operation == Operation::Create && write.subresource.is_empty() => {
                check_namespace(
                    write.kind,
                    namespace,
                    write.name,
                    NamespaceState::of(&cache.parsed(&entry)),
                )
            }
            Some(_) => Ok(()),
        };

        // Refuse only after the cache has caught up: the namespace may have just been created.
        if check().is_ok() {
            return Ok(());
        }
        cache.wait_for_latest().await?;
        match write.operation {
            Operation::Create | Operation::Connect => check(),
            // Objects outlive a namespace whose finalizers were removed by hand.
            Operation::Update | Operation::Delete => Ok(()),
        }
    }

    /// Admission never decides on an empty cache. One that has been filled stays so.
    async fn wait_for_view(&self) -> Result<&Phases, ApiError> {
        if let Some(phases) = self.phases.get() {
            return Ok(phases);
        }

        let cache = |resource: &str| {
            self.caches
                .cache(catalog::kind("admissionregistration.k8s.io", resource))
        };
        let phases = Phases {
            mutating: Phase::new("mutating", cache),
            validating: Phase::new("validating", cache),
        };

        // Start all caches before waiting for any, so that they fill in parallel.
        let read = PLUGINS.iter().flat_map(|plugin| plugin.reads());
        let mut caches: Vec<_> = read
            .map(|(group, resource)| self.caches.cache(catalog::kind(group, resource)))
            .collect();
        caches.extend(phases.mutating.caches().map(Arc::clone));
        caches.extend(phases.validating.caches().map(Arc::clone));

        for cache in caches {
            cache.wait_ready().await?;
        }
        Ok(self.phases.get_or_init(|| phases))
    }

    /// Answers what expressions ask about the rights of a user.
    pub(super) fn authorizer<'a>(&'a self, user: &'a User) -> impl Fn(&Question) -> Decision + 'a {
        move |question| {
            let account = question
                .service_account
                .as_ref()
                .map(|(namespace, name)| user::service_account(namespace, name));

            let resource = ResourceRequest {
                verb: &question.verb,
                group: &question.group,
                resource: &question.resource,
                subresource: &question.subresource,
                namespace: &question.namespace,
                name: &question.name,
                ..ResourceRequest::default()
            };
            let request = match question.path.as_str() {
                "" => Request::Resource(resource),
                path => Request::Path {
                    verb: &question.verb,
                    path,
                },
            };

            let user = account.as_ref().unwrap_or(user);
            match authorize(user, &request, self.policy(), &NoPods) {
                authorization::Decision::Allowed => Decision {
                    is_allowed: true,
                    reason: self.policy().reason(user, &request).unwrap_or_default(),
                    ..Decision::default()
                },
                authorization::Decision::Denied(reason)
                | authorization::Decision::Unrelated(reason) => Decision {
                    reason,
                    ..Decision::default()
                },
            }
        }
    }

    /// The watch cache from which admission reads a resource.
    pub(super) fn viewed(&self, group: &str, resource: &str) -> Option<Arc<WatchCache>> {
        let catalog = self.caches.catalog();
        let kind = catalog
            .with_resource(resource)
            .find(|kind| kind.group == group)?;
        Some(self.caches.cache(kind))
    }
}

impl View for Admission {
    fn pod_security(&self) -> Option<&pod_security::Settings> {
        Some(&self.pod_security)
    }

    fn get(
        &self,
        group: &str,
        resource: &str,
        namespace: Option<&str>,
        name: &str,
    ) -> Option<Value> {
        find(&*self.viewed(group, resource)?, namespace, name).map(|entry| entry.object())
    }

    fn list(&self, group: &str, resource: &str, namespace: Option<&str>) -> Vec<Value> {
        let Some(cache) = self.viewed(group, resource) else {
            return Vec::new();
        };
        cache
            .within(namespace, None)
            .iter()
            .map(|entry| entry.object())
            .collect()
    }

    fn get_shared(
        &self,
        group: &str,
        resource: &str,
        namespace: Option<&str>,
        name: &str,
    ) -> Option<Arc<Value>> {
        let cache = self.viewed(group, resource)?;
        find(&cache, namespace, name).map(|entry| cache.parsed(&entry))
    }

    fn list_shared(&self, group: &str, resource: &str, namespace: Option<&str>) -> Vec<Arc<Value>> {
        let Some(cache) = self.viewed(group, resource) else {
            return Vec::new();
        };
        cache
            .within(namespace, None)
            .iter()
            .map(|entry| cache.parsed(entry))
            .collect()
    }

    fn params(
        &self,
        kind: &Arc<Kind>,
        namespace: Option<&str>,
        name: Option<&str>,
    ) -> Vec<Arc<Value>> {
        let cache = self.caches.cache(kind);
        let entries = match name {
            Some(name) => find(&cache, namespace, name).into_iter().collect(),
            None => cache.within(namespace, None),
        };
        entries.iter().map(|entry| cache.parsed(entry)).collect()
    }

    fn holders(&self, group: &str, resource: &str, claims: &[Claim]) -> Vec<Value> {
        self.caches
            .cache(catalog::kind(group, resource))
            .holders(claims)
    }

    fn node_label(&self, node: &str, key: &str) -> Option<String> {
        self.caches
            .cache(core_kind("nodes"))
            .get(node)?
            .label(key)
            .map(str::to_owned)
    }

    fn roles(&self) -> Option<&dyn Any> {
        Some(self.stored_roles())
    }

    fn resource(&self, group: &str, kind: &str) -> Option<(String, bool)> {
        let catalog = self.caches.catalog();
        let found = catalog
            .kinds()
            .iter()
            .find(|served| served.kind == kind && served.group == group)?;
        Some((found.resource.clone(), found.namespaced))
    }

    fn served_kind(&self, group: &str, version: &str, kind: &str) -> Option<Arc<Kind>> {
        find_kind(self.caches.catalog().kinds(), group, version, kind)
    }
}

fn find(cache: &WatchCache, namespace: Option<&str>, name: &str) -> Option<Arc<Entry>> {
    namespace.map_or_else(
        || cache.get(name),
        |namespace| cache.get(&format!("{namespace}/{name}")),
    )
}
