//! What a node may not publish about itself, because others would lose something by it.
//!
//! Kubernetes needs neither rule. Only new values are checked, so a stored Node stays writable.

use std::collections::BTreeSet;
use std::net::IpAddr;

use kontiki_kinds::admission::View;
use kontiki_kinds::catalog::service_ranges;
use kontiki_rules::annotations::WIREGUARD_KEY;
use kontiki_rules::keywords::{ConditionStatus, Keyword, NodeConditionType};
use kontiki_schema::typed::{core_v1, metadata};
use serde_json::Value;

/// Returns why a node may not change its Node from `old` to `new`. `old` is null for a new Node.
pub(super) fn refusal(old: &Value, new: &Value, view: &dyn View) -> Option<String> {
    copied_key(old, new, view).or_else(|| address_of_services(old, new, view))
}

/// Refuses the WireGuard key of another ready node. Of two nodes with the same key, only one can be
/// reached.
fn copied_key(old: &Value, new: &Value, view: &dyn View) -> Option<String> {
    if key(new).is_none() || key(new) == key(old) {
        return None;
    }

    let mut holders = view.list_shared("", "nodes", None);
    holders.retain(|node| key(node) == key(new));
    // A restarted agent tries to create its Node, and must learn that it exists.
    if holders
        .iter()
        .any(|node| metadata(node).name() == metadata(new).name())
    {
        return None;
    }

    // A machine that comes back under another name still has the key of its former Node.
    let owner = holders.iter().find(|node| is_ready(node))?;
    Some(format!(
        "{WIREGUARD_KEY} is that of node \"{}\"",
        metadata(owner).name()
    ))
}

/// Refuses a new address inside an added ServiceCIDR, which gives out no addresses while a node is in
/// it.
fn address_of_services(old: &Value, new: &Value, view: &dyn View) -> Option<String> {
    let added = &addresses(new) - &addresses(old);
    if added.is_empty() {
        return None;
    }

    let mut cidrs = view.list_shared("networking.k8s.io", "servicecidrs", None);
    cidrs.retain(|cidr| {
        metadata(cidr).name() != service_ranges::DEFAULT && service_ranges::is_ready(cidr)
    });
    cidrs.iter().find_map(|cidr| {
        let is_inside =
            |address: &&IpAddr| service_ranges::networks(cidr).any(|it| it.contains(**address));
        let address = added.iter().find(is_inside)?;
        Some(format!(
            "the address {address} is in the ServiceCIDR \"{}\"",
            metadata(cidr).name()
        ))
    })
}

fn key(node: &Value) -> Option<&str> {
    metadata(node).annotations().get(WIREGUARD_KEY)
}

fn is_ready(node: &Value) -> bool {
    let mut conditions = core_v1::Node::of(node).status().conditions().iter();
    conditions
        .any(|it| NodeConditionType::Ready.is(it.type_()) && ConditionStatus::True.is(it.status()))
}

fn addresses(node: &Value) -> BTreeSet<IpAddr> {
    let entries = core_v1::Node::of(node).status().addresses().iter();
    entries.filter_map(|it| it.address().parse().ok()).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// A cluster with one object, which is in every list.
    struct Cluster(Value);

    impl View for Cluster {
        fn get(&self, _: &str, _: &str, _: Option<&str>, _: &str) -> Option<Value> {
            None
        }

        fn list(&self, _: &str, _: &str, _: Option<&str>) -> Vec<Value> {
            vec![self.0.clone()]
        }
    }

    #[test]
    fn a_ready_node_keeps_its_wireguard_key() {
        let node = |name, key, ready| {
            let status = json!({"conditions": [{"type": "Ready", "status": ready}]});
            json!({"metadata": {"name": name, "annotations": {WIREGUARD_KEY: key}}, "status": status})
        };
        let cluster = |ready| Cluster(node("owner", "one", ready));
        let own = node("n", "two", "True");
        let copy = node("n", "one", "True");

        assert_eq!(
            refusal(&own, &copy, &cluster("True")).unwrap(),
            "kontiki/wireguard-key is that of node \"owner\""
        );
        assert_eq!(refusal(&Value::Null, &own, &cluster("True")), None);
        assert_eq!(refusal(&Value::Null, &own, &Cluster(own.clone())), None);
        assert_eq!(refusal(&copy, &copy, &cluster("True")), None);
        assert_eq!(refusal(&own, &copy, &cluster("Unknown")), None);
    }

    #[test]
    fn a_node_cannot_close_a_service_cidr() {
        let cluster =
            Cluster(json!({"metadata": {"name": "more"}, "spec": {"cidrs": ["10.97.0.0/16"]}}));
        let node = |address| json!({"status": {"addresses": [{"type": "InternalIP", "address": address}]}});
        let inside = node("10.97.0.1");
        let outside = node("192.0.2.1");

        assert_eq!(
            refusal(&outside, &inside, &cluster).unwrap(),
            "the address 10.97.0.1 is in the ServiceCIDR \"more\""
        );
        assert_eq!(refusal(&inside, &outside, &cluster), None);
        assert_eq!(refusal(&inside, &inside, &cluster), None);
    }
}
