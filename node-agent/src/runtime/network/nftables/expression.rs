//! The instructions of the kernel's rule machine.
//!
//! They exchange data in registers of four bytes, numbered from 0 to 15.

use kontiki_rules::network::{Family, Network, octets};

use super::{DATA_VALUE, DATA_VERDICT, LIST_ELEMENT};
use crate::runtime::network::netlink::{Encoder, code};

/// What becomes of a packet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// Continues with the next hook.
    Accept,
    Drop,
    Goto(String),
    /// Comes back if no rule of the chain has a verdict.
    Jump(String),
    /// Goes back to the chain that has jumped here.
    Return,
}

#[derive(Debug, Clone, Copy)]
pub(crate) enum Side {
    Source,
    Destination,
}

/// An instruction. `to` is the first register that it writes, `from` the first one that it reads.
#[derive(Debug, Clone)]
pub(crate) enum Expression<'a> {
    Verdict(Verdict),
    /// Not for keys, where `nft` reads only [`Self::Number`].
    Constant {
        to: u32,
        value: &'a [u8],
    },
    /// A constant that `nft` accepts in a key: a draw among one number.
    Number {
        value: u32,
        to: u32,
    },
    /// A property of the packet: `NFT_META_*`.
    Meta {
        key: i32,
        to: u32,
    },
    /// The id of the cgroup at this depth above the packet's socket. Takes two registers. Continues
    /// with the next rule if there is none.
    SocketCgroup {
        level: u32,
        to: u32,
    },
    SetMark {
        from: u32,
    },
    /// Takes one register with IPv4, and four with IPv6.
    Address(Side, u32),
    /// Clears the bits of an address after the prefix.
    Prefix {
        register: u32,
        length: u8,
    },
    /// Sets the bits of an address after the prefix.
    LastOfPrefix {
        register: u32,
        length: u8,
    },
    /// Continues with the next rule if the address is outside of the network. Uses the first
    /// registers.
    Within(Side, Network),
    Outside(Side, Network),
    /// Bytes that follow the IP header.
    Header {
        offset: u32,
        length: u32,
        to: u32,
    },
    /// A property of the packet's connection: `NFT_CT_*`.
    Connection {
        key: i32,
        to: u32,
    },
    /// The port to which the connection's client has sent, before DNAT.
    OriginalPort {
        to: u32,
    },
    /// The address to which the connection's client has sent, before DNAT.
    OriginalAddress {
        to: u32,
    },
    /// Whether the packet's destination is an address of this machine, among others: `RTN_*`.
    DestinationType {
        to: u32,
    },
    /// `register & mask ^ flip`.
    Mask {
        register: u32,
        mask: u32,
        flip: u32,
    },
    /// Continues with the next rule if the register has another value.
    Equal {
        from: u32,
        value: &'a [u8],
    },
    /// Continues with the next rule if the register has this value.
    Different {
        from: u32,
        value: &'a [u8],
    },
    /// Continues with the next rule if the register is outside of a range, in the network's byte
    /// order.
    InRange {
        from: u32,
        first: &'a [u8],
        last: &'a [u8],
    },
    /// Continues with the next rule if the set has no such key. Maps write their value to a
    /// register.
    Lookup {
        set: &'a str,
        from: u32,
        to: Option<u32>,
    },
    /// Executes the verdict that the map has for the key.
    Dispatch {
        map: &'a str,
        from: u32,
    },
    /// Adds a key to a set with a timeout, or renews it. Continues with the next rule if the set is
    /// full.
    Remember {
        set: &'a str,
        from: u32,
        timeout_s: u32,
    },
    /// From `first` to before `first + count`.
    Random {
        first: u32,
        count: u32,
        to: u32,
    },
    /// Changes the destination to the address and port that start at a register.
    Redirect {
        from: u32,
    },
    Masquerade,
    /// Answers that nobody listens on the port.
    Refuse,
    /// The same for TCP, which ignores other answers while it sends the first packet.
    Reset,
    /// Continues with the next rule unless the IP packet has more bytes. Uses the first register.
    LongerThan(u16),
    /// Hands the packet to the program that reads this queue, or accepts it if there is none.
    Queue(u16),
}

