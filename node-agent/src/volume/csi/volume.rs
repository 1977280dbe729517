//! What a pod asks of a CSI driver.

use k8s_openapi::api::core::v1::{
    CSIPersistentVolumeSource, CSIVolumeSource, Pod, SecretReference,
};
use k8s_openapi::api::storage::v1::CSIDriverSpec;
use kontiki_rules::csi::hash;
use kube::ResourceExt as _;

use super::CsiError;
use super::drivers::Driver;
use super::messages::{AccessMode, Choice, Feature, MountVolume, Texts, VolumeCapability};
use crate::spec::spec_of;

#[derive(Debug, Clone, Default, PartialEq)]
pub struct CsiVolume {
    /// The name of the PersistentVolume, or of an inline volume in its pod.
    pub name: String,
    pub source: CSIPersistentVolumeSource,
    pub access_modes: Vec<String>,
    pub mount_options: Vec<String>,
    /// Lives as long as its pod, and is neither attached nor staged.
    pub is_inline: bool,
}

/// CSI's access type.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Access {
    Block,
    /// `group` is the pod's `fsGroup`.
    Mount {
        group: Option<u32>,
    },
}

impl CsiVolume {
    pub fn inline(pod: &Pod, name: &str, source: CSIVolumeSource) -> Self {
        let secret = source.node_publish_secret_ref;
        let source = CSIPersistentVolumeSource {
            driver: source.driver,
            volume_handle: format!("csi-{}", hash(&[&pod.uid().unwrap_or_default(), name])),
            fs_type: source.fs_type,
            read_only: source.read_only,
            volume_attributes: source.volume_attributes,
            node_publish_secret_ref: secret.map(|secret| SecretReference {
                name: Some(secret.name),
                namespace: pod.namespace(),
            }),
            ..CSIPersistentVolumeSource::default()
        };
        Self {
            name: name.to_owned(),
            source,
            is_inline: true,
            ..Self::default()
        }
    }

    /// Any user can write the attributes of an inline volume, so a driver must opt in to them.
    pub(super) fn check_mode(&self, driver: &CSIDriverSpec) -> Result<(), CsiError> {
        let mode = if self.is_inline {
            "Ephemeral"
        } else {
            "Persistent"
        };
        if driver
            .volume_lifecycle_modes
            .as_ref()
            .map_or(!self.is_inline, |modes| {
                modes.iter().any(|each| each == mode)
            })
        {
            return Ok(());
        }
        Err(CsiError::UnsupportedMode(mode, self.source.driver.clone()))
    }

    pub(super) fn capability(&self, driver: &Driver, access: Access) -> VolumeCapability {
        let counts_writers = driver.has(Feature::SingleNodeMultiWriter);
        let mode = match self.access_modes.first().map(String::as_str) {
            Some("ReadWriteMany") => AccessMode::MultiNodeMultiWriter,
            Some("ReadOnlyMany") => AccessMode::MultiNodeReaderOnly,
            // The two modes below are only for drivers that announce them.
            _ if !counts_writers => AccessMode::SingleNodeWriter,
            Some("ReadWriteOncePod") => AccessMode::SingleNodeSingleWriter,
            _ => AccessMode::SingleNodeMultiWriter,
        };

        let mount = match access {
            Access::Block => None,
            Access::Mount { group } => Some(MountVolume {
                fs_type: self.source.fs_type.clone().unwrap_or_default(),
                mount_flags: self.mount_options.clone(),
                volume_mount_group: match group {
                    Some(group) if driver.has(Feature::MountGroup) => group.to_string(),
                    _ => String::new(),
                },
            }),
        };
        VolumeCapability {
            block: mount.is_none().then_some(()),
            mount,
            access_mode: Some(Choice { value: mode as i32 }),
        }
    }

    /// The volume's attributes, and who uses it if the driver wants to know.
    pub(super) fn context(&self, pod: &Pod, driver: &CSIDriverSpec) -> Texts {
        let mut context = self.source.volume_attributes.clone().unwrap_or_default();
        if driver.pod_info_on_mount == Some(true) {
            let about = [
                ("pod.name", pod.name_any()),
                ("pod.namespace", pod.namespace().unwrap_or_default()),
                ("pod.uid", pod.uid().unwrap_or_default()),
                (
                    "serviceAccount.name",
                    spec_of(pod)
                        .service_account_name
                        .clone()
                        .unwrap_or_default(),
                ),
                ("ephemeral", self.is_inline.to_string()),
            ];
            context.extend(about.map(|(key, value)| (format!("csi.storage.k8s.io/{key}"), value)));
        }
        context
    }

    /// Whether the files are to be given to the pod's `fsGroup`.
    pub(super) fn follows_fs_group(&self, driver: &CSIDriverSpec) -> bool {
        let is_exclusive = self.is_inline
            || self
                .access_modes
                .iter()
                .any(|mode| mode.starts_with("ReadWriteOnce"));
        match driver.fs_group_policy.as_deref() {
            _ if self.source.read_only == Some(true) => false,
            Some("None") => false,
            Some("File") => true,
            _ => {
                is_exclusive
                    && self
                        .source
                        .fs_type
                        .as_ref()
                        .is_some_and(|kind| !kind.is_empty())
            }
        }
    }
}
