//! Names of resources that quotas and limit ranges can restrict.

use kontiki_rules::names;
use kontiki_rules::quantity::Quantity;
use kontiki_schema::status::FieldError;
use serde_json::Value;

use crate::catalog::checks;

/// Amounts of these are counted.
const COUNTED: [&str; 9] = [
    "pods",
    "resourcequotas",
    "services",
    "replicationcontrollers",
    "secrets",
    "configmaps",
    "persistentvolumeclaims",
    "services.nodeports",
    "services.loadbalancers",
];
const MEASURED: [&str; 10] = [
    "cpu",
    "memory",
    "ephemeral-storage",
    "requests.cpu",
    "requests.memory",
    "requests.storage",
    "requests.ephemeral-storage",
    "limits.cpu",
    "limits.memory",
    "limits.ephemeral-storage",
];

/// Whether the name without a domain is one that quotas know.
pub(crate) fn is_quota(name: &str) -> bool {
    COUNTED.contains(&name)
        || MEASURED.contains(&name)
        || name.starts_with("hugepages-")
        || name.starts_with("requests.hugepages-")
}

/// Validates the name of a resource in a quota.
pub(crate) fn quota(name: &str, path: &str, errors: &mut Vec<FieldError>) {
    any(name, path, errors);
    if !name.contains('/') && !is_quota(name) {
        errors.push(FieldError::invalid(
            path,
            &name.into(),
            "must be a standard resource for quota",
        ));
    }
}

/// Validates the name of any resource.
pub(crate) fn any(name: &str, path: &str, errors: &mut Vec<FieldError>) {
    if names::qualified_name(name).is_some() {
        checks::named(names::qualified_name_errors, name, path, errors);
    } else if !name.contains('/') && !is_quota(name) && name != "storage" {
        let detail = "must be a standard resource type or fully qualified";
        errors.push(FieldError::invalid(path, &name.into(), detail));
    }
}

/// Validates the name of a resource of containers.
pub(crate) fn container(name: &str, path: &str, errors: &mut Vec<FieldError>) {
    any(name, path, errors);
    let standard =
        matches!(name, "cpu" | "memory" | "ephemeral-storage") || name.starts_with("hugepages-");
    if !name.contains('/') && !standard {
        errors.push(FieldError::invalid(
            path,
            &name.into(),
            "must be a standard resource for containers",
        ));
    }
}

/// Validates the amount of a resource.
pub(crate) fn amount(name: &str, value: &Value, path: &str, errors: &mut Vec<FieldError>) {
    let detail = match Quantity::from_json(value) {
        Err(error) => error.to_string(),
        Ok(quantity) if quantity.nanos < 0 => "must be greater than or equal to 0".to_owned(),
        Ok(quantity) => {
            let whole = COUNTED.contains(&name) || name.contains('/');
            if !whole || quantity.nanos % 1_000_000_000 == 0 {
                return;
            }
            "must be an integer".to_owned()
        }
    };
    errors.push(FieldError::invalid(path, value, &detail));
}
