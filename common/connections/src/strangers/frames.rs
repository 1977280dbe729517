//! Follows the frames that a client sends over HTTP/2, to tell what h2 holds of them.
//!
//! It validates nothing: h2 closes a connection whose framing is wrong.

use std::collections::VecDeque;

use super::hpack::{Fields, TABLE_ENTRIES_MAX};
use super::usage::{CHUNK_COST, FIELD_COST, READ_SIZE, STREAM_COST};

const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
const HEAD_SIZE: usize = 9;
/// The size of a frame's head with the length of the padding, and a priority.
const PREFIXED_HEAD_SIZE_MAX: usize = HEAD_SIZE + 1 + 5;

const DATA: u8 = 0;
const HEADERS: u8 = 1;
const PUSH_PROMISE: u8 = 5;
const CONTINUATION: u8 = 9;

const END_HEADERS: u8 = 0x04;
const PADDED: u8 = 0x08;
const PRIORITY: u8 = 0x20;

#[derive(Debug, Default)]
pub(super) struct Frames {
    stage: Stage,
    /// The start of the next frame, up to its header fields or its payload.
    head: [u8; PREFIXED_HEAD_SIZE_MAX],
    head_size: usize,
    last_stream: u32,
    /// The header block that has not ended.
    block: Option<Block>,
    block_size_max: usize,
    fields: Fields,
    pins: Pins,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    /// This many bytes of the preface have matched.
    Preface(usize),
    Http1,
    Head,
    Fields {
        left: usize,
        padding: usize,
        is_last: bool,
    },
    Skip(usize),
}

impl Default for Stage {
    fn default() -> Self {
        Self::Preface(0)
    }
}

#[derive(Debug)]
struct Block {
    size: usize,
    fields: usize,
    is_trailers: bool,
}

impl Block {
    /// The block in a buffer whose capacity doubles, and its values, which are copies.
    fn cost(&self) -> usize {
        STREAM_COST + 3 * self.size + FIELD_COST * self.fields
    }
}

/// The cost of the frames and blocks that have arrived.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Complete {
    pub heads: usize,
    /// Data and trailers.
    pub queued: usize,
}

impl Frames {
    pub(super) fn is_http2(&self) -> bool {
        !matches!(self.stage, Stage::Preface(_) | Stage::Http1)
    }

    /// What the decoder holds: the unfinished block, its buffer for Huffman strings and its table.
    pub(super) fn cost(&self) -> usize {
        self.block.as_ref().map_or(0, Block::cost) + 2 * self.block_size_max + self.pins.cost
    }

    pub(super) fn scan(&mut self, mut bytes: &[u8]) -> Complete {
        let mut complete = Complete::default();
        self.pins.read_since += bytes.len();

        loop {
            self.stage = match self.stage {
                Stage::Skip(0) => Stage::Head,
                Stage::Fields {
                    left: 0,
                    padding,
                    is_last,
                } => {
                    if is_last {
                        self.end_block(&mut complete);
                    }
                    Stage::Skip(padding)
                }
                Stage::Http1 => return complete,
                _ if bytes.is_empty() => return complete,
                Stage::Preface(matched) => {
                    let part = take(&mut bytes, PREFACE.len() - matched);
                    match PREFACE[matched..].strip_prefix(part) {
                        None => Stage::Http1,
                        Some([]) => Stage::Head,
                        Some(_) => Stage::Preface(matched + part.len()),
                    }
                }
                Stage::Head => {
                    let part = take(&mut bytes, self.prefixed_head_size() - self.head_size);
                    self.head[self.head_size..][..part.len()].copy_from_slice(part);
                    self.head_size += part.len();
                    if self.head_size < self.prefixed_head_size() {
                        continue;
                    }
                    self.begin_frame(&mut complete)
                }
                Stage::Fields {
                    left,
                    padding,
                    is_last,
                } => {
                    let part = take(&mut bytes, left);
                    self.scan_fields(part);
                    Stage::Fields {
                        left: left - part.len(),
                        padding,
                        is_last,
                    }
                }
                Stage::Skip(left) => Stage::Skip(left - take(&mut bytes, left).len()),
            };
        }
    }

