//! Checks of CEL expressions in objects, by the compiler that will run them.

use kontiki_schema::cel::{Place, Program, Type, can_be};
use kontiki_schema::status::FieldError;
use serde_json::json;

/// What an expression can read.
#[derive(Clone, Debug)]
pub(crate) struct Scope {
    variables: Vec<(&'static str, Type<'static>)>,
    place: Place,
}

impl Scope {
    /// Match conditions of webhooks, and all expressions of policies.
    pub(crate) fn admission() -> Self {
        let mut variables = ["object", "oldObject", "request", "namespaceObject"]
            .map(|name| (name, Type::Dyn))
            .to_vec();
        variables.push(("authorizer", Type::AUTHORIZER));
        Self {
            variables,
            place: Place::Validation,
        }
    }

    #[must_use]
    pub(crate) fn with(mut self, name: &'static str, type_: Type<'static>) -> Self {
        self.variables.push((name, type_));
        self
    }

    #[must_use]
    pub(crate) fn without(mut self, name: &str) -> Self {
        self.variables.retain(|(known, _)| *known != name);
        self
    }

    #[must_use]
    pub(crate) fn mutating(self) -> Self {
        Self {
            place: Place::Mutation,
            ..self
        }
    }
}

/// Adds an error unless the expression compiles and can return one of the `expected` types. Without
/// any, all will do. Returns its type.
pub(crate) fn compiled(
    text: &str,
    scope: &Scope,
    expected: &[Type<'static>],
    path: String,
    errors: &mut Vec<FieldError>,
) -> Type<'static> {
    let why = match Program::compile(text, &scope.variables, scope.place) {
        Err(why) => format!("compilation failed: {why}"),
        Ok(compiled)
            if expected.is_empty()
                || expected.iter().any(|type_| can_be(&compiled.result, type_)) =>
        {
            return compiled.result;
        }
        Ok(compiled) => {
            let types: Vec<String> = expected.iter().map(ToString::to_string).collect();
            format!(
                "must evaluate to {} but got {}",
                types.join(" or "),
                compiled.result
            )
        }
    };

    errors.push(FieldError::invalid(path, &json!(text), &why));
    // `dyn` fits everywhere, so an expression that uses this one gets no second error.
    Type::Dyn
}
