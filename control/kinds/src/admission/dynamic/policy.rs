//! Evaluates ValidatingAdmissionPolicies and MutatingAdmissionPolicies.

mod params;

mod mutating;
mod validating;

use kontiki_schema::typed::{self, admissionregistration_v1 as v1};
use serde_json::Value;

pub use self::params::{param_kind, param_resource};
use super::expressions::{Authorizer, Programs, Scope};
use super::fails_closed;
use super::review::Review;
use crate::admission::View;

/// A policy and one of its bindings, which both match the write.
#[derive(Clone, Copy)]
pub struct BoundPolicy<'a> {
    pub policy: &'a Value,
    /// The programs of the policy.
    pub programs: &'a Programs,
    pub binding: &'a Value,
    pub view: &'a dyn View,
    pub authorizer: Authorizer<'a>,
}

impl BoundPolicy<'_> {
    fn scope<'a>(&'a self, review: &Review<'a>, params: &'a Value) -> Scope<'a> {
        Scope::new(self.programs, review, self.view, self.authorizer).with_params(params)
    }

    fn fails_closed(&self) -> bool {
        fails_closed(spec_of(self.policy).json())
    }

    fn name(&self) -> &str {
        typed::metadata(self.policy).name()
    }

    fn binding_name(&self) -> &str {
        typed::metadata(self.binding).name()
    }

    /// Both names, as messages have them.
    fn title(&self) -> String {
        format!("'{}' with binding '{}'", self.name(), self.binding_name())
    }
}

/// Mutating policies and their bindings have the same fields for parameters and failures.
fn spec_of(policy: &Value) -> v1::ValidatingAdmissionPolicySpec<'_> {
    v1::ValidatingAdmissionPolicy::of(policy).spec()
}

fn binding_spec(binding: &Value) -> v1::ValidatingAdmissionPolicyBindingSpec<'_> {
    v1::ValidatingAdmissionPolicyBinding::of(binding).spec()
}

#[cfg(test)]
mod tests;
