//! CSIDriver: what a storage driver can do and expects of Kubernetes.

use kontiki_schema::status::FieldError;
use kontiki_schema::typed::{Items, storage_v1};
use serde_json::{Value, json};

use super::duplicates;
use crate::catalog::json_fields::or_none;
use crate::catalog::{Column, Strategy, age_cell, checks, name_cell, published};

const TOKEN_LIFETIME_MIN_S: i64 = 600;
const TOKEN_LIFETIME_MAX_S: i64 = 1 << 32;

#[derive(Debug)]
pub(crate) struct CsiDriver;

impl Strategy for CsiDriver {
    fn default(&self, object: &mut Value) {
        let mut driver = storage_v1::CSIDriver::edit(object);
        let mut spec = driver.spec().create();
        spec.attach_required().set_default(true);
        spec.fs_group_policy()
            .set_default("ReadWriteOnceWithFSType");
        spec.pod_info_on_mount().set_default(false);
        spec.storage_capacity().set_default(false);
        spec.requires_republish().set_default(false);
        spec.se_linux_mount().set_default(false);
        spec.prevent_pod_scheduling_if_missing().set_default(false);

        if spec.view().volume_lifecycle_modes().is_empty() {
            spec.volume_lifecycle_modes().set_items(["Persistent"]);
        }
    }

    fn has_generation(&self) -> bool {
        false
    }

    fn allows_unconditional_update(&self) -> bool {
        false
    }

    fn validate(&self, object: &Value) -> Vec<FieldError> {
        let mut errors = Vec::new();
        let spec = storage_v1::CSIDriver::of(object).spec();
        let policies = ["File", "None", "ReadWriteOnceWithFSType"];
        checks::optional_one_of(
            spec.fs_group_policy(),
            &policies,
            "spec.fsGroupPolicy",
            &mut errors,
        );
        token_requests(spec.token_requests(), &mut errors);
        for mode in spec.volume_lifecycle_modes() {
            checks::one_of(
                mode,
                &["Persistent", "Ephemeral"],
                "spec.volumeLifecycleModes",
                &mut errors,
            );
        }

        if let Some(period) = spec
            .node_allocatable_update_period_seconds()
            .filter(|period| *period < 10)
        {
            let detail = "must be greater than or equal to 10 seconds";
            errors.push(FieldError::invalid(
                "spec.nodeAllocatableUpdatePeriodSeconds",
                &json!(period),
                detail,
            ));
        }
        if let Some(in_secrets) = spec.service_account_token_in_secrets()
            && spec.token_requests().is_empty()
        {
            let detail = "serviceAccountTokenInSecrets is set but no tokenRequests are specified";
            errors.push(FieldError::invalid(
                "spec.serviceAccountTokenInSecrets",
                &json!(in_secrets),
                detail,
            ));
        }
        errors
    }

    fn validate_update(&self, new: &Value, old: &Value) -> Vec<FieldError> {
        checks::immutable(
            new,
            old,
            &["spec.attachRequired", "spec.volumeLifecycleModes"],
        )
    }

    fn warnings(&self, object: &Value) -> Vec<String> {
        let driver = storage_v1::CSIDriver::of(object);
        let logs_tokens = !driver.spec().token_requests().is_empty()
            && driver.spec().service_account_token_in_secrets().is_none();
        let warning = "spec.serviceAccountTokenInSecrets is unset; if supported by this CSI driver, set to true to \
                       prevent possible logging of tokens in volume attributes";
        logs_tokens
            .then(|| warning.to_owned())
            .into_iter()
            .collect()
    }

    fn update_warnings(&self, new: &Value, old: &Value) -> Vec<String> {
        if storage_v1::CSIDriver::of(new).spec().token_requests()
            == storage_v1::CSIDriver::of(old).spec().token_requests()
        {
            Vec::new()
        } else {
            self.warnings(new)
        }
    }

    fn columns(&self) -> &[Column] {
        published("CSIDriver")
    }

