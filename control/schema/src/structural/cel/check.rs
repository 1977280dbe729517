//! Infers the type of an expression, and reports unknown names, unknown fields and calls that
//! cannot succeed.

use std::collections::HashMap;

use super::issues::Issue;
use super::syntax::{Expr, Literal, Macro, Node};
use super::types::{Object, Overload, Type, overloads};
use super::value::{TYPE_NAMES, unescaped};
use crate::limits;
use crate::structural::pattern;

/// Variables in scope, innermost last.
pub(super) struct Check<'s> {
    pub(super) variables: Vec<(String, Type<'s>)>,
    /// Whether `Object{…}` and `JSONPatch{…}` are allowed.
    pub(super) is_mutation: bool,
    /// Inside the arguments of `format`, whose lists may have items of different types.
    pub(super) is_in_format: bool,
    pub(super) issues: Vec<Issue>,
    /// The type of each node so far, by its position.
    pub(super) types: HashMap<usize, Type<'s>>,
}

impl<'s> Check<'s> {
    fn report(&mut self, at: usize, message: String) -> Type<'s> {
        self.issues.push(Issue::new(at, message));
        Type::Dyn
    }

    fn expect_bool(&mut self, node: &Node) {
        let type_ = self.node(node);
        if !is_assignable(&Type::Bool, &type_) {
            self.report(node.at, format!("expected type 'bool' but found '{type_}'"));
        }
    }

    pub(super) fn node(&mut self, node: &Node) -> Type<'s> {
        let mut type_ = self.infer(node);
        if type_.parts() > limits::CEL_TYPE_PARTS_MAX {
            type_ = Type::Dyn;
        }
        self.types.insert(node.at, type_.clone());
        type_
    }

    fn infer(&mut self, node: &Node) -> Type<'s> {
        match &node.expr {
            Expr::Literal(literal) => literal_type(literal),
            Expr::Name(name) => self.name(node.at, name),
            Expr::Select {
                operand,
                field,
                is_optional,
            } => {
                let operand = self.node(operand);
                let type_ = self.field(node.at, &operand, field);
                if *is_optional {
                    as_optional(type_)
                } else {
                    type_
                }
            }
            Expr::Has { operand, field } => {
                let operand = self.node(operand);
                self.field(node.at, &operand, field);
                Type::Bool
            }
            Expr::Index {
                operand,
                index,
                is_optional,
            } => {
                let args = vec![self.node(operand), self.node(index)];
                let type_ = self.overload(node.at, "_[_]", false, &args);
                if *is_optional {
                    as_optional(type_)
                } else {
                    type_
                }
            }
            Expr::Call {
                function,
                is_method,
                args,
            } => self.call(node.at, function, *is_method, args),
            Expr::And(operands) | Expr::Or(operands) => {
                operands
                    .iter()
                    .for_each(|operand| self.expect_bool(operand));
                Type::Bool
            }
            Expr::Conditional(parts) => {
                let [condition, then, otherwise] = parts.as_ref();
                self.expect_bool(condition);
                let then = self.node(then);
                let otherwise = self.node(otherwise);
                if !is_assignable(&then, &otherwise) {
                    return self.report(
                        node.at,
                        format!("found no matching overload for '_?_:_' applied to '(bool, {then}, {otherwise})'"),
                    );
                }
                more_general(then, otherwise)
            }
            Expr::List(items) => {
                let items = items.iter().map(|item| (&item.value, item.is_optional));
                Type::list(self.same_type(items))
            }
            Expr::Map(entries) => {
                let keys = entries.iter().map(|entry| (&entry.key, false));
                let values = entries
                    .iter()
                    .map(|entry| (&entry.value, entry.is_optional));
                Type::map(self.same_type(keys), self.same_type(values))
            }
            Expr::Object { type_, entries } => {
                for entry in entries {
                    self.node(&entry.value);
                }
                let root = type_.split('.').next().unwrap_or_default();
                if !self.is_mutation || !matches!(root, "Object" | "JSONPatch") {
                    return self.report(
                        node.at,
                        format!("undeclared reference to '{type_}' (in container '')"),
                    );
                }
                Type::Dyn
            }
            Expr::Macro {
                macro_,
                target,
                variables,
                args,
            } => self.macro_(*macro_, target, variables, args),
        }
    }

    /// The type of a list's items, which must all have the same.
    fn same_type<'n>(&mut self, items: impl Iterator<Item = (&'n Node, bool)>) -> Type<'s> {
        let mut common: Option<Type<'s>> = None;
        for (item, is_optional) in items {
            let mut type_ = self.node(item);
            if is_optional && let Type::Optional(value) = &type_ {
                type_ = value.as_ref().clone();
            }
            common = Some(match common {
                None => type_,
                Some(common) if is_assignable(&common, &type_) => more_general(common, type_),
                // The arguments of `format` are a list, but may differ in type.
                Some(_) if self.is_in_format => Type::Dyn,
                Some(common) => {
                    self.report(
                        item.at,
                        format!("expected type '{common}' but found '{type_}'"),
                    );
                    common
                }
            });
        }
        common.unwrap_or(Type::Dyn)
    }

    fn name(&mut self, at: usize, name: &str) -> Type<'s> {
        if let Some((_, type_)) = self.variables.iter().rev().find(|(known, _)| known == name) {
            return type_.clone();
        }
        if TYPE_NAMES.contains(&name) {
            return Type::Type;
        }
        self.report(
            at,
            format!("undeclared reference to '{name}' (in container '')"),
        )
    }

    fn field(&mut self, at: usize, operand: &Type<'s>, field: &str) -> Type<'s> {
        match operand {
            Type::Dyn => Type::Dyn,
            Type::Kubernetes("authorizer") if field == "requestResource" => {
                Type::Kubernetes("resourcecheck")
            }
            Type::Optional(value) => as_optional(self.field(at, value, field)),
            Type::Map(entry) => entry.1.clone(),
            Type::Object(object) => match field_type(*object, field) {
                Some(type_) => type_,
                None => self.report(at, format!("undefined field '{field}'")),
            },
            Type::Variables(variables) => match variables.iter().find(|(name, _)| name == field) {
                Some((_, type_)) => type_.clone(),
                None => self.report(at, format!("undefined field '{field}'")),
            },
            other => self.report(
                at,
                format!("type '{other}' does not support field selection"),
            ),
        }
    }

    fn call(&mut self, at: usize, function: &str, is_method: bool, args: &[Node]) -> Type<'s> {
        if is_method
            && let Some(function) = qualified(function, &args[0], |name| self.is_variable(name))
        {
            let args: Vec<Type<'s>> = args[1..].iter().map(|arg| self.node(arg)).collect();
            return self.overload(at, &function, false, &args);
        }

        let was_in_format = self.is_in_format;
        self.is_in_format |= function == "format";
        let types: Vec<Type<'s>> = args.iter().map(|arg| self.node(arg)).collect();
        self.is_in_format = was_in_format;
        self.check_literal(function, args);
        self.overload(at, function, is_method, &types)
    }

    fn is_variable(&self, name: &str) -> bool {
        self.variables.iter().any(|(known, _)| known == name)
    }

    /// Literals that a function would refuse each time.
    fn check_literal(&mut self, function: &str, args: &[Node]) {
        let Some(Node {
            at,
            expr: Expr::Literal(Literal::String(text)),
            ..
        }) = args.last()
        else {
            return;
        };

        let is_valid = match function {
            "matches" => pattern::compile(text).is_ok(),
            "duration" => super::functions::parse_duration(text).is_some(),
            "timestamp" => text.parse::<jiff::Timestamp>().is_ok(),
            _ => true,
        };
        if !is_valid {
            self.report(*at, format!("invalid {function} argument"));
        }
    }

    fn overload(
        &mut self,
        at: usize,
        function: &str,
        is_method: bool,
        args: &[Type<'s>],
    ) -> Type<'s> {
        let Some(overloads) = overloads(function) else {
            return self.report(
                at,
                format!("undeclared reference to '{function}' (in container '')"),
            );
        };

        let fits = |overload: &&Overload| {
            if is_method {
                overload.is_method
            } else {
                overload.is_function
            }
        };
        let mut results = overloads
            .iter()
            .filter(fits)
            .filter_map(|overload| result(overload, args));
        let Some(first) = results.next() else {
            let shown = |args: &[Type<'s>]| {
                args.iter()
                    .map(ToString::to_string)
                    .collect::<Vec<_>>()
                    .join(", ")
            };
            let signature = if is_method {
                format!("{}.({})", args[0], shown(&args[1..]))
            } else {
                format!("({})", shown(args))
            };
            return self.report(
                at,
                format!("found no matching overload for '{function}' applied to '{signature}'"),
            );
        };

        // A `dyn` argument may fit several overloads, whose results need not agree.
        results.fold(first, |common, next| {
            if is_same(&common, &next) {
                common
            } else {
                Type::Dyn
            }
        })
    }

    fn macro_(
        &mut self,
        macro_: Macro,
        target: &Node,
        variables: &[String],
        args: &[Node],
    ) -> Type<'s> {
        let target_type = self.node(target);
        let (key, value) = match (&target_type, macro_) {
            (_, Macro::Bind) => (target_type.clone(), target_type.clone()),
            (Type::Optional(value), Macro::OptMap | Macro::OptFlatMap) => {
                (Type::Dyn, value.as_ref().clone())
            }
            (Type::List(item), _) => (Type::Int, item.as_ref().clone()),
            (Type::Map(entry), _) => (entry.0.clone(), entry.1.clone()),
            (Type::Dyn | Type::Object(_), _) => (Type::Dyn, Type::Dyn),
            (other, _) => {
                let why = "cannot be range of a comprehension (must be list, map, or dynamic)";
                self.report(target.at, format!("expression of type '{other}' {why}"));
                (Type::Dyn, Type::Dyn)
            }
        };

        let before = self.variables.len();
        let is_map = matches!(target_type, Type::Map(_));
        match variables {
            [one] => self
                .variables
                .push((one.clone(), if is_map { key } else { value })),
            [first, second, ..] => self
                .variables
                .extend([(first.clone(), key), (second.clone(), value)]),
            [] => {}
        }

        let result = self.macro_result(macro_, target_type, args);
        self.variables.truncate(before);
        result
    }

    fn macro_result(&mut self, macro_: Macro, target: Type<'s>, args: &[Node]) -> Type<'s> {
        let [conditions @ .., last] = args else {
            return Type::Dyn;
        };
        conditions
            .iter()
            .for_each(|condition| self.expect_bool(condition));

        match macro_ {
            Macro::All | Macro::Exists | Macro::ExistsOne => {
                self.expect_bool(last);
                Type::Bool
            }
            Macro::Filter => {
                self.expect_bool(last);
                match target {
                    Type::Map(entry) => Type::list(entry.0.clone()),
                    target => target,
                }
            }
            Macro::Map | Macro::TransformList => Type::list(self.node(last)),
            Macro::TransformMap => {
                let value = self.node(last);
                let key = match &target {
                    Type::Map(entry) => entry.0.clone(),
                    Type::List(_) => Type::Int,
                    _ => Type::Dyn,
                };
                Type::map(key, value)
            }
            Macro::TransformMapEntry => self.node(last),
            Macro::SortBy => {
                self.node(last);
                target
            }
            Macro::OptMap => Type::optional(self.node(last)),
            Macro::OptFlatMap | Macro::Bind => self.node(last),
        }
    }
}

