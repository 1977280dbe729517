//! Records and attaches the volumes of [in-tree plugins](crate::volume::in_tree).

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::Pod;
use kontiki_rules::attachment::IN_TREE_ATTACHER;
use kontiki_rules::csi::hash;
use kube::ResourceExt as _;

use super::records::{Record, Records};
use super::{Access, Csi, CsiError, Mounted};
use crate::io::blocking_at;
use crate::io::directory::component;
use crate::io::files::Files;
use crate::volume::in_tree::{InTreeError, InTreeVolume, Plugin, Request};

impl Csi {
    /// Works like [`Self::publish`].
    pub(crate) async fn publish_in_tree(
        &self,
        pod: &Pod,
        volume: &InTreeVolume,
        access: Access,
    ) -> Result<Mounted, CsiError> {
        let plugin = Plugin::find(volume, &self.kubelet_dir, &self.node_name).await?;
        let pod_uid = pod.uid().unwrap_or_default();
        let directory = plugin.directory();
        let staging = staging(&plugin, volume, &self.records, &self.kubelet_dir);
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
            staging: &staging,
            target: &targets.join(component(volume.name.as_ref())?),
        };
        let record = Record {
            pod_uid,
            driver: IN_TREE_ATTACHER.to_owned(),
            handle: volume.handle.clone(),
            target: request.target.to_owned(),
            staging: Some(request.staging.to_owned()),
            needs_attachment: volume.needs_attachment(),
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
        if is_staged_otherwise(&plugin, &self.records).await? {
            return Err(InTreeError::OtherSession.into());
        }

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
    let path = files.csi_records();
    let records = Arc::new(blocking_at(&path, |path| Records::open(path.to_owned())).await??);
    for record in records.find(|_| true) {
        let Some(plugin) = &record.plugin else {
            continue;
        };

        // One target that is away must not keep the volumes of the others mounted.
        match release(plugin, &record, &records).await {
            Ok(()) => {
                let records = Arc::clone(&records);
                let forgetting = crate::io::spawn_blocking(move || records.set(record, false));
                forgetting.await.map_err(io::Error::from)??;
            }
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

    let Some(staging) = records.sole_staging(record) else {
        return Ok(());
    };
    // A pod that has only waited must leave the disk to its user.
    if is_staged_otherwise(plugin, records).await? {
        return Ok(());
    }
    plugin.unstage(staging).await
}

/// The mount point that the node's pods share.
fn staging(
    plugin: &Plugin,
    volume: &InTreeVolume,
    records: &Records,
    kubelet_dir: &Path,
) -> PathBuf {
    // An earlier release has named that of a LUN without its portals.
    if matches!(plugin, Plugin::Iscsi(_))
        && let Some(user) = records
            .find(|other| other.plugin.as_ref() == Some(plugin))
            .pop()
        && let Some(staging) = user.staging
    {
        return staging;
    }

    let name = hash(&[&plugin.identity(volume)]);
    kubelet_dir.join(format!("plugins/{}/{name}/globalmount", plugin.directory()))
}

/// Whether the disk is in use through other portals or another initiator. A record alone does not
/// count: any pod can name a LUN to which it cannot log in.
async fn is_staged_otherwise(plugin: &Plugin, records: &Records) -> io::Result<bool> {
    let rivals = records.find(|other| {
        other
            .plugin
            .as_ref()
            .is_some_and(|it| it.collides_with(plugin))
    });

    for rival in rivals {
        if let Some(staging) = rival.staging
            && blocking_at(&staging, Path::exists).await?
        {
            return Ok(true);
        }
    }
    Ok(false)
}

#[cfg(test)]
#[allow(clippy::disallowed_methods)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    struct Node {
        dir: tempfile::TempDir,
        records: Records,
    }

    impl Node {
        fn new() -> Self {
            let dir = tempfile::tempdir().unwrap();
            let records = Records::open(dir.path().join("records")).unwrap();
            Self { dir, records }
        }

        /// Records a pod that wants the same target and number as all others, at these portals.
        async fn reserve(&self, portals: &[&str]) -> Record {
            let iscsi =
                json!({"targetPortal": portals[0], "portals": portals, "iqn": "iqn.a", "lun": 0});
            let spec = from_value(json!({"iscsi": iscsi})).unwrap();
            let volume = InTreeVolume::persistent("v", &spec).unwrap();
            let plugin = Plugin::find(&volume, self.dir.path(), "n").await.unwrap();

            let record = Record {
                pod_uid: portals.concat(),
                driver: IN_TREE_ATTACHER.to_owned(),
                target: self.dir.path().join(portals.concat()),
                staging: Some(staging(&plugin, &volume, &self.records, self.dir.path())),
                handle: volume.handle,
                needs_attachment: false,
                needs_republish: false,
                plugin: Some(plugin),
            };
            self.records.set(record.clone(), true).unwrap();
            record
        }

        async fn refuses(&self, record: &Record) -> bool {
            let plugin = record.plugin.as_ref().unwrap();
            is_staged_otherwise(plugin, &self.records).await.unwrap()
        }
    }

    #[tokio::test]
    async fn only_a_pod_that_has_the_disk_keeps_a_lun_from_others() {
        let node = Node::new();
        let waiting = node.reserve(&["a", "b"]).await;
        let elsewhere = node.reserve(&["c"]).await;
        let owner = node.reserve(&["a"]).await;
        assert!(!node.refuses(&owner).await);
        assert_ne!(owner.staging, elsewhere.staging);

        std::fs::create_dir_all(owner.staging.as_ref().unwrap()).unwrap();
        assert!(node.refuses(&waiting).await);
        assert!(!node.refuses(&owner).await);
        assert!(!node.refuses(&elsewhere).await);
    }

    #[tokio::test]
    async fn a_lun_stays_where_an_earlier_release_has_staged_it() {
        let node = Node::new();
        let mut old = node.reserve(&["a", "b"]).await;
        old.staging = Some(node.dir.path().join("old"));
        node.records.set(old.clone(), true).unwrap();

        assert_eq!(node.reserve(&["b:3260", "a"]).await.staging, old.staging);
    }
}
