//! Finds the valid end of a log after a crash, and distinguishes a torn tail from lost data.
//!
//! Frames are written one at a time, and each records up to where the log was synced before it. A
//! bad frame beyond that point was never acknowledged, so the log is cut there. But if a later
//! frame or segment header shows that the bad frame had been synced, acknowledged data is lost. The
//! member must not start then: it would vote and count towards quorums as if it still had the data.

use bytes::Bytes;

use super::frame::{Frame, candidates};
use super::segment::{Owner, SEGMENT_HEADER, SegmentHeader};
use super::{Offset, Position, Record};

/// Why a log cannot be used.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum Damage {
    #[error("segment {segment}: the header is damaged")]
    Header { segment: u64 },
    #[error(
        "segment {segment} has log version {version}, which only a newer release of Kontiki reads: start a newer \
         release. The log has not been changed"
    )]
    Newer { segment: u64, version: u8 },
    #[error("segment {segment} is missing")]
    Missing { segment: u64 },
    #[error(
        "it belongs to member {found_member:x} of cluster {found_cluster:x}, but this is member {member:x} of cluster {cluster:x}"
    )]
    Foreign {
        found_cluster: u64,
        found_member: u64,
        cluster: u64,
        member: u64,
    },
    #[error(
        "segment {segment} is unreadable at byte {byte}, but the log was synced up to segment {durable_segment} byte \
         {durable_byte}: acknowledged data is lost. Remove this member and add it again with an empty directory"
    )]
    Lost {
        segment: u64,
        byte: u64,
        durable_segment: u64,
        durable_byte: u64,
    },
    #[error(
        "segment {segment}, byte {byte}: a valid frame holds an unknown record: written by a newer version?"
    )]
    Record { segment: u64, byte: u64 },
    #[error("segment {segment}, byte {byte}: entry {found} follows entry {last}")]
    Gap {
        segment: u64,
        byte: u64,
        found: u64,
        last: u64,
    },
}

/// The result of a scan.
#[derive(Debug, PartialEq, Eq)]
pub struct Scan {
    /// The end of the valid frames, where the next one will be written.
    pub end: u64,
    /// Up to here, a later frame or header shows that a sync has succeeded.
    pub synced: u64,
    /// Unacknowledged frames after `end`. Their headers must be erased, or the frames would become
    /// valid again once the gap before them is filled.
    pub stale: Vec<u64>,
}

/// Checks that this release can read segment `sequence`.
///
/// # Errors
/// [`Damage::Newer`].
pub fn check_version(header: &[u8], sequence: u64) -> Result<(), Damage> {
    SegmentHeader::newer_version(header).map_or(Ok(()), |version| {
        Err(Damage::Newer {
            segment: sequence,
            version,
        })
    })
}

/// Decodes a segment header and checks that it belongs to `owner` and to segment `sequence`.
///
/// # Errors
/// [`Damage::Newer`], [`Damage::Foreign`] or [`Damage::Header`].
pub fn check_header(bytes: &[u8], owner: Owner, sequence: u64) -> Result<SegmentHeader, Damage> {
    check_version(bytes, sequence)?;
    let header = SegmentHeader::decode(bytes).ok_or(Damage::Header { segment: sequence })?;

    if header.owner != owner {
        return Err(Damage::Foreign {
            found_cluster: header.owner.cluster,
            found_member: header.owner.member,
            cluster: owner.cluster,
            member: owner.member,
        });
    }
    if header.sequence != sequence {
        return Err(Damage::Header { segment: sequence });
    }
    Ok(header)
}

/// Passes every record of a segment to `replay`, in order. `synced_end` is the end of this segment
/// according to the next segment's header; `None` for the last segment.
///
/// # Errors
/// When acknowledged data is lost, or `replay` fails.
pub fn scan(
    bytes: &Bytes,
    header: &SegmentHeader,
    synced_end: Option<u64>,
    mut replay: impl FnMut(Record, Position) -> Result<(), Damage>,
) -> Result<Scan, Damage> {
    let segment = header.sequence;
    let mut end = SEGMENT_HEADER;
    let mut synced = SEGMENT_HEADER as u64;
    while synced_end.is_none_or(|synced_end| (end as u64) < synced_end) {
        let Some(frame) = Frame::parse(bytes, header.nonce, end) else {
            break;
        };
        for found in frame.records() {
            let (record, offset, length) = found.ok_or(Damage::Record {
                segment,
                byte: end as u64,
            })?;
            replay(record, position(segment, end + offset, length))?;
        }

        if frame.durable.segment == segment {
            synced = frame.durable.byte.min(end as u64);
        }
        end += frame.length;
    }

    let end_offset = Offset {
        segment,
        byte: end as u64,
    };
    let lost = |durable: Offset| Damage::Lost {
        segment,
        byte: end_offset.byte,
        durable_segment: durable.segment,
        durable_byte: durable.byte,
    };

    if let Some(synced_end) = synced_end {
        return if end_offset.byte == synced_end {
            Ok(Scan {
                end: synced_end,
                synced: synced_end,
                stale: Vec::new(),
            })
        } else {
            Err(lost(Offset {
                segment,
                byte: synced_end,
            }))
        };
    }

    // The last segment: a valid frame beyond the end shows whether the bad one had been synced.
    let mut stale = Vec::new();
    for at in candidates(bytes, header.nonce, end) {
        let Some(frame) = Frame::parse(bytes, header.nonce, at) else {
            continue;
        };
        if frame.durable > end_offset {
            return Err(lost(frame.durable));
        }
        stale.push(at as u64);
    }

    Ok(Scan {
        end: end_offset.byte,
        synced,
        stale,
    })
}

