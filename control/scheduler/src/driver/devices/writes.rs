//! The requests that allocate, reserve and release claims.

use http::Method;
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::api::resource::v1::ResourceClaim;
use kontiki_informers::action::Failure;
use kontiki_informers::codec::Codec;
use kontiki_informers::object::{Object, guarded, target};
use kontiki_informers::request::{JSON, MERGE_PATCH, request, send};
use kontiki_informers::resource::Resource;
use kontiki_rules::devices::{FINALIZER, is_reserved_for};
use kontiki_schema::typed::core_v1;
use kube::Client;
use serde_json::{Value, json};

use crate::devices::{Assignment, Reservation, claims, extended};
use crate::epoch::Epoch;

const STRATEGIC_PATCH: &str = "application/strategic-merge-patch+json";

pub(in crate::driver) struct Writer {
    pub client: Client,
    pub epoch: Epoch,
    /// The claims as written, also if a later request fails.
    pub written: Vec<ResourceClaim>,
}

impl Writer {
    pub(super) async fn assign(
        &mut self,
        pod: &Pod,
        assignment: &Assignment,
    ) -> Result<(), Failure> {
        for reservation in &assignment.reservations {
            self.reserve(pod, reservation).await?;
        }

        if assignment.extended.as_ref() != extended::status(pod) {
            let patch = json!({
                "metadata": {"uid": pod.uid()},
                "status": {"extendedResourceClaimStatus": assignment.extended},
            });
            // Our cache may not show that a former leader has bound the pod.
            self.require_pending(pod).await?;
            let path = self.epoch.guard(&status_path(&Resource::POD, pod));
            send(
                &self.client,
                Method::PATCH,
                &path,
                Some(&patch),
                MERGE_PATCH,
            )
            .await?;
        }
        Ok(())
    }

    async fn reserve(&mut self, pod: &Pod, reservation: &Reservation) -> Result<(), Failure> {
        let claim = reservation.claim.as_ref();
        let path = status_path(&Resource::RESOURCE_CLAIM, claim);
        let consumers = json!([{"resource": "pods", "name": pod.name(), "uid": pod.uid()}]);

        let written = if let Some(allocation) = &reservation.allocation {
            let status = json!({"status": {"allocation": allocation, "reservedFor": consumers}});
            let patch = guarded(&self.with_finalizer(claim).await?, status);
            self.write(Method::PATCH, &path, &patch, MERGE_PATCH)
                .await?
        } else if !is_reserved_for(claim, pod) {
            // Merged by uid, so that the pods of a shared claim do not conflict with each other.
            let patch =
                json!({"metadata": {"uid": claim.uid()}, "status": {"reservedFor": consumers}});
            self.write(Method::PATCH, &path, &patch, STRATEGIC_PATCH)
                .await?
        } else {
            return Ok(());
        };

        self.written.push(written);
        Ok(())
    }

    async fn with_finalizer(&self, claim: &ResourceClaim) -> Result<ResourceClaim, Failure> {
        if claim.uid().is_empty() {
            let path = Resource::RESOURCE_CLAIM.path(claim.namespace());
            return self
                .write(Method::POST, &path, &claim.to_value(), JSON)
                .await;
        }
        if claim.has_finalizer(FINALIZER) {
            return Ok(claim.clone());
        }

        let mut finalizers = claim.metadata.finalizers.clone().unwrap_or_default();
        finalizers.push(FINALIZER.to_owned());
        let patch = guarded(claim, json!({"metadata": {"finalizers": finalizers}}));
        let path = target(&Resource::RESOURCE_CLAIM, claim).path();
        self.write(Method::PATCH, &path, &patch, MERGE_PATCH).await
    }

    /// Takes the pod off the claim, and frees the devices if no other uses them.
    pub(super) async fn release(
        &mut self,
        pod: &Pod,
        claim: &ResourceClaim,
    ) -> Result<(), Failure> {
        self.require_pending(pod).await?;

        let mut others = claims::consumers(claim).to_vec();
        others.retain(|consumer| consumer.uid != pod.uid());
        let status = if others.is_empty() {
            json!({"allocation": null, "devices": null, "reservedFor": null})
        } else {
            json!({"reservedFor": others})
        };
        let patch = guarded(claim, json!({"status": status}));
        let path = status_path(&Resource::RESOURCE_CLAIM, claim);
        let written = self
            .write(Method::PATCH, &path, &patch, MERGE_PATCH)
            .await?;
        let preconditions =
            json!({"uid": written.uid(), "resourceVersion": written.resource_version()});
        self.written.push(written);

        // Its requests depend on the node, and cannot be changed.
        if claim.key() == extended::claim_key(pod) {
            let path = target(&Resource::RESOURCE_CLAIM, claim).path();
            let options = json!({"apiVersion": "v1", "kind": "DeleteOptions", "preconditions": preconditions});
            send(&self.client, Method::DELETE, &path, Some(&options), JSON).await?;
        }
        Ok(())
    }

    /// The answer stays true: no binding of an earlier epoch can commit any more.
    async fn require_pending(&self, pod: &Pod) -> Result<(), Failure> {
        let path = target(&Resource::POD, pod).path();
        let live = request(&self.client, Method::GET, &path, None, JSON).await?;

        match core_v1::Pod::of(&live).spec().node_name() {
            "" => Ok(()),
            node => Err(Failure::Conflict(format!("the pod is bound to {node}"))),
        }
    }

    async fn write(
        &self,
        method: Method,
        path: &str,
        body: &Value,
        media_type: &str,
    ) -> Result<ResourceClaim, Failure> {
        let path = self.epoch.guard(path);
        let response = send(&self.client, method, &path, Some(body), media_type).await?;
        Codec::from_json(&response).map_err(|error| Failure::NoResponse(error.to_string()))
    }
}

fn status_path(resource: &Resource, object: &impl Object) -> String {
    format!("{}/status", target(resource, object).path())
}
