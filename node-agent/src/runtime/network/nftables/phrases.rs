//! Sequences of expressions that several tables use. Each overwrites the first register.

use super::Expression as E;

/// Continues only with this protocol, whose number is the first byte.
pub(crate) fn is_protocol(number: &[u8; 4]) -> [E<'_>; 2] {
    [
        E::Meta {
            key: libc::NFT_META_L4PROTO,
            to: 0,
        },
        E::Equal {
            from: 0,
            value: &number[..1],
        },
    ]
}

/// Continues only with a packet from a connection's server.
pub(crate) fn is_answer() -> [E<'static>; 2] {
    [
        E::Connection {
            key: libc::NFT_CT_DIRECTION,
            to: 0,
        },
        E::Equal {
            from: 0,
            value: &[1],
        },
    ]
}

/// Continues only if a property of the connection (`NFT_CT_*`) has any of these bits.
pub(crate) fn connection_has(key: i32, bits: u32) -> [E<'static>; 3] {
    has_any(E::Connection { key, to: 0 }, bits)
}

pub(crate) fn has_mark(bit: u32) -> [E<'static>; 3] {
    has_any(LOAD_MARK, bit)
}

/// Sets or clears one bit of the packet's mark, and keeps those of other programs.
pub(crate) fn change_mark(bit: u32, is_set: bool) -> [E<'static>; 3] {
    let change = E::Mask {
        register: 0,
        mask: !bit,
        flip: if is_set { bit } else { 0 },
    };
    [LOAD_MARK, change, E::SetMark { from: 0 }]
}

const LOAD_MARK: E<'static> = E::Meta {
    key: libc::NFT_META_MARK,
    to: 0,
};

fn has_any(load: E<'static>, bits: u32) -> [E<'static>; 3] {
    let keep = E::Mask {
        register: 0,
        mask: bits,
        flip: 0,
    };
    let is_not_zero = E::Different {
        from: 0,
        value: &[0; 4],
    };
    [load, keep, is_not_zero]
}
