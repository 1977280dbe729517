//! Validation of `iscsi`, `fc` and `flexVolume` sources.
//!
//! Pods and PersistentVolumes have the same fields, apart from the namespace of a Secret, so both
//! are read through the pod's views. The lower-case field names in some errors are upstream's.

use kontiki_schema::status::FieldError;
use kontiki_schema::typed::core_v1;
use serde_json::json;

use crate::catalog::field_rules::required;

/// A volume with its own initiator gets an iSCSI interface, named after volume and portal.
const INTERFACE_NAME_SIZE_MAX: usize = 64;
const INTERFACE_NAME_RULE: &str = "Total length of <volume name>:<iscsi.targetPortal> must be \
    under 64 characters if iscsi.initiatorName is specified.";
const FORMAT_RULE: &str = "must be valid format";

/// Validates the source of the pod's volume at `path`.
pub(super) fn inline_iscsi(volume: core_v1::Volume<'_>, path: &str, errors: &mut Vec<FieldError>) {
    let prefix_rule = "must be valid format starting with iqn, eui, or naa";
    iscsi(
        volume.iscsi(),
        prefix_rule,
        &format!("{path}.iscsi"),
        errors,
    );

    if has_long_interface_name(volume.name(), volume.iscsi()) {
        let path = format!("{path}.name");
        errors.push(FieldError::invalid(
            path,
            &json!(volume.name()),
            INTERFACE_NAME_RULE,
        ));
    }
}

pub(crate) fn persistent_iscsi(
    volume: core_v1::PersistentVolume<'_>,
    errors: &mut Vec<FieldError>,
) {
    let source = core_v1::ISCSIVolumeSource::of(volume.spec().iscsi().json());
    if has_long_interface_name(volume.metadata().name(), source) {
        let portal = json!(source.target_portal());
        errors.push(FieldError::invalid(
            "spec.iscsi.targetportal",
            &portal,
            INTERFACE_NAME_RULE,
        ));
    }

    iscsi(source, FORMAT_RULE, "spec.iscsi", errors);
    if let Some(secret) = source.secret_ref().present() {
        required(secret.name(), "spec.iscsi.secretRef.name", errors);
    }
}

pub(super) fn fc(source: core_v1::FCVolumeSource<'_>, path: &str, errors: &mut Vec<FieldError>) {
    let targets = source.target_wwns();
    let field = format!("{path}.targetWWNs");
    if targets.is_empty() {
        if source.wwids().is_empty() {
            let detail = "must specify either targetWWNs or wwids, but not both";
            errors.push(FieldError::required(field, detail));
        }
        return;
    }

    if !source.wwids().is_empty() {
        let detail = "targetWWNs and wwids can not be specified simultaneously";
        errors.push(FieldError::invalid(field, targets.json(), detail));
    }
    match source.lun() {
        Some(number) => lun(number, path, errors),
        None => errors.push(FieldError::required(
            format!("{path}.lun"),
            "lun is required if targetWWNs is specified",
        )),
    }
}

pub(super) fn flex_volume(
    source: core_v1::FlexVolumeSource<'_>,
    path: &str,
    errors: &mut Vec<FieldError>,
) {
    required(source.driver(), format_args!("{path}.driver"), errors);

    for key in source.options().keys() {
        let domain = key.split('/').next().unwrap_or(key).to_lowercase();
        let mut labels = domain.rsplit('.');
        if labels.next() == Some("io") && matches!(labels.next(), Some("kubernetes" | "k8s")) {
            let detail = "kubernetes.io and k8s.io namespaces are reserved";
            errors.push(FieldError::invalid(
                format!("{path}.options[{key}]"),
                &json!(key),
                detail,
            ));
        }
    }
}

fn iscsi(
    source: core_v1::ISCSIVolumeSource<'_>,
    prefix_rule: &str,
    path: &str,
    errors: &mut Vec<FieldError>,
) {
    let name_error = |field: &str, name: &str| {
        let detail = match name.get(..3) {
            Some("iqn") if is_iqn(name) => return None,
            Some("eui") if has_identifier(name, 16) => return None,
            Some("naa") if has_identifier(name, 32) => return None,
            Some("iqn" | "eui" | "naa") => FORMAT_RULE,
            _ => prefix_rule,
        };
        Some(FieldError::invalid(
            format!("{path}.{field}"),
            &json!(name),
            detail,
        ))
    };

    required(
        source.target_portal(),
        format_args!("{path}.targetPortal"),
        errors,
    );
    match source.iqn() {
        "" => errors.push(FieldError::required(format!("{path}.iqn"), "")),
        name => errors.extend(name_error("iqn", name)),
    }
    lun(source.lun(), path, errors);

    let uses_chap = source.chap_auth_discovery() || source.chap_auth_session();
    if uses_chap && !source.secret_ref().is_present() {
        errors.push(FieldError::required(format!("{path}.secretRef"), ""));
    }
    if let Some(name) = source.initiator_name() {
        errors.extend(name_error("initiatorname", name));
    }
}

fn has_long_interface_name(volume: &str, source: core_v1::ISCSIVolumeSource<'_>) -> bool {
    let size = volume.len() + ":".len() + source.target_portal().len();
    source.initiator_name().is_some() && size > INTERFACE_NAME_SIZE_MAX
}

/// `iqn.2001-04.com.example:disk`. Upstream also lets any text precede that, by an oversight that
/// is not repeated here: nodes pass the name to `iscsiadm`.
fn is_iqn(name: &str) -> bool {
    let Some((authority, unique)) = name.split_once(':') else {
        return false;
    };

    let shape = authority.replace(|c: char| c.is_ascii_digit(), "0");
    let domain = shape.strip_prefix("iqn.0000-00.").unwrap_or_default();
    !domain.is_empty()
        && domain
            .chars()
            .all(|c| c.is_ascii_alphanumeric() || "-.".contains(c))
        && !unique.is_empty()
        && !unique.contains(|c: char| c.is_ascii_whitespace() || ",;*&$|".contains(c))
}

