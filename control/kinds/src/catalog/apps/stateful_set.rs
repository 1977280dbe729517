//! StatefulSet: pods with stable names and their own volumes.

use kontiki_rules::names;
use kontiki_schema::status::{ApiError, FieldError};
use serde_json::{Value, json};

use super::workload;
use crate::catalog::core::{persistent_volume_claim as claim, pod_template};
use crate::catalog::field_rules::{immutable, not_negative, not_negative_at};
use crate::catalog::json_fields::{
    integer, items, items_mut, object_mut, remove, set_default, set_default_zero, text,
};
use crate::catalog::{AGE_COLUMN, Column, Context, NAME_COLUMN, Strategy};
use crate::catalog::{age_cell, int_or_percent, label_selector, name_cell, scale};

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
        let Some(spec) = object_mut(object, "spec") else {
            return;
        };
        pod_template::default(spec);
        set_default_zero(spec, "podManagementPolicy", "OrderedReady");
        set_default(spec, "replicas", 1);
        set_default(spec, "revisionHistoryLimit", 10);
        if let Some(retention) = object_mut(spec, "persistentVolumeClaimRetentionPolicy") {
            set_default_zero(retention, "whenDeleted", "Retain");
            set_default_zero(retention, "whenScaled", "Retain");
        }
        for template in items_mut(spec, "volumeClaimTemplates") {
            template["apiVersion"] = "v1".into();
            template["kind"] = "PersistentVolumeClaim".into();
            claim::default(template);
        }
        let Some(strategy) = object_mut(spec, "updateStrategy") else {
            return;
        };
        if text(strategy, "/type").is_empty() {
            strategy["type"] = "RollingUpdate".into();
            set_default(strategy, "rollingUpdate", json!({}));
        }
        if strategy["type"] == "RollingUpdate"
            && let Some(rolling) = strategy.get_mut("rollingUpdate")
        {
            set_default(rolling, "partition", 0);
            set_default(rolling, "maxUnavailable", 1);
        }
    }

    fn prepare_for_create(&self, object: &mut Value, _ctx: &Context) {
        object["status"] = json!({"replicas": 0, "availableReplicas": 0});
    }

    fn validate_name(&self, name: &str) -> Option<String> {
        names::dns1123_label(name)
    }

    fn validate(&self, object: &Value) -> Vec<FieldError> {
        let (mut errors, spec) = (Vec::new(), &object["spec"]);
        let policy = &spec["podManagementPolicy"];
        if !matches!(policy.as_str(), Some("OrderedReady" | "Parallel")) {
            let detail = "must be 'OrderedReady' or 'Parallel'";
            errors.push(FieldError::invalid(
                "spec.podManagementPolicy",
                policy,
                detail,
            ));
        }
        update_strategy(&spec["updateStrategy"], &mut errors);
        for field in ["whenDeleted", "whenScaled"] {
            let path = format!("spec.persistentVolumeClaimRetentionPolicy.{field}");
            match text(
                &spec["persistentVolumeClaimRetentionPolicy"],
                &format!("/{field}"),
            ) {
                "Retain" | "Delete" => {}
                other => errors.push(FieldError::not_supported(
                    path,
                    other,
                    &["Retain", "Delete"],
                )),
            }
        }
        not_negative(object, "replicas", &mut errors);
        not_negative(object, "minReadySeconds", &mut errors);
        not_negative_at(&spec["ordinals"], "spec.ordinals", "start", &mut errors);
        workload::pods(
            spec,
            &with_claims(spec),
            "StatefulSet",
            "statefulset",
            &mut errors,
        );
        errors
    }

    fn validate_create(&self, object: &Value) -> Vec<FieldError> {
        let mut errors = Vec::new();
        for (index, template) in items(object, "/spec/volumeClaimTemplates")
            .iter()
            .enumerate()
        {
            claim::spec(
                &template["spec"],
                &format!("spec.volumeClaimTemplates[{index}].spec"),
                &mut errors,
            );
        }
        let service = text(object, "/spec/serviceName");
        if !service.is_empty()
            && let Some(message) = names::dns1123_label(service)
        {
            errors.push(FieldError::invalid(
                "spec.serviceName",
                &service.into(),
                &message,
            ));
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
        let parts = [
            "readyReplicas",
            "currentReplicas",
            "updatedReplicas",
            "availableReplicas",
        ];
        let counters = [
            "replicas",
            parts[0],
            parts[1],
            parts[2],
            parts[3],
            "observedGeneration",
            "collisionCount",
        ];
        let mut errors = workload::replica_counts(&new["status"], &counters, &parts);
        workload::available_are_ready(&new["status"], "status.readyReplicas", &mut errors);
        workload::collisions(new, old, &mut errors);
        errors
    }

    fn warnings(&self, object: &Value) -> Vec<String> {
        let negative = integer(object, "/spec/revisionHistoryLimit").unwrap_or(0) < 0;
        let warning = "spec.revisionHistoryLimit: a negative value retains all historical revisions; a value >= 0 is \
                       recommended";
        let mut warnings = pod_template::warnings(&object["spec"]["template"], "spec.template");
        warnings.extend(negative.then(|| warning.to_owned()));
        warnings
    }

    fn scale(&self, object: &Value) -> Option<Value> {
        Some(scale::of(
            object,
            &label_selector::syntax(&object["spec"]["selector"]),
        ))
    }

    fn apply_scale(&self, object: &mut Value, scale: &Value) -> Result<(), ApiError> {
        scale::apply(object, scale)
    }

    fn columns(&self) -> &'static [Column] {
        &COLUMNS
    }

    fn cells(&self, object: &Value, now: &str) -> Vec<Value> {
        let template = &object["spec"]["template"];
        vec![
            name_cell(object),
            workload::ready(object),
            age_cell(object, now),
            pod_template::containers_cell(template),
            pod_template::images_cell(template),
        ]
    }
}

