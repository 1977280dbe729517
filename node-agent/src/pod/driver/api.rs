//! Implements [`PodApi`] with a `kube` client.

use std::future::ready;
use std::pin::pin;
use std::sync::Arc;

use async_trait::async_trait;
use futures::TryStreamExt as _;
use k8s_openapi::ByteString;
use k8s_openapi::api::authentication::v1::{BoundObjectReference, TokenRequest, TokenRequestSpec};
use k8s_openapi::api::certificates::v1::{
    ClusterTrustBundle, PodCertificateRequest, PodCertificateRequestSpec,
    PodCertificateRequestStatus,
};
use k8s_openapi::api::core::v1::{
    ConfigMap, Node, PersistentVolume, PersistentVolumeClaim, Pod, PodCertificateProjection,
    Secret, Service, ServiceAccount,
};
use k8s_openapi::api::node::v1::RuntimeClass;
use k8s_openapi::api::resource::v1::ResourceClaim;
use k8s_openapi::jiff::Timestamp;
use kube::api::{
    DeleteParams, ListParams, ObjectMeta, Patch, PatchParams, PostParams, Preconditions,
};
use kube::runtime::{WatchStreamExt as _, watcher};
use kube::{Api, Client, Resource as _, ResourceExt as _};
use serde_json::Value;

use crate::client::pod_api::{ApiFailure, PodApi, failure};
use crate::client::recorder::{Note, Recorder};
use crate::client::watch::watch_namespace;
use crate::limits::SIGNER_WAIT;
use crate::network::services::driver::Services;
use crate::pod::status_patch;
use crate::spec::spec_of;

pub(crate) struct KubeApi {
    client: Client,
    services: Arc<Services>,
    recorder: Recorder,
}

impl KubeApi {
    pub(crate) fn new(client: Client, services: Arc<Services>, recorder: Recorder) -> Self {
        Self {
            client,
            services,
            recorder,
        }
    }

    /// The pod, unless it has been deleted or replaced by another one of the same name.
    async fn current(
        &self,
        namespace: &str,
        name: &str,
        uid: &str,
    ) -> Result<Option<Pod>, ApiFailure> {
        match Api::<Pod>::namespaced(self.client.clone(), namespace)
            .get_opt(name)
            .await
        {
            Ok(found) => Ok(found.filter(|pod| pod.metadata.uid.as_deref() == Some(uid))),
            // An agent may read only pods of its own node, so the name is free or belongs to
            // another node.
            Err(kube::Error::Api(status)) if status.code == 403 => Ok(None),
            Err(error) => Err(failure(error)),
        }
    }

    /// Classifies a failed write. 403, 409 and 422 (for another UID) mean that the pod is gone only
    /// if a read confirms it.
    async fn classify(
        &self,
        namespace: &str,
        name: &str,
        uid: &str,
        error: kube::Error,
    ) -> ApiFailure {
        let may_be_gone =
            matches!(&error, kube::Error::Api(status) if matches!(status.code, 403 | 409 | 422));
        let failure = failure(error);
        if !may_be_gone {
            return failure;
        }

        match self.current(namespace, name, uid).await {
            Ok(None) => ApiFailure::Gone(failure.to_string()),
            Ok(Some(_)) if matches!(failure, ApiFailure::Refused(_)) => failure,
            Ok(Some(_)) => ApiFailure::Unavailable(failure.to_string()),
            Err(read_failure) => read_failure,
        }
    }
}

#[async_trait]
impl PodApi for KubeApi {
    async fn is_wanted(&self, pod: &Pod) -> Result<bool, ApiFailure> {
        let uid = pod.uid().unwrap_or_default();
        let current = self
            .current(&pod.namespace().unwrap_or_default(), &pod.name_any(), &uid)
            .await?;
        Ok(current.is_some_and(|pod| pod.metadata.deletion_timestamp.is_none()))
    }

    async fn config_map(
        &self,
        namespace: &str,
        name: &str,
    ) -> Result<Option<ConfigMap>, ApiFailure> {
        Api::namespaced(self.client.clone(), namespace)
            .get_opt(name)
            .await
            .map_err(failure)
    }

    async fn secret(&self, namespace: &str, name: &str) -> Result<Option<Secret>, ApiFailure> {
        Api::namespaced(self.client.clone(), namespace)
            .get_opt(name)
            .await
            .map_err(failure)
    }

    async fn claim(
        &self,
        namespace: &str,
        name: &str,
    ) -> Result<Option<PersistentVolumeClaim>, ApiFailure> {
        Api::namespaced(self.client.clone(), namespace)
            .get_opt(name)
            .await
            .map_err(failure)
    }

