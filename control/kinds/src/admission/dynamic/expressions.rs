//! CEL expressions of webhooks and policies, and the variables they read.

use kontiki_schema::cel::{Budget, Decision, Place, Program, Question, Type, Value as CelValue};
use serde_json::{Value, json};

use super::review::Review;
use crate::admission::View;
use crate::catalog::json_fields::{items, text};

/// Answers what `authorizer` is asked.
pub type Authorizer<'a> = &'a dyn Fn(&Question) -> Decision;

/// The variables of an expression.
pub struct Scope<'a> {
    object: &'a Value,
    old: &'a Value,
    request: Value,
    namespace: Value,
    params: &'a Value,
    authorizer: Authorizer<'a>,
    /// The policy's own variables that have a value.
    variables: Value,
    /// Names and errors of the others.
    failed: Vec<(String, String)>,
}

impl<'a> Scope<'a> {
    #[must_use]
    pub fn new(review: &Review<'a>, view: &dyn View, authorizer: Authorizer<'a>) -> Self {
        let Review { write, object, .. } = *review;
        let namespace = write.namespace.and_then(|name| view.get("", "namespaces", None, name)).unwrap_or_default();
        let (request, old) = (review.request(""), write.old.unwrap_or(&Value::Null));
        Self {
            object,
            old,
            request,
            namespace,
            params: &Value::Null,
            authorizer,
            variables: json!({}),
            failed: Vec::new(),
        }
    }

    #[must_use]
    pub fn with_params(self, params: &'a Value) -> Self {
        Self { params, ..self }
    }

    /// Runs an expression.
    ///
    /// # Errors
    /// Why it has no value.
    pub fn run(&self, text: &str, place: Place, budget: &mut Budget) -> Result<Value, String> {
        let question = Question {
            group: text_of(&self.request, "/resource/group"),
            resource: text_of(&self.request, "/resource/resource"),
            subresource: text_of(&self.request, "/subResource"),
            namespace: text_of(&self.request, "/namespace"),
            name: text_of(&self.request, "/name"),
            ..Question::default()
        };
        let authorizer = self.authorizer;
        let values: [(&str, CelValue<'_>); 7] = [
            ("object", self.object.into()),
            ("oldObject", self.old.into()),
            ("request", (&self.request).into()),
            ("namespaceObject", (&self.namespace).into()),
            ("params", self.params.into()),
            ("variables", (&self.variables).into()),
            ("authorizer", CelValue::authorizer(authorizer, question)),
        ];
        let types = values
            .each_ref()
            .map(|(name, _)| (*name, if *name == "authorizer" { Type::AUTHORIZER } else { Type::Dyn }));
        let program = Program::compile(text, &types, place).map_err(|error| error.to_string())?.program;
        let value = program.run(&values, budget).map_err(|error| self.explain(error.to_string()))?;
        value.to_json().map_err(|error| error.to_string())
    }

    /// Whether all `matchConditions` hold.
    ///
    /// # Errors
    /// Which condition has no value, if none of the others is false.
    pub fn matches(&self, conditions: &[Value], budget: &mut Budget) -> Result<bool, String> {
        let mut failure = None;
        for condition in conditions {
            let expression = text(condition, "/expression");
            match self.run(expression, Place::Validation, budget) {
                Ok(Value::Bool(true)) => {}
                Ok(_) => return Ok(false),
                Err(error) => {
                    failure.get_or_insert_with(|| format!("expression '{expression}' resulted in error: {error}"));
                }
            }
        }
        failure.map_or(Ok(true), Err)
    }

    /// Evaluates the `variables` of a policy in order. Each may read the earlier ones. Upstream evaluates them lazily, so
    /// an error only counts when an expression reads the variable.
    pub fn define_variables(&mut self, policy: &Value, place: Place, budget: &mut Budget) {
        for variable in items(policy, "/spec/variables") {
            let name = text(variable, "/name");
            match self.run(text(variable, "/expression"), place, budget) {
                Ok(value) => self.variables[name] = value,
                Err(error) => self.failed.push((name.to_owned(), error)),
            }
        }
    }

    /// Replaces the error of reading a failed variable with its cause.
    fn explain(&self, error: String) -> String {
        let failed = self.failed.iter().find(|(name, _)| error.strip_prefix("no such key: ") == Some(name));
        failed.map_or(error, |(name, cause)| format!("composited variable {name:?} fails to evaluate: {cause}"))
    }
}

fn text_of(value: &Value, pointer: &str) -> String {
    text(value, pointer).to_owned()
}
