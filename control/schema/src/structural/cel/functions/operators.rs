//! Arithmetic, comparison and membership.

use std::cmp::Ordering;
use std::rc::Rc;

use jiff::SignedDuration;

use super::super::budget::{Budget, Error};
use super::super::containers::List;
use super::super::map_keys;
use super::super::value::Value;
use super::Called;
use super::times::timestamp;

/// The operators that only numbers and times have. `+` also joins text and lists.
#[derive(Clone, Copy)]
enum Arithmetic {
    Subtract,
    Multiply,
    Divide,
    Remainder,
}

pub(super) fn call<'v>(function: &str, args: &[Value<'v>], budget: &mut Budget) -> Called<'v> {
    match (function, args) {
        ("_==_", [a, b]) => Some(charge_comparison(a, b, budget).map(|()| Value::Bool(a == b))),
        ("_!=_", [a, b]) => Some(charge_comparison(a, b, budget).map(|()| Value::Bool(a != b))),
        ("_<_" | "_<=_" | "_>_" | "_>=_", [a, b]) => {
            let order = a.compare(b)?;
            let holds = match function {
                "_<_" => order == Ordering::Less,
                "_<=_" => order != Ordering::Greater,
                "_>_" => order == Ordering::Greater,
                _ => order != Ordering::Less,
            };
            Some(charge_comparison(a, b, budget).map(|()| Value::Bool(holds)))
        }
        ("@in", [item, Value::List(list)]) => Some(contains(list, item, budget).map(Value::Bool)),
        ("@in", [key, Value::Map(map)]) => Some(Ok(Value::Bool(map.contains(key)))),
        ("_+_", [a, b]) => add(a, b, budget),
        ("_-_", [a, b]) => arithmetic(Arithmetic::Subtract, a, b),
        ("_*_", [a, b]) => arithmetic(Arithmetic::Multiply, a, b),
        ("_/_", [a, b]) => arithmetic(Arithmetic::Divide, a, b),
        ("_%_", [a, b]) => arithmetic(Arithmetic::Remainder, a, b),
        ("!_", [Value::Bool(flag)]) => Some(Ok(Value::Bool(!flag))),
        ("-_", [Value::Int(number)]) => Some(checked(
            number.checked_neg().map(Value::Int),
            "integer overflow",
        )),
        ("-_", [Value::Double(number)]) => Some(Ok(Value::Double(-number))),
        _ => None,
    }
}

