//! The node authorizer: limits a node agent to its own node, the pods bound to it, and the objects
//! they refer to.
//!
//! It sees only a request's path and selector. [`crate::admission::node_restriction`] then checks
//! the written objects. [`BoundPods`] knows which objects the pods refer to.

mod pods;

use kontiki_rules::gateway;

pub use self::pods::{BoundPods, NoPods, Referent, first_reference, mentions};
use super::rbac::Roles as _;
use super::roles::{BUILT_IN, NODE_ROLE};
use super::{Attributes, Decision, ResourceRequest, rbac};

/// Namespace of the node leases.
pub(crate) const LEASES: &str = "kube-node-lease";

/// Authorizes a request from the agent of `node`.
#[must_use]
pub fn authorize(node: &str, request: &Attributes<'_>, pods: &dyn BoundPods) -> Decision {
    let Attributes::Resource(resource) = request else {
        return denied("");
    };
    match (resource.group, resource.resource, resource.subresource) {
        ("", "secrets", "") if lists_gateways(resource) => Decision::Allowed,
        ("", "secrets", "") => authorize_read(node, resource, Referent::Secret, pods),
        ("", "configmaps", "") => authorize_read(node, resource, Referent::ConfigMap, pods),
        ("", "persistentvolumeclaims", "") if resource.verb == "get" => {
            authorize_read(node, resource, Referent::Claim, pods)
        }
        // A kubelet reports that it has grown a file system. NodeRestriction checks the fields.
        ("", "persistentvolumeclaims", "status") if matches!(resource.verb, "update" | "patch") => {
            related(node, resource, Referent::Claim, pods)
        }
        ("", "persistentvolumeclaims", _) => {
            denied("can only get individual resources of this type")
        }
        ("", "serviceaccounts", "token") if resource.verb == "create" => {
            related(node, resource, Referent::ServiceAccount, pods)
        }
        ("", "serviceaccounts", "") if resource.verb == "get" => {
            related(node, resource, Referent::ServiceAccount, pods)
        }
        ("", "serviceaccounts", _) => {
            denied("can only create tokens for individual service accounts")
        }
        ("", "pods", _) => authorize_pod(node, resource, pods),
        ("", "nodes", _) => authorize_node(resource),
        ("coordination.k8s.io", "leases", "") => authorize_lease(node, resource),
        ("certificates.k8s.io", "podcertificaterequests", "") => match resource.verb {
            // NodeRestriction checks the body.
            "create" => Decision::Allowed,
            "list" | "watch" if is_scoped(node, resource) => Decision::Allowed,
            _ => denied(
                "can only create podcertificaterequests, get its own, and list/watch them with spec.nodeName field selector",
            ),
        },
        ("resource.k8s.io", "resourceclaims", "") if resource.verb == "get" => {
            authorize_read(node, resource, Referent::ResourceClaim, pods)
        }
        // For a single slice, the API server looks up whose it is.
        ("resource.k8s.io", "resourceslices", "") => match resource.verb {
            // NodeRestriction checks the body.
            "create" => Decision::Allowed,
            "list" | "watch" | "deletecollection" if is_scoped(node, resource) => Decision::Allowed,
            "list" | "watch" | "deletecollection" => denied(
                "can only list/watch/deletecollection resourceslices with nodeName field selector",
            ),
            _ => denied(&format!(
                "no relationship found between node '{node}' and this object"
            )),
        },
        ("storage.k8s.io", "csinodes", "") => match resource.verb {
            // The name is in the body, which NodeRestriction checks.
            "create" => Decision::Allowed,
            "get" | "update" | "patch" | "delete" if resource.name == node => Decision::Allowed,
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
        && matches!(request.verb, "list" | "watch")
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
    match request.verb {
        "get" | "list" | "watch" if request.namespace.is_empty() => {
            denied("can only read namespaced object of this type")
        }
        "get" | "list" | "watch" if request.name.is_empty() => denied("No Object name found"),
        "get" | "list" | "watch" => related(node, request, referent, pods),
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
    match (request.subresource, request.verb) {
        ("", "list" | "watch") => match (is_scoped(node, request), request.name) {
            (true, _) => Decision::Allowed,
            (false, "") => denied("can only list/watch pods with spec.nodeName field selector"),
            (false, _) => related(node, request, Referent::Pod, pods),
        },
        ("", "get") => related(node, request, Referent::Pod, pods),
        ("", "create" | "delete") | ("status", "update" | "patch") | ("eviction", "create") => {
            Decision::Allowed
        }
        _ => denied(""),
    }
}

fn authorize_node(request: &ResourceRequest<'_>) -> Decision {
    match (request.subresource, request.verb) {
        // NodeRestriction checks whose Node it is.
        ("", "create") | ("" | "status", "update" | "patch") => Decision::Allowed,
        // Upstream limits agents to their own node. Ours route packets to the pods of all others.
        ("", "get" | "list" | "watch") => Decision::Allowed,
        _ => denied(""),
    }
}

fn authorize_lease(node: &str, request: &ResourceRequest<'_>) -> Decision {
    match request.verb {
        "get" | "create" | "update" | "patch" | "delete" if request.namespace != LEASES => denied(
            &format!("can only access leases in the \"{LEASES}\" system namespace"),
        ),
        "create" => Decision::Allowed,
        "get" | "update" | "patch" | "delete" if request.name == node => Decision::Allowed,
        "get" | "update" | "patch" | "delete" => {
            denied("can only access node lease with the same name as the requesting node")
        }
        _ => denied("can only get, create, update, patch, or delete a node lease"),
    }
}

#[cfg(test)]
mod tests;
