//! ReplicationController: keeps a given number of identical pods running.

use std::borrow::Cow;

use kontiki_schema::status::{ApiError, FieldError};
use kontiki_schema::typed::{autoscaling_v1, core_v1};
use serde_json::Value;

use crate::catalog::apps::replica_set::ReplicaSet;
use crate::catalog::core::pod_template;
use crate::catalog::{AGE_COLUMN, Column, Context, NAME_COLUMN, Strategy};
use crate::catalog::{age_cell, field_rules, json_fields, name_cell, scale};

static COLUMNS: [Column; 8] = [
    NAME_COLUMN,
    Column::number("Desired", "The number of desired replicas."),
    Column::number("Current", "The most recently observed number of replicas."),
    Column::number(
        "Ready",
        "The number of ready replicas for this replication controller.",
    ),
    AGE_COLUMN,
    pod_template::CONTAINERS_COLUMN,
    pod_template::IMAGES_COLUMN,
    Column::wide(
        "Selector",
        "A label query over pods that should match the replicas count.",
    ),
];

#[derive(Debug)]
pub(crate) struct ReplicationController;

impl Strategy for ReplicationController {
    fn default(&self, object: &mut Value) {
        pod_template::default_labels(object);
        let mut controller = core_v1::ReplicationController::edit(object);
        let mut spec = controller.spec().create();
        if spec.template().is_present() {
            pod_template::default(spec.template());
        }
        spec.replicas().set_default(1);

        let given = spec.view();
        let labels = given.template().metadata().labels();
        if given.selector().is_empty() && labels.is_present() {
            let labels = labels.json().clone();
            if let Some(selector) = spec.selector().create().json_mut() {
                *selector = labels;
            }
        }
    }

    fn prepare_for_create(&self, object: &mut Value, _ctx: &Context) {
        let mut controller = core_v1::ReplicationController::edit(object);
        controller.status().reset().replicas().set(0);
    }

    fn validate(&self, object: &Value) -> Vec<FieldError> {
        let controller = core_v1::ReplicationController::of(object);
        let mut errors = Vec::new();
        field_rules::not_negative(
            controller.spec().min_ready_seconds(),
            "spec.minReadySeconds",
            &mut errors,
        );
        field_rules::not_negative(controller.spec().replicas(), "spec.replicas", &mut errors);
        if controller.spec().selector().is_empty() {
            errors.push(FieldError::required("spec.selector", ""));
        }

        let template = controller.spec().template();
        if !template.is_present() {
            errors.push(FieldError::required("spec.template", ""));
            return errors;
        }

        let labels = template.metadata().labels();
        if controller
            .spec()
            .selector()
            .iter()
            .any(|(key, value)| labels.get(key) != Some(value))
        {
            errors.push(pod_template::not_selected(template));
        }
        pod_template::validate(template, "spec.template", &mut errors);
        pod_template::runs_forever(template, "ReplicationController", &mut errors);
        errors
    }

    fn validate_subresource_update(
        &self,
        new: &Value,
        old: &Value,
        subresource: &str,
    ) -> Vec<FieldError> {
        // A ReplicaSet has all of its counters.
        ReplicaSet.validate_subresource_update(new, old, subresource)
    }

    fn warnings(&self, object: &Value) -> Vec<String> {
        pod_template::warnings(
            core_v1::ReplicationController::of(object).spec().template(),
            "spec.template",
        )
    }

    fn default_propagation(&self) -> &'static str {
        "Orphan"
    }

    fn scale(&self, object: &Value) -> Option<Value> {
        let selector = core_v1::ReplicationController::of(object)
            .spec()
            .selector()
            .iter()
            .map(|(key, value)| format!("{key}={}", value));
        let mut selector: Vec<String> = selector.collect();
        selector.sort();
        Some(scale::of(object, &selector.join(",")))
    }

    fn apply_scale(&self, object: &mut Value, scale: &Value) -> Result<(), ApiError> {
        scale::apply(object, autoscaling_v1::Scale::of(scale))
    }

    fn columns(&self) -> &'static [Column] {
        &COLUMNS
    }

    fn cells(&self, object: &Value, now: &str) -> Vec<Value> {
        let controller = core_v1::ReplicationController::of(object);
        vec![
            name_cell(object),
            controller.spec().replicas().unwrap_or(0).into(),
            controller.status().replicas().into(),
            controller.status().ready_replicas().into(),
            age_cell(object, now),
            pod_template::containers_cell(controller.spec().template()),
            pod_template::images_cell(controller.spec().template()),
            json_fields::labels_text(Some(controller.spec().selector().json())).into(),
        ]
    }

    fn selectable_fields(&self, object: &Value) -> Vec<(Cow<'static, str>, String)> {
        vec![(
            "status.replicas".into(),
            core_v1::ReplicationController::of(object)
                .status()
                .replicas()
                .to_string(),
        )]
    }
}

