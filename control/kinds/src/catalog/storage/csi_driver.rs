//! CSIDriver: what a storage driver can do and expects of Kubernetes.

use kontiki_schema::status::FieldError;
use serde_json::{Value, json};

use super::duplicates;
use crate::catalog::json_fields::{
    flag, integer, is_set, items, object_mut, or_none, set_default, text,
};
use crate::catalog::{Column, Strategy, age_cell, checks, name_cell, published};

const TOKEN_LIFETIME_MIN_S: i64 = 600;
const TOKEN_LIFETIME_MAX_S: i64 = 1 << 32;

#[derive(Debug)]
pub(crate) struct CsiDriver;

impl Strategy for CsiDriver {
    fn default(&self, object: &mut Value) {
        let Some(spec) = object_mut(object, "spec") else {
            return;
        };
        set_default(spec, "attachRequired", true);
        set_default(spec, "fsGroupPolicy", "ReadWriteOnceWithFSType");
        for field in [
            "podInfoOnMount",
            "storageCapacity",
            "requiresRepublish",
            "seLinuxMount",
            "preventPodSchedulingIfMissing",
        ] {
            set_default(spec, field, false);
        }
        if !is_set(spec, "/volumeLifecycleModes") {
            spec["volumeLifecycleModes"] = json!(["Persistent"]);
        }
    }

    fn has_generation(&self) -> bool {
        false
    }

    fn allows_unconditional_update(&self) -> bool {
        false
    }

    fn validate(&self, object: &Value) -> Vec<FieldError> {
        let (mut errors, spec) = (Vec::new(), &object["spec"]);
        let policies = ["File", "None", "ReadWriteOnceWithFSType"];
        checks::optional_one_of(spec, "fsGroupPolicy", &policies, "spec", &mut errors);
        token_requests(items(spec, "/tokenRequests"), &mut errors);
        for mode in checks::strings(spec, "/volumeLifecycleModes") {
            checks::one_of(
                mode,
                &["Persistent", "Ephemeral"],
                "spec.volumeLifecycleModes",
                &mut errors,
            );
        }
        if let Some(period) =
            integer(spec, "/nodeAllocatableUpdatePeriodSeconds").filter(|period| *period < 10)
        {
            let detail = "must be greater than or equal to 10 seconds";
            errors.push(FieldError::invalid(
                "spec.nodeAllocatableUpdatePeriodSeconds",
                &json!(period),
                detail,
            ));
        }
        if let Some(in_secrets) = spec.get("serviceAccountTokenInSecrets")
            && !is_set(spec, "/tokenRequests")
        {
            let detail = "serviceAccountTokenInSecrets is set but no tokenRequests are specified";
            errors.push(FieldError::invalid(
                "spec.serviceAccountTokenInSecrets",
                in_secrets,
                detail,
            ));
        }
        errors
    }

    fn validate_update(&self, new: &Value, old: &Value) -> Vec<FieldError> {
        let mut errors = checks::immutable(
            new,
            old,
            &["spec.attachRequired", "spec.volumeLifecycleModes"],
        );
        // Upstream misspells this one.
        for error in errors
            .iter_mut()
            .filter(|error| error.field == "spec.attachRequired")
        {
            error.field = "spec.attachedRequired".to_owned();
        }
        errors
    }

    fn warnings(&self, object: &Value) -> Vec<String> {
        let logs_tokens = is_set(object, "/spec/tokenRequests")
            && object["spec"]["serviceAccountTokenInSecrets"].is_null();
        let warning = "spec.serviceAccountTokenInSecrets is unset; if supported by this CSI driver, set to true to \
                       prevent possible logging of tokens in volume attributes";
        logs_tokens
            .then(|| warning.to_owned())
            .into_iter()
            .collect()
    }

    fn update_warnings(&self, new: &Value, old: &Value) -> Vec<String> {
        if new["spec"]["tokenRequests"] == old["spec"]["tokenRequests"] {
            Vec::new()
        } else {
            self.warnings(new)
        }
    }

    fn columns(&self) -> &[Column] {
        published("CSIDriver")
    }

    fn cells(&self, object: &Value, now: &str) -> Vec<Value> {
        let spec = &object["spec"];
        let audiences: Vec<&str> = items(spec, "/tokenRequests")
            .iter()
            .map(|token| text(token, "/audience"))
            .collect();
        let tokens = if spec.get("tokenRequests").is_some() {
            audiences.join(",")
        } else {
            "<unset>".to_owned()
        };
        vec![
            name_cell(object),
            (spec.get("attachRequired") != Some(&Value::Bool(false))).into(),
            flag(spec, "/podInfoOnMount").into(),
            flag(spec, "/storageCapacity").into(),
            tokens.into(),
            flag(spec, "/requiresRepublish").into(),
            or_none(&checks::strings(spec, "/volumeLifecycleModes").join(",")).into(),
            age_cell(object, now),
        ]
    }
}

fn token_requests(tokens: &[Value], errors: &mut Vec<FieldError>) {
    let audiences: Vec<&str> = tokens
        .iter()
        .map(|token| text(token, "/audience"))
        .collect();
    for (index, audience) in duplicates(&audiences) {
        errors.push(FieldError::duplicate(
            format!("spec.tokenRequests[{index}].audience"),
            &json!(audience),
        ));
    }
    for (index, token) in tokens.iter().enumerate() {
        let Some(lifetime_s) = integer(token, "/expirationSeconds") else {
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
            "spec.attachedRequired: Invalid value: false: field is immutable"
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
