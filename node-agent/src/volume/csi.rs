//! Mounts volumes through the node service of CSI drivers, or through an in-tree plugin.
//!
//! A volume is recorded on disk, reported as in use, attached by the control plane, staged for the
//! node, and published for the pod. Unmounting goes the other way. Every step is idempotent, so a
//! failure or a restart repeats them all.
//!
//! Mount points are in the kubelet directory, apart from the pod's other files. Nothing there is
//! deleted recursively.

#![allow(clippy::disallowed_methods)]

mod drivers;
mod error;
mod expansion;
mod in_tree;
mod messages;
mod records;
mod volume;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use k8s_openapi::api::core::v1::{Node, Pod, SecretReference};
use k8s_openapi::api::storage::v1::{CSIDriver, CSIDriverSpec, VolumeAttachment};
use kontiki_rules::attachment::unique_name;
use kontiki_rules::csi::{attachment_name, hash};
use kube::api::{Patch, PatchParams};
use kube::{Api, Client, ResourceExt as _};
use parking_lot::Mutex;
use serde_json::json;

use self::drivers::{Driver, Registrar};
pub(crate) use self::error::CsiError;
pub(crate) use self::expansion::ExpansionOutcome;
pub(crate) use self::in_tree::release_in_tree;
use self::messages::{Feature, PublishRequest, StageRequest, Texts, UnmountRequest};
use self::records::{Record, Records};
pub(crate) use self::volume::Access;
pub use self::volume::CsiVolume;
use crate::client::outage::warn_unless_outage;
use crate::client::pod_api::PodApi;
use crate::io::files::Files;
use crate::io::{blocking_at, with_path};
use crate::keyed_lock::KeyedLock;
use crate::limits::{CSI_ATTACH_TIMEOUT, CSI_POLL_INTERVAL, TOKEN_LIFETIME_S};

const PLUGIN_DIR: &str = "plugins/kubernetes.io/csi";

pub struct Csi {
    client: Client,
    api: Arc<dyn PodApi>,
    node_name: String,
    kubelet_dir: PathBuf,
    drivers: Mutex<BTreeMap<Registrar, Arc<Driver>>>,
    records: Arc<Records>,
    /// CSI allows one call at a time for each volume.
    volumes: KeyedLock<String>,
    /// Keeps an older list of volumes in use from overwriting a newer one.
    reporting: tokio::sync::Mutex<()>,
    /// Wakes the task that announces the drivers and the volumes in use.
    announcement_due: tokio::sync::Notify,
}

pub struct Mounted {
    pub path: PathBuf,
    /// The group that the caller has to give the files to.
    pub group: Option<u32>,
}

impl Csi {
    /// # Errors
    /// If the records of a previous agent are unreadable.
    pub fn open(
        client: Client,
        api: Arc<dyn PodApi>,
        node_name: &str,
        files: &Files,
    ) -> io::Result<Self> {
        Ok(Self {
            client,
            api,
            node_name: node_name.to_owned(),
            kubelet_dir: files.kubelet_dir().to_owned(),
            drivers: Mutex::default(),
            records: Arc::new(Records::open(files.csi_records())?),
            volumes: KeyedLock::default(),
            reporting: tokio::sync::Mutex::default(),
            announcement_due: tokio::sync::Notify::new(),
        })
    }

    /// `group` is the pod's `fsGroup`.
    pub async fn mount(
        &self,
        pod: &Pod,
        volume: &CsiVolume,
        group: Option<u32>,
    ) -> Result<Mounted, String> {
        let published = self.publish(pod, volume, Access::Mount { group }).await;
        published.map_err(|error| error.to_string())
    }

    /// The path of a block volume is that of its device.
    pub(crate) async fn publish(
        &self,
        pod: &Pod,
        volume: &CsiVolume,
        access: Access,
    ) -> Result<Mounted, CsiError> {
        let source = &volume.source;
        let driver = self.driver(&source.driver)?;
        let found = Api::<CSIDriver>::all(self.client.clone())
            .get_opt(&source.driver)
            .await?;
        // A driver need not have a CSIDriver object.
        let spec = found.unwrap_or_default().spec;
        volume.check_mode(&spec)?;

        let record = self.record(pod, volume, access, &driver, &spec);
        let mut publish = PublishRequest {
            volume_id: record.handle.clone(),
            target_path: record.target.display().to_string(),
            volume_capability: Some(volume.capability(&driver, access)),
            readonly: source.read_only == Some(true),
            secrets: self.secret(source.node_publish_secret_ref.as_ref()).await?,
            volume_context: volume.context(pod, &spec),
            ..PublishRequest::default()
        };
        self.add_tokens(pod, &spec, &mut publish).await?;

        let _volume = self.volumes.lock(record.lock_key()).await;
        // Recorded first, so that a crash in any later step still leads to an unmount.
        self.save(&record, true).await?;
        if record.needs_attachment {
            self.report_in_use().await?;
            publish.publish_context = self.await_attachment(&record).await?;
        }

        if let Some(staging) = &record.staging {
            blocking_at(staging, create_private).await??;
            publish.staging_target_path = staging.display().to_string();
            let PublishRequest {
                volume_id,
                publish_context,
                staging_target_path,
                volume_capability,
                ..
            } = publish.clone();
            let secrets = self.secret(source.node_stage_secret_ref.as_ref()).await?;
            let volume_context = source.volume_attributes.clone().unwrap_or_default();
            let stage = StageRequest {
                volume_id,
                publish_context,
                staging_target_path,
                volume_capability,
                secrets,
                volume_context,
            };
            driver.call("NodeStageVolume", stage).await?;
        }

        // The driver creates the mount point itself.
        blocking_at(&record.target.with_file_name(""), create_private).await??;
        driver.call("NodePublishVolume", publish).await?;

        let group = match access {
            Access::Mount { group }
                if !driver.has(Feature::MountGroup) && volume.follows_fs_group(&spec) =>
            {
                group
            }
            Access::Mount { .. } | Access::Block => None,
        };
        Ok(Mounted {
            path: record.target,
            group,
        })
    }

