//! Finds the parameters that a binding gives its policy.

use std::sync::Arc;

use kontiki_rules::keywords::Keyword;
use kontiki_schema::Gvk;
use serde_json::Value;

use super::{BoundPolicy, binding_spec, spec_of};
use crate::admission::dynamic::constraints::has_labels;
use crate::admission::{Attributes, View};
use crate::catalog::Kind;
use crate::catalog::admissionregistration::types::NotFoundAction;
use crate::catalog::selector::LabelSelector;

/// Why a policy cannot run.
#[derive(Debug, thiserror::Error)]
pub(super) enum Misconfigured {
    #[error(
        "failed to configure policy: failed to find resource referenced by paramKind: '{}/{}, Kind={}'",
        .0.group, .0.version, .0.kind
    )]
    Policy(Gvk),
    #[error("failed to configure binding: {0}")]
    Binding(&'static str),
}

/// The kind of a policy's parameters. `None` if it takes none, or the kind is not served.
pub fn param_kind(policy: &Value, view: &dyn View) -> Option<Arc<Kind>> {
    let gvk = param_gvk(policy)?;
    view.served_kind(&gvk.group, &gvk.version, &gvk.kind)
        .filter(|kind| kind.is_stored())
}

/// Group and resource of a policy's parameters, and whether they are namespaced.
pub fn param_resource<'a>(policy: &'a Value, view: &dyn View) -> Option<(&'a str, String, bool)> {
    let kind = spec_of(policy).param_kind().present()?;
    let (group, _) = kind.api_version().rsplit_once('/').unwrap_or_default();
    let (resource, is_namespaced) = view.resource(group, kind.kind())?;
    Some((group, resource, is_namespaced))
}

fn param_gvk(policy: &Value) -> Option<Gvk> {
    let kind = spec_of(policy).param_kind().present()?;
    Some(Gvk::from_api_version(kind.api_version(), kind.kind()))
}

impl BoundPolicy<'_> {
    /// Whether the binding names a parameter that the view lacks, perhaps because it lags.
    pub fn lacks_named_param(&self, write: &Attributes<'_>) -> bool {
        !binding_spec(self.binding).param_ref().name().is_empty()
            && self.found_params(write).is_ok_and(|found| found.is_empty())
    }

    /// The policy runs once for each. A single `null` if it takes none.
    pub(super) fn params(&self, write: &Attributes<'_>) -> Result<Vec<Arc<Value>>, Misconfigured> {
        let if_not_found = binding_spec(self.binding)
            .param_ref()
            .parameter_not_found_action();
        match self.found_params(write) {
            found if !self.fails_closed() => Ok(found.unwrap_or_default()),
            Ok(found) if found.is_empty() && !NotFoundAction::Allow.is(if_not_found) => {
                Err(Misconfigured::Binding(
                    "no params found for policy binding with `Deny` parameterNotFoundAction",
                ))
            }
            found => found,
        }
    }

    /// Who is at fault, as messages name them.
    pub(super) fn culprit(&self, error: &Misconfigured) -> String {
        match error {
            Misconfigured::Policy(_) => format!("'{}'", self.name()),
            Misconfigured::Binding(_) => self.title(),
        }
    }

    fn found_params(&self, write: &Attributes<'_>) -> Result<Vec<Arc<Value>>, Misconfigured> {
        let Some(gvk) = param_gvk(self.policy) else {
            return Ok(vec![Arc::default()]);
        };
        let kind = param_kind(self.policy, self.view).ok_or(Misconfigured::Policy(gvk))?;
        let Some(reference) = binding_spec(self.binding).param_ref().present() else {
            return Ok(vec![Arc::default()]);
        };

        let namespace = match (
            kind.namespaced,
            reference.namespace(),
            write.request_namespace(),
        ) {
            (false, "", _) => None,
            (false, _, _) => {
                return Err(Misconfigured::Binding(
                    "paramRef.namespace must not be provided for a cluster-scoped `paramKind`",
                ));
            }
            (true, "", "") => {
                return Err(Misconfigured::Binding(
                    "cannot use namespaced paramRef in policy binding that matches cluster-scoped resources",
                ));
            }
            (true, "", namespace) | (true, namespace, _) => Some(namespace),
        };

        let name = Some(reference.name()).filter(|name| !name.is_empty());
        let selector = LabelSelector::of_object(reference.selector().json()).unwrap_or_default();
        let mut found = self.view.params(&kind, namespace, name);
        found.retain(|object| has_labels(&selector, object));
        Ok(found)
    }
}
