//! The node authorizer: limits a node agent to its own node, the pods bound to it, and the objects
//! they refer to.
//!
//! It sees only a request's path and selector. [`crate::admission::node_restriction`] then checks
//! the written objects. [`BoundPods`] knows which objects the pods refer to.

mod pods;

use kontiki_rules::gateway;

pub use self::pods::{BoundPods, NoPods, Referent, first_reference, mentions};
use super::Verb::{Create, Delete, DeleteCollection, Get, List, Patch, Update, Watch};
use super::rbac::Roles as _;
use super::roles::{BUILT_IN, NODE_ROLE};
use super::{Attributes, Decision, ResourceRequest, Verb, rbac};

/// Namespace of the node leases.
pub(crate) const LEASES: &str = "kube-node-lease";

/// Authorizes a request from the agent of `node`.
#[must_use]
pub fn authorize(node: &str, request: &Attributes<'_>, pods: &dyn BoundPods) -> Decision {
    let Attributes::Resource(resource) = request else {
        return denied("");
    };
    let verb = Verb::parse(resource.verb);

    match (resource.group, resource.resource, resource.subresource) {
        ("", "secrets", "") if lists_gateways(resource) => Decision::Allowed,
        ("", "secrets", "") => authorize_read(node, resource, Referent::Secret, pods),
        ("", "configmaps", "") => authorize_read(node, resource, Referent::ConfigMap, pods),
        ("", "persistentvolumeclaims", "") if verb == Get => {
            authorize_read(node, resource, Referent::Claim, pods)
        }
        // A kubelet reports that it has grown a file system. NodeRestriction checks the fields.
        ("", "persistentvolumeclaims", "status") if matches!(verb, Update | Patch) => {
            related(node, resource, Referent::Claim, pods)
        }
        ("", "persistentvolumeclaims", _) => {
            denied("can only get individual resources of this type")
        }
        ("", "serviceaccounts", "token") if verb == Create => {
            related(node, resource, Referent::ServiceAccount, pods)
        }
        ("", "serviceaccounts", "") if verb == Get => {
            related(node, resource, Referent::ServiceAccount, pods)
        }
        ("", "serviceaccounts", _) => {
            denied("can only create tokens for individual service accounts")
        }
        ("", "pods", _) => authorize_pod(node, resource, pods),
        ("", "nodes", _) => authorize_node(resource),
        ("coordination.k8s.io", "leases", "") => authorize_lease(node, resource),
        ("certificates.k8s.io", "podcertificaterequests", "") => match verb {
            // NodeRestriction checks the body.
            Create => Decision::Allowed,
            List | Watch if is_scoped(node, resource) => Decision::Allowed,
            _ => denied(
                "can only create podcertificaterequests, get its own, and list/watch them with spec.nodeName field selector",
            ),
        },
        ("resource.k8s.io", "resourceclaims", "") if verb == Get => {
            authorize_read(node, resource, Referent::ResourceClaim, pods)
        }
        // For a single slice, the API server looks up whose it is.
        ("resource.k8s.io", "resourceslices", "") => match verb {
            // NodeRestriction checks the body.
            Create => Decision::Allowed,
            List | Watch | DeleteCollection if is_scoped(node, resource) => Decision::Allowed,
            List | Watch | DeleteCollection => denied(
                "can only list/watch/deletecollection resourceslices with nodeName field selector",
            ),
            _ => denied(&format!(
                "no relationship found between node '{node}' and this object"
            )),
        },
        ("storage.k8s.io", "csinodes", "") => match verb {
            // The name is in the body, which NodeRestriction checks.
            Create => Decision::Allowed,
            Get | Update | Patch | Delete if resource.name == node => Decision::Allowed,
            _ => denied("can only access CSINode with the same name as the requesting node"),
        },
        _ if BUILT_IN
            .role(NODE_ROLE)
            .unwrap_or_default()
            .iter()
            .any(|rule| rbac::allows(rule, request)) =>
        {
            Decision::Allowed
        }
        _ => denied(""),
    }
}

/// Every node serves every Gateway.
fn lists_gateways(request: &ResourceRequest<'_>) -> bool {
    let is_pinned = request
        .fields
        .is_some_and(|fields| fields.pinned("type") == Some(gateway::SECRET_TYPE));
    is_pinned
        && request.namespace == gateway::SECRET_NAMESPACE
        && matches!(Verb::parse(request.verb), List | Watch)
}

fn is_scoped(node: &str, request: &ResourceRequest<'_>) -> bool {
    request
        .fields
        .is_some_and(|fields| fields.pinned("spec.nodeName") == Some(node))
}

fn denied(why: &str) -> Decision {
    Decision::Denied(why.to_owned())
}

/// Allows reads of a single object, by name or by a selector that pins the name.
fn authorize_read(
    node: &str,
    request: &ResourceRequest<'_>,
    referent: Referent,
    pods: &dyn BoundPods,
) -> Decision {
    match Verb::parse(request.verb) {
        Get | List | Watch if request.namespace.is_empty() => {
            denied("can only read namespaced object of this type")
        }
        Get | List | Watch if request.name.is_empty() => denied("No Object name found"),
        Get | List | Watch => related(node, request, referent, pods),
        _ => denied("can only read resources of this type"),
    }
}

fn related(
    node: &str,
    request: &ResourceRequest<'_>,
    referent: Referent,
    pods: &dyn BoundPods,
) -> Decision {
    if pods.refers_to(node, referent, request.namespace, request.name) {
        return Decision::Allowed;
    }
    Decision::Unrelated(format!(
        "no relationship found between node '{node}' and this object"
    ))
}

/// NodeRestriction, which sees the pod, checks writes.
fn authorize_pod(node: &str, request: &ResourceRequest<'_>, pods: &dyn BoundPods) -> Decision {
    match (request.subresource, Verb::parse(request.verb)) {
        ("", List | Watch) => match (is_scoped(node, request), request.name) {
            (true, _) => Decision::Allowed,
            (false, "") => denied("can only list/watch pods with spec.nodeName field selector"),
            (false, _) => related(node, request, Referent::Pod, pods),
        },
        ("", Get) => related(node, request, Referent::Pod, pods),
        ("", Create | Delete) | ("status", Update | Patch) | ("eviction", Create) => {
            Decision::Allowed
        }
        _ => denied(""),
    }
}

fn authorize_node(request: &ResourceRequest<'_>) -> Decision {
    match (request.subresource, Verb::parse(request.verb)) {
        // NodeRestriction checks whose Node it is.
        ("", Create) | ("" | "status", Update | Patch) => Decision::Allowed,
        // Upstream limits agents to their own node. Ours route packets to the pods of all others.
        ("", Get | List | Watch) => Decision::Allowed,
        _ => denied(""),
    }
}

fn authorize_lease(node: &str, request: &ResourceRequest<'_>) -> Decision {
    match Verb::parse(request.verb) {
        Get | Create | Update | Patch | Delete if request.namespace != LEASES => denied(&format!(
            "can only access leases in the \"{LEASES}\" system namespace"
        )),
        Create => Decision::Allowed,
        Get | Update | Patch | Delete if request.name == node => Decision::Allowed,
        Get | Update | Patch | Delete => {
            denied("can only access node lease with the same name as the requesting node")
        }
        _ => denied("can only get, create, update, patch, or delete a node lease"),
    }
}

#[cfg(test)]
mod tests;
