//! Validation of one device of a ResourceSlice. The cost estimate of selectors relies on its limits.

use kontiki_rules::names;
use kontiki_schema::cel::is_semver;
use kontiki_schema::status::FieldError;
use kontiki_schema::typed::{Entries, core_v1, resource_v1};
use serde_json::{Value, json};

use super::capacity;
use super::fields::{self, Errors};
use crate::catalog::checks;
use crate::catalog::core::pod::validate::node_selector;

/// A device may have this many attributes and capacities together.
const DEVICE_ATTRIBUTES_MAX: usize = 32;
const ATTRIBUTE_VALUE_SIZE_MAX: usize = 64;
/// Any number of this length fits an integer of CEL.
const VERSION_DIGITS_MAX: usize = 18;
const DEVICE_TAINTS_MAX: usize = 16;
const CONSUMED_SETS_MAX: usize = 2;
const COUNTERS_PER_SET_MAX: usize = 32;

/// `selects_nodes` is the slice's `perDeviceNodeSelection`.
pub(super) fn validate(
    device: resource_v1::Device<'_>,
    selects_nodes: bool,
    path: &str,
    errors: &mut Errors,
) {
    let at = |field| format!("{path}.{field}");
    checks::named(names::dns1123_label, device.name(), at("name"), errors);
    attributes_and_capacities(device, path, errors);

    for (taint, path) in fields::bounded(device.taints(), DEVICE_TAINTS_MAX, &at("taints"), errors)
    {
        fields::taint(taint, &path, errors);
    }

    let consumed = device.consumes_counters();
    let consumed_path = at("consumesCounters");
    for (set, path) in fields::bounded(consumed, CONSUMED_SETS_MAX, &consumed_path, errors) {
        checks::required_name(
            names::dns1123_label,
            set.counter_set(),
            format!("{path}.counterSet"),
            errors,
        );
        counters(set.counters(), &path, errors);
    }
    fields::unique(
        consumed.iter().map(|set| set.counter_set()),
        &consumed_path,
        errors,
    );

    let flags = [("allNodes", device.all_nodes())];
    let given = node_selection(
        device.node_name(),
        device.node_selector(),
        &flags,
        path,
        errors,
    );
    let when = "`perDeviceNodeSelection` is set to true in the ResourceSlice spec";
    if selects_nodes && given.len() != 1 {
        let detail = format!(
            "exactly one of `nodeName`, `nodeSelector`, or `allNodes` is required when {when}"
        );
        errors.push(not_exactly_one(&given, path, &detail));
    } else if !selects_nodes && !given.is_empty() {
        let detail = format!("`nodeName`, `nodeSelector` and `allNodes` can only be set if {when}");
        errors.push(FieldError::invalid(path, &Value::Null, &detail));
    }

    fields::binding_conditions(
        device.binding_conditions(),
        device.binding_failure_conditions(),
        path,
        errors,
    );
}

