//! CEL expressions of webhooks and policies, and the variables they read.

use kontiki_schema::cel::{Budget, Decision, Place, Program, Question, Type, Value as CelValue};
use serde_json::Value;

use super::review::request;
use crate::admission::{Attributes, View};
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
}

impl<'a> Scope<'a> {
    /// `object` is `null` for a delete.
    #[must_use]
    pub fn new(write: &Attributes<'a>, object: &'a Value, view: &dyn View, authorizer: Authorizer<'a>) -> Self {
        let namespace = write.namespace.and_then(|name| view.get("", "namespaces", None, name)).unwrap_or_default();
        let (request, old) = (request(write, ""), write.old.unwrap_or(&Value::Null));
        Self { object, old, request, namespace, params: &Value::Null, authorizer }
    }

    #[must_use]
    pub fn with_params(self, params: &'a Value) -> Self {
        Self { params, ..self }
    }

    /// Runs an expression. `variables` are those that the policy defines.
    ///
    /// # Errors
    /// Why it has no value.
    pub fn run(&self, text: &str, variables: &Value, place: Place, budget: &mut Budget) -> Result<Value, String> {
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
            ("variables", variables.into()),
            ("authorizer", CelValue::authorizer(authorizer, question)),
        ];
        let types = values
            .each_ref()
            .map(|(name, _)| (*name, if *name == "authorizer" { Type::AUTHORIZER } else { Type::Dyn }));
        let program = Program::compile(text, &types, place).map_err(|error| error.to_string())?.program;
        let value = program.run(&values, budget).map_err(|error| error.to_string())?;
        value.to_json().map_err(|error| error.to_string())
    }

    /// Whether all `matchConditions` hold.
    ///
    /// # Errors
    /// Which condition has no value, if none of the others is false.
    pub fn matches(&self, conditions: &[Value], budget: &mut Budget) -> Result<bool, String> {
        let mut failure = None;
        for condition in conditions {
            match self.run(text(condition, "/expression"), &Value::Null, Place::Validation, budget) {
                Ok(Value::Bool(true)) => {}
                Ok(_) => return Ok(false),
                Err(error) => {
                    failure.get_or_insert_with(|| format!("matchCondition {}: {error}", text(condition, "/name")));
                }
            }
        }
        failure.map_or(Ok(true), Err)
    }

    /// Evaluates the `variables` of a policy in order. Each may read the earlier ones.
    ///
    /// # Errors
    /// Which variable has no value.
    pub fn variables(&self, policy: &Value, budget: &mut Budget) -> Result<Value, String> {
        let mut variables = Value::Object(serde_json::Map::new());
        for variable in items(policy, "/spec/variables") {
            let name = text(variable, "/name");
            let value = self.run(text(variable, "/expression"), &variables, Place::Validation, budget);
            variables[name] =
                value.map_err(|error| format!("composited variable {name:?} fails to evaluate: {error}"))?;
        }
        Ok(variables)
    }
}

fn text_of(value: &Value, pointer: &str) -> String {
    text(value, pointer).to_owned()
}
