//! APIService: a version of an API group, and the Service in the cluster that serves it, if not
//! this server.

use std::borrow::Cow;
use std::collections::BTreeSet;

use kontiki_rules::names;
use kontiki_schema::status::FieldError;
use kontiki_schema::typed::apiregistration_v1;
use serde_json::{Value, json};

use super::priority::Priority;
use crate::catalog::{
    AGE_COLUMN, Column, Context, NAME_COLUMN, Strategy, age_cell, checks, field_rules, kinds,
    name_cell,
};

static COLUMNS: [Column; 4] = [
    NAME_COLUMN,
    Column::text(
        "Service",
        "The reference to the service that hosts this API endpoint.",
    ),
    Column::text("Available", "Whether this service is available."),
    AGE_COLUMN,
];

/// The APIServices that list the built-in groups as `Local`. `metrics.k8s.io` has none, because the
/// chart of metrics-server refuses to replace one.
pub fn built_in() -> Vec<Value> {
    let group_versions: BTreeSet<_> = kinds()
        .iter()
        .map(|kind| (&kind.group, &kind.version))
        .collect();
    let service = |(group, version): (&String, &String)| {
        let priority = Priority::of_local(group, version);
        json!({
            "metadata": {
                "name": format!("{version}.{group}"), "labels": {"kube-aggregator.kubernetes.io/automanaged": "onstart"},
            },
            "spec": {
                "group": group, "version": version, "groupPriorityMinimum": priority.group,
                "versionPriority": priority.version,
            },
        })
    };
    group_versions.into_iter().map(service).collect()
}

#[derive(Debug)]
pub struct ApiService;

impl Strategy for ApiService {
    fn default(&self, object: &mut Value) {
        let mut api_service = apiregistration_v1::APIService::edit(object);
        api_service.spec().service().port().set_default(443);
    }

    /// What this server serves itself is always available.
    fn prepare_for_create(&self, object: &mut Value, ctx: &Context) {
        let mut api_service = apiregistration_v1::APIService::edit(object);
        api_service.status().remove();
        if !api_service.view().spec().service().is_present() {
            let condition = json!({
                "type": "Available", "status": "True", "lastTransitionTime": ctx.now, "reason": "Local",
                "message": "Local APIServices are always available",
            });
            api_service.status().create().conditions().push(condition);
        }
    }

    fn status_writes_metadata(&self) -> bool {
        false
    }

    fn has_generation(&self) -> bool {
        false
    }

    fn allows_unconditional_update(&self) -> bool {
        false
    }

    fn validate_name(&self, name: &str) -> Option<String> {
        names::path_segment(name)
    }

    fn validate(&self, object: &Value) -> Vec<FieldError> {
        let service = apiregistration_v1::APIService::of(object);
        let mut errors = Vec::new();
        let spec = service.spec();
        let group = spec.group();
        let version = spec.version();

        let name = service.metadata().name();
        let wanted = format!("{version}.{group}");
        if !name.is_empty() && name != wanted {
            let detail = format!("must be `spec.version+\".\"+spec.group`: {wanted:?}");
            errors.push(FieldError::invalid("metadata.name", &json!(name), &detail));
        }

        if !group.is_empty() {
            checks::named(names::dns1123_subdomain, group, "spec.group", &mut errors);
        } else if version != "v1" {
            let detail = "only v1 may have an empty group and it better be legacy kube";
            errors.push(FieldError::required("spec.group", detail));
        }
        checks::named(names::dns1035_label, version, "spec.version", &mut errors);

        for (field, priority, max) in [
            (
                "groupPriorityMinimum",
                spec.group_priority_minimum(),
                20_000,
            ),
            ("versionPriority", spec.version_priority(), 1_000),
        ] {
            if !(1..=max).contains(&priority) {
                let detail = format!("must be positive and less than {max}");
                errors.push(FieldError::invalid(
                    format!("spec.{field}"),
                    &json!(priority),
                    &detail,
                ));
            }
        }

        server(spec, &mut errors);
        errors
    }

    fn columns(&self) -> &[Column] {
        &COLUMNS
    }

