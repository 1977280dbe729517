//! The counters of `/proc/net/dev`.

use serde_json::{Value, json};

pub(super) const POD_INTERFACE: &str = "eth0";
/// Loopback, and the node's ends of its pods' links, with the built-in network or a CNI plugin.
const VIRTUAL: [&str; 3] = ["lo", "kp", "veth"];

/// Bytes, packets, errors, drops and four more that were received, and then likewise those sent.
pub(super) type Counters = [u64; 16];

pub(super) fn interfaces(table: &str) -> impl Iterator<Item = (&str, Counters)> {
    table.lines().filter_map(|line| {
        let (name, row) = line.split_once(':')?;
        let numbers = row
            .split_whitespace()
            .map_while(|number| number.parse().ok());
        Some((name.trim(), numbers.collect::<Vec<u64>>().try_into().ok()?))
    })
}

/// A `network` of the summary. As a kubelet's, it repeats [`POD_INTERFACE`] at the top.
pub(super) fn stats(table: &str, time: &str) -> Value {
    let entry = |(name, counters): (&str, Counters)| {
        let [
            rx_bytes,
            _,
            rx_errors,
            _,
            _,
            _,
            _,
            _,
            tx_bytes,
            _,
            tx_errors,
            ..,
        ] = counters;
        json!({
            "name": name, "rxBytes": rx_bytes, "rxErrors": rx_errors,
            "txBytes": tx_bytes, "txErrors": tx_errors,
        })
    };

    let is_virtual = |name: &str| VIRTUAL.iter().any(|prefix| name.starts_with(prefix));
    let own = interfaces(table).filter(|(name, _)| !is_virtual(name));
    let entries: Vec<Value> = own.map(entry).collect();

    let main = entries.iter().find(|entry| entry["name"] == POD_INTERFACE);
    let mut stats = main.cloned().unwrap_or_else(|| json!({"name": ""}));
    stats["time"] = time.into();
    stats["interfaces"] = entries.into();
    stats
}
