//! PersistentVolumeClaim: a request for storage, answered with a PersistentVolume.

use kontiki_rules::names;
use kontiki_rules::quantity::{self, Quantity};
use kontiki_schema::status::FieldError;
use serde_json::{Value, json};

use crate::catalog::core::persistent_volume::{
    access_modes, access_modes_cell, class_name, quantity_cell, volume_mode,
};
use crate::catalog::core::pod;
use crate::catalog::json_fields::{
    is_set, keep_field, object_mut, remove, same, set, set_default, set_default_zero, text,
};
use crate::catalog::{AGE_COLUMN, Column, Context, NAME_COLUMN, Strategy};
use crate::catalog::{age_cell, label_selector, name_cell};

/// Names the storage class in manifests from before `spec.storageClassName`.
pub(super) const CLASS_ANNOTATION: &str = "volume.beta.kubernetes.io/storage-class";

static COLUMNS: [Column; 9] = [
    NAME_COLUMN,
    Column::text(
        "Status",
        "phase represents the current phase of PersistentVolumeClaim.",
    ),
    Column::text(
        "Volume",
        "volumeName is the binding reference to the PersistentVolume backing this claim.",
    ),
    Column::text(
        "Capacity",
        "capacity represents the actual resources of the underlying volume.",
    ),
    Column::text("Access Modes", "The actual access modes of the volume."),
    Column::text("StorageClass", "StorageClass of the pvc"),
    Column::text("VolumeAttributesClass", "VolumeAttributesClass of the pvc"),
    AGE_COLUMN,
    Column::wide("VolumeMode", "The type of volume that the claim requires."),
];

#[derive(Debug)]
pub(crate) struct PersistentVolumeClaim;

/// Defaults of claims, including those in templates.
pub(crate) fn default(claim: &mut Value) {
    if let Some(spec) = object_mut(claim, "spec") {
        default_spec(spec);
    }
    if let Some(status) = object_mut(claim, "status") {
        set_default_zero(status, "phase", "Pending");
    }
}

pub(crate) fn default_spec(spec: &mut Value) {
    set_default(spec, "volumeMode", "Filesystem");
    for list in ["limits", "requests"] {
        quantity::canonicalise_list(
            spec.get_mut("resources")
                .and_then(|resources| resources.get_mut(list)),
        );
    }
}

impl Strategy for PersistentVolumeClaim {
    fn default(&self, object: &mut Value) {
        default(object);
    }

    fn prepare_for_create(&self, object: &mut Value, _ctx: &Context) {
        object["status"] = json!({"phase": "Pending"});
        if let Some(spec) = object.get_mut("spec") {
            data_source(spec, None);
        }
    }

    fn prepare_for_update(&self, new: &mut Value, old: &Value, _ctx: &Context) {
        keep_field(new, old, "status");
        if let Some(spec) = new.get_mut("spec") {
            data_source(spec, Some(&old["spec"]));
        }
    }

    fn has_generation(&self) -> bool {
        false
    }

    fn validate(&self, object: &Value) -> Vec<FieldError> {
        let mut errors = Vec::new();
        spec(&object["spec"], "spec", &mut errors);
        errors
    }

    fn validate_update(&self, new: &Value, old: &Value) -> Vec<FieldError> {
        let mut errors = Vec::new();
        let (changed, kept) = (&new["spec"], with_allowed_changes(new, old));
        if !same(changed, &kept) {
            let detail = format!(
                "spec is immutable after creation except resources.requests and volumeAttributesClassName for bound \
                 claims\n{}",
                pod::validate::difference(&kept, changed, "")
            );
            errors.push(FieldError::forbidden("spec", &detail));
        }
        let size = |value: Option<&Value>| {
            value
                .and_then(|value| Quantity::from_json(value).ok())
                .map_or(0, |quantity| quantity.nanos)
        };
        let requested = |claim: &Value| size(claim.pointer("/spec/resources/requests/storage"));
        // A failed expansion can be reduced again, but not below what the volume has.
        if requested(new) < requested(old)
            && requested(new) <= size(old.pointer("/status/capacity/storage"))
        {
            let detail = "field can not be less than status.capacity";
            errors.push(FieldError::forbidden(
                "spec.resources.requests.storage",
                detail,
            ));
        }
        if !same(&changed["volumeMode"], &old["spec"]["volumeMode"]) {
            errors.push(FieldError::invalid(
                "volumeMode",
                &changed["volumeMode"],
                "field is immutable",
            ));
        }
        if is_set(old, "/status/currentVolumeAttributesClassName")
            && !is_set(changed, "/volumeAttributesClassName")
        {
            let detail = "update to nil is forbidden when status.currentVolumeAttributesClassName is not nil";
            errors.push(FieldError::forbidden(
                "spec.volumeAttributesClassName",
                detail,
            ));
        }
        errors
    }

