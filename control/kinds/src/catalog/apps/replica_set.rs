//! ReplicaSet: keeps a given number of identical pods running.

use kontiki_schema::status::{ApiError, FieldError};
use kontiki_schema::typed::{apps_v1, autoscaling_v1};
use serde_json::Value;

use super::workload::{self, Validator};
use crate::catalog::core::pod::annotations;
use crate::catalog::core::pod_template;
use crate::catalog::field_rules::{immutable, not_negative};
use crate::catalog::{AGE_COLUMN, Column, Context, NAME_COLUMN, Strategy};
use crate::catalog::{age_cell, label_selector, name_cell, scale};

static COLUMNS: [Column; 8] = [
    NAME_COLUMN,
    Column::number("Desired", "The number of desired pods."),
    Column::number("Current", "The most recently observed number of pods."),
    Column::number("Ready", "The number of ready pods."),
    AGE_COLUMN,
    pod_template::CONTAINERS_COLUMN,
    pod_template::IMAGES_COLUMN,
    Column::wide(
        "Selector",
        "A label query over pods that should match the replica count.",
    ),
];

#[derive(Debug)]
pub(crate) struct ReplicaSet;

impl Strategy for ReplicaSet {
    fn default(&self, object: &mut Value) {
        let mut set = apps_v1::ReplicaSet::edit(object);
        let mut spec = set.spec().create();
        pod_template::default(spec.template());
        spec.replicas().set_default(1);
    }

    fn prepare_for_create(&self, object: &mut Value, _ctx: &Context) {
        apps_v1::ReplicaSet::edit(object)
            .status()
            .reset()
            .replicas()
            .set(0);
    }

    fn validate(&self, object: &Value) -> Vec<FieldError> {
        let replica_set = apps_v1::ReplicaSet::of(object);
        let mut errors = Vec::new();
        let spec = replica_set.spec();

        not_negative(spec.replicas(), "spec.replicas", &mut errors);
        not_negative(
            spec.min_ready_seconds(),
            "spec.minReadySeconds",
            &mut errors,
        );
        workload::pods(
            spec.selector(),
            spec.template(),
            Validator::ReplicaSet,
            &mut errors,
        );
        annotations::exempt_copy(replica_set.metadata(), spec.template(), &mut errors);
        errors
    }

    fn validate_update(&self, new: &Value, old: &Value) -> Vec<FieldError> {
        immutable(new, old, &["selector"])
    }

    fn validate_subresource_update(
        &self,
        new: &Value,
        _old: &Value,
        _subresource: &str,
    ) -> Vec<FieldError> {
        let status = apps_v1::ReplicaSet::of(new).status();
        let parts = [
            ("fullyLabeledReplicas", status.fully_labeled_replicas()),
            ("readyReplicas", status.ready_replicas()),
            ("availableReplicas", status.available_replicas()),
        ];
        let others = [
            ("observedGeneration", Some(status.observed_generation())),
            ("terminatingReplicas", status.terminating_replicas()),
        ];

        let mut errors = workload::counters(status.replicas(), &parts, &others);
        workload::available_are_ready(
            status.available_replicas(),
            status.ready_replicas(),
            "readyReplicas",
            &mut errors,
        );
        errors
    }

    fn warnings(&self, object: &Value) -> Vec<String> {
        let mut warnings = pod_template::warnings(
            apps_v1::ReplicaSet::of(object).spec().template(),
            "spec.template",
        );
        warnings.extend(pod_template::name_warning(object));
        warnings
    }

    fn scale(&self, object: &Value) -> Option<Value> {
        Some(workload::scale(object))
    }

    fn apply_scale(&self, object: &mut Value, scale: &Value) -> Result<(), ApiError> {
        scale::apply(object, autoscaling_v1::Scale::of(scale))
    }

    fn columns(&self) -> &'static [Column] {
        &COLUMNS
    }

    fn cells(&self, object: &Value, now: &str) -> Vec<Value> {
        let replica_set = apps_v1::ReplicaSet::of(object);
        let template = replica_set.spec().template();
        vec![
            name_cell(object),
            replica_set.spec().replicas().unwrap_or(0).into(),
            replica_set.status().replicas().into(),
            replica_set.status().ready_replicas().into(),
            age_cell(object, now),
            pod_template::containers_cell(template),
            pod_template::images_cell(template),
            label_selector::shown(replica_set.spec().selector().json()).into(),
        ]
    }
}

#[cfg(test)]
mod tests {
    use expect_test::expect;

    use crate::catalog::kind;
    use crate::catalog::testing::{created_value, invalid, invalid_update, row, yaml};

    const WEB: &str =
        "{metadata: {name: web}, spec: {selector: {matchLabels: {app: web}}, template: {
        metadata: {labels: {app: web}}, spec: {containers: [{name: a, image: 'b:1'}]}}}}";

    #[test]
    fn there_is_one_pod_by_default() {
        let made = created_value(kind("apps", "replicasets"), WEB);
        assert_eq!(
            (&made["spec"]["replicas"], &made["status"]["replicas"]),
            (&1.into(), &0.into())
        );
        assert_eq!(made["spec"]["template"]["spec"]["restartPolicy"], "Always");
    }

    #[test]
    fn the_selector_is_validated_and_immutable() {
        assert_eq!(invalid(kind("apps", "replicasets"), WEB), "");
        let other = WEB.replace("matchLabels: {app: web}", "matchLabels: {app: api}");
        assert_eq!(
            invalid(kind("apps", "replicasets"), &other),
            r#"spec.template.metadata.labels: Invalid value: {"app":"web"}: `selector` does not match template `labels`"#
        );
        assert!(
            invalid_update(kind("apps", "replicasets"), &other, WEB)
                .ends_with("field is immutable")
        );
    }

    #[test]
    fn the_scale_and_the_row_show_replicas() {
        let web = created_value(kind("apps", "replicasets"), WEB);
        expect![[r"
            kind: Scale
            apiVersion: autoscaling/v1
            metadata:
              name: web
            spec:
              replicas: 1
            status:
              replicas: 0
              selector: app=web
        "]]
        .assert_eq(&yaml(
            &kind("apps", "replicasets").strategy.scale(&web).unwrap(),
        ));
        assert_eq!(
            row(kind("apps", "replicasets"), &yaml(&web)),
            "web | 1 | 0 | 0 | <unknown> | a | b:1 | app=web"
        );
    }
}
