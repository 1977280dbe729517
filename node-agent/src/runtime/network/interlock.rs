//! Keeps isolated pods closed while the rules of NetworkPolicies are gone, as after
//! `nft flush ruleset`.
//!
//! An xfrm policy, which is no part of the ruleset, blocks the forwarding of such a pod's packets
//! unless they have a mark. A table sets that mark, and is written in one transaction with the
//! policies' table. It is a table of its own because release 0.6.0 replaces that of the policies.
//!
//! A table with an owner would survive a flush, but `nft -f` could not load a saved ruleset any
//! more. A routing rule would also apply to the lookups of `rp_filter`, which have no mark.

use std::collections::BTreeSet;
use std::io;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use kontiki_rules::network::{Family, octets};

use super::netlink::Blocks;
use super::nftables::Side::{Destination, Source};
use super::nftables::{
    Element, ElementValue, Expression as E, Field, Hook, Socket, Transaction, Value, change_mark,
    has_table,
};
use super::{interlock_table_name, tunnels};
use crate::limits::POLICY_RULES_AWAITED;

/// Marks the packets of isolated pods between their arrival and the hook `forward`.
pub(crate) const ISOLATED: u32 = 0x1000;

const PODS: &str = "pods";
/// After DNAT, and after the chains in which other programs overwrite marks.
const MARKING_PRIORITY: i32 = 300;
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// One agent's blocks and marks.
#[derive(Debug)]
pub(crate) struct Interlock {
    table: String,
    /// `None` if the kernel lacks `xfrm_user`. Policies then work for as long as their rules exist.
    blocks: Option<Blocks>,
}

impl Interlock {
    pub(crate) fn new(bridge: &str) -> Self {
        Self {
            table: interlock_table_name(bridge),
            blocks: open_blocks(bridge).ok(),
        }
    }

    pub(crate) fn blocked(&mut self) -> io::Result<BTreeSet<IpAddr>> {
        let blocks = self.blocks.as_mut();
        blocks.map_or(Ok(BTreeSet::new()), Blocks::addresses)
    }

    /// Call it after the pods have got their marks.
    pub(crate) fn block(&mut self, pods: &BTreeSet<IpAddr>) -> io::Result<()> {
        let Some(blocks) = &mut self.blocks else {
            return Ok(());
        };
        pods.iter().try_for_each(|pod| blocks.add(*pod))
    }

    /// Call it before the pods lose their marks.
    pub(crate) fn unblock(&mut self, pods: &BTreeSet<IpAddr>) -> io::Result<()> {
        let Some(blocks) = &mut self.blocks else {
            return Ok(());
        };
        pods.iter().try_for_each(|pod| blocks.remove(*pod))
    }

    pub(crate) fn unblock_all(&mut self) -> io::Result<()> {
        let all = self.blocked()?;
        self.unblock(&all)
    }

    /// Waits until no pod is blocked for want of rules. A block sees a packet's destination from
    /// before DNAT, so a Service would lead past it.
    pub(crate) fn await_policies(&mut self) -> io::Result<()> {
        let families: BTreeSet<_> = self.blocked()?.into_iter().map(Family::of).collect();
        let deadline = Instant::now() + POLICY_RULES_AWAITED;

        for family in families {
            let socket = Socket::open()?;
            // The agent may also find that no policy is left.
            while !has_table(&socket, family, &self.table)? && !self.blocked()?.is_empty() {
                if Instant::now() > deadline {
                    return Err(io::Error::other("the rules of NetworkPolicies are missing"));
                }
                std::thread::sleep(POLL_INTERVAL);
            }
        }
        Ok(())
    }
}

pub(crate) fn open_blocks(bridge: &str) -> io::Result<Blocks> {
    Blocks::open(tunnels::metric(bridge), ISOLATED)
}

/// Replaces the transaction's table with one that marks no pod yet.
pub(crate) fn create_table(transaction: &mut Transaction<'_>) {
    transaction.delete_table();
    transaction.create_table();
    transaction.create_set(PODS, &[Field::Address], &Value::Nothing);

    let hook = |point, priority| Hook {
        kind: "filter",
        point,
        priority,
    };
    let arriving = hook(libc::NF_INET_PRE_ROUTING, MARKING_PRIORITY);
    // The mark must not outlive its purpose: a tunnel's packet would inherit it.
    let forwarded = hook(libc::NF_INET_FORWARD, libc::NF_IP_PRI_FILTER);

    for (chain, hook, is_set) in [
        ("arriving", arriving, true),
        ("forwarded", forwarded, false),
    ] {
        transaction.create_chain(chain, Some(&hook));
        for side in [Source, Destination] {
            let lookup = E::Lookup {
                set: PODS,
                from: 0,
                to: None,
            };
            let is_isolated = [E::Address(side, 0), lookup];
            let rule = [&is_isolated[..], &change_mark(ISOLATED, is_set)].concat();
            transaction.add_rule(chain, &rule);
        }
    }
}

pub(crate) fn change_table(
    transaction: &mut Transaction<'_>,
    removed: &BTreeSet<IpAddr>,
    added: &BTreeSet<IpAddr>,
) {
    let family = transaction.family;
    let elements = |pods: &BTreeSet<IpAddr>| -> Vec<Element> {
        let pods = pods.iter().filter(|pod| Family::of(**pod) == family);
        let element = |pod: &IpAddr| Element {
            set: PODS,
            key: octets(*pod),
            value: ElementValue::Nothing,
        };
        pods.map(element).collect()
    };

    transaction.delete_elements(&elements(removed));
    transaction.add_elements(&elements(added));
}
