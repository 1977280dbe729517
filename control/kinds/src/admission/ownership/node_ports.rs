//! Node ports that a Service asks for by number. They are open on all addresses of all machines, so
//! no other namespace may have that port on any.

use std::collections::BTreeSet;

use kontiki_rules::network::Protocol;
use kontiki_schema::typed::{self, core_v1};
use serde_json::Value;

use super::services::ports;
use crate::admission::{Attributes, View};
use crate::catalog::Claim;
use crate::catalog::core::service::external_ips;

/// The node ports that the write names, and the old Service did not have.
pub(super) fn added(write: &Attributes<'_>, object: &Value) -> BTreeSet<(u16, Protocol)> {
    let of = |service| {
        ports(
            core_v1::Service::of(service),
            core_v1::ServicePort::node_port,
        )
    };
    &of(object) - &write.old.map(of).unwrap_or_default()
}

pub(super) fn refusal(write: &Attributes<'_>, object: &Value, view: &dyn View) -> Option<String> {
    let namespace = write.namespace.unwrap_or_default();
    let added = added(write, object);
    let claim = |(number, _): &(u16, Protocol)| Claim::ExternalPort((*number).into());
    let claims: Vec<_> = added.iter().map(claim).collect();

    let mut taken = BTreeSet::new();
    for node in view.holders("", "nodes", &claims) {
        let owners = super::owners(core_v1::Node::of(&node));
        let of_others = owners
            .tenants_ports()
            .filter(|(_, owner)| *owner != namespace);
        taken.extend(of_others.map(|(port, _)| (port.number, port.protocol)));
    }

    // The tables lag behind the Services by a moment.
    for other in view.holders("", "services", &claims) {
        let service = core_v1::Service::of(&other);
        let addresses: Vec<_> = external_ips(service).map(Claim::NodeAddress).collect();
        if typed::metadata(&other).namespace() != namespace
            && !view.holders("", "nodes", &addresses).is_empty()
        {
            taken.extend(ports(service, core_v1::ServicePort::port));
        }
    }

    let (number, protocol) = added.intersection(&taken).next()?;
    Some(format!(
        "the node port {number}/{protocol} belongs to another namespace, on the address of a machine"
    ))
}