/// Whether `size` letters or digits follow the prefix and a separator, which need not be a dot.
fn has_identifier(name: &str, size: usize) -> bool {
    let mut identifier = name.chars().skip("eui.".len());
    !name.contains('\n')
        && identifier.clone().count() == size
        && identifier.all(|c| c.is_ascii_alphanumeric())
}

fn lun(number: i64, path: &str, errors: &mut Vec<FieldError>) {
    if !(0..=255).contains(&number) {
        let detail = "must be between 0 and 255, inclusive";
        errors.push(FieldError::invalid(
            format!("{path}.lun"),
            &json!(number),
            detail,
        ));
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use serde_json::json;

    use crate::catalog::json_fields::remove;
    use crate::catalog::testing::{context, created_value, invalid};
    use crate::catalog::{Kind, Target, kind};
    use crate::verbs;

    /// A pod, a Job and a PersistentVolume with this source, and pointers to its parent.
    fn holders(source: &str) -> [(&'static Arc<Kind>, String, &'static str); 3] {
        let pod = format!(
            "restartPolicy: Never, containers: [{{name: c, image: i}}], volumes: [{{name: v, {source}}}]"
        );
        let job = format!(
            "manualSelector: true, selector: {{matchLabels: {{a: b}}}},
             template: {{metadata: {{labels: {{a: b}}}}, spec: {{{pod}}}}}"
        );
        let volume = format!("capacity: {{storage: 1Gi}}, accessModes: [ReadWriteOnce], {source}");

        let named = |spec: &str| format!("{{metadata: {{name: v}}, spec: {{{spec}}}}}");
        [
            (kind("", "pods"), named(&pod), "/spec/volumes/0"),
            (
                kind("batch", "jobs"),
                named(&job),
                "/spec/template/spec/volumes/0",
            ),
            (kind("", "persistentvolumes"), named(&volume), "/spec"),
        ]
    }

    fn check(source: &str, expected: &str) {
        for (kind, manifest, _) in holders(source) {
            let errors = invalid(kind, &manifest);
            assert!(errors.contains(expected), "{manifest}: {errors}");
            assert_eq!(errors.is_empty(), expected.is_empty(), "{errors}");
        }
    }

    #[test]
    fn iscsi_sources_are_validated() {
        let named = |name: &str| format!("iscsi: {{targetPortal: p, iqn: '{name}'}}");
        check(&named("iqn.2001-04.com.example:a:b"), "");
        check(&named("eui.0123456789ABCDEF"), "");
        check(&named(&format!("naa.{}", "a".repeat(32))), "");
        check(&named(""), "iscsi.iqn: Required");
        for name in [
            "disk",
            "eui.01",
            "naa.01",
            "iqn.2001-04.a",
            "iqn.01-04.a:b",
            "iqn.2001-04.a:b c",
        ] {
            check(&named(name), "must be valid format");
        }

        check("iscsi: {lun: 1}", "iscsi.targetPortal: Required");
        check("iscsi: {lun: 256}", "iscsi.lun: Invalid");
        check("iscsi: {chapAuthSession: true}", "secretRef: Required");
        check("iscsi: {initiatorName: a}", "initiatorname: Invalid");

        let portal = "p".repeat(63);
        let source = format!("iscsi: {{initiatorName: a, targetPortal: {portal}}}");
        check(&source, "must be under 64 characters");
    }

    #[test]
    fn fc_and_flex_sources_are_validated() {
        check("fc: {wwids: [a]}", "");
        check("fc: {targetWWNs: [a], lun: 0}", "");
        check("fc: {lun: 0}", "fc.targetWWNs: Required");
        check("fc: {targetWWNs: [a]}", "fc.lun: Required");
        check("fc: {targetWWNs: [a], lun: -1}", "fc.lun: Invalid");
        check("fc: {targetWWNs: [a], wwids: [a]}", "simultaneously");

        check("flexVolume: {driver: a/b, options: {x-k8s.io/a: b}}", "");
        check("flexVolume: {fsType: xfs}", "flexVolume.driver: Required");
        check("flexVolume: {options: {x.K8s.io/a: b}}", "are reserved");
    }

    #[test]
    fn a_stored_source_that_is_invalid_and_lacks_its_default_stays_writable() {
        for (kind, manifest, pointer) in holders("iscsi: {targetPortal: p, iqn: bad, lun: 0}") {
            let namespace = kind.namespaced.then_some("default");
            let mut stored = created_value(kind, &manifest);
            stored["metadata"]["resourceVersion"] = "1".into();
            if let Some(namespace) = namespace {
                stored["metadata"]["namespace"] = namespace.into();
            }

            let mut defaulted = stored.clone();
            let source = &mut stored.pointer_mut(pointer).unwrap()["iscsi"];
            assert_eq!(source["iscsiInterface"], "default");
            remove(source, "iscsiInterface");

            for target in [Target::Main, Target::Status] {
                let mut new = stored.clone();
                new["metadata"]["labels"] = json!({"new": "label"});
                verbs::update(kind, namespace, &stored, new, target, &context()).unwrap();
            }

            // Controllers compare templates in this form, so nothing rolls.
            kind.type_ref().omit_empty(&mut stored);
            kind.type_ref().omit_empty(&mut defaulted);
            assert_eq!(stored, defaulted);
        }
    }
}
