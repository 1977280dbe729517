//! PersistentVolume: storage in the cluster that claims are bound to.

use kontiki_rules::names;
use kontiki_rules::quantity::{self, Quantity};
use kontiki_schema::status::FieldError;
use serde_json::{Value, json};

use crate::catalog::core::persistent_volume_claim::{CLASS_ANNOTATION, or_unset};
use crate::catalog::core::pod;
use crate::catalog::field_rules::{required, unsupported};
use crate::catalog::json_fields::{
    entries, is_set, items, items_mut, object_mut, remove, same, set_default, set_default_zero,
    text,
};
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
        if let Some(status) = object_mut(object, "status") {
            set_default_zero(status, "phase", "Pending");
        }
        let Some(spec) = object_mut(object, "spec") else {
            return;
        };
        set_default_zero(spec, "persistentVolumeReclaimPolicy", "Retain");
        set_default(spec, "volumeMode", "Filesystem");
        quantity::canonicalise_list(spec.get_mut("capacity"));
        if let Some(source) = spec.get_mut("hostPath").filter(|source| source.is_object()) {
            set_default(source, "type", "");
        }
    }

    fn claims(&self, object: &Value) -> Vec<Claim> {
        let secrets = [
            "nodeStageSecretRef",
            "nodePublishSecretRef",
            "nodeExpandSecretRef",
        ]
        .map(|field| &object["spec"]["csi"][field]);
        let key = |secret: &Value| {
            Some(format!(
                "{}/{}",
                secret["namespace"].as_str()?,
                secret["name"].as_str()?
            ))
        };
        secrets
            .into_iter()
            .filter_map(key)
            .map(|key| Claim::Secret(key.into()))
            .collect()
    }

    fn prepare_for_create(&self, object: &mut Value, ctx: &Context) {
        object["status"] = json!({"phase": "Pending", "lastPhaseTransitionTime": ctx.now});
    }

    fn prepare_for_status_update(&self, new: &mut Value, old: &Value, ctx: &Context) {
        new["spec"] = old["spec"].clone();
        self.default(new);
        let (before, Some(now)) = (&old["status"], object_mut(new, "status")) else {
            return;
        };
        let (moved, field) = (now["phase"] != before["phase"], "lastPhaseTransitionTime");
        if moved && (now.get(field).is_none() || now.get(field) == before.get(field)) {
            now[field] = ctx.now.as_str().into();
        } else if !moved
            && now.get(field).is_none()
            && let Some(time) = before.get(field)
        {
            now[field] = time.clone();
        }
    }

    fn has_generation(&self) -> bool {
        false
    }

    fn validate(&self, object: &Value) -> Vec<FieldError> {
        let (mut errors, spec) = (Vec::new(), &object["spec"]);
        required_list(spec, "accessModes", &mut errors);
        access_modes(spec, "spec", &mut errors);
        capacity(spec, &mut errors);
        let policy = text(spec, "/persistentVolumeReclaimPolicy");
        let policies = ["Delete", "Recycle", "Retain"];
        if !policies.contains(&policy) {
            errors.push(FieldError::not_supported(
                "spec.persistentVolumeReclaimPolicy",
                policy,
                &policies,
            ));
        }
        if spec["nodeAffinity"].is_object() {
            let path = "spec.nodeAffinity.required";
            match &spec["nodeAffinity"]["required"] {
                required if required.is_object() => {
                    pod::validate::node_selector(required, path, &mut errors)
                }
                _ => errors.push(FieldError::required(
                    path,
                    "must specify required node constraints",
                )),
            }
        }
        source(spec, &mut errors);
        for field in ["storageClassName", "volumeAttributesClassName"] {
            let name = text(spec, &format!("/{field}"));
            if !name.is_empty()
                && let Some(message) = names::dns1123_subdomain(name)
            {
                errors.push(FieldError::invalid(
                    format!("spec.{field}"),
                    &name.into(),
                    &message,
                ));
            }
        }
        volume_mode(spec, "spec", &mut errors);
        errors
    }

    fn validate_update(&self, new: &Value, old: &Value) -> Vec<FieldError> {
        let mut errors = Vec::new();
        let source = |volume: &Value| {
            let mut source = volume["spec"].clone();
            for field in COMMON_FIELDS {
                remove(&mut source, field);
            }
            source
        };
        let (mut changed, kept) = (source(new), source(old));
        // Drivers that learn to expand volumes need a secret for volumes that exist.
        if kept["csi"].get("controllerExpandSecretRef").is_none()
            && let Some(csi) = changed.get_mut("csi")
        {
            remove(csi, "controllerExpandSecretRef");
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
        let (new, old) = (&new["spec"], &old["spec"]);
        if !same(&new["volumeMode"], &old["volumeMode"]) {
            errors.push(FieldError::invalid(
                "volumeMode",
                &new["volumeMode"],
                "field is immutable",
            ));
        }
        if is_set(old, "/nodeAffinity")
            && !same(
                &new["nodeAffinity"],
                &with_renamed_labels(&old["nodeAffinity"], &new["nodeAffinity"]),
            )
        {
            let detail = "field is immutable, except for updating from beta label to GA";
            errors.push(FieldError::invalid(
                "nodeAffinity",
                &new["nodeAffinity"],
                detail,
            ));
        }
        errors
    }

    fn warnings(&self, object: &Value) -> Vec<String> {
        let mut warnings = Vec::new();
        if object["spec"]["persistentVolumeReclaimPolicy"] == "Recycle" {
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
            if object["spec"].get(field).is_some() {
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
        let deleted = is_set(object, "/metadata/deletionTimestamp");
        let claim = &object["spec"]["claimRef"];
        let claim = if claim.is_object() {
            format!("{}/{}", text(claim, "/namespace"), text(claim, "/name"))
        } else {
            String::new()
        };
        vec![
            name_cell(object),
            quantity_cell(&object["spec"]["capacity"]["storage"]),
            access_modes_cell(&object["spec"]),
            text(object, "/spec/persistentVolumeReclaimPolicy").into(),
            if deleted {
                "Terminating"
            } else {
                text(object, "/status/phase")
            }
            .into(),
            claim.into(),
            class_name(object).into(),
            or_unset(object, "/spec/volumeAttributesClassName"),
            text(object, "/status/reason").into(),
            age_cell(object, now),
            or_unset(object, "/spec/volumeMode"),
        ]
    }
}

/// The `old` node affinity, with the successors of beta labels wherever `new` has them.
fn with_renamed_labels(old: &Value, new: &Value) -> Value {
    let mut renamed = old.clone();
    let Some(required) = renamed.get_mut("required") else {
        return renamed;
    };
    for (term, new) in
        items_mut(required, "nodeSelectorTerms").zip(items(new, "/required/nodeSelectorTerms"))
    {
        for (requirement, new) in
            items_mut(term, "matchExpressions").zip(items(new, "/matchExpressions"))
        {
            if RENAMED_LABELS.contains(&(text(requirement, "/key"), text(new, "/key"))) {
                requirement["key"] = new["key"].clone();
            }
        }
    }
    renamed
}

fn required_list(spec: &Value, field: &str, errors: &mut Vec<FieldError>) {
    if !is_set(spec, &format!("/{field}")) {
        errors.push(FieldError::required(format!("spec.{field}"), ""));
    }
}

fn capacity(spec: &Value, errors: &mut Vec<FieldError>) {
    required_list(spec, "capacity", errors);
    let capacity = &spec["capacity"];
    if capacity.get("storage").is_none() || capacity.as_object().is_some_and(|map| map.len() > 1) {
        errors.push(unsupported("spec.capacity", capacity, &["storage"]));
    }
    for (name, value) in entries(capacity, "") {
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

fn source(spec: &Value, errors: &mut Vec<FieldError>) {
    let mut sources = entries(spec, "")
        .filter(|(name, source)| !COMMON_FIELDS.contains(&name.as_str()) && source.is_object());
    let Some((name, source)) = sources.next() else {
        errors.push(FieldError::required("spec", "must specify a volume type"));
        return;
    };
    let path = format!("spec.{name}");
    match name.as_str() {
        "hostPath" | "nfs" => pod::validate::volume_source(name, source, &path, errors),
        "csi" => {
            let driver = text(source, "/driver");
            checks::required_name(
                names::dns1123_subdomain,
                driver,
                format!("{path}.driver"),
                errors,
            );
            required(source, "volumeHandle", &path, errors);
            for (field, reference) in
                entries(source, "").filter(|(field, _)| field.ends_with("SecretRef"))
            {
                let (path, name, namespace) = (
                    format!("{path}.{field}"),
                    text(reference, "/name"),
                    text(reference, "/namespace"),
                );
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
            required(source, "path", &path, errors);
            if !spec["nodeAffinity"].is_object() {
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
    if text(spec, "/hostPath/path") == "/" && spec["persistentVolumeReclaimPolicy"] == "Recycle" {
        let detail = "may not be 'recycle' for a hostPath mount of '/'";
        errors.push(FieldError::forbidden(
            "spec.persistentVolumeReclaimPolicy",
            detail,
        ));
    }
}

/// Validates the access modes of the volume or claim spec at `path`.
pub(super) fn access_modes(spec: &Value, path: &str, errors: &mut Vec<FieldError>) {
    let mut names = ACCESS_MODES.map(|(name, _)| name);
    names.sort_unstable();
    let (modes, path) = (items(spec, "/accessModes"), format!("{path}.accessModes"));
    let known = |mode: &&Value| mode.as_str().is_some_and(|mode| names.contains(&mode));
    for mode in modes.iter().filter(|mode| !known(mode)) {
        errors.push(FieldError::not_supported(
            path.as_str(),
            mode.as_str().unwrap_or_default(),
            &names,
        ));
    }
    let exclusive = |mode: &&Value| **mode == "ReadWriteOncePod";
    if modes.iter().any(|mode| exclusive(&mode))
        && modes.iter().filter(known).any(|mode| !exclusive(&mode))
    {
        errors.push(FieldError::forbidden(
            path,
            "may not use ReadWriteOncePod with other access modes",
        ));
    }
}

/// Validates the volume mode of the volume or claim spec at `path`.
pub(super) fn volume_mode(spec: &Value, path: &str, errors: &mut Vec<FieldError>) {
    let mode = text(spec, "/volumeMode");
    if !matches!(mode, "Block" | "Filesystem") {
        errors.push(FieldError::not_supported(
            format!("{path}.volumeMode"),
            mode,
            &["Block", "Filesystem"],
        ));
    }
}

/// `RWO,RWX`.
pub(super) fn access_modes_cell(owner: &Value) -> Value {
    let modes = items(owner, "/accessModes");
    let set = ACCESS_MODES
        .iter()
        .filter(|(name, _)| modes.iter().any(|mode| mode == name));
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
pub(super) fn class_name(object: &Value) -> &str {
    let noted = object["metadata"]["annotations"]
        .get(CLASS_ANNOTATION)
        .and_then(Value::as_str);
    noted.unwrap_or_else(|| text(object, "/spec/storageClassName"))
}

#[cfg(test)]
mod tests;