impl Expression<'_> {
    /// The numbers are those of the attributes of each expression.
    pub(crate) fn encode(&self, out: &mut Encoder, family: Family) {
        const ADDRESS_TYPE: u32 = 3;
        const OF_DESTINATION: u32 = 2;
        const VERDICT_REGISTER: u32 = libc::NFT_REG_VERDICT.cast_unsigned();

        match *self {
            Self::Verdict(ref verdict) => {
                expression(out, "immediate", &[(1, VERDICT_REGISTER)], |data| {
                    data.nested(2, |value| encode_verdict(value, verdict));
                })
            }
            Self::Constant { to, value } => {
                expression(out, "immediate", &[(1, register(to))], |data| {
                    encode_data(data, 2, value)
                });
            }
            Self::Number { value, to } => {
                let draw = Self::Random {
                    first: value,
                    count: 1,
                    to,
                };
                draw.encode(out, family)
            }
            Self::Meta { key, to } => {
                numbers(out, "meta", &[(1, register(to)), (2, key.cast_unsigned())])
            }
            Self::SocketCgroup { level, to } => {
                const CGROUP_V2: u32 = 3;
                numbers(
                    out,
                    "socket",
                    &[(1, CGROUP_V2), (2, register(to)), (3, level)],
                )
            }
            Self::SetMark { from } => {
                numbers(
                    out,
                    "meta",
                    &[
                        (2, libc::NFT_META_MARK.cast_unsigned()),
                        (3, register(from)),
                    ],
                );
            }
            Self::Address(side, to) => load_address(out, family, side, to),
            Self::Prefix { register, length } => keep_prefix(out, family, register, length),
            Self::LastOfPrefix { register, length } => {
                let mask = octets(family.mask(length));
                let host_bits: Vec<u8> = mask.iter().map(|byte| !byte).collect();
                bitwise(out, register, &mask, &host_bits)
            }
            Self::Within(side, network) => compare_network(out, side, libc::NFT_CMP_EQ, network),
            Self::Outside(side, network) => compare_network(out, side, libc::NFT_CMP_NEQ, network),
            Self::Header { offset, length, to } => {
                load(out, libc::NFT_PAYLOAD_TRANSPORT_HEADER, offset, length, to)
            }
            Self::Connection { key, to } => {
                numbers(out, "ct", &[(1, register(to)), (2, key.cast_unsigned())])
            }
            Self::OriginalPort { to } => {
                load_original(out, libc::NFT_CT_PROTO_DST.cast_unsigned(), to)
            }
            Self::OriginalAddress { to } => {
                const DESTINATION_IPV4: u32 = 20;
                const DESTINATION_IPV6: u32 = 22;
                let key = match family {
                    Family::V4 => DESTINATION_IPV4,
                    Family::V6 => DESTINATION_IPV6,
                };
                load_original(out, key, to)
            }
            Self::DestinationType { to } => {
                numbers(
                    out,
                    "fib",
                    &[(1, register(to)), (2, ADDRESS_TYPE), (3, OF_DESTINATION)],
                );
            }
            Self::Mask {
                register,
                mask,
                flip,
            } => bitwise(out, register, &mask.to_ne_bytes(), &flip.to_ne_bytes()),
            Self::Equal { from, value } => compare(out, from, libc::NFT_CMP_EQ, value),
            Self::Different { from, value } => compare(out, from, libc::NFT_CMP_NEQ, value),
            Self::InRange { from, first, last } => {
                let attributes = [(1, register(from)), (2, libc::NFT_RANGE_EQ.cast_unsigned())];
                expression(out, "range", &attributes, |data| {
                    encode_data(data, 3, first);
                    encode_data(data, 4, last);
                });
            }
            Self::Lookup { set, from, to } => look_up(out, set, from, to.map(register)),
            Self::Dispatch { map, from } => look_up(out, map, from, Some(VERDICT_REGISTER)),
            Self::Remember {
                set,
                from,
                timeout_s,
            } => {
                let update = libc::NFT_DYNSET_OP_UPDATE.cast_unsigned();
                let timeout_ms = u64::from(timeout_s) * 1000;
                expression(out, "dynset", &[(3, update), (4, register(from))], |data| {
                    data.string(1, set);
                    data.attribute(6, &timeout_ms.to_be_bytes());
                });
            }
            Self::Random { first, count, to } => {
                let kind = libc::NFT_NG_RANDOM.cast_unsigned();
                numbers(
                    out,
                    "numgen",
                    &[(1, register(to)), (2, count), (3, kind), (4, first)],
                );
            }
            Self::Redirect { from } => {
                let kind = libc::NFT_NAT_DNAT.cast_unsigned();
                let port = register(from + width(family));
                numbers(
                    out,
                    "nat",
                    &[
                        (1, kind),
                        (2, code(family).into()),
                        (3, register(from)),
                        (5, port),
                    ],
                );
            }
            Self::LongerThan(bytes) => compare_length(out, family, bytes),
            Self::Queue(queue) => enqueue(out, queue),
            Self::Masquerade => numbers(out, "masq", &[]),
            Self::Refuse => {
                let kind = libc::NFT_REJECT_ICMP_UNREACH.cast_unsigned();
                let port_unreachable = if family == Family::V4 { 3 } else { 4 };
                expression(out, "reject", &[(1, kind)], |data| {
                    data.attribute(2, &[port_unreachable])
                });
            }
            Self::Reset => numbers(
                out,
                "reject",
                &[(1, libc::NFT_REJECT_TCP_RST.cast_unsigned())],
            ),
        }
    }
}

/// An expression with its numeric attributes, and then others.
fn expression(
    out: &mut Encoder,
    name: &str,
    first: &[(u16, u32)],
    rest: impl FnOnce(&mut Encoder),
) {
    out.nested(LIST_ELEMENT, |expression| {
        expression.string(1, name);
        expression.nested(2, |data| {
            first
                .iter()
                .for_each(|(attribute, value)| number(data, *attribute, *value));
            rest(data);
        });
    });
}

