//! The expressions with which DeviceClasses and ResourceClaims select devices.

use std::collections::BTreeMap;
use std::rc::Rc;

use super::cost::{self, Shape};
use super::functions::Semver;
use super::{Budget, Compiled, Error, Key, Map, Place, Program, Text, Type, Value};
use crate::limits;

/// A compiled selector.
#[derive(Clone, Debug)]
pub struct DeviceSelector(Program);

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SelectorError {
    #[error("{0}")]
    Invalid(String),
    #[error("too complex, exceeds cost limit")]
    TooCostly,
}

/// What a selector reads. Names without a domain are in that of the driver.
#[derive(Clone, Debug)]
pub struct Device<'v> {
    pub driver: &'v str,
    pub allows_multiple_allocations: bool,
    pub attributes: Vec<(&'v str, Attribute<'v>)>,
    /// The capacities are in nano-units.
    pub capacity: Vec<(&'v str, i128)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Attribute<'v> {
    Bool(bool),
    Int(i64),
    String(&'v str),
    Version(&'v str),
}

impl DeviceSelector {
    /// Compiles a stored expression, whatever its estimated cost.
    pub fn compile(expression: &str) -> Result<Self, SelectorError> {
        Ok(Self(compile(expression)?.program))
    }

    /// Whether the API accepts the expression.
    pub fn validate(expression: &str) -> Result<(), SelectorError> {
        let Compiled { program, types, .. } = compile(expression)?;
        if cost::estimate(&program.root, &types, Shape::Device) > limits::CEL_CALL_COST_MAX {
            return Err(SelectorError::TooCostly);
        }
        Ok(())
    }

    pub fn matches(&self, device: &Device<'_>, budget: &mut Budget) -> Result<bool, Error> {
        budget.start_call();
        budget.charge(2 * (device.attributes.len() + device.capacity.len()))?;

        match self.0.run(&[("device", device.value()?)], budget)? {
            Value::Bool(is_match) => Ok(is_match),
            other => Err(Error::failed(format!(
                "CEL result of type {} could not be converted to bool",
                other.type_name()
            ))),
        }
    }
}

fn compile(expression: &str) -> Result<Compiled<'static>, SelectorError> {
    let by_domain = |value| Type::map(Type::String, Type::map(Type::String, value));
    let fields = [
        ("driver", Type::String),
        ("allowMultipleAllocations", Type::Bool),
        ("attributes", by_domain(Type::Dyn)),
        ("capacity", by_domain(Type::Kubernetes("quantity"))),
    ];
    let device = Type::Variables(fields.map(|(name, type_)| (name.to_owned(), type_)).into());

    let compiled = Program::compile(expression, &[("device", device)], Place::DeviceSelector)
        .map_err(|error| SelectorError::Invalid(format!("compilation failed: {error}")))?;
    match &compiled.result {
        Type::Bool | Type::Dyn => Ok(compiled),
        other => Err(SelectorError::Invalid(format!(
            "must evaluate to bool or the unknown type, not {other}"
        ))),
    }
}

impl<'v> Device<'v> {
    fn value(&self) -> Result<Value<'v>, Error> {
        let mut attributes = Vec::new();
        for (name, attribute) in &self.attributes {
            let value = match *attribute {
                Attribute::Bool(flag) => Value::Bool(flag),
                Attribute::Int(number) => Value::Int(number),
                Attribute::String(text) => Value::String(Text::Borrowed(text)),
                Attribute::Version(text) => Value::Semver(Rc::new(Semver::parse(text)?)),
            };
            attributes.push((*name, value));
        }
        let capacity = self
            .capacity
            .iter()
            .map(|(name, nanos)| (*name, Value::Quantity(*nanos)));

        let fields = [
            ("driver", Value::String(Text::Borrowed(self.driver))),
            (
                "allowMultipleAllocations",
                Value::Bool(self.allows_multiple_allocations),
            ),
            ("attributes", self.by_domain(attributes)),
            ("capacity", self.by_domain(capacity)),
        ];
        Ok(Value::map(
            fields.map(|(name, value)| (name.to_owned(), value)),
        ))
    }

    fn by_domain(&self, entries: impl IntoIterator<Item = (&'v str, Value<'v>)>) -> Value<'v> {
        let mut domains: BTreeMap<&str, Vec<_>> = BTreeMap::new();
        for (name, value) in entries {
            let (domain, name) = name.split_once('/').unwrap_or((self.driver, name));
            domains
                .entry(domain)
                .or_default()
                .push((name.to_owned(), value));
        }

        let domains = domains
            .into_iter()
            .map(|(domain, entries)| (Key::String(domain.into()), Value::map(entries)));
        Value::Map(Map::Domains(Rc::new(domains.collect())))
    }
}
