//! Evaluates expressions.

use std::collections::BTreeMap;
use std::rc::Rc;

use super::budget::{Budget, Error};
use super::check::qualified;
use super::containers::{Key, List, Map};
use super::functions;
use super::syntax::{Entry, Expr, Item, Literal, Macro, Node};
use super::value::{TYPE_NAMES, Text, Value};

pub(super) struct Run<'b, 'v> {
    pub(super) budget: &'b mut Budget,
    /// Variables in scope, innermost last.
    pub(super) variables: Vec<(&'v str, Value<'v>)>,
}

type Evaluated<'v> = Result<Value<'v>, Error>;

impl<'v> Run<'_, 'v> {
    pub(super) fn node(&mut self, node: &'v Node) -> Evaluated<'v> {
        self.budget.charge(1)?;
        match &node.expr {
            Expr::Literal(literal) => Ok(literal_value(literal)),
            Expr::Name(name) => self.name(name),
            Expr::Select {
                operand,
                field,
                is_optional,
            } => {
                let operand = self.node(operand)?;
                select(operand, field, *is_optional)
            }
            Expr::Has { operand, field } => {
                let operand = self.node(operand)?;
                Ok(Value::Bool(has(&operand, field)?))
            }
            Expr::Index {
                operand,
                index,
                is_optional,
            } => {
                let operand = self.node(operand)?;
                let key = self.node(index)?;
                index_value(operand, &key, *is_optional)
            }
            Expr::Call {
                function,
                is_method,
                args,
            } => self.call(function, *is_method, args),
            Expr::And(operands) => self.logical(operands, false),
            Expr::Or(operands) => self.logical(operands, true),
            Expr::Conditional(parts) => match self.node(&parts[0])? {
                Value::Bool(true) => self.node(&parts[1]),
                Value::Bool(false) => self.node(&parts[2]),
                _ => Err(no_overload()),
            },
            Expr::List(items) => self.list(items),
            Expr::Map(entries) | Expr::Object { entries, .. } => self.map(entries),
            Expr::Macro {
                macro_,
                target,
                variables,
                args,
            } => {
                let target = match self.node(target) {
                    // A binding is lazy: its error only counts if the result needs the variable.
                    Err(error @ Error::Failed(_)) if *macro_ == Macro::Bind => {
                        return self.without(&variables[0], &args[0]).map_err(|later| {
                            if later == Error::OutOfBudget {
                                later
                            } else {
                                error
                            }
                        });
                    }
                    target => target?,
                };
                self.macro_(*macro_, target, variables, args)
            }
        }
    }

    fn name(&self, name: &str) -> Evaluated<'v> {
        if let Some((_, value)) = self
            .variables
            .iter()
            .rev()
            .find(|(known, _)| *known == name)
        {
            return Ok(value.clone());
        }

        let type_ = TYPE_NAMES.into_iter().find(|type_| *type_ == name);
        type_
            .map(Value::Type)
            .ok_or_else(|| Error::failed(format!("no such attribute(s): {name}")))
    }

    fn call(&mut self, function: &str, is_method: bool, args: &'v [Node]) -> Evaluated<'v> {
        // Not ordinary functions: the alternative is evaluated only if it is needed.
        if let ("or" | "orValue", [optional, alternative]) = (function, args) {
            return match self.node(optional)? {
                Value::Optional(None) => self.node(alternative),
                present @ Value::Optional(_) if function == "or" => Ok(present),
                Value::Optional(Some(value)) => Ok(Rc::unwrap_or_clone(value)),
                _ => Err(no_overload()),
            };
        }

        let is_variable = |name: &str| self.variables.iter().any(|(known, _)| *known == name);
        // `sets.contains(a, b)` parses as a method of `sets`, which is then no argument.
        let namespaced = if is_method {
            qualified(function, &args[0], is_variable)
        } else {
            None
        };
        let args = if namespaced.is_some() {
            &args[1..]
        } else {
            args
        };

        let args = args
            .iter()
            .map(|arg| self.node(arg))
            .collect::<Result<Vec<_>, _>>()?;
        functions::call(
            namespaced.as_deref().unwrap_or(function),
            &args,
            self.budget,
        )
    }

    /// `&&` and `||` ignore errors if another operand decides the result.
    fn logical(&mut self, operands: &'v [Node], decisive: bool) -> Evaluated<'v> {
        let mut failure = None;
        for operand in operands {
            match self.node(operand) {
                Ok(Value::Bool(flag)) if flag == decisive => return Ok(Value::Bool(decisive)),
                Ok(Value::Bool(_)) => {}
                Err(Error::OutOfBudget) => return Err(Error::OutOfBudget),
                Ok(_) => failure = failure.or(Some(no_overload())),
                Err(error) => failure = failure.or(Some(error)),
            }
        }
        failure.map_or(Ok(Value::Bool(!decisive)), Err)
    }

    fn list(&mut self, items: &'v [Item]) -> Evaluated<'v> {
        let mut values = Vec::with_capacity(items.len());
        for item in items {
            match (self.node(&item.value)?, item.is_optional) {
                (Value::Optional(value), true) => values.extend(value.map(Rc::unwrap_or_clone)),
                (value, _) => values.push(value),
            }
        }
        Ok(values.into_iter().collect())
    }

    fn map(&mut self, entries: &'v [Entry]) -> Evaluated<'v> {
        let mut map = BTreeMap::new();
        for entry in entries {
            let key = key_of(&self.node(&entry.key)?)?;
            match (self.node(&entry.value)?, entry.is_optional) {
                (Value::Optional(None), true) => {}
                (Value::Optional(Some(value)), true) => {
                    _ = map.insert(key, Rc::unwrap_or_clone(value))
                }
                (value, _) => _ = map.insert(key, value),
            }
        }
        Ok(Value::Map(Map::Owned(Rc::new(map))))
    }

    fn macro_(
        &mut self,
        macro_: Macro,
        target: Value<'v>,
        names: &'v [String],
        args: &'v [Node],
    ) -> Evaluated<'v> {
        if macro_ == Macro::Bind {
            return self.with(names, vec![target], &args[0]);
        }
        if let Macro::OptMap | Macro::OptFlatMap = macro_ {
            let Value::Optional(target) = target else {
                return Err(no_overload());
            };
            let Some(value) = target else {
                return Ok(Value::Optional(None));
            };
            let result = self.with(names, vec![Rc::unwrap_or_clone(value)], &args[0])?;
            return Ok(if macro_ == Macro::OptMap {
                Value::Optional(Some(Rc::new(result)))
            } else {
                result
            });
        }

        // All keys are copied, even if the first one decides.
        if let Value::Map(map) = &target {
            self.budget.charge(map.len() / 10)?;
        }
        let items = entries(&target, names.len())?;
        match macro_ {
            Macro::All => self.quantified(items, names, &args[0], false),
            Macro::Exists => self.quantified(items, names, &args[0], true),
            Macro::ExistsOne => {
                let mut count = 0;
                for item in items {
                    count += usize::from(self.holds(names, item?, &args[0])?);
                }
                Ok(Value::Bool(count == 1))
            }
            Macro::SortBy => {
                let mut keyed = Vec::new();
                for item in items {
                    let item = item?;
                    keyed.push((self.with(names, item.clone(), &args[0])?, item));
                }
                functions::sort(&mut keyed, |(key, _)| key, self.budget)?;
                Ok(keyed.into_iter().flat_map(|(_, item)| item).collect())
            }
            _ => self.transformed(macro_, items, names, args),
        }
    }

    /// `all` and `exists`, which ignore errors like `&&` and `||`.
    fn quantified(
        &mut self,
        items: impl Iterator<Item = Result<Vec<Value<'v>>, Error>>,
        names: &'v [String],
        condition: &'v Node,
        decisive: bool,
    ) -> Evaluated<'v> {
        let mut failure = None;
        for item in items {
            match item.and_then(|item| self.holds(names, item, condition)) {
                Ok(flag) if flag == decisive => return Ok(Value::Bool(decisive)),
                Ok(_) => {}
                Err(Error::OutOfBudget) => return Err(Error::OutOfBudget),
                Err(error) => failure = failure.or(Some(error)),
            }
        }
        failure.map_or(Ok(Value::Bool(!decisive)), Err)
    }

    /// The macros that build a list or a map.
    fn transformed(
        &mut self,
        macro_: Macro,
        items: impl Iterator<Item = Result<Vec<Value<'v>>, Error>>,
        names: &'v [String],
        args: &'v [Node],
    ) -> Evaluated<'v> {
        let (condition, result) = match args {
            [result] => (None, result),
            [condition, result, ..] => (Some(condition), result),
            [] => return Err(no_overload()),
        };

        let mut list = Vec::new();
        let mut map = BTreeMap::new();
        for item in items {
            let item = item?;
            if let Some(condition) = condition
                && !self.holds(names, item.clone(), condition)?
            {
                continue;
            }

            let value = self.with(names, item.clone(), result)?;
            match (macro_, value) {
                (Macro::Filter, Value::Bool(true)) => list.extend(item),
                (Macro::Filter, Value::Bool(false)) => {}
                (Macro::TransformMap, value) => _ = map.insert(key_of(&item[0])?, value),
                (Macro::TransformMapEntry, Value::Map(entry)) => {
                    self.budget.charge(entry.len())?;
                    for key in entry.keys() {
                        let value = entry.get(&key).ok_or_else(no_overload)??;
                        let key = key_of(&key)?;
                        if map.insert(key.clone(), value).is_some() {
                            let why = format!("insert failed: key {key} already exists");
                            return Err(Error::failed(why));
                        }
                    }
                }
                (Macro::Filter | Macro::TransformMapEntry, _) => return Err(no_overload()),
                (_, value) => list.push(value),
            }
        }

        match macro_ {
            Macro::TransformMap | Macro::TransformMapEntry => {
                Ok(Value::Map(Map::Owned(Rc::new(map))))
            }
            _ => Ok(list.into_iter().collect()),
        }
    }

    fn holds(
        &mut self,
        names: &'v [String],
        values: Vec<Value<'v>>,
        condition: &'v Node,
    ) -> Result<bool, Error> {
        match self.with(names, values, condition)? {
            Value::Bool(flag) => Ok(flag),
            _ => Err(no_overload()),
        }
    }

    /// Evaluates `node` such that reading the variable fails.
    fn without(&mut self, name: &str, node: &'v Node) -> Evaluated<'v> {
        let mut variables = self.variables.clone();
        variables.retain(|(known, _)| *known != name);
        Run {
            budget: self.budget,
            variables,
        }
        .node(node)
    }

    /// Evaluates `node` with more variables.
    fn with(
        &mut self,
        names: &'v [String],
        values: Vec<Value<'v>>,
        node: &'v Node,
    ) -> Evaluated<'v> {
        let before = self.variables.len();
        self.variables
            .extend(names.iter().map(String::as_str).zip(values));
        let result = self.node(node);
        self.variables.truncate(before);
        result
    }
}

