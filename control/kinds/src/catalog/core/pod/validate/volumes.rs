//! Validation of volumes.

use std::collections::HashSet;

use kontiki_rules::names;
use kontiki_schema::status::{FieldError, truncated};
use serde_json::{Value, json};

use super::{certificates, environment};
use crate::catalog::core::persistent_volume_claim as claim;
use crate::catalog::field_rules::required;
use crate::catalog::{checks, json_fields};

const CLAIM_NAME_SIZE_MAX: usize = 253;
const HOST_PATH_TYPES: [&str; 8] = [
    "",
    "BlockDevice",
    "CharDevice",
    "Directory",
    "DirectoryOrCreate",
    "File",
    "FileOrCreate",
    "Socket",
];

/// Validates the volumes and returns the names of the valid ones.
pub(super) fn volumes<'a>(
    volumes: &'a [Value],
    path: &str,
    errors: &mut Vec<FieldError>,
) -> HashSet<&'a str> {
    let mut valid = HashSet::new();
    for (index, volume) in volumes.iter().enumerate() {
        let (path, name, earlier) = (
            format!("{path}[{index}]"),
            json_fields::text(volume, "/name"),
            errors.len(),
        );
        source(volume, &path, errors);
        checks::required_name(names::dns1123_label, name, format!("{path}.name"), errors);
        if valid.contains(name) {
            errors.push(FieldError::duplicate(format!("{path}.name"), &json!(name)));
        }
        if errors.len() == earlier {
            valid.insert(name);
        }
    }
    valid
}

/// The claim of an ephemeral volume is named after pod and volume.
pub(super) fn claim_names(pod: &Value, errors: &mut Vec<FieldError>) {
    let owner = json_fields::text(pod, "/metadata/name");
    for (index, volume) in json_fields::items(pod, "/spec/volumes").iter().enumerate() {
        let name = json_fields::text(volume, "/name");
        if owner.is_empty() || name.is_empty() || !volume["ephemeral"].is_object() {
            continue;
        }
        let claim = format!("{}-{name}", truncated(owner, CLAIM_NAME_SIZE_MAX));
        if let Some(message) = names::dns1123_subdomain(&claim) {
            let detail = format!("PVC name {claim:?}: {message}");
            errors.push(FieldError::invalid(
                format!("spec.volumes[{index}].name"),
                &json!(name),
                &detail,
            ));
        }
    }
}

fn source(volume: &Value, path: &str, errors: &mut Vec<FieldError>) {
    let sources = volume
        .as_object()
        .into_iter()
        .flatten()
        .filter(|(key, value)| *key != "name" && !value.is_null());
    for (extra, (kind, source)) in sources.enumerate() {
        let path = format!("{path}.{kind}");
        if extra > 0 {
            errors.push(FieldError::forbidden(
                path,
                "may not specify more than 1 volume type",
            ));
            continue;
        }
        volume_source(kind, source, &path, errors);
    }
}

/// Validates the source of a volume, which is at `path`.
pub(crate) fn volume_source(kind: &str, source: &Value, path: &str, errors: &mut Vec<FieldError>) {
    match kind {
        "hostPath" => host_path(source, path, errors),
        "secret" => {
            required(source, "secretName", path, errors);
            mode(source, "defaultMode", path, errors);
            items(source, path, errors);
        }
        "configMap" => {
            required(source, "name", path, errors);
            mode(source, "defaultMode", path, errors);
            items(source, path, errors);
        }
        "downwardAPI" => {
            mode(source, "defaultMode", path, errors);
            pod_fields(source, path, errors);
        }
        "projected" => projected(source, path, errors),
        "persistentVolumeClaim" => required(source, "claimName", path, errors),
        "nfs" => {
            required(source, "server", path, errors);
            required(source, "path", path, errors);
            let exported = json_fields::text(source, "/path");
            if !exported.starts_with('/') {
                let detail = "must be an absolute path";
                errors.push(FieldError::invalid(
                    format!("{path}.path"),
                    &json!(exported),
                    detail,
                ));
            }
        }
        "csi" => required(source, "driver", path, errors),
        "ephemeral" => match &source["volumeClaimTemplate"] {
            template if template.is_object() => {
                claim::spec(
                    &template["spec"],
                    &format!("{path}.volumeClaimTemplate.spec"),
                    errors,
                );
            }
            _ => errors.push(FieldError::required(
                format!("{path}.volumeClaimTemplate"),
                "",
            )),
        },
        "image" => image(source, path, errors),
        _ => {}
    }
}

fn image(source: &Value, path: &str, errors: &mut Vec<FieldError>) {
    required(source, "reference", path, errors);
    let (policy, policies) = (
        json_fields::text(source, "/pullPolicy"),
        ["Always", "IfNotPresent", "Never"],
    );
    if !policies.contains(&policy) {
        errors.push(FieldError::not_supported(
            format!("{path}.pullPolicy"),
            policy,
            &policies,
        ));
    }
}

