//! HorizontalPodAutoscaler: sets the replicas of a workload according to metrics.
//!
//! The store has objects of version 2. Version 1 knows only one metric and keeps the rest in
//! annotations ([`v1`]); its objects pass all rules as objects of version 2.

use kontiki_schema::status::FieldError;
use kontiki_schema::typed::autoscaling_v2;
use kontiki_schema::types::TypeRef;
use kontiki_schema::{Gvk, stored};
use serde_json::{Value, json};

use crate::catalog::field_rules::none_negative;
use crate::catalog::json_fields::{keep_field, same};
use crate::catalog::{AGE_COLUMN, Column, Context, NAME_COLUMN, Strategy, age_cell, name_cell};

mod metrics;
mod types;
mod v1;
mod validate;

const DEFAULT_CPU_PERCENT: i64 = 80;

static COLUMNS: [Column; 7] = [
    NAME_COLUMN,
    Column::text(
        "Reference",
        "scaleTargetRef points to the target resource to scale.",
    ),
    Column::text("Targets", "Current and wanted value of each metric."),
    Column::text(
        "MinPods",
        "minReplicas is the lower limit for the number of replicas.",
    ),
    Column::text(
        "MaxPods",
        "maxReplicas is the upper limit for the number of replicas.",
    ),
    Column::text(
        "Replicas",
        "currentReplicas is current number of replicas of pods managed by this autoscaler.",
    ),
    AGE_COLUMN,
];

/// The strategy of one API version.
#[derive(Debug)]
pub(crate) struct HorizontalPodAutoscaler {
    is_v1: bool,
}

impl HorizontalPodAutoscaler {
    pub(crate) fn new(version: &str) -> Self {
        Self {
            is_v1: version == "v1",
        }
    }

    /// Runs `change` on the object in version 2.
    fn in_v2(&self, object: &mut Value, change: impl FnOnce(&mut Value)) {
        if !self.is_v1 {
            return change(object);
        }
        v1::to_v2(object);
        change(object);
        v1::from_v2(object);
    }

    fn as_v2(&self, object: &Value) -> Value {
        let mut object = object.clone();
        if self.is_v1 {
            v1::to_v2(&mut object);
        }
        object
    }
}

impl Strategy for HorizontalPodAutoscaler {
    fn default(&self, object: &mut Value) {
        self.in_v2(object, default);
    }

    fn prepare_for_create(&self, object: &mut Value, _ctx: &Context) {
        self.in_v2(object, |object| {
            let mut autoscaler = autoscaling_v2::HorizontalPodAutoscaler::edit(object);
            autoscaler.status().reset().desired_replicas().set(0);
        });
    }

    fn prepare_for_update(&self, new: &mut Value, old: &Value, _ctx: &Context) {
        self.in_v2(new, |new| keep_field(new, &self.as_v2(old), "status"));
    }

    fn prepare_for_status_update(&self, new: &mut Value, old: &Value, _ctx: &Context) {
        self.in_v2(new, |new| keep_field(new, &self.as_v2(old), "spec"));
    }

    fn bumps_generation(&self, new: &Value, old: &Value) -> bool {
        !same(spec_of(&self.as_v2(new)), spec_of(&self.as_v2(old)))
    }

    fn validate(&self, object: &Value) -> Vec<FieldError> {
        let object = self.as_v2(object);
        let mut errors = validate::spec(spec_of(&object));

        // No decoder has seen the fields that come from annotations.
        if self.is_v1
            && let Some(v2) =
                TypeRef::of_kind(&Gvk::new("autoscaling", "v2", "HorizontalPodAutoscaler"))
            && let Err(path) = stored::check_types(v2, &object)
        {
            let detail = format!("{path} has the wrong type");
            errors.push(FieldError::type_invalid("metadata.annotations", &detail));
        }
        errors
    }

    /// A stored target may keep its wrong version, but only together with its kind.
    fn validate_update(&self, new: &Value, old: &Value) -> Vec<FieldError> {
        let [new, old] = [new, old].map(|object| {
            autoscaling_v2::HorizontalPodAutoscaler::of(object)
                .spec()
                .scale_target_ref()
        });
        if new.kind() == old.kind() {
            return Vec::new();
        }

        let kept = validate::target_version(new.json())
            .filter(|error| validate::target_version(old.json()).as_ref() == Some(error));
        kept.into_iter().collect()
    }

    fn validate_subresource_update(
        &self,
        new: &Value,
        _old: &Value,
        _subresource: &str,
    ) -> Vec<FieldError> {
        let status = autoscaling_v2::HorizontalPodAutoscaler::of(new).status();
        let mut errors = Vec::new();
        none_negative(
            [
                ("currentReplicas", status.current_replicas()),
                ("desiredReplicas", status.desired_replicas()),
            ],
            "status",
            &mut errors,
        );
        errors
    }

