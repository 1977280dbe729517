//! Webhooks, policies and bindings in the form in which writes use them. The API server makes one
//! per stored version.

use kontiki_schema::typed::{self, TypeMeta, admissionregistration_v1 as v1};
use serde_json::Value;

use super::constraints::Constraints;
use super::expressions::Programs;

/// A webhook, a policy or a binding.
#[derive(Debug)]
pub struct Prepared {
    /// The entry of `webhooks`, or the whole policy or binding.
    pub object: Value,
    pub constraints: Constraints,
    pub programs: Programs,
}

impl Prepared {
    /// The webhooks of a configuration in their order, or else the policy or binding itself.
    pub fn all_in(mut object: Value) -> Vec<Self> {
        let new = |constraints, object| Self {
            object,
            constraints,
            programs: Programs::default(),
        };

        // The mutating kinds have these fields too.
        let kind = TypeMeta::of(&object).kind();
        if kind.ends_with("WebhookConfiguration") {
            let webhooks = v1::ValidatingWebhookConfiguration::of(&object).webhooks();
            return webhooks
                .as_slice()
                .iter()
                .map(|webhook| new(Constraints::of_webhook(webhook), webhook.clone()))
                .collect();
        }

        let matched = if kind.ends_with("Binding") {
            v1::ValidatingAdmissionPolicyBinding::of(&object)
                .spec()
                .match_resources()
        } else {
            v1::ValidatingAdmissionPolicy::of(&object)
                .spec()
                .match_constraints()
        };
        let constraints = Constraints::of_policy(matched.json());

        typed::edit_metadata(&mut object).managed_fields().remove();
        vec![new(constraints, object)]
    }
}
