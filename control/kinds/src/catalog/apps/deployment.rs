//! Deployment: replaces pods step by step when their template changes.

use kontiki_rules::keywords;
use kontiki_rules::keywords::Keyword;
use kontiki_schema::status::{ApiError, FieldError};
use kontiki_schema::typed::{self, apps_v1, autoscaling_v1};
use serde_json::{Value, json};

use super::workload::{self, Validator};
use crate::catalog::core::pod_template;
use crate::catalog::field_rules::{self, immutable, not_negative};
use crate::catalog::json_fields::{keep_field, same};
use crate::catalog::{AGE_COLUMN, Column, Context, NAME_COLUMN, Strategy};
use crate::catalog::{age_cell, int_or_percent, label_selector, name_cell, scale};

keywords! {
    enum UpdateStrategy {
        Recreate,
        RollingUpdate,
    }
}

static COLUMNS: [Column; 8] = [
    NAME_COLUMN,
    Column::text("Ready", "Number of the pod with ready state"),
    Column::text(
        "Up-to-date",
        "Number of pods that have the current template.",
    ),
    Column::text(
        "Available",
        "Number of pods that have been ready for at least minReadySeconds.",
    ),
    AGE_COLUMN,
    pod_template::CONTAINERS_COLUMN,
    pod_template::IMAGES_COLUMN,
    Column::wide("Selector", "Label selector for pods."),
];

#[derive(Debug)]
pub(crate) struct Deployment;

impl Strategy for Deployment {
    fn default(&self, object: &mut Value) {
        let mut deployment = apps_v1::Deployment::edit(object);
        let mut spec = deployment.spec().create();
        pod_template::default(spec.template());
        spec.replicas().set_default(1);
        spec.revision_history_limit().set_default(10);
        spec.progress_deadline_seconds().set_default(600);

        let mut strategy = spec.strategy().create();
        strategy
            .type_()
            .set_default_zero(UpdateStrategy::RollingUpdate);
        if UpdateStrategy::RollingUpdate.is(strategy.view().type_()) {
            let mut rolling = strategy.rolling_update().create();
            rolling.max_unavailable().set_default("25%");
            rolling.max_surge().set_default("25%");
        }
    }

    fn unmanaged_fields(&self, subresource: &str) -> Option<&'static [&'static [&'static str]]> {
        match subresource {
            "status" => Some(&[&["spec"], &["metadata", "labels"]]),
            _ => None,
        }
    }

    fn prepare_for_status_update(&self, new: &mut Value, old: &Value, _ctx: &Context) {
        keep_field(new, old, "spec");
        if let Some(metadata) = typed::edit_metadata(new).json_mut() {
            keep_field(metadata, typed::metadata(old).json(), "labels");
        }
    }

    fn bumps_generation(&self, new: &Value, old: &Value) -> bool {
        let new = apps_v1::Deployment::of(new);
        let old = apps_v1::Deployment::of(old);
        new.spec() != old.spec()
            || !same(
                new.metadata().annotations().json(),
                old.metadata().annotations().json(),
            )
    }

    fn validate(&self, object: &Value) -> Vec<FieldError> {
        let deployment = apps_v1::Deployment::of(object);
        let mut errors = Vec::new();
        let spec = deployment.spec();

        not_negative(spec.replicas(), "spec.replicas", &mut errors);
        workload::pods(
            spec.selector(),
            spec.template(),
            Validator::ReplicaSet,
            &mut errors,
        );
        update_strategy(spec.strategy(), &mut errors);
        not_negative(
            spec.min_ready_seconds(),
            "spec.minReadySeconds",
            &mut errors,
        );
        not_negative(
            spec.revision_history_limit(),
            "spec.revisionHistoryLimit",
            &mut errors,
        );

        not_negative(
            spec.progress_deadline_seconds(),
            "spec.progressDeadlineSeconds",
            &mut errors,
        );
        if let Some(deadline) = spec.progress_deadline_seconds()
            && deadline <= spec.min_ready_seconds()
        {
            let detail = "must be greater than minReadySeconds";
            errors.push(FieldError::invalid(
                "spec.progressDeadlineSeconds",
                &deadline.into(),
                detail,
            ));
        }
        errors
    }