    /// Unmounts all volumes of a pod whose containers are gone.
    pub async fn unmount(&self, pod_uid: &str) -> Result<(), String> {
        let unpublished = self.unpublish(pod_uid).await;
        unpublished.map_err(|error| error.to_string())
    }

    async fn unpublish(&self, pod_uid: &str) -> Result<(), CsiError> {
        for record in self.records.find(|record| record.pod_uid == pod_uid) {
            let _volume = self.volumes.lock(record.lock_key()).await;
            if let Some(plugin) = &record.plugin {
                Box::pin(in_tree::release(plugin, &record, &self.records)).await?;
            } else {
                self.unmount_at(&record, "NodeUnpublishVolume", &record.target)
                    .await?;
                if let Some(staging) = self.records.sole_staging(&record) {
                    self.unmount_at(&record, "NodeUnstageVolume", staging)
                        .await?;
                }
            }

            self.save(&record, false).await?;
            // After a failure, the next announcement of the drivers reports it.
            if record.needs_attachment
                && let Err(error) = self.report_in_use().await
            {
                warn_unless_outage!(
                    error = error.to_string(),
                    "cannot report that a volume is unmounted"
                );
                self.announcement_due.notify_one();
            }
        }
        Ok(())
    }

    /// The uids of pods that may have volumes mounted.
    pub fn pods(&self) -> BTreeSet<String> {
        self.records
            .find(|_| true)
            .into_iter()
            .map(|record| record.pod_uid)
            .collect()
    }

    /// The pod's mount points whose drivers want to publish again periodically, such as to rotate
    /// secrets.
    pub fn republished(&self, pod: &Pod) -> Vec<PathBuf> {
        let found = self.records.find(|record| {
            record.needs_republish && pod.metadata.uid.as_ref() == Some(&record.pod_uid)
        });
        found.into_iter().map(|record| record.target).collect()
    }

    /// Uses a kubelet's paths, which some drivers parse.
    fn record(
        &self,
        pod: &Pod,
        volume: &CsiVolume,
        access: Access,
        driver: &Driver,
        spec: &CSIDriverSpec,
    ) -> Record {
        let pod_uid = pod.uid().unwrap_or_default();
        let source = &volume.source;
        let name = &volume.name;
        let (staging, target) = match access {
            Access::Block => (
                format!("{PLUGIN_DIR}/volumeDevices/staging/{name}"),
                format!("{PLUGIN_DIR}/volumeDevices/publish/{name}/{pod_uid}"),
            ),
            Access::Mount { .. } => (
                format!(
                    "{PLUGIN_DIR}/{}/{}/globalmount",
                    source.driver,
                    hash(&[&source.volume_handle])
                ),
                format!("pods/{pod_uid}/volumes/kubernetes.io~csi/{name}/mount"),
            ),
        };

        Record {
            driver: source.driver.clone(),
            handle: source.volume_handle.clone(),
            target: self.kubelet_dir.join(target),
            staging: (!volume.is_inline && driver.has(Feature::Staging))
                .then(|| self.kubelet_dir.join(staging)),
            needs_attachment: !volume.is_inline && spec.attach_required != Some(false),
            needs_republish: spec.requires_republish == Some(true),
            plugin: None,
            pod_uid,
        }
    }

    async fn save(&self, record: &Record, is_present: bool) -> Result<(), CsiError> {
        let records = self.records.clone();
        let record = record.clone();
        if is_present
            && !records
                .find(|other| other.target == record.target && other.handle != record.handle)
                .is_empty()
        {
            return Err(CsiError::NameTaken);
        }

        let saved = crate::io::spawn_blocking(move || records.set(record, is_present)).await;
        saved
            .map_err(io::Error::other)
            .flatten()
            .map_err(CsiError::Record)
    }

