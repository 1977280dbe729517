//! ResourceClaim and ResourceClaimTemplate: devices that a pod needs.

use std::collections::HashSet;

use kontiki_rules::keywords::{AllocationMode, Keyword};
use kontiki_rules::names;
use kontiki_schema::status::FieldError;
use kontiki_schema::typed::{Items, resource_v1};
use serde_json::{Value, json};

use super::fields::{self, DRIVER_CONFIGS_MAX};
use super::{claim_status, gated};
use crate::catalog::json_fields::{drop_status, items_mut, keep_field, set_default_zero};
use crate::catalog::strategy::keep_all_but_status;
use crate::catalog::{Column, Context, DEFAULT_COLUMNS, Strategy};
use crate::catalog::{age_cell, checks, metadata, name_cell, published};

const REQUESTS_MAX: usize = 32;
const SUBREQUESTS_MAX: usize = 8;
const CLAIM_CONSTRAINTS_MAX: usize = 32;

#[derive(Debug)]
pub(crate) struct ResourceClaim {
    pub is_template: bool,
}

impl Strategy for ResourceClaim {
    fn default(&self, object: &mut Value) {
        let mut claim = resource_v1::ResourceClaim::edit(object);
        if let Some(allocated) = claim.status().allocation().devices().json_mut() {
            items_mut(allocated, "results").for_each(default_tolerations);
        }

        let Some(devices) = object.pointer_mut(&format!("{}/devices", self.spec())) else {
            return;
        };
        for request in items_mut(devices, "requests") {
            if let Some(exactly) = resource_v1::DeviceRequest::edit(request)
                .exactly()
                .json_mut()
            {
                default_request(exactly);
            }
            items_mut(request, "firstAvailable").for_each(default_request);
        }
    }

    fn prepare_for_create(&self, object: &mut Value, _ctx: &Context) {
        drop_status(object);
        self.drop_gated(object, &Value::Null);
    }

    fn prepare_for_update(&self, new: &mut Value, old: &Value, _ctx: &Context) {
        keep_field(new, old, "status");
        self.drop_gated(new, old);
    }

    fn status_writes_metadata(&self) -> bool {
        false
    }

    fn prepare_for_status_update(&self, new: &mut Value, old: &Value, _ctx: &Context) {
        keep_all_but_status(new, old);
        gated::drop_new(gated::OF_CLAIM_STATUS, new, old);
        claim_status::drop_deallocated(new, old);
        if let Some(Value::Object(status)) =
            resource_v1::ResourceClaim::edit(new).status().json_mut()
        {
            status.retain(|_, member| member.as_array().is_none_or(|list| !list.is_empty()));
        }
    }

    fn has_generation(&self) -> bool {
        false
    }

    /// The spec is immutable.
    fn validate_create(&self, object: &Value) -> Vec<FieldError> {
        let mut errors = Vec::new();
        let pointer = format!("{}/devices", self.spec());
        let devices = object.pointer(&pointer).unwrap_or(&Value::Null);
        let devices_path = pointer[1..].replace('/', ".");
        let devices = resource_v1::DeviceClaim::of(devices);

        let requests = devices.requests();
        let path = format!("{devices_path}.requests");
        let mut seen = HashSet::new();
        for (request, path) in fields::bounded(requests, REQUESTS_MAX, &path, &mut errors) {
            self::request(request, &path, &mut errors);
            if !seen.insert(request.name()) {
                errors.push(FieldError::duplicate(path, request.json()));
            }
        }

        let path = format!("{devices_path}.constraints");
        for (constraint, path) in fields::bounded(
            devices.constraints(),
            CLAIM_CONSTRAINTS_MAX,
            &path,
            &mut errors,
        ) {
            self::constraint(constraint, requests, &path, &mut errors);
        }

        let path = format!("{devices_path}.config");
        for (config, path) in
            fields::bounded(devices.config(), DRIVER_CONFIGS_MAX, &path, &mut errors)
        {
            request_names(config.requests(), requests, &path, &mut errors);
            fields::driver_config(config.opaque(), &path, &mut errors);
        }

        if self.is_template {
            let template = resource_v1::ResourceClaimTemplate::of(object).spec();
            for mut error in metadata::validate_texts(template.metadata()) {
                error.field.insert_str(0, "spec.");
                errors.push(error);
            }
        }
        errors
    }

