//! CEL expressions of webhooks and policies, and the variables they read.

use std::cell::OnceCell;
use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;

use kontiki_schema::cel::{
    Budget, CompileError, Decision, Error, Place, Program, Question, Type, Value as CelValue,
};
use kontiki_schema::typed::admissionregistration_v1::{MatchCondition, ValidatingAdmissionPolicy};
use kontiki_schema::typed::{self, core_v1};
use parking_lot::RwLock;
use serde_json::{Value, json};

use super::review::Review;
use crate::admission::{Attributes, View};
use crate::limits;

/// The value of an expression, or why it has none.
pub(super) type Evaluated = Result<Value, EvaluationError>;

/// Why an expression has no value.
#[derive(Clone, Debug, thiserror::Error)]
pub(super) enum EvaluationError {
    #[error(transparent)]
    Compile(#[from] CompileError),
    #[error(transparent)]
    Run(#[from] Error),
    #[error(transparent)]
    OutOfBudget(#[from] OutOfBudget),
    /// The cause is text, since a chain of variables may be too long to recurse along.
    #[error("composited variable {name:?} fails to evaluate: {cause}")]
    Variable { name: String, cause: String },
}

/// An expression without a value, as messages show it.
#[derive(Debug, thiserror::Error)]
#[error("expression '{text}' resulted in error: {cause}")]
pub(super) struct FailedExpression {
    text: String,
    cause: EvaluationError,
}

/// Why `matchConditions` neither hold nor fail to.
#[derive(Debug, thiserror::Error)]
pub(super) enum ConditionsError {
    #[error(transparent)]
    OutOfBudget(#[from] OutOfBudget),
    #[error("{}", listed(.0))]
    Failed(Vec<FailedExpression>),
}

/// The expressions of a webhook or a policy cost too much together.
#[derive(Clone, Debug, thiserror::Error)]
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
type Compiled = Result<Arc<Expression>, CompileError>;
/// The policy's own variables that have been evaluated. They are not kept as JSON, which has no
/// quantities, durations or optional values.
type Variables<'v> = BTreeMap<&'v str, Result<CelValue<'v>, EvaluationError>>;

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

/// One of a policy's own variables.
struct Variable {
    name: String,
    definition: Compiled,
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
    fn compile(text: &str, place: Place) -> Result<Self, CompileError> {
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

        let program = Program::compile(text, &types, place)?.program;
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
    definitions: Vec<Variable>,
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
        self.run_one(text, place, budget)
            .map_err(|error| error.to_string())
    }

    pub(super) fn run_one(&self, text: &str, place: Place, budget: &mut Budget) -> Evaluated {
        self.run_all([text], place, budget)?.remove(0)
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
        for Variable { name, definition } in self.needed_by(&expressions) {
            let value = self.evaluate(definition, &variables, budget);
            variables.insert(name, value);
        }

        let mut values = Vec::new();
        for expression in &expressions {
            let value = self.evaluate(expression, &variables, budget);
            if budget.is_spent() {
                return Err(OutOfBudget);
            }
            values.push(value.and_then(|value| Ok(value.to_json()?)));
        }
        Ok(values)
    }

    /// Whether all `matchConditions` hold, within the budget that they have of their own.
    ///
    /// # Errors
    /// As [`Self::matches`].
    pub fn meets(&self, conditions: &[Value]) -> Result<bool, String> {
        self.check_conditions(conditions)
            .map_err(|error| error.to_string())
    }

    pub(super) fn check_conditions(&self, conditions: &[Value]) -> Result<bool, ConditionsError> {
        let mut budget = Budget::new(limits::MATCH_CONDITIONS_COST_MAX);
        self.check_conditions_within(conditions, &mut budget)
    }

    /// Whether all `matchConditions` hold.
    ///
    /// # Errors
    /// Which conditions have no value, if none of the others is false.
    pub fn matches(&self, conditions: &[Value], budget: &mut Budget) -> Result<bool, String> {
        self.check_conditions_within(conditions, budget)
            .map_err(|error| error.to_string())
    }

    fn check_conditions_within(
        &self,
        conditions: &[Value],
        budget: &mut Budget,
    ) -> Result<bool, ConditionsError> {
        let texts = conditions
            .iter()
            .map(|condition| MatchCondition::of(condition).expression());
        let values = self.run_all(texts.clone(), Place::Validation, budget)?;

        let mut failures = Vec::new();
        for (text, value) in texts.zip(values) {
            match value {
                Ok(Value::Bool(true)) => {}
                Ok(_) => return Ok(false),
                Err(why) => failures.push(why.in_expression(text)),
            }
        }

        if failures.is_empty() {
            Ok(true)
        } else {
            Err(ConditionsError::Failed(failures))
        }
    }

    /// Adds the `variables` of a policy. Each may read the earlier ones. Their cost and their errors
    /// count for the expressions that read them, so no budget is spent here.
    pub fn define_variables(&mut self, policy: &Value, place: Place, _budget: &mut Budget) {
        // A mutating policy has the same field.
        for variable in ValidatingAdmissionPolicy::of(policy).spec().variables() {
            self.definitions.push(Variable {
                name: variable.name().to_owned(),
                definition: self.programs.get(variable.expression(), place),
            });
        }
    }

    /// The variables that the expressions read, directly or through others, in their order.
    fn needed_by<'v>(&'v self, expressions: &'v [Compiled]) -> Vec<&'v Variable> {
        let mut mentioned = Mentioned::default();
        expressions.iter().for_each(|each| mentioned.add(each));

        let mut needed = Vec::new();
        for variable in self.definitions.iter().rev() {
            if mentioned.are_all || mentioned.names.contains(&variable.name) {
                mentioned.add(&variable.definition);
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
    ) -> Result<CelValue<'v>, EvaluationError> {
        let expression = expression.as_ref().map_err(CompileError::clone)?;
        if budget.is_spent() {
            return Err(OutOfBudget.into());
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
                Some(&(&name, Err(cause))) => EvaluationError::Variable {
                    name: name.to_owned(),
                    cause: cause.to_string(),
                },
                _ => error.into(),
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

impl EvaluationError {
    pub(super) fn in_expression(self, text: &str) -> FailedExpression {
        FailedExpression {
            text: text.to_owned(),
            cause: self,
        }
    }
}

/// Go puts several errors in brackets.
fn listed(failures: &[FailedExpression]) -> String {
    if let [only] = failures {
        return only.to_string();
    }
    let several: Vec<String> = failures.iter().map(ToString::to_string).collect();
    format!("[{}]", several.join(", "))
}

/// `namespaceObject` has neither a type, nor owners, nor managers.
fn shown_namespace(namespace: &Value) -> Value {
    let namespace = core_v1::Namespace::of(namespace);
    let mut shown = json!({
        "metadata": namespace.metadata().json(),
        "spec": namespace.spec().json(),
        "status": namespace.status().json(),
    });

    let mut metadata = typed::edit_metadata(&mut shown);
    metadata.managed_fields().remove();
    metadata.owner_references().remove();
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