    async fn unmount_at(&self, record: &Record, method: &str, path: &Path) -> Result<(), CsiError> {
        // Without it the driver was never called, and may reject a volume that it does not know.
        if !blocking_at(&path.with_file_name(""), Path::exists).await? {
            return Ok(());
        }

        let request = UnmountRequest {
            volume_id: record.handle.clone(),
            path: path.display().to_string(),
        };
        self.driver(&record.driver)?.call(method, request).await?;

        // Other failures do not matter: a directory may be gone, or hold the pod's other volumes.
        let pod_dir = self.kubelet_dir.join("pods").join(&record.pod_uid);
        let of_pod = path.ancestors().filter(|dir| dir.starts_with(&pod_dir));
        let dirs: Vec<&Path> = path.ancestors().take(2).chain(of_pod).collect();
        for dir in dirs {
            let removed = blocking_at(dir, remove_mount_point).await?;
            if removed.is_err_and(|error| error.kind() == io::ErrorKind::ResourceBusy) {
                return Err(CsiError::StillMounted(dir.to_owned(), method.to_owned()));
            }
        }
        Ok(())
    }

    /// Tells the control plane which volumes it must not detach.
    async fn report_in_use(&self) -> Result<(), CsiError> {
        let _reporting = self.reporting.lock().await;
        let records = self.records.find(|record| record.needs_attachment);
        let names: BTreeSet<_> = records
            .iter()
            .map(|record| unique_name(&record.driver, &record.handle))
            .collect();

        let patch =
            Patch::Merge(json!({"status": {"volumesInUse": (!names.is_empty()).then_some(names)}}));
        let nodes = Api::<Node>::all(self.client.clone());
        nodes
            .patch_status(&self.node_name, &PatchParams::default(), &patch)
            .await?;
        Ok(())
    }

    /// Returns what the attacher has to tell the node, such as a device path. Polls, because nodes
    /// may not watch them.
    async fn await_attachment(&self, record: &Record) -> Result<Texts, CsiError> {
        let name = attachment_name(&record.driver, &record.handle, &self.node_name);
        let deadline = tokio::time::Instant::now() + CSI_ATTACH_TIMEOUT;
        while tokio::time::Instant::now() < deadline {
            // An error is no reason to stop: the attachment may not have been created yet.
            let found = Api::<VolumeAttachment>::all(self.client.clone())
                .get(&name)
                .await
                .ok();
            let status = found
                .filter(|found| found.metadata.deletion_timestamp.is_none())
                .and_then(|found| found.status);
            let status = status.unwrap_or_default();

            if status.attached {
                return Ok(status.attachment_metadata.unwrap_or_default());
            }
            if let Some(error) = status.attach_error {
                let message = error.message.unwrap_or_default();
                return Err(CsiError::Attach { name, message });
            }
            tokio::time::sleep(CSI_POLL_INTERVAL).await;
        }
        Err(CsiError::AttachTimeout(name))
    }

    async fn secret(&self, reference: Option<&SecretReference>) -> Result<Texts, CsiError> {
        let Some(SecretReference {
            namespace: Some(namespace),
            name: Some(name),
        }) = reference
        else {
            return Ok(Texts::new());
        };

        let found = self.api.secret(namespace, name).await?;
        let data = found
            .ok_or_else(|| CsiError::NoSecret(namespace.clone(), name.clone()))?
            .data
            .into_iter()
            .flatten();
        Ok(data
            .map(|(key, value)| (key, String::from_utf8_lossy(&value.0).into_owned()))
            .collect())
    }

    async fn add_tokens(
        &self,
        pod: &Pod,
        spec: &CSIDriverSpec,
        request: &mut PublishRequest,
    ) -> Result<(), CsiError> {
        let mut tokens = BTreeMap::new();
        for wanted in spec.token_requests.iter().flatten() {
            let audience = Some(wanted.audience.as_str()).filter(|audience| !audience.is_empty());
            let issued = self
                .api
                .token(
                    pod,
                    audience,
                    wanted.expiration_seconds.unwrap_or(TOKEN_LIFETIME_S),
                )
                .await;
            let (token, expires) = issued.map_err(CsiError::Token)?;
            tokens.insert(
                &wanted.audience,
                json!({"token": token, "expirationTimestamp": expires.map(|at| at.to_string())}),
            );
        }

        if !tokens.is_empty() {
            let is_secret = spec.service_account_token_in_secrets == Some(true);
            let fields = if is_secret {
                &mut request.secrets
            } else {
                &mut request.volume_context
            };
            fields.insert(
                "csi.storage.k8s.io/serviceAccount.tokens".to_owned(),
                json!(tokens).to_string(),
            );
        }
        Ok(())
    }
}

/// Removes a mount point, which for a block volume is a file.
fn remove_mount_point(path: &Path) -> io::Result<()> {
    match std::fs::remove_dir(path) {
        Err(error) if error.kind() == io::ErrorKind::NotADirectory && !path.is_symlink() => {
            std::fs::remove_file(path)
        }
        removed => removed,
    }
}

fn create_private(dir: &Path) -> io::Result<()> {
    match std::fs::DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(dir)
    {
        // A broken mount exists without being a directory. Its driver can repair it.
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists => Err(with_path(dir, error)),
        _ => Ok(()),
    }
}
