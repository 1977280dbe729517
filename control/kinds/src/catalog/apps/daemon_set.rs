//! DaemonSet: one pod on each matching node.

use kontiki_rules::keywords;
use kontiki_rules::keywords::Keyword;
use kontiki_schema::status::FieldError;
use kontiki_schema::typed::{apps_v1, meta_v1};
use serde_json::{Value, json};

use super::workload::{self, Validator};
use crate::catalog::core::pod_template;
use crate::catalog::field_rules::{self, immutable, none_negative, not_negative};
use crate::catalog::json_fields::{is_set, keep_field, labels_text, object_mut, same};
use crate::catalog::{AGE_COLUMN, Column, Context, NAME_COLUMN, Strategy};
use crate::catalog::{age_cell, int_or_percent, label_selector, name_cell};

/// Counts changes of the pod template. Older versions of the API had a field for it.
const TEMPLATE_GENERATION: &str = "deprecated.daemonset.template.generation";

keywords! {
    enum UpdateStrategy {
        RollingUpdate,
        OnDelete,
    }
}

static COLUMNS: [Column; 11] = [
    NAME_COLUMN,
    Column::number("Desired", "The number of nodes that should run the pod."),
    Column::number(
        "Current",
        "The number of nodes that run the pod and should.",
    ),
    Column::number("Ready", "The number of nodes on which the pod is ready."),
    Column::number(
        "Up-to-date",
        "The number of nodes that run the updated pod.",
    ),
    Column::number(
        "Available",
        "The number of nodes on which the pod has been ready for at least minReadySeconds.",
    ),
    Column::text("Node Selector", "Labels that a node must have."),
    AGE_COLUMN,
    pod_template::CONTAINERS_COLUMN,
    pod_template::IMAGES_COLUMN,
    Column::wide(
        "Selector",
        "A label query over pods that are managed by the daemon set.",
    ),
];

#[derive(Debug)]
pub(crate) struct DaemonSet;

impl Strategy for DaemonSet {
    fn default(&self, object: &mut Value) {
        // Here already, so that it has a manager.
        set_template_generation(object, template_generation(apps_v1::DaemonSet::of(object)));

        let mut set = apps_v1::DaemonSet::edit(object);
        let mut spec = set.spec().create();
        pod_template::default(spec.template());
        spec.revision_history_limit().set_default(10);

        let mut strategy = spec.update_strategy().create();
        strategy
            .type_()
            .set_default_zero(UpdateStrategy::RollingUpdate);
        if UpdateStrategy::RollingUpdate.is(strategy.view().type_()) {
            let mut rolling = strategy.rolling_update().create();
            rolling.max_unavailable().set_default(1);
            rolling.max_surge().set_default(0);
        }
    }

    fn prepare_for_create(&self, object: &mut Value, _ctx: &Context) {
        let mut set = apps_v1::DaemonSet::edit(object);
        let mut status = set.status().reset();
        status.current_number_scheduled().set(0);
        status.number_misscheduled().set(0);
        status.desired_number_scheduled().set(0);
        status.number_ready().set(0);

        let generation = template_generation(apps_v1::DaemonSet::of(object)).max(1);
        set_template_generation(object, generation);
    }

    fn prepare_for_update(&self, new: &mut Value, old: &Value, _ctx: &Context) {
        keep_field(new, old, "status");
        self.default(new);

        let old = apps_v1::DaemonSet::of(old);
        let changed = !same(
            apps_v1::DaemonSet::of(new).spec().template().json(),
            old.spec().template().json(),
        );
        set_template_generation(
            new,
            template_generation(old).saturating_add(i64::from(changed)),
        );
    }

    fn prepare_for_status_update(&self, new: &mut Value, old: &Value, _ctx: &Context) {
        keep_field(new, old, "spec");
        set_template_generation(new, template_generation(apps_v1::DaemonSet::of(old)));
    }

