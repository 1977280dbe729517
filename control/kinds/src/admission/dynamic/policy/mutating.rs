//! Runs a MutatingAdmissionPolicy.

use kontiki_rules::keywords::Keyword;
use kontiki_schema::apply::{Writer, apply};
use kontiki_schema::cel::{Budget, Place};
use kontiki_schema::patch::{self, JsonPatchError};
use kontiki_schema::status::ApiError;
use kontiki_schema::typed::{self, admissionregistration_v1 as v1};
use serde_json::Value;

use super::BoundPolicy;
use crate::admission::Attributes;
use crate::admission::dynamic::denied;
use crate::admission::dynamic::expressions::{ConditionsError, FailedExpression};
use crate::admission::dynamic::review::Review;
use crate::catalog::admissionregistration::types::PatchType;

/// Why a policy has not changed the object as it says.
#[derive(Debug, thiserror::Error)]
pub(super) enum MutationError {
    #[error(transparent)]
    Conditions(#[from] ConditionsError),
    #[error(transparent)]
    Expression(#[from] FailedExpression),
    #[error("JSON Patch: {0}")]
    Patch(JsonPatchError),
    #[error("the apply configuration is not an object")]
    NotAnObject,
    /// The result is no object of its kind.
    #[error(transparent)]
    Refused(#[from] ApiError),
}

impl BoundPolicy<'_> {
    /// Runs a MutatingAdmissionPolicy, and returns the new object.
    ///
    /// # Errors
    /// If it fails and must not be ignored.
    pub fn mutate(&self, review: &Review<'_>) -> Result<Value, ApiError> {
        let write = &review.write;
        let all = self
            .params(write)
            .map_err(|why| denial(write, &self.culprit(&why), &why.to_string(), "Forbidden"))?;

        let mut object = review.object.clone();
        for params in all {
            if let Err(why) = self.mutate_with(review, &params, &mut object)
                && self.fails_closed()
            {
                return Err(denial(write, &self.title(), &why.to_string(), "Invalid"));
            }
        }
        Ok(object)
    }

    /// A mutation that fails does not stop the later ones, because its failure may be ignored.
    fn mutate_with(
        &self,
        review: &Review<'_>,
        params: &Value,
        object: &mut Value,
    ) -> Result<(), MutationError> {
        let spec = v1::MutatingAdmissionPolicy::of(self.policy).spec();
        // The conditions are checked once: the first mutation often makes them false.
        let before = Review { object, ..*review };
        if !self
            .scope(&before, params)
            .check_conditions(spec.match_conditions().as_slice())?
        {
            return Ok(());
        }

        let mut outcome = Ok(());
        for mutation in spec.mutations() {
            let review = Review { object, ..*review };
            match mutated(&review, mutation, |text| self.run(&review, params, text)) {
                Ok(new) => *object = new,
                Err(why) => outcome = outcome.and(Err(why)),
            }
        }
        outcome
    }

    fn run(
        &self,
        review: &Review<'_>,
        params: &Value,
        text: &str,
    ) -> Result<Value, FailedExpression> {
        let mut budget = Budget::default();
        let mut scope = self.scope(review, params);
        scope.define_variables(self.policy, Place::Mutation, &mut budget);
        scope
            .run_one(text, Place::Mutation, &mut budget)
            .map_err(|why| why.in_expression(text))
    }
}

/// Unlike that of a validating policy, it is 403 whatever the reason, and does not name the object.
fn denial(write: &Attributes<'_>, title: &str, why: &str, reason: &str) -> ApiError {
    let message = format!("policy {title} denied request: {why}");
    let error = denied(write, &message, reason);
    ApiError {
        code: 403,
        message,
        ..error
    }
}

pub(super) fn mutated(
    review: &Review<'_>,
    mutation: v1::Mutation<'_>,
    run: impl FnOnce(&str) -> Result<Value, FailedExpression>,
) -> Result<Value, MutationError> {
    let kind = review.write.kind;
    let object = review.object;
    if PatchType::JsonPatch.is(mutation.patch_type()) {
        let operations = run(mutation.json_patch().expression())?;
        return match patch::json_explained(object, operations.to_string().as_bytes()) {
            Ok(patched) => Ok(review.decoded(patched)?),
            // As upstream, this skips the patch and is no error.
            Err(JsonPatchError::TestFailed(_)) => Ok(object.clone()),
            Err(why) => Err(MutationError::Patch(why)),
        };
    }

    let mut configuration = run(mutation.apply_configuration().expression())?;
    if !configuration.is_object() {
        return Err(MutationError::NotAnObject);
    }
    for field in ["apiVersion", "kind"] {
        configuration[field] = object[field].clone();
    }

    // Merged like a forced server-side apply, but the fields stay with the writer.
    let api_version = kind.api_version();
    let writer = Writer {
        manager: "policy",
        api_version: &api_version,
        subresource: "",
        now: "",
        resets: &[],
    };
    let mut merged = apply(kind.type_ref(), Some(object), &configuration, &writer, true)?;
    let managers = typed::metadata(object).managed_fields().json().clone();
    typed::edit_metadata(&mut merged)
        .create()
        .managed_fields()
        .set_json(managers);
    Ok(review.decoded(merged)?)
}
