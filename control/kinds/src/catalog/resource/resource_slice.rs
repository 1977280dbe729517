//! ResourceSlice: devices that a driver offers, usually on one node.

use std::borrow::Cow;
use std::collections::HashSet;

use kontiki_rules::names;
use kontiki_schema::cel::is_semver;
use kontiki_schema::status::FieldError;
use kontiki_schema::typed::resource_v1;
use serde_json::{Value, json};

use crate::catalog::json_fields::{items_mut, set_default};
use crate::catalog::{Column, Context, Strategy, age_cell, checks, name_cell, published};

const DEVICES_MAX: usize = 128;

#[derive(Debug)]
pub(crate) struct ResourceSlice;

impl Strategy for ResourceSlice {
    fn prepare_for_create(&self, object: &mut Value, ctx: &Context) {
        let Some(spec) = object.get_mut("spec") else {
            return;
        };
        for device in items_mut(spec, "devices") {
            for taint in items_mut(device, "taints") {
                set_default(taint, "timeAdded", ctx.now.as_str());
            }
        }
    }

    fn validate(&self, object: &Value) -> Vec<FieldError> {
        let mut errors = Vec::new();
        let spec = resource_v1::ResourceSlice::of(object).spec();
        checks::required_name(
            names::dns1123_subdomain,
            spec.driver(),
            "spec.driver",
            &mut errors,
        );
        if let Some(node) = spec.node_name() {
            match node {
                "" => {
                    let detail = "must be either unset or set to a non-empty string";
                    errors.push(FieldError::invalid("spec.nodeName", &json!(""), detail));
                }
                node => checks::named(names::dns1123_subdomain, node, "spec.nodeName", &mut errors),
            }
        }
        pool(spec.pool(), &mut errors);

        let places = [
            !spec.node_name().unwrap_or_default().is_empty(),
            spec.node_selector().is_present(),
            spec.all_nodes().unwrap_or(false),
            spec.per_device_node_selection().unwrap_or(false),
        ];
        let detail = "exactly one of `nodeName`, `nodeSelector`, `allNodes`, `perDeviceNodeSelection` is required";
        match places.into_iter().filter(|is_set| *is_set).count() {
            0 => errors.push(FieldError::required("spec", detail)),
            1 => {}
            _ => errors.push(FieldError::invalid(
                "spec",
                &Value::Null,
                &format!("{detail}, but multiple fields are set"),
            )),
        }

        let devices = spec.devices();
        if devices.len() > DEVICES_MAX {
            errors.push(FieldError::too_many(
                "spec.devices",
                devices.len(),
                DEVICES_MAX,
            ));
        }
        let mut seen = HashSet::new();
        for (index, device) in devices.iter().enumerate() {
            let path = format!("spec.devices[{index}].name");
            let name = device.name();
            checks::named(names::dns1123_label, name, path.as_str(), &mut errors);
            if !seen.insert(name) {
                errors.push(FieldError::duplicate(
                    format!("spec.devices[{index}]"),
                    &json!(name),
                ));
            }

            for (attribute, value) in device.attributes().iter() {
                if let Some(version) = value.version().filter(|version| !is_semver(version)) {
                    let path = format!("spec.devices[{index}].attributes[{attribute}].version");
                    let detail = "must be a string compatible with semver.org spec 2.0.0";
                    errors.push(FieldError::invalid(path, &json!(version), detail));
                }
            }
        }
        errors
    }

    fn validate_update(&self, new: &Value, old: &Value) -> Vec<FieldError> {
        checks::immutable(
            new,
            old,
            &["spec.driver", "spec.pool.name", "spec.nodeName"],
        )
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

fn pool(pool: resource_v1::ResourcePool<'_>, errors: &mut Vec<FieldError>) {
    match pool.name() {
        "" => errors.push(FieldError::required("spec.pool.name", "")),
        name => {
            for part in name.split('/') {
                checks::named(names::dns1123_subdomain, part, "spec.pool.name", errors);
            }
        }
    }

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
            spec: Invalid value: null: exactly one of `nodeName`, `nodeSelector`, `allNodes`, `perDeviceNodeSelection` is required, but multiple fields are set"#]]
        .assert_eq(&invalid(kind, "{spec: {nodeName: n1, allNodes: true}}"));
    }
}
