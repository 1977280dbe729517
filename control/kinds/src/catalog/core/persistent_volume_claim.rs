//! PersistentVolumeClaim: a request for storage, answered with a PersistentVolume.

use kontiki_rules::keywords::{ClaimPhase, Keyword, KindName};
use kontiki_rules::names;
use kontiki_rules::quantity::{self, Quantity};
use kontiki_schema::status::FieldError;
use kontiki_schema::typed::{Entries, core_v1};
use serde_json::{Value, json};

use crate::catalog::core::persistent_volume::{
    access_modes, access_modes_cell, class_name, quantity_cell, volume_mode,
};
use crate::catalog::core::pod;
use crate::catalog::json_fields::{keep_field, same, set};
use crate::catalog::pod_resources::amounts;
use crate::catalog::{AGE_COLUMN, Column, Context, NAME_COLUMN, Strategy, checks};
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
pub(crate) fn default(mut claim: core_v1::PersistentVolumeClaimSetter<'_>) {
    default_spec(claim.spec().create());
    claim
        .status()
        .create()
        .phase()
        .set_default_zero(ClaimPhase::Pending);
}

pub(crate) fn default_spec(mut spec: core_v1::PersistentVolumeClaimSpecSetter<'_>) {
    spec.volume_mode().set_default("Filesystem");
    quantity::canonicalise_list(spec.resources().limits().json_mut());
    quantity::canonicalise_list(spec.resources().requests().json_mut());
}

impl Strategy for PersistentVolumeClaim {
    fn default(&self, object: &mut Value) {
        default(core_v1::PersistentVolumeClaim::edit(object));
    }

    fn prepare_for_create(&self, object: &mut Value, _ctx: &Context) {
        let mut claim = core_v1::PersistentVolumeClaim::edit(object);
        claim.status().reset().phase().set(ClaimPhase::Pending);
        data_source(claim.spec(), None);
    }

    fn prepare_for_update(&self, new: &mut Value, old: &Value, _ctx: &Context) {
        keep_field(new, old, "status");
        let old = core_v1::PersistentVolumeClaim::of(old).spec();
        data_source(core_v1::PersistentVolumeClaim::edit(new).spec(), Some(old));
    }

    fn has_generation(&self) -> bool {
        false
    }

    fn validate(&self, object: &Value) -> Vec<FieldError> {
        let mut errors = Vec::new();
        spec(
            core_v1::PersistentVolumeClaim::of(object).spec(),
            "spec",
            &mut errors,
        );
        errors
    }

    fn validate_subresource_update(&self, new: &Value, old: &Value, _: &str) -> Vec<FieldError> {
        let stored = negative_sizes(core_v1::PersistentVolumeClaim::of(old));
        let mut errors = negative_sizes(core_v1::PersistentVolumeClaim::of(new));
        errors.retain(|error| !stored.contains(error));
        errors
    }

    fn validate_update(&self, new: &Value, old: &Value) -> Vec<FieldError> {
        let new = core_v1::PersistentVolumeClaim::of(new);
        let old = core_v1::PersistentVolumeClaim::of(old);
        let mut errors = Vec::new();

        let changed = new.spec();
        let kept = with_allowed_changes(new, old);
        if !same(changed.json(), &kept) {
            let detail = format!(
                "spec is immutable after creation except resources.requests and volumeAttributesClassName for bound \
                 claims\n{}",
                pod::validate::difference(&kept, changed.json(), "")
            );
            errors.push(FieldError::forbidden("spec", &detail));
        }

        let [noted, noted_before] =
            [new, old].map(|claim| claim.metadata().annotations().get(CLASS_ANNOTATION));
        let is_moved_to_spec = noted.is_none() && noted_before == changed.storage_class_name();
        if noted != noted_before && !is_moved_to_spec {
            let path = format!("metadata.annotations.{CLASS_ANNOTATION}");
            let value = noted.unwrap_or_default().into();
            errors.push(FieldError::invalid(path, &value, "field is immutable"));
        }

        let size = |amounts: Entries<'_, &Value>| {
            Quantity::from_json(amounts.at("storage")).map_or(0, |quantity| quantity.nanos)
        };
        let requested = size(changed.resources().requests());
        // A failed expansion can be reduced again, but not below what the volume has.
        if requested < size(old.spec().resources().requests())
            && requested <= size(old.status().capacity())
        {
            let detail = "field can not be less than status.capacity";
            errors.push(FieldError::forbidden(
                "spec.resources.requests.storage",
                detail,
            ));
        }

        if changed.volume_mode().unwrap_or_default() != old.spec().volume_mode().unwrap_or_default()
        {
            errors.push(FieldError::invalid(
                "volumeMode",
                &json!(changed.volume_mode()),
                "field is immutable",
            ));
        }

