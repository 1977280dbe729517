//! Executes plans: the steps of a batch concurrently, and one batch after the other until one
//! fails.

use std::fmt::Display;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use futures::StreamExt;
use http::Method;
use k8s_openapi::api::admissionregistration::v1::ValidatingAdmissionPolicy;
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{DeleteOptions, Preconditions};
use kontiki_auth::authentication::lineage::Lineage;
use kontiki_auth::limits::TOKEN_EXPIRATION_S_MAX;
use kontiki_auth::pki::signer::{CertificateOrder, Signer};
use kontiki_connections::semaphores::Semaphores;
use kontiki_informers::action::{Action, Failure, Propagation};
use kontiki_informers::codec::Codec;
use kontiki_informers::events::EventRecorder;
use kontiki_informers::object::Object;
use kontiki_informers::ownership::Vertex;
use kontiki_informers::request::{JSON, MERGE_PATCH, parse, request, send};
use kontiki_informers::resource::{Key, Resource, Target};
use kontiki_informers::untyped::Untyped;
use kontiki_informers::volumes;
use kontiki_rules::events::EventRecord;
use kontiki_schema::typed::{
    self, authentication_v1, authorization_v1, autoscaling_v1, certificates_v1, core_v1,
};
use kube::Client;
use serde_json::{Value, json};

use super::{JOB_VERSION, type_check};
use crate::cluster::scales::{ReadError, ScaleRead};
use crate::plan::{OutcomeEvents, Plan, Step};
use crate::{limits, policy_status};

/// The state of an object after a write.
#[derive(Clone, Debug)]
pub(crate) enum Written {
    Object(Resource, Box<Untyped>),
    Removed {
        resource: Resource,
        key: Key,
        uid: String,
    },
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Outcome {
    pub written: Vec<Written>,
    pub scales: Vec<ScaleRead>,
    pub failure: Option<Failure>,
}

impl Outcome {
    /// The resourceVersion of the Job that the plan has written.
    fn job_version(&self) -> Option<String> {
        self.written.iter().find_map(|written| match written {
            Written::Object(resource, job) if *resource == Resource::JOB => {
                job.metadata.resource_version.clone()
            }
            _ => None,
        })
    }
}

/// Executes the plans of one controller.
pub(crate) struct Executor {
    client: Client,
    events: EventRecorder,
    signer: Option<Signer>,
    /// The permits for writes, by namespace. A namespace whose writes hang then takes only a small
    /// part of the controller's share of the API server.
    writes: Semaphores<String>,
}

impl Executor {
    pub(crate) fn new(client: Client, events: EventRecorder, signer: Option<Signer>) -> Self {
        Self {
            client,
            events,
            signer,
            writes: Semaphores::default(),
        }
    }

    pub(crate) async fn run(&self, plan: Plan) -> Outcome {
        let mut outcome = Outcome::default();
        for batch in plan.batches {
            let job_version = outcome.job_version();
            let mut steps = Vec::new();
            for step in batch {
                steps.push(self.step(step, job_version.as_deref()));
            }
            let results: Vec<_> = futures::stream::iter(steps)
                .buffered(limits::REQUESTS_AT_ONCE_MAX)
                .collect()
                .await;

            for result in results {
                match result {
                    Ok(written) => outcome.written.extend(written),
                    // A real error is more useful to report than a stale cache.
                    Err(failure)
                        if outcome.failure.as_ref().is_none_or(Failure::is_stale_cache) =>
                    {
                        outcome.failure = Some(failure);
                    }
                    Err(_) => {}
                }
            }
            if outcome.failure.is_some() {
                break;
            }
        }

        for owner in plan.scale_reads {
            let replicas = self.replicas(&owner).await;
            outcome.scales.push(ScaleRead { owner, replicas });
        }
        outcome
    }

    async fn replicas(&self, owner: &Vertex) -> Result<i32, ReadError> {
        let path = format!("{}/scale", owner.target().path());
        let scale = self.request(Method::GET, &path, None, JSON).await;
        let scale = scale.map_err(|failure| ReadError { path, failure })?;

        let replicas = autoscaling_v1::Scale::of(&scale).spec().replicas();
        Ok(i32::try_from(replicas).unwrap_or(i32::MAX))
    }

