//! How much of a device's capacity a request consumes.

use std::collections::BTreeMap;
use std::fmt;

use k8s_openapi::api::resource::v1::{Device, DeviceCapacity};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity as ApiQuantity;
use kontiki_rules::quantity::{Format, Quantity};

/// The amount taken of each capacity of a device, in the order of their names.
pub(super) type Consumption = Vec<Quantity>;

/// Parses a quantity that the API has validated.
pub(super) fn parse(quantity: &ApiQuantity) -> Quantity {
    Quantity::parse(&quantity.0).unwrap_or(Quantity {
        nanos: 0,
        format: Format::DecimalSi,
    })
}

/// Why no device of a driver can meet a request for capacity.
#[derive(Debug)]
pub(super) enum BadRequest<'a> {
    Negative(&'a str),
    Ambiguous(&'a str),
}

impl fmt::Display for BadRequest<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Negative(name) => write!(f, "the amount of capacity {name} is negative"),
            Self::Ambiguous(name) => {
                write!(f, "capacity {name} is named with and without its driver")
            }
        }
    }
}

/// Returns `None` if even the unused device could not meet the request.
pub(super) fn consumption<'a>(
    device: &Device,
    driver: &str,
    requested: Option<&'a BTreeMap<String, ApiQuantity>>,
) -> Result<Option<Consumption>, BadRequest<'a>> {
    let mut has_all = true;
    for (name, amount) in requested.into_iter().flatten() {
        // A policy would round this up to a valid amount.
        if parse(amount).nanos < 0 {
            return Err(BadRequest::Negative(name));
        }
        let short = unqualified(name, driver);
        if short != name && requested.is_some_and(|all| all.contains_key(short)) {
            return Err(BadRequest::Ambiguous(short));
        }
        has_all &= find(device.capacity.as_ref(), name, driver).is_some();
    }
    if !has_all {
        return Ok(None);
    }

    let amounts = device.capacity.iter().flatten().map(|(name, capacity)| {
        let amount = rounded(capacity, find(requested, name, driver))?;
        (0..=parse(&capacity.value).nanos)
            .contains(&amount.nanos)
            .then_some(amount)
    });
    Ok(amounts.collect())
}

/// Looks up a capacity. Both `name` and the keys may leave out a domain that is the driver's.
pub(super) fn find<'a, T>(
    all: Option<&'a BTreeMap<String, T>>,
    name: &str,
    driver: &str,
) -> Option<&'a T> {
    let all = all?;
    let short = unqualified(name, driver);
    all.get(name)
        .or_else(|| all.get(short))
        .or_else(|| all.get(&format!("{driver}/{short}")))
}

fn unqualified<'a>(name: &'a str, driver: &str) -> &'a str {
    name.strip_prefix(driver)
        .and_then(|rest| rest.strip_prefix('/'))
        .unwrap_or(name)
}

/// Rounds up to the next amount that the policy allows.
fn rounded(capacity: &DeviceCapacity, requested: Option<&ApiQuantity>) -> Option<Quantity> {
    let policy = capacity.request_policy.as_ref();
    let Some(requested) = requested.map(parse) else {
        let default = policy.and_then(|policy| policy.default.as_ref());
        return Some(parse(default.unwrap_or(&capacity.value)));
    };

    if let Some(range) = policy.and_then(|policy| policy.valid_range.as_ref()) {
        let min = parse(&range.min);
        let amount = match range.step.as_ref().map(parse) {
            _ if requested.nanos < min.nanos => min,
            Some(step) if step.nanos > 0 => {
                let missing = min
                    .nanos
                    .checked_sub(requested.nanos)?
                    .rem_euclid(step.nanos);
                Quantity {
                    nanos: requested.nanos.checked_add(missing)?,
                    ..step
                }
            }
            _ => requested,
        };
        return range
            .max
            .iter()
            .all(|max| amount.nanos <= parse(max).nanos)
            .then_some(amount);
    }

    match policy.and_then(|policy| policy.valid_values.as_deref()) {
        None | Some([]) => Some(requested),
        Some(values) => values
            .iter()
            .map(parse)
            .find(|value| value.nanos >= requested.nanos),
    }
}
