//! Typed views of the Gateway API's objects, like those of [`kontiki_schema::typed`].
//!
//! These objects are custom resources, and their definitions may be of any release.

use kontiki_schema::typed::{FromJson, Items, meta_v1};
use kontiki_schema::views;
use serde_json::Value;

views! {
    ClassSpec {
        controller_name "/controllerName": &'a str,
        parameters_ref "/parametersRef": &'a Value,
    }

    GatewaySpec {
        class_name "/gatewayClassName": &'a str,
        listeners "/listeners": Items<'a, ListenerSpec<'a>>,
        addresses "/addresses": Items<'a, Address<'a>>,
        labels "/infrastructure/labels": &'a Value,
        annotations "/infrastructure/annotations": &'a Value,
        parameters_ref "/infrastructure/parametersRef": &'a Value,
        tls "/tls": &'a Value,
        listeners_from "/allowedListeners/namespaces/from": Namespaces,
    }

    Address {
        type_ "/type": &'a str,
        value "/value": Option<&'a str>,
    }

    ListenerSpec {
        name "/name": Option<&'a str>,
        hostname "/hostname": &'a str,
        port "/port": Option<i64>,
        protocol "/protocol": Protocol,
        certificate_refs "/tls/certificateRefs": Items<'a, Reference<'a>>,
        tls_options "/tls/options": &'a Value,
        route_kinds "/allowedRoutes/kinds": Items<'a, Reference<'a>>,
        routes_from "/allowedRoutes/namespaces/from": Namespaces,
        namespace_selector "/allowedRoutes/namespaces/selector": &'a Value,
    }

    /// The spec of an HTTPRoute or a GRPCRoute.
    RouteSpec {
        parent_refs "/parentRefs": Items<'a, Reference<'a>>,
        hostnames "/hostnames": Items<'a, Option<&'a str>>,
        rules "/rules": Items<'a, RouteRule<'a>>,
    }

    RouteRule {
        matches "/matches": Items<'a, &'a Value>,
        filters "/filters": Items<'a, &'a Value>,
        backend_refs "/backendRefs": Items<'a, BackendRef<'a>>,
        request_timeout "/timeouts/request": Option<&'a str>,
        backend_timeout "/timeouts/backendRequest": Option<&'a str>,
    }

    BackendRef {
        weight "/weight": Option<i64>,
        filters "/filters": Items<'a, &'a Value>,
    }

    GrpcMatch {
        type_ "/method/type": &'a str,
        service "/method/service": &'a str,
        method "/method/method": &'a str,
        headers "/headers": Items<'a, &'a Value>,
    }

    GrantSpec {
        sources "/from": Items<'a, Reference<'a>>,
        targets "/to": Items<'a, Reference<'a>>,
    }

    /// Names a kind, an object or a part of one. Each use has only some of these fields.
    Reference {
        group "/group": Option<&'a str>,
        kind "/kind": &'a str,
        namespace "/namespace": Option<&'a str>,
        name "/name": Option<&'a str>,
        section_name "/sectionName": Option<&'a str>,
        port "/port": &'a Value,
    }

    /// The status of an object, or its entry for one listener or parent.
    StoredStatus {
        conditions "/conditions": Items<'a, meta_v1::Condition<'a>>,
        listeners "/listeners": Items<'a, StoredStatus<'a>>,
        name "/name": Option<&'a str>,
        parents "/parents": Items<'a, StoredStatus<'a>>,
        parent_ref "/parentRef": &'a Value,
        controller_name "/controllerName": &'a str,
    }
}

impl<'a> BackendRef<'a> {
    pub(super) fn reference(self) -> Reference<'a> {
        Reference(self.0)
    }
}

impl Reference<'_> {
    /// Whether it names this kind of the core group.
    pub(super) fn is_core(self, kind: &str) -> bool {
        self.kind() == kind && self.group().is_none_or(str::is_empty)
    }
}

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Protocol {
    Http,
    Https,
    Unsupported,
}

impl FromJson<'_> for Protocol {
    fn from_json(json: &Value) -> Self {
        match json.as_str() {
            Some("HTTP") => Self::Http,
            Some("HTTPS") => Self::Https,
            _ => Self::Unsupported,
        }
    }
}

/// The namespaces from which routes or listeners may attach.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Namespaces {
    /// The default differs between routes and listeners.
    Unset,
    All,
    Same,
    Selector,
    None,
    Unknown,
}

impl FromJson<'_> for Namespaces {
    fn from_json(json: &Value) -> Self {
        match json.as_str() {
            None => Self::Unset,
            Some("All") => Self::All,
            Some("Same") => Self::Same,
            Some("Selector") => Self::Selector,
            Some("None") => Self::None,
            Some(_) => Self::Unknown,
        }
    }
}