    fn validate(&self, object: &Value) -> Vec<FieldError> {
        let daemon_set = apps_v1::DaemonSet::of(object);
        let mut errors = Vec::new();
        let spec = daemon_set.spec();

        workload::pods(
            spec.selector(),
            spec.template(),
            Validator::DaemonSet,
            &mut errors,
        );
        not_negative(
            spec.min_ready_seconds(),
            "spec.minReadySeconds",
            &mut errors,
        );
        update_strategy(spec.update_strategy(), &mut errors);
        not_negative(
            spec.revision_history_limit(),
            "spec.revisionHistoryLimit",
            &mut errors,
        );
        errors
    }

    fn validate_update(&self, new: &Value, old: &Value) -> Vec<FieldError> {
        immutable(new, old, &["selector"])
    }

    fn warnings(&self, object: &Value) -> Vec<String> {
        pod_template::warnings(
            apps_v1::DaemonSet::of(object).spec().template(),
            "spec.template",
        )
    }

    fn validate_subresource_update(
        &self,
        new: &Value,
        old: &Value,
        _subresource: &str,
    ) -> Vec<FieldError> {
        let status = apps_v1::DaemonSet::of(new).status();
        let old = apps_v1::DaemonSet::of(old).status();
        let counters = [
            (
                "currentNumberScheduled",
                Some(status.current_number_scheduled()),
            ),
            ("numberMisscheduled", Some(status.number_misscheduled())),
            (
                "desiredNumberScheduled",
                Some(status.desired_number_scheduled()),
            ),
            ("numberReady", Some(status.number_ready())),
            ("observedGeneration", Some(status.observed_generation())),
            (
                "updatedNumberScheduled",
                Some(status.updated_number_scheduled()),
            ),
            ("numberAvailable", Some(status.number_available())),
            ("numberUnavailable", Some(status.number_unavailable())),
            ("collisionCount", status.collision_count()),
        ];

        let mut errors = Vec::new();
        none_negative(counters, "status", &mut errors);
        workload::collisions(status.collision_count(), old.collision_count(), &mut errors);
        errors
    }

    fn columns(&self) -> &'static [Column] {
        &COLUMNS
    }

    fn cells(&self, object: &Value, now: &str) -> Vec<Value> {
        let daemon_set = apps_v1::DaemonSet::of(object);
        let template = daemon_set.spec().template();
        vec![
            name_cell(object),
            daemon_set.status().desired_number_scheduled().into(),
            daemon_set.status().current_number_scheduled().into(),
            daemon_set.status().number_ready().into(),
            daemon_set.status().updated_number_scheduled().into(),
            daemon_set.status().number_available().into(),
            labels_text(Some(template.spec().node_selector().json())).into(),
            age_cell(object, now),
            pod_template::containers_cell(template),
            pod_template::images_cell(template),
            label_selector::shown(daemon_set.spec().selector().json()).into(),
        ]
    }
}

/// The annotation stands for a field of the spec, so whoever asks for metadata only does not get
/// it.
pub(crate) fn hide_template_generation(metadata: &mut Value) {
    let mut metadata = meta_v1::ObjectMeta::edit(metadata);
    metadata.annotations().entry(TEMPLATE_GENERATION).remove();
    if !is_set(metadata.annotations().json(), "") {
        metadata.annotations().remove();
    }
}

fn template_generation(object: apps_v1::DaemonSet<'_>) -> i64 {
    object
        .metadata()
        .annotations()
        .get(TEMPLATE_GENERATION)
        .and_then(|text| text.parse().ok())
        .unwrap_or(0)
}

fn set_template_generation(object: &mut Value, generation: i64) {
    if let Some(annotations) =
        object_mut(object, "metadata").and_then(|metadata| object_mut(metadata, "annotations"))
    {
        annotations[TEMPLATE_GENERATION] = generation.to_string().into();
    }
}

