//! CertificateSigningRequests: approves those of kubelets, signs approved ones for the cluster's
//! own signers, and deletes old ones.

mod signers;

use std::time::Duration;

use k8s_openapi::api::certificates::v1::{
    CertificateSigningRequest, CertificateSigningRequestCondition, CertificateSigningRequestSpec,
};
use k8s_openapi::jiff::Timestamp;
use kontiki_auth::authentication::certificate::EPOCH_EXTRA;
use kontiki_auth::authentication::lineage::LINEAGE_EXTRA;
use kontiki_auth::authentication::user::{BOOTSTRAP_PREFIX, NODE_PREFIX};
use kontiki_auth::limits::CERTIFICATE_LIFETIME;
use kontiki_auth::pki::signer::{CertificateOrder, Epoch};
use kontiki_informers::action::Action;
use kontiki_informers::object;
use kontiki_informers::object::Object;
use kontiki_informers::resource::{Key, Resource};
use kontiki_kinds::catalog::certificates::certificate_signing_request::{Subject, subject_of};
use kontiki_tls::x509;
use serde_json::{Value, json};

use self::signers::Refusal;
use super::cluster::{Changed, Cluster};
use super::controller::Controller;
use super::plan::{Attempt, Plan};
use crate::cluster::nodes::is_ready;

const KIND: Resource = Resource::CERTIFICATE_SIGNING_REQUEST;
/// How long requests are kept once they have been decided.
const DECIDED_KEPT: Duration = Duration::from_secs(60 * 60);
/// How long requests wait for a decision or a certificate.
const PENDING_KEPT: Duration = Duration::from_secs(24 * 60 * 60);
/// For how long a request with a join token is approved automatically. A kubelet asks again after
/// 15 minutes.
const BOOTSTRAP_TIMEOUT: Duration = Duration::from_secs(5 * 60);
/// Poll interval while a request waits for the node with its name to stop.
const TAKEN_NAME_INTERVAL: Duration = Duration::from_secs(5);
/// Shorter lifetimes are extended to this.
const LIFETIME_MIN: Duration = Duration::from_secs(10 * 60);

#[derive(Debug)]
pub(crate) struct CertificateRequests;

impl Controller for CertificateRequests {
    fn name(&self) -> &'static str {
        "certificate-controller"
    }

    fn affected(&self, _cluster: &Cluster, changed: &Changed, keys: &mut Vec<Key>) {
        if let Changed::CertificateSigningRequest(change) = changed {
            keys.push(change.object().key());
        }
    }

    fn reconcile(&self, cluster: &Cluster, key: &Key, attempt: &Attempt, now: Timestamp) -> Plan {
        let Some(request) = cluster.certificate_requests.get(key) else {
            return Plan::nothing();
        };

        let expires = expiry(request);
        if expires.is_some_and(|at| at <= now) {
            return Plan::one(Action::Delete {
                target: object::target(&KIND, request.as_ref()),
                uid: request.uid().to_owned(),
                resource_version: Some(request.resource_version().to_owned()),
                grace_period_s: None,
                propagation: None,
            });
        }

        let has = |name| condition(request, name).is_some();
        let mut plan = if is_issued(request) || has("Denied") || has("Failed") {
            Plan::nothing()
        } else if has("Approved") {
            sign(request, now)
        } else {
            approve(cluster, request, attempt, now)
        };

        if let Some(at) = expires {
            plan.wake(at);
        }
        plan
    }
}

/// When the request is deleted.
fn expiry(request: &CertificateSigningRequest) -> Option<Timestamp> {
    let updated = |name| {
        condition(request, name)?
            .last_update_time
            .as_ref()
            .map(|time| time.0)
    };

    let mut decided = vec![updated("Denied"), updated("Failed")];
    let mut pending = Vec::new();
    if is_issued(request) {
        decided.push(updated("Approved"));
    } else {
        pending.push(updated("Approved"));
    }

    let status = request.status.as_ref();
    let conditions = status.and_then(|status| status.conditions.as_ref());
    if conditions.is_none_or(Vec::is_empty) {
        pending.push(request.created_at());
    }

    let decided = decided.into_iter().flatten().map(|at| at + DECIDED_KEPT);
    let pending = pending.into_iter().flatten().map(|at| at + PENDING_KEPT);
    decided
        .chain(pending)
        .chain(certificate_expiry(request))
        .min()
}

fn certificate_expiry(request: &CertificateSigningRequest) -> Option<Timestamp> {
    let certificate = &request.status.as_ref()?.certificate.as_ref()?.0;
    let ends = x509::read_first(certificate, |certificate| certificate.not_after_s)?;
    Timestamp::from_second(ends).ok()
}

