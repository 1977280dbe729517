//! Reads the counters of `/proc/net/dev`, for `/stats/summary` and for the metrics of containers.

use super::summary::{InterfaceStats, NetworkStats, Traffic};

pub(super) const POD_INTERFACE: &str = "eth0";
/// The prefixes of loopback, and of the node's ends of its pods' links, with the built-in network or
/// a CNI plugin.
const VIRTUAL: [&str; 3] = ["lo", "kp", "veth"];

/// A row has this many columns for what was received, and then as many for what was sent.
const DIRECTION_COLUMNS: usize = 8;
const BYTES_COLUMN: usize = 0;
const ERRORS_COLUMN: usize = 2;

/// A row of the table.
pub(super) struct Interface<'a> {
    pub name: &'a str,
    /// The columns of each direction start with bytes, packets, errors and drops.
    pub counters: [u64; 2 * DIRECTION_COLUMNS],
}

impl<'a> Interface<'a> {
    /// Returns `None` for a line of the table's heading.
    fn parse(line: &'a str) -> Option<Self> {
        let (name, row) = line.split_once(':')?;
        let columns = row.split_whitespace();
        let counters: Vec<u64> = columns.map_while(|column| column.parse().ok()).collect();
        Some(Self {
            name: name.trim(),
            counters: counters.try_into().ok()?,
        })
    }

    fn is_virtual(&self) -> bool {
        VIRTUAL.iter().any(|prefix| self.name.starts_with(prefix))
    }

    fn stats(self) -> InterfaceStats {
        let (received, sent) = self.counters.split_at(DIRECTION_COLUMNS);
        InterfaceStats {
            name: self.name.to_owned(),
            traffic: Traffic {
                rx_bytes: received[BYTES_COLUMN],
                rx_errors: received[ERRORS_COLUMN],
                tx_bytes: sent[BYTES_COLUMN],
                tx_errors: sent[ERRORS_COLUMN],
            },
        }
    }
}

pub(super) fn interfaces(table: &str) -> impl Iterator<Item = Interface<'_>> {
    table.lines().filter_map(Interface::parse)
}

/// Returns a `network` of the summary, whose main interface is [`POD_INTERFACE`].
pub(super) fn stats(table: &str, time: &str) -> NetworkStats {
    let listed: Vec<_> = interfaces(table)
        .filter(|interface| !interface.is_virtual())
        .map(Interface::stats)
        .collect();

    let main = listed.iter().find(|it| it.name == POD_INTERFACE);
    NetworkStats {
        name: if main.is_some() { POD_INTERFACE } else { "" },
        traffic: main.map(|main| main.traffic),
        time: time.to_owned(),
        interfaces: listed,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_summary_has_the_pods_interface_twice_and_no_virtual_interface() {
        let table = "\
Inter-|   Receive |  Transmit
    lo: 9 9 9 9 0 0 0 0 9 9 9 9 0 0 0 0
  eth0: 1 2 3 4 0 0 0 0 5 6 7 8 0 0 0 0";

        let stats = json!(stats(table, "now"));

        let eth0 =
            json!({"name": "eth0", "rxBytes": 1, "rxErrors": 3, "txBytes": 5, "txErrors": 7});
        let mut expected = eth0.clone();
        expected["time"] = "now".into();
        expected["interfaces"] = json!([eth0]);
        assert_eq!(stats, expected);
    }
}
