//! How far back a caller may read the contents of changes.
//!
//! In Kubernetes, what was removed before somebody got access stays out of their reach. So the
//! right to read an object covers only the caller's own changes, and those since a binding has
//! demonstrably given that right. The verb `history` covers all of them.

use std::collections::HashMap;

use kontiki_auth::authorization::Decision;
use kontiki_auth::authorization::rbac::{self, Binding};
use kontiki_kinds::catalog::{User, kind};
use kontiki_schema::status::ApiError;
use serde_json::Value;

use super::super::gate::Gate;
use super::access;
use crate::apiserver::api::cache_key;
use crate::history::{Change, Subject, Verb};

const RBAC: &str = "rbac.authorization.k8s.io";
const SERVICE_ACCOUNT_PREFIX: &str = "system:serviceaccount:";

/// The reach of one caller, for one request.
pub(in super::super) struct Reach<'a> {
    gate: &'a Gate,
    user: &'a User,
    /// Whether the caller has the verb `history`, by resource and namespace. A denial reads the
    /// store.
    decisions: HashMap<(String, String), bool>,
}

impl<'a> Reach<'a> {
    pub(in super::super) fn new(gate: &'a Gate, user: &'a User) -> Self {
        Self {
            gate,
            user,
            decisions: HashMap::new(),
        }
    }

    /// Empties the changes that are out of reach, so that they can be neither shown nor undone.
    /// They are oldest first, and the caller may read their objects now.
    pub(in super::super) async fn conceal(
        &mut self,
        changes: &mut [Change],
    ) -> Result<(), ApiError> {
        // Whoever may run pods can act as any account of the namespace, however old it is.
        let is_personal = !self.user.name.starts_with(SERVICE_ACCOUNT_PREFIX);
        let mut deleting = Vec::new();

        for change in changes {
            let is_own = is_own(&self.user.name, change, &mut deleting);
            // The record of a creation has no content.
            if change.write.verb == Verb::Created
                || (is_personal && (is_own || self.was_bound_at(change)))
                || self.reaches_all(&change.subject).await?
            {
                continue;
            }

            let write = &mut change.write;
            write.before = Value::Null;
            write.after = Value::Null;
            write.provenance.managers.clear();
            write.omitted = Some("you need the verb `history` to read it".to_owned());
        }
        Ok(())
    }

    /// Whether the caller could read the object when it changed, by a binding and a role that have
    /// not changed since. That of a group proves nothing: the caller may have joined it today.
    fn was_bound_at(&self, change: &Change) -> bool {
        let Subject { resource, name, .. } = &change.subject;
        let scope = change.subject.scope();
        let policy = self.gate.api.admission().policy();
        let reads = [
            access("get", resource, scope, name),
            access("list", resource, scope, ""),
        ];
        let grants = |binding: &Binding| {
            let rules = policy.role(&binding.role).unwrap_or_default();
            rules
                .iter()
                .any(|rule| reads.iter().any(|read| rbac::allows(rule, read)))
        };

        // The revisions are read last, so they are at least those of what has granted.
        policy.bindings(self.user, scope).iter().any(|binding| {
            matches!(binding.subject, rbac::Subject::User(_))
                && grants(binding)
                && self
                    .last_written(binding)
                    .is_some_and(|revision| revision < change.version)
        })
    }

    /// The later revision of a binding and its role.
    fn last_written(&self, binding: &Binding) -> Option<i64> {
        let revision = |resource: &str, key: &str| {
            let cache = self.gate.api.cache(kind(RBAC, resource));
            cache.get(key).map(|entry| entry.revision)
        };

        let of_binding = match &binding.namespace {
            Some(namespace) => revision("rolebindings", &cache_key(namespace, &binding.name)),
            None => revision("clusterrolebindings", &binding.name),
        };
        let of_role = if binding.role.contains('/') {
            revision("roles", &binding.role)
        } else {
            revision("clusterroles", &binding.role)
        };
        Some(of_binding?.max(of_role?))
    }

    async fn reaches_all(&mut self, subject: &Subject) -> Result<bool, ApiError> {
        let place = (subject.resource.clone(), subject.scope().to_owned());
        if let Some(known) = self.decisions.get(&place) {
            return Ok(*known);
        }

        let request = access("history", &subject.resource, subject.scope(), "");
        let is_allowed = self.gate.decide(self.user, &request).await? == Decision::Allowed;
        self.decisions.insert(place, is_allowed);
        Ok(is_allowed)
    }
}

/// A deletion is the user's until the object is gone, although controllers finish it. `deleting`
/// has the objects that are on that way.
fn is_own(user: &str, change: &Change, deleting: &mut Vec<Subject>) -> bool {
    let is_author = change.write.user == user;
    let is_own = is_author || deleting.contains(&change.subject);

    match change.write.verb {
        Verb::Deleting if is_author => deleting.push(change.subject.clone()),
        Verb::Deleted | Verb::Created => deleting.retain(|other| *other != change.subject),
        Verb::Deleting | Verb::Updated => {}
    }
    is_own
}