pub(super) fn contains<'v>(
    list: &List<'v>,
    item: &Value<'v>,
    budget: &mut Budget,
) -> Result<bool, Error> {
    for other in list.iter() {
        let other = other?;
        charge_comparison(&other, item, budget)?;
        if other == *item {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Comparing takes time proportional to the smaller value.
pub(super) fn charge_comparison(
    a: &Value<'_>,
    b: &Value<'_>,
    budget: &mut Budget,
) -> Result<(), Error> {
    // So must measuring, and either may be the smaller.
    let mut max = 64;
    loop {
        let smaller = b.size_up_to(a.size_up_to(max));
        if smaller < max || max >= crate::limits::CEL_VALUE_SIZE_MAX {
            return budget.charge_text(smaller);
        }
        max *= 4;
    }
}

fn checked<'v>(value: Option<Value<'v>>, why: &str) -> Result<Value<'v>, Error> {
    value.ok_or_else(|| Error::failed(why))
}

fn add<'v>(a: &Value<'v>, b: &Value<'v>, budget: &mut Budget) -> Called<'v> {
    Some(match (a, b) {
        (Value::String(a), Value::String(b)) => budget
            .charge_text(a.len() + b.len())
            .map(|()| [&**a, &**b].concat().into()),
        (Value::Bytes(a), Value::Bytes(b)) => budget
            .charge_text(a.len() + b.len())
            .map(|()| Value::Bytes([&**a, &**b].concat().into())),
        (Value::List(a), Value::List(b)) => budget
            .charge(a.len() + b.len())
            .and_then(|()| concatenate(a, b, budget)),
        (Value::Int(a), Value::Int(b)) => {
            checked(a.checked_add(*b).map(Value::Int), "integer overflow")
        }
        (Value::Uint(a), Value::Uint(b)) => checked(
            a.checked_add(*b).map(Value::Uint),
            "unsigned integer overflow",
        ),
        (Value::Double(a), Value::Double(b)) => Ok(Value::Double(a + b)),
        (Value::Duration(a), Value::Duration(b)) => {
            checked(a.checked_add(*b).map(Value::Duration), "duration overflow")
        }
        (Value::Timestamp(time), Value::Duration(by))
        | (Value::Duration(by), Value::Timestamp(time)) => {
            let time = time.checked_add(SignedDuration::from_nanos(*by)).ok();
            checked(time.and_then(timestamp), "timestamp overflow")
        }
        _ => return None,
    })
}

/// Sets keep one of equal items, and maps the second of items with the same keys.
fn concatenate<'v>(a: &List<'v>, b: &List<'v>, budget: &mut Budget) -> Result<Value<'v>, Error> {
    let mut items = a.items()?;
    let Some(schema) = a.unordered() else {
        items.extend(b.items()?);
        return Ok(items.into_iter().collect());
    };

    let keys: Vec<&str> = schema.list_map_keys().collect();
    for item in b.items()? {
        budget.charge(items.len())?;
        let key = map_keys(&item, &keys);
        match items.iter_mut().find(|known| map_keys(known, &keys) == key) {
            Some(known) => *known = item,
            None => items.push(item),
        }
    }
    Ok(items.into_iter().collect())
}

fn arithmetic<'v>(operator: Arithmetic, a: &Value<'v>, b: &Value<'v>) -> Called<'v> {
    // `checked_div` alone could not tell this from an overflow.
    let is_by_zero = matches!(
        (a, b),
        (Value::Int(_), Value::Int(0)) | (Value::Uint(_), Value::Uint(0))
    );
    match operator {
        Arithmetic::Divide if is_by_zero => return Some(Err(Error::failed("division by zero"))),
        Arithmetic::Remainder if is_by_zero => return Some(Err(Error::failed("modulus by zero"))),
        _ => {}
    }

    Some(match (a, operator, b) {
        (Value::Int(a), _, Value::Int(b)) => {
            let result = match operator {
                Arithmetic::Subtract => a.checked_sub(*b),
                Arithmetic::Multiply => a.checked_mul(*b),
                Arithmetic::Divide => a.checked_div(*b),
                Arithmetic::Remainder => a.checked_rem(*b),
            };
            checked(result.map(Value::Int), "integer overflow")
        }
        (Value::Uint(a), _, Value::Uint(b)) => {
            let result = match operator {
                Arithmetic::Subtract => a.checked_sub(*b),
                Arithmetic::Multiply => a.checked_mul(*b),
                Arithmetic::Divide => a.checked_div(*b),
                Arithmetic::Remainder => a.checked_rem(*b),
            };
            checked(result.map(Value::Uint), "unsigned integer overflow")
        }
        (Value::Double(a), _, Value::Double(b)) => Ok(Value::Double(match operator {
            Arithmetic::Subtract => a - b,
            Arithmetic::Multiply => a * b,
            Arithmetic::Divide => a / b,
            Arithmetic::Remainder => return None,
        })),
        (Value::Duration(a), Arithmetic::Subtract, Value::Duration(b)) => {
            checked(a.checked_sub(*b).map(Value::Duration), "duration overflow")
        }
        (Value::Timestamp(time), Arithmetic::Subtract, Value::Duration(by)) => {
            let time = time.checked_sub(SignedDuration::from_nanos(*by)).ok();
            checked(time.and_then(timestamp), "timestamp overflow")
        }
        (Value::Timestamp(a), Arithmetic::Subtract, Value::Timestamp(b)) => {
            let nanos = i64::try_from(a.as_nanosecond() - b.as_nanosecond()).ok();
            checked(nanos.map(Value::Duration), "timestamp overflow")
        }
        _ => return None,
    })
}

/// `optional.of` and its relatives.
pub(super) fn optional<'v>(function: &str, args: &[Value<'v>]) -> Called<'v> {
    Some(Ok(match (function, args) {
        ("optional.none", []) => Value::Optional(None),
        ("optional.of", [value]) => Value::Optional(Some(Rc::new(value.clone()))),
        ("optional.ofNonZeroValue", [value]) => {
            Value::Optional((!value.is_zero()).then(|| Rc::new(value.clone())))
        }
        ("hasValue", [Value::Optional(value)]) => Value::Bool(value.is_some()),
        ("value", [Value::Optional(value)]) => match value {
            Some(value) => value.as_ref().clone(),
            None => return Some(Err(Error::failed("optional.none() dereference"))),
        },
        _ => return None,
    }))
}