    fn cells(&self, object: &Value, now: &str) -> Vec<Value> {
        let spec = storage_v1::CSIDriver::of(object).spec();
        let audiences: Vec<&str> = spec
            .token_requests()
            .iter()
            .map(|token| token.audience())
            .collect();
        let tokens = if spec.token_requests().is_present() {
            audiences.join(",")
        } else {
            "<unset>".to_owned()
        };

        vec![
            name_cell(object),
            spec.attach_required().unwrap_or(true).into(),
            spec.pod_info_on_mount().unwrap_or(false).into(),
            spec.storage_capacity().unwrap_or(false).into(),
            tokens.into(),
            spec.requires_republish().unwrap_or(false).into(),
            or_none(&spec.volume_lifecycle_modes().to_vec().join(",")).into(),
            age_cell(object, now),
        ]
    }
}

fn token_requests(tokens: Items<'_, storage_v1::TokenRequest<'_>>, errors: &mut Vec<FieldError>) {
    let audiences: Vec<&str> = tokens.iter().map(|token| token.audience()).collect();
    for (index, audience) in duplicates(&audiences) {
        errors.push(FieldError::duplicate(
            format!("spec.tokenRequests[{index}].audience"),
            &json!(audience),
        ));
    }

    for (index, token) in tokens.iter().enumerate() {
        let Some(lifetime_s) = token.expiration_seconds() else {
            continue;
        };
        let detail = if lifetime_s < TOKEN_LIFETIME_MIN_S {
            "may not specify a duration less than 10 minutes"
        } else if lifetime_s > TOKEN_LIFETIME_MAX_S {
            "may not specify a duration larger than 2^32 seconds"
        } else {
            continue;
        };
        let path = format!("spec.tokenRequests[{index}].expirationSeconds");
        errors.push(FieldError::invalid(path, &json!(lifetime_s), detail));
    }
}

#[cfg(test)]
mod tests {
    use expect_test::expect;

    use crate::catalog::kind;
    use crate::catalog::testing::{created, invalid, invalid_update, row};

    #[test]
    fn a_driver_has_many_defaults() {
        expect![[r#"
            metadata:
              name: a
            spec:
              attachRequired: true
              fsGroupPolicy: ReadWriteOnceWithFSType
              podInfoOnMount: false
              storageCapacity: false
              requiresRepublish: false
              seLinuxMount: false
              preventPodSchedulingIfMissing: false
              volumeLifecycleModes:
              - Persistent
        "#]]
        .assert_eq(&created(
            kind("storage.k8s.io", "csidrivers"),
            "{metadata: {name: a}}",
        ));
    }

    #[test]
    fn fields_are_validated() {
        let kind = kind("storage.k8s.io", "csidrivers");
        expect![[r#"
            spec.fsGroupPolicy: Unsupported value: "All": supported values: "File", "None", "ReadWriteOnceWithFSType"
            spec.tokenRequests[1].audience: Duplicate value: "a"
            spec.tokenRequests[0].expirationSeconds: Invalid value: 5: may not specify a duration less than 10 minutes
            spec.volumeLifecycleModes: Unsupported value: "Eternal": supported values: "Persistent", "Ephemeral""#]]
        .assert_eq(&invalid(
            kind,
            "{spec: {fsGroupPolicy: All, tokenRequests: [{audience: a, expirationSeconds: 5}, {audience: a}], volumeLifecycleModes: [Eternal]}}",
        ));
        assert_eq!(
            invalid_update(kind, "{spec: {attachRequired: false}}", "{}"),
            "spec.attachRequired: Invalid value: false: field is immutable"
        );
    }

    #[test]
    fn the_row_shows_what_the_driver_needs() {
        let driver = "{metadata: {name: a}, spec: {tokenRequests: [{audience: x}], volumeLifecycleModes: [Persistent, Ephemeral]}}";
        assert_eq!(
            row(kind("storage.k8s.io", "csidrivers"), driver),
            "a | true | false | false | x | false | Persistent,Ephemeral | <unknown>"
        );
    }
}
