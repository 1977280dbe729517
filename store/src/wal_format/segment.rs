//! The segment header: the log's owner, the segment's position, and whatever must survive the
//! deletion of older segments.

use bytes::Bytes;

use super::frame::{get_u32, get_u64};
use super::{EntryId, Offset};

/// The segment header's length.
pub const SEGMENT_HEADER: usize = 4096;
/// The last byte is the version of the log's layout.
const MAGIC: &[u8; 8] = b"kontiki\x01";
const VOTE_AT: usize = 96;
const VOTE_MAX: usize = 1024;

/// The member that a log belongs to. A member refuses to open the log of another.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Owner {
    pub cluster: u64,
    pub member: u64,
}

/// The first 4 KiB of a segment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SegmentHeader {
    pub owner: Owner,
    pub sequence: u64,
    /// New for every reuse of a file, so that frames left from an earlier use are invalid.
    pub nonce: u64,
    /// The end of the previous segment, which was synced completely before this header was written.
    pub previous_end: Offset,
    /// The last purged entry at the end of the previous segment.
    pub purged: Option<EntryId>,
    /// The vote at the end of the previous segment; empty if there is none.
    pub vote: Bytes,
}

impl SegmentHeader {
    pub fn encode(&self) -> Vec<u8> {
        assert!(self.vote.len() <= VOTE_MAX, "a vote is a few dozen bytes");
        let Self {
            owner,
            sequence,
            nonce,
            previous_end,
            purged,
            vote,
        } = self;
        let id = purged.unwrap_or_default();

        let mut bytes = Vec::with_capacity(SEGMENT_HEADER);
        bytes.extend_from_slice(MAGIC);
        // Room for the checksum, and padding.
        bytes.extend_from_slice(&[0; 8]);
        for number in [
            owner.cluster,
            owner.member,
            *sequence,
            *nonce,
            previous_end.segment,
            previous_end.byte,
        ] {
            bytes.extend_from_slice(&number.to_le_bytes());
        }
        for number in [id.term, id.leader, id.index] {
            bytes.extend_from_slice(&number.to_le_bytes());
        }
        bytes.extend_from_slice(&u32::from(purged.is_some()).to_le_bytes());
        bytes.extend_from_slice(&(vote.len() as u32).to_le_bytes());
        debug_assert_eq!(bytes.len(), VOTE_AT);
        bytes.extend_from_slice(vote);
        bytes.resize(SEGMENT_HEADER, 0);

        let crc = crc32c::crc32c(&bytes[12..]);
        bytes[8..12].copy_from_slice(&crc.to_le_bytes());
        bytes
    }

    /// The version of the layout, if it is newer than this one. Nothing else can be read then, not
    /// even the checksum.
    pub fn newer_version(bytes: &[u8]) -> Option<u8> {
        let (known, name) = MAGIC.split_last()?;
        bytes
            .strip_prefix(name)?
            .first()
            .copied()
            .filter(|version| version > known)
    }

    /// `None` if the header is missing or damaged.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let bytes = bytes.get(..SEGMENT_HEADER)?;
        if &bytes[..8] != MAGIC || crc32c::crc32c(&bytes[12..]) != get_u32(bytes, 8) {
            return None;
        }

        // The numbers follow the magic, the checksum and its padding, in the order of `encode`.
        let word = |index: usize| get_u64(bytes, 16 + 8 * index);
        let purged = EntryId {
            term: word(6),
            leader: word(7),
            index: word(8),
        };
        let vote_length = get_u32(bytes, 92) as usize;
        Some(Self {
            owner: Owner {
                cluster: word(0),
                member: word(1),
            },
            sequence: word(2),
            nonce: word(3),
            previous_end: Offset {
                segment: word(4),
                byte: word(5),
            },
            purged: (get_u32(bytes, 88) == 1).then_some(purged),
            vote: Bytes::copy_from_slice(bytes.get(VOTE_AT..VOTE_AT + vote_length)?),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn headers_round_trip_and_damage_is_detected() {
        let header = SegmentHeader {
            owner: Owner {
                cluster: 1,
                member: 2,
            },
            sequence: 3,
            nonce: 4,
            previous_end: Offset {
                segment: 2,
                byte: 4096,
            },
            purged: Some(EntryId {
                term: 5,
                leader: 6,
                index: 7,
            }),
            vote: Bytes::from_static(b"vote"),
        };
        let mut bytes = header.encode();
        assert_eq!(SegmentHeader::decode(&bytes), Some(header));

        bytes[100] ^= 1;
        assert_eq!(SegmentHeader::decode(&bytes), None);
    }
}