fn host_path(source: &Value, path: &str, errors: &mut Vec<FieldError>) {
    required(source, "path", path, errors);
    let host_path = json_fields::text(source, "/path");
    if host_path.split('/').any(|part| part == "..") {
        errors.push(FieldError::invalid(
            format!("{path}.path"),
            &json!(host_path),
            "must not contain '..'",
        ));
    }
    let kind = json_fields::text(source, "/type");
    if !HOST_PATH_TYPES.contains(&kind) {
        errors.push(FieldError::not_supported(
            format!("{path}.type"),
            kind,
            &HOST_PATH_TYPES,
        ));
    }
}

fn projected(source: &Value, path: &str, errors: &mut Vec<FieldError>) {
    mode(source, "defaultMode", path, errors);
    let mut files = HashSet::new();
    for (index, source) in json_fields::items(source, "/sources").iter().enumerate() {
        let twice = ["secret", "configMap", "downwardAPI"]
            .iter()
            .flat_map(|kind| json_fields::items(&source[*kind], "/items"))
            .chain([
                &source["serviceAccountToken"],
                &source["clusterTrustBundle"],
            ])
            .map(|file| json_fields::text(file, "/path"))
            .chain(
                certificates::FILES
                    .iter()
                    .filter_map(|file| source["podCertificate"][file].as_str()),
            )
            .filter(|file| !file.is_empty() && !files.insert(*file));
        for file in twice {
            errors.push(FieldError::invalid(
                path,
                &json!(file),
                "conflicting duplicate paths",
            ));
        }
        let path = format!("{path}.sources[{index}]");
        if json_fields::entries(source, "").count() > 1 {
            errors.push(FieldError::forbidden(
                &path,
                "may not specify more than 1 volume type per source",
            ));
        }
        pod_fields(
            &source["downwardAPI"],
            &format!("{path}.downwardAPI"),
            errors,
        );
        for kind in ["secret", "configMap"] {
            if source[kind].is_object() {
                required(&source[kind], "name", &format!("{path}.{kind}"), errors);
                items(&source[kind], &format!("{path}.{kind}"), errors);
            }
        }
        if source["clusterTrustBundle"].is_object() {
            certificates::trust_bundle(
                &source["clusterTrustBundle"],
                &format!("{path}.clusterTrustBundle"),
                errors,
            );
        }
        if source["podCertificate"].is_object() {
            certificates::pod_certificate(
                &source["podCertificate"],
                &format!("{path}.podCertificate"),
                errors,
            );
        }
        if source["serviceAccountToken"].is_object() {
            let token = &source["serviceAccountToken"];
            let path = format!("{path}.serviceAccountToken");
            file_path(token, &path, errors);
            let seconds = json_fields::integer(token, "/expirationSeconds").unwrap_or(3600);
            if seconds < 600 {
                let detail = "may not specify a duration less than 10 minutes";
                errors.push(FieldError::invalid(
                    format!("{path}.expirationSeconds"),
                    &json!(seconds),
                    detail,
                ));
            }
        }
    }
}

/// Validates files with fields of the pod. Upstream's messages leave out which file it is.
fn pod_fields(source: &Value, path: &str, errors: &mut Vec<FieldError>) {
    for file in json_fields::items(source, "/items") {
        file_path(file, path, errors);
        match (
            file["fieldRef"].is_object(),
            file["resourceFieldRef"].is_object(),
        ) {
            (true, true) => {
                let detail = "fieldRef and resourceFieldRef can not be specified simultaneously";
                errors.push(FieldError::invalid(path, &json!("resource"), detail));
            }
            (true, false) => {
                let path = format!("{path}.fieldRef");
                environment::field_ref(&file["fieldRef"], &environment::FILE_FIELDS, &path, errors);
            }
            (false, true) => {
                let (resource, path) = (
                    &file["resourceFieldRef"],
                    format!("{path}.resourceFieldRef"),
                );
                required(resource, "containerName", &path, errors);
                environment::resource_ref(resource, &path, errors);
            }
            (false, false) => {
                errors.push(FieldError::required(
                    path,
                    "one of fieldRef and resourceFieldRef is required",
                ));
            }
        }
        mode(file, "mode", path, errors);
    }
}

/// Validates which keys are mounted as which files.
fn items(source: &Value, path: &str, errors: &mut Vec<FieldError>) {
    for (index, item) in json_fields::items(source, "/items").iter().enumerate() {
        let path = format!("{path}.items[{index}]");
        required(item, "key", &path, errors);
        file_path(item, &path, errors);
        mode(item, "mode", &path, errors);
    }
}

/// Names that start with `..` are reserved for the atomic update of a volume's files.
fn file_path(file: &Value, path: &str, errors: &mut Vec<FieldError>) {
    required(file, "path", path, errors);
    relative_path(file, "path", path, errors);
    let text = json_fields::text(file, "/path");
    if text.starts_with("..") && !text.starts_with("../") {
        errors.push(FieldError::invalid(
            format!("{path}.path"),
            &json!(text),
            "must not start with '..'",
        ));
    }
}

