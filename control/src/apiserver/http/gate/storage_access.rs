//! What a node agent may read to mount the volumes of its pods: the PersistentVolumes of their
//! claims, the Secrets that these name for nodes, the node's VolumeAttachments, and tokens for
//! drivers. Its access to single ResourceSlices and PodCertificateRequests depends on the stored
//! object in the same way.

use std::sync::Arc;

use kontiki_auth::authorization::node::{BoundPods as _, Referent};
use kontiki_auth::authorization::{Attributes, ResourceRequest};
use kontiki_kinds::catalog::core::pod::claim_name;
use kontiki_kinds::catalog::{Claim, kind};
use kontiki_schema::status::ApiError;
use kontiki_schema::typed::{certificates_v1, core_v1, resource_v1, storage_v1};
use serde_json::Value;

use super::Gate;
use crate::apiserver::api::{cache_key, core_kind};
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
            let claim = core_v1::PersistentVolume::of(volume).spec().claim_ref();
            self.bound_pods
                .refers_to(node, Referent::Claim, claim.namespace(), claim.name())
        };

        match resource {
            "volumeattachments" => cache.get(name).is_some_and(|entry| {
                storage_v1::VolumeAttachment::of(&entry.object())
                    .spec()
                    .node_name()
                    == node
            }),
            "resourceslices" => cache.get(name).is_some_and(|entry| {
                resource_v1::ResourceSlice::of(&entry.object())
                    .spec()
                    .node_name()
                    == Some(node)
            }),
            "podcertificaterequests" => {
                cache.get(&cache_key(namespace, name)).is_some_and(|entry| {
                    certificates_v1::PodCertificateRequest::of(&entry.object())
                        .spec()
                        .node_name()
                        == node
                })
            }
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
        let pod = core_v1::Pod::of(pod);
        let drivers = pod.spec().volumes().iter().filter_map(|volume| {
            let name = self.driver_of(pod, volume)?;
            let drivers = self.api.cache(kind("storage.k8s.io", "csidrivers"));
            Some(drivers.get(&name)?.object())
        });

        let mut audiences = Vec::new();
        for driver in drivers {
            let requests = storage_v1::CSIDriver::of(&driver).spec().token_requests();
            audiences.extend(requests.iter().map(|it| it.audience().to_owned()));
        }
        audiences
    }

    fn driver_of(&self, pod: core_v1::Pod<'_>, volume: core_v1::Volume<'_>) -> Option<String> {
        let Some(claim) = claim_name(pod.metadata().name(), volume) else {
            return Some(volume.csi().present()?.driver().to_owned());
        };

        let namespace = pod.metadata().namespace();
        let claim = self
            .api
            .cached("persistentvolumeclaims", namespace, &claim)?;
        let claim = core_v1::PersistentVolumeClaim::of(&claim).spec();
        let volume = self
            .api
            .cached("persistentvolumes", "", claim.volume_name())?;
        let csi = core_v1::PersistentVolume::of(&volume).spec().csi();
        Some(csi.present()?.driver().to_owned())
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
                subresource: "", ..
            },
        ) = request
        else {
            return None;
        };

        let deciding = match (read.group, read.resource, read.verb) {
            ("", "persistentvolumes" | "secrets", "get") => core_kind("persistentvolumes"),
            ("storage.k8s.io", "volumeattachments", "get")
            | ("certificates.k8s.io", "podcertificaterequests", "get")
            | ("resource.k8s.io", "resourceslices", "get" | "update" | "patch" | "delete") => {
                kind(read.group, read.resource)
            }
            _ => return None,
        };
        Some((read, self.api.cache(deciding)))
    }
}
