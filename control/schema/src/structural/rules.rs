//! `x-kubernetes-validations`: rules in CEL that a schema has at any value.

use serde_json::Value as Json;

use super::cel::{Budget, CompileError, Error, Object, Place, Program, Type, Value, can_be};
use super::errors;
use super::field_path::{self, Notation};
use super::map_list::{MapList, is_unchanged};
use super::path::Path;
use super::schema::{Rule, Schema, Type as SchemaType};
use crate::limits;
use crate::status::FieldError;

/// The compiled rules of a schema.
#[derive(Debug, Default)]
pub struct Rules(Option<Node>);

/// The rules of a value and of its parts. There is none for values without rules.
#[derive(Debug)]
struct Node {
    rules: Vec<CompiledRule>,
    /// Sorted by name.
    properties: Vec<(Box<str>, Node)>,
    additional: Option<Box<Node>>,
    item: Option<Box<Node>>,
}

#[derive(Debug)]
pub(super) struct CompiledRule {
    rule: Rule,
    program: Result<Program, RuleError>,
    message: Option<Result<Program, RuleError>>,
    pub(super) reads_old_self: bool,
    /// The cost of one evaluation, at worst. What does not compile costs nothing.
    pub(super) cost: u64,
    pub(super) message_cost: u64,
    /// Where failures are reported, below the value.
    field_path: Option<String>,
}

/// The expressions of a rule.
#[derive(Clone, Copy, Debug)]
pub(super) enum Expression {
    Rule,
    Message,
}

/// Why an expression of a rule cannot be used.
#[derive(Debug, thiserror::Error)]
pub(super) enum RuleError {
    #[error("compilation failed: {0}")]
    Rule(CompileError),
    #[error("cel expression must evaluate to a bool")]
    RuleResult,
    #[error("messageExpression compilation failed: {0}")]
    Message(CompileError),
    #[error("messageExpression must evaluate to a string")]
    MessageResult,
}

/// An expression that compiles, with the cost of one evaluation at worst.
struct Estimated {
    program: Program,
    cost: u64,
}

/// What a rule may choose as the reason of its failures.
#[derive(Clone, Copy, Debug)]
pub(super) enum Reason {
    Duplicate,
    Forbidden,
    Invalid,
    Required,
}

impl Rules {
    /// Compiles all rules. One that does not compile fails for each object.
    pub fn compile(schema: &Schema) -> Self {
        Self(Node::compile(schema, true))
    }

    /// Whether there is any rule.
    pub fn is_some(&self) -> bool {
        self.0.is_some()
    }

    /// Checks an object, or the update of `old`. Rules that only fail for values which the update
    /// does not change are ignored.
    pub fn validate(&self, object: &Json, schema: &Schema, old: Option<&Json>) -> Vec<FieldError> {
        self.validate_at(object, schema, old, &Path::Root)
    }

    pub(super) fn validate_at(
        &self,
        value: &Json,
        schema: &Schema,
        old: Option<&Json>,
        path: &Path<'_>,
    ) -> Vec<FieldError> {
        let Some(node) = &self.0 else {
            return Vec::new();
        };

        let mut evaluation = Evaluation {
            budget: Budget::default(),
            errors: Vec::new(),
            is_over: false,
            compared: None,
        };
        evaluation.node(
            node,
            Cursor {
                value,
                old,
                schema,
                unchanged_in: None,
            },
            path,
        );
        evaluation.errors
    }
}

impl Node {
    fn compile(schema: &Schema, is_resource: bool) -> Option<Self> {
        let part = |schema: &Schema| Self::compile(schema, schema.is_embedded_resource);
        let node = Self {
            rules: schema
                .rules
                .iter()
                .map(|rule| CompiledRule::new(rule, schema, is_resource))
                .collect(),
            properties: schema
                .properties()
                .filter_map(|(name, schema)| Some((name.into(), part(schema)?)))
                .collect(),
            additional: schema.additional_schema().and_then(part).map(Box::new),
            item: schema.item().and_then(part).map(Box::new),
        };

        // Drop subtrees without rules, so that validation does not walk them.
        let is_empty = node.rules.is_empty()
            && node.properties.is_empty()
            && node.additional.is_none()
            && node.item.is_none();
        (!is_empty).then_some(node)
    }

    fn property(&self, name: &str) -> Option<&Self> {
        let at = self
            .properties
            .binary_search_by(|(known, _)| known.as_ref().cmp(name))
            .ok()?;
        Some(&self.properties[at].1)
    }
}

