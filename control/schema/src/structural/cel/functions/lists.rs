//! Functions of lists, maps and sets.

use std::cmp::Ordering;
use std::rc::Rc;

use super::super::budget::{Budget, Error};
use super::super::containers::List;
use super::super::eval::no_overload;
use super::super::value::Value;
use super::operators::{charge_comparison, contains};
use super::{Called, index_error};
use crate::limits;

pub(super) fn call<'v>(function: &str, args: &[Value<'v>], budget: &mut Budget) -> Called<'v> {
    match (function, args) {
        ("size", [Value::List(list)]) => Some(Ok(Value::Int(list.len() as i64))),
        ("size", [Value::Map(map)]) => Some(Ok(Value::Int(map.len() as i64))),
        ("size", [Value::Bytes(bytes)]) => Some(Ok(Value::Int(bytes.len() as i64))),
        ("lists.range", [Value::Int(count)]) => Some(range(*count, budget)),
        ("sets.contains", [Value::List(a), Value::List(b)]) => {
            Some(includes(a, b, budget).map(Value::Bool))
        }
        ("sets.equivalent", [Value::List(a), Value::List(b)]) => Some(
            includes(a, b, budget).and_then(|all| Ok(Value::Bool(all && includes(b, a, budget)?))),
        ),
        ("sets.intersects", [Value::List(a), Value::List(b)]) => {
            Some(intersects(a, b, budget).map(Value::Bool))
        }
        ("includes", [Value::List(list), item]) => {
            Some(contains(list, item, budget).map(Value::Bool))
        }
        ("includes", [value, item]) => {
            Some(charge_comparison(value, item, budget).map(|()| Value::Bool(value == item)))
        }
        (_, [Value::List(list), rest @ ..]) => Some(
            budget
                .charge(list.len())
                .and_then(|()| of_list(function, list, rest, budget)),
        ),
        _ => None,
    }
}

fn of_list<'v>(
    function: &str,
    list: &List<'v>,
    args: &[Value<'v>],
    budget: &mut Budget,
) -> Result<Value<'v>, Error> {
    let mut items = list.items()?;
    match (function, args) {
        ("isSorted", []) => {
            let is_ordered = |pair: &[Value<'v>]| {
                pair[0]
                    .compare(&pair[1])
                    .is_some_and(|order| order != Ordering::Greater)
            };
            Ok(Value::Bool(items.windows(2).all(is_ordered)))
        }
        ("sum", []) => {
            let first = items.first().cloned().unwrap_or(Value::Int(0));
            items.iter().skip(1).try_fold(first, |sum, item| {
                super::call("_+_", &[sum, item.clone()], budget)
            })
        }
        ("min" | "max", []) => {
            let wanted = if function == "min" {
                Ordering::Less
            } else {
                Ordering::Greater
            };
            let mut items = items.into_iter();
            let first = items
                .next()
                .ok_or_else(|| Error::failed(format!("{function} called on empty list")))?;
            items.try_fold(first, |best, item| match item.compare(&best) {
                Some(order) => Ok(if order == wanted { item } else { best }),
                None => Err(no_overload()),
            })
        }
        ("indexOf" | "lastIndexOf", [item]) => {
            let mut found = None;
            for (at, other) in items.iter().enumerate() {
                charge_comparison(other, item, budget)?;
                if other == item && (found.is_none() || function == "lastIndexOf") {
                    found = Some(at);
                }
            }
            Ok(Value::Int(found.map_or(-1, |at| at as i64)))
        }
        ("sort", []) => {
            sort(&mut items, |item| item, budget)?;
            Ok(items.into_iter().collect())
        }
        ("distinct", []) => {
            let mut distinct: Vec<Value<'v>> = Vec::new();
            for item in items {
                let mut is_new = true;
                for known in &distinct {
                    charge_comparison(known, &item, budget)?;
                    is_new &= *known != item;
                }
                if is_new {
                    distinct.push(item);
                }
            }
            Ok(distinct.into_iter().collect())
        }
        ("flatten", []) => flatten(items, 1, budget),
        ("flatten", [Value::Int(depth)]) => match usize::try_from(*depth) {
            Ok(depth) => flatten(items, depth.min(limits::CEL_DEPTH_MAX), budget),
            Err(_) => Err(Error::failed("level must be non-negative")),
        },
        ("first", []) => Ok(Value::Optional(items.into_iter().next().map(Rc::new))),
        ("last", []) => Ok(Value::Optional(items.pop().map(Rc::new))),
        ("unwrapOpt" | "optional.unwrap", []) => {
            let unwrap = |item| match item {
                Value::Optional(value) => value.map(|value| Ok(Rc::unwrap_or_clone(value))),
                _ => Some(Err(no_overload())),
            };
            items.into_iter().filter_map(unwrap).collect()
        }
        ("reverse", []) => Ok(items.into_iter().rev().collect()),
        ("slice", [Value::Int(from), Value::Int(to)]) => {
            let length = items.len() as i64;
            if *from < 0 || *to < 0 {
                return Err(Error::failed(format!(
                    "cannot slice({from}, {to}), negative indexes not supported"
                )));
            }
            if from > to {
                return Err(Error::failed(format!(
                    "cannot slice({from}, {to}), start index must be less than or equal to end index"
                )));
            }
            if *to > length {
                return Err(Error::failed(format!(
                    "cannot slice({from}, {to}), list is length {length}"
                )));
            }

            Ok(items.drain(*from as usize..*to as usize).collect())
        }
        _ => Err(no_overload()),
    }
}

fn range<'v>(count: i64, budget: &mut Budget) -> Result<Value<'v>, Error> {
    budget.charge(usize::try_from(count).map_err(|_| index_error(count))?)?;
    Ok((0..count).map(Value::Int).collect())
}

/// Whether `a` has all items of `b`.
fn includes<'v>(a: &List<'v>, b: &List<'v>, budget: &mut Budget) -> Result<bool, Error> {
    for item in b.iter() {
        if !contains(a, &item?, budget)? {
            return Ok(false);
        }
    }
    Ok(true)
}

fn intersects<'v>(a: &List<'v>, b: &List<'v>, budget: &mut Budget) -> Result<bool, Error> {
    for item in b.iter() {
        if contains(a, &item?, budget)? {
            return Ok(true);
        }
    }
    Ok(false)
}

fn flatten<'v>(
    items: Vec<Value<'v>>,
    depth: usize,
    budget: &mut Budget,
) -> Result<Value<'v>, Error> {
    let mut flat = items;
    for _ in 0..depth {
        let mut next = Vec::new();
        let mut is_flat = true;
        for item in flat {
            match item {
                Value::List(list) => {
                    budget.charge(list.len())?;
                    next.extend(list.items()?);
                    is_flat = false;
                }
                other => next.push(other),
            }
        }
        flat = next;
        if is_flat {
            break;
        }
    }
    Ok(flat.into_iter().collect())
}

/// Sorts items by keys of one type.
pub(in crate::structural::cel) fn sort<'v, T>(
    items: &mut [T],
    key: impl Fn(&T) -> &Value<'v>,
    budget: &mut Budget,
) -> Result<(), Error> {
    budget.charge(
        items
            .len()
            .saturating_mul(items.len().max(2).ilog2() as usize),
    )?;
    let Some(first) = items.first().map(&key) else {
        return Ok(());
    };

    if items
        .iter()
        .map(&key)
        .any(|other| other.type_name() != first.type_name() || other.compare(first).is_none())
    {
        return Err(Error::failed("list elements must have the same type"));
    }
    items.sort_by(|a, b| key(a).compare(key(b)).unwrap_or(Ordering::Equal));
    Ok(())
}