    /// As far as it is known yet.
    fn prefixed_head_size(&self) -> usize {
        if self.head_size < HEAD_SIZE {
            return HEAD_SIZE;
        }

        let [_, _, _, kind, flags, ..] = self.head;
        let padding = usize::from(flags & PADDED != 0);
        match kind {
            HEADERS if flags & PRIORITY != 0 => HEAD_SIZE + padding + 5,
            HEADERS => HEAD_SIZE + padding,
            PUSH_PROMISE => HEAD_SIZE + padding + 4,
            _ => HEAD_SIZE,
        }
    }

    fn begin_frame(&mut self, complete: &mut Complete) -> Stage {
        let head = self.head;
        let [high, middle, low, kind, flags, ..] = head;
        let head_size = std::mem::take(&mut self.head_size);
        let length = u32::from_be_bytes([0, high, middle, low]) as usize;
        let left = length.saturating_sub(head_size - HEAD_SIZE);
        // The top bit is not part of a stream ID.
        let stream_at = |at: usize| {
            u32::from_be_bytes([head[at] & 0x7f, head[at + 1], head[at + 2], head[at + 3]])
        };

        let mut padding = 0;
        match kind {
            HEADERS | PUSH_PROMISE => {
                let stream = stream_at(5);
                // h2 resets a stream that depends on itself, without decoding its fields.
                if kind == HEADERS && flags & PRIORITY != 0 && stream_at(head_size - 5) == stream {
                    return Stage::Skip(left);
                }
                if flags & PADDED != 0 {
                    padding = left.min(head[HEAD_SIZE].into());
                }
                self.begin_block(stream, complete);
            }
            CONTINUATION => {}
            DATA if length > 0 => {
                complete.queued += CHUNK_COST;
                return Stage::Skip(left);
            }
            _ => return Stage::Skip(left),
        }

        Stage::Fields {
            left: left - padding,
            padding,
            is_last: flags & END_HEADERS != 0,
        }
    }

    fn begin_block(&mut self, stream: u32, complete: &mut Complete) {
        // h2 abandons a malformed block before its end.
        self.end_block(complete);
        self.fields.restart();

        self.block = Some(Block {
            size: 0,
            fields: 0,
            is_trailers: stream <= self.last_stream,
        });
        self.last_stream = self.last_stream.max(stream);
    }

    fn end_block(&mut self, complete: &mut Complete) {
        match self.block.take() {
            Some(block) if block.is_trailers => complete.queued += CHUNK_COST + block.cost(),
            Some(block) => complete.heads += block.cost(),
            None => {}
        }
    }

    fn scan_fields(&mut self, bytes: &[u8]) {
        let Some(block) = &mut self.block else { return };
        block.size += bytes.len();
        self.block_size_max = self.block_size_max.max(block.size);

        let buffer_size = READ_SIZE + self.block_size_max;
        let inserted = |is_pseudo| self.pins.insert(is_pseudo, buffer_size);
        block.fields += self.fields.scan(bytes, inserted);
    }
}

fn take<'a>(bytes: &mut &'a [u8], count_max: usize) -> &'a [u8] {
    let (taken, rest) = bytes.split_at(count_max.min(bytes.len()));
    *bytes = rest;
    taken
}

/// The buffers that HPACK's dynamic table keeps alive. h2 copies the value of an ordinary field,
/// but that of a pseudo-header is a slice: a `:path` of one byte can keep a megabyte.
#[derive(Debug, Default)]
struct Pins {
    /// The number of each such entry, and its cost.
    entries: VecDeque<(u64, usize)>,
    cost: usize,
    inserted: u64,
    /// Bytes read since the last such entry. Entries that arrive together share a buffer.
    read_since: usize,
}

