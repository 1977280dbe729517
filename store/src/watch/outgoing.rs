//! Encodes watch responses, sharing the encoded events between watchers.
//!
//! Watchers of the same range on one stream are served one after the other, and their responses
//! differ only in the first few bytes. The events are encoded for the first of them and copied for
//! the others.

use std::sync::Arc;

use bytes::{BufMut, Bytes, BytesMut};
use kontiki_api::etcdserverpb as pb;
use kontiki_api::mvccpb::Event;
use prost::Message;
use prost::encoding::int64;

use super::hub::GroupId;
use super::response;
use super::ring::Block;
use super::watcher::{Filter, Watcher};

/// A watch response. Its header contains only the revision; the gRPC layer adds the rest.
#[derive(Clone, Debug)]
pub enum Outgoing {
    Whole(Box<pb::WatchResponse>),
    /// A response with events that other watchers receive too, encoded as fields of a
    /// `WatchResponse`.
    Shared {
        revision: i64,
        watch_id: i64,
        events: Bytes,
    },
}

/// Caches the encoded header, which is usually the same as that of the previous response.
pub struct HeaderCache {
    header: pb::ResponseHeader,
    encoded: Vec<u8>,
}

impl HeaderCache {
    /// `header` identifies the member; its revision is ignored.
    pub fn new(header: pb::ResponseHeader) -> Self {
        Self {
            header,
            encoded: Vec::new(),
        }
    }

    fn encoded(&mut self, revision: i64) -> &[u8] {
        if self.header.revision != revision || self.encoded.is_empty() {
            self.header.revision = revision;
            self.encoded = pb::WatchResponse {
                header: Some(self.header),
                ..Default::default()
            }
            .encode_to_vec();
        }
        &self.encoded
    }
}

/// The prefix of every gRPC message: a compression flag and the length.
const PREFIX_BYTES: usize = 5;

/// The maximum size of prefix, header and watch id.
const FRAME_BYTES_BEFORE_EVENTS: usize = PREFIX_BYTES + 2 + 4 * 11 + 11;

/// The field number of `watch_id`.
const WATCH_ID: u32 = 2;

impl Outgoing {
    /// Appends the response as a gRPC message.
    ///
    /// # Panics
    /// When the message exceeds 4 GiB.
    pub fn put_frame(self, header: &mut HeaderCache, to: &mut BytesMut) {
        let (revision, watch_id, events) = match self {
            Self::Shared {
                revision,
                watch_id,
                events,
            } => (revision, watch_id, events),
            Self::Whole(mut response) => {
                let revision = response.header.map_or(0, |header| header.revision);
                response.header = Some(pb::ResponseHeader {
                    revision,
                    ..header.header
                });
                put_prefix(response.encoded_len(), to);
                return response.encode(to).expect("the buffer grows as needed");
            }
        };

        let header = header.encoded(revision);
        let id_bytes = match watch_id {
            // Protobuf omits a field that has its default.
            0 => 0,
            id => int64::encoded_len(WATCH_ID, &id),
        };

        put_prefix(header.len() + id_bytes + events.len(), to);
        to.extend_from_slice(header);
        if id_bytes > 0 {
            int64::encode(WATCH_ID, &watch_id, to);
        }
        to.extend_from_slice(&events);
    }

    /// The approximate size of this message, and of those of other watchers with the same events; 0
    /// if the events are not shared.
    pub fn shared_bytes(&self) -> usize {
        match self {
            Self::Whole(_) => 0,
            Self::Shared { events, .. } => events.len() + FRAME_BYTES_BEFORE_EVENTS,
        }
    }

    /// The decoded response, for use within this process.
    ///
    /// # Panics
    /// Never: it decodes what this module has encoded.
    pub fn decoded(self) -> pb::WatchResponse {
        match self {
            Self::Whole(response) => *response,
            Self::Shared {
                revision,
                watch_id,
                events,
            } => {
                let mut response = response::events(revision, watch_id, Vec::new());
                response
                    .merge(events)
                    .expect("encoded events can be decoded");
                response
            }
        }
    }
}

fn put_prefix(length: usize, to: &mut BytesMut) {
    to.reserve(PREFIX_BYTES + length);
    to.put_u8(0);
    to.put_u32(u32::try_from(length).expect("a response is smaller than 4 GiB"));
}

impl From<pb::WatchResponse> for Outgoing {
    fn from(response: pb::WatchResponse) -> Self {
        Self::Whole(Box::new(response))
    }
}

/// The encoded events of one block for the watchers of a group with the same filter.
#[derive(Debug)]
pub(super) struct SharedEvents {
    block: Arc<Block>,
    group: GroupId,
    filter: Filter,
    /// The block is the complete update for watchers whose next revision is `from`, while `newest`
    /// is the newest revision.
    from: i64,
    pub(super) newest: i64,
    pub(super) count: usize,
    pub(super) events: Bytes,
}

impl SharedEvents {
    pub(super) fn new(
        block: Arc<Block>,
        watcher: &Watcher,
        newest: i64,
        events: Vec<Event>,
    ) -> Self {
        let count = events.len();
        let events = pb::WatchResponse {
            events,
            ..Default::default()
        }
        .encode_to_vec()
        .into();
        Self {
            from: watcher.next,
            newest,
            block,
            group: watcher.registration.group,
            filter: watcher.filter,
            count,
            events,
        }
    }

    /// The same events, valid for another position.
    pub(super) fn at(self, from: i64, newest: i64) -> Self {
        Self {
            from,
            newest,
            ..self
        }
    }

    pub(super) fn revision(&self) -> i64 {
        self.block.revision
    }

    /// Whether these are the events of `block` for `watcher`.
    pub(super) fn is_of(&self, block: &Arc<Block>, watcher: &Watcher) -> bool {
        Arc::ptr_eq(&self.block, block) && self.has_same_events(watcher)
    }

    /// Whether `watcher` is at the same position as the previous one and can reuse its events.
    pub(super) fn is_for(&self, watcher: &Watcher) -> bool {
        self.from == watcher.next
            && self.has_same_events(watcher)
            && !watcher.replaying.get()
            && watcher.shares()
    }

    fn has_same_events(&self, watcher: &Watcher) -> bool {
        self.group == watcher.registration.group && self.filter == watcher.filter
    }
}