/// The full name of a function in a namespace, such as `ip.isCanonical`, whose target is not a
/// value.
pub(super) fn qualified(
    function: &str,
    target: &Node,
    is_variable: impl Fn(&str) -> bool,
) -> Option<String> {
    let Expr::Name(namespace) = &target.expr else {
        return None;
    };
    let name = format!("{namespace}.{function}");
    (!is_variable(namespace) && overloads(&name).is_some()).then_some(name)
}

fn literal_type(literal: &Literal) -> Type<'static> {
    match literal {
        Literal::Null => Type::Null,
        Literal::Bool(_) => Type::Bool,
        Literal::Int(_) => Type::Int,
        Literal::Uint(_) => Type::Uint,
        Literal::Double(_) => Type::Double,
        Literal::String(_) => Type::String,
        Literal::Bytes(_) => Type::Bytes,
    }
}

fn as_optional(type_: Type<'_>) -> Type<'_> {
    if let Type::Optional(_) = type_ {
        type_
    } else {
        Type::optional(type_)
    }
}

fn field_type<'s>(object: Object<'s>, field: &str) -> Option<Type<'s>> {
    let name = unescaped(field);
    if object.is_resource {
        match &*name {
            "apiVersion" | "kind" => return Some(Type::String),
            "metadata" => {
                return Some(Type::Object(Object {
                    schema: super::value::metadata_schema(),
                    is_resource: false,
                }));
            }
            _ => {}
        }
    }
    let schema = object.schema.property(&name)?;
    Type::of(schema, schema.is_embedded_resource)
}

