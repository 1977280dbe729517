//! Validation of environment variables.

use kontiki_rules::names;
use kontiki_schema::status::FieldError;
use kontiki_schema::typed::{Items, core_v1};
use serde_json::json;

use crate::catalog::field_rules::required;
use crate::catalog::{checks, json_fields};

/// Fields of a pod that can be referred to at all, besides those of [`VARIABLE_FIELDS`].
const OTHER_FIELDS: [&str; 5] = [
    "metadata.annotations",
    "metadata.labels",
    "spec.restartPolicy",
    "spec.schedulerName",
    "status.phase",
];
/// Fields of a pod that files can have.
pub(super) const FILE_FIELDS: [&str; 5] = [
    "metadata.annotations",
    "metadata.labels",
    "metadata.name",
    "metadata.namespace",
    "metadata.uid",
];
/// Fields of a pod that variables can have.
const VARIABLE_FIELDS: [&str; 9] = [
    "metadata.name",
    "metadata.namespace",
    "metadata.uid",
    "spec.nodeName",
    "spec.serviceAccountName",
    "status.hostIP",
    "status.hostIPs",
    "status.podIP",
    "status.podIPs",
];

const RESOURCES: [&str; 6] = [
    "limits.cpu",
    "limits.ephemeral-storage",
    "limits.memory",
    "requests.cpu",
    "requests.ephemeral-storage",
    "requests.memory",
];

/// Validates `env`.
pub(super) fn variables(
    variables: Items<'_, core_v1::EnvVar<'_>>,
    path: &str,
    errors: &mut Vec<FieldError>,
) {
    for (index, variable) in variables.iter().enumerate() {
        let path = format!("{path}[{index}]");
        let name = variable.name();
        if name.is_empty() {
            errors.push(FieldError::required(format!("{path}.name"), ""));
        } else if let Some(message) = names::env_name(name) {
            errors.push(FieldError::invalid(
                format!("{path}.name"),
                &json!(name),
                &message,
            ));
        }
        if variable.value_from().is_present() {
            value_from(variable, &format!("{path}.valueFrom"), errors);
        }
    }
}

fn value_from(variable: core_v1::EnvVar<'_>, path: &str, errors: &mut Vec<FieldError>) {
    let source = variable.value_from();
    if let Some(field) = source.field_ref().present() {
        field_ref(field, &VARIABLE_FIELDS, &format!("{path}.fieldRef"), errors);
    }
    if let Some(resource) = source.resource_field_ref().present() {
        resource_ref(resource, &format!("{path}.resourceFieldRef"), errors);
    }
    if let Some(map) = source.config_map_key_ref().present() {
        key_ref(
            map.name(),
            map.key(),
            &format!("{path}.configMapKeyRef"),
            errors,
        );
    }
    if let Some(secret) = source.secret_key_ref().present() {
        key_ref(
            secret.name(),
            secret.key(),
            &format!("{path}.secretKeyRef"),
            errors,
        );
    }
    if let Some(file) = source.file_key_ref().present() {
        file_ref(file, &format!("{path}.fileKeyRef"), errors);
    }

    let count = json_fields::entries(source.json(), "")
        .filter(|(_, given)| given.is_object())
        .count();
    let message = if count == 0 {
        "must specify one of: `fieldRef`, `resourceFieldRef`, `configMapKeyRef`, `secretKeyRef` or `fileKeyRef`"
    } else if !variable.value().is_empty() {
        "may not be specified when `value` is not empty"
    } else if count > 1 {
        "may not have more than one field specified at a time"
    } else {
        return;
    };
    errors.push(FieldError::invalid(path, &json!(""), message));
}

fn file_ref(source: core_v1::FileKeySelector<'_>, path: &str, errors: &mut Vec<FieldError>) {
    for (field, value) in [
        ("key", source.key()),
        ("volumeName", source.volume_name()),
        ("path", source.path()),
    ] {
        required(value, format_args!("{path}.{field}"), errors);
    }
    super::volumes::relative_path(source.path(), format_args!("{path}.path"), errors);
}

/// Validates a reference to one of the `supported` fields of the pod.
pub(super) fn field_ref(
    source: core_v1::ObjectFieldSelector<'_>,
    supported: &[&str],
    path: &str,
    errors: &mut Vec<FieldError>,
) {
    required(
        source.field_path(),
        format_args!("{path}.fieldPath"),
        errors,
    );
    let field_path = source.field_path();
    let subscripted = ["metadata.labels['", "metadata.annotations['"]
        .iter()
        .any(|start| {
            field_path
                .strip_prefix(start)
                .is_some_and(|rest| rest.ends_with("']"))
        });
    if field_path.is_empty() || subscripted || supported.contains(&field_path) {
        return;
    }

    let path = format!("{path}.fieldPath");
    // Upstream has one error for a known field in the wrong place, and another for an unknown one.
    errors.push(
        if OTHER_FIELDS.contains(&field_path) || VARIABLE_FIELDS.contains(&field_path) {
            FieldError::not_supported(path, field_path, supported)
        } else {
            let detail =
                format!("error converting fieldPath: field label not supported: {field_path}");
            FieldError::invalid(path, &json!(field_path), &detail)
        },
    );
}

