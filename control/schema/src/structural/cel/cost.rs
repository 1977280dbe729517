//! Estimates the worst-case cost of a validation rule from its schema, before any object exists.
//!
//! The figures are those of Kubernetes, to the unit. Projects tune their definitions to just below
//! its limits, so a higher estimate would reject them, and a lower one would accept definitions
//! that no other cluster does. That is why the oddities of its estimator are kept.
//! `control/schema/oracle/structural` records its figures.

mod calls;
mod shape;

use std::collections::HashMap;

pub(super) use self::shape::Shape;
pub use self::shape::{Sizes, occurrences_max};
use super::check::qualified;
use super::syntax::{Expr, Literal, Macro, Node};
use super::types::Type;

const UNBOUNDED: u64 = u64::MAX;
const NEW_LIST: u64 = 10;
const NEW_MAP: u64 = 30;
/// Reading a loop's result, creating a list of one item, and joining both.
const APPEND: u64 = NEW_LIST + 2;

/// `types` has the type of each node, by its position. `subject` is the schema of `self`.
pub(super) fn estimate<'s>(
    root: &Node,
    types: &HashMap<usize, Type<'s>>,
    subject: Shape<'s>,
) -> u64 {
    Estimator {
        types,
        subject,
        variables: Vec::new(),
    }
    .node(root)
    .cost
}

/// What a node costs at most, and what is known about its value.
#[derive(Clone, Copy, Debug, Default)]
struct Estimate<'s> {
    cost: u64,
    /// The most characters, bytes or items.
    size: Option<u64>,
    /// The largest key and value, if the expression builds the list or map itself.
    entries: Option<(u64, u64)>,
    origin: Origin<'s>,
}

#[derive(Clone, Copy, Debug, Default)]
enum Origin<'s> {
    #[default]
    Computed,
    Schema(Shape<'s>),
    /// A part that the schema does not describe.
    Unknown,
}

impl Estimate<'_> {
    fn costing(cost: u64) -> Self {
        Self {
            cost,
            ..Self::default()
        }
    }

    fn sized(cost: u64, size: u64) -> Self {
        Self {
            cost,
            size: Some(size),
            ..Self::default()
        }
    }

    fn size(self) -> u64 {
        self.size.unwrap_or(UNBOUNDED)
    }

    fn plus(self, cost: u64) -> Self {
        Self {
            cost: self.cost.saturating_add(cost),
            ..self
        }
    }

    fn entries_with(self, other: Self) -> Option<(u64, u64)> {
        self.entries
            .zip(other.entries)
            .map(|(a, b)| (a.0.max(b.0), a.1.max(b.1)))
    }
}

struct Estimator<'a, 's> {
    types: &'a HashMap<usize, Type<'s>>,
    subject: Shape<'s>,
    /// Variables of macros, innermost last.
    variables: Vec<(&'a str, Estimate<'s>)>,
}

impl<'a, 's> Estimator<'a, 's> {
    fn type_of(&self, node: &Node) -> &'a Type<'s> {
        self.types.get(&node.at).unwrap_or(&Type::Dyn)
    }