fn numbers(out: &mut Encoder, name: &str, attributes: &[(u16, u32)]) {
    expression(out, name, attributes, |_| {});
}

fn compare(out: &mut Encoder, from: u32, operator: i32, value: &[u8]) {
    let attributes = [(1, register(from)), (2, operator.cast_unsigned())];
    expression(out, "cmp", &attributes, |data| encode_data(data, 3, value));
}

fn compare_length(out: &mut Encoder, family: Family, bytes: u16) {
    // IPv6 does not count its header.
    let (offset, uncounted) = match family {
        Family::V4 => (2, 0),
        Family::V6 => (4, 40),
    };
    load(out, libc::NFT_PAYLOAD_NETWORK_HEADER, offset, 2, 0);
    compare(
        out,
        0,
        libc::NFT_CMP_GT,
        &bytes.saturating_sub(uncounted).to_be_bytes(),
    );
}

/// Uses the target of iptables, since some kernels have that but lack `nft_queue`.
fn enqueue(out: &mut Encoder, queue: u16) {
    const REVISION: u32 = 3;
    const BYPASS: u16 = 1;

    // A padded `struct xt_NFQ_info_v3`.
    let info = [queue, 1, BYPASS, 0].map(u16::to_ne_bytes);
    expression(out, "target", &[(2, REVISION)], |data| {
        data.string(1, "NFQUEUE");
        data.attribute(3, info.as_flattened());
    });
}

fn look_up(out: &mut Encoder, set: &str, from: u32, to: Option<u32>) {
    let to = to.map(|to| (3, to));
    let attributes: Vec<(u16, u32)> = [(2, register(from))].into_iter().chain(to).collect();
    expression(out, "lookup", &attributes, |data| data.string(1, set));
}

fn encode_data(out: &mut Encoder, attribute: u16, value: &[u8]) {
    out.nested(attribute, |data| data.attribute(DATA_VALUE, value));
}

/// Numbers have the network's byte order, unlike those in registers.
pub(crate) fn number(out: &mut Encoder, attribute: u16, value: u32) {
    out.attribute(attribute, &value.to_be_bytes());
}

fn register(index: u32) -> u32 {
    libc::NFT_REG32_00.cast_unsigned() + index
}

pub(crate) fn encode_verdict(out: &mut Encoder, verdict: &Verdict) {
    let (code, chain) = match verdict {
        Verdict::Accept => (libc::NF_ACCEPT, None),
        Verdict::Drop => (libc::NF_DROP, None),
        Verdict::Return => (libc::NFT_RETURN, None),
        Verdict::Goto(chain) => (libc::NFT_GOTO, Some(chain)),
        Verdict::Jump(chain) => (libc::NFT_JUMP, Some(chain)),
    };
    out.nested(DATA_VERDICT, |out| {
        number(out, 1, code.cast_unsigned());
        if let Some(chain) = chain {
            out.string(2, chain);
        }
    });
}

/// The registers that an address takes.
pub(crate) fn width(family: Family) -> u32 {
    u32::from(family.bits()) / 32
}

fn load(out: &mut Encoder, base: i32, offset: u32, length: u32, to: u32) {
    numbers(
        out,
        "payload",
        &[
            (1, register(to)),
            (2, base.cast_unsigned()),
            (3, offset),
            (4, length),
        ],
    );
}

/// Loads a property that the connection had in its first packet.
fn load_original(out: &mut Encoder, key: u32, to: u32) {
    const ORIGINAL: u8 = 0;
    expression(out, "ct", &[(1, register(to)), (2, key)], |data| {
        data.attribute(3, &[ORIGINAL])
    });
}

fn load_address(out: &mut Encoder, family: Family, side: Side, to: u32) {
    let offset = match (family, side) {
        (Family::V4, Side::Source) => 12,
        (Family::V4, Side::Destination) => 16,
        (Family::V6, Side::Source) => 8,
        (Family::V6, Side::Destination) => 24,
    };
    load(
        out,
        libc::NFT_PAYLOAD_NETWORK_HEADER,
        offset,
        4 * width(family),
        to,
    );
}

fn bitwise(out: &mut Encoder, of: u32, mask: &[u8], flip: &[u8]) {
    expression(
        out,
        "bitwise",
        &[(1, register(of)), (2, register(of)), (3, mask.len() as u32)],
        |data| {
            encode_data(data, 4, mask);
            encode_data(data, 5, flip);
        },
    );
}

fn keep_prefix(out: &mut Encoder, family: Family, register: u32, length: u8) {
    bitwise(
        out,
        register,
        &octets(family.mask(length)),
        &octets(family.unspecified()),
    );
}

fn compare_network(out: &mut Encoder, side: Side, operator: i32, network: Network) {
    load_address(out, network.family(), side, 0);
    keep_prefix(out, network.family(), 0, network.prefix_length());
    compare(out, 0, operator, &octets(network.first()));
}

/// The name of an interface, as it is in registers.
pub(crate) fn interface(name: &str) -> [u8; 16] {
    let mut bytes = [0; 16];
    bytes
        .iter_mut()
        .zip(name.bytes().take(15))
        .for_each(|(to, from)| *to = from);
    bytes
}
