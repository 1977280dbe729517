//! CustomResourceDefinition.

use kontiki_schema::status::FieldError;
use kontiki_schema::structural::{default_definition, validate_definition};
use kontiki_schema::typed::{self, apiextensions_v1};
use serde_json::Value;

use crate::catalog::custom::{CLEANUP, conditions, invalid_ca_bundle};
use crate::catalog::json_fields::{keep_field, set_meta};
use crate::catalog::{Context, Strategy, Target};

#[derive(Debug)]
pub(crate) struct CustomResourceDefinition;

impl Strategy for CustomResourceDefinition {
    fn default(&self, object: &mut Value) {
        default_definition(object);
    }

    fn prepare_for_create(&self, object: &mut Value, _ctx: &Context) {
        let mut definition = apiextensions_v1::CustomResourceDefinition::edit(object);
        let mut status = definition.status().reset();
        status.conditions().set_json(Value::Null);
        let mut names = status.accepted_names().create();
        names.plural().set("");
        names.kind().set("");
        default_definition(object);
    }

    fn prepare_for_update(&self, new: &mut Value, old: &Value, _ctx: &Context) {
        keep_field(new, old, "status");
    }

    fn validate(&self, object: &Value) -> Vec<FieldError> {
        validate_definition(object, None)
    }

    fn validate_change(&self, new: &Value, old: &Value, target: Target) -> Vec<FieldError> {
        // Schemas take long to check, and a change of conditions concerns none of them.
        let [after, before] = [new, old]
            .map(|object| apiextensions_v1::CustomResourceDefinition::of(object).status());
        if target == Target::Status
            && after.stored_versions() == before.stored_versions()
            && after.accepted_names() == before.accepted_names()
        {
            return Vec::new();
        }

        let mut errors = validate_definition(new, Some(old));
        // A placeholder must not replace the bundle of a kind that is in use.
        if conditions::is_true(old, "Established") && invalid_ca_bundle(old).is_none() {
            errors.extend(invalid_ca_bundle(new));
        }
        errors
    }

    /// Upstream marks a definition on a path of its own, which ignores the policy.
    fn propagates_deletion(&self) -> bool {
        false
    }

    fn allows_unconditional_update(&self) -> bool {
        false
    }

    /// The objects go first.
    fn prepare_for_delete(&self, object: &mut Value, ctx: &Context) {
        if conditions::find(object, "Terminating").is_some() {
            return;
        }

        set_meta(object, "deletionGracePeriodSeconds", None);
        let mut finalizers = typed::metadata(object).finalizers().as_slice().to_vec();
        if !finalizers.iter().any(|name| name == CLEANUP) {
            finalizers.push(CLEANUP.into());
            set_meta(object, "finalizers", Some(finalizers.into()));
        }

        let message =
            "CustomResourceDefinition marked for deletion; CustomResource deletion will begin soon";
        conditions::set(
            object,
            "Terminating",
            "True",
            "InstanceDeletionPending",
            message,
            &ctx.now,
        );
    }
}
