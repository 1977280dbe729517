//! Where the volume of a PersistentVolumeClaim lies on the node.

use std::path::PathBuf;

use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim, Pod, Volume};
use kontiki_rules::annotations::VOLUME_USED;
use kontiki_rules::keywords::{Keyword, VolumeMode};

use super::csi::CsiVolume;
use super::in_tree::InTreeVolume;
use super::nfs::Share;
use crate::client::pod_api::ApiFailure;
use crate::spec::{containers_of, spec_of};

const BIND_COMPLETED: &str = "pv.kubernetes.io/bind-completed";
/// The predecessor of `spec.mountOptions`, which it overrides.
const MOUNT_OPTIONS: &str = "volume.beta.kubernetes.io/mount-options";

#[derive(Debug, thiserror::Error, PartialEq, Eq)]
pub(crate) enum ClaimError {
    #[error("failed to fetch PVC from API server: {0}")]
    FetchClaim(ApiFailure),
    #[error("persistentvolumeclaim \"{0}\" not found")]
    NoClaim(String),
    #[error("failed to fetch PV \"{0}\" from API server: {1}")]
    FetchVolume(String, ApiFailure),
    #[error("persistentvolume \"{0}\" not found")]
    NoVolume(String),
    #[error("PVC is being deleted")]
    Deleted,
    #[error("its volume is being moved to another node")]
    Moving,
    #[error("PVC is not bound")]
    Unbound,
    #[error("PVC {claim} was not created for pod {pod} (pod is not owner)")]
    Foreign { claim: String, pod: String },
    #[error("PersistentVolume {0:?} is bound to another claim")]
    Misbound(String),
    #[error("volume {0} has volumeMode Block, but is specified in volumeMounts")]
    NoFilesystem(String),
    #[error("volume {0} has volumeMode Filesystem, but is specified in volumeDevices")]
    NoDevice(String),
    #[error("PersistentVolume {volume:?} has {what}, which this node does not support")]
    Unsupported { volume: String, what: &'static str },
}

/// The source of a persistent volume.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Source {
    /// A block device, or a directory. Unlike a `hostPath`, that follows the pod's `fsGroup`.
    Local {
        path: PathBuf,
        /// Whether the volume was provisioned for the claim, and no pod has run with it. Only then
        /// may the directory be missing.
        is_new: bool,
    },
    HostPath {
        path: PathBuf,
        type_: String,
    },
    Csi(Box<CsiVolume>),
    Nfs(Share),
    InTree(Box<InTreeVolume>),
}

/// The name of the claim that backs a volume, and whether the volume is read-only.
pub(crate) fn claim_of(pod: &Pod, volume: &Volume) -> Option<(String, bool)> {
    let pod = pod.metadata.name.as_deref().unwrap_or_default();
    match (&volume.persistent_volume_claim, &volume.ephemeral) {
        (Some(source), _) => Some((source.claim_name.clone(), source.read_only == Some(true))),
        (None, Some(_)) => Some((format!("{pod}-{}", volume.name), false)),
        (None, None) => None,
    }
}

/// The name of the claim's PersistentVolume.
///
/// # Errors
/// If the pod cannot use the claim.
pub(crate) fn volume_of<'a>(
    pod: &Pod,
    volume: &Volume,
    claim: &'a PersistentVolumeClaim,
) -> Result<&'a str, ClaimError> {
    let meta = &claim.metadata;
    // Only this finalizer keeps a deleted claim as long as its pods run.
    let is_protected = meta
        .finalizers
        .iter()
        .flatten()
        .any(|name| name == "kubernetes.io/pvc-protection");
    if meta.deletion_timestamp.is_some() && !is_protected {
        return Err(ClaimError::Deleted);
    }

    let is_owned = || {
        let mut owners = meta.owner_references.iter().flatten();
        owners.any(|owner| {
            owner.controller == Some(true) && Some(&owner.uid) == pod.metadata.uid.as_ref()
        })
    };
    // The name of an ephemeral volume's claim is predictable, so an unrelated claim may have it.
    if volume.ephemeral.is_some() && !is_owned() {
        let name = |namespace: &Option<String>, name: &Option<String>| {
            format!(
                "{}/{}",
                namespace.as_deref().unwrap_or_default(),
                name.as_deref().unwrap_or_default()
            )
        };
        let pod = name(&pod.metadata.namespace, &pod.metadata.name);
        return Err(ClaimError::Foreign {
            claim: name(&meta.namespace, &meta.name),
            pod,
        });
    }

    let is_bound = meta
        .annotations
        .as_ref()
        .is_some_and(|annotations| annotations.contains_key(BIND_COMPLETED));
    if !is_bound {
        return Err(ClaimError::Unbound);
    }
    let name = claim
        .spec
        .as_ref()
        .and_then(|spec| spec.volume_name.as_deref());
    name.filter(|name| !name.is_empty())
        .ok_or(ClaimError::Unbound)
}

