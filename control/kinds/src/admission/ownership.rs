//! The owner of an address, a port or a host name keeps it: a write that claims one anew is
//! refused.
//!
//! The decision depends on all other objects of the kind. So this is no [`Plugin`](super::Plugin):
//! it runs when the write commits, under the same fence as allocation. Claims that an object
//! already has are never checked again, so one that was stored with a conflict can still be changed
//! and deleted. What objects do not show, the nodes' tables of [`Owners`] do.

mod ingresses;
mod node_ports;
mod services;

use kontiki_rules::keywords::{ConditionStatus, Keyword, NodeConditionType};
use kontiki_rules::owners::Owners;
use kontiki_schema::status::ApiError;
use kontiki_schema::typed::core_v1;
use serde_json::Value;

use super::{Attributes, View};
use crate::catalog::{Claim, Ranges};

const NETWORKING: &str = "networking.k8s.io";

/// Group and name of the other resources that [`check`] reads. Empty if the write cannot claim
/// anything.
pub fn reads(write: &Attributes<'_>, object: &Value) -> &'static [(&'static str, &'static str)] {
    let service = core_v1::Service::of(object);
    let is_changed = |part: &str| {
        write
            .old
            .is_none_or(|old| old.pointer(part) != object.pointer(part))
    };
    let has_addresses = || {
        !service.spec().external_ips().is_empty()
            || !service.status().load_balancer().ingress().is_empty()
    };

    if write.is(NETWORKING, "ingresses")
        && (is_changed("/spec") || is_changed("/metadata/annotations"))
    {
        &[(NETWORKING, "ingressclasses"), ("", "nodes")]
    } else if write.is("", "services")
        && is_changed("/spec")
        && (has_addresses() || !node_ports::added(write, object).is_empty())
    {
        &[
            ("", "nodes"),
            ("", "namespaces"),
            ("", "endpoints"),
            (NETWORKING, "servicecidrs"),
        ]
    } else {
        &[]
    }
}

/// # Errors
/// 403 if the object claims what belongs to another namespace, to a machine or to the cluster.
pub fn check(
    write: &Attributes<'_>,
    object: &Value,
    view: &dyn View,
    ranges: &Ranges,
) -> Result<(), ApiError> {
    if reads(write, object).is_empty() {
        return Ok(());
    }

    let refusal = if write.is("", "services") {
        services::refusal(write, object, view, ranges)
            .or_else(|| node_ports::refusal(write, object, view))
    } else {
        ingresses::refusal(write, object, view)
    };
    refusal.map_or(Ok(()), |why| Err(write.forbidden(&why)))
}

fn owners(node: core_v1::Node<'_>) -> Owners {
    let runtime = node.status().node_info().container_runtime_version();
    Owners::of(runtime, |key| node.metadata().annotations().get(key))
}

/// The tables that have one of these addresses or hosts. That of a node which is not ready does not
/// count, because nobody ages it.
fn tables_with(names: &[Claim], view: &dyn View) -> Vec<Owners> {
    let is_ready = |node: &core_v1::Node<'_>| {
        node.status().conditions().iter().any(|condition| {
            NodeConditionType::Ready.is(condition.type_())
                && ConditionStatus::True.is(condition.status())
        })
    };

    let nodes = view.holders("", "nodes", names);
    let nodes = nodes.iter().map(core_v1::Node::of);
    nodes.filter(is_ready).map(owners).collect()
}

#[cfg(test)]
mod tests;
