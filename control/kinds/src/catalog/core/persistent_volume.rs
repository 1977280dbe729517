//! PersistentVolume: storage in the cluster that claims are bound to.

use std::path::Path;

use kontiki_rules::keywords::{Keyword, ReclaimPolicy};
use kontiki_rules::local_volumes::{self, MOVE};
use kontiki_rules::names;
use kontiki_rules::quantity::{self, Quantity};
use kontiki_schema::status::FieldError;
use kontiki_schema::typed::{Items, core_v1, meta_v1};
use serde_json::{Value, json};

use crate::catalog::core::persistent_volume_claim::{CLASS_ANNOTATION, or_unset};
use crate::catalog::core::pod;
use crate::catalog::field_rules::{no_backsteps, required, unsupported};
use crate::catalog::json_fields::{entries, object_mut, remove, same};
use crate::catalog::{
    AGE_COLUMN, Claim, Column, Context, NAME_COLUMN, Strategy, age_cell, checks, name_cell,
};

/// Access modes and how tables abbreviate them.
const ACCESS_MODES: [(&str, &str); 4] = [
    ("ReadWriteOnce", "RWO"),
    ("ReadOnlyMany", "ROX"),
    ("ReadWriteMany", "RWX"),
    ("ReadWriteOncePod", "RWOP"),
];

/// Fields of the spec that are not volume sources.
const COMMON_FIELDS: [&str; 9] = [
    "accessModes",
    "capacity",
    "claimRef",
    "mountOptions",
    "nodeAffinity",
    "persistentVolumeReclaimPolicy",
    "storageClassName",
    "volumeAttributesClassName",
    "volumeMode",
];

/// Beta labels of nodes, and their successors.
const RENAMED_LABELS: [(&str, &str); 5] = [
    (
        "failure-domain.beta.kubernetes.io/zone",
        "topology.kubernetes.io/zone",
    ),
    (
        "failure-domain.beta.kubernetes.io/region",
        "topology.kubernetes.io/region",
    ),
    ("beta.kubernetes.io/os", "kubernetes.io/os"),
    ("beta.kubernetes.io/arch", "kubernetes.io/arch"),
    (
        "beta.kubernetes.io/instance-type",
        "node.kubernetes.io/instance-type",
    ),
];

static COLUMNS: [Column; 11] = [
    NAME_COLUMN,
    Column::text(
        "Capacity",
        "capacity is the description of the persistent volume's resources and capacity.",
    ),
    Column::text(
        "Access Modes",
        "accessModes contains all ways the volume can be mounted.",
    ),
    Column::text(
        "Reclaim Policy",
        "What happens to the volume when it is released from its claim.",
    ),
    Column::text(
        "Status",
        "phase indicates if a volume is available, bound to a claim, or released by a claim.",
    ),
    Column::text("Claim", "The claim that the volume is bound to."),
    Column::text("StorageClass", "StorageClass of the pv"),
    Column::text("VolumeAttributesClass", "VolumeAttributesClass of the pv"),
    Column::text(
        "Reason",
        "reason is a brief CamelCase string that describes any failure.",
    ),
    AGE_COLUMN,
    Column::wide(
        "VolumeMode",
        "Whether the volume has a filesystem or is a raw block device.",
    ),
];

#[derive(Debug)]
pub(crate) struct PersistentVolume;

impl Strategy for PersistentVolume {
    fn default(&self, object: &mut Value) {
        let mut volume = core_v1::PersistentVolume::edit(object);
        volume.status().create().phase().set_default_zero("Pending");

        let mut spec = volume.spec().create();
        spec.persistent_volume_reclaim_policy()
            .set_default_zero(ReclaimPolicy::Retain);
        spec.volume_mode().set_default("Filesystem");
        quantity::canonicalise_list(spec.capacity().json_mut());
        spec.host_path().type_().set_default("");
        spec.iscsi().iscsi_interface().set_default_zero("default");
    }

    fn claims(&self, object: &Value) -> Vec<Claim> {
        let spec = core_v1::PersistentVolume::of(object).spec();
        let csi = spec.csi();
        let of_claim = spec.claim_ref().namespace();

        // Each with the namespace that applies if it names none.
        let secrets = [
            (csi.node_stage_secret_ref(), ""),
            (csi.node_publish_secret_ref(), ""),
            (csi.node_expand_secret_ref(), ""),
            (spec.iscsi().secret_ref(), of_claim),
            (spec.flex_volume().secret_ref(), of_claim),
        ];
        let azure = spec.azure_file();
        let secrets = secrets
            .into_iter()
            .map(|(secret, fallback)| (secret.namespace(), secret.name(), fallback))
            .chain([(
                azure.secret_namespace().unwrap_or_default(),
                azure.secret_name(),
                of_claim,
            )]);

        let named = secrets.filter_map(|(given, name, fallback)| {
            let namespace = if given.is_empty() { fallback } else { given };
            (!namespace.is_empty() && !name.is_empty())
                .then(|| Claim::Secret(format!("{namespace}/{name}").into()))
        });
        named.collect()
    }