    async fn step(
        &self,
        step: Step,
        job_version: Option<&str>,
    ) -> Result<Option<Written>, Failure> {
        let Step {
            action,
            outcome_events,
        } = step;
        let name = target_name(&action);

        let permit = match written_namespace(&action) {
            Some(namespace) => Some(
                self.writes
                    .acquire(namespace.to_owned(), 1, limits::REQUESTS_AT_ONCE_MAX)
                    .await,
            ),
            None => None,
        };
        let result = self.execute(action, job_version).await;
        drop(permit);

        if let Some(outcome_events) = outcome_events {
            self.record_outcome(outcome_events, &name, &result);
        }
        result
    }

    fn record_outcome(
        &self,
        outcome_events: OutcomeEvents,
        name: &str,
        result: &Result<Option<Written>, Failure>,
    ) {
        let OutcomeEvents {
            about,
            component,
            success,
            failure,
        } = outcome_events;
        let (text, ending): (_, &dyn Display) = match result {
            Ok(_) => (success, &name),
            // A stale cache is nothing that the user could act on.
            Err(error) if error.is_stale_cache() => return,
            Err(error) => (failure, error),
        };

        if let Some(text) = text {
            self.events.record(EventRecord {
                about,
                component,
                warning: result.is_err(),
                reason: text.reason,
                message: format!("{}{ending}", text.message_prefix),
            });
        }
    }

    async fn execute(
        &self,
        action: Action,
        job_version: Option<&str>,
    ) -> Result<Option<Written>, Failure> {
        match action {
            Action::Create {
                resource,
                namespace,
                object,
            } => {
                let mut path = resource.path(&namespace);
                // A former leader's create may arrive after the pod of that name has come and gone.
                if let Some(version) = job_version.filter(|_| resource == Resource::POD) {
                    path = format!("{path}?{JOB_VERSION}={version}");
                }

                let response = self.write(Method::POST, &path, Some(&object), JSON).await?;
                Ok(Some(Written::Object(resource, Box::new(response))))
            }
            Action::Patch {
                target,
                subresource,
                patch,
            } => {
                let path = match subresource {
                    Some(subresource) => format!("{}/{subresource}", target.path()),
                    None => target.path(),
                };
                let response = self
                    .write(Method::PATCH, &path, Some(&patch), MERGE_PATCH)
                    .await?;
                Ok(Some(written(target, response)))
            }
            Action::Delete {
                target,
                uid,
                resource_version,
                grace_period_s,
                propagation,
            } => {
                let options = delete_options(
                    &uid,
                    resource_version.as_deref(),
                    grace_period_s,
                    propagation,
                );
                self.delete(target, uid, options).await.map(Some)
            }
            Action::Finalize { name, object } => match self.finalize(name, &object).await {
                Err(Failure::NotFound(_)) => Ok(None),
                written => written.map(Some),
            },
            Action::RequireAbsent { target, uid } => {
                self.require_absent(&target, &uid).await.map(|()| None)
            }
            Action::RequireLive { target, uid } => {
                self.require_live(&target, &uid).await.map(|()| None)
            }
            Action::RequireFinalizer {
                target,
                uid,
                finalizer,
            } => self
                .require_finalizer(&target, &uid, finalizer)
                .await
                .map(|()| None),
            Action::RequireEmpty {
                resource,
                namespace,
            } => self
                .require_empty(&resource, &namespace)
                .await
                .map(|()| None),
            Action::RequireAllowed { review } => self.require_allowed(review).await.map(|()| None),
            Action::Certify {
                target,
                order,
                lineage,
                patch,
            } => {
                let patch = self.certify(&order, lineage.as_deref(), patch)?;
                let path = format!("{}/status", target.path());
                let response = self
                    .write(Method::PATCH, &path, Some(&patch), MERGE_PATCH)
                    .await?;
                Ok(Some(written(target, response)))
            }
            Action::AddToken {
                account,
                target,
                uid,
                mut patch,
            } => {
                let token = STANDARD.encode(self.token(&account, &target, &uid).await?);
                let mut secret = core_v1::Secret::edit(&mut patch);
                secret.data().create().entry("token").set(token);

                let response = self
                    .write(Method::PATCH, &target.path(), Some(&patch), MERGE_PATCH)
                    .await?;
                Ok(Some(written(target, response)))
            }
            Action::RequireUnused { claim } => self.require_unused(&claim).await.map(|()| None),
            Action::RemoveDirectory { node, name } => {
                let agent = Target::new(Resource::NODE, "", node).path();
                let path = format!("{agent}/proxy/volumes/{name}");
                self.request(Method::DELETE, &path, None, JSON)
                    .await
                    .map(|_| None)
            }
            Action::KeepDirectory { node, name, claim } => {
                let agent = Target::new(Resource::NODE, "", node).path();
                let path = format!("{agent}/proxy/volumes/{name}?keep={claim}");
                self.request(Method::DELETE, &path, None, JSON)
                    .await
                    .map(|_| None)
            }
            Action::CheckTypes { policy } => self.check_types(&policy).await.map(Some),
            Action::Event(record) => {
                self.events.record(record);
                Ok(None)
            }
        }
    }

