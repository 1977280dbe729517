//! What a node agent may read to mount the volumes of its pods: the PersistentVolumes of their
//! claims, the Secrets that these name for nodes, the node's VolumeAttachments, and tokens for
//! drivers.

use std::sync::Arc;

use kontiki_auth::authorization::node::{BoundPods as _, Referent};
use kontiki_auth::authorization::{Attributes, ResourceRequest};
use kontiki_kinds::catalog::json_fields::{items, text};
use kontiki_kinds::catalog::{Claim, kind};
use kontiki_schema::status::ApiError;
use kontiki_schema::typed;
use serde_json::Value;

use super::Gate;
use crate::apiserver::api::core_kind;
use crate::apiserver::watch_cache::WatchCache;

impl Gate {
    pub(crate) fn reads_own_storage(&self, node: &str, request: &Attributes<'_>) -> bool {
        let Some((read, cache)) = self.storage_read(request) else {
            return false;
        };
        let ResourceRequest {
            resource,
            namespace,
            name,
            ..
        } = *read;

        let is_used = |volume: &Value| {
            let namespace = text(volume, "/spec/claimRef/namespace");
            let claim = text(volume, "/spec/claimRef/name");
            self.bound_pods
                .refers_to(node, Referent::Claim, namespace, claim)
        };

        match resource {
            "volumeattachments" => cache
                .get(name)
                .is_some_and(|entry| entry.object()["spec"]["nodeName"] == node),
            "persistentvolumes" => cache
                .get(name)
                .is_some_and(|entry| is_used(&entry.object())),
            _ => cache
                .holders(&[Claim::Secret(format!("{namespace}/{name}").into())])
                .iter()
                .any(is_used),
        }
    }

    /// The audiences of the tokens that the CSI drivers of a pod's volumes ask for. The agent
    /// retries if a cache lags.
    pub(crate) fn driver_audiences(&self, pod: &Value) -> Vec<String> {
        let drivers = items(pod, "/spec/volumes").iter().filter_map(|volume| {
            let name = self.driver_of(pod, volume)?;
            let drivers = self.api.cache(kind("storage.k8s.io", "csidrivers"));
            Some(drivers.get(&name)?.object())
        });

        let requests = drivers.flat_map(|driver| items(&driver, "/spec/tokenRequests").to_vec());
        requests
            .map(|request| text(&request, "/audience").to_owned())
            .collect()
    }

    fn driver_of(&self, pod: &Value, volume: &Value) -> Option<String> {
        let driver = |source: &Value| source["csi"]["driver"].as_str().map(str::to_owned);
        let claim = match volume["persistentVolumeClaim"]["claimName"].as_str() {
            Some(name) => name.to_owned(),
            None if volume["ephemeral"].is_object() => {
                format!("{}-{}", typed::metadata(pod).name(), text(volume, "/name"))
            }
            None => return driver(volume),
        };

        let claim = self.api.cached(
            "persistentvolumeclaims",
            typed::metadata(pod).namespace(),
            &claim,
        )?;
        let name = text(&claim, "/spec/volumeName");
        driver(&self.api.cached("persistentvolumes", "", name)?["spec"])
    }

    pub(crate) async fn wait_for_storage(&self, request: &Attributes<'_>) -> Result<(), ApiError> {
        let Some((_, cache)) = self.storage_read(request) else {
            return Ok(());
        };
        cache.wait_for_latest().await
    }

    /// The request if it is such a read, and the objects that decide about it.
    fn storage_read<'a>(
        &self,
        request: &'a Attributes<'a>,
    ) -> Option<(&'a ResourceRequest<'a>, Arc<WatchCache>)> {
        let Attributes::Resource(
            read @ ResourceRequest {
                verb: "get",
                subresource: "",
                ..
            },
        ) = request
        else {
            return None;
        };

        let deciding = match (read.group, read.resource) {
            ("", "persistentvolumes" | "secrets") => core_kind("persistentvolumes"),
            ("storage.k8s.io", "volumeattachments") => kind(read.group, read.resource),
            _ => return None,
        };
        Some((read, self.api.cache(deciding)))
    }
}