impl CompiledRule {
    pub(super) fn new(rule: &Rule, schema: &Schema, is_resource: bool) -> Self {
        let object = Object {
            schema,
            is_resource,
        };
        let program = Expression::Rule.compile(rule, object);
        let message = (!rule.message_expression.is_empty())
            .then(|| Expression::Message.compile(rule, object));
        let field = (!rule.field_path.is_empty())
            .then(|| field_path::resolve(&rule.field_path, schema, Notation::DotsAndBrackets).ok());

        Self {
            reads_old_self: program.as_ref().is_ok_and(|it| it.program.reads("oldSelf")),
            cost: program.as_ref().map_or(0, |it| it.cost),
            message_cost: match (&program, &message) {
                (Ok(_), Some(Ok(message))) => message.cost,
                _ => 0,
            },
            rule: rule.clone(),
            program: program.map(|it| it.program),
            message: message.map(|message| message.map(|it| it.program)),
            field_path: field.flatten().map(|field| field.path),
        }
    }

    /// Why the rule, or else its message, does not compile.
    pub(super) fn error(&self) -> Option<&RuleError> {
        match &self.program {
            Err(error) => Some(error),
            Ok(_) => self.message.as_ref()?.as_ref().err(),
        }
    }

    /// Returns the rule's text for error messages.
    fn shown(&self) -> &str {
        let message = self.rule.message.trim();
        if message.is_empty() {
            self.rule.rule.trim()
        } else {
            message
        }
    }
}

impl Expression {
    pub(super) fn field_name(self) -> &'static str {
        match self {
            Self::Rule => "rule",
            Self::Message => "messageExpression",
        }
    }

    fn compile(self, rule: &Rule, object: Object<'_>) -> Result<Estimated, RuleError> {
        let self_type = Type::of(object.schema, object.is_resource).unwrap_or(Type::Dyn);
        let old_type = match rule.optional_old_self {
            Some(true) => Type::Optional(self_type.clone().into()),
            _ => self_type.clone(),
        };
        let variables = [("self", self_type), ("oldSelf", old_type)];

        let (text, expected) = match self {
            Self::Rule => (&rule.rule, Type::Bool),
            Self::Message => (&rule.message_expression, Type::String),
        };
        let compiled = Program::compile(text, &variables, Place::Validation);
        let compiled = compiled.map_err(|error| match self {
            Self::Rule => RuleError::Rule(error),
            Self::Message => RuleError::Message(error),
        })?;

        if matches!(compiled.result, Type::Dyn) || !can_be(&compiled.result, &expected) {
            return Err(match self {
                Self::Rule => RuleError::RuleResult,
                Self::Message => RuleError::MessageResult,
            });
        }
        Ok(Estimated {
            cost: compiled.estimated_cost(object),
            program: compiled.program,
        })
    }
}

impl RuleError {
    pub(super) fn expression(&self) -> Expression {
        match self {
            Self::Rule(_) | Self::RuleResult => Expression::Rule,
            Self::Message(_) | Self::MessageResult => Expression::Message,
        }
    }
}

impl Reason {
    pub(super) const ALL: [Self; 4] = [
        Self::Duplicate,
        Self::Forbidden,
        Self::Invalid,
        Self::Required,
    ];

    pub(super) fn named(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|known| known.name() == name)
    }

    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Duplicate => "FieldValueDuplicate",
            Self::Forbidden => "FieldValueForbidden",
            Self::Invalid => "FieldValueInvalid",
            Self::Required => "FieldValueRequired",
        }
    }
}

/// A value that has a previous one.
#[derive(Clone, Copy, Debug)]
struct Correlated<'v> {
    value: &'v Json,
    old: &'v Json,
    schema: &'v Schema,
}

/// A value, its previous one, and the nearest value around it that has a previous one.
#[derive(Clone, Copy, Debug)]
struct Cursor<'v> {
    value: &'v Json,
    old: Option<&'v Json>,
    schema: &'v Schema,
    unchanged_in: Option<Correlated<'v>>,
}

impl<'v> Cursor<'v> {
    fn part(self, value: &'v Json, old: Option<&'v Json>, schema: &'v Schema) -> Self {
        let around = self.correlated();
        Self {
            value,
            old,
            schema,
            unchanged_in: around,
        }
    }

    /// The nearest value that has a previous one.
    fn correlated(self) -> Option<Correlated<'v>> {
        self.old
            .map(|old| Correlated {
                value: self.value,
                old,
                schema: self.schema,
            })
            .or(self.unchanged_in)
    }
}

struct Evaluation<'v> {
    budget: Budget,
    errors: Vec<FieldError>,
    /// No further rule runs.
    is_over: bool,
    /// The last value that was compared with its previous one, and whether it is unchanged. All
    /// items of an atomic list ask about that list.
    compared: Option<(&'v Json, bool)>,
}