/// Approves kubelets that ask for a client certificate, if a role allows them to.
fn approve(
    cluster: &Cluster,
    request: &CertificateSigningRequest,
    attempt: &Attempt,
    now: Timestamp,
) -> Plan {
    let spec = &request.spec;
    let Ok(subject) = subject_of(&spec.request.0) else {
        return Plan::nothing();
    };
    let usages = spec.usages.as_deref().unwrap_or_default();
    if spec.signer_name != signers::KUBELET_CLIENT
        || !matches!(signers::check(spec, &subject, usages), Some(Ok(_)))
    {
        return Plan::nothing();
    }

    if spec
        .username
        .as_ref()
        .is_some_and(|name| name.starts_with(BOOTSTRAP_PREFIX))
    {
        // The token may have been deleted since.
        if request
            .created_at()
            .is_none_or(|created| created + BOOTSTRAP_TIMEOUT < now)
        {
            return Plan::nothing();
        }

        // As when an agent joins, a token does not take over the name of a running node, and with
        // it its Secrets.
        let name = subject
            .common_name
            .strip_prefix(NODE_PREFIX)
            .unwrap_or_default();
        let node = cluster.nodes.get(&Key::cluster(name));
        if node.is_some_and(|node| is_ready(node)) {
            return Plan {
                wake_at: Some(now + TAKEN_NAME_INTERVAL),
                ..Plan::nothing()
            };
        }
    }

    // Either permission suffices, but a plan can only require one. So attempts alternate.
    let asks_for_itself = spec.username.as_deref() == Some(&subject.common_name)
        && attempt.failures.is_multiple_of(2);
    let (permission, message) = if asks_for_itself {
        (
            "selfnodeclient",
            "Auto approving self kubelet client certificate after SubjectAccessReview.",
        )
    } else {
        (
            "nodeclient",
            "Auto approving kubelet client certificate after SubjectAccessReview.",
        )
    };
    let review = json!({
        "user": spec.username, "uid": spec.uid, "groups": spec.groups, "extra": spec.extra,
        "resourceAttributes": {
            "group": KIND.group, "version": "*", "resource": KIND.plural, "subresource": permission, "verb": "create",
        },
    });

    let mut plan = Plan::one(Action::RequireAllowed { review });
    let patch = with_condition(request, "Approved", "AutoApproved", message, now);
    plan.then([Action::Patch {
        target: object::target(&KIND, request),
        subresource: Some("approval"),
        patch,
    }
    .into()]);
    plan
}

/// Signs a request for one of the cluster's own signers, or marks it as failed if it breaks their
/// rules.
fn sign(request: &CertificateSigningRequest, now: Timestamp) -> Plan {
    let spec = &request.spec;
    let target = object::target(&KIND, request);
    let usages = spec.usages.as_deref().unwrap_or_default();
    let checked = match subject_of(&spec.request.0) {
        Ok(subject) => {
            signers::check(spec, &subject, usages).map(|it| it.map(|usages| (subject, usages)))
        }
        // An older release has stored it.
        Err(why) => signers::is_own(&spec.signer_name).then_some(Err(Refusal::Unreadable(why))),
    };

    match checked {
        // The request is for another signer.
        None => Plan::nothing(),
        Some(Ok((subject, usages))) => {
            let lifetime = spec
                .expiration_seconds
                .and_then(|seconds| u64::try_from(seconds).ok());
            let lifetime = lifetime.map_or(CERTIFICATE_LIFETIME, Duration::from_secs);
            let lifetime = lifetime.clamp(LIFETIME_MIN, CERTIFICATE_LIFETIME);
            let order = CertificateOrder {
                request_pem: spec.request.0.clone(),
                usages,
                lifetime,
                epoch: epoch(spec, &subject),
            };
            Plan::one(Action::Certify {
                target,
                order,
                lineage: extra(spec, LINEAGE_EXTRA).map(str::to_owned),
                patch: object::guarded(request, json!({"status": {}})),
            })
        }
        Some(Err(why)) => {
            let patch = with_condition(
                request,
                "Failed",
                "SignerValidationFailure",
                &why.to_string(),
                now,
            );
            Plan::one(Action::Patch {
                target,
                subresource: Some("status"),
                patch,
            })
        }
    }
}

/// A request with a node's certificate or a join token stays in the epoch in which it was made, so
/// that it cannot outrun the deletion of the Node.
fn epoch(spec: &CertificateSigningRequestSpec, subject: &Subject) -> Option<Epoch> {
    let node = subject.common_name.strip_prefix(NODE_PREFIX)?;
    let requester = spec.username.as_deref().unwrap_or_default();
    let stated = extra(spec, EPOCH_EXTRA).and_then(|epoch| epoch.parse().ok());

    Some(match stated {
        _ if requester == subject.common_name => Epoch::Inherited(stated.unwrap_or(0)),
        Some(epoch) if requester.starts_with(BOOTSTRAP_PREFIX) => Epoch::Inherited(epoch),
        _ => Epoch::Current {
            node: node.to_owned(),
        },
    })
}

fn extra<'a>(spec: &'a CertificateSigningRequestSpec, key: &str) -> Option<&'a str> {
    spec.extra.as_ref()?.get(key)?.first().map(String::as_str)
}

fn with_condition(
    request: &CertificateSigningRequest,
    kind: &str,
    reason: &str,
    message: &str,
    now: Timestamp,
) -> Value {
    let old = request
        .status
        .iter()
        .flat_map(|status| status.conditions.iter().flatten());
    let mut conditions: Vec<Value> = old.map(|condition| json!(condition)).collect();
    conditions.push(json!({
        "type": kind, "status": "True", "reason": reason, "message": message, "lastUpdateTime": object::time(now),
    }));
    object::guarded(request, json!({"status": {"conditions": conditions}}))
}

fn condition<'a>(
    request: &'a CertificateSigningRequest,
    kind: &str,
) -> Option<&'a CertificateSigningRequestCondition> {
    request
        .status
        .as_ref()?
        .conditions
        .as_ref()?
        .iter()
        .find(|condition| condition.type_ == kind)
}

fn is_issued(request: &CertificateSigningRequest) -> bool {
    request
        .status
        .as_ref()
        .and_then(|status| status.certificate.as_ref())
        .is_some_and(|pem| !pem.0.is_empty())
}

#[cfg(test)]
mod tests;
