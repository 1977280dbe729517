//! Cuts a process and a bridge of pods off the network, for `kontiki dev partition`.
//!
//! All servers and agents of a development cluster share one network namespace, so no address
//! tells their packets apart. Their sockets' cgroups do. Packets are dropped, not refused, as by a
//! cut cable. An agent and its own pods still reach each other.

use std::io;

use super::kernel_families;
use super::nftables::{Expression, Hook, Socket, Transaction, Verdict, interface};

/// A cgroup's depth is unknown inside a cgroup namespace, so rules try each up to this one.
const CGROUP_DEPTH_MAX: u32 = 16;

/// Lasts until it is dropped, or its process ends.
#[derive(Debug)]
pub struct Partition {
    _owner: Socket,
}

impl Partition {
    /// `cgroup_id` is the inode number of a directory in the unified hierarchy.
    ///
    /// # Errors
    /// If the kernel is older than 5.13, or lacks `nft_socket`.
    pub fn cut(cgroup_id: u64, bridge: Option<&str>) -> io::Result<Self> {
        let (owner, table) = (Socket::open()?, format!("kontiki-partition-{cgroup_id}"));
        let bridge = bridge.map(interface);

        for family in kernel_families() {
            let mut rules = Transaction::new(family, &table);
            rules.create_owned_table();
            for (chain, point, link) in [
                ("input", libc::NF_INET_LOCAL_IN, libc::NFT_META_IIFNAME),
                ("output", libc::NF_INET_LOCAL_OUT, libc::NFT_META_OIFNAME),
            ] {
                rules.create_chain(chain, Some(&filter(point)));
                cut_sockets(
                    &mut rules,
                    chain,
                    cgroup_id,
                    bridge.as_ref().map(|name| on(link, name)),
                );
            }
            if let Some(bridge) = &bridge {
                cut_forwarding(&mut rules, bridge);
            }
            rules.commit(&owner)?;
        }
        Ok(Self { _owner: owner })
    }
}

fn filter(point: i32) -> Hook {
    Hook {
        kind: "filter",
        point,
        priority: libc::NF_IP_PRI_FILTER,
    }
}

/// Matches packets whose incoming or outgoing link has this name.
fn on(link: i32, name: &[u8]) -> [Expression<'_>; 2] {
    [
        Expression::Meta { key: link, to: 0 },
        Expression::Equal {
            from: 0,
            value: name,
        },
    ]
}

fn cut_sockets(
    rules: &mut Transaction<'_>,
    chain: &str,
    cgroup_id: u64,
    on_bridge: Option<[Expression<'_>; 2]>,
) {
    let id = cgroup_id.to_ne_bytes();
    let [accept, drop] =
        [Verdict::Accept, Verdict::Drop].map(|verdict| [Expression::Verdict(verdict)]);

    for level in 1..=CGROUP_DEPTH_MAX {
        let is_own = [
            Expression::SocketCgroup { level, to: 0 },
            Expression::Equal {
                from: 0,
                value: &id,
            },
        ];
        if let Some(on_bridge) = &on_bridge {
            rules.add_rule(chain, &[&is_own[..], on_bridge, &accept].concat());
        }
        rules.add_rule(chain, &[&is_own[..], &drop].concat());
    }
    if let Some(on_bridge) = &on_bridge {
        rules.add_rule(chain, &[&on_bridge[..], &drop].concat());
    }
}

fn cut_forwarding(rules: &mut Transaction<'_>, bridge: &[u8]) {
    let chain = "forward";
    let (from, to) = (
        on(libc::NFT_META_IIFNAME, bridge),
        on(libc::NFT_META_OIFNAME, bridge),
    );
    let [accept, drop] =
        [Verdict::Accept, Verdict::Drop].map(|verdict| [Expression::Verdict(verdict)]);

    rules.create_chain(chain, Some(&filter(libc::NF_INET_FORWARD)));
    rules.add_rule(chain, &[&from[..], &to, &accept].concat());
    rules.add_rule(chain, &[&from[..], &drop].concat());
    rules.add_rule(chain, &[&to[..], &drop].concat());
}
