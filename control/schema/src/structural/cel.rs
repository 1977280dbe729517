//! The Common Expression Language with the functions of Kubernetes: rules of custom resources,
//! admission policies, match conditions.
//!
//! An expression is compiled once, against the types of its variables, and then runs on JSON
//! without copying it. Whoever can write a rule must not be able to stall the server: expressions
//! have a limited size and depth, and running them costs a [`Budget`]. That is why this is not an
//! existing interpreter: the `cel` crate has neither a type checker nor a cost estimate.

mod syntax;

mod lex;
mod parse;

mod types;

mod check;
mod issues;

mod cost;

mod containers;
mod value;

mod budget;

mod eval;

mod functions;

pub mod device_selector;

use std::collections::HashMap;

pub use self::budget::{Budget, Error};
use self::check::{Check, is_assignable};
pub use self::containers::{Key, List, Map};
pub use self::cost::{Sizes, occurrences_max};
use self::eval::Run;
pub use self::functions::{Access, Decision, Question, is_semver};
pub use self::issues::CompileError;
use self::syntax::Node;
pub use self::types::{Object, Type};
pub use self::value::{RESERVED_WORDS, Text, Value};

/// A compiled expression.
#[derive(Clone, Debug)]
pub struct Program {
    root: Node,
}

/// What a compiled expression returns and reads.
#[derive(Debug)]
pub struct Compiled<'s> {
    pub program: Program,
    pub result: Type<'s>,
    types: HashMap<usize, Type<'s>>,
}

impl<'s> Compiled<'s> {
    /// The worst-case cost of a validation rule whose `self` and `oldSelf` have the schema of
    /// `subject`.
    pub fn estimated_cost(&self, subject: Object<'s>) -> u64 {
        cost::estimate(
            &self.program.root,
            &self.types,
            cost::Shape::Declared(subject),
        )
    }
}

/// Where expressions run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Place {
    #[default]
    Validation,
    /// A MutatingAdmissionPolicy, which may build an `Object{…}` or a `JSONPatch{…}`. Both become
    /// maps.
    Mutation,
    /// A selector of devices, which may use `cel.bind`.
    DeviceSelector,
}

impl Program {
    /// Compiles an expression that reads `variables`. Those whose type is not known are
    /// [`Type::Dyn`].
    pub fn compile<'s>(
        text: &str,
        variables: &[(&str, Type<'s>)],
        place: Place,
    ) -> Result<Compiled<'s>, CompileError> {
        let root =
            parse::parse(text, place).map_err(|issue| CompileError::new(text, vec![issue]))?;
        let variables = variables
            .iter()
            .map(|(name, type_)| ((*name).to_owned(), type_.clone()))
            .collect();

        let is_mutation = place == Place::Mutation;
        let mut check = Check {
            variables,
            is_mutation,
            is_in_format: false,
            issues: Vec::new(),
            types: HashMap::new(),
        };
        let result = check.node(&root);
        if check.issues.is_empty() {
            Ok(Compiled {
                program: Self { root },
                result,
                types: check.types,
            })
        } else {
            Err(CompileError::new(text, check.issues))
        }
    }

    /// Runs the expression. `variables` are those it was compiled with.
    pub fn run<'v>(
        &'v self,
        variables: &[(&'v str, Value<'v>)],
        budget: &mut Budget,
    ) -> Result<Value<'v>, Error> {
        budget.start_call();
        let value = Run {
            budget: &mut *budget,
            variables: variables.to_vec(),
        }
        .node(&self.root)?;
        // Parts may occur many times in a result, which takes more memory once it is JSON.
        budget.charge_text(value.size())?;
        Ok(value)
    }

    /// Whether the expression reads a variable.
    pub fn reads(&self, variable: &str) -> bool {
        self.root.reads(variable)
    }

    /// The fields of a variable that the expression reads. `None` if it may read any.
    pub fn fields_read(&self, variable: &str) -> Option<Vec<String>> {
        let mut fields = Vec::new();
        self.root.collect_fields(variable, &mut fields)?;
        Some(fields)
    }

    /// Whether the expression contains `variable.field`.
    pub fn selects(&self, variable: &str, field: &str) -> bool {
        self.root.selects(variable, field)
    }
}

/// Whether a result can be of a type.
pub fn can_be(result: &Type<'_>, expected: &Type<'_>) -> bool {
    is_assignable(result, expected)
}

/// The values of a list's keys in an item. Without keys, the item identifies itself.
fn map_keys<'v>(item: &Value<'v>, keys: &[&str]) -> Vec<Value<'v>> {
    match item {
        Value::Map(map) if !keys.is_empty() => {
            let key = |name: &&str| {
                map.get(&(*name).to_owned().into())
                    .and_then(Result::ok)
                    .unwrap_or(Value::Null)
            };
            keys.iter().map(key).collect()
        }
        _ => vec![item.clone()],
    }
}

#[cfg(test)]
mod tests;