impl<'v> Evaluation<'v> {
    fn node(&mut self, node: &Node, cursor: Cursor<'v>, path: &Path<'_>) {
        if cursor.value.is_null() {
            return;
        }

        for rule in &node.rules {
            if self.is_over || self.errors.len() >= limits::FIELD_ERRORS_FOUND_MAX {
                return;
            }
            self.rule(rule, cursor, path);
        }

        match cursor.value {
            Json::Array(items) => {
                let (Some(node), Some(schema)) = (&node.item, cursor.schema.item()) else {
                    return;
                };
                // Only items of a map list can be matched with their old values.
                let old = cursor
                    .old
                    .and_then(Json::as_array)
                    .map(|items| MapList::new(cursor.schema, items));
                for (at, item) in items.iter().enumerate() {
                    let old = old.as_ref().and_then(|old| old.get(cursor.schema, item));
                    if cursor.schema.type_ == SchemaType::Object {
                        self.untyped_item(node, schema, &path.index(at));
                    } else {
                        self.node(node, cursor.part(item, old, schema), &path.index(at));
                    }
                }
            }
            Json::Object(map) => {
                for (name, value) in map {
                    let old = cursor
                        .old
                        .and_then(|old| old.get(name))
                        .filter(|old| !old.is_null());
                    if let (Some(node), Some(schema)) =
                        (node.property(name), cursor.schema.property(name))
                    {
                        self.node(node, cursor.part(value, old, schema), &path.field(name));
                    } else if let (Some(node), Some(schema)) =
                        (&node.additional, cursor.schema.additional_schema())
                    {
                        self.node(node, cursor.part(value, old, schema), &path.key(name));
                    }
                }
            }
            _ => {}
        }
    }

    /// A stored list whose schema has become an object, but has kept its `items`. Upstream finds no
    /// type for their rules.
    fn untyped_item(&mut self, node: &Node, schema: &Schema, path: &Path<'_>) {
        if !node.rules.is_empty() && self.errors.len() < limits::FIELD_ERRORS_FOUND_MAX {
            let why = "rule compiler initialization error: failed to convert to declType for CEL \
                       validation rules";
            self.errors.push(errors::invalid(
                shown_path(path),
                &schema.type_.name().into(),
                why,
            ));
        }
    }

    fn rule(&mut self, rule: &CompiledRule, cursor: Cursor<'v>, path: &Path<'_>) {
        let is_optional = rule.rule.optional_old_self == Some(true);
        // A transition rule needs an old value.
        if rule.reads_old_self && cursor.old.is_none() && !is_optional {
            return;
        }

        let type_name = cursor.schema.type_.name();
        let mut refuse = |why: String| {
            self.errors
                .push(errors::invalid(shown_path(path), &type_name.into(), &why))
        };
        let program = match &rule.program {
            Ok(program) => program,
            Err(why) => return refuse(format!("rule compile error: {why}")),
        };
        let variables = match variables(cursor, is_optional) {
            Ok(variables) => variables,
            Err(error) => return refuse(format!("{error} evaluating rule: {}", rule.shown())),
        };

        match program.run(&variables, &mut self.budget) {
            Ok(Value::Bool(true)) => {}
            Ok(_) => self.failure(rule, cursor, &variables, path),
            Err(Error::OutOfBudget) => {
                self.is_over = true;
                refuse(if self.budget.is_spent() {
                    "validation failed due to running out of cost budget, no further validation rules will be run"
                            .to_owned()
                } else {
                    format!(
                        "'{}': no further validation rules will be run due to call cost exceeds limit for rule: {}",
                        Error::OutOfBudget,
                        rule.shown()
                    )
                });
            }
            Err(Error::Failed(why)) if why == "no such overload" => refuse(format!(
                "'{why}': call arguments did not match a supported operator, function or macro signature for rule: {}",
                rule.shown()
            )),
            Err(Error::Failed(why)) => refuse(format!("{why} evaluating rule: {}", rule.shown())),
        }
    }

    fn is_unchanged(&mut self, cursor: Cursor<'v>) -> bool {
        let Some(Correlated { value, old, schema }) = cursor.correlated() else {
            return false;
        };
        let result = match self.compared {
            Some((last, result)) if std::ptr::eq(last, value) => result,
            _ => is_unchanged(value, old, schema),
        };
        self.compared = Some((value, result));
        result
    }

