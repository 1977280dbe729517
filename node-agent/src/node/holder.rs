//! Keeps the copy of a machine from taking the Node of its original.
//!
//! Both have the same name and credentials, but not the same address. So the Node's address says
//! who holds it, and its Lease whether the holder is alive. Agents of all releases write both.
//! A machine that has only changed its address need not wait: it finds the former one in its run
//! directory, which no image of a disk contains.

#![allow(clippy::disallowed_methods)]

use std::net::IpAddr;
use std::time::{Duration, Instant};

use k8s_openapi::api::coordination::v1::{Lease, LeaseSpec};
use k8s_openapi::api::core::v1::Node;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::MicroTime;
use kontiki_rules::keywords::{ConditionStatus, Keyword, NodeConditionType};
use kube::{Api, Client};

use super::lease;
use crate::client::api_backoff::retry;
use crate::config::AgentConfig;
use crate::limits::HOLDER_POLL_INTERVAL;

/// This file in the run directory has the address with which the machine has last registered.
const ADDRESS_FILE: &str = "node-address";

/// The Node's address, unless it is this agent's.
pub(super) fn other_address(node: &Node, config: &AgentConfig) -> Option<IpAddr> {
    let listed = node.status.as_ref()?.addresses.as_ref()?;
    let listed: Vec<IpAddr> = listed
        .iter()
        .filter_map(|entry| entry.address.parse().ok())
        .collect();

    if listed.contains(&config.address) {
        return None;
    }
    listed.first().copied()
}

pub(super) fn record_address(config: &AgentConfig) {
    let address = config.internal_address().to_string();
    if let Err(error) = std::fs::write(config.run_dir.join(ADDRESS_FILE), address) {
        tracing::warn!(%error, "cannot record the node's address");
    }
}

/// Waits until no other machine holds the Node. Calls `on_alive` once, if one is seen at work.
pub(crate) async fn await_vacancy(client: &Client, config: &AgentConfig, on_alive: impl FnOnce()) {
    let name = &config.node_name;
    let nodes = Api::<Node>::all(client.clone());
    let leases = Api::<Lease>::namespaced(client.clone(), lease::NAMESPACE);

    let former = std::fs::read_to_string(config.run_dir.join(ADDRESS_FILE));
    let former = former.ok().and_then(|text| text.parse().ok());

    let mut holder = Holder::default();
    let mut on_alive = Some(on_alive);
    loop {
        let Some(node) = retry("read the node", || nodes.get_opt(name)).await else {
            return;
        };
        let Some(address) = other_address(&node, config).filter(|other| Some(*other) != former)
        else {
            return;
        };
        let lease = retry("read the node lease", || leases.get_opt(name)).await;
        let lease = lease.and_then(|lease| lease.spec).unwrap_or_default();

        match holder.observe(lease, is_unreachable(&node), Instant::now()) {
            Verdict::Gone => {
                return tracing::info!(%address, "taking over the Node, which is silent at its former address");
            }
            Verdict::Alive => {
                if let Some(on_alive) = on_alive.take() {
                    tracing::error!(
                        "the machine at {address} runs as the Node {name}: this one runs no pods until that is gone. \
                         If this is a copy of it, delete its data directories and join under another name"
                    );
                    on_alive();
                }
            }
            Verdict::Undecided => {}
        }
        tokio::time::sleep(HOLDER_POLL_INTERVAL).await;
    }
}

fn is_unreachable(node: &Node) -> bool {
    let mut conditions = node
        .status
        .iter()
        .flat_map(|status| status.conditions.iter().flatten());
    conditions.any(|condition| {
        NodeConditionType::Ready.is(&condition.type_)
            && ConditionStatus::Unknown.is(&condition.status)
    })
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Verdict {
    Undecided,
    Alive,
    Gone,
}

/// What has been seen of the other machine's Lease.
#[derive(Default)]
struct Holder {
    /// The time is by the holder's clock, so only a change means something.
    renew_time: Option<MicroTime>,
    changed_at: Option<Instant>,
    renewals: u32,
}

impl Holder {
    /// `is_unreachable` is the finding of the node controller.
    fn observe(&mut self, lease: LeaseSpec, is_unreachable: bool, now: Instant) -> Verdict {
        if lease.renew_time != self.renew_time {
            // The first observation is no renewal.
            self.renewals += u32::from(self.changed_at.take().is_some());
            self.renew_time = lease.renew_time;
        }
        let silence = now - *self.changed_at.get_or_insert(now);
        let duration_s = lease.lease_duration_seconds.unwrap_or(0).unsigned_abs();
        let has_expired = silence >= Duration::from_secs(duration_s.into());

        match self.renewals {
            // A single one may have been the last request of a machine that is gone.
            0 | 1 if has_expired || is_unreachable => Verdict::Gone,
            0 | 1 => Verdict::Undecided,
            // No Lease moves during an outage, which only the node controller tells from a death.
            _ if has_expired && is_unreachable => Verdict::Gone,
            _ => Verdict::Alive,
        }
    }
}

#[cfg(test)]
mod tests {
    use k8s_openapi::jiff::Timestamp;

    use super::Verdict::{Alive, Gone, Undecided};
    use super::*;

    /// Each step has its second, that of the last renewal, and whether the Node is unreachable.
    #[track_caller]
    fn check(steps: &[(u64, i64, bool, Verdict)]) {
        let start = Instant::now();
        let mut holder = Holder::default();

        for &(second, renewed, is_unreachable, expected) in steps {
            let lease = LeaseSpec {
                renew_time: Some(MicroTime(Timestamp::from_second(renewed).unwrap())),
                lease_duration_seconds: Some(4),
                ..LeaseSpec::default()
            };
            let now = start + Duration::from_secs(second);
            assert_eq!(
                holder.observe(lease, is_unreachable, now),
                expected,
                "second {second}"
            );
        }
    }

    #[test]
    fn a_machine_that_reboots_at_a_new_address_waits_at_most_for_its_lease() {
        check(&[(0, 0, true, Gone)]);
        check(&[
            (0, 0, false, Undecided),
            (1, 1, false, Undecided),
            (4, 1, false, Undecided),
            (5, 1, false, Gone),
        ]);
    }

    #[test]
    fn a_holder_that_was_seen_alive_outlasts_an_outage() {
        check(&[
            (0, 0, false, Undecided),
            (1, 1, false, Undecided),
            (2, 2, false, Alive),
            (30, 2, false, Alive),
            (31, 31, true, Alive),
            (35, 31, true, Gone),
        ]);
    }
}