    fn prepare_for_create(&self, object: &mut Value, ctx: &Context) {
        let mut volume = core_v1::PersistentVolume::edit(object);
        let mut status = volume.status().reset();
        status.phase().set("Pending");
        status.last_phase_transition_time().set(&ctx.now);
    }

    fn prepare_for_status_update(&self, new: &mut Value, old: &Value, ctx: &Context) {
        let old = core_v1::PersistentVolume::of(old);
        core_v1::PersistentVolume::edit(new)
            .spec()
            .set_json(old.spec().json().clone());
        self.default(new);
        let (before, Some(now)) = (old.status(), object_mut(new, "status")) else {
            return;
        };

        let moved = core_v1::PersistentVolumeStatus::of(now).phase() != before.phase();
        let field = "lastPhaseTransitionTime";
        if moved && (now.get(field).is_none() || now.get(field) == before.json().get(field)) {
            now[field] = ctx.now.as_str().into();
        } else if !moved
            && now.get(field).is_none()
            && let Some(time) = before.json().get(field)
        {
            now[field] = time.clone();
        }
    }

    fn has_generation(&self) -> bool {
        false
    }

    fn validate(&self, object: &Value) -> Vec<FieldError> {
        let mut errors = Vec::new();
        let spec = core_v1::PersistentVolume::of(object).spec();
        if spec.access_modes().is_empty() {
            errors.push(FieldError::required("spec.accessModes", ""));
        }
        access_modes(spec.access_modes(), "spec", &mut errors);
        capacity(spec, &mut errors);

        let policy = spec.persistent_volume_reclaim_policy();
        checks::one_of(
            policy,
            ReclaimPolicy::NAMES,
            "spec.persistentVolumeReclaimPolicy",
            &mut errors,
        );

        if spec.node_affinity().is_present() {
            let path = "spec.nodeAffinity.required";
            match spec.node_affinity().required() {
                required if required.is_present() => {
                    pod::validate::node_selector(required, path, &mut errors)
                }
                _ => errors.push(FieldError::required(
                    path,
                    "must specify required node constraints",
                )),
            }
        }

        source(core_v1::PersistentVolume::of(object), &mut errors);
        for (field, name) in [
            ("storageClassName", spec.storage_class_name()),
            (
                "volumeAttributesClassName",
                spec.volume_attributes_class_name().unwrap_or_default(),
            ),
        ] {
            if !name.is_empty() {
                checks::named(
                    names::dns1123_subdomain,
                    name,
                    format_args!("spec.{field}"),
                    &mut errors,
                );
            }
        }
        volume_mode(spec.volume_mode(), "spec", &mut errors);
        errors
    }

    fn validate_update(&self, new: &Value, old: &Value) -> Vec<FieldError> {
        let may_switch = may_switch(new, old);
        let new = core_v1::PersistentVolume::of(new).spec();
        let old = core_v1::PersistentVolume::of(old).spec();
        let mut errors = Vec::new();

        let source = |spec: core_v1::PersistentVolumeSpec<'_>| {
            let mut source = spec.json().clone();
            for field in COMMON_FIELDS {
                remove(&mut source, field);
            }
            if may_switch {
                remove(&mut source, "local");
            }
            source
        };
        let mut changed = source(new);
        let kept = source(old);
        // Drivers that learn to expand volumes need a secret for volumes that exist.
        if !old.csi().controller_expand_secret_ref().is_present() {
            core_v1::PersistentVolumeSpec::edit(&mut changed)
                .csi()
                .controller_expand_secret_ref()
                .remove();
        }
        if !same(&changed, &kept) {
            let detail = format!(
                "spec.persistentvolumesource is immutable after creation\n{}",
                pod::validate::difference(&kept, &changed, "")
            );
            errors.push(FieldError::forbidden(
                "spec.persistentvolumesource",
                &detail,
            ));
        }