    fn validate_update(&self, new: &Value, old: &Value) -> Vec<FieldError> {
        let changed = checks::immutable(&self.defaulted(new), &self.defaulted(old), &["spec"]);
        if self.is_template && !changed.is_empty() {
            return [self.validate_create(new), changed].concat();
        }
        changed
    }

    fn validate_subresource_update(&self, new: &Value, old: &Value, _: &str) -> Vec<FieldError> {
        claim_status::validate_change(new, &self.defaulted(old))
    }

    fn columns(&self) -> &[Column] {
        if self.is_template {
            &DEFAULT_COLUMNS
        } else {
            published("ResourceClaim")
        }
    }

    fn cells(&self, object: &Value, now: &str) -> Vec<Value> {
        let mut cells = vec![name_cell(object), age_cell(object, now)];
        if !self.is_template {
            cells.insert(1, state(resource_v1::ResourceClaim::of(object)).into());
        }
        cells
    }
}

impl ResourceClaim {
    /// Earlier releases stored tolerations without their default operator.
    fn defaulted(&self, object: &Value) -> Value {
        let mut object = object.clone();
        self.default(&mut object);
        object
    }

    fn drop_gated(&self, new: &mut Value, old: &Value) {
        if let Some(spec) = new.pointer_mut(self.spec()) {
            let stored = old.pointer(self.spec()).unwrap_or(&Value::Null);
            gated::drop_new(gated::OF_CLAIM_SPEC, spec, stored);
        }
    }

    fn spec(&self) -> &'static str {
        if self.is_template {
            "/spec/spec"
        } else {
            "/spec"
        }
    }
}

fn default_tolerations(parent: &mut Value) {
    for toleration in items_mut(parent, "tolerations") {
        set_default_zero(toleration, "operator", "Equal");
    }
}

fn default_request(request: &mut Value) {
    default_tolerations(request);

    let mut request = resource_v1::DeviceSubRequest::edit(request);
    request
        .allocation_mode()
        .set_default_zero(AllocationMode::ExactCount);
    if AllocationMode::ExactCount.is(request.view().allocation_mode()) {
        request.count().set_default_zero(1);
    }
}

fn request(request: resource_v1::DeviceRequest<'_>, path: &str, errors: &mut Vec<FieldError>) {
    checks::named(
        names::dns1123_label,
        request.name(),
        format!("{path}.name"),
        errors,
    );

    let alternatives = request.first_available();
    let detail = "exactly one of `exactly` or `firstAvailable` is required";
    match (request.exactly().present(), alternatives.is_empty()) {
        (None, true) => errors.push(FieldError::required(path, detail)),
        (Some(_), false) => {
            let detail = format!("{detail}, but multiple fields are set");
            errors.push(FieldError::invalid(path, &Value::Null, &detail));
        }
        // It has all the fields of an alternative that `devices` checks.
        (Some(exactly), true) => devices(
            resource_v1::DeviceSubRequest::of(exactly.json()),
            &format!("{path}.exactly"),
            errors,
        ),
        (None, false) => {
            let mut seen = HashSet::new();
            let path = format!("{path}.firstAvailable");
            for (alternative, path) in fields::bounded(alternatives, SUBREQUESTS_MAX, &path, errors)
            {
                checks::named(
                    names::dns1123_label,
                    alternative.name(),
                    format!("{path}.name"),
                    errors,
                );
                if !seen.insert(alternative.name()) {
                    errors.push(FieldError::duplicate(path.as_str(), alternative.json()));
                }
                devices(alternative, &path, errors);
            }
        }
    }
}

