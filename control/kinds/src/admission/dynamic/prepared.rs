//! Webhooks, policies and bindings in the form in which writes use them. The API server makes one
//! per stored version.

use serde_json::Value;

use super::constraints::Constraints;
use super::expressions::Programs;
use crate::catalog::json_fields::{items, remove, text};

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

        let kind = text(&object, "/kind");
        if kind.ends_with("WebhookConfiguration") {
            let webhooks = items(&object, "/webhooks").iter();
            return webhooks
                .map(|webhook| new(Constraints::of_webhook(webhook), webhook.clone()))
                .collect();
        }

        let field = if kind.ends_with("Binding") {
            "matchResources"
        } else {
            "matchConstraints"
        };
        let constraints = Constraints::of_policy(&object["spec"][field]);
        remove(&mut object["metadata"], "managedFields");
        vec![new(constraints, object)]
    }
}
