//! Recognises the add-ons that already do the job of a built-in part. Pure.

use kontiki_kinds::catalog::json_fields::{is_set, meta, text};
use kontiki_rules::keywords::{Keyword, ServiceType};
use kontiki_rules::parts::Part;
use serde_json::Value;

/// The DaemonSets of CNI plugins that enforce NetworkPolicies.
const ENFORCERS: [&str; 5] = [
    "antrea-agent",
    "calico-node",
    "canal",
    "kube-network-policies",
    "weave-net",
];
/// Likewise, and they may also route Services.
const ENFORCERS_WITH_PROXY: [&str; 2] = ["cilium", "kube-router"];

/// The parts that would compete with the program behind an object. `resource` has no group.
pub(super) fn competing(resource: &str, object: &Value) -> &'static [Part] {
    let name = meta(object, "name");
    let is_dns = (meta(object, "namespace"), name) == ("kube-system", "kube-dns");

    match resource {
        "services" if is_dns && is_set(object, "/spec/selector") => &[Part::Dns],
        "services" if ServiceType::LoadBalancer.is(text(object, "/spec/type")) => {
            &[Part::LoadBalancer]
        }
        "daemonsets" if name == "kube-proxy" => &[Part::ServiceProxy],
        "daemonsets" if ENFORCERS.contains(&name) => &[Part::NetworkPolicy],
        "daemonsets" if ENFORCERS_WITH_PROXY.contains(&name) => {
            &[Part::NetworkPolicy, Part::ServiceProxy]
        }
        "ingresses" | "ingressclasses" => &[Part::Ingress],
        // A new default class would also take the claims that are meant for existing volumes.
        "storageclasses" | "persistentvolumes" => &[Part::LocalStorage],
        "apiservices" if name == "v1beta1.metrics.k8s.io" && is_set(object, "/spec/service") => {
            &[Part::Metrics]
        }
        "customresourcedefinitions" => match text(object, "/spec/group") {
            "gateway.networking.k8s.io" => &[Part::Ingress],
            "metallb.io" => &[Part::LoadBalancer],
            _ => &[],
        },
        _ => &[],
    }
}