    fn warnings(&self, object: &Value) -> Vec<String> {
        let mut warnings = Vec::new();
        if object["metadata"]["annotations"]
            .get(CLASS_ANNOTATION)
            .is_some()
        {
            warnings.push(format!(
                "metadata.annotations[{CLASS_ANNOTATION}]: deprecated since v1.8; use \"storageClassName\" attribute instead"
            ));
        }
        warnings.extend(fractional_sizes(&object["spec"], "spec"));
        warnings
    }

    fn columns(&self) -> &'static [Column] {
        &COLUMNS
    }

    fn cells(&self, object: &Value, now: &str) -> Vec<Value> {
        let deleted = is_set(object, "/metadata/deletionTimestamp");
        let volume = text(object, "/spec/volumeName");
        let (capacity, modes) = if volume.is_empty() {
            (Value::from(""), Value::from(""))
        } else {
            (
                quantity_cell(&object["status"]["capacity"]["storage"]),
                access_modes_cell(&object["status"]),
            )
        };
        vec![
            name_cell(object),
            if deleted {
                "Terminating"
            } else {
                text(object, "/status/phase")
            }
            .into(),
            volume.into(),
            capacity,
            modes,
            class_name(object).into(),
            or_unset(object, "/spec/volumeAttributesClassName"),
            age_cell(object, now),
            or_unset(object, "/spec/volumeMode"),
        ]
    }
}

pub(super) fn or_unset(object: &Value, pointer: &str) -> Value {
    object
        .pointer(pointer)
        .and_then(Value::as_str)
        .unwrap_or("<unset>")
        .into()
}

/// Validates the claim spec at `path`, which may be in a template.
pub(crate) fn spec(spec: &Value, path: &str, errors: &mut Vec<FieldError>) {
    if !is_set(spec, "/accessModes") {
        errors.push(FieldError::required(
            format!("{path}.accessModes"),
            "at least 1 access mode is required",
        ));
    }
    errors.extend(label_selector::errors(
        &spec["selector"],
        &format!("{path}.selector"),
    ));
    access_modes(spec, path, errors);
    let storage = format!("{path}.resources[storage]");
    match spec
        .pointer("/resources/requests/storage")
        .map(|value| (value, Quantity::from_json(value)))
    {
        None => errors.push(FieldError::required(storage, "")),
        Some((value, Err(error))) => {
            errors.push(FieldError::invalid(storage, value, &error.to_string()))
        }
        Some((value, Ok(size))) if size.nanos <= 0 => {
            errors.push(FieldError::invalid(
                storage,
                value,
                "must be greater than zero",
            ));
        }
        Some((_, Ok(_))) => {}
    }
    for field in ["storageClassName", "volumeAttributesClassName"] {
        let name = text(spec, &format!("/{field}"));
        if !name.is_empty()
            && let Some(message) = names::dns1123_subdomain(name)
        {
            errors.push(FieldError::invalid(
                format!("{path}.{field}"),
                &name.into(),
                &message,
            ));
        }
    }
    volume_mode(spec, path, errors);
    let (source, reference) = (&spec["dataSource"], &spec["dataSourceRef"]);
    for (source, field) in [(source, "dataSource"), (reference, "dataSourceRef")] {
        if source.is_object() {
            source_reference(source, &format!("{path}.{field}"), errors);
        }
    }
    if source.is_object() && reference.is_object() {
        let elsewhere = is_set(reference, "/namespace");
        let equal = ["apiGroup", "kind", "name"]
            .iter()
            .all(|field| same(&source[field], &reference[field]));
        if elsewhere || !equal {
            let detail = if elsewhere {
                "may not be specified when dataSourceRef.namespace is specified"
            } else {
                "must match dataSourceRef"
            };
            errors.push(FieldError::invalid(path, &json!({}), detail));
        }
    }
}