    fn cells(&self, object: &Value, now: &str) -> Vec<Value> {
        let api_service = apiregistration_v1::APIService::of(object);
        let service = match api_service.spec().service().present() {
            Some(service) => format!("{}/{}", service.namespace(), service.name()),
            None => "Local".to_owned(),
        };
        let mut conditions = api_service.status().conditions().iter();
        let available = match conditions.find(|condition| condition.type_() == "Available") {
            None => "Unknown".into(),
            Some(condition) => match (condition.status(), condition.reason()) {
                (status, "") | (status @ "True", _) => Cow::Borrowed(status),
                (status, reason) => Cow::Owned(format!("{status} ({reason})")),
            },
        };

        vec![
            name_cell(object),
            service.into(),
            available.into(),
            age_cell(object, now),
        ]
    }
}

fn server(spec: apiregistration_v1::APIServiceSpec<'_>, errors: &mut Vec<FieldError>) {
    let is_insecure = spec.insecure_skip_tls_verify();
    let path = "spec.insecureSkipTLSVerify";
    let Some(service) = spec.service().present() else {
        if !spec.ca_bundle().is_empty() {
            // The size after base64 decoding, apart from the padding.
            let size = format!("{} bytes", spec.ca_bundle().len() / 4 * 3);
            let detail = "local APIServices may not have a caBundle";
            errors.push(FieldError::invalid("spec.caBundle", &json!(size), detail));
        }
        if is_insecure {
            let detail = "local APIServices may not have insecureSkipTLSVerify";
            errors.push(FieldError::invalid(path, &json!(true), detail));
        }
        return;
    };

    field_rules::required(service.namespace(), "spec.service.namespace", errors);
    field_rules::required(service.name(), "spec.service.name", errors);
    let port = service.port().unwrap_or(0);
    if !(1..=65_535).contains(&port) {
        let detail = "port is not valid: must be between 1 and 65535, inclusive";
        errors.push(FieldError::invalid(
            "spec.service.port",
            &json!(port),
            detail,
        ));
    }

    if is_insecure && !spec.ca_bundle().is_empty() {
        errors.push(FieldError::invalid(
            path,
            &json!(true),
            "may not be true if caBundle is present",
        ));
    }
}

#[cfg(test)]
mod tests {
    use expect_test::expect;

    use crate::catalog::kind;
    use crate::catalog::testing::{created, invalid, row};

    const METRICS: &str = "{metadata: {name: v1beta1.metrics.k8s.io}, spec: {group: metrics.k8s.io, version: v1beta1,
      groupPriorityMinimum: 100, versionPriority: 100, service: {name: metrics-server, namespace: kube-system}}}";

    #[test]
    fn local_services_are_available() {
        expect![[r#"
            metadata:
              name: v1.a
            spec:
              group: a
              version: v1
            status:
              conditions:
              - type: Available
                status: "True"
                lastTransitionTime: "2026-01-01T00:05:00Z"
                reason: Local
                message: Local APIServices are always available
        "#]]
        .assert_eq(&created(
            kind("apiregistration.k8s.io", "apiservices"),
            "{metadata: {name: v1.a}, spec: {group: a, version: v1}}",
        ));
    }

    #[test]
    fn names_and_priorities_are_validated() {
        let kind = kind("apiregistration.k8s.io", "apiservices");
        assert_eq!(invalid(kind, METRICS), "");
        expect![[r#"
            metadata.name: Invalid value: "a": must be `spec.version+"."+spec.group`: "v1."
            spec.groupPriorityMinimum: Invalid value: 0: must be positive and less than 20000
            spec.versionPriority: Invalid value: 1001: must be positive and less than 1000
            spec.insecureSkipTLSVerify: Invalid value: true: local APIServices may not have insecureSkipTLSVerify"#]]
        .assert_eq(&invalid(
            kind,
            "{metadata: {name: a}, spec: {version: v1, versionPriority: 1001, insecureSkipTLSVerify: true}}",
        ));
    }

    #[test]
    fn the_row_explains_why_a_service_is_unavailable() {
        let status =
            "status: {conditions: [{type: Available, status: 'False', reason: MissingEndpoints}]}";
        let service = format!(
            "{}, {status}}}",
            METRICS.strip_suffix('}').expect("an object")
        );
        assert_eq!(
            row(kind("apiregistration.k8s.io", "apiservices"), &service),
            "v1beta1.metrics.k8s.io | kube-system/metrics-server | False (MissingEndpoints) | <unknown>"
        );
    }
}