pub(super) fn no_overload() -> Error {
    Error::failed("no such overload")
}

fn key_of(value: &Value<'_>) -> Result<Key, Error> {
    Key::new(value)
        .ok_or_else(|| Error::failed(format!("unsupported key type: {}", value.type_name())))
}

fn literal_value(literal: &Literal) -> Value<'_> {
    match literal {
        Literal::Null => Value::Null,
        Literal::Bool(flag) => Value::Bool(*flag),
        Literal::Int(number) => Value::Int(*number),
        Literal::Uint(number) => Value::Uint(*number),
        Literal::Double(number) => Value::Double(*number),
        Literal::String(text) => Value::String(Text::Borrowed(text)),
        Literal::Bytes(bytes) => Value::Bytes(bytes.as_slice().into()),
    }
}

/// What a macro goes through: items or keys for one variable, with their index or value for two.
fn entries<'v>(
    target: &Value<'v>,
    variables: usize,
) -> Result<impl Iterator<Item = Result<Vec<Value<'v>>, Error>> + use<'v>, Error> {
    let (list, map) = match target {
        Value::List(list) => (list.clone(), None),
        Value::Map(map) => (List::Owned(map.keys().into()), Some(map.clone())),
        _ => return Err(no_overload()),
    };

    Ok((0..list.len()).map(move |at| {
        let item = list.get(at).ok_or_else(no_overload)??;
        Ok(match &map {
            _ if variables == 1 => vec![item],
            None => vec![Value::Int(at as i64), item],
            Some(map) => {
                let value = map.get(&item).ok_or_else(no_overload)??;
                vec![item, value]
            }
        })
    }))
}