fn source_reference(source: &Value, path: &str, errors: &mut Vec<FieldError>) {
    for field in ["name", "kind"] {
        crate::catalog::field_rules::required(source, field, path, errors);
    }
    let group = text(source, "/apiGroup");
    if group.is_empty() && source["kind"] != "PersistentVolumeClaim" {
        let detail = "must be 'PersistentVolumeClaim' when referencing the default apiGroup";
        errors.push(FieldError::invalid(
            path,
            &text(source, "/kind").into(),
            detail,
        ));
    }
    if !group.is_empty()
        && let Some(message) = names::dns1123_subdomain(group)
    {
        errors.push(FieldError::invalid(
            format!("{path}.apiGroup"),
            &group.into(),
            &message,
        ));
    }
}

/// Storage is counted in whole bytes.
pub(super) fn fractional_sizes(spec: &Value, path: &str) -> Vec<String> {
    let fractional = |list: &str| {
        let value = spec.pointer(&format!("/resources/{list}/storage"))?;
        let quantity = Quantity::from_json(value)
            .ok()
            .filter(|quantity| quantity.nanos % 1_000_000_000 != 0)?;
        let field = format!("{path}.resources.{list}[storage]");
        Some(format!(
            "{field}: fractional byte value \"{quantity}\" is invalid, must be an integer"
        ))
    };
    ["requests", "limits"]
        .into_iter()
        .filter_map(fractional)
        .collect()
}

/// `dataSource` and `dataSourceRef` mean the same, so both are set. Old API versions ignored data
/// sources of other kinds than claims and snapshots in the first one, and so does a new claim.
fn data_source(spec: &mut Value, old: Option<&Value>) {
    let in_use = old.is_some_and(|old| is_set(old, "/dataSource") || is_set(old, "/dataSourceRef"));
    if !in_use && !is_set(spec, "/dataSourceRef") {
        let known = [
            ("", "PersistentVolumeClaim"),
            ("snapshot.storage.k8s.io", "VolumeSnapshot"),
        ];
        if !known.contains(&(
            text(spec, "/dataSource/apiGroup"),
            text(spec, "/dataSource/kind"),
        )) {
            remove(spec, "dataSource");
        }
    }
    let (source, reference) = (spec["dataSource"].clone(), spec["dataSourceRef"].clone());
    if source.is_object() && !reference.is_object() {
        spec["dataSourceRef"] = source;
    } else if reference.is_object() && !source.is_object() && !is_set(&reference, "/namespace") {
        spec["dataSource"] = reference;
    }
}

/// The old spec, with all permitted changes applied.
fn with_allowed_changes(new: &Value, old: &Value) -> Value {
    let (mut allowed, new_spec) = (old["spec"].clone(), &new["spec"]);
    if !allowed.is_object() {
        return allowed;
    }
    if !is_set(&allowed, "/volumeName") {
        keep_field(&mut allowed, new_spec, "volumeName");
    }
    let noted = old["metadata"]["annotations"].get(CLASS_ANNOTATION);
    if allowed.get("storageClassName").is_none()
        && noted.is_none_or(|noted| Some(noted) == new_spec.get("storageClassName"))
    {
        keep_field(&mut allowed, new_spec, "storageClassName");
    }
    if old["status"]["phase"] == "Bound" {
        keep_field(&mut allowed, new_spec, "volumeAttributesClassName");
        if let Some(size) = new_spec.pointer("/resources/requests/storage") {
            set(&mut allowed, "/resources/requests", "storage", size.clone());
        }
    }
    allowed
}

#[cfg(test)]
mod tests {
    use expect_test::expect;

    use crate::catalog::kind;
    use crate::catalog::testing::{created, invalid, invalid_update, row};

    const DATA: &str = "{metadata: {name: data}, spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}}";