    async fn volume(&self, name: &str) -> Result<Option<PersistentVolume>, ApiFailure> {
        Api::all(self.client.clone())
            .get_opt(name)
            .await
            .map_err(failure)
    }

    async fn resource_claim(
        &self,
        namespace: &str,
        name: &str,
    ) -> Result<Option<ResourceClaim>, ApiFailure> {
        Api::namespaced(self.client.clone(), namespace)
            .get_opt(name)
            .await
            .map_err(failure)
    }

    async fn runtime_handler(&self, class: &str) -> Result<String, ApiFailure> {
        Ok(Api::<RuntimeClass>::all(self.client.clone())
            .get(class)
            .await
            .map_err(failure)?
            .handler)
    }

    async fn token(
        &self,
        pod: &Pod,
        audience: Option<&str>,
        expiration_s: i64,
    ) -> Result<(String, Option<Timestamp>), ApiFailure> {
        let namespace = pod.metadata.namespace.as_deref().unwrap_or_default();
        let account = account_of(pod);
        // The token is bound to the pod, so it becomes invalid with it.
        let bound = BoundObjectReference {
            api_version: Some("v1".to_owned()),
            kind: Some("Pod".to_owned()),
            name: pod.metadata.name.clone(),
            uid: pod.metadata.uid.clone(),
        };
        let spec = TokenRequestSpec {
            audiences: audience.map(|audience| vec![audience.to_owned()]),
            bound_object_ref: Some(bound),
            expiration_seconds: Some(expiration_s),
            ..TokenRequestSpec::default()
        };
        let request = TokenRequest {
            spec: Some(spec),
            ..TokenRequest::default()
        };

        let accounts = Api::<ServiceAccount>::namespaced(self.client.clone(), namespace);
        let answer: TokenRequest = accounts
            .create_subresource("token", account, &PostParams::default(), &request)
            .await
            .map_err(failure)?;

        let status = answer.status.unwrap_or_default();
        let token = status.token.ok_or_else(|| {
            ApiFailure::Refused("the TokenRequest response has no token".to_owned())
        })?;
        Ok((token, status.expiration_timestamp.map(|time| time.0)))
    }

    async fn trust_bundles(&self, fields: &str) -> Result<Vec<ClusterTrustBundle>, ApiFailure> {
        Ok(Api::all(self.client.clone())
            .list(&ListParams::default().fields(fields))
            .await
            .map_err(failure)?
            .items)
    }

    async fn request_certificate(
        &self,
        pod: &Pod,
        source: &PodCertificateProjection,
        proof: Vec<u8>,
    ) -> Result<String, ApiFailure> {
        let namespace = pod.namespace().unwrap_or_default();
        let node_name = spec_of(pod).node_name.clone().unwrap_or_default();
        let accounts = Api::<ServiceAccount>::namespaced(self.client.clone(), &namespace);
        let account = accounts.get(account_of(pod)).await.map_err(failure)?;
        let node = Api::<Node>::all(self.client.clone())
            .get(&node_name)
            .await
            .map_err(failure)?;

        let spec = PodCertificateRequestSpec {
            signer_name: source.signer_name.clone(),
            pod_name: pod.name_any(),
            pod_uid: pod.uid().unwrap_or_default(),
            service_account_name: account.name_any(),
            service_account_uid: account.uid().unwrap_or_default(),
            node_name,
            node_uid: node.uid().unwrap_or_default(),
            max_expiration_seconds: source.max_expiration_seconds,
            stub_pkc_s10_request: ByteString(proof),
            unverified_user_annotations: source.user_annotations.clone(),
        };
        let owner_references = pod.owner_ref(&()).map(|owner| vec![owner]);
        let metadata = ObjectMeta {
            generate_name: Some("req-".to_owned()),
            owner_references,
            ..ObjectMeta::default()
        };
        let request = PodCertificateRequest {
            metadata,
            spec,
            status: None,
        };

        let created = Api::namespaced(self.client.clone(), &namespace)
            .create(&PostParams::default(), &request)
            .await;
        Ok(created.map_err(failure)?.name_any())
    }

