//! Records and attaches the volumes of [in-tree plugins](crate::volume::in_tree).

use std::collections::BTreeMap;

use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::Pod;
use kontiki_rules::attachment::IN_TREE_ATTACHER;
use kontiki_rules::csi::hash;
use kube::ResourceExt as _;

use super::records::{Record, Records};
use super::{Access, Csi, CsiError, Mounted};
use crate::io::directory::component;
use crate::io::files::Files;
use crate::volume::in_tree::{InTreeError, InTreeVolume, Plugin, Request};

impl Csi {
    /// Like [`Self::publish`].
    pub(crate) async fn publish_in_tree(
        &self,
        pod: &Pod,
        volume: &InTreeVolume,
        access: Access,
    ) -> Result<Mounted, CsiError> {
        let plugin = Plugin::find(volume, &self.kubelet_dir, &self.node_name).await?;
        let pod_uid = pod.uid().unwrap_or_default();
        let directory = plugin.directory();
        let staging = format!(
            "plugins/{directory}/{}/globalmount",
            hash(&[&plugin.identity(volume)])
        );
        let targets = self
            .kubelet_dir
            .join(format!("pods/{pod_uid}/volumes/{directory}"));

        let request = Request {
            pod,
            volume,
            secrets: self.secrets_of(pod, volume).await?,
            group: match access {
                Access::Mount { group } => group,
                Access::Block => None,
            },
            staging: &self.kubelet_dir.join(staging),
            target: &targets.join(component(volume.name.as_ref())?),
        };
        let record = Record {
            pod_uid,
            driver: IN_TREE_ATTACHER.to_owned(),
            handle: volume.handle.clone(),
            target: request.target.to_owned(),
            staging: Some(request.staging.to_owned()),
            needs_attachment: !volume.is_inline,
            needs_republish: false,
            plugin: Some(plugin.clone()),
        };

        self.reserve(&record).await?;
        // Without the lock, which the target's other LUNs need too.
        if record.needs_attachment {
            self.report_in_use().await?;
            self.announcement_due.notify_one();
            self.await_attachment(&record).await?;
        }

        let _volume = self.volumes.lock(record.lock_key()).await;
        let path = match access {
            Access::Block => plugin.map(&request).await?,
            Access::Mount { .. } => plugin.publish(&request).await.map(|()| record.target)?,
        };
        let group = request
            .group
            .filter(|_| !volume.is_read_only && plugin.follows_fs_group());
        Ok(Mounted { path, group })
    }

    async fn reserve(&self, record: &Record) -> Result<(), CsiError> {
        let _volume = self.volumes.lock(record.lock_key()).await;

        // The last pod's record has to lead to the sessions of the first.
        let differs =
            |other: &Record| other.staging == record.staging && other.plugin != record.plugin;
        if matches!(record.plugin, Some(Plugin::Iscsi(_))) && !self.records.find(differs).is_empty()
        {
            return Err(InTreeError::OtherSession.into());
        }
        self.save(record, true).await
    }

    async fn secrets_of(
        &self,
        pod: &Pod,
        volume: &InTreeVolume,
    ) -> Result<BTreeMap<String, ByteString>, CsiError> {
        let reference = volume.secret.clone().unwrap_or_default();
        let Some(name) = reference.name.filter(|name| !name.is_empty()) else {
            return Ok(BTreeMap::new());
        };
        let namespace = reference.namespace.filter(|name| !name.is_empty());
        let namespace = namespace.or(pod.namespace()).unwrap_or_default();

        let found = self.api.secret(&namespace, &name).await?;
        Ok(volume.secrets(found.ok_or(CsiError::NoSecret(namespace, name))?)?)
    }
}

/// Releases all in-tree volumes of a node whose agent and pods have stopped.
pub(crate) async fn release_in_tree(files: &Files) -> Result<(), CsiError> {
    let records = Records::open(files.csi_records())?;
    for record in records.find(|_| true) {
        let Some(plugin) = &record.plugin else {
            continue;
        };

        // One target that is away must not keep the volumes of the others mounted.
        match release(plugin, &record, &records).await {
            Ok(()) => records.set(record, false)?,
            Err(error) => tracing::warn!(%error, volume = record.handle, "cannot release a volume"),
        }
    }
    Ok(())
}

pub(super) async fn release(
    plugin: &Plugin,
    record: &Record,
    records: &Records,
) -> Result<(), InTreeError> {
    plugin.unpublish(&record.target).await?;
    match records.sole_staging(record) {
        Some(staging) => plugin.unstage(staging).await,
        None => Ok(()),
    }
}
