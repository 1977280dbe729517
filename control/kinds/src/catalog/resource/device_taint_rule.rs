//! DeviceTaintRule: keeps pods away from devices, for instance from faulty ones.

use kontiki_rules::names;
use kontiki_schema::status::FieldError;
use kontiki_schema::typed::resource_v1;
use serde_json::Value;

use super::fields;
use crate::catalog::json_fields::{drop_status, keep_field, set};
use crate::catalog::{Column, Context, Strategy, age, age_cell, checks, name_cell, published};

#[derive(Debug)]
pub(crate) struct DeviceTaintRule;

impl Strategy for DeviceTaintRule {
    fn prepare_for_create(&self, object: &mut Value, ctx: &Context) {
        drop_status(object);
        date_taint(object, ctx);
    }

    /// A new effect is a new taint.
    fn prepare_for_update(&self, new: &mut Value, old: &Value, ctx: &Context) {
        keep_field(new, old, "status");
        date_taint(new, ctx);

        let before = resource_v1::DeviceTaintRule::of(old).spec().taint();
        let after = resource_v1::DeviceTaintRule::of(new).spec().taint();
        if before.effect() != after.effect() && before.time_added() == after.time_added() {
            set(new, "/spec/taint", "timeAdded", ctx.now.as_str());
        }
    }

    fn status_writes_metadata(&self) -> bool {
        false
    }

    fn allows_unconditional_update(&self) -> bool {
        false
    }

    fn validate_create(&self, object: &Value) -> Vec<FieldError> {
        validate(object)
    }

    fn validate_update(&self, new: &Value, old: &Value) -> Vec<FieldError> {
        checks::introduced(validate, new, old)
    }

    fn validate_subresource_update(&self, new: &Value, old: &Value, _: &str) -> Vec<FieldError> {
        checks::introduced(validate, new, old)
    }

    fn columns(&self) -> &[Column] {
        published("DeviceTaintRule")
    }

    fn cells(&self, object: &Value, now: &str) -> Vec<Value> {
        let taint = resource_v1::DeviceTaintRule::of(object).spec().taint();
        let since = match taint.time_added().unwrap_or_default() {
            "" => String::new(),
            time => age::since(time, now),
        };

        vec![
            name_cell(object),
            taint.key().into(),
            taint.value().into(),
            taint.effect().into(),
            since.into(),
            age_cell(object, now),
        ]
    }
}

fn date_taint(rule: &mut Value, ctx: &Context) {
    let mut rule = resource_v1::DeviceTaintRule::edit(rule);
    rule.spec()
        .taint()
        .time_added()
        .set_default(ctx.now.as_str());
}

fn validate(object: &Value) -> Vec<FieldError> {
    let rule = resource_v1::DeviceTaintRule::of(object);
    let mut errors = Vec::new();

    let selector = rule.spec().device_selector();
    if let Some(driver) = selector.driver() {
        fields::driver_name(driver, "spec.deviceSelector.driver", &mut errors);
    }
    if let Some(pool) = selector.pool() {
        fields::pool_name(pool, "spec.deviceSelector.pool", &mut errors);
    }
    if let Some(device) = selector.device() {
        checks::named(
            names::dns1123_label,
            device,
            "spec.deviceSelector.device",
            &mut errors,
        );
    }

    fields::taint(rule.spec().taint(), "spec.taint", &mut errors);
    fields::conditions(rule.status().conditions(), "status.conditions", &mut errors);
    errors
}

#[cfg(test)]
mod tests {
    use crate::catalog::kind;
    use crate::catalog::testing::{created_value, invalid, row};

    #[test]
    fn a_taint_has_a_time_and_an_effect() {
        let kind = kind("resource.k8s.io", "devicetaintrules");
        let rule = "{metadata: {name: a}, spec: {taint: {key: k, value: v, effect: NoSchedule}}}";
        assert_eq!(invalid(kind, rule), "");
        assert_eq!(
            row(kind, &created_value(kind, rule).to_string()),
            "a | k | v | NoSchedule | 0s | <unknown>"
        );
        assert_eq!(
            invalid(kind, "{spec: {taint: {key: k}}}"),
            "spec.taint.effect: Required value"
        );
    }
}
