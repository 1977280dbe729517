//! DeviceTaintRule: keeps pods away from devices, for instance from faulty ones.

use kontiki_rules::names;
use kontiki_schema::status::FieldError;
use kontiki_schema::typed::resource_v1;
use serde_json::Value;

use crate::catalog::json_fields::{drop_status, keep_field, set, set_default};
use crate::catalog::strategy::keep_all_but_status;
use crate::catalog::{Column, Context, Strategy, age, age_cell, checks, name_cell, published};

const EFFECTS: [&str; 3] = ["NoExecute", "NoSchedule", "None"];

#[derive(Debug)]
pub(crate) struct DeviceTaintRule;

impl Strategy for DeviceTaintRule {
    fn prepare_for_create(&self, object: &mut Value, ctx: &Context) {
        drop_status(object);
        if let Some(taint) = object.pointer_mut("/spec/taint") {
            set_default(taint, "timeAdded", ctx.now.as_str());
        }
    }

    /// A new effect is a new taint.
    fn prepare_for_update(&self, new: &mut Value, old: &Value, ctx: &Context) {
        keep_field(new, old, "status");
        let before = resource_v1::DeviceTaintRule::of(old).spec().taint();
        let after = resource_v1::DeviceTaintRule::of(new).spec().taint();
        if before.effect() != after.effect() && before.time_added() == after.time_added() {
            set(new, "/spec/taint", "timeAdded", ctx.now.as_str());
        }
    }

    fn prepare_for_status_update(&self, new: &mut Value, old: &Value, _ctx: &Context) {
        keep_all_but_status(new, old);
    }

    fn allows_unconditional_update(&self) -> bool {
        false
    }

    fn validate(&self, object: &Value) -> Vec<FieldError> {
        let device_taint_rule = resource_v1::DeviceTaintRule::of(object);
        let mut errors = Vec::new();
        let taint = device_taint_rule.spec().taint();
        let selector = device_taint_rule.spec().device_selector();

        let subdomain: fn(&str) -> Option<String> = names::dns1123_subdomain;
        for (field, name, rule) in [
            ("driver", selector.driver(), subdomain),
            ("pool", selector.pool(), subdomain),
            ("device", selector.device(), names::dns1123_label),
        ] {
            let path = format!("spec.deviceSelector.{field}");
            match name {
                Some("") if field != "device" => errors.push(FieldError::required(path, "")),
                Some(name) => checks::named(rule, name, path, &mut errors),
                None => {}
            }
        }

        checks::named(
            names::qualified_name_errors,
            taint.key(),
            "spec.taint.key",
            &mut errors,
        );
        checks::named(
            names::label_value,
            taint.value(),
            "spec.taint.value",
            &mut errors,
        );
        match taint.effect() {
            "" => errors.push(FieldError::required("spec.taint.effect", "")),
            effect => checks::one_of(effect, &EFFECTS, "spec.taint.effect", &mut errors),
        }
        errors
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
