//! StatefulSet: pods with stable names and their own volumes.

use kontiki_rules::keywords;
use kontiki_rules::keywords::Keyword;
use kontiki_rules::names;
use kontiki_schema::status::{ApiError, FieldError};
use kontiki_schema::typed::{apps_v1, autoscaling_v1, core_v1};
use serde_json::{Value, json};

use super::workload::{self, Validator};
use crate::catalog::core::{persistent_volume_claim as claim, pod_template};
use crate::catalog::field_rules::{immutable, not_negative};
use crate::catalog::{
    AGE_COLUMN, Column, Context, NAME_COLUMN, Strategy, age_cell, checks, int_or_percent,
    name_cell, scale,
};

keywords! {
    enum UpdateStrategy {
        RollingUpdate,
        OnDelete,
        Recreate,
    }
}

static COLUMNS: [Column; 5] = [
    NAME_COLUMN,
    Column::text("Ready", "Number of the pod with ready state"),
    AGE_COLUMN,
    pod_template::CONTAINERS_COLUMN,
    pod_template::IMAGES_COLUMN,
];

#[derive(Debug)]
pub(crate) struct StatefulSet;

impl Strategy for StatefulSet {
    fn default(&self, object: &mut Value) {
        let mut set = apps_v1::StatefulSet::edit(object);
        let mut spec = set.spec().create();
        pod_template::default(spec.template());
        spec.pod_management_policy()
            .set_default_zero("OrderedReady");
        spec.replicas().set_default(1);
        spec.revision_history_limit().set_default(10);

        let mut retention = spec.persistent_volume_claim_retention_policy().create();
        retention.when_deleted().set_default_zero("Retain");
        retention.when_scaled().set_default_zero("Retain");

        for mut template in spec.volume_claim_templates().iter_mut() {
            // Unlike other embedded objects, these say their type.
            if let Some(Value::Object(fields)) = template.json_mut() {
                fields.insert("apiVersion".to_owned(), "v1".into());
                fields.insert("kind".to_owned(), "PersistentVolumeClaim".into());
            }
            claim::default(template);
        }

        let mut strategy = spec.update_strategy().create();
        if strategy.view().type_().is_empty() {
            strategy.type_().set(UpdateStrategy::RollingUpdate);
            strategy.rolling_update().create();
        }
        // As upstream, an explicit type without `rollingUpdate` gets no defaults.
        if UpdateStrategy::RollingUpdate.is(strategy.view().type_()) {
            strategy.rolling_update().partition().set_default(0);
            strategy.rolling_update().max_unavailable().set_default(1);
        }
    }

    fn prepare_for_create(&self, object: &mut Value, _ctx: &Context) {
        let mut set = apps_v1::StatefulSet::edit(object);
        let mut status = set.status().reset();
        status.replicas().set(0);
        status.available_replicas().set(0);
    }

    fn validate_name(&self, name: &str) -> Option<String> {
        names::dns1123_label(name)
    }

    fn validate(&self, object: &Value) -> Vec<FieldError> {
        let stateful_set = apps_v1::StatefulSet::of(object);
        let mut errors = Vec::new();
        let spec = stateful_set.spec();

        let policy = spec.pod_management_policy();
        if !matches!(policy, "OrderedReady" | "Parallel") {
            let detail = "must be 'OrderedReady' or 'Parallel'";
            errors.push(FieldError::invalid(
                "spec.podManagementPolicy",
                &json!(policy),
                detail,
            ));
        }
        update_strategy(spec.update_strategy(), &mut errors);

        let retention = spec.persistent_volume_claim_retention_policy();
        for (field, policy) in [
            ("whenDeleted", retention.when_deleted()),
            ("whenScaled", retention.when_scaled()),
        ] {
            let path = format!("spec.persistentVolumeClaimRetentionPolicy.{field}");
            match policy {
                "Retain" | "Delete" => {}
                other => errors.push(FieldError::not_supported(
                    path,
                    other,
                    &["Retain", "Delete"],
                )),
            }
        }

        not_negative(spec.replicas(), "spec.replicas", &mut errors);
        not_negative(
            spec.min_ready_seconds(),
            "spec.minReadySeconds",
            &mut errors,
        );
        not_negative(spec.ordinals().start(), "spec.ordinals.start", &mut errors);
        workload::pods(
            spec.selector(),
            core_v1::PodTemplateSpec::of(&with_claims(spec)),
            Validator::StatefulSet,
            &mut errors,
        );
        errors
    }