    fn is_converted(&self) -> bool {
        self.is_v1
    }

    fn convert_from_storage(&self, object: &mut Value) {
        if self.is_v1 {
            v1::from_v2(object);
        }
    }

    fn convert_to_storage(&self, object: &mut Value) {
        if self.is_v1 {
            v1::to_v2(object);
        }
    }

    fn columns(&self) -> &'static [Column] {
        &COLUMNS
    }

    fn cells(&self, object: &Value, now: &str) -> Vec<Value> {
        let object = &self.as_v2(object);
        let autoscaler = autoscaling_v2::HorizontalPodAutoscaler::of(object);
        let target = autoscaler.spec().scale_target_ref();
        let least = autoscaler
            .spec()
            .min_replicas()
            .map_or_else(|| "<unset>".to_owned(), |least| least.to_string());

        vec![
            name_cell(object),
            format!("{}/{}", target.kind(), target.name()).into(),
            metrics::cell(object),
            least.into(),
            autoscaler.spec().max_replicas().into(),
            autoscaler.status().current_replicas().into(),
            age_cell(object, now),
        ]
    }
}

fn spec_of(object: &Value) -> &Value {
    autoscaling_v2::HorizontalPodAutoscaler::of(object)
        .spec()
        .json()
}

fn default(object: &mut Value) {
    let mut autoscaler = autoscaling_v2::HorizontalPodAutoscaler::edit(object);
    let mut spec = autoscaler.spec().create();
    spec.min_replicas().set_default(1);
    if spec.view().metrics().is_empty() {
        spec.metrics()
            .set_items([metrics::cpu(DEFAULT_CPU_PERCENT)]);
    }

    let mut behavior = spec.behavior();
    if !behavior.is_present() {
        return;
    }
    let by_percent = json!({"type": "Percent", "value": 100, "periodSeconds": 15});
    let by_pods = json!({"type": "Pods", "value": 4, "periodSeconds": 15});

    let mut up = behavior.scale_up().create();
    up.stabilization_window_seconds().set_default(0);
    default_rules(up, [by_pods, by_percent.clone()]);
    // The controller's own setting decides about the stabilisation window.
    default_rules(behavior.scale_down().create(), [by_percent]);
}

