//! NodeRestriction: limits the objects that a node agent may write to its own.
//!
//! Every write passes the stored object and its replacement after defaulting, so the kind of
//! request makes no difference. Other users always pass.

mod rivalry;

use std::collections::BTreeSet;

use kontiki_kinds::admission::{Attributes, Operation, Plugin, View};
use kontiki_kinds::catalog::certificates::certificate_signing_request::subject;
use kontiki_kinds::catalog::core::pod::{MIRROR, is_mirror};
use kontiki_kinds::catalog::{Kind, User};
use kontiki_rules::keywords::{Keyword, KindName};
use kontiki_rules::node_labels::is_agent_label;
use kontiki_schema::status::ApiError;
use kontiki_schema::typed::{
    self, authentication_v1, certificates_v1, core_v1, meta_v1, resource_v1,
};
use serde_json::{Map, Value, json};

use crate::authentication::token::BoundKind;
use crate::authentication::token_request::{account_mismatch, uid_mismatch};
use crate::authentication::user::{node_name, of_node};
use crate::authorization::node::{LEASES, NoPods, first_reference};
use crate::authorization::rbac::roles_in;
use crate::authorization::{self, Decision, ResourceRequest, authorize};

const FOREIGN_LEASE: &str = "can only access node lease with the same name as the requesting node";
const FOREIGN_SLICE: &str =
    "can only access ResourceSlice with the same NodeName as the requesting node";

/// The resources of which an agent may write only some objects, or some fields.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Restricted {
    Pod,
    Node,
    CsiNode,
    Lease,
    VolumeClaim,
    ResourceSlice,
    SigningRequest,
}

impl Restricted {
    fn of(kind: &Kind) -> Option<Self> {
        Some(match (kind.group.as_str(), kind.resource.as_str()) {
            ("", "pods") => Self::Pod,
            ("", "nodes") => Self::Node,
            ("storage.k8s.io", "csinodes") => Self::CsiNode,
            ("coordination.k8s.io", "leases") => Self::Lease,
            ("", "persistentvolumeclaims") => Self::VolumeClaim,
            ("resource.k8s.io", "resourceslices") => Self::ResourceSlice,
            ("certificates.k8s.io", "certificatesigningrequests") => Self::SigningRequest,
            _ => return None,
        })
    }
}

/// The plugin for writes; token requests call [`check_token`].
#[derive(Debug)]
pub(crate) struct NodeRestriction;

impl Plugin for NodeRestriction {
    fn name(&self) -> &'static str {
        "NodeRestriction"
    }

    fn validate(
        &self,
        write: &Attributes<'_>,
        object: &Value,
        view: &dyn View,
    ) -> Result<(), ApiError> {
        let Attributes {
            user,
            kind,
            operation,
            ..
        } = *write;
        if node_name(user).is_some()
            && Restricted::of(kind) == Some(Restricted::Node)
            && let Some(why) = rivalry::refusal(write.old.unwrap_or(&Value::Null), object, view)
        {
            return Err(write.forbidden(&why));
        }

        let Some(old) = write.old else {
            if let Some(node) = node_name(user)
                && write.is("certificates.k8s.io", "podcertificaterequests")
            {
                let get = |resource: &str, namespace: Option<&str>, name: &str| {
                    view.get("", resource, namespace, name)
                };
                let request = certificates_v1::PodCertificateRequest::of(object);
                let is_granted = || is_granted_signer(user, request, view);
                return pod_certificate_error(node, request, get, is_granted)
                    .map_or(Ok(()), |why| Err(write.forbidden(&why)));
            }

            let uid = |node: &str| {
                view.get("", "nodes", None, node)
                    .map(|node| typed::metadata(&node).uid().to_owned())
            };
            return check_new(user, kind, object, uid);
        };

        check_existing(user, kind, old, operation)?;
        if operation == Operation::Update {
            check_change(user, kind, old, object)
        } else {
            Ok(())
        }
    }
}