/// The position of a record. Segments are numbered from 1 and at most 4 GiB long.
pub fn position(segment: u64, offset: usize, length: usize) -> Position {
    Position {
        segment: u32::try_from(segment).expect("fewer than 2^32 segments"),
        offset: u32::try_from(offset).expect("a segment is below 4 GiB"),
        length: u32::try_from(length).expect("a record is below 4 GiB"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wal_format::frame::FrameBuilder;
    use crate::wal_format::{Entry, EntryId};

    const NONCE: u64 = 0x1234_5678_9abc_def0;

    fn header() -> SegmentHeader {
        SegmentHeader {
            owner: Owner {
                cluster: 1,
                member: 2,
            },
            sequence: 1,
            nonce: NONCE,
            previous_end: Offset::default(),
            purged: None,
            vote: Bytes::new(),
        }
    }

    /// A segment with one entry per frame, and the frames' offsets. `durable` returns the synced
    /// end for each frame.
    fn segment(entries: u64, durable: impl Fn(u64) -> Offset) -> (Vec<u8>, Vec<u64>) {
        let mut bytes = header().encode();
        let mut offsets = Vec::new();
        let mut builder = FrameBuilder::default();
        for index in 1..=entries {
            builder.clear();
            let id = EntryId {
                term: 1,
                leader: 2,
                index,
            };
            builder.push(&Record::Entry(Entry {
                id,
                kind: 1,
                payload: Bytes::from(vec![index as u8; 40]),
            }));
            let at = bytes.len() as u64;
            offsets.push(at);
            bytes.extend_from_slice(builder.finish(NONCE, at, durable(at)));
        }
        bytes.resize(bytes.len() + 4096, 0);
        (bytes, offsets)
    }

    fn synced(at: u64) -> Offset {
        Offset {
            segment: 1,
            byte: at,
        }
    }

    fn entries(bytes: Vec<u8>) -> Result<(usize, Scan), Damage> {
        let mut count = 0;
        let scan = scan(&bytes.into(), &header(), None, |_, _| {
            count += 1;
            Ok(())
        })?;
        Ok((count, scan))
    }

    #[test]
    fn a_torn_last_frame_is_cut() {
        let (mut bytes, offsets) = segment(3, synced);
        bytes[offsets[2] as usize + 40] ^= 1;
        assert_eq!(
            entries(bytes),
            Ok((
                2,
                Scan {
                    end: offsets[2],
                    synced: offsets[1],
                    stale: vec![]
                }
            ))
        );
    }

    #[test]
    fn a_damaged_synced_frame_is_reported_as_lost_data() {
        let (mut bytes, offsets) = segment(3, synced);
        bytes[offsets[1] as usize + 40] ^= 1;
        let lost = Damage::Lost {
            segment: 1,
            byte: offsets[1],
            durable_segment: 1,
            durable_byte: offsets[2],
        };
        assert_eq!(entries(bytes), Err(lost));
    }

    #[test]
    fn unacknowledged_frames_after_a_gap_are_erased() {
        let (mut bytes, offsets) = segment(3, |_| Offset::default());
        bytes[offsets[0] as usize + 40] ^= 1;
        assert_eq!(
            entries(bytes),
            Ok((
                0,
                Scan {
                    end: offsets[0],
                    synced: offsets[0],
                    stale: offsets[1..].to_vec()
                }
            ))
        );
    }

    #[test]
    fn a_segment_must_reach_the_end_in_the_next_header() {
        let (bytes, offsets) = segment(2, synced);
        let full = bytes.len() as u64 - 4096;
        let bytes = Bytes::from(bytes);
        assert_eq!(
            scan(&bytes, &header(), Some(full), |_, _| Ok(())),
            Ok(Scan {
                end: full,
                synced: full,
                stale: vec![]
            })
        );

        let cut = bytes.slice(..offsets[1] as usize);
        let lost = Damage::Lost {
            segment: 1,
            byte: offsets[1],
            durable_segment: 1,
            durable_byte: full,
        };
        assert_eq!(scan(&cut, &header(), Some(full), |_, _| Ok(())), Err(lost));
    }
}
