//! Changes nf_tables by netlink, in transactions: the kernel applies all of one or nothing.
//!
//! Rules are written as lists of [`Expression`]. Needs neither `nft` nor a library.
//!
//! The kernel accepts more than `nft` can express, and `nft` and firewalld abort on such rules. So
//! a key has no constants and no results of maps. The tests list all rules, and load them again.

mod expression;
mod field;
mod phrases;

use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};

use kontiki_rules::network::{Family, Network, octets};
use rustix::net::netlink::NETFILTER;
use rustix::net::sockopt::{set_socket_send_buffer_size, set_socket_send_buffer_size_force};
use rustix::net::{
    AddressFamily, RecvFlags, SendFlags, SocketFlags, SocketType, recv, send, socket_with,
};

pub(crate) use self::expression::{Expression, Side, Verdict, interface};
use self::expression::{encode_verdict, number};
pub(crate) use self::field::Field;
pub(crate) use self::phrases::{change_mark, connection_has, has_mark, is_answer, is_protocol};
use super::netlink::{self, Encoder, acknowledgement};

// Numbers of attributes and messages, from linux/netfilter/nf_tables.h. `libc` has only those of
// values.
pub(crate) const TABLE_NAME: u16 = 1;
const LIST_ELEMENT: u16 = 1;
const DATA_VALUE: u16 = 1;
const DATA_VERDICT: u16 = 2;
const DELETE_TABLE: i32 = 2;
const NEW_CHAIN: i32 = 3;
const DELETE_CHAIN: i32 = 5;
const NEW_RULE: i32 = 6;
const DELETE_RULE: i32 = 8;
const NEW_SET: i32 = 9;
const NEW_ELEMENT: i32 = 12;
const DELETE_ELEMENT: i32 = 14;

/// Elements in one message. Its list is an attribute, whose length has 16 bits.
const ELEMENTS_PER_MESSAGE: usize = 300;

/// Where a chain is called: `NF_INET_*` and `NF_IP_PRI_*`.
pub(crate) struct Hook {
    pub(crate) kind: &'static str,
    pub(crate) point: i32,
    pub(crate) priority: i32,
}

/// What a map has for each key.
pub(crate) enum Value {
    /// There is no value, as in a set.
    Nothing,
    Verdict,
    Fields(&'static [Field]),
    /// There is no value. Rules add the keys, and these expire.
    Remembered,
}

/// An element of a set or map.
pub(crate) struct Element {
    pub(crate) set: &'static str,
    pub(crate) key: Vec<u8>,
    pub(crate) value: ElementValue,
}

pub(crate) enum ElementValue {
    Nothing,
    Verdict(Verdict),
    Bytes(Vec<u8>),
}

/// Closing it waits for the kernel to clean up after the last transaction, for about 10 ms.
#[derive(Debug)]
pub(crate) struct Socket(OwnedFd);

impl Socket {
    pub(crate) fn open() -> io::Result<Self> {
        let socket = socket_with(
            AddressFamily::NETLINK,
            SocketType::RAW,
            SocketFlags::CLOEXEC,
            Some(NETFILTER),
        )?;
        netlink::bind_as_agent(&socket)?;
        Ok(Self(socket))
    }
}

impl AsFd for Socket {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}

/// Messages about the tables of one family.
pub(crate) struct Transaction<'a> {
    pub(crate) family: Family,
    table: &'a str,
    messages: Vec<Encoder>,
    sets: u32,
}

impl<'a> Transaction<'a> {
    pub(crate) fn new(family: Family, table: &'a str) -> Self {
        Self {
            family,
            table,
            messages: Vec::new(),
            sets: 0,
        }
    }

    /// Directs the following messages to another table.
    pub(crate) fn switch_to(&mut self, table: &'a str) {
        self.table = table;
    }

    /// The registers that an address takes.
    pub(crate) fn width(&self) -> u32 {
        expression::width(self.family)
    }

