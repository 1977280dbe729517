//! The kinds of the Gateway API that are cached.

use kontiki_informers::resource::Resource;

pub(crate) const GROUP: &str = "gateway.networking.k8s.io";

pub(crate) const CLASS: &str = "GatewayClass";

pub(crate) const GATEWAY: &str = "Gateway";

pub(crate) const GRANT: &str = "ReferenceGrant";

pub(crate) const GRPC_ROUTE: &str = "GRPCRoute";

pub(crate) const ROUTES: [&str; 2] = ["HTTPRoute", GRPC_ROUTE];

/// Whether the controller of Gateways needs the objects of a kind.
pub(crate) fn reads(resource: &Resource) -> bool {
    resource.group == GROUP
        && [CLASS, GATEWAY, GRANT]
            .iter()
            .chain(&ROUTES)
            .any(|kind| resource.kind == *kind)
}
