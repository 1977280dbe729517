//! CEL expressions of webhooks and policies, and the variables they read.

use std::cell::OnceCell;
use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;

use kontiki_schema::cel::{
    Budget, Decision, Error, Place, Program, Question, Type, Value as CelValue,
};
use kontiki_schema::typed::admissionregistration_v1::ValidatingAdmissionPolicy;
use parking_lot::RwLock;
use serde_json::{Value, json};

use super::review::Review;
use crate::admission::{Attributes, View};
use crate::catalog::json_fields::{set_meta, text};
use crate::limits;

/// The value of an expression, or why it has none.
pub(super) type Evaluated = Result<Value, String>;

/// The expressions of a webhook or a policy cost too much together.
#[derive(Debug, thiserror::Error)]
#[error(
    "validation failed due to running out of cost budget, no further validation rules will be run"
)]
pub(super) struct OutOfBudget;

/// Answers what `authorizer` is asked.
pub type Authorizer<'a> = &'a dyn Fn(&Question) -> Decision;

/// The expressions of one version of a webhook or a policy. Each is compiled when it first runs.
#[derive(Debug, Default)]
pub struct Programs {
    validations: RwLock<ByText>,
    mutations: RwLock<ByText>,
}

type ByText = HashMap<Box<str>, Compiled>;
type Compiled = Result<Arc<Expression>, String>;
/// The policy's own variables that have been evaluated. They are not kept as JSON, which has no
/// quantities, durations or optional values.
type Variables<'v> = BTreeMap<&'v str, Result<CelValue<'v>, String>>;

#[derive(Debug)]
struct Expression {
    program: Program,
    /// These take time to build, and few expressions need them.
    reads_request: bool,
    reads_authorizer: bool,
    reads_namespace: bool,
    /// The policy's variables that it reads; `None` for all.
    variables: Option<Vec<String>>,
}

impl Programs {
    fn get(&self, text: &str, place: Place) -> Compiled {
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
            reads_namespace: program.reads("namespaceObject"),
            variables: program.fields_read("variables"),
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
    shown_namespace: OnceCell<Value>,
    params: &'a Value,
    authorizer: Authorizer<'a>,
    /// The policy's own variables, in their order.
    definitions: Vec<(String, Compiled)>,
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
            shown_namespace: OnceCell::new(),
            definitions: Vec::new(),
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
        let values = self.run_all([text], place, budget);
        values.map_err(|error| error.to_string())?.remove(0)
    }

