//! VolumeAttachment: asks a CSI driver to attach a volume to a node.

use kontiki_rules::names;
use kontiki_schema::status::FieldError;
use kontiki_schema::typed::storage_v1;
use serde_json::Value;

use crate::catalog::{Column, Strategy, age_cell, checks, name_cell, published};

const ERROR_LENGTH_MAX: usize = 1024;

#[derive(Debug)]
pub(crate) struct VolumeAttachment;

impl Strategy for VolumeAttachment {
    fn status_writes_metadata(&self) -> bool {
        false
    }

    fn has_generation(&self) -> bool {
        false
    }

    fn allows_unconditional_update(&self) -> bool {
        false
    }

    fn validate(&self, object: &Value) -> Vec<FieldError> {
        let attachment = storage_v1::VolumeAttachment::of(object);
        let mut errors = Vec::new();
        let source = attachment.spec().source();
        let volume = source.persistent_volume_name();
        let detail = "must specify exactly one of inlineVolumeSpec and persistentVolumeName";
        match (source.inline_volume_spec().present(), volume) {
            (None, None) => errors.push(FieldError::required("spec.source", detail)),
            (Some(_), Some(_)) => errors.push(FieldError::forbidden("spec.source", detail)),
            (None, Some(name)) => {
                let path = "spec.source.persistentVolumeName";
                if name.is_empty() {
                    errors.push(FieldError::required(
                        path,
                        "must specify non empty persistentVolumeName",
                    ));
                }
                checks::named(names::dns1123_subdomain, name, path, &mut errors);
            }
            (Some(_), None) => {}
        }

        checks::named(
            names::dns1123_subdomain,
            attachment.spec().node_name(),
            "spec.nodeName",
            &mut errors,
        );
        super::driver_name(attachment.spec().attacher(), "spec.attacher", &mut errors);

        for (field, failure) in [
            ("attachError", attachment.status().attach_error()),
            ("detachError", attachment.status().detach_error()),
        ] {
            let path = format!("status.{field}");
            if failure.message().len() > ERROR_LENGTH_MAX {
                errors.push(FieldError::too_long(
                    format!("{path}.message"),
                    ERROR_LENGTH_MAX,
                ));
            }
            if let Some(code) = failure.error_code().filter(|code| *code < 0) {
                let detail = "must be between 0 and 2147483647, inclusive";
                errors.push(FieldError::invalid(
                    format!("{path}.errorCode"),
                    &code.into(),
                    detail,
                ));
            }
        }
        errors
    }

    fn validate_update(&self, new: &Value, old: &Value) -> Vec<FieldError> {
        checks::immutable(new, old, &["spec"])
    }

    fn columns(&self) -> &[Column] {
        published("VolumeAttachment")
    }

    fn cells(&self, object: &Value, now: &str) -> Vec<Value> {
        let attachment = storage_v1::VolumeAttachment::of(object);
        vec![
            name_cell(object),
            attachment.spec().attacher().into(),
            attachment
                .spec()
                .source()
                .persistent_volume_name()
                .unwrap_or_default()
                .into(),
            attachment.spec().node_name().into(),
            attachment.status().attached().into(),
            age_cell(object, now),
        ]
    }
}

#[cfg(test)]
mod tests {
    use expect_test::expect;

    use crate::catalog::kind;
    use crate::catalog::testing::{context, invalid, invalid_update, object, row};

    const ATTACHMENT: &str = "{metadata: {name: a, labels: {x: w}}, spec: {attacher: d, nodeName: n1, source: {persistentVolumeName: v}}}";

    #[test]
    fn exactly_one_volume_is_attached() {
        let kind = kind("storage.k8s.io", "volumeattachments");
        assert_eq!(invalid(kind, ATTACHMENT), "");
        expect![[r#"
            spec.source: Required value: must specify exactly one of inlineVolumeSpec and persistentVolumeName
            spec.attacher: Required value"#]]
        .assert_eq(&invalid(kind, "{spec: {nodeName: n1}}"));
        assert!(
            invalid_update(kind, &ATTACHMENT.replace(": v", ": w"), ATTACHMENT)
                .ends_with("field is immutable")
        );
    }

    #[test]
    fn a_status_update_keeps_labels() {
        let kind = kind("storage.k8s.io", "volumeattachments");
        let mut new = object("{metadata: {name: a, labels: {z: z}}, status: {attached: true}}");
        kind.strategy
            .prepare_for_status_update(&mut new, &object(ATTACHMENT), &context());
        assert_eq!(new["metadata"]["labels"], object("{x: w}"));
        assert_eq!(
            row(kind, &new.to_string()),
            "a | d | v | n1 | true | <unknown>"
        );
    }
}
