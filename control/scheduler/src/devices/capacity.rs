//! How much of a device's capacity a request consumes.

use std::collections::BTreeMap;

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

/// Returns `None` if even the unused device could not meet the request.
pub(super) fn consumption(
    device: &Device,
    requested: Option<&BTreeMap<String, ApiQuantity>>,
) -> Option<Consumption> {
    let has = |name| device.capacity.iter().any(|all| all.contains_key(name));
    if !requested.into_iter().flat_map(BTreeMap::keys).all(has) {
        return None;
    }

    device
        .capacity
        .iter()
        .flatten()
        .map(|(name, capacity)| {
            let amount = rounded(capacity, requested.and_then(|all| all.get(name)))?;
            (0..=parse(&capacity.value).nanos)
                .contains(&amount.nanos)
                .then_some(amount)
        })
        .collect()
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