fn default_rules(
    mut rules: autoscaling_v2::HPAScalingRulesSetter<'_>,
    policies: impl IntoIterator<Item = Value>,
) {
    if !rules.policies().is_present() {
        rules.policies().set_items(policies);
    }
    rules.select_policy().set_default("Max");
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use expect_test::expect;

    use crate::catalog::testing::{created, created_value, invalid, object, row, yaml};
    use crate::catalog::{Kind, kinds};

    fn kind(version: &str) -> &'static Arc<Kind> {
        let found = kinds()
            .iter()
            .find(|kind| kind.resource == "horizontalpodautoscalers" && kind.version == version);
        found.expect("a served version")
    }

    const WEB: &str = "{metadata: {name: web}, spec: {maxReplicas: 9, scaleTargetRef: {apiVersion: apps/v1, kind: Deployment, name: web}}}";

    #[test]
    fn processor_time_is_the_default_metric() {
        expect![[r"
            metadata:
              name: web
            spec:
              maxReplicas: 9
              scaleTargetRef:
                apiVersion: apps/v1
                kind: Deployment
                name: web
              minReplicas: 1
              metrics:
              - type: Resource
                resource:
                  name: cpu
                  target:
                    type: Utilization
                    averageUtilization: 80
            status:
              desiredReplicas: 0
        "]]
        .assert_eq(&created(kind("v2"), WEB));
        let made = created_value(kind("v1"), WEB);
        assert_eq!(made["spec"]["targetCPUUtilizationPercentage"], 80);
    }

    #[test]
    fn one_stored_form_serves_both_versions() {
        let behavior = "behavior: {scaleDown: {selectPolicy: Min}}, metrics: [
            {type: Resource, resource: {name: cpu, target: {type: Utilization, averageUtilization: 50}}},
            {type: Pods, pods: {metric: {name: requests}, target: {type: AverageValue, averageValue: '10'}}}], maxReplicas";
        let mut stored = created_value(kind("v2"), &WEB.replace("maxReplicas", behavior));
        stored["apiVersion"] = "autoscaling/v2".into();
        let mut served = stored.clone();
        kind("v1").strategy.convert_from_storage(&mut served);
        expect![[r#"
            metadata:
              name: web
              annotations:
                autoscaling.alpha.kubernetes.io/metrics: "[{\"type\":\"Pods\",\"pods\":{\"metricName\":\"requests\",\"targetAverageValue\":\"10\"}}]"
                autoscaling.alpha.kubernetes.io/behavior: "{\"ScaleDown\":{\"SelectPolicy\":\"Min\",\"Policies\":[{\"Type\":\"Percent\",\"Value\":100,\"PeriodSeconds\":15}]},\"ScaleUp\":{\"StabilizationWindowSeconds\":0,\"Policies\":[{\"Type\":\"Pods\",\"Value\":4,\"PeriodSeconds\":15},{\"Type\":\"Percent\",\"Value\":100,\"PeriodSeconds\":15}],\"SelectPolicy\":\"Max\"}}"
            spec:
              maxReplicas: 9
              scaleTargetRef:
                apiVersion: apps/v1
                kind: Deployment
                name: web
              minReplicas: 1
              targetCPUUtilizationPercentage: 50
            status:
              desiredReplicas: 0
              currentReplicas: 0
            apiVersion: autoscaling/v1
        "#]]
        .assert_eq(&yaml(&served));

        kind("v1").strategy.convert_to_storage(&mut served);
        // Version 1 has the processor time last.
        stored["spec"]["metrics"].as_array_mut().unwrap().reverse();
        assert_eq!(served["spec"], stored["spec"]);
        assert_eq!(served["metadata"], object("{name: web}"));
    }

    #[test]
    fn the_spec_is_validated() {
        assert_eq!(invalid(kind("v2"), WEB), "");
        expect![[r#"
            spec.maxReplicas: Invalid value: 0: must be greater than or equal to `minReplicas`
            spec.scaleTargetRef.kind: Required value
            spec.scaleTargetRef.name: Required value
            spec.scaleTargetRef.apiVersion: Invalid value: "": apiVersion must specify API group
            spec.maxReplicas: Required value"#]]
        .assert_eq(&invalid(kind("v1"), "{spec: {}}"));

        let changes = "behavior: {scaleUp: {selectPolicy: Most, stabilizationWindowSeconds: 3601, policies: [
            {type: Pods, value: 0, periodSeconds: 1801}]}}, metrics: [{type: Fast},
            {type: Resource, resource: {name: cpu, target: {type: Utilization}}},
            {type: Object, pods: {metric: {}, target: {type: AverageValue, averageValue: 0}}}], maxReplicas";
        expect![[r#"
            spec.metrics[0].type: Unsupported value: "Fast": supported values: "ContainerResource", "External", "Object", "Pods", "Resource"
            spec.metrics[1].resource.target.averageUtilization: Required value: must set either a target raw value or a target utilization
            spec.metrics[2].pods.metric.name: Required value: must specify a metric name
            spec.metrics[2].pods.target.averageValue: Invalid value: "0": must be positive
            spec.metrics[2].object: Required value: must populate information for the given metric source
            spec.behavior.scaleUp.stabilizationWindowSeconds: Invalid value: 3601: must be less than or equal to 3600
            spec.behavior.scaleUp.selectPolicy: Unsupported value: "Most": supported values: "Disabled", "Max", "Min"
            spec.behavior.scaleUp.policies[0].value: Invalid value: 0: must be greater than zero
            spec.behavior.scaleUp.policies[0].periodSeconds: Invalid value: 1801: must be less than or equal to 1800"#]]
        .assert_eq(&invalid(kind("v2"), &WEB.replace("maxReplicas", changes)));
    }

    #[test]
    fn the_row_shows_current_and_wanted_values() {
        let scaled = WEB.replace(
            "maxReplicas",
            "metrics: [{type: Resource, resource: {name: cpu, target: {averageUtilization: 50}}},
              {type: Pods, pods: {target: {averageValue: 10}}}, {type: External, external: {target: {value: 3}}}], maxReplicas",
        );
        let scaled = scaled.replace(
            "metadata:",
            "status: {currentReplicas: 2, currentMetrics: [{resource: {current: {averageUtilization: 40}}}]}, metadata:",
        );
        assert_eq!(
            row(kind("v2"), &scaled),
            "web | Deployment/web | cpu: 40%/50%, <unknown>/10 + 1 more... | <unset> | 9 | 2 | <unknown>"
        );
    }

    #[test]
    fn an_annotation_cannot_store_a_field_of_the_wrong_type() {
        let v1 = kinds()
            .iter()
            .find(|kind| kind.api_version() == "autoscaling/v1");
        let source = r#"{spec: {}, metadata: {annotations: {autoscaling.alpha.kubernetes.io/behavior:
            '{"ScaleUp": {"StabilizationWindowSeconds": "x"}}'}}}"#;
        let errors = invalid(v1.unwrap(), source);
        assert!(
            errors.contains("stabilizationWindowSeconds has the wrong type"),
            "{errors}"
        );
    }
}
