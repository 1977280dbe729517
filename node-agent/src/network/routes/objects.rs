//! What matters of a Node to other nodes, above all for the routes to its pods.
//!
//! A cluster may have thousands of nodes, whose objects list images and more. This type skips all
//! that while it is read.

use std::borrow::Cow;
use std::net::IpAddr;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kontiki_rules::keywords::{ConditionStatus, Keyword, NodeAddressType};
use kontiki_rules::kubelet::is_kubelet_runtime;
use kontiki_rules::owners::{Hosts, Owners};
use kube::core::ClusterResourceScope;
use kube::{Resource, ResourceExt as _};
use serde::Deserialize;

use super::{LINK, Network, WIREGUARD_KEY, table};
use crate::health;

#[derive(Debug, Clone, Deserialize)]
pub(crate) struct Node {
    metadata: ObjectMeta,
    #[serde(default)]
    spec: Spec,
    #[serde(default)]
    status: Status,
}

#[derive(Debug, Clone, Default, Deserialize)]
struct Spec {
    #[serde(rename = "podCIDRs", default)]
    pod_cidrs: Vec<String>,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Status {
    #[serde(default)]
    addresses: Vec<Address>,
    #[serde(default)]
    daemon_endpoints: Endpoints,
    #[serde(default)]
    node_info: NodeInfo,
    #[serde(default)]
    conditions: Vec<Condition>,
}

#[derive(Debug, Clone, Deserialize)]
struct Condition {
    #[serde(rename = "type", default)]
    kind: String,
    #[serde(default)]
    status: String,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "camelCase")]
struct NodeInfo {
    #[serde(default)]
    container_runtime_version: String,
}

#[derive(Debug, Clone, Deserialize)]
struct Address {
    #[serde(rename = "type")]
    kind: String,
    address: String,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Endpoints {
    #[serde(default)]
    kubelet_endpoint: Endpoint,
}

#[derive(Debug, Clone, Default, Deserialize)]
struct Endpoint {
    /// The type is as wide as in the API: one Node that cannot be read fails the list of all.
    #[serde(rename = "Port", default)]
    port: i32,
}

/// Where a node is.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Location {
    pub node: table::Node,
    /// Port of the agent's server. `None` for a kubelet, or if it is out of range.
    pub agent: Option<u16>,
    /// Whether the node is ready, and none of its parts has failed.
    pub is_healthy: bool,
}

impl Node {
    /// Returns the node's first `InternalIP` of IPv4.
    pub(crate) fn address(&self) -> Option<IpAddr> {
        let addresses = self
            .status
            .addresses
            .iter()
            .filter(|address| NodeAddressType::InternalIp.is(&address.kind));
        addresses
            .filter_map(|address| address.address.parse::<IpAddr>().ok())
            .find(IpAddr::is_ipv4)
    }

    /// `None` until the node has a range of pods and an IPv4 address.
    pub(crate) fn location(&self) -> Option<Location> {
        // A kubelet has no end of our tunnels, so it is routed to directly wherever that is
        // possible.
        let is_kubelet = is_kubelet_runtime(&self.status.node_info.container_runtime_version);
        let link = if is_kubelet {
            Some("0.0.0.0/0")
        } else {
            self.annotations().get(LINK).map(String::as_str)
        };

        let node = table::Node {
            address: self.address()?,
            pods: self.spec.pod_cidrs.join(",").parse().ok()?,
            key: self
                .annotations()
                .get(WIREGUARD_KEY)
                .and_then(|key| STANDARD.decode(key).ok()?.try_into().ok()),
            link: link.and_then(Network::parse),
        };
        let port = u16::try_from(self.status.daemon_endpoints.kubelet_endpoint.port).ok();
        Some(Location {
            node,
            agent: if is_kubelet { None } else { port },
            is_healthy: self.holds("Ready") && !self.holds(health::CONDITION),
        })
    }

    /// The hosts in the table of owners. Nobody ages that of a node which is not ready.
    pub(crate) fn hosts(&self) -> Hosts {
        if !self.holds("Ready") {
            return Hosts::new();
        }

        let runtime = &self.status.node_info.container_runtime_version;
        let annotation = |key: &str| self.annotations().get(key).map(String::as_str);
        Owners::of(runtime, annotation).hosts()
    }

    fn holds(&self, condition: &str) -> bool {
        let mut conditions = self.status.conditions.iter();
        conditions.any(|it| it.kind == condition && ConditionStatus::True.is(&it.status))
    }
}

impl Resource for Node {
    type DynamicType = ();
    type Scope = ClusterResourceScope;

    fn kind((): &()) -> Cow<'_, str> {
        "Node".into()
    }

    fn group((): &()) -> Cow<'_, str> {
        "".into()
    }

    fn version((): &()) -> Cow<'_, str> {
        "v1".into()
    }

    fn plural((): &()) -> Cow<'_, str> {
        "nodes".into()
    }

    fn meta(&self) -> &ObjectMeta {
        &self.metadata
    }

    fn meta_mut(&mut self) -> &mut ObjectMeta {
        &mut self.metadata
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn nodes_without_addresses_for_pods_are_nowhere() {
        let whole = json!({
            "metadata": {"name": "a", "annotations": {LINK: "192.0.2.0/24"}}, "spec": {"podCIDRs": ["10.244.1.0/24"]},
            "status": {
                "addresses": [{"type": "Hostname", "address": "a"}, {"type": "InternalIP", "address": "fd00::1"},
                              {"type": "InternalIP", "address": "192.0.2.7"}],
                "daemonEndpoints": {"kubeletEndpoint": {"Port": 10250}}, "images": [{"names": ["a"]}],
            },
        });
        let location = |node: &serde_json::Value| {
            serde_json::from_value::<Node>(node.clone())
                .unwrap()
                .location()
        };
        let network = |text| Network::parse(text).unwrap();
        let (pods, link) = (
            "10.244.1.0/24".parse().unwrap(),
            Some(network("192.0.2.0/24")),
        );
        let node = table::Node {
            address: [192, 0, 2, 7].into(),
            pods,
            link,
            key: None,
        };
        assert_eq!(
            location(&whole),
            Some(Location {
                node,
                agent: Some(10250),
                is_healthy: false,
            })
        );

        let mut kubelet = whole.clone();
        kubelet["status"]["nodeInfo"] = json!({"containerRuntimeVersion": "containerd://2.1.0"});
        let Location { node, agent, .. } = location(&kubelet).unwrap();
        assert_eq!((node.link, agent), (Some(network("0.0.0.0/0")), None));

        for part in ["spec", "status"] {
            let mut node = whole.clone();
            node.as_object_mut().unwrap().remove(part);
            assert_eq!(location(&node), None, "without {part}");
        }
    }

    #[test]
    fn a_node_with_an_impossible_port_is_still_read() {
        for port in [-1, 70_000] {
            let node = json!({
                "metadata": {"name": "a"},
                "spec": {"podCIDRs": ["10.244.1.0/24"]},
                "status": {
                    "addresses": [{"type": "InternalIP", "address": "192.0.2.7"}],
                    "daemonEndpoints": {"kubeletEndpoint": {"Port": port}},
                },
            });

            let node: Node = serde_json::from_value(node).unwrap();
            assert_eq!(node.location().unwrap().agent, None);
        }
    }
}
