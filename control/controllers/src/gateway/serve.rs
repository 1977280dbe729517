//! The Service and the Secret by which the nodes serve a Gateway, and its status.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::Service;
use kontiki_informers::action::Action;
use kontiki_informers::object;
use kontiki_informers::object::{Custom, Object};
use kontiki_informers::resource::{Key, Resource, Target};
use kontiki_rules::gateway::{Gateway, Listener, SECRET_KEY, SECRET_NAMESPACE, SECRET_TYPE};
use kontiki_rules::names;
use serde_json::{Value, json};

use super::api::{GatewaySpec, Namespaces, StoredStatus};
use super::listeners::listeners;
use super::status::{
    Address, ConditionType, GatewayStatus, ListenerStatus, Reason, Report, RouteKind, Verdict,
};
use super::{all, cache, is_ours, routes};
use crate::cluster::Cluster;
use crate::cluster::gateways::{GATEWAY, GROUP};
use crate::plan::{EventText, OutcomeEvents, Plan, Step};

/// The Gateway API allows no more in a status.
const ADDRESSES_MAX: usize = 16;

type Ports = BTreeMap<u16, Vec<Listener>>;

/// Adds the writes for a Gateway to `plan`, and returns its status.
pub(super) fn gateway<'a>(
    cluster: &'a Cluster,
    resource: &Resource,
    gateway: &'a Custom,
    report: Report,
    plan: &mut Plan,
) -> GatewayStatus<'a> {
    let (mut ports, listener_statuses) = ports(cluster, gateway, report);
    let accepted = accepted(gateway);
    let name = service_name(gateway);
    let existing = cluster.services.get(&name);
    let is_foreign = existing.is_some_and(|service| {
        service
            .controller()
            .is_none_or(|owner| owner.uid != gateway.uid())
    });
    if accepted.is_err() || is_foreign {
        ports.clear();
    }

    let addresses = match existing {
        Some(service) if !ports.is_empty() => addresses(service),
        _ => Vec::new(),
    };
    let programmed = if is_foreign {
        Err(Reason::NoResources.because(format!("the Service {name} exists already")))
    } else if ports.is_empty() {
        Err(Reason::Invalid.because("no listener can be served"))
    } else if addresses.is_empty() {
        let message = format!("the Service {name} has no address yet; its events say why");
        Err(Reason::AddressNotAssigned.because(message))
    } else {
        Ok(())
    };

    let service = (!ports.is_empty()).then(|| service(resource, gateway, &ports));
    let service =
        service.and_then(|wanted| write(Resource::SERVICE, name.clone(), &json!(existing), wanted));

    let served = json!(Gateway {
        service: (name.namespace, name.name),
        ports
    })
    .to_string();
    let secret =
        json!({"type": SECRET_TYPE, "data": {SECRET_KEY: ByteString(served.into_bytes())}});
    let secret = write(
        Resource::SECRET,
        secret_name(gateway),
        &json!(cluster.gateway_secrets.get(&secret_name(gateway))),
        secret,
    );

    let about = object::reference(resource, gateway);
    let failure = Some(EventText::new("FailedSync", "Cannot serve the Gateway: "));
    let outcome_events = Some(OutcomeEvents {
        about,
        component: "gateway-controller",
        success: None,
        failure,
    });
    plan.then(service.into_iter().chain(secret).map(|action| Step {
        action,
        outcome_events: outcome_events.clone(),
    }));

    let is_partial =
        accepted.is_ok() && listeners(gateway).any(|listener| listener.accepted().is_err());
    let old = Some(StoredStatus(&gateway.status));
    let mut accepted = report.condition(old, ConditionType::Accepted, accepted);
    if is_partial {
        accepted.reason = Reason::ListenersNotValid;
    }
    GatewayStatus {
        addresses,
        conditions: [
            accepted,
            report.condition(old, ConditionType::Programmed, programmed),
        ],
        listeners: listener_statuses,
    }
}

fn addresses(service: &Service) -> Vec<Address<'_>> {
    let status = service.status.as_ref();
    let points = status.and_then(|status| status.load_balancer.as_ref()?.ingress.as_ref());
    let ips = points
        .into_iter()
        .flatten()
        .filter_map(|point| point.ip.as_deref());
    ips.map(Address::Ip).take(ADDRESSES_MAX).collect()
}

/// Deletes the Secret of a Gateway that is gone, and also the Service of one that has changed its
/// class.
pub(super) fn withdraw(cluster: &Cluster, key: &Key) -> Plan {
    let mut plan = Plan::nothing();
    let gateway = all(cluster, GATEWAY).find(|gateway| secret_name(gateway) == *key);
    if cache(cluster, GATEWAY).is_none() || gateway.is_some_and(|gateway| is_ours(cluster, gateway))
    {
        return plan;
    }

    let service = gateway.and_then(|gateway| {
        cluster
            .services
            .get(&service_name(gateway))
            .filter(|service| {
                service
                    .controller()
                    .is_some_and(|of| of.uid == gateway.uid())
            })
    });
    plan.then(service.map(|service| delete(&Resource::SERVICE, &**service)));
    plan.then(
        cluster
            .gateway_secrets
            .get(key)
            .map(|secret| delete(&Resource::SECRET, &**secret)),
    );
    plan
}

