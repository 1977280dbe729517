//! The names under which a volume is attached to a node.
//!
//! iSCSI, Fibre Channel and FlexVolume have no attacher, because the node connects by itself. Their
//! PersistentVolumes get a VolumeAttachment all the same, as the node's permission to do so.

use k8s_openapi::api::core::v1::{FCVolumeSource, PersistentVolume};

use crate::csi;

/// `spec.attacher` of those VolumeAttachments.
pub const IN_TREE_ATTACHER: &str = "in-tree.kontiki";

/// A volume that has to be attached.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Attachable {
    /// A CSI driver, or [`IN_TREE_ATTACHER`].
    pub attacher: String,
    pub handle: String,
}

impl Attachable {
    /// `None` for a type that is never attached.
    pub fn of(volume: &PersistentVolume) -> Option<Self> {
        let spec = volume.spec.as_ref()?;
        if let Some(source) = &spec.csi {
            return Some(Self {
                attacher: source.driver.clone(),
                handle: source.volume_handle.clone(),
            });
        }

        let handle = match (&spec.iscsi, &spec.fc, &spec.flex_volume) {
            (Some(source), ..) => iscsi_handle(&source.target_portal, &source.iqn, source.lun),
            (_, Some(source), _) => fc_handle(source),
            (.., Some(source)) => flex_handle(&source.driver, volume.metadata.name.as_ref()?),
            (None, None, None) => return None,
        };
        Some(Self {
            attacher: IN_TREE_ATTACHER.to_owned(),
            handle,
        })
    }
}

/// The volume's entry in a Node's `volumesInUse` and `volumesAttached`. The handles of in-tree
/// volumes are already the names that a kubelet uses there.
pub fn unique_name(attacher: &str, handle: &str) -> String {
    match attacher {
        IN_TREE_ATTACHER => handle.to_owned(),
        driver => csi::unique_name(driver, handle),
    }
}

pub fn iscsi_handle(portal: &str, iqn: &str, lun: i32) -> String {
    format!("kubernetes.io/iscsi/{portal}:{iqn}:{lun}")
}

pub fn fc_handle(source: &FCVolumeSource) -> String {
    let wwns = source.target_wwns.as_deref().unwrap_or_default().join(" ");
    let wwids = source.wwids.as_deref().unwrap_or_default().join(" ");
    match source.lun {
        Some(lun) if !wwns.is_empty() => format!("kubernetes.io/fc/[{wwns}]:{lun}"),
        _ => format!("kubernetes.io/fc/[{wwids}]"),
    }
}

pub fn flex_handle(driver: &str, volume: &str) -> String {
    format!("{driver}/{volume}")
}