/// Checks that the user may update or delete `old`.
///
/// # Errors
/// 403 for an agent if the object belongs to another node.
pub(crate) fn check_existing(
    user: &User,
    kind: &Kind,
    old: &Value,
    operation: Operation,
) -> Result<(), ApiError> {
    let Some(node) = node_name(user) else {
        return Ok(());
    };
    let is_own = match Restricted::of(kind) {
        Some(Restricted::Pod) => core_v1::Pod::of(old).spec().node_name() == node,
        Some(Restricted::Node | Restricted::CsiNode) => typed::metadata(old).name() == node,
        Some(Restricted::ResourceSlice) if operation == Operation::Delete => {
            is_own_slice(node, old)
        }
        Some(Restricted::Lease) => is_own_lease(node, old),
        _ => true,
    };

    if is_own {
        Ok(())
    } else {
        Err(forbidden(
            kind,
            old,
            &foreign_object(node, kind, old, operation),
        ))
    }
}

/// Says that `old` belongs to another node.
fn foreign_object(node: &str, kind: &Kind, old: &Value, operation: Operation) -> String {
    match (Restricted::of(kind), operation) {
        (Some(Restricted::Pod), Operation::Update) => format!(
            "node \"{node}\" can only update pod status for pods with spec.nodeName set to itself"
        ),
        (Some(Restricted::Pod), Operation::Delete) => {
            format!("node \"{node}\" can only delete pods with spec.nodeName set to itself")
        }
        (Some(Restricted::Lease), _) => FOREIGN_LEASE.to_owned(),
        (Some(Restricted::ResourceSlice), _) => FOREIGN_SLICE.to_owned(),
        _ => format!(
            "node \"{node}\" is not allowed to modify {} \"{}\"",
            kind.singular,
            typed::metadata(old).name()
        ),
    }
}

/// Checks an update, after [`check_existing`].
///
/// # Errors
/// 403 for an agent that changes the taints, owners or restricted labels of its node, the labels or
/// claims of a pod, or more of a PersistentVolumeClaim than its expansion does.
pub(crate) fn check_change(
    user: &User,
    kind: &Kind,
    old: &Value,
    new: &Value,
) -> Result<(), ApiError> {
    let Some(node) = node_name(user) else {
        return Ok(());
    };
    let old_node = core_v1::Node::of(old);
    let new_node = core_v1::Node::of(new);

    let refuse = |why: &str| Err(forbidden(kind, old, &format!("node \"{node}\" {why}")));
    match Restricted::of(kind) {
        Some(Restricted::Pod) if !changed_labels(old, new).is_empty() => {
            refuse("cannot update labels through pod status")
        }
        // With them, a node could read the claims of other pods.
        Some(Restricted::Pod) if changes_claim_statuses(old, new) => {
            refuse("cannot update resource claim statuses")
        }
        Some(Restricted::VolumeClaim) if without_expansion(old) != without_expansion(new) => {
            refuse(
                "is not allowed to update fields other than status.quantity and status.conditions",
            )
        }
        // The garbage collector would delete the Node, which could then register without its taints
        // (CVE-2025-5187).
        Some(Restricted::Node)
            if old_node.metadata().owner_references() != new_node.metadata().owner_references() =>
        {
            refuse("is not allowed to modify ownerReferences")
        }
        Some(Restricted::Node) if old_node.spec().taints() != new_node.spec().taints() => {
            refuse("is not allowed to modify taints")
        }
        Some(Restricted::Node) if pod_ranges(old_node) != pod_ranges(new_node) => {
            Err(forbidden(kind, old, &chooses_pod_range(node)))
        }
        Some(Restricted::Node) => match forbidden_labels(old, new) {
            Some(labels) => Err(forbidden(
                kind,
                old,
                &format!("is not allowed to modify labels: {labels}"),
            )),
            None => Ok(()),
        },
        _ => Ok(()),
    }
}

fn changes_claim_statuses(old: &Value, new: &Value) -> bool {
    let old = core_v1::Pod::of(old).status();
    let new = core_v1::Pod::of(new).status();

    old.resource_claim_statuses() != new.resource_claim_statuses()
        || old.extended_resource_claim_status() != new.extended_resource_claim_status()
        || old.node_allocatable_resource_claim_statuses()
            != new.node_allocatable_resource_claim_statuses()
}

