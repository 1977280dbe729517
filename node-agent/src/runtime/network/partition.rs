//! Cuts a process and a bridge of pods off the network, wholly or in part, for `kontiki dev`.
//!
//! All servers and agents of a development cluster share one network namespace, so no address
//! tells their packets apart. Their sockets' cgroups do. Packets are dropped, not refused, as by a
//! cut cable. An agent and its own pods still reach each other.

use std::io;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::delay::DelayQueue;
use super::kernel_families;
use super::nftables::{Expression, Hook, Socket, Transaction, Verdict, interface};

/// A cgroup's depth is unknown inside a cgroup namespace, so rules try each up to this one.
const CGROUP_DEPTH_MAX: u32 = 16;
/// The chain for the packets between the victim and the rest.
const IMPAIRED: &str = "impaired";

/// What happens to packets, in each direction.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub enum Impairment {
    Cut,
    Delay(Duration),
    Loss {
        percent: u8,
    },
    /// Larger packets are dropped, and no ICMP message tells the sender.
    Mtu {
        bytes: u16,
    },
}

impl Impairment {
    /// A victim can suffer one of each kind at a time.
    pub fn kind(self) -> &'static str {
        match self {
            Self::Cut => "partition",
            Self::Delay(_) => "delay",
            Self::Loss { .. } => "loss",
            Self::Mtu { .. } => "mtu",
        }
    }
}

/// An [`ImpairedNetwork`] that drops everything.
#[derive(Debug)]
pub struct Partition {
    _network: ImpairedNetwork,
}

impl Partition {
    /// # Errors
    /// Those of [`ImpairedNetwork::new`].
    pub fn cut(cgroup_id: u64, bridge: Option<&str>) -> io::Result<Self> {
        let network = ImpairedNetwork::new(cgroup_id, bridge, Impairment::Cut)?;
        Ok(Self { _network: network })
    }
}

/// Lasts until it is dropped, or its process ends.
#[derive(Debug)]
pub struct ImpairedNetwork {
    _owner: Socket,
    _queue: Option<DelayQueue>,
}

impl ImpairedNetwork {
    /// `cgroup_id` is the inode number of a directory in the unified hierarchy.
    ///
    /// # Errors
    /// If the kernel is older than 5.13, or lacks `nft_socket`. A delay also needs
    /// `nfnetlink_queue`, `nft_compat` and `xt_NFQUEUE`.
    pub fn new(cgroup_id: u64, bridge: Option<&str>, impairment: Impairment) -> io::Result<Self> {
        let drop = Expression::Verdict(Verdict::Drop);
        let mut queue = None;
        let last;
        let rule = match impairment {
            Impairment::Cut => vec![drop],
            Impairment::Delay(delay) => vec![Expression::Queue(
                queue.insert(DelayQueue::open(delay)?).number,
            )],
            Impairment::Loss { percent } => {
                // Numbers that fit one byte compare alike in either byte order.
                last = u32::from(percent).to_ne_bytes();
                let draw = Expression::Random {
                    first: 1,
                    count: 100,
                    to: 0,
                };
                let is_lost = Expression::InRange {
                    from: 0,
                    first: &[0; 4],
                    last: &last,
                };
                vec![draw, is_lost, drop]
            }
            Impairment::Mtu { bytes } => vec![Expression::LongerThan(bytes), drop],
        };

        let owner = Socket::open()?;
        let table = format!("kontiki-{}-{cgroup_id}", impairment.kind());
        let bridge = bridge.map(interface);

        for family in kernel_families() {
            let mut rules = Transaction::new(family, &table);
            rules.create_owned_table();
            rules.create_chain(IMPAIRED, None);
            rules.add_rule(IMPAIRED, &rule);

            for (chain, point, link) in [
                ("input", libc::NF_INET_LOCAL_IN, libc::NFT_META_IIFNAME),
                ("output", libc::NF_INET_LOCAL_OUT, libc::NFT_META_OIFNAME),
            ] {
                rules.create_chain(chain, Some(&filter(point)));
                select_sockets(
                    &mut rules,
                    chain,
                    cgroup_id,
                    bridge.as_ref().map(|name| on(link, name)),
                );
            }
            if let Some(bridge) = &bridge {
                select_forwarded(&mut rules, bridge);
            }
            rules.commit(&owner)?;
        }
        Ok(Self {
            _owner: owner,
            _queue: queue,
        })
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

fn select_sockets(
    rules: &mut Transaction<'_>,
    chain: &str,
    cgroup_id: u64,
    on_bridge: Option<[Expression<'_>; 2]>,
) {
    let id = cgroup_id.to_ne_bytes();
    let [accept, impair] = [Verdict::Accept, Verdict::Goto(IMPAIRED.to_owned())]
        .map(|verdict| [Expression::Verdict(verdict)]);

    // The kernel compares the ancestor at one given level, and the cgroup's depth is not known
    // here.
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
        rules.add_rule(chain, &[&is_own[..], &impair].concat());
    }

    if let Some(on_bridge) = &on_bridge {
        rules.add_rule(chain, &[&on_bridge[..], &impair].concat());
    }
}

fn select_forwarded(rules: &mut Transaction<'_>, bridge: &[u8]) {
    let chain = "forward";
    let from = on(libc::NFT_META_IIFNAME, bridge);
    let to = on(libc::NFT_META_OIFNAME, bridge);
    let [accept, impair] = [Verdict::Accept, Verdict::Goto(IMPAIRED.to_owned())]
        .map(|verdict| [Expression::Verdict(verdict)]);

    rules.create_chain(chain, Some(&filter(libc::NF_INET_FORWARD)));
    rules.add_rule(chain, &[&from[..], &to, &accept].concat());
    rules.add_rule(chain, &[&from[..], &impair].concat());
    rules.add_rule(chain, &[&to[..], &impair].concat());
}