/// Paths inside a volume must be relative and must not contain `..`.
pub(super) fn relative_path(object: &Value, field: &str, path: &str, errors: &mut Vec<FieldError>) {
    let Some(text) = object.get(field).and_then(Value::as_str) else {
        return;
    };
    if text.starts_with('/') {
        errors.push(FieldError::invalid(
            format!("{path}.{field}"),
            &json!(text),
            "must be a relative path",
        ));
    }
    if text.split('/').any(|part| part == "..") {
        errors.push(FieldError::invalid(
            format!("{path}.{field}"),
            &json!(text),
            "must not contain '..'",
        ));
    }
}

fn mode(object: &Value, field: &str, path: &str, errors: &mut Vec<FieldError>) {
    if let Some(mode) = object.get(field).and_then(Value::as_i64)
        && !(0..=0o777).contains(&mode)
    {
        let detail = "must be a number between 0 and 0777 (octal), both inclusive";
        errors.push(FieldError::invalid(
            format!("{path}.{field}"),
            &json!(mode),
            detail,
        ));
    }
}

#[cfg(test)]
mod tests {
    use expect_test::expect;

    use crate::catalog::kind;
    use crate::catalog::testing::invalid;

    #[test]
    fn volumes_are_validated() {
        expect![[r#"
            spec.volumes[0].name: Required value
            spec.volumes[1].name: Invalid value: "A": a lowercase RFC 1123 label must consist of lower case alphanumeric characters or '-', and must start and end with an alphanumeric character (e.g. 'my-name',  or '123-abc', regex used for validation is '[a-z0-9]([-a-z0-9]*[a-z0-9])?')
            spec.volumes[3].name: Duplicate value: "a"
            spec.volumes[4].hostPath: Forbidden: may not specify more than 1 volume type
            spec.volumes[5].hostPath.path: Invalid value: "/a/../b": must not contain '..'
            spec.volumes[5].hostPath.type: Unsupported value: "Disk": supported values: "", "BlockDevice", "CharDevice", "Directory", "DirectoryOrCreate", "File", "FileOrCreate", "Socket"
            spec.volumes[6].secret.secretName: Required value
            spec.volumes[6].secret.defaultMode: Invalid value: 512: must be a number between 0 and 0777 (octal), both inclusive
            spec.volumes[7].configMap.items[0].path: Invalid value: "/p": must be a relative path
            spec.volumes[8].projected.sources[0].serviceAccountToken.expirationSeconds: Invalid value: 5: may not specify a duration less than 10 minutes
            spec.volumes[8].projected.sources[0].serviceAccountToken: Forbidden: must not be specified when serviceAccountName is not set"#]].assert_eq(&invalid(
            kind("", "pods"),
            "{spec: {containers: [{name: a, image: b}], volumes: [{}, {name: A}, {name: a}, {name: a},
              {name: b, emptyDir: {}, hostPath: {path: /x}}, {name: c, hostPath: {path: /a/../b, type: Disk}},
              {name: d, secret: {defaultMode: 512}}, {name: e, configMap: {name: m, items: [{key: k, path: /p}]}},
              {name: f, projected: {sources: [{serviceAccountToken: {path: t, expirationSeconds: 5}}]}}]}}",
        ));
    }

    #[test]
    fn projected_files_are_validated() {
        expect![[r#"
            spec.volumes[0].projected.sources[0].downwardAPI: Required value: one of fieldRef and resourceFieldRef is required
            spec.volumes[0].projected.sources[0].downwardAPI.fieldRef.fieldPath: Unsupported value: "spec.nodeName": supported values: "metadata.annotations", "metadata.labels", "metadata.name", "metadata.namespace", "metadata.uid"
            spec.volumes[0].projected.sources[0].downwardAPI.fieldRef.fieldPath: Invalid value: "nothing": error converting fieldPath: field label not supported: nothing
            spec.volumes[0].projected: Invalid value: "a": conflicting duplicate paths
            spec.volumes[0].projected.sources[2].serviceAccountToken: Forbidden: must not be specified when serviceAccountName is not set"#]].assert_eq(&invalid(
            kind("", "pods"),
            "{spec: {containers: [{name: a, image: b}], volumes: [{name: a, projected: {sources: [
              {downwardAPI: {items: [{path: a, fieldRef: {fieldPath: metadata.name}}, {path: b}, {path: c, fieldRef: {fieldPath: spec.nodeName}},
                {path: d, fieldRef: {fieldPath: nothing}}]}}, {configMap: {name: c, items: [{key: k, path: a}]}},
              {serviceAccountToken: {path: token}}]}}]}}",
        ));
    }

    #[test]
    fn a_projected_source_has_one_type_and_no_reserved_path() {
        let sources =
            "[{serviceAccountToken: {path: ..data}}, {secret: {name: s}, configMap: {name: c}}]";
        let spec = format!(
            "{{volumes: [{{name: v, projected: {{sources: {sources}}}}}], containers: [{{name: a, image: b}}]}}"
        );
        expect![[r#"
            template.spec.volumes[0].projected.sources[0].serviceAccountToken.path: Invalid value: "..data": must not start with '..'
            template.spec.volumes[0].projected.sources[1]: Forbidden: may not specify more than 1 volume type per source"#]]
        .assert_eq(&invalid(kind("", "podtemplates"), &format!("{{template: {{spec: {spec}}}}}")));
    }
}