    fn message(&mut self, kind: i32, flags: i32, fill: impl FnOnce(&mut Encoder)) {
        let mut message = about_table(kind, flags, self.family, self.table);
        fill(&mut message);
        self.messages.push(message);
    }

    /// Deletes the table if it exists.
    pub(crate) fn delete_table(&mut self) {
        // Deleting fails without a table.
        self.create_table();
        self.message(DELETE_TABLE, 0, |_| {});
    }

    pub(crate) fn create_table(&mut self) {
        self.message(libc::NFT_MSG_NEWTABLE, libc::NLM_F_CREATE, |_| {});
    }

    /// The kernel deletes such a table when the socket that commits it is closed.
    pub(crate) fn create_owned_table(&mut self) {
        const FLAGS: u16 = 2;
        const OWNER: u32 = 2;

        self.message(libc::NFT_MSG_NEWTABLE, libc::NLM_F_CREATE, |table| {
            number(table, FLAGS, OWNER)
        });
    }

    /// Lets the transaction fail if the table exists.
    pub(crate) fn create_new_table(&mut self) {
        self.message(
            libc::NFT_MSG_NEWTABLE,
            libc::NLM_F_CREATE | libc::NLM_F_EXCL,
            |_| {},
        );
    }

    /// Without a hook, the chain is called only by others.
    pub(crate) fn create_chain(&mut self, name: &str, hook: Option<&Hook>) {
        // `NFTA_CHAIN_*`: 3 is the name, 4 the hook, 7 the type.
        self.message(NEW_CHAIN, libc::NLM_F_CREATE, |chain| {
            chain.string(3, name);
            if let Some(hook) = hook {
                chain.nested(4, |place| {
                    number(place, 1, hook.point.cast_unsigned());
                    number(place, 2, hook.priority.cast_unsigned());
                });
                chain.string(7, hook.kind);
            }
        });
    }

    /// Deletes a chain with its rules. Nothing may refer to it.
    pub(crate) fn delete_chain(&mut self, name: &str) {
        self.message(DELETE_CHAIN, 0, |chain| chain.string(3, name));
    }

    /// Deletes the rules of a chain.
    pub(crate) fn flush_chain(&mut self, name: &str) {
        self.message(DELETE_RULE, 0, |rules| rules.string(2, name));
    }

