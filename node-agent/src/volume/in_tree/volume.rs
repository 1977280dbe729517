//! What a pod or a PersistentVolume asks of an in-tree plugin.

use std::collections::BTreeMap;
use std::path::PathBuf;

use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::{
    FCVolumeSource, FlexPersistentVolumeSource, ISCSIPersistentVolumeSource, LocalObjectReference,
    PersistentVolumeSpec, Secret, SecretReference, Volume,
};
use kontiki_rules::attachment::{fc_handle, flex_handle, iscsi_handle};
use kontiki_rules::csi::hash;
use serde_json::json;

use super::InTreeError;

#[derive(Debug, Clone, PartialEq)]
pub(crate) struct InTreeVolume {
    /// The name of the PersistentVolume, or of an inline volume in its pod.
    pub name: String,
    /// The name under which it is attached.
    pub handle: String,
    /// Without a namespace, it is in the pod's.
    pub secret: Option<SecretReference>,
    pub is_read_only: bool,
    pub is_inline: bool,
    pub(super) mount_options: Vec<String>,
    pub(super) fs_type: Option<String>,
    pub(super) driver_options: BTreeMap<String, String>,
    pub(super) kind: Kind,
}

#[derive(Debug, Clone, PartialEq)]
pub(super) enum Kind {
    Iscsi(Box<ISCSIPersistentVolumeSource>),
    Fc(FCVolumeSource),
    /// The name of the driver.
    Flex(String),
    /// The block device of a `local` volume with a file system.
    Local(PathBuf),
}

impl InTreeVolume {
    /// `None` for other types.
    pub(crate) fn persistent(name: &str, spec: &PersistentVolumeSpec) -> Option<Self> {
        let new = |kind, handle, fs_type: &Option<String>, read_only| Self {
            name: name.to_owned(),
            handle,
            secret: None,
            is_read_only: read_only == Some(true),
            is_inline: false,
            mount_options: Vec::new(),
            fs_type: fs_type.clone().filter(|name| !name.is_empty()),
            driver_options: BTreeMap::new(),
            kind,
        };

        if let Some(source) = &spec.iscsi {
            let kind = Kind::Iscsi(Box::new(source.clone()));
            let handle = iscsi_handle(&source.target_portal, &source.iqn, source.lun);
            let has_chap = source.chap_auth_session == Some(true);
            return Some(Self {
                secret: source.secret_ref.clone().filter(|_| has_chap),
                ..new(kind, handle, &source.fs_type, source.read_only)
            });
        }

        if let Some(source) = &spec.fc {
            let kind = Kind::Fc(source.clone());
            return Some(new(
                kind,
                fc_handle(source),
                &source.fs_type,
                source.read_only,
            ));
        }

        let source = spec.flex_volume.as_ref()?;
        let kind = Kind::Flex(source.driver.clone());
        let handle = flex_handle(&source.driver, name);
        Some(Self {
            secret: source.secret_ref.clone(),
            driver_options: source.options.clone().unwrap_or_default(),
            ..new(kind, handle, &source.fs_type, source.read_only)
        })
    }

    /// Describes a `local` volume whose path has turned out to be a disk.
    pub(crate) fn local(name: &str, device: PathBuf, fs_type: Option<String>) -> Self {
        Self {
            name: name.to_owned(),
            handle: format!("kubernetes.io/local-volume/{name}"),
            secret: None,
            is_read_only: false,
            is_inline: false,
            mount_options: Vec::new(),
            fs_type: fs_type.filter(|name| !name.is_empty()),
            driver_options: BTreeMap::new(),
            kind: Kind::Local(device),
        }
    }

    /// Whether a controller has to attach it to this node first.
    pub(crate) fn needs_attachment(&self) -> bool {
        !self.is_inline && !matches!(self.kind, Kind::Local(_))
    }

    /// `None` for other types.
    pub(crate) fn inline(namespace: &str, volume: &Volume) -> Option<Self> {
        let mut inline = Self::persistent(&volume.name, &as_persistent(volume))?;
        inline.is_inline = true;

        // Unrelated pods give their volumes the same name.
        if let Some(source) = &volume.flex_volume {
            let identity = json!([namespace, volume.name, source.options]).to_string();
            inline.handle = flex_handle(&source.driver, &hash(&[&identity]));
        }
        Some(inline)
    }

    /// The values of the Secret. Its type says which FlexVolume driver may see them.
    pub(crate) fn secrets(
        &self,
        secret: Secret,
    ) -> Result<BTreeMap<String, ByteString>, InTreeError> {
        match &self.kind {
            Kind::Flex(driver) if secret.type_.as_ref() != Some(driver) => {
                Err(InTreeError::SecretType(driver.clone()))
            }
            _ => Ok(secret.data.unwrap_or_default()),
        }
    }

    pub(crate) fn set_mount_options(&mut self, options: &[String]) {
        let each = options
            .iter()
            .flat_map(|list| list.split(','))
            .map(str::trim);
        // `is_read_only` alone decides, so that no option overrides it.
        for option in each {
            match option {
                "ro" => self.is_read_only = true,
                "rw" | "" => {}
                other => self.mount_options.push(other.to_owned()),
            }
        }
    }
}

fn as_persistent(volume: &Volume) -> PersistentVolumeSpec {
    let secret = |local: LocalObjectReference| SecretReference {
        name: Some(local.name),
        namespace: None,
    };

    let iscsi = volume
        .iscsi
        .clone()
        .map(|source| ISCSIPersistentVolumeSource {
            chap_auth_discovery: source.chap_auth_discovery,
            chap_auth_session: source.chap_auth_session,
            fs_type: source.fs_type,
            initiator_name: source.initiator_name,
            iqn: source.iqn,
            iscsi_interface: source.iscsi_interface,
            lun: source.lun,
            portals: source.portals,
            read_only: source.read_only,
            secret_ref: source.secret_ref.map(secret),
            target_portal: source.target_portal,
        });
    let flex_volume = volume
        .flex_volume
        .clone()
        .map(|source| FlexPersistentVolumeSource {
            driver: source.driver,
            fs_type: source.fs_type,
            options: source.options,
            read_only: source.read_only,
            secret_ref: source.secret_ref.map(secret),
        });

    PersistentVolumeSpec {
        iscsi,
        flex_volume,
        fc: volume.fc.clone(),
        ..PersistentVolumeSpec::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn inline_flex_volumes_share_a_mount_only_with_the_same_namespace_and_options() {
        let handle = |namespace, disk| {
            let source = json!({"driver": "a/b", "options": {"disk": disk}});
            let volume = serde_json::from_value(json!({"name": "data", "flexVolume": source}));
            InTreeVolume::inline(namespace, &volume.unwrap())
                .unwrap()
                .handle
        };

        assert_eq!(handle("one", "x"), handle("one", "x"));
        assert_ne!(handle("one", "x"), handle("two", "x"));
        assert_ne!(handle("one", "x"), handle("one", "y"));
    }
}