    fn validate_update(&self, new: &Value, old: &Value) -> Vec<FieldError> {
        immutable(new, old, &["selector"])
    }

    fn validate_subresource_update(
        &self,
        new: &Value,
        old: &Value,
        _subresource: &str,
    ) -> Vec<FieldError> {
        let status = apps_v1::Deployment::of(new).status();
        let old = apps_v1::Deployment::of(old).status();
        let counters = [
            ("observedGeneration", Some(status.observed_generation())),
            ("replicas", Some(status.replicas())),
            ("updatedReplicas", Some(status.updated_replicas())),
            ("readyReplicas", Some(status.ready_replicas())),
            ("availableReplicas", Some(status.available_replicas())),
            ("unavailableReplicas", Some(status.unavailable_replicas())),
            ("terminatingReplicas", status.terminating_replicas()),
            ("collisionCount", status.collision_count()),
        ];
        let parts = [
            ("updatedReplicas", status.updated_replicas()),
            ("readyReplicas", status.ready_replicas()),
            ("availableReplicas", status.available_replicas()),
        ];

        let mut errors = Vec::new();
        field_rules::none_negative(counters, "status", &mut errors);
        workload::parts_of(status.replicas(), &parts, &mut errors);
        workload::available_are_ready(
            status.available_replicas(),
            status.ready_replicas(),
            "readyReplicas",
            &mut errors,
        );
        workload::collisions(status.collision_count(), old.collision_count(), &mut errors);
        errors
    }

    fn warnings(&self, object: &Value) -> Vec<String> {
        // Its ReplicaSets get the template, and are named after it.
        super::replica_set::ReplicaSet.warnings(object)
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
        let deployment = apps_v1::Deployment::of(object);
        let template = deployment.spec().template();
        vec![
            name_cell(object),
            workload::ready(
                deployment.status().ready_replicas(),
                deployment.spec().replicas(),
            ),
            deployment.status().updated_replicas().into(),
            deployment.status().available_replicas().into(),
            age_cell(object, now),
            pod_template::containers_cell(template),
            pod_template::images_cell(template),
            label_selector::syntax(deployment.spec().selector().json()).into(),
        ]
    }
}

fn update_strategy(strategy: apps_v1::DeploymentStrategy<'_>, errors: &mut Vec<FieldError>) {
    let path = "spec.strategy.rollingUpdate";
    let rolling = strategy.rolling_update();
    match UpdateStrategy::parse(strategy.type_()) {
        Some(UpdateStrategy::Recreate) if rolling.is_present() => {
            errors.push(FieldError::forbidden(
                path,
                "may not be specified when strategy `type` is 'Recreate'",
            ));
        }
        Some(UpdateStrategy::Recreate) => {}
        Some(UpdateStrategy::RollingUpdate) => {
            let unavailable = rolling.max_unavailable();
            let surge = rolling.max_surge();
            int_or_percent::validate(unavailable, &format!("{path}.maxUnavailable"), errors);
            int_or_percent::validate(surge, &format!("{path}.maxSurge"), errors);
            if int_or_percent::is_zero(unavailable) && int_or_percent::is_zero(surge) {
                let detail = "may not be 0 when `maxSurge` is 0";
                errors.push(FieldError::invalid(
                    format!("{path}.maxUnavailable"),
                    unavailable,
                    detail,
                ));
            }
            int_or_percent::at_most_all(unavailable, &format!("{path}.maxUnavailable"), errors);
        }
        None => {
            // The keys are capitalized because upstream prints its Go struct.
            let shown = json!({"Type": strategy.type_(), "RollingUpdate": rolling.json()});
            errors.push(field_rules::unsupported(
                "spec.strategy",
                &shown,
                UpdateStrategy::NAMES,
            ));
        }
    }
}

#[cfg(test)]
mod tests {
    use expect_test::expect;

    use crate::catalog::kind;
    use crate::catalog::testing::{
        created, invalid, invalid_status_update, invalid_update, object, row,
    };