    /// The request replaces the metadata too, so that is not taken from the cache.
    async fn finalize(&self, name: String, planned: &Value) -> Result<Written, Failure> {
        let target = Target::new(Resource::NAMESPACE, "", name);
        let mut object = self
            .request(Method::GET, &target.path(), None, JSON)
            .await?;
        let uid = typed::metadata(planned).uid();
        core_v1::Namespace::edit(&mut object)
            .metadata()
            .create()
            .uid()
            .set(uid);
        object["spec"] = planned["spec"].clone();

        let response = self
            .write(
                Method::PUT,
                &format!("{}/finalize", target.path()),
                Some(&object),
                JSON,
            )
            .await?;
        Ok(written(target, response))
    }

    async fn check_types(&self, policy: &ValidatingAdmissionPolicy) -> Result<Written, Failure> {
        let status = policy_status::applied_status(
            policy,
            &type_check::warnings(&self.client, policy).await?,
        );
        let target = Target::new(Resource::VALIDATING_ADMISSION_POLICY, "", policy.name());
        let path = format!(
            "{}/status?fieldManager={}&force=true",
            target.path(),
            policy_status::FIELD_MANAGER
        );
        let response = self
            .write(
                Method::PATCH,
                &path,
                Some(&status),
                "application/apply-patch+yaml",
            )
            .await?;
        Ok(written(target, response))
    }

    fn certify(
        &self,
        order: &CertificateOrder,
        lineage: Option<&str>,
        mut patch: Value,
    ) -> Result<Value, Failure> {
        let signer = self
            .signer
            .as_ref()
            .expect("controllers that certify run with a signer");
        let refused = |message| Failure::Rejected {
            code: 422,
            reason: "Invalid".into(),
            message,
        };
        let requester = lineage.and_then(Lineage::decode).unwrap_or_default();
        let certificate = STANDARD.encode(signer.sign(order, requester).map_err(refused)?);

        let mut request = certificates_v1::CertificateSigningRequest::edit(&mut patch);
        request.status().create().certificate().set(certificate);
        Ok(patch)
    }

    /// A token that is valid as long as a Secret exists.
    async fn token(&self, account: &Key, secret: &Target, uid: &str) -> Result<String, Failure> {
        let path = format!(
            "{}/{}/token",
            Resource::SERVICE_ACCOUNT.path(&account.namespace),
            account.name
        );
        let bound =
            json!({"apiVersion": "v1", "kind": "Secret", "name": secret.key.name, "uid": uid});
        let spec = json!({"expirationSeconds": TOKEN_EXPIRATION_S_MAX, "boundObjectRef": bound});
        let request =
            json!({"apiVersion": "authentication.k8s.io/v1", "kind": "TokenRequest", "spec": spec});

        let answer = self
            .request(Method::POST, &path, Some(&request), JSON)
            .await?;
        let status = authentication_v1::TokenRequest::of(&answer).status();
        Ok(status.token().to_owned())
    }