    async fn await_certificate(
        &self,
        pod: &Pod,
        name: &str,
    ) -> Result<PodCertificateRequestStatus, ApiFailure> {
        let namespace = pod.namespace().unwrap_or_default();
        let requests = Api::<PodCertificateRequest>::namespaced(self.client.clone(), &namespace);
        // An agent may read only the requests of its own node.
        let fields = format!(
            "metadata.name={name},spec.nodeName={}",
            spec_of(pod).node_name.as_deref().unwrap_or_default()
        );
        let config = watcher::Config::default().fields(&fields);

        let updates = watch_namespace(&self.client, &namespace, config).applied_objects();
        let is_answered = |request: &PodCertificateRequest| {
            request
                .status
                .as_ref()
                .is_some_and(|status| status.conditions.is_some())
        };
        let mut answers = pin!(updates.try_filter(|request| ready(is_answered(request))));
        // The watch only waits. The list below also tells a pending request from a deleted one.
        let _ = tokio::time::timeout(SIGNER_WAIT, answers.try_next()).await;

        let request = requests
            .list(&ListParams::default().fields(&fields))
            .await
            .map_err(failure)?
            .items
            .pop();
        Ok(request
            .ok_or_else(|| ApiFailure::Gone("it has been deleted".to_owned()))?
            .status
            .unwrap_or_default())
    }

    async fn patch_status(
        &self,
        namespace: &str,
        name: &str,
        uid: &str,
        status: &Value,
    ) -> Result<(), ApiFailure> {
        let pods = Api::<Pod>::namespaced(self.client.clone(), namespace);
        let body = Patch::Strategic(status_patch::body(uid, status));
        match pods
            .patch_status(name, &PatchParams::default(), &body)
            .await
        {
            Ok(_) => Ok(()),
            Err(error) => Err(self.classify(namespace, name, uid, error).await),
        }
    }

    async fn delete(&self, namespace: &str, name: &str, uid: &str) -> Result<(), ApiFailure> {
        let pods = Api::<Pod>::namespaced(self.client.clone(), namespace);
        // A new pod may have the name by now.
        let preconditions = Preconditions {
            uid: Some(uid.to_owned()),
            resource_version: None,
        };
        let params = DeleteParams {
            grace_period_seconds: Some(0),
            preconditions: Some(preconditions),
            ..DeleteParams::default()
        };

        match pods.delete(name, &params).await {
            Ok(_) => Ok(()),
            Err(error) => match self.classify(namespace, name, uid, error).await {
                ApiFailure::Gone(_) => Ok(()),
                failure => Err(failure),
            },
        }
    }

    async fn services(&self) -> Vec<Arc<Service>> {
        self.services.all().await
    }

    fn record(&self, pod: &Pod, note: Note) {
        self.recorder.record(pod, note);
    }
}

fn account_of(pod: &Pod) -> &str {
    let name = pod
        .spec
        .as_ref()
        .and_then(|spec| spec.service_account_name.as_deref());
    name.filter(|name| !name.is_empty()).unwrap_or("default")
}

#[cfg(test)]
mod tests {
    use http::{Method, Request, Response};
    use serde_json::json;

    use super::*;
    use crate::client::recorder::recorder;

    /// The result of a status patch that gets `refusal`, if the following GET of the pod returns
    /// `code` and `uid`.
    async fn patch_failure(refusal: u16, code: u16, uid: &'static str) -> ApiFailure {
        let answer = move |request: Request<kube::client::Body>| async move {
            let (code, body) = match *request.method() {
                Method::GET if code == 200 => (
                    200,
                    json!({"metadata": {"name": "p", "namespace": "ns", "uid": uid}}),
                ),
                Method::GET => (code, status(code)),
                _ => (refusal, status(refusal)),
            };
            let response = Response::builder()
                .status(code)
                .body(kube::client::Body::from(body.to_string().into_bytes()));
            response.map_err(|error| std::io::Error::other(error.to_string()))
        };
        let client = Client::new(tower::service_fn(answer), "default");
        let (recorder, _writing) = recorder(client.clone(), "n".to_owned());
        let api = KubeApi::new(client, Arc::default(), recorder);
        api.patch_status("ns", "p", "own", &json!({"phase": "Running"}))
            .await
            .unwrap_err()
    }

    fn status(code: u16) -> Value {
        json!({"kind": "Status", "apiVersion": "v1", "status": "Failure", "message": "no", "reason": "Forbidden", "code": code})
    }

    #[tokio::test]
    async fn a_pod_that_moved_to_another_node_is_gone() {
        assert_eq!(
            patch_failure(403, 403, "").await,
            ApiFailure::Gone("no".to_owned())
        );
        assert_eq!(
            patch_failure(403, 404, "").await,
            ApiFailure::Gone("no".to_owned())
        );
        assert_eq!(
            patch_failure(403, 200, "other").await,
            ApiFailure::Gone("no".to_owned())
        );
        assert_eq!(
            patch_failure(403, 200, "own").await,
            ApiFailure::Refused("no".to_owned())
        );
        assert_eq!(
            patch_failure(422, 200, "other").await,
            ApiFailure::Gone("no".to_owned())
        );
        assert_eq!(
            patch_failure(403, 503, "").await,
            ApiFailure::Unavailable("no".to_owned())
        );
    }
}