/// What a node must leave alone in a claim.
fn without_expansion(claim: &Value) -> Value {
    let mut claim = claim.clone();
    let status = json!({"capacity": null, "conditions": null, "allocatedResources": null, "allocatedResourceStatuses": null});

    // In a merge patch, `null` removes a field.
    json_patch::merge(
        &mut claim,
        &json!({"metadata": {"resourceVersion": null, "managedFields": null}, "status": status}),
    );
    claim
}

/// Checks a new object. `node_uid` looks up the uid of a Node by name.
///
/// # Errors
/// 403 for an agent, unless it is its own Node or lease, or a mirror pod without references to
/// other objects.
pub(crate) fn check_new(
    user: &User,
    kind: &Kind,
    new: &Value,
    node_uid: impl Fn(&str) -> Option<String>,
) -> Result<(), ApiError> {
    let Some(node) = node_name(user) else {
        return Ok(());
    };

    match Restricted::of(kind) {
        Some(Restricted::Pod) => {
            match mirror_pod_error(node, core_v1::Pod::of(new), node_uid(node).as_deref()) {
                Some(why) => Err(forbidden(kind, new, &why)),
                None => Ok(()),
            }
        }
        Some(Restricted::Node | Restricted::CsiNode) if typed::metadata(new).name() != node => {
            let why = format!(
                "node \"{node}\" is not allowed to modify node \"{}\"",
                typed::metadata(new).name()
            );
            Err(forbidden(kind, new, &why))
        }
        Some(Restricted::Node)
            if pod_ranges(core_v1::Node::of(new))
                != pod_ranges(core_v1::Node::of(&Value::Null)) =>
        {
            Err(forbidden(kind, new, &chooses_pod_range(node)))
        }
        // An owner would take the Node away later, with any taints that an administrator has added
        // since.
        Some(Restricted::Node) if !typed::metadata(new).owner_references().is_empty() => {
            Err(forbidden(
                kind,
                new,
                &format!("node \"{node}\" is not allowed to set ownerReferences"),
            ))
        }
        Some(Restricted::Node) => match forbidden_labels(&Value::Null, new) {
            Some(labels) => {
                let why =
                    format!("node \"{node}\" is not allowed to set the following labels: {labels}");
                Err(forbidden(kind, new, &why))
            }
            None => Ok(()),
        },
        Some(Restricted::ResourceSlice) if !is_own_slice(node, new) => {
            Err(forbidden(kind, new, FOREIGN_SLICE))
        }
        Some(Restricted::Lease) if !is_own_lease(node, new) => {
            Err(forbidden(kind, new, FOREIGN_LEASE))
        }
        Some(Restricted::SigningRequest)
            if !is_own_certificate(
                node,
                certificates_v1::CertificateSigningRequest::of(new).spec(),
            ) =>
        {
            let why = format!("can only create a node CSR with CN={}", of_node(node));
            Err(forbidden(kind, new, &why))
        }
        _ => Ok(()),
    }
}

/// The addresses of the node's pods. With those of another node, an agent would receive its
/// traffic.
fn pod_ranges(node: core_v1::Node<'_>) -> (&str, &[Value]) {
    (node.spec().pod_cidr(), node.spec().pod_cidrs().as_slice())
}

fn chooses_pod_range(node: &str) -> String {
    format!("node \"{node}\" is not allowed to choose spec.podCIDR")
}

/// Whether a request for a node's certificate names this node.
fn is_own_certificate(
    node: &str,
    spec: certificates_v1::CertificateSigningRequestSpec<'_>,
) -> bool {
    let is_for_node = [
        "kubernetes.io/kube-apiserver-client-kubelet",
        "kubernetes.io/kubelet-serving",
    ]
    .contains(&spec.signer_name());
    !is_for_node || subject(spec.json()).is_ok_and(|subject| subject.common_name == of_node(node))
}