/// The result of an overload, if it fits the arguments.
fn result<'s>(overload: &Overload, args: &[Type<'s>]) -> Option<Type<'s>> {
    if overload.parameters.len() != args.len() {
        return None;
    }
    let mut bound: [Option<Type<'s>>; 2] = [None, None];
    let fits = overload
        .parameters
        .iter()
        .zip(args)
        .all(|(parameter, arg)| bind(parameter, arg, &mut bound));
    fits.then(|| substitute(&overload.result, &bound))
}

fn bind<'s>(parameter: &Type<'static>, arg: &Type<'s>, bound: &mut [Option<Type<'s>>; 2]) -> bool {
    match (parameter, arg) {
        (Type::Parameter(at), _) => {
            let slot = &mut bound[usize::from(*at)];
            match slot.take() {
                None => *slot = Some(arg.clone()),
                Some(before) => {
                    let is_assignable = is_assignable(&before, arg);
                    *slot = Some(if is_assignable {
                        more_general(before, arg.clone())
                    } else {
                        before
                    });
                    return is_assignable;
                }
            }
            true
        }
        (_, Type::Dyn) => true,
        (Type::List(parameter), Type::List(arg))
        | (Type::Optional(parameter), Type::Optional(arg)) => bind(parameter, arg, bound),
        (Type::Map(parameter), Type::Map(arg)) => {
            bind(&parameter.0, &arg.0, bound) && bind(&parameter.1, &arg.1, bound)
        }
        _ => is_assignable(parameter, arg),
    }
}