    pub(crate) fn add_rule(&mut self, chain: &str, expressions: &[Expression<'_>]) {
        let family = self.family;
        // `NFTA_RULE_*`: 2 is the chain, 4 the expressions.
        self.message(NEW_RULE, libc::NLM_F_CREATE | libc::NLM_F_APPEND, |rule| {
            rule.string(2, chain);
            rule.nested(4, |list| {
                expressions
                    .iter()
                    .for_each(|expression| expression.encode(list, family))
            });
        });
    }

    pub(crate) fn create_set(&mut self, name: &str, key: &[Field], value: &Value) {
        self.sets += 1;
        let id = self.sets;

        let family = self.family;

        // `NFTA_SET_*`: 2 is the name, 3 the flags, 4 and 5 the key's type and length, 6 and 7 the
        // value's, 9 the size limit, 10 the id within the transaction, 13 the user data.
        self.message(NEW_SET, libc::NLM_F_CREATE, |set| {
            set.string(2, name);
            number(set, 4, field::datatype(key, family));
            number(set, 5, field::bytes(key, family));
            number(set, 10, id);

            let (flags, values): (i32, &[Field]) = match value {
                Value::Nothing => (0, &[]),
                Value::Verdict => {
                    number(set, 6, libc::NFT_DATA_VERDICT);
                    (libc::NFT_SET_MAP, &[])
                }
                Value::Fields(fields) => {
                    number(set, 6, field::datatype(fields, family));
                    number(set, 7, field::bytes(fields, family));
                    (libc::NFT_SET_MAP, fields)
                }
                Value::Remembered => {
                    set.nested(9, |limits| {
                        number(limits, 1, super::super::limits::REMEMBERED_CLIENTS_MAX)
                    });
                    (libc::NFT_SET_TIMEOUT | libc::NFT_SET_EVAL, &[])
                }
            };
            number(set, 3, flags.cast_unsigned());
            if let Some(data) = field::user_data(key, values, family) {
                set.attribute(13, &data);
            }
        });
    }

    pub(crate) fn add_elements(&mut self, elements: &[Element]) {
        self.elements(NEW_ELEMENT, libc::NLM_F_CREATE, elements);
    }

    pub(crate) fn delete_elements(&mut self, elements: &[Element]) {
        self.elements(DELETE_ELEMENT, 0, elements);
    }

    /// Neighbours of the same set share a message.
    fn elements(&mut self, kind: i32, flags: i32, elements: &[Element]) {
        let groups = elements.chunk_by(|a, b| a.set == b.set);
        for group in groups.flat_map(|group| group.chunks(ELEMENTS_PER_MESSAGE)) {
            self.message(kind, flags, |message| {
                message.string(2, group[0].set);
                message.nested(3, |list| {
                    group
                        .iter()
                        .for_each(|element| encode_element(list, element))
                });
            });
        }
    }

    /// Applies everything. Blocks for about a millisecond, unless there are thousands of elements.
    pub(crate) fn commit(self, socket: &Socket) -> io::Result<()> {
        // The kernel would not answer.
        if self.messages.is_empty() {
            return Ok(());
        }
        let (bytes, last) = self.encode();
        transact(socket, &bytes, last)
    }

    /// Returns the messages with the number of the one that the kernel always answers.
    fn encode(self) -> (Vec<u8>, u32) {
        let boundary =
            |kind| netfilter_message(kind, 0, libc::AF_UNSPEC, libc::NFNL_SUBSYS_NFTABLES);
        let last = u32::try_from(self.messages.len()).expect("invariant: transactions are small");

        let mut bytes = boundary(libc::NFNL_MSG_BATCH_BEGIN).finish(0);
        for (sequence, message) in (1..).zip(self.messages) {
            let mut message = message.finish(sequence);
            // One acknowledgement is enough: the kernel reports the others only if they fail.
            if sequence == last {
                let flags = libc::NLM_F_REQUEST | libc::NLM_F_ACK;
                message[6] |=
                    u8::try_from(flags).expect("invariant: both flags are in the first byte");
            }
            bytes.extend(message);
        }

        bytes.extend(boundary(libc::NFNL_MSG_BATCH_END).finish(last + 1));
        (bytes, last)
    }
}

/// Deletes the tables of both families.
pub(crate) fn remove_tables(socket: &Socket, name: &str) -> io::Result<()> {
    super::kernel_families().into_iter().try_for_each(|family| {
        let mut transaction = Transaction::new(family, name);
        transaction.delete_table();
        transaction.commit(socket)
    })
}

pub(crate) fn has_table(socket: &Socket, family: Family, table: &str) -> io::Result<bool> {
    let request = about_table(libc::NFT_MSG_GETTABLE, libc::NLM_F_ACK, family, table);
    match list(socket, &request.finish(1), |_| {}) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        result => result.map(|()| true),
    }
}

/// Passes on the key and the value of each element of a map whose values are not verdicts.
pub(crate) fn list_map(
    socket: &Socket,
    family: Family,
    table: &str,
    map: &str,
    mut each: impl FnMut(&[u8], &[u8]),
) -> io::Result<()> {
    let mut request = about_table(libc::NFT_MSG_GETSETELEM, libc::NLM_F_DUMP, family, table);
    request.string(2, map);

    // The attributes have the same numbers as when elements are written.
    list(socket, &request.finish(1), |message| {
        let elements = netlink::find(message, &[3]).unwrap_or_default();
        for (_, element) in netlink::attributes(elements) {
            let part = |kind| netlink::find(element, &[kind, DATA_VALUE]);
            if let Some((key, value)) = part(1).zip(part(2)) {
                each(key, value);
            }
        }
    })
}