pub(super) fn resource_ref(
    source: core_v1::ResourceFieldSelector<'_>,
    path: &str,
    errors: &mut Vec<FieldError>,
) {
    required(source.resource(), format_args!("{path}.resource"), errors);
    let resource = source.resource();
    let known = RESOURCES.contains(&resource) || resource.contains(".hugepages-");
    if !resource.is_empty() && !known {
        errors.push(FieldError::not_supported(
            format!("{path}.resource"),
            resource,
            &RESOURCES,
        ));
    }
}

fn key_ref(name: &str, key: &str, path: &str, errors: &mut Vec<FieldError>) {
    checks::named(
        names::dns1123_subdomain,
        name,
        format!("{path}.name"),
        errors,
    );

    checks::required_name(names::config_key, key, format!("{path}.key"), errors);
}

/// Validates `envFrom`.
pub(super) fn sources(
    sources: Items<'_, core_v1::EnvFromSource<'_>>,
    path: &str,
    errors: &mut Vec<FieldError>,
) {
    for (index, source) in sources.iter().enumerate() {
        let path = format!("{path}[{index}]");
        let prefix = source.prefix();
        if !prefix.is_empty() {
            checks::named(names::env_name, prefix, format!("{path}.prefix"), errors);
        }

        let config_map = source
            .config_map_ref()
            .present()
            .map(|map| ("configMapRef", map.name()));
        let secret = source
            .secret_ref()
            .present()
            .map(|secret| ("secretRef", secret.name()));
        let given: Vec<_> = config_map.into_iter().chain(secret).collect();
        for (kind, name) in &given {
            checks::required_name(
                names::dns1123_subdomain,
                name,
                format!("{path}.{kind}.name"),
                errors,
            );
        }

        match given.len() {
            1 => {}
            0 => {
                let detail = "must specify one of: `configMapRef` or `secretRef`";
                errors.push(FieldError::invalid(path, &json!(""), detail));
            }
            _ => {
                let detail = "may not have more than one field specified at a time";
                errors.push(FieldError::invalid(path, &json!(""), detail));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use expect_test::expect;

    use crate::catalog::kind;
    use crate::catalog::testing::invalid;

    #[test]
    fn variables_are_validated() {
        expect![[r#"
            spec.containers[0].env[0].name: Required value
            spec.containers[0].env[1].name: Invalid value: "A=B": a valid environment variable name must consist only of printable ASCII characters other than '='
            spec.containers[0].env[2].valueFrom: Invalid value: "": must specify one of: `fieldRef`, `resourceFieldRef`, `configMapKeyRef`, `secretKeyRef` or `fileKeyRef`
            spec.containers[0].env[3].valueFrom: Invalid value: "": may not be specified when `value` is not empty
            spec.containers[0].env[4].valueFrom.fieldRef.fieldPath: Invalid value: "spec.containers": error converting fieldPath: field label not supported: spec.containers
            spec.containers[0].env[5].valueFrom.secretKeyRef.key: Invalid value: "a/b": a valid config key must consist of alphanumeric characters, '-', '_' or '.' (e.g. 'key.name',  or 'KEY_NAME',  or 'key-name', regex used for validation is '[-._a-zA-Z0-9]+')
            spec.containers[0].envFrom[0]: Invalid value: "": must specify one of: `configMapRef` or `secretRef`
            spec.containers[0].envFrom[1].configMapRef.name: Required value"#]].assert_eq(&invalid(
            kind("", "pods"),
            "{spec: {containers: [{name: a, image: b, env: [{name: '', value: x}, {name: A=B}, {name: C, valueFrom: {}},
              {name: D, value: x, valueFrom: {fieldRef: {fieldPath: metadata.name}}},
              {name: E, valueFrom: {fieldRef: {fieldPath: spec.containers}}},
              {name: F, valueFrom: {secretKeyRef: {name: s, key: a/b}}},
              {name: G, valueFrom: {fieldRef: {fieldPath: \"metadata.labels['app']\"}}}],
              envFrom: [{}, {configMapRef: {}}]}]}}",
        ));
    }
}