fn substitute<'s>(type_: &Type<'static>, bound: &[Option<Type<'s>>; 2]) -> Type<'s> {
    match type_ {
        Type::Parameter(at) => bound[usize::from(*at)].clone().unwrap_or(Type::Dyn),
        Type::List(item) => Type::list(substitute(item, bound)),
        Type::Optional(value) => Type::optional(substitute(value, bound)),
        Type::Map(entry) => Type::map(substitute(&entry.0, bound), substitute(&entry.1, bound)),
        other => other.clone(),
    }
}

/// Whether both can be the same type. Dynamic types can be any.
pub(super) fn is_assignable(a: &Type<'_>, b: &Type<'_>) -> bool {
    let is_nullable = |type_: &Type<'_>| {
        matches!(
            type_,
            Type::Object(_)
                | Type::Kubernetes(_)
                | Type::Optional(_)
                | Type::Duration
                | Type::Timestamp
        )
    };

    match (a, b) {
        (Type::Dyn, _) | (_, Type::Dyn) => true,
        (Type::Null, other) | (other, Type::Null) if is_nullable(other) => true,
        (Type::List(a), Type::List(b)) | (Type::Optional(a), Type::Optional(b)) => {
            is_assignable(a, b)
        }
        (Type::Map(a), Type::Map(b)) => is_assignable(&a.0, &b.0) && is_assignable(&a.1, &b.1),
        (Type::Object(a), Type::Object(b)) => std::ptr::eq(a.schema, b.schema),
        (Type::Kubernetes(a), Type::Kubernetes(b)) => a == b,
        _ => std::mem::discriminant(a) == std::mem::discriminant(b),
    }
}

fn is_same(a: &Type<'_>, b: &Type<'_>) -> bool {
    matches!((a, b), (Type::Dyn, Type::Dyn))
        || (!matches!(a, Type::Dyn)
            && !matches!(b, Type::Dyn)
            && is_assignable(a, b)
            && a.to_string() == b.to_string())
}

fn more_general<'s>(a: Type<'s>, b: Type<'s>) -> Type<'s> {
    match (&a, &b) {
        (Type::Dyn, _) | (_, Type::Dyn) => Type::Dyn,
        (Type::Null, _) => b,
        (Type::List(x), Type::List(y)) => {
            Type::list(more_general(x.as_ref().clone(), y.as_ref().clone()))
        }
        _ => a,
    }
}
