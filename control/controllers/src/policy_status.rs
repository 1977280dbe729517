//! Type-checks each generation of a ValidatingAdmissionPolicy, and writes the warnings into its
//! status.
//!
//! The reconcile only decides that a check is due. The check needs the server's OpenAPI documents,
//! and a large policy takes time, so it runs as an action, away from the event loop: [`kinds`]
//! chooses the kinds, [`schemas`] reads their types, and [`check`] compiles the expressions.
//! Warnings never change what a policy admits. As upstream, a policy is not checked again when a
//! CustomResourceDefinition changes.

pub(super) mod check;
pub(super) mod kinds;
pub(super) mod schemas;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use k8s_openapi::api::admissionregistration::v1::{ExpressionWarning, ValidatingAdmissionPolicy};
use k8s_openapi::jiff::Timestamp;
use kontiki_informers::action::Action;
use kontiki_informers::object::Object;
use kontiki_informers::resource::{Key, Resource};
use serde_json::{Value, json};

use super::cluster::{Changed, Cluster};
use super::controller::Controller;
use super::plan::{Attempt, Plan};

/// Upstream's name in `managedFields`.
pub(super) const FIELD_MANAGER: &str = "validatingadmissionpolicy-status";

#[derive(Debug)]
pub(crate) struct PolicyStatus;

impl Controller for PolicyStatus {
    fn name(&self) -> &'static str {
        "validatingadmissionpolicy-status-controller"
    }

    fn affected(&self, _cluster: &Cluster, changed: &Changed, keys: &mut Vec<Key>) {
        if let Changed::ValidatingAdmissionPolicy(change) = changed {
            keys.push(change.object().key());
        }
    }

    fn reconcile(&self, cluster: &Cluster, key: &Key, _attempt: &Attempt, _now: Timestamp) -> Plan {
        let Some(policy) = cluster.validating_policies.get(key) else {
            return Plan::nothing();
        };

        let observed = policy
            .status
            .as_ref()
            .and_then(|status| status.observed_generation);
        if policy.metadata.generation.unwrap_or(0) <= observed.unwrap_or(0) {
            return Plan::nothing();
        }
        Plan::one(Action::CheckTypes {
            policy: Arc::clone(policy),
        })
    }
}

/// The configuration to apply to the status. An empty `typeChecking` shows that the check has
/// passed.
pub(super) fn applied_status(
    policy: &ValidatingAdmissionPolicy,
    warnings: &[ExpressionWarning],
) -> Value {
    let resource = Resource::VALIDATING_ADMISSION_POLICY;
    let type_checking = if warnings.is_empty() {
        json!({})
    } else {
        json!({"expressionWarnings": warnings})
    };
    json!({
        "apiVersion": resource.api_version(),
        "kind": resource.kind,
        "metadata": {"name": policy.name(), "resourceVersion": policy.metadata.resource_version},
        "status": {"observedGeneration": policy.metadata.generation, "typeChecking": type_checking},
    })
}