    async fn require_allowed(&self, review: Value) -> Result<(), Failure> {
        let path = "/apis/authorization.k8s.io/v1/subjectaccessreviews";
        let review = json!({"apiVersion": "authorization.k8s.io/v1", "kind": "SubjectAccessReview", "spec": review});
        let answer = self
            .request(Method::POST, path, Some(&review), JSON)
            .await?;
        let status = authorization_v1::SubjectAccessReview::of(&answer).status();
        if status.allowed() {
            return Ok(());
        }
        let spec = authorization_v1::SubjectAccessReview::of(&review).spec();
        Err(Failure::NotAllowed(
            spec.resource_attributes().json().to_string(),
        ))
    }

    async fn require_absent(&self, target: &Target, uid: &str) -> Result<(), Failure> {
        match self.request(Method::GET, &target.path(), None, JSON).await {
            Ok(found) if uid.is_empty() || typed::metadata(&found).uid() == uid => {
                Err(Failure::StillExists(target.path()))
            }
            Ok(_) | Err(Failure::NotFound(_)) => Ok(()),
            Err(failure) => Err(failure),
        }
    }

    async fn require_live(&self, target: &Target, uid: &str) -> Result<(), Failure> {
        let path = target.path();
        let found = self.request(Method::GET, &path, None, JSON).await?;

        let metadata = typed::metadata(&found);
        if metadata.uid() != uid || metadata.deletion_timestamp().is_some() {
            return Err(Failure::Conflict(format!("{path} has been deleted")));
        }
        Ok(())
    }

    async fn require_finalizer(
        &self,
        target: &Target,
        uid: &str,
        finalizer: &str,
    ) -> Result<(), Failure> {
        let path = target.path();
        let found = self.request(Method::GET, &path, None, JSON).await?;

        let metadata = typed::metadata(&found);
        if metadata.uid() != uid || metadata.finalizers().iter().all(|name| name != finalizer) {
            return Err(Failure::Conflict(format!("{path} has lost {finalizer}")));
        }
        Ok(())
    }

    /// Deletes the namespace's objects of this kind. Fails if there were any.
    async fn require_empty(&self, resource: &Resource, namespace: &str) -> Result<(), Failure> {
        let path = resource.path(namespace);
        let page = format!("{path}?limit={}", limits::LIST_PAGE);
        let list = match self.request(Method::GET, &page, None, JSON).await {
            // The kind is no longer served, or cannot be listed.
            Err(Failure::NotFound(_) | Failure::Rejected { code: 405, .. }) => return Ok(()),
            other => other?,
        };

        let items = list["items"]
            .as_array()
            .map(Vec::as_slice)
            .unwrap_or_default();
        let mut deletions = Vec::new();
        for metadata in items
            .iter()
            .map(typed::metadata)
            .filter(|m| m.deletion_timestamp().is_none())
        {
            let target = Target::new(resource.clone(), namespace, metadata.name());
            let uid = metadata.uid().to_owned();
            let options = delete_options(&uid, None, None, Some(Propagation::Background));
            deletions.push(self.delete(target, uid, options));
        }

        let results: Vec<_> = futures::stream::iter(deletions)
            .buffered(limits::REQUESTS_AT_ONCE_MAX)
            .collect()
            .await;
        results.into_iter().collect::<Result<Vec<_>, _>>()?;

        // Finalizers may keep deleted objects, and there may be more pages. Only an empty list is
        // proof.
        if items.is_empty() {
            Ok(())
        } else {
            Err(Failure::StillExists(format!(
                "{} {}",
                items.len(),
                resource.plural
            )))
        }
    }