/// Whether a role lets the node ask a signer that the pod does not mount.
fn is_granted_signer(
    user: &User,
    request: certificates_v1::PodCertificateRequest<'_>,
    view: &dyn View,
) -> bool {
    // In a role, a slash would start a subresource.
    let signer = request.spec().signer_name().replace('/', ":");
    let right = authorization::Attributes::Resource(ResourceRequest {
        verb: "request-serviceaccounts-podcertificate-signer",
        group: "certificates.k8s.io",
        resource: &signer,
        namespace: request.metadata().namespace(),
        name: request.spec().service_account_name(),
        ..ResourceRequest::default()
    });

    matches!(
        authorize(user, &right, &*roles_in(view), &NoPods),
        Decision::Allowed
    )
}

/// Signers believe what a PodCertificateRequest says about its pod, so all of it must be true.
fn pod_certificate_error(
    node: &str,
    request: certificates_v1::PodCertificateRequest<'_>,
    get: impl Fn(&str, Option<&str>, &str) -> Option<Value>,
    is_granted_signer: impl FnOnce() -> bool,
) -> Option<String> {
    let spec = request.spec();
    let namespace = Some(request.metadata().namespace());
    let named = |resource: &str, namespace: Option<&str>, name: &str, uid: &str| {
        get(resource, namespace, name).filter(|object| typed::metadata(object).uid() == uid)
    };

    if spec.node_name() != node || named("nodes", None, spec.node_name(), spec.node_uid()).is_none()
    {
        return Some(format!(
            "spec.nodeName and spec.nodeUID must be those of node \"{node}\""
        ));
    }

    let is_own = |pod: &Value| core_v1::Pod::of(pod).spec().node_name() == node && !is_mirror(pod);
    let Some(pod) = named("pods", namespace, spec.pod_name(), spec.pod_uid()).filter(is_own) else {
        return Some(format!(
            "spec.podName and spec.podUID must be those of a pod that is bound to node \"{node}\""
        ));
    };
    let pod = core_v1::Pod::of(&pod);

    let account = named(
        "serviceaccounts",
        namespace,
        spec.service_account_name(),
        spec.service_account_uid(),
    );
    if account.is_none() || spec.service_account_name() != pod.spec().service_account_name() {
        return Some(
            "spec.serviceAccountName and spec.serviceAccountUID must be those of the pod"
                .to_owned(),
        );
    }

    let mut sources = pod
        .spec()
        .volumes()
        .iter()
        .flat_map(|volume| volume.projected().sources());
    let is_mounted =
        sources.any(|source| source.pod_certificate().signer_name() == spec.signer_name());
    (!is_mounted && !is_granted_signer()).then(|| {
        format!(
            "the pod mounts no podCertificate of the signer {:?}",
            spec.signer_name()
        )
    })
}

/// Checks a TokenRequest for the account `name`. `pod` is the stored object of
/// `spec.boundObjectRef`.
///
/// # Errors
/// 403 for an agent, unless a pod on its node uses the account and mounts a token for that
/// audience, or one of the pod's CSI drivers asks for it.
pub fn check_token(
    user: &User,
    name: &str,
    request: &Value,
    pod: Option<&Value>,
    driver_audiences: &[String],
) -> Result<(), ApiError> {
    let Some(node) = node_name(user) else {
        return Ok(());
    };
    match token_error(
        node,
        name,
        authentication_v1::TokenRequest::of(request),
        pod,
        driver_audiences,
    ) {
        Some(why) => Err(ApiError::forbidden("", "serviceaccounts", name, &why)),
        None => Ok(()),
    }
}

fn token_error(
    node: &str,
    account: &str,
    request: authentication_v1::TokenRequest<'_>,
    pod: Option<&Value>,
    driver_audiences: &[String],
) -> Option<String> {
    let reference = request.spec().bound_object_ref();
    let is_pod = BoundKind::of_reference(reference.kind()) == Some(BoundKind::Pod)
        && reference.api_version() == "v1";
    let pod = match pod {
        Some(pod) if is_pod => core_v1::Pod::of(pod),
        _ => return Some("node requested token not bound to a pod".to_owned()),
    };

    let uid = reference.uid();
    if uid.is_empty() {
        return Some("node requested token with a pod binding without a uid".to_owned());
    }
    if uid != pod.metadata().uid() {
        return Some(uid_mismatch(uid));
    }
    if pod.spec().node_name() != node {
        return Some(
            "node requested token bound to a pod scheduled on a different node".to_owned(),
        );
    }
    if pod.spec().service_account_name() != account {
        return Some(account_mismatch(account));
    }

    let audience = match request.spec().audiences().to_vec()[..] {
        [] => "",
        [audience] => audience,
        _ => return Some("node may only request 0 or 1 audiences".to_owned()),
    };

    // Otherwise a node could act as the pod towards any service that trusts the cluster's tokens.
    let is_wanted = mounts_token(pod, audience) || driver_audiences.iter().any(|it| it == audience);
    (!is_wanted).then(|| {
        let agent = of_node(node);
        format!("{agent} is not authorized to request tokens for audience {audience:?}")
    })
}