        if new.volume_mode().unwrap_or_default() != old.volume_mode().unwrap_or_default() {
            errors.push(FieldError::invalid(
                "volumeMode",
                &json!(new.volume_mode()),
                "field is immutable",
            ));
        }
        if old.node_affinity().is_set()
            && !may_switch
            && !same(
                new.node_affinity().json(),
                &with_renamed_labels(old.node_affinity().json(), new.node_affinity()),
            )
        {
            let detail = "field is immutable, except for updating from beta label to GA";
            errors.push(FieldError::invalid(
                "nodeAffinity",
                new.node_affinity().json(),
                detail,
            ));
        }
        errors
    }

    fn warnings(&self, object: &Value) -> Vec<String> {
        let volume = core_v1::PersistentVolume::of(object);
        let mut warnings = Vec::new();
        if ReclaimPolicy::Recycle.is(volume.spec().persistent_volume_reclaim_policy()) {
            let detail = "The Recycle reclaim policy is deprecated. Instead, the recommended approach is to use dynamic \
                          provisioning.";
            warnings.push(format!("spec.persistentVolumeReclaimPolicy: {detail}"));
        }

        for (field, versions) in [
            ("cephfs", "deprecated in v1.28, non-functional in v1.31+"),
            (
                "photonPersistentDisk",
                "deprecated in v1.11, non-functional in v1.16+",
            ),
            ("scaleIO", "deprecated in v1.16, non-functional in v1.22+"),
            ("storageos", "deprecated in v1.22, non-functional in v1.25+"),
            ("glusterfs", "deprecated in v1.25, non-functional in v1.26+"),
            ("rbd", "deprecated in v1.28, non-functional in v1.31+"),
        ] {
            if volume.spec().json().get(field).is_some() {
                // Upstream's warning spells it differently from the field.
                let shown = if field == "storageos" {
                    "storageOS"
                } else {
                    field
                };
                warnings.push(format!("spec.{shown}: {versions}"));
            }
        }
        warnings
    }

    fn columns(&self) -> &'static [Column] {
        &COLUMNS
    }

    fn cells(&self, object: &Value, now: &str) -> Vec<Value> {
        let volume = core_v1::PersistentVolume::of(object);
        let deleted = volume.metadata().deletion_timestamp().is_some();
        let claim = volume.spec().claim_ref();
        let claim = if claim.is_present() {
            format!("{}/{}", claim.namespace(), claim.name())
        } else {
            String::new()
        };

        vec![
            name_cell(object),
            quantity_cell(volume.spec().capacity().at("storage")),
            access_modes_cell(volume.spec().access_modes()),
            volume.spec().persistent_volume_reclaim_policy().into(),
            if deleted {
                "Terminating"
            } else {
                volume.status().phase()
            }
            .into(),
            claim.into(),
            class_name(volume.metadata(), volume.spec().storage_class_name()).into(),
            or_unset(volume.spec().volume_attributes_class_name()),
            volume.status().reason().into(),
            age_cell(object, now),
            or_unset(volume.spec().volume_mode()),
        ]
    }
}

/// Whether the update ends the move of a local volume, which changes its path and its affinity.
fn may_switch(new: &Value, old: &Value) -> bool {
    let path = core_v1::PersistentVolume::of(new).spec().local().path();
    let annotations = kontiki_schema::typed::metadata(old).annotations();

    annotations.contains_key(MOVE)
        && serde_json::from_value(old.clone()).is_ok_and(|it| local_volumes::may_switch(&it, path))
}

/// The `old` node affinity, with the successors of beta labels wherever `new` has them.
fn with_renamed_labels(old: &Value, new: core_v1::VolumeNodeAffinity<'_>) -> Value {
    let mut renamed = old.clone();
    let mut affinity = core_v1::VolumeNodeAffinity::edit(&mut renamed);
    let mut required = affinity.required();
    let new_terms = new.required().node_selector_terms();

    for (mut term, new) in required.node_selector_terms().iter_mut().zip(new_terms) {
        let mut requirements = term.match_expressions();
        for (mut requirement, new) in requirements.iter_mut().zip(new.match_expressions()) {
            if RENAMED_LABELS.contains(&(requirement.view().key(), new.key())) {
                requirement.key().set(new.key());
            }
        }
    }
    renamed
}

fn capacity(spec: core_v1::PersistentVolumeSpec<'_>, errors: &mut Vec<FieldError>) {
    let capacity = spec.capacity();
    if capacity.is_empty() {
        errors.push(FieldError::required("spec.capacity", ""));
    }
    if !capacity.contains_key("storage") || capacity.len() > 1 {
        errors.push(unsupported("spec.capacity", capacity.json(), &["storage"]));
    }

    for (name, value) in capacity.iter() {
        let detail = match Quantity::from_json(value) {
            Ok(quantity) if quantity.nanos > 0 => continue,
            Ok(_) => "must be greater than zero".to_owned(),
            Err(error) => error.to_string(),
        };
        errors.push(FieldError::invalid(
            format!("spec.capacity[{name}]"),
            value,
            &detail,
        ));
    }
}

