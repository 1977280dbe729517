//! Encodes a list chunk by chunk, from the bytes of its cached objects.
//!
//! A list that [holds the window](crate::apiserver::watch_cache::Hold) is streamed, so its client
//! costs a pointer per object. Any other is joined at once, and counts against the port's memory.

#![allow(
    clippy::disallowed_methods,
    reason = "reads the clock, and spawns a task"
)]

use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use bytes::Bytes;
use http::{Response, StatusCode};
use kontiki_kinds::catalog::Kind;
use kontiki_kinds::verbs::table;
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio_util::task::AbortOnDropHandle;

use super::negotiate::Format;
use super::{body, respond};
use crate::apiserver::api::List;
use crate::apiserver::watch_cache::{Entry, Hold};
use crate::{clock, limits};

/// Marks the response of a streamed list, which is large although it has no size.
#[derive(Clone, Copy, Debug)]
pub(super) struct IsStreamed;

#[derive(Debug, thiserror::Error)]
#[error("the list is overdue, and too many objects have changed since it began")]
struct Overdue;

/// A list in the requested format.
pub(super) fn response(kind: &Arc<Kind>, list: List, format: Format) -> Response<Body> {
    let mut metadata = json!({"resourceVersion": list.revision.to_string()});
    if let Some(continue_token) = &list.continue_token {
        metadata["continue"] = continue_token.as_str().into();
        if let Some(remaining) = list.remaining {
            metadata["remainingItemCount"] = remaining.into();
        }
    }

    let size = list.items.iter().map(|entry| entry.json.len() + 1).sum();
    let mut encoder = Encoder::new(kind.clone(), format, metadata, list.items);
    match list.hold {
        // The first page of a large list has a hold too.
        Some(hold) if size > limits::WATCH_WINDOW_BYTES_MAX => {
            streamed(encoder, hold, limits::REQUEST_TIMEOUT_MAX)
        }
        _ => {
            if format == Format::Json {
                encoder.out.reserve(size);
            }
            let whole = body::blocking(size, || encoder.next_chunk(usize::MAX));
            respond::bytes(StatusCode::OK, respond::JSON, whole.unwrap_or_default())
        }
    }
}

fn streamed(encoder: Encoder, hold: Hold, timeout: Duration) -> Response<Body> {
    let encoder = Arc::new(Mutex::new(Some(encoder)));
    let watchdog = end_if_overdue(encoder.clone(), hold, timeout);
    let watchdog = AbortOnDropHandle::new(tokio::spawn(watchdog));

    let chunks = std::iter::from_fn(move || {
        let _lives_as_long_as_the_body = &watchdog;
        match &mut *encoder.lock() {
            Some(encoder) => encoder.next_chunk(limits::LIST_CHUNK_SIZE).map(Ok),
            None => Some(Err(Overdue)),
        }
    });

    let mut response = respond::bytes(StatusCode::OK, respond::JSON, Bytes::new());
    *response.body_mut() = Body::from_stream(futures::stream::iter(chunks));
    response.extensions_mut().insert(IsStreamed);
    response
}

/// A list keeps objects alive that the cache has replaced. The window bounds those while it covers
/// the list. After that only the timeout does, and a client that does not read polls nothing.
async fn end_if_overdue(encoder: Arc<Mutex<Option<Encoder>>>, hold: Hold, timeout: Duration) {
    tokio::time::sleep(timeout).await;
    while !hold.is_broken() {
        tokio::time::sleep(limits::OVERDUE_LIST_CHECK_INTERVAL).await;
    }
    *encoder.lock() = None;
}

struct Encoder {
    kind: Arc<Kind>,
    format: Format,
    /// The time is for the ages in a Table.
    now: String,
    /// An item that starts like this loses its type without being parsed.
    typed_start: String,
    items: std::iter::Enumerate<std::vec::IntoIter<Arc<Entry>>>,
    /// The start of the next chunk.
    out: Vec<u8>,
    has_ended: bool,
}

impl Encoder {
    fn new(kind: Arc<Kind>, format: Format, metadata: Value, items: Vec<Arc<Entry>>) -> Self {
        let now = clock::now();
        let (name, api_version) = (&kind.kind, kind.api_version());
        Self {
            typed_start: format!(r#"{{"kind":"{name}","apiVersion":"{api_version}","#),
            out: head(&kind, format, metadata, &now),
            items: items.into_iter().enumerate(),
            has_ended: false,
            kind,
            format,
            now,
        }
    }

    /// Encodes objects until they amount to `size` in the cache, which bounds the work in any
    /// format. `None` after the last chunk.
    fn next_chunk(&mut self, size: usize) -> Option<Bytes> {
        if self.has_ended {
            return None;
        }

        let mut taken = 0;
        while taken < size {
            let Some((index, entry)) = self.items.next() else {
                self.out.extend_from_slice(b"]}\n");
                self.has_ended = true;
                break;
            };
            if index > 0 {
                self.out.push(b',');
            }
            self.write_item(&entry);
            taken += entry.json.len();
        }
        Some(std::mem::take(&mut self.out).into())
    }

    fn write_item(&mut self, entry: &Entry) {
        let item = match self.format {
            // As upstream, only custom resources repeat their kind in each item.
            Format::Json if self.kind.strategy.custom().is_some() => {
                return self.out.extend_from_slice(&entry.json);
            }
            Format::Json => match entry.json.strip_prefix(self.typed_start.as_bytes()) {
                Some(rest) => {
                    self.out.push(b'{');
                    return self.out.extend_from_slice(rest);
                }
                None => without_type(entry.object()),
            },
            Format::Table(version, include) => {
                table::row(&self.kind, version, &entry.object(), include, &self.now)
            }
            Format::Partial(version) => table::partial(&entry.object(), version),
        };
        serde_json::to_writer(&mut self.out, &item).expect("JSON values serialize");
    }
}

/// All that comes before the first item.
fn head(kind: &Kind, format: Format, metadata: Value, now: &str) -> Vec<u8> {
    let empty = match format {
        Format::Json => {
            let list_kind = match kind.strategy.custom() {
                Some(custom) => custom.list_kind(),
                None => &format!("{}List", kind.kind),
            };
            json!({"kind": list_kind, "apiVersion": kind.api_version(), "metadata": metadata, "items": []})
        }
        Format::Table(version, include) => table::table(kind, version, metadata, &[], include, now),
        Format::Partial(version) => table::partial_list(metadata, &[], version),
    };

    let empty = respond::encoded(&empty);
    let head = empty.strip_suffix(b"]}");
    head.expect("the items are the last field").to_vec()
}

fn without_type(mut object: Value) -> Value {
    if let Value::Object(fields) = &mut object {
        fields.retain(|name, _| name != "kind" && name != "apiVersion");
    }
    object
}

#[cfg(test)]
mod tests;