/// Validates the fields by which a slice or a device selects nodes, and returns those that are set.
pub(super) fn node_selection(
    name: Option<&str>,
    selector: core_v1::NodeSelector<'_>,
    flags: &[(&'static str, Option<bool>)],
    path: &str,
    errors: &mut Errors,
) -> Vec<&'static str> {
    let at = |field| format!("{path}.{field}");
    let mut given = Vec::new();
    if name == Some("") {
        let detail = "must be either unset or set to a non-empty string";
        errors.push(FieldError::invalid(at("nodeName"), &json!(""), detail));
    } else if let Some(name) = name {
        given.push("nodeName");
        checks::named(names::dns1123_subdomain, name, at("nodeName"), errors);
    }

    if selector.is_present() {
        given.push("nodeSelector");
        node_selector(selector, &at("nodeSelector"), errors);

        // The allocator joins the selectors of a claim's devices into one term.
        let terms = selector.node_selector_terms();
        if terms.len() > 1 {
            let path = at("nodeSelector.nodeSelectorTerms");
            let detail = "must have exactly one node selector term";
            errors.push(FieldError::invalid(path, terms.json(), detail));
        }
    }

    for &(field, flag) in flags {
        let detail = "must be either unset or set to true";
        match flag {
            Some(true) => given.push(field),
            Some(false) => errors.push(FieldError::invalid(at(field), &json!(false), detail)),
            None => {}
        }
    }
    given
}

pub(super) fn not_exactly_one(given: &[&str], path: &str, detail: &str) -> FieldError {
    if given.is_empty() {
        return FieldError::required(path, detail);
    }

    let shown = format!("{{`{}`}}", given.join("`, `"));
    let detail = format!("{detail}, but multiple fields are set");
    FieldError::invalid(path, &json!(shown), &detail)
}

/// Validates the counters that the set at `path` has, or that a device takes from it.
pub(super) fn counters(
    counters: Entries<'_, resource_v1::Counter<'_>>,
    path: &str,
    errors: &mut Errors,
) {
    let path = format!("{path}.counters");
    match counters.len() {
        0 => errors.push(FieldError::required(path, "")),
        1..=COUNTERS_PER_SET_MAX => {
            for (name, counter) in counters.iter() {
                checks::named(names::dns1123_label, name, &path, errors);
                fields::not_negative(counter.value(), &format!("{path}[{name}].value"), errors);
            }
        }
        count => errors.push(FieldError::too_many(path, count, COUNTERS_PER_SET_MAX)),
    }
}

fn attributes_and_capacities(device: resource_v1::Device<'_>, path: &str, errors: &mut Errors) {
    let count = device.attributes().len() + device.capacity().len();
    if count > DEVICE_ATTRIBUTES_MAX {
        let detail = format!(
            "the total number of attributes and capacities must not exceed {DEVICE_ATTRIBUTES_MAX}"
        );
        errors.push(FieldError::invalid(path, &json!(count), &detail));
        return;
    }

    for (name, value) in device.attributes().iter() {
        fields::attribute_name(name, &format!("{path}.attributes"), errors);
        attribute(value, &format!("{path}.attributes[{name}]"), errors);
    }

    for (name, capacity) in device.capacity().iter() {
        fields::attribute_name(name, &format!("{path}.capacity"), errors);
        let path = format!("{path}.capacity[{name}].requestPolicy");
        if device.allow_multiple_allocations() == Some(true) {
            capacity::request_policy(capacity, &path, errors);
        } else if capacity.request_policy().is_present() {
            errors.push(FieldError::forbidden(
                path,
                "allowMultipleAllocations must be true",
            ));
        }
    }
}

fn attribute(value: resource_v1::DeviceAttribute<'_>, path: &str, errors: &mut Errors) {
    if let Some(text) = value.string() {
        fields::size(
            text,
            ATTRIBUTE_VALUE_SIZE_MAX,
            &format!("{path}.string"),
            errors,
        );
    }
    if let Some(version) = value.version() {
        let path = format!("{path}.version");
        if !is_semver(version) {
            let detail = "must be a string compatible with semver.org spec 2.0.0";
            errors.push(FieldError::invalid(&path, &json!(version), detail));
        } else if has_long_number(version) {
            let detail = format!("must have at most {VERSION_DIGITS_MAX} digits in numbers");
            errors.push(FieldError::invalid(&path, &json!(version), &detail));
        }
        fields::size(version, ATTRIBUTE_VALUE_SIZE_MAX, &path, errors);
    }

    let members = value.json().as_object().into_iter().flatten();
    if members.filter(|(_, member)| !member.is_null()).count() != 1 {
        let detail = "exactly one value must be specified";
        errors.push(FieldError::invalid(path, value.json(), detail));
    }
}

/// The build metadata of a version is only text.
fn has_long_number(version: &str) -> bool {
    let version = version.split_once('+').map_or(version, |(rest, _)| rest);
    let (release, pre_release) = version.split_once('-').unwrap_or((version, ""));

    let mut parts = release.split('.').chain(pre_release.split('.'));
    parts.any(|part| part.len() > VERSION_DIGITS_MAX && part.bytes().all(|it| it.is_ascii_digit()))
}