        let applied = old.status().current_volume_attributes_class_name();
        let wanted = changed.volume_attributes_class_name();
        if applied.is_some_and(|name| !name.is_empty()) && wanted.is_none_or(str::is_empty) {
            let detail = "update to nil is forbidden when status.currentVolumeAttributesClassName is not nil";
            errors.push(FieldError::forbidden(
                "spec.volumeAttributesClassName",
                detail,
            ));
        }
        errors
    }

    fn warnings(&self, object: &Value) -> Vec<String> {
        let claim = core_v1::PersistentVolumeClaim::of(object);
        let mut warnings = Vec::new();
        if claim
            .metadata()
            .annotations()
            .contains_key(CLASS_ANNOTATION)
        {
            warnings.push(format!(
                "metadata.annotations[{CLASS_ANNOTATION}]: deprecated since v1.8; use \"storageClassName\" attribute instead"
            ));
        }
        warnings.extend(fractional_sizes(claim.spec(), "spec"));
        warnings
    }

    fn columns(&self) -> &'static [Column] {
        &COLUMNS
    }

    fn cells(&self, object: &Value, now: &str) -> Vec<Value> {
        let claim = core_v1::PersistentVolumeClaim::of(object);
        let deleted = claim.metadata().deletion_timestamp().is_some();
        let volume = claim.spec().volume_name();
        let (capacity, modes) = if volume.is_empty() {
            (Value::from(""), Value::from(""))
        } else {
            (
                quantity_cell(claim.status().capacity().at("storage")),
                access_modes_cell(claim.status().access_modes()),
            )
        };

        vec![
            name_cell(object),
            if deleted {
                "Terminating"
            } else {
                claim.status().phase()
            }
            .into(),
            volume.into(),
            capacity,
            modes,
            class_name(
                claim.metadata(),
                claim.spec().storage_class_name().unwrap_or_default(),
            )
            .into(),
            or_unset(claim.spec().volume_attributes_class_name()),
            age_cell(object, now),
            or_unset(claim.spec().volume_mode()),
        ]
    }
}

pub(super) fn or_unset(text: Option<&str>) -> Value {
    text.unwrap_or("<unset>").into()
}