    fn failure(
        &mut self,
        rule: &CompiledRule,
        cursor: Cursor<'v>,
        variables: &[(&str, Value<'_>)],
        path: &Path<'_>,
    ) {
        // Ratcheting: a rule that was added later does not block updates of other fields.
        if !rule.reads_old_self && self.is_unchanged(cursor) {
            return;
        }

        // If `messageExpression` fails or gives unusable text, fall back to the static message.
        let message = rule
            .message
            .as_ref()
            .and_then(|message| message.as_ref().ok());
        let message = message.and_then(|message| match message.run(variables, &mut self.budget) {
            Ok(Value::String(text)) => Some(text.trim().to_owned()),
            _ => None,
        });
        let is_usable = |text: &String| {
            !text.is_empty() && !text.contains('\n') && text.len() <= limits::CEL_MESSAGE_SIZE_MAX
        };
        let detail = message.filter(is_usable).unwrap_or_else(|| {
            if rule.rule.message.is_empty() {
                format!("failed rule: {}", rule.shown())
            } else {
                rule.rule.message.trim().to_owned()
            }
        });

        let field = match &rule.field_path {
            Some(field_path) => path.field(field_path).to_string(),
            None => shown_path(path),
        };
        let is_compound = matches!(cursor.schema.type_, SchemaType::Object | SchemaType::Array);
        let reason = rule.rule.reason.as_deref().and_then(Reason::named);
        self.errors.push(match reason.unwrap_or(Reason::Invalid) {
            Reason::Forbidden => FieldError::forbidden(field, &detail),
            Reason::Required => FieldError::required(field, &detail),
            Reason::Duplicate if is_compound => FieldError {
                reason: Reason::Duplicate.name(),
                field,
                message: "Duplicate value".to_owned(),
            },
            Reason::Duplicate => errors::duplicate(field, cursor.value),
            Reason::Invalid if is_compound => errors::invalid_without_value(field, &detail),
            Reason::Invalid => errors::invalid(field, cursor.value, &detail),
        });
    }
}

/// `self` and `oldSelf`.
fn variables(
    cursor: Cursor<'_>,
    is_optional: bool,
) -> Result<Vec<(&'static str, Value<'_>)>, Error> {
    let mut variables = vec![("self", Value::typed(cursor.value, cursor.schema)?)];
    let old = cursor
        .old
        .map(|old| Value::typed(old, cursor.schema))
        .transpose()?;
    match old {
        old if is_optional => variables.push(("oldSelf", Value::Optional(old.map(Into::into)))),
        Some(old) => variables.push(("oldSelf", old)),
        None => {}
    }
    Ok(variables)
}

/// Upstream shows the root as `<nil>`.
fn shown_path(path: &Path<'_>) -> String {
    match path {
        Path::Root => "<nil>".to_owned(),
        path => path.to_string(),
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn rules_for_the_items_of_an_object_refuse_a_stored_list() {
        use serde_json::json;

        let item = json!({"type": "integer", "x-kubernetes-validations": [{"rule": "true"}]});
        let schema = json!({"properties": {"a": {"type": "object", "items": item}}});
        let schema = super::Schema::parse(&schema).unwrap();
        let stored = json!({"a": [1]});

        let errors = super::Rules::compile(&schema).validate(&stored, &schema, Some(&stored));
        assert_eq!((errors.len(), errors[0].field.as_str()), (1, "a[0]"));
    }

    #[test]
    fn null_is_no_old_value() {
        use serde_json::json;

        let count = json!({"type": "integer", "nullable": true,
    "x-kubernetes-validations": [{"rule": "self >= oldSelf"}]});
        let schema =
            super::Schema::parse(&json!({"type": "object", "properties": {"count": count}}))
                .unwrap();
        let rules = super::Rules::compile(&schema);
        let errors = |old| rules.validate(&json!({"count": 1}), &schema, Some(&old));

        assert_eq!(errors(json!({"count": 2})).len(), 1);
        assert_eq!(errors(json!({"count": null})).len(), 0);
    }

    #[test]
    fn a_long_list_of_failing_items_is_ratcheted_at_once() {
        use serde_json::json;

        let item = json!({"type": "integer", "x-kubernetes-validations": [{"rule": "false"}]});
        let list = json!({"type": "array", "items": item});
        let schema = super::Schema::parse(&json!({"properties": {"a": list, "b": list}})).unwrap();
        let [new, old] = [1, 2].map(|b| json!({"a": vec![0; 200_000], "b": [b]}));

        let errors = super::Rules::compile(&schema).validate(&new, &schema, Some(&old));
        assert_eq!((errors.len(), errors[0].field.as_str()), (1, "b[0]"));
    }
}