    fn validate_create(&self, object: &Value) -> Vec<FieldError> {
        let stateful_set = apps_v1::StatefulSet::of(object);
        let mut errors = Vec::new();
        for (index, template) in stateful_set
            .spec()
            .volume_claim_templates()
            .iter()
            .enumerate()
        {
            claim::spec(
                template.spec(),
                &format!("spec.volumeClaimTemplates[{index}].spec"),
                &mut errors,
            );
        }

        let service = stateful_set.spec().service_name();
        if !service.is_empty() {
            checks::named(
                names::dns1123_label,
                service,
                "spec.serviceName",
                &mut errors,
            );
        }
        errors
    }

    fn validate_update(&self, new: &Value, old: &Value) -> Vec<FieldError> {
        immutable(
            new,
            old,
            &[
                "selector",
                "volumeClaimTemplates",
                "serviceName",
                "podManagementPolicy",
            ],
        )
    }

    fn validate_subresource_update(
        &self,
        new: &Value,
        old: &Value,
        _subresource: &str,
    ) -> Vec<FieldError> {
        let status = apps_v1::StatefulSet::of(new).status();
        let old = apps_v1::StatefulSet::of(old).status();
        let parts = [
            ("readyReplicas", status.ready_replicas()),
            ("currentReplicas", status.current_replicas()),
            ("updatedReplicas", status.updated_replicas()),
            ("availableReplicas", status.available_replicas()),
        ];
        let others = [
            ("observedGeneration", Some(status.observed_generation())),
            ("collisionCount", status.collision_count()),
        ];

        let mut errors = workload::counters(status.replicas(), &parts, &others);
        workload::available_are_ready(
            status.available_replicas(),
            status.ready_replicas(),
            "status.readyReplicas",
            &mut errors,
        );
        workload::collisions(status.collision_count(), old.collision_count(), &mut errors);
        errors
    }

    fn warnings(&self, object: &Value) -> Vec<String> {
        let stateful_set = apps_v1::StatefulSet::of(object);
        let negative = stateful_set.spec().revision_history_limit().unwrap_or(0) < 0;
        let warning = "spec.revisionHistoryLimit: a negative value retains all historical revisions; a value >= 0 is \
                       recommended";
        let mut warnings = pod_template::warnings(stateful_set.spec().template(), "spec.template");
        warnings.extend(negative.then(|| warning.to_owned()));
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
        let stateful_set = apps_v1::StatefulSet::of(object);
        let template = stateful_set.spec().template();
        vec![
            name_cell(object),
            workload::ready(
                stateful_set.status().ready_replicas(),
                stateful_set.spec().replicas(),
            ),
            age_cell(object, now),
            pod_template::containers_cell(template),
            pod_template::images_cell(template),
        ]
    }
}

/// The template as the controller completes it: each claim becomes a volume, and the controller
/// sets the host name.
fn with_claims(spec: apps_v1::StatefulSetSpec<'_>) -> Value {
    let mut template = spec.template().json().clone();
    let mut edited = core_v1::PodTemplateSpec::edit(&mut template);
    let mut pod = edited.spec();
    pod.hostname().remove();
    pod.subdomain().remove();

    let claims = spec
        .volume_claim_templates()
        .iter()
        .map(|template| template.metadata().name());
    let claims: std::collections::BTreeSet<&str> = claims.collect();
    let own = pod
        .view()
        .volumes()
        .iter()
        .filter(|volume| !claims.contains(volume.name()))
        .map(core_v1::Volume::json)
        .cloned();
    let claimed = claims
        .iter()
        .map(|name| json!({"name": name, "persistentVolumeClaim": {"claimName": name}}));
    let volumes: Vec<Value> = claimed.chain(own).collect();
    pod.volumes().set_items(volumes);
    template
}

fn update_strategy(strategy: apps_v1::StatefulSetUpdateStrategy<'_>, errors: &mut Vec<FieldError>) {
    let rolling = strategy.rolling_update();
    let path = "spec.updateStrategy.rollingUpdate";
    match UpdateStrategy::parse(strategy.type_()) {
        Some(UpdateStrategy::OnDelete | UpdateStrategy::Recreate) => {
            if rolling.is_present() {
                let detail = "only allowed for updateStrategy 'RollingUpdate'";
                errors.push(FieldError::invalid(path, rolling.json(), detail));
            }
        }
        Some(UpdateStrategy::RollingUpdate) => {
            not_negative(
                rolling.partition(),
                format_args!("{path}.partition"),
                errors,
            );

            let most = rolling.max_unavailable();
            let path = format!("{path}.maxUnavailable");
            if most.is_null() {
                return;
            }
            int_or_percent::validate(most, &path, errors);
            if int_or_percent::is_zero(most) {
                errors.push(FieldError::invalid(path.as_str(), most, "cannot be 0"));
            }
            int_or_percent::at_most_all(most, &path, errors);
        }
        None => {
            // The keys are capitalized because upstream prints its Go struct.
            let shown = json!({"Type": strategy.type_(), "RollingUpdate": rolling.json()});
            let detail = "must be 'RollingUpdate', 'OnDelete', or 'Recreate'";
            errors.push(FieldError::invalid("spec.updateStrategy", &shown, detail));
        }
    }
}

