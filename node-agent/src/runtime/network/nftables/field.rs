//! The types of the keys and values of sets, which only `nft` needs: to print a set and to load it
//! again.
//!
//! The result of `numgen` has no type with a name. So a set with such a field also carries the
//! expressions of `typeof`, as user data in the layout of nft 1.0.6, which later versions read.

use kontiki_rules::network::Family;

/// nft 1.0.6 drops the `typeof` of a key with more fields.
const TYPEOF_FIELDS_MAX: usize = 4;

// `NFTNL_UDATA_SET_*` of libnftnl.
const KEY_TYPEOF: u8 = 3;
const DATA_TYPEOF: u8 = 4;
// `enum expr_types` of nft.
const PAYLOAD: u32 = 7;
const META: u32 = 9;
const CONCATENATION: u32 = 13;
const NUMGEN: u32 = 23;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Field {
    /// An address of the table's family.
    Address,
    Protocol,
    Port,
    /// An integer in the machine's byte order, as `numgen` makes it.
    Number,
}

impl Field {
    /// `enum datatypes` of nft.
    fn datatype(self, family: Family) -> u32 {
        match (self, family) {
            (Self::Number, _) => 4,
            (Self::Address, Family::V4) => 7,
            (Self::Address, Family::V6) => 8,
            (Self::Protocol, _) => 12,
            (Self::Port, _) => 13,
        }
    }

    /// Each field fills whole registers.
    fn bytes(self, family: Family) -> u32 {
        match (self, family) {
            (Self::Address, Family::V6) => 16,
            _ => 4,
        }
    }

    /// Returns an expression of this type. A payload is named by nft's numbers for its header and
    /// for the field in it.
    fn example(self, family: Family) -> Vec<u8> {
        let (kind, parameters): (u32, &[u32]) = match (self, family) {
            // ip daddr
            (Self::Address, Family::V4) => (PAYLOAD, &[12, 12]),
            // ip6 daddr
            (Self::Address, Family::V6) => (PAYLOAD, &[13, 9]),
            // th dport
            (Self::Port, _) => (PAYLOAD, &[11, 2]),
            // meta l4proto
            (Self::Protocol, _) => (META, &[libc::NFT_META_L4PROTO.cast_unsigned()]),
            // numgen random mod 1 offset 0
            (Self::Number, _) => (NUMGEN, &[libc::NFT_NG_RANDOM.cast_unsigned(), 1, 0]),
        };
        expression(kind, parameters.iter().map(|it| it.to_ne_bytes().to_vec()))
    }
}

/// nft joins the numbers of types with six bits each.
pub(super) fn datatype(fields: &[Field], family: Family) -> u32 {
    let join = |joined, field: &Field| joined << 6 | field.datatype(family);
    fields.iter().fold(0, join)
}

pub(super) fn bytes(fields: &[Field], family: Family) -> u32 {
    fields.iter().map(|field| field.bytes(family)).sum()
}

/// Returns the user data of a set, or `None` if the names of its types suffice. `value` is empty
/// unless the set is a map.
pub(super) fn user_data(key: &[Field], value: &[Field], family: Family) -> Option<Vec<u8>> {
    if !key.contains(&Field::Number) {
        return None;
    }
    assert!(
        key.len() <= TYPEOF_FIELDS_MAX,
        "invariant: nft can print the type of each set"
    );

    let type_of = |fields: &[Field]| {
        let examples = fields.iter().map(|field| field.example(family));
        expression(CONCATENATION, examples)
    };
    let mut data = attribute(KEY_TYPEOF, &type_of(key));
    if !value.is_empty() {
        data.extend(attribute(DATA_TYPEOF, &type_of(value)));
    }
    Some(data)
}

/// The parameters of an expression are attributes, numbered from 0.
fn expression(kind: u32, parameters: impl Iterator<Item = Vec<u8>>) -> Vec<u8> {
    let numbered = (0..).zip(parameters);
    let parameters: Vec<u8> = numbered
        .flat_map(|(index, value)| attribute(index, &value))
        .collect();
    [attribute(0, &kind.to_ne_bytes()), attribute(1, &parameters)].concat()
}

fn attribute(kind: u8, value: &[u8]) -> Vec<u8> {
    let length = u8::try_from(value.len()).expect("invariant: a type has few fields");
    [&[kind, length], value].concat()
}