/// Validates the claim spec at `path`, which may be in a template.
pub(crate) fn spec(
    spec: core_v1::PersistentVolumeClaimSpec<'_>,
    path: &str,
    errors: &mut Vec<FieldError>,
) {
    if spec.access_modes().is_empty() {
        errors.push(FieldError::required(
            format!("{path}.accessModes"),
            "at least 1 access mode is required",
        ));
    }
    errors.extend(label_selector::errors(
        spec.selector().json(),
        &format!("{path}.selector"),
    ));
    access_modes(spec.access_modes(), path, errors);

    let storage = format!("{path}.resources[storage]");
    match spec
        .resources()
        .requests()
        .get("storage")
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

    for (field, name) in [
        ("storageClassName", spec.storage_class_name()),
        (
            "volumeAttributesClassName",
            spec.volume_attributes_class_name(),
        ),
    ] {
        if let Some(name) = name.filter(|name| !name.is_empty())
            && let Some(message) = names::dns1123_subdomain(name)
        {
            errors.push(FieldError::invalid(
                format!("{path}.{field}"),
                &name.into(),
                &message,
            ));
        }
    }
    volume_mode(spec.volume_mode(), path, errors);

    // A local reference has the same fields, but for the namespace.
    let source = core_v1::TypedObjectReference::of(spec.data_source().json());
    let reference = spec.data_source_ref();
    for (source, field) in [(source, "dataSource"), (reference, "dataSourceRef")] {
        if source.is_present() {
            source_reference(source, &format!("{path}.{field}"), errors);
        }
    }

    if source.is_present() && reference.is_present() {
        let elsewhere = !reference.namespace().unwrap_or_default().is_empty();
        let equal = source.api_group().unwrap_or_default()
            == reference.api_group().unwrap_or_default()
            && (source.kind(), source.name()) == (reference.kind(), reference.name());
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

fn source_reference(
    source: core_v1::TypedObjectReference<'_>,
    path: &str,
    errors: &mut Vec<FieldError>,
) {
    for (field, value) in [("name", source.name()), ("kind", source.kind())] {
        crate::catalog::field_rules::required(value, format_args!("{path}.{field}"), errors);
    }
    let group = source.api_group().unwrap_or_default();
    if group.is_empty() && !KindName::PersistentVolumeClaim.is(source.kind()) {
        let detail = "must be 'PersistentVolumeClaim' when referencing the default apiGroup";
        errors.push(FieldError::invalid(path, &source.kind().into(), detail));
    }
    if !group.is_empty() {
        checks::named(
            names::dns1123_subdomain,
            group,
            format_args!("{path}.apiGroup"),
            errors,
        );
    }
}

fn negative_sizes(claim: core_v1::PersistentVolumeClaim<'_>) -> Vec<FieldError> {
    let mut errors = Vec::new();
    for (field, sizes) in [
        ("capacity", claim.status().capacity()),
        ("allocatedResources", claim.status().allocated_resources()),
    ] {
        for (name, size) in amounts(sizes).iter().filter(|(_, size)| size.nanos < 0) {
            let path = format!("status.{field}[{name}]");
            let detail = "must be a valid resource quantity";
            errors.push(FieldError::invalid(path, &json!(size.to_string()), detail));
        }
    }
    errors
}

/// Storage is counted in whole bytes.
pub(super) fn fractional_sizes(
    spec: core_v1::PersistentVolumeClaimSpec<'_>,
    path: &str,
) -> Vec<String> {
    let fractional = |(list, amounts): (&str, Entries<'_, &Value>)| {
        let value = amounts.get("storage")?;
        let quantity = Quantity::from_json(value)
            .ok()
            .filter(|quantity| quantity.nanos % 1_000_000_000 != 0)?;
        let field = format!("{path}.resources.{list}[storage]");
        Some(format!(
            "{field}: fractional byte value \"{quantity}\" is invalid, must be an integer"
        ))
    };
    [
        ("requests", spec.resources().requests()),
        ("limits", spec.resources().limits()),
    ]
    .into_iter()
    .filter_map(fractional)
    .collect()
}

/// `dataSource` and `dataSourceRef` mean the same, so both are set. Old API versions ignored data
/// sources of other kinds than claims and snapshots in the first one, and so does a new claim.
fn data_source(
    mut spec: core_v1::PersistentVolumeClaimSpecSetter<'_>,
    old: Option<core_v1::PersistentVolumeClaimSpec<'_>>,
) {
    let given = spec.view();
    let in_use =
        old.is_some_and(|old| old.data_source().is_set() || old.data_source_ref().is_set());
    if !in_use && !given.data_source_ref().is_set() {
        let known = [
            ("", "PersistentVolumeClaim"),
            ("snapshot.storage.k8s.io", "VolumeSnapshot"),
        ];
        let source = given.data_source();
        if !known.contains(&(source.api_group().unwrap_or_default(), source.kind())) {
            spec.data_source().remove();
        }
    }

    let kept = spec.view();
    match (
        kept.data_source().present(),
        kept.data_source_ref().present(),
    ) {
        (Some(source), None) => {
            let source = source.json().clone();
            spec.data_source_ref().set_json(source);
        }
        (None, Some(reference)) if reference.namespace().is_none_or(str::is_empty) => {
            let reference = reference.json().clone();
            spec.data_source().set_json(reference);
        }
        _ => {}
    }
}

/// The old spec, with all permitted changes applied.
fn with_allowed_changes(
    new: core_v1::PersistentVolumeClaim<'_>,
    old: core_v1::PersistentVolumeClaim<'_>,
) -> Value {
    let mut allowed = old.spec().json().clone();
    let new_spec = new.spec();
    if !allowed.is_object() {
        return allowed;
    }

    // Binding sets the volume, once.
    if old.spec().volume_name().is_empty() {
        keep_field(&mut allowed, new_spec.json(), "volumeName");
    }

    let noted = old.metadata().annotations().get(CLASS_ANNOTATION);
    // A claim without a class may get one later, such as a new default class.
    if old.spec().storage_class_name().is_none()
        && noted.is_none_or(|noted| Some(noted) == new_spec.storage_class_name())
    {
        keep_field(&mut allowed, new_spec.json(), "storageClassName");
    }

    if ClaimPhase::Bound.is(old.status().phase()) {
        keep_field(&mut allowed, new_spec.json(), "volumeAttributesClassName");
        if let Some(size) = new_spec.resources().requests().get("storage") {
            set(&mut allowed, "/resources/requests", "storage", size.clone());
        }
    }
    allowed
}

#[cfg(test)]
mod tests {
    use expect_test::expect;

    use crate::catalog::kind;
    use crate::catalog::testing::{created, invalid, invalid_status_update, invalid_update, row};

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

    #[test]
    fn the_class_annotation_only_gives_way_to_the_field() {
        let old = "metadata: {annotations: {volume.beta.kubernetes.io/storage-class: gold}}";
        let update = |new: &str| invalid_update(kind("", "persistentvolumeclaims"), new, old);
        assert!(update(&old.replace("gold", "tin")).contains("field is immutable"));
        assert!(update("spec: {}").contains("field is immutable"));
        assert_eq!(update("spec: {storageClassName: gold}"), "");
    }

    #[test]
    fn a_status_gets_no_negative_size() {
        let claims = kind("", "persistentvolumeclaims");
        for field in ["capacity", "allocatedResources"] {
            let claim = |size: &str| format!("status: {{{field}: {{storage: {size}}}}}");
            let errors = |new, old| invalid_status_update(claims, &claim(new), &claim(old));

            assert_eq!(errors("0", "1Gi"), "");
            assert_eq!(errors("-1Gi", "-1Gi"), "");
            assert!(errors("-9.5Gi", "1Gi").ends_with("must be a valid resource quantity"));
        }
    }
}
