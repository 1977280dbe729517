//! Validation of a request policy: the amounts in which claims may share a device's capacity.

use kontiki_rules::quantity::Quantity;
use kontiki_schema::status::FieldError;
use kontiki_schema::typed::{Items, resource_v1};
use serde_json::{Value, json};

use super::fields::{self, Errors};

const VALID_AMOUNTS_MAX: usize = 10;
const NANOS_PER_MILLI: i128 = 1_000_000;

/// Validates the request policy of a device that allows multiple allocations. `path` is the
/// policy's.
pub(super) fn request_policy(
    capacity: resource_v1::DeviceCapacity<'_>,
    path: &str,
    errors: &mut Errors,
) {
    let policy = capacity.request_policy();
    let has_range = policy.valid_range().is_present();
    let field = match (has_range, !policy.valid_values().is_empty()) {
        (false, false) => return,
        (false, true) => "validValues",
        (true, false) => "validRange",
        (true, true) => {
            let detail = "exactly one policy can be specified, cannot specify \"validValues\" and \
                          \"validRange\" at the same time";
            errors.push(FieldError::forbidden(path, detail));
            return;
        }
    };

    let Some(default) = amount(policy.default()) else {
        let detail = format!("required when {field} is defined");
        errors.push(FieldError::required(format!("{path}.default"), &detail));
        return;
    };
    let total = amount(capacity.value()).unwrap_or(Quantity {
        nanos: 0,
        ..default
    });

    let path = format!("{path}.{field}");
    if has_range {
        range(policy.valid_range(), default, total, &path, errors);
    } else {
        values(policy.valid_values(), default, total, &path, errors);
    }
}

fn values(
    values: Items<'_, &Value>,
    default: Quantity,
    total: Quantity,
    path: &str,
    errors: &mut Errors,
) {
    let mut earlier = Vec::new();
    for (given, path) in fields::bounded(values, VALID_AMOUNTS_MAX, path, errors) {
        let Some(value) = amount(given) else { continue };
        if earlier.contains(&value.nanos) {
            errors.push(FieldError::duplicate(&path, given));
        } else if earlier.last() > Some(&value.nanos) {
            errors.push(invalid(
                &path,
                value,
                "values must be sorted in ascending order",
            ));
        }
        if value.nanos > total.nanos {
            let detail = format!("option is larger than capacity value: {total}");
            errors.push(invalid(&path, value, &detail));
        }
        earlier.push(value.nanos);
    }

    if !earlier.contains(&default.nanos) {
        let detail = "default value is not valid according to the requestPolicy";
        errors.push(invalid(path, default, detail));
    }
}

fn range(
    range: resource_v1::CapacityRequestPolicyRange<'_>,
    default: Quantity,
    total: Quantity,
    path: &str,
    errors: &mut Errors,
) {
    let Some(min) = amount(range.min()) else {
        let detail = "required when validRange is defined";
        errors.push(FieldError::required(format!("{path}.min"), detail));
        return;
    };
    let max = amount(range.max());
    let step = amount(range.step());
    let mut refuse = |field: &str, value, detail: &str| {
        errors.push(invalid(&format!("{path}.{field}"), value, detail));
    };

    if default.nanos < min.nanos {
        refuse(
            "default",
            default,
            &format!("default is less than min: {min}"),
        );
    }
    for (field, value, bound, detail) in [
        (
            "min",
            Some(min),
            Some(total),
            "min is larger than capacity value",
        ),
        ("max", Some(min), max, "min is larger than max"),
        ("max", max, Some(total), "max is larger than capacity value"),
        ("default", Some(default), max, "default is more than max"),
    ] {
        if let Some((value, bound)) = value.zip(bound)
            && value.nanos > bound.nanos
        {
            refuse(field, value, &format!("{detail}: {bound}"));
        }
    }
    for (field, value) in [
        ("default", Some(default)),
        ("min", Some(min)),
        ("max", max),
        ("step", step),
    ] {
        if let Some(value) = value.filter(|value| value.nanos % NANOS_PER_MILLI != 0) {
            refuse(field, value, "value cannot be represented as a milli value");
        }
    }

    let Some(step) = step else { return };
    if step.nanos <= 0 {
        refuse("step", step, "must be greater than zero");
        return;
    }
    if min.nanos < 0 {
        refuse("min", min, "must be greater than or equal to 0");
    }

    let second = Quantity {
        nanos: min.nanos.saturating_add(step.nanos),
        ..min
    };
    if second.nanos > total.nanos {
        let detail = format!("one step {second} is larger than capacity value: {total}");
        refuse("step", step, &detail);
    }
    for value in [default].into_iter().chain(max) {
        if value.nanos.saturating_sub(min.nanos) % step.nanos != 0 {
            let detail = format!("value is not a multiple of a given step ({step}) from ({min})");
            refuse("step", value, &detail);
        }
    }
}

fn amount(value: &Value) -> Option<Quantity> {
    Quantity::from_json(value).ok().filter(|_| !value.is_null())
}

fn invalid(path: &str, value: Quantity, detail: &str) -> FieldError {
    FieldError::invalid(path, &json!(value.to_string()), detail)
}