/// Whether the pod mounts a token for this audience; empty means the API server.
fn mounts_token(pod: core_v1::Pod<'_>, audience: &str) -> bool {
    let sources = pod
        .spec()
        .volumes()
        .iter()
        .flat_map(|volume| volume.projected().sources());
    let mut tokens = sources.filter_map(|source| source.service_account_token().present());
    tokens.any(|token| token.audience() == audience)
}

/// Why an agent may not create this pod, if so.
fn mirror_pod_error(node: &str, pod: core_v1::Pod<'_>, node_uid: Option<&str>) -> Option<String> {
    if !is_mirror(pod.json()) {
        return Some(format!(
            "pod does not have {MIRROR:?} annotation, node {node:?} can only create mirror pods"
        ));
    }

    let only = |what: &str| {
        Some(format!(
            "node {node:?} can only create pods with {what} set to itself"
        ))
    };
    if pod.spec().node_name() != node {
        return only("spec.nodeName");
    }

    let owner = match pod.metadata().owner_references().as_slice() {
        [owner] => meta_v1::OwnerReference::of(owner),
        [] => return only("an owner reference"),
        _ => return only("a single owner reference"),
    };
    if owner.api_version() != "v1" || !KindName::Node.is(owner.kind()) || owner.name() != node {
        return only("an owner reference");
    }
    if owner.controller() != Some(true) {
        return only("a controller owner reference");
    }
    if owner.block_owner_deletion() == Some(true) {
        return Some(format!(
            "node {node:?} must not set blockOwnerDeletion on an owner reference"
        ));
    }
    let expected = owner.uid();
    let got = node_uid.unwrap_or_default();
    if expected != got || got.is_empty() {
        return Some(format!(
            "node {node} UID mismatch: expected {expected} got {got}"
        ));
    }

    // Otherwise a node could give itself access to any object by naming it in a pod.
    first_reference(pod.json())
        .map(|what| format!("node {node:?} can not create pods that reference {what}"))
}

fn is_own_slice(node: &str, slice: &Value) -> bool {
    resource_v1::ResourceSlice::of(slice).spec().node_name() == Some(node)
}

fn is_own_lease(node: &str, lease: &Value) -> bool {
    typed::metadata(lease).namespace() == LEASES && typed::metadata(lease).name() == node
}

/// The changed labels that an agent must not change.
fn forbidden_labels(old: &Value, new: &Value) -> Option<String> {
    let labels: Vec<&str> = changed_labels(old, new)
        .into_iter()
        .filter(|key| !is_agent_label(key))
        .collect();
    (!labels.is_empty()).then(|| labels.join(", "))
}

/// Keys of added, removed and changed labels.
fn changed_labels<'a>(old: &'a Value, new: &'a Value) -> BTreeSet<&'a str> {
    let old = labels(old);
    let new = labels(new);
    let value = |labels: Option<&'a Map<String, Value>>, key: &str| {
        labels.and_then(|l| l.get(key)).cloned()
    };

    let keys = old
        .iter()
        .chain(&new)
        .flat_map(|labels| labels.keys())
        .map(String::as_str);
    keys.filter(|key| value(old, key) != value(new, key))
        .collect()
}

fn labels(object: &Value) -> Option<&Map<String, Value>> {
    typed::metadata(object).labels().json().as_object()
}

fn forbidden(kind: &Kind, object: &Value, why: &str) -> ApiError {
    ApiError::forbidden(
        &kind.group,
        &kind.resource,
        typed::metadata(object).name(),
        why,
    )
}

#[cfg(test)]
mod tests;
