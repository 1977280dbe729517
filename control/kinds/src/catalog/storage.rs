//! Kinds of `storage.k8s.io`.

use std::collections::HashSet;

use kontiki_rules::names;
use kontiki_schema::status::FieldError;
use serde_json::Value;

use super::checks;
use super::json_fields::entries;

pub(crate) mod csi_driver;
pub(crate) mod csi_node;
pub(crate) mod csi_storage_capacity;
pub mod storage_class;
pub(crate) mod volume_attachment;
pub(crate) mod volume_attributes_class;

const PARAMETERS_SIZE_MAX: usize = 256 << 10;
const PARAMETERS_MAX: usize = 512;
const DRIVER_LENGTH_MAX: usize = 63;

/// The name of a provisioner or driver in a class.
fn provisioner(name: &str, path: &str, errors: &mut Vec<FieldError>) {
    if name.is_empty() {
        errors.push(FieldError::required(path, ""));
    } else {
        checks::named(
            names::qualified_name_errors,
            &name.to_lowercase(),
            path,
            errors,
        );
    }
}

fn parameters(object: &Value, errors: &mut Vec<FieldError>) {
    let size = |(key, value): (&String, &Value)| key.len() + value.as_str().map_or(0, str::len);
    if entries(object, "/parameters").count() > PARAMETERS_MAX {
        errors.push(FieldError::too_long("parameters", PARAMETERS_MAX));
        return;
    }

    if entries(object, "/parameters").any(|(key, _)| key.is_empty()) {
        errors.push(FieldError::invalid(
            "parameters",
            &"".into(),
            "field can not be empty.",
        ));
    }
    if entries(object, "/parameters").map(size).sum::<usize>() > PARAMETERS_SIZE_MAX {
        errors.push(FieldError::too_long("parameters", PARAMETERS_SIZE_MAX));
    }
}

/// The name of a CSI driver, where it is referred to.
fn driver_name(name: &str, path: &str, errors: &mut Vec<FieldError>) {
    if name.is_empty() {
        errors.push(FieldError::required(path, ""));
        return;
    }
    if name.len() > DRIVER_LENGTH_MAX {
        errors.push(FieldError::too_long(path, DRIVER_LENGTH_MAX));
    }
    if let Some(message) = names::dns1123_subdomain(&name.to_lowercase()) {
        errors.push(FieldError::invalid(path, &name.into(), &message));
    }
}

/// Positions and values that occur earlier in the list already.
fn duplicates<'a>(values: &'a [&'a str]) -> impl Iterator<Item = (usize, &'a str)> {
    let mut seen = HashSet::new();
    values
        .iter()
        .copied()
        .enumerate()
        .filter(move |(_, value)| !seen.insert(*value))
}