fn select<'v>(operand: Value<'v>, field: &'v str, is_optional: bool) -> Evaluated<'v> {
    match operand {
        Value::Optional(None) => Ok(Value::Optional(None)),
        Value::Optional(Some(value)) => select(Rc::unwrap_or_clone(value), field, true),
        Value::Access(access) if field == "requestResource" => {
            Ok(Value::Access(Rc::new(access.request_resource())))
        }
        Value::Map(map) => found(map.field(field), is_optional, || Error::no_such_key(field)),
        Value::List(_) => Err(no_overload()),
        _ => found(None, is_optional, || Error::no_such_key(field)),
    }
}

fn found<'v>(
    value: Option<Evaluated<'v>>,
    is_optional: bool,
    missing: impl FnOnce() -> Error,
) -> Evaluated<'v> {
    match (value, is_optional) {
        (Some(value), true) => Ok(Value::Optional(Some(Rc::new(value?)))),
        (None, true) => Ok(Value::Optional(None)),
        (Some(value), false) => value,
        (None, false) => Err(missing()),
    }
}

/// As in cel-go, `null` and scalars lack all fields. Guards on `oldObject` rely on that.
fn has(operand: &Value<'_>, field: &str) -> Result<bool, Error> {
    match operand {
        Value::Optional(value) => value.as_ref().map_or(Ok(false), |value| has(value, field)),
        Value::Map(map) => {
            let is_present = |name: &str| map.get(&name.to_owned().into()).is_some();
            Ok(is_present(field) || is_present(&super::value::unescaped(field)))
        }
        Value::List(_) => Err(no_overload()),
        _ => Ok(false),
    }
}

fn index_value<'v>(operand: Value<'v>, key: &Value<'v>, is_optional: bool) -> Evaluated<'v> {
    let missing = || Error::no_such_key(&functions::to_text(key).unwrap_or_default());
    match operand {
        Value::Optional(None) => Ok(Value::Optional(None)),
        Value::Optional(Some(value)) => index_value(Rc::unwrap_or_clone(value), key, true),
        Value::Map(map) => found(map.get(key), is_optional, missing),
        Value::List(list) => {
            let Some(Key::Int(at)) = Key::new(key) else {
                return Err(no_overload());
            };
            let item = usize::try_from(at).ok().and_then(|at| list.get(at));
            found(item, is_optional, || {
                Error::failed(format!("index out of bounds: {at}"))
            })
        }
        _ => found(None, is_optional, missing),
    }
}