fn about_table(kind: i32, flags: i32, family: Family, table: &str) -> Encoder {
    let kind = libc::NFNL_SUBSYS_NFTABLES << 8 | kind;
    let mut message = netfilter_message(kind, flags, netlink::code(family).into(), 0);
    message.string(TABLE_NAME, table);
    message
}

/// Sends messages and waits until the kernel has answered the `last` one.
pub(crate) fn transact(Socket(socket): &Socket, bytes: &[u8], last: u32) -> io::Result<()> {
    // The kernel takes a transaction in one piece. In a user namespace, `net.core.wmem_max` limits it.
    let size = bytes.len() * 2 + 4096;
    set_socket_send_buffer_size_force(socket, size)
        .or_else(|_| set_socket_send_buffer_size(socket, size))?;
    send(socket, bytes, SendFlags::empty())?;

    let mut buffer = [0u8; 8192];
    let mut result = Ok(());
    loop {
        let (length, _) = recv(socket, &mut buffer[..], RecvFlags::empty())?;
        let sequence = buffer
            .get(8..12)
            .and_then(|bytes| bytes.try_into().ok())
            .map_or(0, u32::from_ne_bytes);
        let Some(answer) = acknowledgement(&buffer[..length], sequence) else {
            continue;
        };

        // The first failure is the cause of others.
        result = result.and(answer);
        // Errors about a whole transaction refer to its first message.
        if sequence == last || sequence == 0 {
            return result;
        }
    }
}

/// Asks for all objects of a kind, and passes on the attributes of each.
pub(crate) fn list(
    Socket(socket): &Socket,
    request: &[u8],
    mut each: impl FnMut(&[u8]),
) -> io::Result<()> {
    // They follow a `struct nfgenmsg`.
    netlink::list(socket, request, |object| {
        each(object.get(4..).unwrap_or_default())
    })
}

/// A message with a `struct nfgenmsg`.
pub(crate) fn netfilter_message(kind: i32, flags: i32, family: i32, resource: i32) -> Encoder {
    let small =
        |value: i32| u16::try_from(value).expect("invariant: netfilter's constants have 16 bits");
    let mut message = Encoder::unacknowledged(small(kind), flags);
    message.raw(&[small(family).to_ne_bytes()[0], 0]);
    message.raw(&small(resource).to_be_bytes());
    message
}

fn encode_element(list: &mut Encoder, element: &Element) {
    list.nested(LIST_ELEMENT, |out| {
        out.nested(1, |key| key.attribute(DATA_VALUE, &element.key));
        match &element.value {
            ElementValue::Nothing => {}
            ElementValue::Verdict(verdict) => out.nested(2, |data| encode_verdict(data, verdict)),
            ElementValue::Bytes(bytes) => out.nested(2, |data| data.attribute(DATA_VALUE, bytes)),
        }
    });
}

/// Loads the first and the last address of the network of this size that has the packet's address.
/// Together they name the network in a key, as [`network_key`] does.
pub(crate) fn enclosing_network(side: Side, length: u8, width: u32) -> [Expression<'static>; 4] {
    [
        Expression::Address(side, 0),
        Expression::Prefix {
            register: 0,
            length,
        },
        Expression::Address(side, width),
        Expression::LastOfPrefix {
            register: width,
            length,
        },
    ]
}

pub(crate) fn network_key(network: Network) -> Vec<u8> {
    let first = octets(network.first());
    let mask = octets(network.family().mask(network.prefix_length()));
    let last = first.iter().zip(mask).map(|(byte, mask)| byte | !mask);
    first.iter().copied().chain(last).collect()
}

pub(crate) fn protocol_and_port(to: u32) -> [Expression<'static>; 2] {
    let port = Expression::Header {
        offset: 2,
        length: 2,
        to: to + 1,
    };
    [
        Expression::Meta {
            key: libc::NFT_META_L4PROTO,
            to,
        },
        port,
    ]
}
