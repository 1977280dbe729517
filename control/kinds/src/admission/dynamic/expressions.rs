//! CEL expressions of webhooks and policies, and the variables they read.

use std::cell::OnceCell;
use std::collections::HashMap;
use std::sync::Arc;

use kontiki_schema::cel::{
    Budget, Decision, Error, Place, Program, Question, Type, Value as CelValue,
};
use kontiki_schema::typed::admissionregistration_v1::ValidatingAdmissionPolicy;
use parking_lot::RwLock;
use serde_json::{Value, json};

use super::review::Review;
use crate::admission::{Attributes, View};
use crate::catalog::json_fields::text;

/// Answers what `authorizer` is asked.
pub type Authorizer<'a> = &'a dyn Fn(&Question) -> Decision;

/// The expressions of one version of a webhook or a policy. Each is compiled when it first runs.
#[derive(Debug, Default)]
pub struct Programs {
    validations: RwLock<ByText>,
    mutations: RwLock<ByText>,
}

type ByText = HashMap<Box<str>, Result<Arc<Expression>, String>>;

#[derive(Debug)]
struct Expression {
    program: Program,
    /// These two take time to build, and few expressions need them.
    reads_request: bool,
    reads_authorizer: bool,
}

impl Programs {
    fn get(&self, text: &str, place: Place) -> Result<Arc<Expression>, String> {
        let known = match place {
            Place::Validation | Place::DeviceSelector => &self.validations,
            Place::Mutation => &self.mutations,
        };
        if let Some(expression) = known.read().get(text) {
            return expression.clone();
        }

        let expression = Expression::compile(text, place).map(Arc::new);
        known.write().insert(text.into(), expression.clone());
        expression
    }
}

impl Expression {
    fn compile(text: &str, place: Place) -> Result<Self, String> {
        let dynamic = [
            "object",
            "oldObject",
            "request",
            "namespaceObject",
            "params",
            "variables",
        ];
        let mut types = Vec::from(dynamic.map(|name| (name, Type::Dyn)));
        types.push(("authorizer", Type::AUTHORIZER));

        let program = Program::compile(text, &types, place)
            .map_err(|error| error.to_string())?
            .program;
        Ok(Self {
            reads_request: program.reads("request"),
            reads_authorizer: program.reads("authorizer"),
            program,
        })
    }
}

/// The variables of an expression.
pub struct Scope<'a> {
    programs: &'a Programs,
    review: Review<'a>,
    request: OnceCell<Value>,
    namespace: Option<Arc<Value>>,
    params: &'a Value,
    authorizer: Authorizer<'a>,
    /// The policy's own variables that have a value.
    variables: Value,
    /// Names and errors of the others.
    failed: Vec<(String, String)>,
}

impl<'a> Scope<'a> {
    pub fn new(
        programs: &'a Programs,
        review: &Review<'a>,
        view: &dyn View,
        authorizer: Authorizer<'a>,
    ) -> Self {
        Self {
            programs,
            review: *review,
            request: OnceCell::new(),
            namespace: review
                .write
                .namespace
                .and_then(|name| view.get_shared("", "namespaces", None, name)),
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
        let expression = self.programs.get(text, place)?;
        let Expression {
            program,
            reads_request,
            reads_authorizer,
        } = &*expression;
        let Review { write, object, .. } = &self.review;
        let request = if *reads_request {
            self.request.get_or_init(|| self.review.request(""))
        } else {
            &Value::Null
        };
        let question = if *reads_authorizer {
            question(write)
        } else {
            Question::default()
        };

        let values: [(&str, CelValue<'_>); 7] = [
            ("object", (*object).into()),
            ("oldObject", write.old.unwrap_or(&Value::Null).into()),
            ("request", request.into()),
            (
                "namespaceObject",
                self.namespace.as_deref().unwrap_or(&Value::Null).into(),
            ),
            ("params", self.params.into()),
            ("variables", (&self.variables).into()),
            (
                "authorizer",
                CelValue::authorizer(self.authorizer, question),
            ),
        ];

        let value = program
            .run(&values, budget)
            .map_err(|error| self.explain(&error))?;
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
                    failure.get_or_insert_with(|| {
                        format!("expression '{expression}' resulted in error: {error}")
                    });
                }
            }
        }
        failure.map_or(Ok(true), Err)
    }

    /// Evaluates the `variables` of a policy in order. Each may read the earlier ones. Upstream
    /// evaluates them lazily, so an error only counts when an expression reads the variable.
    pub fn define_variables(&mut self, policy: &Value, place: Place, budget: &mut Budget) {
        // A mutating policy has the same field.
        for variable in ValidatingAdmissionPolicy::of(policy).spec().variables() {
            let name = variable.name();
            match self.run(variable.expression(), place, budget) {
                Ok(value) => self.variables[name] = value,
                Err(error) => self.failed.push((name.to_owned(), error)),
            }
        }
    }

    /// Replaces the error of reading a failed variable with its cause.
    fn explain(&self, error: &Error) -> String {
        let failed = self
            .failed
            .iter()
            .find(|(name, _)| *error == Error::no_such_key(name));
        failed.map_or_else(
            || error.to_string(),
            |(name, cause)| format!("composited variable {name:?} fails to evaluate: {cause}"),
        )
    }
}

/// What `authorizer.requestResource` asks about.
fn question(write: &Attributes<'_>) -> Question {
    Question {
        group: write.kind.group.clone(),
        resource: write.kind.resource.clone(),
        subresource: write.subresource.to_owned(),
        namespace: write.namespace.unwrap_or_default().to_owned(),
        name: write.name.to_owned(),
        ..Question::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::admission::dynamic::testing::{Cluster, write};

    #[test]
    fn an_expression_is_compiled_once_for_all_writes() {
        const TEXT: &str = "request.userInfo.username + string(object.size)";
        let programs = Programs::default();
        let run = |size: u8| {
            let (object, authorizer) = (&json!({"size": size}), |_: &Question| Decision::default());
            let value = write("", "pods", |write| {
                let review = Review {
                    write: *write,
                    object,
                    requested: write.kind,
                };
                let scope = Scope::new(&programs, &review, &Cluster::default(), &authorizer);
                scope.run(TEXT, Place::Validation, &mut Budget::default())
            });
            (
                value.unwrap(),
                programs.validations.read()[TEXT].clone().unwrap(),
            )
        };
        let (first, second) = (run(1), run(2));
        assert_eq!([first.0, second.0], ["ann1", "ann2"]);
        assert!(Arc::ptr_eq(&first.1, &second.1));
    }
}