    async fn require_unused(&self, claim: &PersistentVolumeClaim) -> Result<(), Failure> {
        let list = self
            .request(
                Method::GET,
                &Resource::POD.path(claim.namespace()),
                None,
                JSON,
            )
            .await?;
        let pods = list["items"]
            .as_array()
            .into_iter()
            .flatten()
            .filter_map(|pod| Pod::from_value(pod).ok());
        match pods.into_iter().find(|pod| volumes::is_using(pod, claim)) {
            Some(pod) => Err(Failure::StillExists(format!("pod {}", pod.key()))),
            None => Ok(()),
        }
    }

    async fn delete(
        &self,
        target: Target,
        uid: String,
        options: Value,
    ) -> Result<Written, Failure> {
        match self
            .write(Method::DELETE, &target.path(), Some(&options), JSON)
            .await
        {
            Ok(response) if response.kind == "Status" => Ok(removed(target, uid)),
            Ok(response) => Ok(written(target, response)),
            Err(Failure::NotFound(_)) => Ok(removed(target, uid)),
            Err(failure) => Err(failure),
        }
    }

    async fn request(
        &self,
        method: Method,
        path: &str,
        body: Option<&Value>,
        media_type: &str,
    ) -> Result<Value, Failure> {
        request(&self.client, method, path, body, media_type).await
    }

    /// A request that is answered with the written object.
    async fn write(
        &self,
        method: Method,
        path: &str,
        body: Option<&Value>,
        media_type: &str,
    ) -> Result<Untyped, Failure> {
        parse(&send(&self.client, method, path, body, media_type).await?)
    }
}

/// Returns the namespace of an action of which a plan may have many. A cluster-scoped object has an
/// empty namespace.
fn written_namespace(action: &Action) -> Option<&str> {
    match action {
        Action::Create { namespace, .. } => Some(namespace),
        Action::Patch { target, .. } | Action::Delete { target, .. } => Some(&target.key.namespace),
        _ => None,
    }
}

fn target_name(action: &Action) -> String {
    match action {
        Action::Create { object, .. } => typed::metadata(object).name().to_owned(),
        Action::Patch { target, .. }
        | Action::Delete { target, .. }
        | Action::RequireAbsent { target, .. }
        | Action::RequireLive { target, .. }
        | Action::RequireFinalizer { target, .. }
        | Action::Certify { target, .. }
        | Action::AddToken { target, .. } => target.key.name.clone(),
        Action::Finalize { name, .. } => name.clone(),
        Action::RemoveDirectory { name, .. } | Action::KeepDirectory { name, .. } => name.clone(),
        Action::RequireEmpty { .. }
        | Action::RequireAllowed { .. }
        | Action::RequireUnused { .. }
        | Action::CheckTypes { .. }
        | Action::Event(_) => String::new(),
    }
}

fn delete_options(
    uid: &str,
    resource_version: Option<&str>,
    grace_period_s: Option<u32>,
    propagation: Option<Propagation>,
) -> Value {
    let policy = propagation.map(|propagation| match propagation {
        Propagation::Background => "Background",
        Propagation::Foreground => "Foreground",
        Propagation::Orphan => "Orphan",
    });
    json!(DeleteOptions {
        api_version: Some("v1".to_owned()),
        kind: Some("DeleteOptions".to_owned()),
        preconditions: Some(Preconditions {
            uid: Some(uid.to_owned()),
            resource_version: resource_version.map(str::to_owned),
        }),
        grace_period_seconds: grace_period_s.map(i64::from),
        propagation_policy: policy.map(str::to_owned),
        ..DeleteOptions::default()
    })
}

fn removed(target: Target, uid: String) -> Written {
    Written::Removed {
        resource: target.resource,
        key: target.key,
        uid,
    }
}

/// The response to a write may show the final state of an object: once nothing delays its deletion,
/// it is gone.
fn written(target: Target, response: Untyped) -> Written {
    let metadata = &response.metadata;
    // A namespace also has finalizers in its spec.
    let has_finalizers = |fields: Value| {
        !core_v1::Namespace::of(&fields)
            .spec()
            .finalizers()
            .is_empty()
    };
    let is_held = || {
        metadata.finalizers.as_ref().is_some_and(|f| !f.is_empty())
            || metadata
                .deletion_grace_period_seconds
                .is_some_and(|s| s > 0)
            || response.fields().is_ok_and(has_finalizers)
    };

    if metadata.is_terminating() && !is_held() {
        return removed(target, metadata.uid().to_owned());
    }
    Written::Object(target.resource, Box::new(response))
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};