#[cfg(test)]
mod tests {
    use expect_test::expect;
    use serde_json::json;

    use crate::catalog::kind;
    use crate::catalog::testing::{created, created_value, invalid, row, yaml};

    const THREE: &str = "{metadata: {name: web, namespace: d, resourceVersion: '7'}, spec: {replicas: 3, template: {
        metadata: {labels: {app: web}}, spec: {containers: [{name: a, image: 'b:1'}]}}}}";

    #[test]
    fn selector_and_labels_default_to_those_of_the_template() {
        expect![[r#"
            metadata:
              name: web
              namespace: d
              resourceVersion: "7"
              labels:
                app: web
            spec:
              replicas: 3
              template:
                metadata:
                  labels:
                    app: web
                spec:
                  containers:
                  - name: a
                    image: b:1
                    imagePullPolicy: IfNotPresent
                    terminationMessagePath: /dev/termination-log
                    terminationMessagePolicy: File
                    resources: {}
                  restartPolicy: Always
                  terminationGracePeriodSeconds: 30
                  dnsPolicy: ClusterFirst
                  securityContext: {}
                  schedulerName: default-scheduler
              selector:
                app: web
            status:
              replicas: 0
        "#]]
        .assert_eq(&created(kind("", "replicationcontrollers"), THREE));
    }

    #[test]
    fn the_selector_must_match_the_template() {
        assert_eq!(invalid(kind("", "replicationcontrollers"), THREE), "");
        assert_eq!(
            invalid(kind("", "replicationcontrollers"), "{spec: {}}"),
            "spec.selector: Required value\nspec.template: Required value"
        );
        expect![[r#"
            spec.replicas: Invalid value: -1: must be greater than or equal to 0
            spec.template.metadata.labels: Invalid value: {"app":"web"}: `selector` does not match template `labels`
            spec.template.spec.containers[0].image: Required value
            spec.template.spec.restartPolicy: Unsupported value: "Never": supported values: "Always""#]]
        .assert_eq(&invalid(
            kind("", "replicationcontrollers"),
            "{spec: {replicas: -1, selector: {app: api}, template: {metadata: {labels: {app: web}}, spec: {
              restartPolicy: Never, containers: [{name: a}]}}}}",
        ));
    }

    #[test]
    fn the_scale_subresource_reads_and_writes_replicas() {
        let mut controller = created_value(kind("", "replicationcontrollers"), THREE);
        expect![[r#"
            kind: Scale
            apiVersion: autoscaling/v1
            metadata:
              name: web
              namespace: d
              resourceVersion: "7"
            spec:
              replicas: 3
            status:
              replicas: 0
              selector: app=web
        "#]]
        .assert_eq(&yaml(
            &kind("", "replicationcontrollers")
                .strategy
                .scale(&controller)
                .unwrap(),
        ));

        kind("", "replicationcontrollers")
            .strategy
            .apply_scale(&mut controller, &json!({"spec": {"replicas": 5}}))
            .unwrap();
        assert_eq!(controller["spec"]["replicas"], 5);

        let error = kind("", "replicationcontrollers")
            .strategy
            .apply_scale(&mut controller, &json!({"spec": {"replicas": -5}}))
            .unwrap_err();
        expect![[r#"Scale.autoscaling "web" is invalid: spec.replicas: Invalid value: -5: must be greater than or equal to 0"#]].assert_eq(&error.message);
    }

    #[test]
    fn the_row_counts_pods() {
        let controller = "{metadata: {name: web}, spec: {replicas: 3, selector: {app: web}, template: {spec: {
            containers: [{name: a, image: b}, {name: c, image: d}]}}}, status: {replicas: 2, readyReplicas: 1}}";
        assert_eq!(
            row(kind("", "replicationcontrollers"), controller),
            "web | 3 | 2 | 1 | <unknown> | a,c | b,d | app=web"
        );
    }
}
