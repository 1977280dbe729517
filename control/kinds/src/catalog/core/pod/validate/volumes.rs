//! Validation of volumes.

use std::collections::HashSet;
use std::fmt::Display;

use kontiki_rules::names;
use kontiki_schema::status::{FieldError, truncated};
use kontiki_schema::typed::{Items, core_v1};
use serde_json::json;

use super::{certificates, environment, volume_plugins};
use crate::catalog::core::persistent_volume_claim as claim;
use crate::catalog::field_rules::{no_backsteps, required};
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
    volumes: Items<'a, core_v1::Volume<'a>>,
    path: &str,
    errors: &mut Vec<FieldError>,
) -> HashSet<&'a str> {
    let mut valid = HashSet::new();
    for (index, volume) in volumes.iter().enumerate() {
        let path = format!("{path}[{index}]");
        let name = volume.name();
        let earlier = errors.len();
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
pub(super) fn claim_names(pod: core_v1::Pod<'_>, errors: &mut Vec<FieldError>) {
    let owner = pod.metadata().name();
    for (index, volume) in pod.spec().volumes().iter().enumerate() {
        let name = volume.name();
        if owner.is_empty() || name.is_empty() || !volume.ephemeral().is_present() {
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

fn source(volume: core_v1::Volume<'_>, path: &str, errors: &mut Vec<FieldError>) {
    let sources = volume
        .json()
        .as_object()
        .into_iter()
        .flatten()
        .filter(|(key, value)| *key != "name" && !value.is_null());
    for (extra, (kind, _)) in sources.enumerate() {
        let field = format!("{path}.{kind}");
        if extra > 0 {
            errors.push(FieldError::forbidden(
                field,
                "may not specify more than 1 volume type",
            ));
            continue;
        }
        match kind.as_str() {
            "iscsi" => volume_plugins::inline_iscsi(volume, path, errors),
            _ => volume_source(kind, volume, &field, errors),
        }
    }
}

/// Validates the source of this kind, which is at `path`.
pub(crate) fn volume_source(
    kind: &str,
    volume: core_v1::Volume<'_>,
    path: &str,
    errors: &mut Vec<FieldError>,
) {
    match kind {
        "hostPath" => host_path(volume.host_path(), path, errors),
        "secret" => {
            let secret = volume.secret();
            required(
                secret.secret_name(),
                format_args!("{path}.secretName"),
                errors,
            );
            mode(
                secret.default_mode(),
                format_args!("{path}.defaultMode"),
                errors,
            );
            items(secret.items(), path, errors);
        }
        "configMap" => {
            let map = volume.config_map();
            required(map.name(), format_args!("{path}.name"), errors);
            mode(
                map.default_mode(),
                format_args!("{path}.defaultMode"),
                errors,
            );
            items(map.items(), path, errors);
        }
        "downwardAPI" => {
            let fields = volume.downward_api();
            mode(
                fields.default_mode(),
                format_args!("{path}.defaultMode"),
                errors,
            );
            pod_fields(fields.items(), path, errors);
        }
        "projected" => projected(volume.projected(), path, errors),
        "persistentVolumeClaim" => required(
            volume.persistent_volume_claim().claim_name(),
            format_args!("{path}.claimName"),
            errors,
        ),
        "fc" => volume_plugins::fc(volume.fc(), path, errors),
        "flexVolume" => volume_plugins::flex_volume(volume.flex_volume(), path, errors),
        "nfs" => {
            let exported = volume.nfs().path();
            required(volume.nfs().server(), format_args!("{path}.server"), errors);
            required(exported, format_args!("{path}.path"), errors);
            if !exported.starts_with('/') {
                let detail = "must be an absolute path";
                errors.push(FieldError::invalid(
                    format!("{path}.path"),
                    &json!(exported),
                    detail,
                ));
            }
        }
        "csi" => required(volume.csi().driver(), format_args!("{path}.driver"), errors),
        "ephemeral" => match volume.ephemeral().volume_claim_template().present() {
            Some(template) => claim::spec(
                template.spec(),
                &format!("{path}.volumeClaimTemplate.spec"),
                errors,
            ),
            None => errors.push(FieldError::required(
                format!("{path}.volumeClaimTemplate"),
                "",
            )),
        },
        "image" => image(volume.image(), path, errors),
        _ => {}
    }
}

fn image(source: core_v1::ImageVolumeSource<'_>, path: &str, errors: &mut Vec<FieldError>) {
    required(source.reference(), format_args!("{path}.reference"), errors);
    let policy = source.pull_policy();
    let policies = ["Always", "IfNotPresent", "Never"];
    checks::one_of(policy, &policies, format_args!("{path}.pullPolicy"), errors);
}

fn host_path(source: core_v1::HostPathVolumeSource<'_>, path: &str, errors: &mut Vec<FieldError>) {
    required(source.path(), format_args!("{path}.path"), errors);
    no_backsteps(source.path(), format_args!("{path}.path"), errors);

    let kind = source.type_().unwrap_or_default();
    checks::one_of(kind, &HOST_PATH_TYPES, format_args!("{path}.type"), errors);
}

fn projected(source: core_v1::ProjectedVolumeSource<'_>, path: &str, errors: &mut Vec<FieldError>) {
    mode(
        source.default_mode(),
        format_args!("{path}.defaultMode"),
        errors,
    );

    let mut files = HashSet::new();
    for (index, source) in source.sources().iter().enumerate() {
        let keys = source
            .secret()
            .items()
            .iter()
            .chain(source.config_map().items());
        let twice = keys
            .map(|key| key.path())
            .chain(source.downward_api().items().iter().map(|file| file.path()))
            .chain([
                source.service_account_token().path(),
                source.cluster_trust_bundle().path(),
            ])
            .chain(certificates::files(source.pod_certificate()).map(|(_, file)| file))
            .filter(|file| !file.is_empty() && !files.insert(*file));
        for file in twice {
            errors.push(FieldError::invalid(
                path,
                &json!(file),
                "conflicting duplicate paths",
            ));
        }

        let path = format!("{path}.sources[{index}]");
        if json_fields::entries(source.json(), "").count() > 1 {
            errors.push(FieldError::forbidden(
                &path,
                "may not specify more than 1 volume type per source",
            ));
        }

        pod_fields(
            source.downward_api().items(),
            &format!("{path}.downwardAPI"),
            errors,
        );
        if let Some(secret) = source.secret().present() {
            required(secret.name(), format_args!("{path}.secret.name"), errors);
            items(secret.items(), &format!("{path}.secret"), errors);
        }
        if let Some(map) = source.config_map().present() {
            required(map.name(), format_args!("{path}.configMap.name"), errors);
            items(map.items(), &format!("{path}.configMap"), errors);
        }
        if source.cluster_trust_bundle().is_present() {
            certificates::trust_bundle(
                source.cluster_trust_bundle(),
                &format!("{path}.clusterTrustBundle"),
                errors,
            );
        }
        if source.pod_certificate().is_present() {
            certificates::pod_certificate(
                source.pod_certificate(),
                &format!("{path}.podCertificate"),
                errors,
            );
        }

        if source.service_account_token().is_present() {
            let token = source.service_account_token();
            let path = format!("{path}.serviceAccountToken");
            file_path(token.path(), &path, errors);
            let seconds = token.expiration_seconds().unwrap_or(3600);
            if !(600..=1 << 32).contains(&seconds) {
                let detail = match seconds {
                    ..600 => "may not specify a duration less than 10 minutes",
                    _ => "may not specify a duration larger than 2^32 seconds",
                };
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
fn pod_fields(
    files: Items<'_, core_v1::DownwardAPIVolumeFile<'_>>,
    path: &str,
    errors: &mut Vec<FieldError>,
) {
    for file in files {
        file_path(file.path(), path, errors);
        match (
            file.field_ref().is_present(),
            file.resource_field_ref().is_present(),
        ) {
            (true, true) => {
                let detail = "fieldRef and resourceFieldRef can not be specified simultaneously";
                errors.push(FieldError::invalid(path, &json!("resource"), detail));
            }
            (true, false) => {
                let path = format!("{path}.fieldRef");
                environment::field_ref(file.field_ref(), &environment::FILE_FIELDS, &path, errors);
            }
            (false, true) => {
                let resource = file.resource_field_ref();
                let path = format!("{path}.resourceFieldRef");
                required(
                    resource.container_name(),
                    format_args!("{path}.containerName"),
                    errors,
                );
                environment::resource_ref(resource, &path, errors);
            }
            (false, false) => {
                errors.push(FieldError::required(
                    path,
                    "one of fieldRef and resourceFieldRef is required",
                ));
            }
        }
        mode(file.mode(), format_args!("{path}.mode"), errors);
    }
}

/// Validates which keys are mounted as which files.
fn items(items: Items<'_, core_v1::KeyToPath<'_>>, path: &str, errors: &mut Vec<FieldError>) {
    for (index, item) in items.iter().enumerate() {
        let path = format!("{path}.items[{index}]");
        required(item.key(), format_args!("{path}.key"), errors);
        file_path(item.path(), &path, errors);
        mode(item.mode(), format_args!("{path}.mode"), errors);
    }
}

pub(super) fn file_path(file: &str, path: &str, errors: &mut Vec<FieldError>) {
    required(file, format_args!("{path}.path"), errors);
    unreserved_path(file, format_args!("{path}.path"), errors);
}

/// Names that start with `..` are reserved for the atomic update of a volume's files.
pub(super) fn unreserved_path(file: &str, path: impl Display, errors: &mut Vec<FieldError>) {
    relative_path(file, &path, errors);
    if file.starts_with("..") && !file.starts_with("../") {
        let detail = "must not start with '..'";
        errors.push(FieldError::invalid(path.to_string(), &json!(file), detail));
    }
}

/// Paths inside a volume must be relative and must not contain `..`.
pub(crate) fn relative_path(text: &str, path: impl Display, errors: &mut Vec<FieldError>) {
    if text.starts_with('/') {
        errors.push(FieldError::invalid(
            path.to_string(),
            &json!(text),
            "must be a relative path",
        ));
    }
    no_backsteps(text, path, errors);
}

fn mode(mode: Option<i64>, path: impl Display, errors: &mut Vec<FieldError>) {
    if let Some(mode) = mode.filter(|mode| !(0..=0o777).contains(mode)) {
        let detail = "must be a number between 0 and 0777 (octal), both inclusive";
        errors.push(FieldError::invalid(path.to_string(), &json!(mode), detail));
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
