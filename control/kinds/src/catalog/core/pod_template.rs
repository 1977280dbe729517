//! The pod template of kinds that create pods: defaults, validation and table cells.

use kontiki_rules::keywords::{Keyword, RestartPolicy};
use kontiki_rules::names;
use kontiki_schema::status::FieldError;
use kontiki_schema::typed::{self, apps_v1, core_v1};
use serde_json::Value;

use crate::catalog::core::pod;
use crate::catalog::{Column, field_rules};

pub(crate) const CONTAINERS_COLUMN: Column =
    Column::wide("Containers", "Names of each container in the template.");
pub(crate) const IMAGES_COLUMN: Column = Column::wide(
    "Images",
    "Images referenced by each container in the template.",
);

pub(crate) fn default(template: core_v1::PodTemplateSpecSetter<'_>) {
    pod::defaults::pod_spec(&mut template.create().spec().create());
}

/// Copies the labels of the template to an object without labels.
pub(crate) fn default_labels(object: &mut Value) {
    // All workloads have their template in the same place.
    let template = apps_v1::ReplicaSet::of(object).spec().template();
    let labels = template.metadata().labels().json();
    if labels.is_object() && typed::metadata(object).labels().is_empty() {
        let labels = labels.clone();
        typed::edit_metadata(object)
            .create()
            .labels()
            .set_json(labels);
    }
}

/// Validates the template at `path`.
pub(crate) fn validate(
    template: core_v1::PodTemplateSpec<'_>,
    path: &str,
    errors: &mut Vec<FieldError>,
) {
    field_rules::labels(
        template.metadata().labels(),
        &format!("{path}.labels"),
        errors,
    );
    for key in template.metadata().annotations().keys() {
        // Unlike a label's key, an annotation's may have capitals in its prefix.
        for message in names::qualified_name_errors(&key.to_lowercase()) {
            errors.push(FieldError::invalid(
                format!("{path}.annotations"),
                &Value::from(key),
                &message,
            ));
        }
    }

    errors.extend(pod::annotations::template(template, path));
    pod::validate::pod_spec(template.spec(), &format!("{path}.spec"), errors);
    if !template.spec().ephemeral_containers().is_empty() {
        let detail = "ephemeral containers not allowed in pod template";
        errors.push(FieldError::forbidden(
            format!("{path}.spec.ephemeralContainers"),
            detail,
        ));
    }
}

/// Controllers keep their pods running, so the pods must restart and must not have a deadline.
pub(crate) fn runs_forever(
    template: core_v1::PodTemplateSpec<'_>,
    controller: &str,
    errors: &mut Vec<FieldError>,
) {
    let policy = template.spec().restart_policy();
    if !RestartPolicy::Always.is(policy) {
        errors.push(FieldError::not_supported(
            "spec.template.spec.restartPolicy",
            policy,
            &[RestartPolicy::Always.name()],
        ));
    }
    if template.spec().active_deadline_seconds().is_some() {
        let detail = format!("activeDeadlineSeconds in {controller} is not Supported");
        errors.push(FieldError::forbidden(
            "spec.template.spec.activeDeadlineSeconds",
            &detail,
        ));
    }
}

/// The error of a selector that does not select the pods of the template.
pub(crate) fn not_selected(template: core_v1::PodTemplateSpec<'_>) -> FieldError {
    let mut labels = template.metadata().labels().json().clone();
    if let Value::Object(labels) = &mut labels {
        labels.sort_keys();
    }
    let detail = "`selector` does not match template `labels`";
    FieldError::invalid("spec.template.metadata.labels", &labels, detail)
}

/// Returns the warnings about the template at `path`.
pub(crate) fn warnings(template: core_v1::PodTemplateSpec<'_>, path: &str) -> Vec<String> {
    // Only a stored template gets this far with such errors.
    let annotations = pod::annotations::template(template, path)
        .into_iter()
        .map(|error| format!("{}: {}", error.field, error.message));

    let spec = template.spec();
    let path = format!("{path}.spec");
    let refusals = pod::validate::new_pod_spec(spec, &path).into_iter();
    let refusals = refusals.map(|error| {
        format!(
            "its pods will be refused: {}: {}",
            error.field, error.message
        )
    });
    refusals
        .chain(annotations)
        .chain(pod::warnings::pod_spec(spec, &path))
        .collect()
}

/// Pods are named after the object, and their names are also host names.
pub(crate) fn name_warning(object: &Value) -> Option<String> {
    let message = names::dns1123_label(typed::metadata(object).name())?;
    Some(format!(
        "metadata.name: this is used in Pod names and hostnames, which can result in surprising behavior; a DNS label is \
         recommended: [{message}]"
    ))
}

/// Names of the containers: `a,b`.
pub(crate) fn containers_cell(template: core_v1::PodTemplateSpec<'_>) -> Value {
    joined(template, core_v1::Container::name)
}

/// Images of the containers: `debian,busybox`.
pub(crate) fn images_cell(template: core_v1::PodTemplateSpec<'_>) -> Value {
    joined(template, core_v1::Container::image)
}

fn joined<'a>(
    template: core_v1::PodTemplateSpec<'a>,
    field: fn(core_v1::Container<'a>) -> &'a str,
) -> Value {
    let containers = template.spec().containers();
    containers
        .iter()
        .map(field)
        .collect::<Vec<_>>()
        .join(",")
        .into()
}