    /// Runs expressions that share a budget. Of the policy's variables, only those that they mention
    /// are evaluated, each once.
    pub(super) fn run_all<'t>(
        &self,
        texts: impl IntoIterator<Item = &'t str>,
        place: Place,
        budget: &mut Budget,
    ) -> Result<Vec<Evaluated>, OutOfBudget> {
        let compile = |text| self.programs.get(text, place);
        let expressions: Vec<Compiled> = texts.into_iter().map(compile).collect();

        let mut variables = Variables::new();
        for (name, definition) in self.needed_by(&expressions) {
            let value = self.evaluate(definition, &variables, budget);
            variables.insert(name, value);
        }

        let mut values = Vec::new();
        for expression in &expressions {
            let value = self.evaluate(expression, &variables, budget);
            if budget.is_spent() {
                return Err(OutOfBudget);
            }
            values.push(value.and_then(|value| value.to_json().map_err(|error| error.to_string())));
        }
        Ok(values)
    }

    /// Whether all `matchConditions` hold, within the budget that they have of their own.
    ///
    /// # Errors
    /// As [`Self::matches`].
    pub fn meets(&self, conditions: &[Value]) -> Result<bool, String> {
        self.matches(
            conditions,
            &mut Budget::new(limits::MATCH_CONDITIONS_COST_MAX),
        )
    }

    /// Whether all `matchConditions` hold.
    ///
    /// # Errors
    /// Which conditions have no value, if none of the others is false.
    pub fn matches(&self, conditions: &[Value], budget: &mut Budget) -> Result<bool, String> {
        let texts = conditions
            .iter()
            .map(|condition| text(condition, "/expression"));
        let values = self.run_all(texts.clone(), Place::Validation, budget);

        let mut failures = Vec::new();
        for (text, value) in texts.zip(values.map_err(|error| error.to_string())?) {
            match value {
                Ok(Value::Bool(true)) => {}
                Ok(_) => return Ok(false),
                Err(why) => failures.push(failure_of(text, &why)),
            }
        }

        match failures.as_slice() {
            [] => Ok(true),
            [failure] => Err(failure.clone()),
            several => Err(format!("[{}]", several.join(", "))),
        }
    }

    /// Adds the `variables` of a policy. Each may read the earlier ones. Their cost and their errors
    /// count for the expressions that read them, so no budget is spent here.
    pub fn define_variables(&mut self, policy: &Value, place: Place, _budget: &mut Budget) {
        // A mutating policy has the same field.
        for variable in ValidatingAdmissionPolicy::of(policy).spec().variables() {
            let definition = self.programs.get(variable.expression(), place);
            self.definitions
                .push((variable.name().to_owned(), definition));
        }
    }

    /// The variables that the expressions read, directly or through others, in their order.
    fn needed_by<'v>(&'v self, expressions: &'v [Compiled]) -> Vec<&'v (String, Compiled)> {
        let mut mentioned = Mentioned::default();
        expressions.iter().for_each(|each| mentioned.add(each));

        let mut needed = Vec::new();
        for variable @ (name, definition) in self.definitions.iter().rev() {
            if mentioned.are_all || mentioned.names.contains(name) {
                mentioned.add(definition);
                needed.push(variable);
            }
        }
        needed.reverse();
        needed
    }

    fn evaluate<'v>(
        &'v self,
        expression: &'v Compiled,
        variables: &Variables<'v>,
        budget: &mut Budget,
    ) -> Result<CelValue<'v>, String> {
        let expression = expression.as_ref().map_err(String::clone)?;
        if budget.is_spent() {
            return Err(OutOfBudget.to_string());
        }

        let read: Vec<_> = match &expression.variables {
            Some(names) => names
                .iter()
                .filter_map(|name| variables.get_key_value(name.as_str()))
                .collect(),
            None => variables.iter().collect(),
        };
        let with_value = read
            .iter()
            .filter_map(|&(&name, value)| Some((name.to_owned(), value.clone().ok()?)));
        let mut inputs = self.inputs(expression);
        inputs.push(("variables", CelValue::map(with_value)));

        expression.program.run(&inputs, budget).map_err(|error| {
            // To the expression, a variable that has failed looks absent.
            match read
                .iter()
                .find(|(name, _)| error == Error::no_such_key(name))
            {
                Some((name, Err(cause))) => {
                    format!("composited variable {name:?} fails to evaluate: {cause}")
                }
                _ => error.to_string(),
            }
        })
    }

    /// What an expression knows about the write.
    fn inputs(&self, expression: &Expression) -> Vec<(&str, CelValue<'_>)> {
        let Review { write, object, .. } = &self.review;
        let mut inputs = vec![
            ("object", (*object).into()),
            ("oldObject", write.old.unwrap_or(&Value::Null).into()),
            ("params", self.params.into()),
        ];

        if expression.reads_request {
            let request = self.request.get_or_init(|| self.review.request(""));
            inputs.push(("request", request.into()));
        }
        if expression.reads_namespace {
            let build = || {
                self.namespace
                    .as_deref()
                    .map_or(Value::Null, shown_namespace)
            };
            inputs.push((
                "namespaceObject",
                self.shown_namespace.get_or_init(build).into(),
            ));
        }
        if expression.reads_authorizer {
            inputs.push((
                "authorizer",
                CelValue::authorizer(self.authorizer, question(write)),
            ));
        }
        inputs
    }
}

/// The policy's variables that some expressions read.
#[derive(Default)]
struct Mentioned<'v> {
    names: HashSet<&'v String>,
    are_all: bool,
}

impl<'v> Mentioned<'v> {
    fn add(&mut self, expression: &'v Compiled) {
        if let Ok(expression) = expression {
            self.are_all |= expression.variables.is_none();
            self.names.extend(expression.variables.iter().flatten());
        }
    }
}

pub(super) fn failure_of(expression: &str, why: &str) -> String {
    format!("expression '{expression}' resulted in error: {why}")
}

/// `namespaceObject` has neither a type, nor owners, nor managers.
fn shown_namespace(namespace: &Value) -> Value {
    let mut shown = json!({"metadata": namespace["metadata"], "spec": namespace["spec"], "status": namespace["status"]});
    set_meta(&mut shown, "managedFields", None);
    set_meta(&mut shown, "ownerReferences", None);
    shown
}

/// What `authorizer.requestResource` asks about.
fn question(write: &Attributes<'_>) -> Question {
    Question {
        group: write.kind.group.clone(),
        resource: write.kind.resource.clone(),
        subresource: write.subresource.to_owned(),
        namespace: write.request_namespace().to_owned(),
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
