//! Runs a ValidatingAdmissionPolicy, and takes the actions of its binding.

use std::error::Error;

use kontiki_rules::keywords::Keyword;
use kontiki_schema::cel::{Budget, Place};
use kontiki_schema::status::{ApiError, truncated};
use kontiki_schema::typed::admissionregistration_v1 as v1;
use serde_json::{Value, json};

use super::{BoundPolicy, binding_spec, spec_of};
use crate::admission::Attributes;
use crate::admission::dynamic::denied;
use crate::admission::dynamic::expressions::{OutOfBudget, Scope};
use crate::admission::dynamic::review::Review;
use crate::catalog::admissionregistration::types::ValidationAction;

/// Longer messages of expressions are ignored, as upstream does.
const MESSAGE_SIZE_MAX: usize = 5 * 1024;
/// Longer values of audit annotations are truncated, as upstream does.
const ANNOTATION_SIZE_MAX: usize = 10 * 1024;

/// Why a policy rejects an object.
struct Violation {
    /// Position in the policy's `validations`.
    index: usize,
    message: String,
    reason: String,
}

impl BoundPolicy<'_> {
    /// Runs a ValidatingAdmissionPolicy.
    ///
    /// # Errors
    /// Its first denial. The other violations are still audited.
    pub fn validate(&self, review: &Review<'_>) -> Result<(), ApiError> {
        let write = &review.write;
        let all = self
            .params(write)
            .map_err(|why| denial(write, &self.culprit(&why), &why.to_string(), ""))?;

        let mut verdict = Ok(());
        for params in all {
            verdict = verdict.and(self.validate_in(write, self.scope(review, &params)));
        }
        verdict
    }

    fn validate_in(&self, write: &Attributes<'_>, mut scope: Scope<'_>) -> Result<(), ApiError> {
        match scope.check_conditions(spec_of(self.policy).match_conditions().as_slice()) {
            Ok(true) => {}
            Ok(false) => return Ok(()),
            Err(why) => return self.enforce(write, self.failure(0, why).as_slice()),
        }

        let mut budget = Budget::default();
        scope.define_variables(self.policy, Place::Validation, &mut budget);
        match self.violations(&scope, &mut budget) {
            Ok(violations) => self
                .enforce(write, &violations)
                .and(self.annotate(write, &scope)),
            Err(why) => self.enforce(write, self.failure(0, why).as_slice()),
        }
    }

    fn violations(
        &self,
        scope: &Scope<'_>,
        budget: &mut Budget,
    ) -> Result<Vec<Violation>, OutOfBudget> {
        let validations = spec_of(self.policy).validations();
        let texts = validations.iter().map(|each| each.expression());
        let values = scope.run_all(texts, Place::Validation, budget)?;

        let mut violations = Vec::new();
        for (index, (validation, value)) in validations.iter().zip(values).enumerate() {
            match value {
                Ok(Value::Bool(true)) => {}
                Ok(_) => {
                    // If the message's expression fails, the static message is used.
                    let computed =
                        scope.run_one(validation.message_expression(), Place::Validation, budget);
                    violations.push(Violation {
                        index,
                        message: message(validation, computed.as_ref().ok()),
                        reason: validation.reason().unwrap_or_default().to_owned(),
                    });
                }
                Err(why) => violations
                    .extend(self.failure(index, why.in_expression(validation.expression()))),
            }
        }
        Ok(violations)
    }

    /// An error counts as a violation, unless the policy ignores failures.
    fn failure(&self, index: usize, error: impl Error) -> Option<Violation> {
        self.fails_closed().then(|| Violation {
            index,
            message: error.to_string(),
            reason: String::new(),
        })
    }

    /// Records the audit annotations, which have a budget of their own.
    fn annotate(&self, write: &Attributes<'_>, scope: &Scope<'_>) -> Result<(), ApiError> {
        let annotations = spec_of(self.policy).audit_annotations();
        let texts = annotations.iter().map(|each| each.value_expression());
        let values = match scope.run_all(texts, Place::Validation, &mut Budget::default()) {
            Ok(values) => values,
            Err(why) => return self.enforce(write, self.failure(0, why).as_slice()),
        };

        let mut verdict = Ok(());
        for (annotation, value) in annotations.iter().zip(values) {
            match value {
                Ok(Value::String(value)) if !value.trim().is_empty() => {
                    let key = format!("{}/{}", self.name(), annotation.key());
                    write
                        .audit
                        .join(key, &truncated(value.trim(), ANNOTATION_SIZE_MAX));
                }
                // As upstream, this denies the write whatever the binding's actions are.
                Err(why) if self.fails_closed() && verdict.is_ok() => {
                    let why = why.in_expression(annotation.value_expression()).to_string();
                    verdict = Err(denial(write, &self.title(), &why, ""));
                }
                Ok(_) | Err(_) => {}
            }
        }
        verdict
    }

    fn enforce(&self, write: &Attributes<'_>, violations: &[Violation]) -> Result<(), ApiError> {
        let actions = binding_spec(self.binding).validation_actions();
        let takes = |action: ValidationAction| actions.contains(action.name());
        for Violation { index, message, .. } in violations {
            if takes(ValidationAction::Warn) {
                let title = self.title();
                write.warnings.add(format!(
                    "Validation failed for ValidatingAdmissionPolicy {title}: {message}"
                ));
            }
            if takes(ValidationAction::Audit) {
                let failure = json!({
                    "message": message, "policy": self.name(), "binding": self.binding_name(),
                    "expressionIndex": index, "validationActions": actions,
                });
                write.audit.append(
                    "validation.policy.admission.k8s.io/validation_failure",
                    failure,
                );
            }
        }

        match violations.first() {
            Some(first) if takes(ValidationAction::Deny) => {
                Err(denial(write, &self.title(), &first.message, &first.reason))
            }
            _ => Ok(()),
        }
    }
}

fn denial(write: &Attributes<'_>, title: &str, why: &str, reason: &str) -> ApiError {
    let message = format!("ValidatingAdmissionPolicy {title} denied request: {why}");
    denied(write, &message, reason)
}

fn message(validation: v1::Validation<'_>, own: Option<&Value>) -> String {
    let own = own
        .and_then(Value::as_str)
        .map(str::trim)
        .unwrap_or_default();
    let is_usable = !own.is_empty() && own.len() <= MESSAGE_SIZE_MAX && !own.contains('\n');
    match validation.message().trim() {
        _ if is_usable => own.to_owned(),
        "" => format!("failed expression: {}", validation.expression().trim()),
        message => message.to_owned(),
    }
}
