//! ResourceSlice: devices that a driver offers, usually on one node.

use std::borrow::Cow;

use kontiki_rules::names;
use kontiki_schema::status::FieldError;
use kontiki_schema::typed::resource_v1;
use serde_json::{Value, json};

use super::{device, fields, gated};
use crate::catalog::{Column, Context, Strategy, age_cell, checks, name_cell, published};

const DEVICES_MAX: usize = 128;
/// If any of them has taints or consumes counters.
const ADVANCED_DEVICES_MAX: usize = 64;
const COUNTER_SETS_MAX: usize = 8;

#[derive(Debug)]
pub(crate) struct ResourceSlice;

impl Strategy for ResourceSlice {
    fn prepare_for_create(&self, object: &mut Value, ctx: &Context) {
        self.prepare_for_update(object, &Value::Null, ctx);
    }

    fn prepare_for_update(&self, new: &mut Value, old: &Value, ctx: &Context) {
        gated::drop_new(gated::OF_SLICE, new, old);

        for mut device in resource_v1::ResourceSlice::edit(new)
            .spec()
            .devices()
            .iter_mut()
        {
            for mut taint in device.taints().iter_mut() {
                taint.time_added().set_default(ctx.now.as_str());
            }
        }
    }

    fn validate_create(&self, object: &Value) -> Vec<FieldError> {
        validate(object)
    }

    fn validate_update(&self, new: &Value, old: &Value) -> Vec<FieldError> {
        let immutable = ["spec.driver", "spec.pool.name", "spec.nodeName"];
        let mut errors = checks::introduced(validate, new, old);
        errors.extend(checks::immutable(new, old, &immutable));
        errors
    }

    fn columns(&self) -> &[Column] {
        published("ResourceSlice")
    }

    fn cells(&self, object: &Value, now: &str) -> Vec<Value> {
        let slice = resource_v1::ResourceSlice::of(object);
        vec![
            name_cell(object),
            slice.spec().node_name().unwrap_or_default().into(),
            slice.spec().driver().into(),
            slice.spec().pool().name().into(),
            age_cell(object, now),
        ]
    }

    fn selectable_fields(&self, object: &Value) -> Vec<(Cow<'static, str>, String)> {
        let slice = resource_v1::ResourceSlice::of(object);
        vec![
            (
                "spec.nodeName".into(),
                slice.spec().node_name().unwrap_or_default().to_owned(),
            ),
            ("spec.driver".into(), slice.spec().driver().to_owned()),
            (
                "spec.pool.name".into(),
                slice.spec().pool().name().to_owned(),
            ),
        ]
    }
}

fn validate(object: &Value) -> Vec<FieldError> {
    let spec = resource_v1::ResourceSlice::of(object).spec();
    let mut errors = Vec::new();
    fields::driver_name(spec.driver(), "spec.driver", &mut errors);
    pool(spec.pool(), &mut errors);
    nodes(spec, &mut errors);
    devices(spec, &mut errors);
    shared_counters(spec, &mut errors);
    errors
}

fn nodes(spec: resource_v1::ResourceSliceSpec<'_>, errors: &mut Vec<FieldError>) {
    let flags = [
        ("allNodes", spec.all_nodes()),
        ("perDeviceNodeSelection", spec.per_device_node_selection()),
    ];
    let given = device::node_selection(
        spec.node_name(),
        spec.node_selector(),
        &flags,
        "spec",
        errors,
    );
    if given.len() != 1 {
        let detail = "exactly one of `nodeName`, `nodeSelector`, `allNodes`, `perDeviceNodeSelection` is required";
        errors.push(device::not_exactly_one(&given, "spec", detail));
    }
}

fn devices(spec: resource_v1::ResourceSliceSpec<'_>, errors: &mut Vec<FieldError>) {
    let devices = spec.devices();
    let is_plain = devices
        .iter()
        .all(|it| it.taints().is_empty() && it.consumes_counters().is_empty());
    let max = if is_plain {
        DEVICES_MAX
    } else {
        ADVANCED_DEVICES_MAX
    };

    let selects_nodes = spec.per_device_node_selection() == Some(true);
    for (device, path) in fields::bounded(devices, max, "spec.devices", errors) {
        device::validate(device, selects_nodes, &path, errors);
    }
    fields::unique(devices.iter().map(|it| it.name()), "spec.devices", errors);
}

fn shared_counters(spec: resource_v1::ResourceSliceSpec<'_>, errors: &mut Vec<FieldError>) {
    let sets = spec.shared_counters();
    if !sets.is_empty() && !spec.devices().is_empty() {
        let detail = "only one of `sharedCounters` or `devices` is allowed";
        errors.push(FieldError::invalid("spec", &json!(""), detail));
    }

    let path = "spec.sharedCounters";
    for (set, path) in fields::bounded(sets, COUNTER_SETS_MAX, path, errors) {
        checks::required_name(
            names::dns1123_label,
            set.name(),
            format!("{path}.name"),
            errors,
        );
        device::counters(set.counters(), &path, errors);
    }
    fields::unique(sets.iter().map(|set| set.name()), path, errors);
}

fn pool(pool: resource_v1::ResourcePool<'_>, errors: &mut Vec<FieldError>) {
    fields::pool_name(pool.name(), "spec.pool.name", errors);

    let count = pool.resource_slice_count();
    let generation = pool.generation();
    if count <= 0 {
        errors.push(FieldError::invalid(
            "spec.pool.resourceSliceCount",
            &count.into(),
            "must be greater than zero",
        ));
    }
    if generation < 0 {
        errors.push(FieldError::invalid(
            "spec.pool.generation",
            &generation.into(),
            "must be greater than or equal to zero",
        ));
    }
}

#[cfg(test)]
mod tests {
    use expect_test::expect;

    use crate::catalog::kind;
    use crate::catalog::testing::{invalid, row};

    #[test]
    fn slices_are_in_one_place() {
        let kind = kind("resource.k8s.io", "resourceslices");
        let slice = "{metadata: {name: a}, spec: {driver: d, nodeName: n1, pool: {name: p, resourceSliceCount: 1}, devices: [{name: gpu-0}]}}";
        assert_eq!(invalid(kind, slice), "");
        assert_eq!(row(kind, slice), "a | n1 | d | p | <unknown>");
        expect![[r#"
            spec.driver: Required value
            spec.pool.name: Required value
            spec.pool.resourceSliceCount: Invalid value: 0: must be greater than zero
            spec: Invalid value: "{`nodeName`, `allNodes`}": exactly one of `nodeName`, `nodeSelector`, `allNodes`, `perDeviceNodeSelection` is required, but multiple fields are set"#]]
        .assert_eq(&invalid(kind, "{spec: {nodeName: n1, allNodes: true}}"));
    }
}