fn update_strategy(strategy: apps_v1::DaemonSetUpdateStrategy<'_>, errors: &mut Vec<FieldError>) {
    let rolling = strategy.rolling_update();
    let path = "spec.updateStrategy.rollingUpdate";
    match UpdateStrategy::parse(strategy.type_()) {
        Some(UpdateStrategy::OnDelete) => {}
        Some(UpdateStrategy::RollingUpdate) => {
            let unavailable = rolling.max_unavailable();
            let surge = rolling.max_surge();
            for (value, field) in [(unavailable, "maxUnavailable"), (surge, "maxSurge")] {
                int_or_percent::validate(value, &format!("{path}.{field}"), errors);
                int_or_percent::at_most_all(value, &format!("{path}.{field}"), errors);
            }

            match (
                int_or_percent::is_zero(unavailable),
                int_or_percent::is_zero(surge),
            ) {
                (false, false) => {
                    let detail = "may not be set when maxUnavailable is non-zero";
                    errors.push(FieldError::invalid(
                        format!("{path}.maxSurge"),
                        surge,
                        detail,
                    ));
                }
                (true, true) => {
                    let detail = "cannot be 0 when maxSurge is 0";
                    errors.push(FieldError::required(
                        format!("{path}.maxUnavailable"),
                        detail,
                    ));
                }
                _ => {}
            }
        }
        None => {
            // The keys are capitalized because upstream prints its Go struct.
            let shown = json!({"Type": strategy.type_(), "RollingUpdate": rolling.json()});
            errors.push(field_rules::unsupported(
                "spec.updateStrategy",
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
    use crate::catalog::testing::{context, created_value, invalid, object, row, yaml};

    const LOG: &str = "{metadata: {name: log}, spec: {selector: {matchLabels: {app: log}}, template: {
        metadata: {labels: {app: log}}, spec: {nodeSelector: {a: b}, containers: [{name: a, image: 'b:1'}]}}}}";

    #[test]
    fn the_strategy_gets_defaults() {
        let made = created_value(kind("apps", "daemonsets"), LOG);
        expect![[r"
            type: RollingUpdate
            rollingUpdate:
              maxUnavailable: 1
              maxSurge: 0
        "]]
        .assert_eq(&yaml(&made["spec"]["updateStrategy"]));
    }

    #[test]
    fn changes_of_the_template_are_counted() {
        let strategy = &kind("apps", "daemonsets").strategy;
        let old = created_value(kind("apps", "daemonsets"), LOG);
        let generation = |manifest: &str| {
            let mut new = object(manifest);
            strategy.prepare_for_update(&mut new, &old, &context());
            new["metadata"]["annotations"]["deprecated.daemonset.template.generation"].clone()
        };

        assert_eq!(generation(LOG), "1");
        assert_eq!(
            generation(&LOG.replace("spec: {selector", "spec: {minReadySeconds: 3, selector")),
            "1"
        );
        assert_eq!(generation(&LOG.replace("b:1", "b:2")), "2");
    }

    #[test]
    fn either_surge_or_unavailable_pods_are_allowed() {
        assert_eq!(invalid(kind("apps", "daemonsets"), LOG), "");
        for (rolling, expected) in [
            ("{maxSurge: 1, maxUnavailable: 0}", ""),
            (
                "{maxSurge: 1}",
                "maxSurge: Invalid value: 1: may not be set when maxUnavailable is non-zero",
            ),
            (
                "{maxUnavailable: 0}",
                "maxUnavailable: Required value: cannot be 0 when maxSurge is 0",
            ),
            (
                "{maxUnavailable: 101%}",
                "maxUnavailable: Invalid value: \"101%\": must not be greater than 100%",
            ),
        ] {
            let strategy = format!("updateStrategy: {{rollingUpdate: {rolling}}}, selector:");
            let errors = invalid(
                kind("apps", "daemonsets"),
                &LOG.replace("selector:", &strategy),
            );
            assert_eq!(
                errors.trim_start_matches("spec.updateStrategy.rollingUpdate."),
                expected
            );
        }
    }

    #[test]
    fn the_row_counts_nodes() {
        let log = yaml(&created_value(kind("apps", "daemonsets"), LOG));
        assert_eq!(
            row(kind("apps", "daemonsets"), &log),
            "log | 0 | 0 | 0 | 0 | 0 | a=b | <unknown> | a | b:1 | app=log"
        );
    }
}