    const WEB: &str =
        "{metadata: {name: web}, spec: {selector: {matchLabels: {app: web}}, template: {
        metadata: {labels: {app: web}}, spec: {containers: [{name: a, image: 'b:1'}]}}}}";

    #[test]
    fn a_minimal_deployment_gets_all_defaults() {
        expect![[r"
            metadata:
              name: web
            spec:
              selector:
                matchLabels:
                  app: web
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
              replicas: 1
              revisionHistoryLimit: 10
              progressDeadlineSeconds: 600
              strategy:
                type: RollingUpdate
                rollingUpdate:
                  maxUnavailable: 25%
                  maxSurge: 25%
        "]]
        .assert_eq(&created(kind("apps", "deployments"), WEB));
    }

    #[test]
    fn the_spec_is_validated() {
        assert_eq!(invalid(kind("apps", "deployments"), WEB), "");
        expect![[r#"
            spec.selector: Required value
            spec.template.metadata.labels: Invalid value: null: `selector` does not match template `labels`
            spec.template.spec.containers: Required value"#]]
        .assert_eq(&invalid(kind("apps", "deployments"), "{spec: {}}"));
        expect![[r#"
            spec.replicas: Invalid value: -1: must be greater than or equal to 0
            spec.selector: Invalid value: {}: empty selector is invalid for deployment
            spec.template.spec.restartPolicy: Unsupported value: "Never": supported values: "Always"
            spec.strategy.rollingUpdate.maxUnavailable: Invalid value: 0: may not be 0 when `maxSurge` is 0
            spec.progressDeadlineSeconds: Invalid value: 5: must be greater than minReadySeconds"#]]
        .assert_eq(&invalid(
            kind("apps", "deployments"),
            "{spec: {replicas: -1, selector: {}, minReadySeconds: 5, progressDeadlineSeconds: 5,
              strategy: {rollingUpdate: {maxSurge: 0%, maxUnavailable: 0}},
              template: {spec: {restartPolicy: Never, containers: [{name: a, image: b}]}}}}",
        ));
    }

    #[test]
    fn strategies_are_validated() {
        for (strategy, expected) in [
            ("{type: Recreate}", ""),
            (
                "{type: Recreate, rollingUpdate: {}}",
                "spec.strategy.rollingUpdate: Forbidden: may not be specified when strategy `type` is 'Recreate'",
            ),
            (
                "{type: Fast}",
                r#"spec.strategy: Unsupported value: {"Type":"Fast","RollingUpdate":null}: supported values: "Recreate", "RollingUpdate""#,
            ),
        ] {
            let changed = WEB.replace("selector:", &format!("strategy: {strategy}, selector:"));
            assert_eq!(invalid(kind("apps", "deployments"), &changed), expected);
        }
    }

    #[test]
    fn the_selector_is_immutable() {
        let other = WEB.replace("app: web", "app: api");
        assert_eq!(
            invalid_update(kind("apps", "deployments"), &other, WEB),
            r#"spec.selector: Invalid value: {"matchLabels":{"app":"api"}}: field is immutable"#
        );
    }

    #[test]
    fn annotations_count_as_a_generation() {
        let strategy = &kind("apps", "deployments").strategy;
        let [plain, noted] = ["{metadata: {}}", "{metadata: {annotations: {a: b}}}"].map(object);
        assert!(strategy.bumps_generation(&noted, &plain));
        assert!(!strategy.bumps_generation(&noted, &noted));
    }

    #[test]
    fn the_counters_of_the_status_are_validated() {
        expect![[r#"
            status.unavailableReplicas: Invalid value: -1: must be greater than or equal to 0
            status.availableReplicas: Invalid value: 2: cannot be greater than status.replicas
            status.availableReplicas: Invalid value: 2: cannot be greater than readyReplicas
            status.collisionCount: Invalid value: 0: cannot be decremented"#]]
        .assert_eq(&invalid_status_update(
            kind("apps", "deployments"),
            "{status: {replicas: 1, readyReplicas: 1, availableReplicas: 2, unavailableReplicas: -1}}",
            "{status: {collisionCount: 1}}",
        ));
    }

    #[test]
    fn the_row_counts_pods() {
        let web = WEB.replace("selector:", "replicas: 3, selector:").replace(
            "metadata: {name: web}",
            "metadata: {name: web}, status: {readyReplicas: 1, updatedReplicas: 2}",
        );
        assert_eq!(
            row(kind("apps", "deployments"), &web),
            "web | 1/3 | 2 | 0 | <unknown> | a | b:1 | app=web"
        );
    }
}