impl Pins {
    fn insert(&mut self, is_pseudo: bool, buffer_size: usize) {
        self.inserted += 1;
        if let Some(&(number, cost)) = self.entries.front()
            && number + TABLE_ENTRIES_MAX <= self.inserted
        {
            self.entries.pop_front();
            self.cost -= cost;
        }

        if is_pseudo {
            let cost = 2 * std::mem::take(&mut self.read_since).min(buffer_size);
            self.entries.push_back((self.inserted, cost));
            self.cost += cost;
        }
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    pub(in crate::strangers) fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
        let length = u32::try_from(payload.len()).unwrap().to_be_bytes();
        [&length[1..], &[kind, flags], &stream.to_be_bytes(), payload].concat()
    }

    /// The complete heads, the queued frames and what the decoder holds. It is the same however the
    /// bytes are split.
    fn costs(frames: &[Vec<u8>]) -> [usize; 3] {
        let bytes = [PREFACE, &frames.concat()].concat();
        let in_reads_of = |size| {
            let mut frames = Frames::default();
            let (mut heads, mut queued) = (0, 0);
            for read in bytes.chunks(size) {
                let complete = frames.scan(read);
                heads += complete.heads;
                queued += complete.queued;
            }
            [heads, queued, frames.cost() - frames.pins.cost]
        };

        let whole = in_reads_of(bytes.len());
        for size in [1, 2, 7, 10] {
            assert_eq!(in_reads_of(size), whole, "reads of {size} bytes");
        }
        whole
    }

    #[test]
    fn a_block_costs_by_its_fields_before_and_after_its_end() {
        let cost = STREAM_COST + 3 * 200 + 200 * FIELD_COST;
        let start = frame(HEADERS, 0, 1, &[0x90; 100]);
        let more = |flags| frame(CONTINUATION, flags, 1, &[0x90; 100]);

        assert_eq!(costs(&[start.clone(), more(0)]), [0, 0, cost + 400]);
        assert_eq!(costs(&[start, more(END_HEADERS)]), [cost, 0, 400]);
    }

    #[test]
    fn padding_and_priorities_hide_no_field() {
        // Each of them would start a long string, if it were taken for a field.
        let payload = b"\x03\0\0\0\x03\x7f\x90\x90\x04\x7f\x7f";
        let padded = frame(HEADERS, PADDED | PRIORITY, 1, payload);
        let last = frame(CONTINUATION, END_HEADERS, 1, b"\x90");
        assert_eq!(costs(&[padded, last])[0], STREAM_COST + 9 + 3 * FIELD_COST);
    }

    #[test]
    fn data_and_trailers_are_queued() {
        let head = frame(HEADERS, END_HEADERS, 1, b"\x83");
        let cost = STREAM_COST + 3 + FIELD_COST;
        let frames = [head.clone(), frame(DATA, 0, 1, b"x"), head];
        assert_eq!(costs(&frames), [cost, 2 * CHUNK_COST + cost, 2]);
    }

    #[test]
    fn a_path_in_the_table_costs_its_buffer_until_it_is_displaced() {
        let mut frames = Frames::default();
        frames.scan(PREFACE);
        frames.scan(&frame(0xff, 0, 0, &[0; 10_000]));
        frames.scan(&frame(HEADERS, END_HEADERS, 1, b"\x44\x01/"));
        assert!(frames.pins.cost > 20_000);

        let cookies = b"\x60\0".repeat(128);
        let undecoded = [b"\0\0\0\x03\0", &cookies[..]].concat();
        frames.scan(&frame(HEADERS, END_HEADERS | PRIORITY, 3, &undecoded));
        assert!(frames.pins.cost > 20_000);

        frames.scan(&frame(HEADERS, END_HEADERS, 5, &cookies));
        assert_eq!(frames.pins.cost, 0);
    }

    #[test]
    fn http1_is_not_scanned() {
        let mut frames = Frames::default();
        assert_eq!(frames.scan(b"POST / HTTP/1.1\r\n"), Complete::default());
        assert!(!frames.is_http2());
    }
}