fn source(volume: core_v1::PersistentVolume<'_>, errors: &mut Vec<FieldError>) {
    let spec = volume.spec();
    let mut sources = entries(spec.json(), "")
        .filter(|(name, source)| !COMMON_FIELDS.contains(&name.as_str()) && source.is_object());
    let Some((name, source)) = sources.next() else {
        errors.push(FieldError::required("spec", "must specify a volume type"));
        return;
    };

    let path = format!("spec.{name}");
    match name.as_str() {
        "iscsi" => pod::validate::persistent_iscsi(volume, errors),
        "hostPath" | "nfs" | "fc" | "flexVolume" => {
            pod::validate::volume_source(name, core_v1::Volume::of(spec.json()), &path, errors)
        }
        "csi" => {
            let driver = spec.csi().driver();
            checks::required_name(
                names::dns1123_subdomain,
                driver,
                format!("{path}.driver"),
                errors,
            );
            required(
                spec.csi().volume_handle(),
                format_args!("{path}.volumeHandle"),
                errors,
            );

            for (field, reference) in
                entries(source, "").filter(|(field, _)| field.ends_with("SecretRef"))
            {
                let path = format!("{path}.{field}");
                let reference = core_v1::SecretReference::of(reference);
                let name = reference.name();
                let namespace = reference.namespace();
                checks::required_name(
                    names::dns1123_subdomain,
                    name,
                    format!("{path}.name"),
                    errors,
                );
                checks::required_name(
                    names::dns1123_label,
                    namespace,
                    format!("{path}.namespace"),
                    errors,
                );
            }
        }
        "local" => {
            required(spec.local().path(), format_args!("{path}.path"), errors);
            no_backsteps(spec.local().path(), format_args!("{path}.path"), errors);
            if !spec.node_affinity().is_present() {
                errors.push(FieldError::required(
                    "spec.nodeAffinity",
                    "Local volume requires node affinity",
                ));
            }
        }
        _ => {}
    }

    for (name, _) in sources {
        errors.push(FieldError::forbidden(
            format!("spec.{name}"),
            "may not specify more than 1 volume type",
        ));
    }
    let is_root = Path::new(spec.host_path().path()) == Path::new("/");
    if is_root && ReclaimPolicy::Recycle.is(spec.persistent_volume_reclaim_policy()) {
        let detail = "may not be 'recycle' for a hostPath mount of '/'";
        errors.push(FieldError::forbidden(
            "spec.persistentVolumeReclaimPolicy",
            detail,
        ));
    }
}

/// Validates the access modes of the volume or claim spec at `path`.
pub(super) fn access_modes(modes: Items<'_, &str>, path: &str, errors: &mut Vec<FieldError>) {
    let mut names = ACCESS_MODES.map(|(name, _)| name);
    names.sort_unstable();
    let path = format!("{path}.accessModes");

    for mode in modes.iter().filter(|mode| !names.contains(mode)) {
        errors.push(FieldError::not_supported(path.as_str(), mode, &names));
    }

    let exclusive = "ReadWriteOncePod";
    if modes.contains(exclusive)
        && modes
            .iter()
            .any(|mode| mode != exclusive && names.contains(&mode))
    {
        errors.push(FieldError::forbidden(
            path,
            "may not use ReadWriteOncePod with other access modes",
        ));
    }
}

/// Validates the volume mode of the volume or claim spec at `path`.
pub(super) fn volume_mode(mode: Option<&str>, path: &str, errors: &mut Vec<FieldError>) {
    let mode = mode.unwrap_or_default();
    if !matches!(mode, "Block" | "Filesystem") {
        errors.push(FieldError::not_supported(
            format!("{path}.volumeMode"),
            mode,
            &["Block", "Filesystem"],
        ));
    }
}

/// `RWO,RWX`.
pub(super) fn access_modes_cell(modes: Items<'_, &str>) -> Value {
    let set = ACCESS_MODES.iter().filter(|(name, _)| modes.contains(name));
    set.map(|(_, short)| *short)
        .collect::<Vec<_>>()
        .join(",")
        .into()
}

/// A quantity; `0` if it is absent.
pub(super) fn quantity_cell(value: &Value) -> Value {
    quantity::canonical(value)
        .unwrap_or_else(|_| "0".to_owned())
        .into()
}

/// The storage class of a volume or claim.
pub(crate) fn class_name<'a>(metadata: meta_v1::ObjectMeta<'a>, in_spec: &'a str) -> &'a str {
    metadata
        .annotations()
        .get(CLASS_ANNOTATION)
        .unwrap_or(in_spec)
}

#[cfg(test)]
mod tests;