    #[test]
    fn a_new_claim_is_pending() {
        expect![[r#"
            metadata:
              name: data
            spec:
              accessModes:
              - ReadWriteOnce
              resources:
                requests:
                  storage: 1Gi
              volumeMode: Filesystem
            status:
              phase: Pending
        "#]]
        .assert_eq(&created(kind("", "persistentvolumeclaims"), DATA));
    }

    #[test]
    fn data_sources_are_set_in_both_fields() {
        let made = created(
            kind("", "persistentvolumeclaims"),
            "{spec: {dataSource: {kind: PersistentVolumeClaim, name: a}}}",
        );
        expect![[r#"
            spec:
              dataSource:
                kind: PersistentVolumeClaim
                name: a
              volumeMode: Filesystem
              dataSourceRef:
                kind: PersistentVolumeClaim
                name: a
            metadata: {}
            status:
              phase: Pending
        "#]]
        .assert_eq(&made);
        let made = created(
            kind("", "persistentvolumeclaims"),
            "{spec: {dataSource: {kind: Secret, name: a}}}",
        );
        assert!(!made.contains("Secret"), "{made}");
    }

    #[test]
    fn the_spec_is_validated() {
        assert_eq!(invalid(kind("", "persistentvolumeclaims"), DATA), "");
        expect![[r#"
            spec.accessModes: Required value: at least 1 access mode is required
            spec.resources[storage]: Required value"#]]
        .assert_eq(&invalid(kind("", "persistentvolumeclaims"), "{spec: {}}"));
        expect![[r#"
            spec.accessModes: Unsupported value: "Any": supported values: "ReadOnlyMany", "ReadWriteMany", "ReadWriteOnce", "ReadWriteOncePod"
            spec.accessModes: Forbidden: may not use ReadWriteOncePod with other access modes
            spec.resources[storage]: Invalid value: "0": must be greater than zero
            spec.volumeMode: Unsupported value: "Tape": supported values: "Block", "Filesystem"
            spec.dataSource: Invalid value: "Secret": must be 'PersistentVolumeClaim' when referencing the default apiGroup"#]]
        .assert_eq(&invalid(
            kind("", "persistentvolumeclaims"),
            "{spec: {accessModes: [Any, ReadWriteOncePod, ReadWriteMany], resources: {requests: {storage: 0}},
              volumeMode: Tape, dataSource: {kind: Secret, name: a}}}",
        ));
    }

    #[test]
    fn only_bound_claims_can_grow() {
        let larger = DATA.replace("1Gi", "2Gi");
        let bound = |claim: &str, size: &str| {
            claim.replace(
                "metadata:",
                &format!("status: {{phase: Bound, capacity: {{storage: {size}}}}}, metadata:"),
            )
        };
        let claims = kind("", "persistentvolumeclaims");
        expect![[r#"
            spec: Forbidden: spec is immutable after creation except resources.requests and volumeAttributesClassName for bound claims
            - resources.requests.storage: "1Gi"
            + resources.requests.storage: "2Gi"
        "#]]
        .assert_eq(&invalid_update(claims, &larger, DATA));
        assert_eq!(
            invalid_update(claims, &bound(&larger, "1Gi"), &bound(DATA, "1Gi")),
            ""
        );
        assert_eq!(
            invalid_update(claims, &bound(DATA, "2Gi"), &bound(&larger, "2Gi")),
            "spec.resources.requests.storage: Forbidden: field can not be less than status.capacity"
        );
        let named = DATA.replace(
            "accessModes",
            "volumeName: pv-1, storageClassName: fast, accessModes",
        );
        assert_eq!(invalid_update(claims, &named, DATA), "");
    }

    #[test]
    fn the_row_shows_the_volume() {
        let claim = "{metadata: {name: data}, spec: {volumeName: pv-1, storageClassName: fast, volumeMode: Filesystem},
                      status: {phase: Bound, capacity: {storage: 1Gi}, accessModes: [ReadWriteMany, ReadWriteOnce]}}";
        assert_eq!(
            row(kind("", "persistentvolumeclaims"), claim),
            "data | Bound | pv-1 | 1Gi | RWO,RWX | fast | <unset> | <unknown> | Filesystem"
        );
    }
}