/// The listeners that work, and the status of all.
fn ports<'a>(
    cluster: &Cluster,
    gateway: &'a Custom,
    report: Report,
) -> (Ports, Vec<ListenerStatus<'a>>) {
    let mut ports = Ports::new();
    let mut statuses = Vec::new();
    for listener in listeners(gateway) {
        let accepted = listener.accepted();
        let certificate = listener.certificate(cluster);
        let (attached, rules) = routes::of_listener(cluster, listener);
        let resolved = certificate.clone().and(listener.kinds_verdict());
        let programmed = accepted
            .clone()
            .and(certificate)
            .map_err(|problem| Reason::Invalid.because(problem.message));
        let programmed = programmed.map(|certificate| {
            let port = listener
                .spec
                .port()
                .and_then(|port| port.try_into().ok())
                .unwrap_or_default();
            ports.entry(port).or_default().push(Listener {
                hostname: listener.spec.hostname().to_owned(),
                certificate,
                rules,
            });
        });

        let name = listener.spec.name();
        let mut stored = StoredStatus(&gateway.status).listeners().iter();
        let old = stored.find(|old| old.name() == name);
        let kinds = listener.kinds().into_iter();
        statuses.push(ListenerStatus {
            name,
            supported_kinds: kinds.map(|kind| RouteKind { group: GROUP, kind }).collect(),
            attached_routes: attached,
            conditions: [
                report.condition(old, ConditionType::Accepted, accepted),
                report.condition(old, ConditionType::ResolvedRefs, resolved),
                report.condition(old, ConditionType::Programmed, programmed),
            ],
        });
    }

    ports.values_mut().for_each(|listeners| {
        listeners.sort_by_key(|listener| Reverse(routes::specificity(&listener.hostname)))
    });
    (ports, statuses)
}

fn accepted(gateway: &Custom) -> Verdict {
    let spec = GatewaySpec(&gateway.spec);
    let addresses = spec.addresses();
    if addresses.len() > 1
        || addresses
            .iter()
            .any(|address| address.type_() != "IPAddress")
    {
        Err(Reason::UnsupportedAddress.because("spec.addresses supports one IPAddress"))
    } else if spec.parameters_ref().is_object() {
        Err(Reason::InvalidParameters.because("this controller has no parameters"))
    } else if spec.tls().is_object() {
        let message = "spec.tls is not supported: neither clients nor backends are authenticated";
        Err(Reason::Invalid.because(message))
    } else if !matches!(spec.listeners_from(), Namespaces::Unset | Namespaces::None) {
        Err(Reason::Invalid.because("spec.allowedListeners is not supported"))
    } else if listeners(gateway).all(|listener| listener.accepted().is_err()) {
        Err(Reason::ListenersNotValid.because("no listener is accepted"))
    } else {
        Ok(())
    }
}

fn service_name(gateway: &Custom) -> Key {
    let name = Some(format!("{}-gateway", gateway.name()))
        .filter(|name| names::dns1035_label(name).is_none());
    Key::new(
        gateway.namespace(),
        name.unwrap_or_else(|| secret_name(gateway).name),
    )
}

fn secret_name(gateway: &Custom) -> Key {
    Key::new(SECRET_NAMESPACE, format!("gateway-{}", gateway.uid()))
}

fn service(resource: &Resource, gateway: &Custom, ports: &Ports) -> Value {
    let port = |port: &u16| json!({"name": format!("port-{port}"), "port": port, "protocol": "TCP", "targetPort": port});
    let mut metadata =
        json!({"ownerReferences": [object::controller_reference(resource, gateway)]});
    let given = GatewaySpec(&gateway.spec);
    for (field, map) in [
        ("labels", given.labels()),
        ("annotations", given.annotations()),
    ] {
        if let Some(map) = map.as_object().filter(|map| !map.is_empty()) {
            metadata[field] = map.clone().into();
        }
    }

    let spec = json!({
        "type": "LoadBalancer", "allocateLoadBalancerNodePorts": false, "ports": Value::from_iter(ports.keys().map(port)),
        "loadBalancerIP": given.addresses().first().and_then(|address| address.value()),
    });
    json!({"metadata": metadata, "spec": spec})
}

/// Creates the object or merges `wanted` into it, unless that changes nothing.
fn write(resource: Resource, key: Key, existing: &Value, mut wanted: Value) -> Option<Action> {
    if existing.is_null() {
        let mut object =
            json!({"apiVersion": "v1", "kind": resource.kind, "metadata": {"name": key.name}});
        // Merging drops the nulls, which mean something only in a patch.
        json_patch::merge(&mut object, &wanted);
        return Some(Action::Create {
            resource,
            namespace: key.namespace,
            object,
        });
    }

    let mut merged = existing.clone();
    json_patch::merge(&mut merged, &wanted);
    wanted["metadata"]["resourceVersion"] = existing["metadata"]["resourceVersion"].clone();
    (merged != *existing).then_some(Action::Patch {
        target: Target { resource, key },
        subresource: None,
        patch: wanted,
    })
}

fn delete(resource: &Resource, object: &impl Object) -> Step {
    let target = object::target(resource, object);
    let uid = object.uid().to_owned();
    Action::delete(target, uid).into()
}