pub(crate) fn is_block(volume: &PersistentVolume) -> bool {
    let mode = volume
        .spec
        .as_ref()
        .and_then(|spec| spec.volume_mode.as_deref());
    VolumeMode::Block.is(mode)
}

/// Checks that containers mount the pod's volume `name` if it has a file system, and take it as a
/// device otherwise.
pub(crate) fn check_use(pod: &Pod, name: &str, is_block: bool) -> Result<(), ClaimError> {
    for (_, container) in containers_of(spec_of(pod)) {
        let mut mounts = container.volume_mounts.iter().flatten();
        if is_block && mounts.any(|mount| mount.name == name) {
            return Err(ClaimError::NoFilesystem(name.to_owned()));
        }

        let mut devices = container.volume_devices.iter().flatten();
        if !is_block && devices.any(|device| device.name == name) {
            return Err(ClaimError::NoDevice(name.to_owned()));
        }
    }
    Ok(())
}

/// The source of the claim's volume.
///
/// # Errors
/// If this node cannot mount it.
pub(crate) fn source(
    claim: &PersistentVolumeClaim,
    volume: &PersistentVolume,
) -> Result<Source, ClaimError> {
    let name = volume.metadata.name.clone().unwrap_or_default();
    let spec = volume.spec.clone().unwrap_or_default();
    // Anyone can name a volume in a claim. The volume's own reference decides.
    if spec
        .claim_ref
        .as_ref()
        .and_then(|reference| reference.uid.clone())
        != claim.metadata.uid
    {
        return Err(ClaimError::Misbound(name));
    }

    let unsupported = |what| {
        Err(ClaimError::Unsupported {
            volume: name.clone(),
            what,
        })
    };
    let has_device =
        spec.csi.is_some() || spec.local.is_some() || spec.iscsi.is_some() || spec.fc.is_some();
    if is_block(volume) && !has_device {
        return unsupported("volumeMode Block with a source other than csi, iscsi, fc and local");
    }

    if let Some(source) = spec.csi {
        let access_modes = spec.access_modes.unwrap_or_default();
        let mount_options = spec.mount_options.unwrap_or_default();
        return Ok(Source::Csi(Box::new(CsiVolume {
            name,
            source,
            access_modes,
            mount_options,
            is_inline: false,
        })));
    }

    // As in Kubernetes, the older annotation overrides `spec.mountOptions`.
    let annotated = volume
        .metadata
        .annotations
        .as_ref()
        .and_then(|all| all.get(MOUNT_OPTIONS));
    let options = annotated
        .map(std::slice::from_ref)
        .or(spec.mount_options.as_deref())
        .unwrap_or_default();

    if let Some(mut in_tree) = InTreeVolume::persistent(&name, &spec) {
        if spec.flex_volume.is_some() && !options.is_empty() {
            return unsupported("mount options");
        }
        in_tree.set_mount_options(options);
        return Ok(Source::InTree(Box::new(in_tree)));
    }
    if let Some(source) = spec.nfs {
        return Ok(Source::Nfs(Share::new(source, options)));
    }

    if !is_block(volume) && spec.mount_options.iter().flatten().next().is_some() {
        return unsupported("mount options");
    }
    match (spec.local, spec.host_path) {
        (Some(local), _) => {
            let is_provisioned = name.strip_prefix("pvc-") == claim.metadata.uid.as_deref();
            let is_used = volume
                .metadata
                .annotations
                .as_ref()
                .is_some_and(|all| all.contains_key(VOLUME_USED));
            Ok(Source::Local {
                path: local.path.into(),
                is_new: is_provisioned && !is_used,
            })
        }
        (None, Some(host)) => Ok(Source::HostPath {
            path: host.path.into(),
            type_: host.type_.unwrap_or_default(),
        }),
        (None, None) => unsupported("a type that Kubernetes has retired"),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn pod() -> Pod {
        serde_json::from_value(json!({"metadata": {"name": "p", "namespace": "a", "uid": "pod-1"}}))
            .unwrap()
    }

    fn checked(volume: Value, metadata: Value) -> String {
        let mut claim =
            json!({"metadata": {"name": "c", "namespace": "a"}, "spec": {"volumeName": "disk"}});
        claim["metadata"]
            .as_object_mut()
            .unwrap()
            .extend(metadata.as_object().unwrap().clone());
        let claim = serde_json::from_value(claim).unwrap();
        let volume = serde_json::from_value(volume).unwrap();
        volume_of(&pod(), &volume, &claim).map_or_else(|error| error.to_string(), str::to_owned)
    }

    #[test]
    fn a_claim_has_to_be_bound_and_meant_for_the_pod() {
        let named = json!({"name": "v", "persistentVolumeClaim": {"claimName": "c"}});
        let bound = json!({BIND_COMPLETED: "yes"});
        let deleted = "2026-01-01T00:00:00Z";
        assert_eq!(
            checked(named.clone(), json!({"annotations": bound})),
            "disk"
        );
        assert_eq!(checked(named.clone(), json!({})), "PVC is not bound");
        assert_eq!(
            checked(
                named.clone(),
                json!({"annotations": bound, "deletionTimestamp": deleted, "finalizers": ["f"]})
            ),
            "PVC is being deleted"
        );
        let kept = json!({"annotations": bound, "deletionTimestamp": deleted, "finalizers": ["kubernetes.io/pvc-protection"]});
        assert_eq!(checked(named, kept), "disk");

        let ephemeral = json!({"name": "v", "ephemeral": {}});
        let owner = |uid: &str| json!([{"apiVersion": "v1", "kind": "Pod", "name": "p", "uid": uid, "controller": true}]);
        let owned = |uid| json!({"annotations": bound, "ownerReferences": owner(uid)});
        assert_eq!(checked(ephemeral.clone(), owned("pod-1")), "disk");
        assert_eq!(
            checked(ephemeral, owned("pod-0")),
            "PVC a/c was not created for pod a/p (pod is not owner)"
        );
    }

    #[test]
    fn a_device_is_not_mounted_and_a_file_system_is_no_device() {
        let container = json!({
            "name": "c",
            "volumeMounts": [{"name": "files", "mountPath": "/files"}],
            "volumeDevices": [{"name": "raw", "devicePath": "/dev/raw"}],
        });
        let pod = serde_json::from_value(
            json!({"spec": {"initContainers": [container], "containers": []}}),
        )
        .unwrap();

        assert_eq!(
            check_use(&pod, "files", false).and(check_use(&pod, "raw", true)),
            Ok(())
        );
        assert_eq!(
            check_use(&pod, "files", true),
            Err(ClaimError::NoFilesystem("files".into()))
        );
        assert_eq!(
            check_use(&pod, "raw", false),
            Err(ClaimError::NoDevice("raw".into()))
        );
    }

    #[test]
    fn local_and_host_path_volumes_are_supported() {
        let claim = serde_json::from_value(json!({"metadata": {"uid": "c1"}})).unwrap();
        let found = |spec: Value| {
            let mut volume =
                json!({"metadata": {"name": "disk"}, "spec": {"claimRef": {"uid": "c1"}}});
            volume["spec"]
                .as_object_mut()
                .unwrap()
                .extend(spec.as_object().unwrap().clone());
            source(&claim, &serde_json::from_value(volume).unwrap())
        };
        assert_eq!(
            found(json!({"local": {"path": "/x"}})),
            Ok(Source::Local {
                path: "/x".into(),
                is_new: false
            })
        );

        let host = json!({"hostPath": {"path": "/x", "type": "Directory"}});
        assert_eq!(
            found(host),
            Ok(Source::HostPath {
                path: "/x".into(),
                type_: "Directory".into()
            })
        );

        let table = [
            (json!({"flocker": {}}), "a type that Kubernetes has retired"),
            (
                json!({"hostPath": {"path": "/x"}, "volumeMode": "Block"}),
                "volumeMode Block with a source other than csi, iscsi, fc and local",
            ),
            (
                json!({"local": {"path": "/x"}, "mountOptions": ["ro"]}),
                "mount options",
            ),
        ];
        for (spec, what) in table {
            assert_eq!(
                found(spec),
                Err(ClaimError::Unsupported {
                    volume: "disk".into(),
                    what
                })
            );
        }
        let taken = json!({"local": {"path": "/x"}, "claimRef": {"uid": "c2"}});
        assert_eq!(found(taken), Err(ClaimError::Misbound("disk".into())));
    }
}