/// Devices that must have an attribute in common, or must differ in it.
fn constraint(
    constraint: resource_v1::DeviceConstraint<'_>,
    requests: Items<'_, resource_v1::DeviceRequest<'_>>,
    path: &str,
    errors: &mut Vec<FieldError>,
) {
    request_names(constraint.requests(), requests, path, errors);

    let fields = [
        ("matchAttribute", constraint.match_attribute()),
        ("distinctAttribute", constraint.distinct_attribute()),
    ];
    let given: Vec<(&str, &str)> = fields
        .into_iter()
        .filter_map(|(field, value)| Some((field, value?)))
        .collect();
    if given.is_empty() {
        errors.push(FieldError::required(
            path,
            "exactly one of `matchAttribute` or `distinctAttribute` is required",
        ));
    }

    for (field, value) in given {
        let path = format!("{path}.{field}");
        fields::attribute_name(value, &path, errors);
        if !value.contains('/') {
            let detail = "a fully qualified name must be a domain and a name separated by a slash";
            errors.push(FieldError::invalid(path, &json!(value), detail));
        }
    }
}

/// Validates which requests the constraint or configuration at `path` applies to.
pub(super) fn request_names(
    full_names: Items<'_, &str>,
    requests: Items<'_, resource_v1::DeviceRequest<'_>>,
    path: &str,
    errors: &mut Vec<FieldError>,
) {
    let path = format!("{path}.requests");
    for (full_name, path) in fields::bounded(full_names, REQUESTS_MAX, &path, errors) {
        request_name(full_name, requests, &path, errors);
    }
    fields::unique(full_names, &path, errors);
}

/// Validates a reference to the request `a`, or to its alternative `a/b`.
pub(super) fn request_name(
    full_name: &str,
    requests: Items<'_, resource_v1::DeviceRequest<'_>>,
    path: &str,
    errors: &mut Vec<FieldError>,
) {
    let (name, alternative) = full_name
        .split_once('/')
        .map_or((full_name, None), |(name, rest)| (name, Some(rest)));
    for part in [Some(name), alternative].into_iter().flatten() {
        checks::named(names::dns1123_label, part, path, errors);
    }

    let request = requests.iter().find(|request| request.name() == name);
    let is_known = request.is_some_and(|request| match alternative {
        None => !name.is_empty(),
        Some(name) => request
            .first_available()
            .iter()
            .any(|other| other.name() == name),
    });
    if !is_known {
        let detail = "must be the name of a request in the claim or the name of a request and a subrequest separated by '/'";
        errors.push(FieldError::invalid(path, &json!(full_name), detail));
    }
}

fn devices(request: resource_v1::DeviceSubRequest<'_>, path: &str, errors: &mut Vec<FieldError>) {
    let class = request.device_class_name();
    checks::required_name(
        names::dns1123_subdomain,
        class,
        format!("{path}.deviceClassName"),
        errors,
    );
    fields::selectors(request.selectors(), &format!("{path}.selectors"), errors);
    fields::tolerations(request.tolerations(), path, errors);
    let capacities = request.capacity().requests();
    fields::capacities(capacities, &format!("{path}.capacity.requests"), errors);

    let count = request.count();
    let detail = match AllocationMode::parse(request.allocation_mode()) {
        Some(AllocationMode::All) if count != 0 => {
            "must not be specified when allocationMode is 'All'"
        }
        Some(AllocationMode::ExactCount) if count <= 0 => "must be greater than zero",
        Some(_) => return,
        None => {
            let path = format!("{path}.allocationMode");
            errors.push(FieldError::not_supported(
                path,
                request.allocation_mode(),
                AllocationMode::NAMES,
            ));
            return;
        }
    };
    errors.push(FieldError::invalid(
        format!("{path}.count"),
        &json!(count),
        detail,
    ));
}