#[cfg(test)]
mod tests {
    use expect_test::expect;

    use crate::catalog::kind;
    use crate::catalog::testing::{created, invalid, invalid_update, row};

    const DB: &str = "{metadata: {name: db}, spec: {serviceName: db, selector: {matchLabels: {app: db}},
        template: {metadata: {labels: {app: db}}, spec: {containers: [{name: a, image: 'b:1', volumeMounts: [
          {name: data, mountPath: /data}]}]}},
        volumeClaimTemplates: [{metadata: {name: data}, spec: {accessModes: [ReadWriteOnce],
          resources: {requests: {storage: 1024Mi}}}}]}}";

    #[test]
    fn claims_and_strategies_get_defaults() {
        let made = created(kind("apps", "statefulsets"), DB);
        expect![[r"
              volumeClaimTemplates:
              - metadata:
                  name: data
                spec:
                  accessModes:
                  - ReadWriteOnce
                  resources:
                    requests:
                      storage: 1Gi
                  volumeMode: Filesystem
                apiVersion: v1
                kind: PersistentVolumeClaim
                status:
                  phase: Pending
              podManagementPolicy: OrderedReady
              replicas: 1
              revisionHistoryLimit: 10
              persistentVolumeClaimRetentionPolicy:
                whenDeleted: Retain
                whenScaled: Retain
              updateStrategy:
                type: RollingUpdate
                rollingUpdate:
                  partition: 0
                  maxUnavailable: 1
            status:
              replicas: 0
              availableReplicas: 0
        "]]
        .assert_eq(&made[made.find("  volumeClaimTemplates").unwrap()..]);
    }

    #[test]
    fn mounts_can_use_the_claims() {
        assert_eq!(invalid(kind("apps", "statefulsets"), DB), "");
        let unclaimed = DB.replace("metadata: {name: data}", "metadata: {name: other}");
        assert_eq!(
            invalid(kind("apps", "statefulsets"), &unclaimed),
            r#"spec.template.spec.containers[0].volumeMounts[0].name: Not found: "data""#
        );
    }

    #[test]
    fn the_spec_is_validated() {
        expect![[r#"
            spec.podManagementPolicy: Invalid value: "Any": must be 'OrderedReady' or 'Parallel'
            spec.updateStrategy: Invalid value: {"Type":"Fast","RollingUpdate":null}: must be 'RollingUpdate', 'OnDelete', or 'Recreate'
            spec.persistentVolumeClaimRetentionPolicy.whenScaled: Unsupported value: "Maybe": supported values: "Retain", "Delete"
            spec.ordinals.start: Invalid value: -1: must be greater than or equal to 0
            spec.serviceName: Invalid value: "a.b": must not contain dots"#]]
        .assert_eq(&invalid(
            kind("apps", "statefulsets"),
            &DB.replace("serviceName: db", "serviceName: a.b, podManagementPolicy: Any, updateStrategy: {type: Fast},
              persistentVolumeClaimRetentionPolicy: {whenScaled: Maybe}, ordinals: {start: -1}"),
        ));
    }

    #[test]
    fn claims_and_the_service_are_immutable() {
        assert_eq!(
            invalid_update(
                kind("apps", "statefulsets"),
                &DB.replace("'b:1'", "'b:2'"),
                DB
            ),
            ""
        );
        assert_eq!(
            invalid_update(
                kind("apps", "statefulsets"),
                &DB.replace("serviceName: db", "serviceName: x"),
                DB
            ),
            r#"spec.serviceName: Invalid value: "x": field is immutable"#
        );

        let larger = invalid_update(
            kind("apps", "statefulsets"),
            &DB.replace("1024Mi", "2Gi"),
            DB,
        );
        assert!(
            larger.starts_with("spec.volumeClaimTemplates: Invalid value: "),
            "{larger}"
        );
    }

    #[test]
    fn the_row_counts_ready_pods() {
        let db = "{metadata: {name: db}, spec: {replicas: 3}, status: {readyReplicas: 2}}";
        assert_eq!(
            row(kind("apps", "statefulsets"), db),
            "db | 2/3 | <unknown> |  | "
        );
    }
}
