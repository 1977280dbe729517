//! Estimates what rustls, hyper, h2 and a service hold for one connection.
//!
//! The estimates are upper bounds, read from those crates' sources. Two things dominate: a buffer
//! keeps the size of the largest message that it has held, and a slice of a buffer, however short,
//! keeps all of it. `tests/program/hostile_clients/strangers.rs` compares them with the kernel's
//! count.

use std::time::Duration;

use http::{HeaderMap, Uri};

use super::frames::Frames;
use crate::limits::CONCURRENT_STREAMS_MAX;

/// Bytes that one read passes on. More would make hyper's buffers grow.
pub(super) const READ_SIZE: usize = 16 << 10;
/// The buffer of which a chunk of a body is a slice.
pub(super) const CHUNK_COST: usize = 2 * READ_SIZE;
/// An entry of a `HeaderMap`, whose capacity doubles.
pub(super) const FIELD_COST: usize = 256;
/// A stream of h2, with its head or its response in a queue.
pub(super) const STREAM_COST: usize = 2 << 10;
/// The task, the state of TLS and the first read buffer.
const CONNECTION_COST: usize = 24 << 10;
/// The buffers and tables of h2.
const HTTP2_COST: usize = 32 << 10;
/// The task of a request, with the futures of its handler.
const REQUEST_COST: usize = 24 << 10;
/// A query parameter or an item of a header, parsed into strings.
const ITEM_COST: usize = 96;
/// What rustls takes from a writer although the socket is full.
const UNSENT_COST: usize = 64 << 10;
/// h2's queues and tables never shrink. Their slots are at most this part of what was charged.
const RETAINED_PART: usize = 32;
/// A stream that the server has reset, in h2's tables, whose capacities double.
pub(super) const RESET_COST: usize = 1 << 10;
/// How long h2 remembers such a stream, to ignore the frames that were under way.
const RESET_MEMORY: Duration = Duration::from_secs(5);
/// h2 remembers twice as many of them as may be open. A port with visitors has the usual limit.
const VISITOR_RESETS_MAX: usize = 2 * CONCURRENT_STREAMS_MAX as usize;

#[derive(Debug, Default)]
pub(super) struct Usage {
    has_read: bool,
    /// Read from the socket since the last plaintext.
    encrypted: Buffer,
    /// Read since hyper last passed on a head or a chunk of HTTP/1.
    unparsed: Buffer,
    frames: Frames,
    /// Heads that hyper may not have passed on, or whose responses it could not write.
    heads: usize,
    /// Data and trailers that wait in h2 for a service.
    queued: usize,
    /// Request bodies that a service can still read.
    bodies: usize,
    /// The sum of the connection's [`super::Charge`]s.
    charges: usize,
    peak: usize,
    resets: SentResets,
    /// hyper has asked for more than there is, so it has parsed all complete frames.
    is_drained: bool,
    is_write_blocked: bool,
}

#[derive(Debug, Default)]
struct Buffer {
    length: usize,
    length_max: usize,
}

impl Buffer {
    fn push(&mut self, count: usize) {
        self.length += count;
        self.length_max = self.length_max.max(self.length);
    }

    /// Capacities double.
    fn cost(&self) -> usize {
        2 * self.length_max
    }
}

/// The streams that the server has reset, in periods of [`RESET_MEMORY`].
#[derive(Debug, Default)]
struct SentResets {
    period: u64,
    current: usize,
    previous: usize,
    /// The most that h2 may have remembered at once.
    peak: usize,
}

impl Usage {
    pub(super) fn of_stranger(&mut self) -> usize {
        self.total() + self.unsent() + RESET_COST * self.resets.peak
    }

    pub(super) fn of_visitor(&mut self) -> usize {
        self.total() + RESET_COST * self.resets.peak.min(VISITOR_RESETS_MAX)
    }

    fn total(&mut self) -> usize {
        if !self.has_read {
            return 0;
        }

        let passing = self.heads + self.queued + self.charges;
        self.peak = self.peak.max(passing);

        let protocol = if self.frames.is_http2() {
            HTTP2_COST + self.frames.cost()
        } else {
            self.unparsed.cost()
        };
        CONNECTION_COST + self.encrypted.cost() + protocol + passing + self.peak / RETAINED_PART
    }

    fn unsent(&self) -> usize {
        if self.is_write_blocked {
            UNSENT_COST
        } else {
            0
        }
    }

    pub(super) fn read_encrypted(&mut self, count: usize) {
        self.has_read = true;
        self.encrypted.push(count);
    }

    pub(super) fn read_plaintext(&mut self, bytes: &[u8]) {
        self.has_read = true;
        self.is_drained = false;
        self.encrypted.length = 0;
        self.unparsed.push(bytes.len());

        let complete = self.frames.scan(bytes);
        self.heads += complete.heads;
        self.queued += complete.queued;
    }

    /// `age` is that of the connection.
    pub(super) fn sent_resets(&mut self, count: usize, age: Duration) {
        let resets = &mut self.resets;
        let period = age.as_secs() / RESET_MEMORY.as_secs();
        if period != resets.period {
            let last = std::mem::take(&mut resets.current);
            resets.previous = if period == resets.period + 1 { last } else { 0 };
            resets.period = period;
        }

        resets.current += count;
        resets.peak = resets.peak.max(resets.previous + resets.current);
    }

    pub(super) fn drained(&mut self) {
        self.is_drained = true;
    }

    pub(super) fn set_write_blocked(&mut self, is_blocked: bool) {
        self.is_write_blocked = is_blocked;
    }

    /// hyper's connection has been polled, and has passed on or refused each head that it parsed.
    pub(super) fn settle(&mut self) {
        if !self.is_drained {
            return;
        }
        if !self.is_write_blocked {
            self.heads = 0;
        }
        // hyper does not tell which stream a body belongs to. Frames that no service has read are
        // certainly gone only now.
        if self.bodies == 0 {
            self.queued = 0;
        }
    }

    pub(super) fn begin_request(&mut self, has_body: bool) {
        self.unparsed.length = 0;
        self.bodies += usize::from(has_body);
        if !self.frames.is_http2() {
            self.heads += STREAM_COST;
        }
    }

    pub(super) fn take_chunk(&mut self) {
        self.unparsed.length = 0;
        self.queued = self.queued.saturating_sub(CHUNK_COST);
    }

    // These two saturate, because the account may have been trusted and reset in between.
    pub(super) fn end_body(&mut self) {
        self.bodies = self.bodies.saturating_sub(1);
    }

    pub(super) fn recharge(&mut self, before: usize, after: usize) {
        self.charges = self.charges.saturating_sub(before) + after;
    }
}

/// What a request occupies once a service has parsed its query, split its headers, and copied both
/// into errors and audit events.
pub fn request_cost(uri: &Uri, headers: &HeaderMap) -> usize {
    let items = |text: &[u8]| {
        let separators = text.iter().filter(|byte| matches!(byte, b'&' | b','));
        ITEM_COST * separators.count()
    };

    let host = uri.authority().map_or("", |host| host.as_str());
    let target = uri.path_and_query().map_or("", |target| target.as_str());
    let fields = headers.iter().map(|(name, value)| {
        FIELD_COST + 3 * (name.as_str().len() + value.len()) + items(value.as_bytes())
    });
    REQUEST_COST
        + 8 * (host.len() + target.len())
        + items(target.as_bytes())
        + fields.sum::<usize>()
}