fn state(claim: resource_v1::ResourceClaim<'_>) -> &'static str {
    let is_deleted = claim.metadata().deletion_timestamp().is_some();
    match (
        claim.status().allocation().is_set(),
        !claim.status().reserved_for().is_empty(),
        is_deleted,
    ) {
        (false, _, false) => "pending",
        (false, _, true) => "deleted",
        (true, false, false) => "allocated",
        (true, true, false) => "allocated,reserved",
        (true, false, true) => "deleted,allocated",
        (true, true, true) => "deleted,allocated,reserved",
    }
}

#[cfg(test)]
mod tests {
    use expect_test::expect;

    use crate::catalog::kind;
    use crate::catalog::testing::{created_value, invalid, row};

    #[test]
    fn one_device_is_requested_by_default() {
        let request = "{devices: {requests: [{name: gpu, exactly: {deviceClassName: gpu}}]}}";
        let claim = created_value(
            kind("resource.k8s.io", "resourceclaims"),
            &format!("{{spec: {request}}}"),
        );
        assert_eq!(
            claim["spec"]["devices"]["requests"][0]["exactly"]["count"],
            1
        );

        let template = format!("{{spec: {{spec: {request}}}}}");
        let template = created_value(kind("resource.k8s.io", "resourceclaimtemplates"), &template);
        assert_eq!(
            template["spec"]["spec"]["devices"]["requests"][0]["exactly"]["allocationMode"],
            "ExactCount"
        );
    }

    #[test]
    fn requests_are_validated() {
        expect![[r#"
            spec.devices.requests[0]: Required value: exactly one of `exactly` or `firstAvailable` is required
            spec.devices.requests[1].exactly.deviceClassName: Required value
            spec.devices.requests[1].exactly.count: Invalid value: 2: must not be specified when allocationMode is 'All'
            spec.devices.requests[1]: Duplicate value: {"name":"a","exactly":{"allocationMode":"All","count":2}}"#]]
        .assert_eq(&invalid(
            kind("resource.k8s.io", "resourceclaims"),
            "{spec: {devices: {requests: [{name: a}, {name: a, exactly: {allocationMode: All, count: 2}}]}}}",
        ));
    }

    #[test]
    fn the_row_shows_the_state() {
        let claim = "{metadata: {name: a}, status: {allocation: {nodeSelector: {a: b}}, reservedFor: [{name: p}]}}";
        assert_eq!(
            row(kind("resource.k8s.io", "resourceclaims"), claim),
            "a | allocated,reserved | <unknown>"
        );
    }

    #[test]
    fn constraints_configuration_and_selectors_are_validated() {
        expect![[r#"
            spec.devices.requests[0].firstAvailable[0].selectors[0].cel.expression: Invalid value: "device.": compilation failed: ERROR: <input>:1:8: Syntax error: mismatched input '<EOF>' expecting IDENTIFIER
             | device.
             | .......^
            spec.devices.requests[0].firstAvailable[0].selectors[1].cel.expression: Invalid value: "1": must evaluate to bool or the unknown type, not int
            spec.devices.constraints[0].requests[1]: Invalid value: "a/c": must be the name of a request in the claim or the name of a request and a subrequest separated by '/'
            spec.devices.constraints[0].requests[2]: Invalid value: "d": must be the name of a request in the claim or the name of a request and a subrequest separated by '/'
            spec.devices.constraints[0].matchAttribute: Invalid value: "numa": a fully qualified name must be a domain and a name separated by a slash
            spec.devices.constraints[2]: Required value: exactly one of `matchAttribute` or `distinctAttribute` is required
            spec.devices.config[1].opaque.driver: Invalid value: "a_b": an RFC 1123 subdomain must consist of alphanumeric characters, '-' or '.', and must start and end with an alphanumeric character (e.g. 'Example.com', regex used for validation is '[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*')
            spec.devices.config[1].opaque.parameters: Required value
            spec.devices.config[2].opaque: Required value"#]].assert_eq(&invalid(
            kind("resource.k8s.io", "resourceclaims"),
            "{spec: {devices: {requests: [{name: a, firstAvailable: [{name: b, deviceClassName: c, selectors: [{cel: {expression: device.}},
                {cel: {expression: '1'}}, {cel: {expression: device.driver == 'd'}}]}]}],
              constraints: [{requests: [a/b, a/c, d], matchAttribute: numa}, {matchAttribute: example.com/numa}, {}],
              config: [{requests: [a], opaque: {driver: Example.com, parameters: {}}}, {opaque: {driver: a_b}}, {}]}}}",
        ));
    }
}
