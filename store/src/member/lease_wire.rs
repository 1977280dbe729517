//! What members say to each other about leases.
//!
//! `KeepAlive` and `TimeToLive` name one lease. `Renewals` names many, and gets their answers in the
//! same order.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use serde::{Deserialize, Serialize};

use super::TimeToLive;
use super::refusal::Refusal;
use crate::consensus::read_quorum::Testimony;
use crate::ids::LeaseId;

const ASK_AGAIN: u8 = 0;
const MISSING: u8 = 1;
const FOUND: u8 = 2;
const FOUND_BYTES: usize = 17;

/// The leader's answer for one lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Lease {
    /// This member is not the primary lessor, or an entry about the lease must be applied first.
    AskAgain,
    Missing,
    Found(TimeToLive),
}

impl Lease {
    pub(super) fn renewed(ttl_s: i64) -> Self {
        Self::Found(TimeToLive {
            remaining_s: ttl_s,
            granted_s: ttl_s,
        })
    }
}

/// The body of a `Renewals` call.
#[derive(Serialize, Deserialize)]
pub(super) struct Renewals {
    pub(super) testimony: Option<Testimony>,
    pub(super) leases: Vec<i64>,
}

pub(super) fn encode_id(lease: LeaseId) -> Bytes {
    Bytes::copy_from_slice(&lease.0.to_le_bytes())
}

pub(super) fn decode_id(body: &[u8]) -> Result<LeaseId, Refusal> {
    let number = body
        .try_into()
        .map_err(|_| Refusal::Malformed("the body has eight bytes"))?;
    Ok(LeaseId(i64::from_le_bytes(number)))
}

pub(super) fn encode_answers(leases: &[Lease]) -> Bytes {
    let mut bytes = BytesMut::with_capacity(FOUND_BYTES * leases.len());
    for lease in leases {
        match *lease {
            Lease::AskAgain => bytes.put_u8(ASK_AGAIN),
            Lease::Missing => bytes.put_u8(MISSING),
            Lease::Found(TimeToLive {
                remaining_s,
                granted_s,
            }) => {
                bytes.put_u8(FOUND);
                bytes.put_i64_le(remaining_s);
                bytes.put_i64_le(granted_s);
            }
        }
    }
    bytes.freeze()
}

/// Splits off the next answer. One that is absent or unreadable has to be asked for again.
pub(super) fn decode_answer(bytes: &mut Bytes) -> Lease {
    match bytes.try_get_u8() {
        Ok(ASK_AGAIN) => Lease::AskAgain,
        Ok(MISSING) => Lease::Missing,
        Ok(FOUND) if bytes.len() >= FOUND_BYTES - 1 => Lease::Found(TimeToLive {
            remaining_s: bytes.get_i64_le(),
            granted_s: bytes.get_i64_le(),
        }),
        _ => {
            // What follows could be mistaken for other answers.
            bytes.clear();
            Lease::AskAgain
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn decoded<const COUNT: usize>(mut bytes: Bytes) -> [Lease; COUNT] {
        std::array::from_fn(|_| decode_answer(&mut bytes))
    }

    #[test]
    fn a_single_answer_is_that_of_earlier_releases() {
        let encoded = |lease| encode_answers(&[lease]);

        assert_eq!(encoded(Lease::AskAgain), [0][..]);
        assert_eq!(encoded(Lease::Missing), [1][..]);
        assert_eq!(
            encoded(Lease::renewed(9)),
            b"\x02\x09\0\0\0\0\0\0\0\x09\0\0\0\0\0\0\0"[..]
        );
    }

    #[test]
    fn a_truncated_answer_reports_no_lease_as_missing() {
        let answers = [Lease::Missing, Lease::renewed(1), Lease::Missing];
        let bytes = encode_answers(&answers);
        assert_eq!(decoded(bytes.clone()), answers);

        let expected = [Lease::Missing, Lease::AskAgain, Lease::AskAgain];
        assert_eq!(decoded(bytes.slice(..10)), expected);
    }
}