    fn node(&mut self, node: &'a Node) -> Estimate<'s> {
        let estimate = self.expression(&node.expr);
        Estimate {
            size: estimate
                .size
                .or_else(|| declared_size(estimate.origin, self.type_of(node))),
            ..estimate
        }
    }

    fn expression(&mut self, expr: &'a Expr) -> Estimate<'s> {
        match expr {
            Expr::Literal(Literal::String(text)) => Estimate::sized(0, text.chars().count() as u64),
            Expr::Literal(Literal::Bytes(bytes)) => Estimate::sized(0, bytes.len() as u64),
            Expr::Literal(_) => Estimate::sized(0, 1),
            Expr::Name(name) => {
                // Backwards, because an inner variable shadows an outer one.
                match self.variables.iter().rev().find(|(known, _)| known == name) {
                    Some((_, variable)) => variable.plus(1),
                    None => Estimate {
                        cost: 1,
                        origin: Origin::Schema(self.subject),
                        ..Estimate::default()
                    },
                }
            }
            Expr::Has { operand, .. } => Estimate::costing(self.node(operand).cost),
            Expr::Select {
                operand,
                is_optional: true,
                ..
            } => Estimate::costing(self.node(operand).cost).plus(1),
            Expr::Select {
                operand,
                field,
                is_optional: false,
            } => {
                let is_charged = matches!(
                    self.type_of(operand),
                    Type::Map(_) | Type::Object(_) | Type::Variables(_)
                );
                let operand = self.node(operand);
                let origin = self.part(operand.origin, |shape| shape.field(field));
                Estimate {
                    origin,
                    ..Estimate::costing(operand.cost).plus(is_charged.into())
                }
            }
            Expr::Index {
                operand,
                index,
                is_optional,
            } => {
                let is_optional =
                    *is_optional || matches!(self.type_of(operand), Type::Optional(_));
                let operand = self.node(operand);
                let lookup = Estimate::costing(operand.cost)
                    .plus(self.node(index).cost)
                    .plus(1);
                let size = operand.entries.map(|entry| entry.1);
                let origin = self.part(operand.origin, Shape::element);
                if is_optional {
                    lookup
                } else {
                    Estimate {
                        size,
                        origin,
                        ..lookup
                    }
                }
            }
            Expr::Call {
                function,
                is_method,
                args,
            } => self.call(function, *is_method, args),
            Expr::And(operands) | Expr::Or(operands) => Estimate::costing(self.all(operands).0),
            Expr::Conditional(parts) => {
                let [condition, then, otherwise] = parts.each_ref().map(|part| self.node(part));
                let either = Estimate::sized(
                    then.cost.max(otherwise.cost),
                    then.size().max(otherwise.size()),
                );
                Estimate {
                    entries: then.entries_with(otherwise),
                    ..either.plus(condition.cost)
                }
            }
            Expr::List(items) => {
                let (cost, largest) = self.all(items.iter().map(|item| &item.value));
                Estimate {
                    entries: Some((1, largest)),
                    ..Estimate::sized(NEW_LIST, items.len() as u64).plus(cost)
                }
            }
            Expr::Map(entries) => {
                let keys = self.all(entries.iter().map(|entry| &entry.key));
                let values = self.all(entries.iter().map(|entry| &entry.value));
                let map = Estimate::sized(NEW_MAP, entries.len() as u64)
                    .plus(keys.0)
                    .plus(values.0);
                Estimate {
                    entries: Some((keys.1, values.1)),
                    ..map
                }
            }
            // Only mutations have these, and their cost is not estimated.
            Expr::Object { .. } => Estimate::costing(UNBOUNDED),
            Expr::Macro {
                macro_,
                target,
                variables,
                args,
            } => self.macro_(*macro_, target, variables, args),
        }
    }

    /// The total cost of some nodes, and the size of the largest.
    fn all(&mut self, nodes: impl IntoIterator<Item = &'a Node>) -> (u64, u64) {
        let estimates = nodes.into_iter().map(|node| self.node(node));
        estimates.fold((0, 0), |(cost, size), next| {
            (next.plus(cost).cost, size.max(next.size()))
        })
    }

    fn part(
        &self,
        whole: Origin<'s>,
        step: impl FnOnce(Shape<'s>) -> Option<Shape<'s>>,
    ) -> Origin<'s> {
        match whole {
            Origin::Computed if matches!(self.subject, Shape::Device) => Origin::Unknown,
            // Kubernetes mistakes any part of a computed value for `self`.
            Origin::Computed => Origin::Schema(self.subject),
            Origin::Schema(shape) => step(shape).map_or(Origin::Unknown, Origin::Schema),
            Origin::Unknown => Origin::Unknown,
        }
    }

    fn call(&mut self, function: &str, is_method: bool, args: &'a [Node]) -> Estimate<'s> {
        let is_variable = |name: &str| self.variables.iter().any(|(known, _)| *known == name);
        let full_name = is_method
            .then(|| qualified(function, &args[0], is_variable))
            .flatten();
        let args = &args[usize::from(full_name.is_some())..];

        let argument = |node| calls::Argument {
            node,
            type_: self.type_of(node),
            estimate: self.node(node),
        };
        let args: Vec<_> = args.iter().map(argument).collect();
        let call = calls::estimate(full_name.as_deref().unwrap_or(function), &args);
        args.iter()
            .fold(call, |call, arg| call.plus(arg.estimate.cost))
    }

    fn macro_(
        &mut self,
        macro_: Macro,
        target: &'a Node,
        names: &'a [String],
        args: &'a [Node],
    ) -> Estimate<'s> {
        let type_ = self.type_of(target);
        let range = self.node(target);
        let Some((last, conditions)) = args.split_last() else {
            return range;
        };

        let outer = self.variables.len();
        let variables = match macro_ {
            Macro::Bind => vec![Estimate { cost: 0, ..range }],
            _ => self.loop_variables(type_, range, names.len()),
        };
        let item_size = variables[0].size();
        self.variables
            .extend(names.iter().map(String::as_str).zip(variables));
        let condition = self.all(conditions).0;
        let body = self.node(last);
        self.variables.truncate(outer);

        // Each macro costs what the loop costs that it stands for.
        let each = |step: u64| {
            range
                .size()
                .saturating_mul(body.plus(condition).plus(step).cost)
        };
        let test =
            |step: u64, result: u64| Estimate::sized(range.cost, 1).plus(each(step)).plus(result);
        let collect = |new: u64, step: u64| {
            Estimate::sized(range.cost, range.size())
                .plus(new + 1)
                .plus(each(step))
        };

        match macro_ {
            Macro::Bind => body.plus(range.cost).plus(NEW_LIST),
            Macro::All => test(3, 1),
            Macro::Exists => test(4, 1),
            Macro::ExistsOne => test(2, 2),
            Macro::Filter => Estimate {
                entries: Some((1, item_size)),
                ..collect(NEW_LIST, APPEND + 1)
            },
            Macro::Map | Macro::TransformList => Estimate {
                entries: Some((1, body.size())),
                ..collect(NEW_LIST, APPEND)
            },
            Macro::TransformMap => collect(NEW_MAP, 3),
            Macro::TransformMapEntry => collect(NEW_MAP, 2),
            Macro::SortBy => calls::sort(range.size(), self.type_of(last))
                .plus(collect(NEW_LIST, APPEND).cost)
                .plus(NEW_LIST + 2),
            // The target is evaluated twice.
            Macro::OptMap | Macro::OptFlatMap => {
                let wrap = u64::from(macro_ == Macro::OptMap);
                Estimate::costing(body.cost)
                    .plus(range.cost.saturating_mul(2))
                    .plus(NEW_LIST + 2 + wrap)
            }
        }
    }

    /// Key and value. A single variable is a list's item, a map's key, or an optional's value.
    fn loop_variables(
        &self,
        type_: &Type<'s>,
        range: Estimate<'s>,
        count: usize,
    ) -> Vec<Estimate<'s>> {
        let variable = |origin, type_: &Type<'s>, built: Option<u64>| Estimate {
            origin,
            size: declared_size(origin, type_).or(built),
            ..Estimate::default()
        };
        let (key, value) = match type_ {
            Type::Optional(value) => return vec![variable(Origin::Computed, value, None)],
            Type::List(item) => (&Type::Int, item.as_ref()),
            Type::Map(entry) => (&entry.0, &entry.1),
            _ => (&Type::Dyn, &Type::Dyn),
        };

        let key = variable(
            self.part(range.origin, Shape::key),
            key,
            range.entries.map(|entry| entry.0),
        );
        let value = variable(
            self.part(range.origin, Shape::element),
            value,
            range.entries.map(|entry| entry.1),
        );
        if count == 1 && matches!(type_, Type::List(_)) {
            vec![value]
        } else {
            vec![key, value]
        }
    }
}

/// The size that follows from a value's schema, or else from its type.
fn declared_size(origin: Origin<'_>, type_: &Type<'_>) -> Option<u64> {
    match (origin, type_) {
        (Origin::Schema(shape), _) => Some(shape.size_max()),
        (
            _,
            Type::Bool | Type::Int | Type::Uint | Type::Double | Type::Duration | Type::Timestamp,
        ) => Some(1),
        (_, Type::Optional(value)) => declared_size(origin, value),
        _ => None,
    }
}
