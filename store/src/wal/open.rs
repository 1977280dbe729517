//! Opens a log: syncs the segments, replays them, cuts a torn tail, and starts the writer.
//!
//! Segments are synced before they are read: after a crash of the process, the page cache may hold
//! frames that never reached the disk, and entries that recovery reports must survive the next
//! power failure.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;

use super::files::{Files, SEGMENT, list, segment_path};
use super::tail::Tail;
use super::writer::{Active, Closed, Writer};
use super::{OpenError, Shared, Wal, WalOptions};
use crate::io::disk::{Disk, File};
use crate::io::random::Random;
use crate::metrics::WalMetrics;
use crate::wal_format::Record;
use crate::wal_format::recovery::{Damage, Scan, check_header, check_version, scan};
use crate::wal_format::segment::{Owner, SEGMENT_HEADER, SegmentHeader};

/// The owner of the log in `dir`; `None` if there is no log.
///
/// # Errors
/// When the directory cannot be read, or a newer release has written to it.
pub fn owner(disk: &dyn Disk, dir: &Path) -> io::Result<Option<Owner>> {
    let absent = [io::ErrorKind::NotFound, io::ErrorKind::NotADirectory];
    match disk.stat(dir) {
        Err(error) if absent.contains(&error.kind()) => return Ok(None),
        found => found?,
    };

    // Read-only, because another process may be using the log; that is detected when it is opened.
    let names = disk.list(dir)?;
    let mut sequences: Vec<_> = names
        .iter()
        .filter_map(|name| u64::from_str_radix(name.strip_suffix(SEGMENT)?, 16).ok())
        .collect();
    sequences.sort_unstable();

    let mut header = None;
    // Newest first, so that the oldest header is the one that is kept.
    for sequence in sequences.into_iter().rev() {
        let mut bytes = vec![0; SEGMENT_HEADER];
        disk.open(&segment_path(dir, sequence))?
            .read_at(&mut bytes, 0)?;
        // Found here, before the state is opened and thereby rewritten.
        check_version(&bytes, sequence).map_err(io::Error::other)?;
        header = SegmentHeader::decode(&bytes);
    }
    // A damaged header is reported when the log is opened.
    Ok(header.map(|header| header.owner))
}

struct Loaded {
    file: Arc<dyn File>,
    header: SegmentHeader,
}

pub(super) fn open(
    disk: Arc<dyn Disk>,
    random: &dyn Random,
    options: WalOptions,
    metrics: WalMetrics,
) -> Result<Wal, OpenError> {
    disk.create_dir(&options.dir)?;
    let listing = list(&*disk, &options.dir)?;
    if options.fsync {
        // The last process may have died between naming a segment and syncing that name.
        disk.sync_dir(&options.dir)?;
    }

    let files = Files::start(
        disk.clone(),
        options.dir.clone(),
        options.segment_bytes,
        listing.spares,
    )?;

    let segments = load_headers(&*disk, &options, &listing.segments)?;
    // The oldest header stands in for the segments that have been removed.
    let (purged, vote) = match segments.first() {
        Some(first) => (first.header.purged, first.header.vote.clone()),
        None => (None, Bytes::new()),
    };
    let mut tail = Tail::new(purged, vote, options.cache_bytes);

    let mut closed = VecDeque::new();
    let mut active = None;
    for (index, segment) in segments.iter().enumerate() {
        let synced_end = segments
            .get(index + 1)
            .map(|next| next.header.previous_end.byte);
        let (found, last_index) = replay(segment, synced_end, &mut tail)?;
        match synced_end {
            Some(_) => closed.push_back(Closed {
                sequence: segment.header.sequence,
                last_index,
            }),
            // Only the last segment can have a torn tail. Writing continues in it.
            None => {
                if options.fsync {
                    rewrite_tail(segment, &found)?;
                }
                erase(segment, &found)?;
                active = Some(Active {
                    file: segment.file.clone(),
                    sequence: segment.header.sequence,
                    nonce: segment.header.nonce,
                    size: segment.file.size()?,
                    end: found.end,
                    last_index,
                });
            }
        }
    }
    tail.confirm_commit();

    let live: BTreeMap<u32, Arc<dyn File>> = segments
        .iter()
        .map(|segment| (segment.header.sequence as u32, segment.file.clone()))
        .collect();
    let shared = Arc::new(Shared {
        busy_since: Mutex::default(),
        tail: Mutex::new(tail),
        queue: Mutex::default(),
        signal: Arc::default(),
        segments: Mutex::new(live),
        metrics,
    });

    let writer = Writer::start(
        shared.clone(),
        options,
        files,
        active,
        closed,
        random.next_u64(),
    )?;
    Ok(Wal {
        shared,
        _writer: writer,
    })
}

/// Reads the headers of all segments, which must be consecutive.
fn load_headers(
    disk: &dyn Disk,
    options: &WalOptions,
    sequences: &[u64],
) -> Result<Vec<Loaded>, OpenError> {
    let mut loaded: Vec<Loaded> = Vec::new();
    for sequence in sequences {
        if let Some(before) = loaded.last() {
            let expected = before.header.sequence + 1;
            if *sequence != expected {
                return Err(Damage::Missing { segment: expected }.into());
            }
        }

        let file = disk.open(&segment_path(&options.dir, *sequence))?;
        if options.fsync {
            file.sync()?;
        }

        let mut bytes = vec![0; SEGMENT_HEADER];
        file.read_at(&mut bytes, 0)?;
        let header = check_header(&bytes, options.owner, *sequence)?;
        loaded.push(Loaded { file, header });
    }
    Ok(loaded)
}

fn replay(
    segment: &Loaded,
    synced_end: Option<u64>,
    tail: &mut Tail,
) -> Result<(Scan, Option<u64>), OpenError> {
    let mut bytes = vec![0; segment.file.size()? as usize];
    segment.file.read_at(&mut bytes, 0)?;

    let mut last_index = None;
    let found = scan(
        &Bytes::from(bytes),
        &segment.header,
        synced_end,
        |record, position| {
            if let Record::Entry(entry) = &record {
                // After a truncation, a later record can have a lower index.
                last_index = last_index.max(Some(entry.id.index));
            }
            tail.replay(record, position)
        },
    )?;
    Ok((found, last_index))
}

/// Writes the frames again whose sync may have failed. Linux then keeps their pages readable but
/// marks them as clean, so that no later sync would write them.
fn rewrite_tail(segment: &Loaded, found: &Scan) -> io::Result<()> {
    let mut frames = vec![0; (found.end - found.synced) as usize];
    segment.file.read_at(&mut frames, found.synced)?;
    segment.file.write_at(&frames, found.synced)?;
    segment.file.sync()
}

/// Erases stale frames after the end, so that they cannot become valid later.
fn erase(segment: &Loaded, found: &Scan) -> Result<(), OpenError> {
    const HEADER_START: [u8; 8] = [0; 8];
    for at in &found.stale {
        segment.file.write_at(&HEADER_START, *at)?;
    }

    if !found.stale.is_empty() {
        tracing::warn!(
            segment = segment.header.sequence,
            frames = found.stale.len(),
            "removed unsynced frames from the end of the log"
        );
        segment.file.sync()?;
    }
    Ok(())
}