    use http::Request;
    use kontiki_informers::events;
    use kube::client::Body;
    use tokio::sync::Notify;

    use super::*;

    #[tokio::test]
    async fn replicas_are_read_from_the_scale_subresource() {
        let api = tower::service_fn(|request: Request<Body>| {
            let path = "/apis/apps/v1/namespaces/a/statefulsets/db/scale";
            assert_eq!(request.uri().path(), path);
            let scale = Body::from(br#"{"spec": {"replicas": 4}}"#.to_vec());
            std::future::ready(Ok::<_, Infallible>(http::Response::new(scale)))
        });
        let client = Client::new(api, "default");
        let events = EventRecorder::new(client.clone(), &events::queue().0);

        let metadata = serde_json::from_value(json!({"name": "db", "namespace": "a"})).unwrap();
        let owner = Vertex::of(Arc::new(Resource::STATEFUL_SET), &metadata);
        let plan = Plan {
            scale_reads: vec![owner.clone()],
            ..Plan::nothing()
        };

        let outcome = Executor::new(client, events, None).run(plan).await;
        let replicas = Ok(4);
        assert_eq!(outcome.scales, [ScaleRead { owner, replicas }]);
    }

    #[tokio::test]
    async fn an_owner_that_is_terminating_or_replaced_is_not_live() {
        for (metadata, is_live) in [
            (json!({"uid": "1"}), true),
            (json!({"uid": "2"}), false),
            (
                json!({"uid": "1", "deletionTimestamp": "2026-01-01T00:00:00Z"}),
                false,
            ),
        ] {
            let api = tower::service_fn(move |_: Request<Body>| {
                let owner = Body::from(json!({"metadata": metadata}).to_string().into_bytes());
                std::future::ready(Ok::<_, Infallible>(http::Response::new(owner)))
            });
            let client = Client::new(api, "default");
            let events = EventRecorder::new(client.clone(), &events::queue().0);

            let target = Target::new(Resource::JOB, "a", "sum");
            let refusal = Failure::Conflict(format!("{} has been deleted", target.path()));
            let plan = Plan::one(Action::RequireLive {
                target,
                uid: "1".into(),
            });

            let outcome = Executor::new(client, events, None).run(plan).await;
            assert_eq!(outcome.failure, (!is_live).then_some(refusal));
        }
    }

    #[tokio::test]
    async fn many_plans_in_one_namespace_share_its_permits_for_writes() {
        let (sent, reached) = (Arc::new(AtomicUsize::new(0)), Arc::new(Notify::new()));
        let (count, last) = (sent.clone(), reached.clone());
        let api = tower::service_fn(move |request: Request<Body>| {
            if request.uri().path().contains("/last/") {
                last.notify_one();
            } else {
                count.fetch_add(1, Ordering::Relaxed);
            }
            std::future::pending::<Result<http::Response<Body>, Infallible>>()
        });
        let client = Client::new(api, "default");
        let executor = Executor::new(
            client.clone(),
            EventRecorder::new(client, &events::queue().0),
            None,
        );
        let run = |namespace: &str| {
            let create = Action::Create {
                resource: Resource::POD,
                namespace: namespace.into(),
                object: json!({}),
            };
            let mut plan = Plan::nothing();
            plan.then(vec![Step::from(create); limits::REQUESTS_AT_ONCE_MAX]);
            executor.run(plan)
        };
        tokio::select! {
            _ = futures::future::join_all(["busy", "busy", "busy", "last"].map(run)) => unreachable!("nothing is answered"),
            () = reached.notified() => {}
        }

        assert!(
            (1..=limits::REQUESTS_AT_ONCE_MAX).contains(&sent.load(Ordering::Relaxed)),
            "{sent:?}"
        );
    }
}