/// The template as the controller completes it: each claim becomes a volume, and the controller
/// sets the host name.
fn with_claims(spec: &Value) -> Value {
    let mut template = spec["template"].clone();
    let Some(pod) = template.get_mut("spec").filter(|pod| pod.is_object()) else {
        return template;
    };
    remove(pod, "hostname");
    remove(pod, "subdomain");
    let claims = items(spec, "/volumeClaimTemplates")
        .iter()
        .map(|template| text(template, "/metadata/name"));
    let claims: std::collections::BTreeSet<&str> = claims.collect();
    let own = items(pod, "/volumes")
        .iter()
        .filter(|volume| !claims.contains(text(volume, "/name")))
        .cloned();
    let claimed = claims
        .iter()
        .map(|name| json!({"name": name, "persistentVolumeClaim": {"claimName": name}}));
    let volumes: Vec<Value> = claimed.chain(own).collect();
    pod["volumes"] = volumes.into();
    template
}

fn update_strategy(strategy: &Value, errors: &mut Vec<FieldError>) {
    let (rolling, path) = (
        &strategy["rollingUpdate"],
        "spec.updateStrategy.rollingUpdate",
    );
    match text(strategy, "/type") {
        "OnDelete" | "Recreate" => {
            if rolling.is_object() {
                let detail = "only allowed for updateStrategy 'RollingUpdate'";
                errors.push(FieldError::invalid(path, rolling, detail));
            }
        }
        "RollingUpdate" => {
            not_negative_at(rolling, path, "partition", errors);
            let (most, path) = (&rolling["maxUnavailable"], format!("{path}.maxUnavailable"));
            if most.is_null() {
                return;
            }
            int_or_percent::validate(most, &path, errors);
            if int_or_percent::is_zero(most) {
                errors.push(FieldError::invalid(path.as_str(), most, "cannot be 0"));
            }
            int_or_percent::at_most_all(most, &path, errors);
        }
        other => {
            let shown = json!({"Type": other, "RollingUpdate": rolling});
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
