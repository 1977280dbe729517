//! Reads watch responses without decoding them in full.
//!
//! The load generator shares the CPU with the server: time that it spends on each of ten thousand
//! responses to a put would be measured as the server's.

use std::convert::Infallible;

use futures::{Stream, StreamExt as _};
use http::{HeaderValue, Request, header};
use http_body_util::BodyExt as _;
use kontiki_api::etcdserverpb as pb;
use prost::encoding::{DecodeContext, WireType, decode_key, decode_varint, skip_field};
use tokio::sync::oneshot;
use tonic::body::Body;
use tonic::codec::{Codec as _, EncodeBody};
use tonic::{Code, Status};
use tonic_prost::ProstCodec;
use tower::ServiceExt as _;

use crate::connection::{Connection, closed};

const WATCH: &str = "/etcdserverpb.Watch/Watch";
/// gRPC's prefix of every message: compression flag and length.
const PREFIX_BYTES: usize = 5;
/// Fields of a [`pb::WatchResponse`].
const CREATED: u32 = 3;
const CANCELED: u32 = 4;
const EVENTS: u32 = 11;

/// The parts of a response that matter here.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Notification<'a> {
    Created,
    /// An encoded [`kontiki_api::mvccpb::Event`].
    Event(&'a [u8]),
}

/// The responses of a watch stream.
pub(crate) struct Responses {
    body: Body,
    messages: Messages,
    _open: KeepOpen,
}

/// Dropping it ends a stream of requests.
pub(crate) type KeepOpen = oneshot::Sender<Infallible>;

/// Keeps a stream open after its last request, because some servers end the call with it. A stream
/// that never ended would keep its watchers on the server, where they slow every later run.
pub(crate) fn kept_open<R: Stream>(requests: R) -> (impl Stream<Item = R::Item>, KeepOpen) {
    let (open, dropped) = oneshot::channel();
    let end = futures::stream::once(dropped).filter_map(|_| std::future::ready(None));
    (requests.chain(end), open)
}

impl Responses {
    /// Opens a stream that sends `requests`, and lasts until it is dropped.
    pub(crate) async fn open<R>(connection: Connection, requests: R) -> Result<Self, Status>
    where
        R: Stream<Item = pb::WatchRequest> + Send + 'static,
    {
        let (requests, open) = kept_open(requests);
        let encoder = ProstCodec::<_, pb::WatchResponse>::default().encoder();
        let messages = EncodeBody::new_client(encoder, requests.map(Ok), None, None);
        let request = Request::post(WATCH)
            .header(
                header::CONTENT_TYPE,
                HeaderValue::from_static("application/grpc"),
            )
            .header(header::TE, HeaderValue::from_static("trailers"))
            .body(Body::new(messages))
            .expect("all parts are valid");

        let answer = connection
            .oneshot(request)
            .await
            .map_err(|error| Status::unavailable(error.to_string()))?;
        let (head, body) = answer.into_parts();
        match Status::from_header_map(&head.headers) {
            // A status in the headers is gRPC's trailers-only response: the call has ended.
            Some(status) => Err(ended(status)),
            None if head.status != http::StatusCode::OK => {
                Err(Status::unknown(format!("HTTP {}", head.status)))
            }
            None => Ok(Self {
                body,
                messages: Messages::default(),
                _open: open,
            }),
        }
    }

    /// Waits for the next data, and passes the notifications of all messages that it completes to
    /// `notify`, if any.
    ///
    /// # Errors
    /// When the stream ends, a watcher is cancelled, a response is invalid, or `notify` fails.
    pub(crate) async fn read(
        &mut self,
        notify: impl FnMut(Notification<'_>) -> Result<(), Status>,
    ) -> Result<(), Status> {
        let frame = self.body.frame().await.ok_or_else(closed)??;
        match frame.into_data() {
            Ok(data) => self.messages.read(&data, notify),
            Err(frame) => Err(frame
                .trailers_ref()
                .and_then(Status::from_header_map)
                .map_or_else(closed, ended)),
        }
    }
}

/// The status of a stream that has ended; an error even after `OK`.
fn ended(status: Status) -> Status {
    if status.code() == Code::Ok {
        closed()
    } else {
        status
    }
}

/// Reassembles gRPC messages from fragments.
#[derive(Default)]
struct Messages {
    /// The start of an incomplete message, with its prefix.
    partial: Vec<u8>,
}

impl Messages {
    fn read(
        &mut self,
        mut part: &[u8],
        mut notify: impl FnMut(Notification<'_>) -> Result<(), Status>,
    ) -> Result<(), Status> {
        while !self.partial.is_empty() && !part.is_empty() {
            let wanted = length(&self.partial)?.unwrap_or(PREFIX_BYTES);
            let missing = wanted - self.partial.len();
            let (more, after) = part.split_at(missing.min(part.len()));
            self.partial.extend_from_slice(more);
            part = after;
            if length(&self.partial)? == Some(self.partial.len()) {
                scan(&self.partial[PREFIX_BYTES..], &mut notify)?;
                self.partial.clear();
            }
        }

        while let Some(length) = length(part)?.filter(|length| *length <= part.len()) {
            scan(&part[PREFIX_BYTES..length], &mut notify)?;
            part = &part[length..];
        }
        self.partial.extend_from_slice(part);
        Ok(())
    }
}

/// Length of the message that starts here, including its prefix. `None` if the prefix is
/// incomplete.
fn length(message: &[u8]) -> Result<Option<usize>, Status> {
    match message {
        [0, a, b, c, d, ..] => Ok(Some(
            PREFIX_BYTES + u32::from_be_bytes([*a, *b, *c, *d]) as usize,
        )),
        [compressed, ..] if *compressed != 0 => {
            Err(Status::internal("unexpected compressed response"))
        }
        _ => Ok(None),
    }
}

/// Scans an encoded [`pb::WatchResponse`].
fn scan(
    mut response: &[u8],
    mut notify: impl FnMut(Notification<'_>) -> Result<(), Status>,
) -> Result<(), Status> {
    while !response.is_empty() {
        match decode_key(&mut response).map_err(invalid)? {
            (CREATED, WireType::Varint) => {
                if decode_varint(&mut response).map_err(invalid)? != 0 {
                    notify(Notification::Created)?;
                }
            }
            (CANCELED, WireType::Varint) => {
                if decode_varint(&mut response).map_err(invalid)? != 0 {
                    return Err(Status::cancelled("the server cancelled a watcher"));
                }
            }
            (EVENTS, WireType::LengthDelimited) => {
                let length = decode_varint(&mut response).map_err(invalid)?;
                let event = usize::try_from(length)
                    .ok()
                    .and_then(|length| response.split_at_checked(length));
                let (event, after) = event.ok_or_else(|| invalid("truncated event"))?;
                notify(Notification::Event(event))?;
                response = after;
            }
            (field, wire_type) => {
                skip_field(wire_type, field, &mut response, DecodeContext::default())
                    .map_err(invalid)?;
            }
        }
    }
    Ok(())
}

pub(crate) fn invalid(error: impl std::fmt::Display) -> Status {
    Status::internal(format!("invalid response: {error}"))
}

#[cfg(test)]
mod tests {
    use kontiki_api::mvccpb::{Event, KeyValue};
    use prost::Message as _;

    use super::*;

    fn message(response: &pb::WatchResponse) -> Vec<u8> {
        let mut message = vec![0];
        message.extend(u32::try_from(response.encoded_len()).unwrap().to_be_bytes());
        message.extend(response.encode_to_vec());
        message
    }

    fn event(key: &'static str) -> Event {
        Event {
            kv: Some(KeyValue {
                key: key.into(),
                ..Default::default()
            }),
            ..Default::default()
        }
    }

    /// Concatenates the keys of all events; `*` stands for `created`.
    fn read(parts: &[&[u8]]) -> Result<String, Status> {
        let (mut messages, mut seen) = (Messages::default(), String::new());
        for part in parts {
            messages.read(part, |notification| {
                match notification {
                    Notification::Created => seen.push('*'),
                    Notification::Event(event) => {
                        let key = Event::decode(event).unwrap().kv.unwrap().key;
                        seen.push_str(str::from_utf8(&key).unwrap());
                    }
                }
                Ok(())
            })?;
        }
        Ok(seen)
    }

    #[test]
    fn messages_are_reassembled_from_any_fragments() {
        let header = Some(pb::ResponseHeader {
            revision: 300,
            ..Default::default()
        });
        let responses = [
            pb::WatchResponse {
                created: true,
                header,
                ..Default::default()
            },
            pb::WatchResponse {
                watch_id: 7,
                header,
                events: vec![event("a"), event("b")],
                ..Default::default()
            },
            // A progress notification, and an empty response.
            pb::WatchResponse {
                watch_id: -1,
                header,
                ..Default::default()
            },
            pb::WatchResponse::default(),
            pb::WatchResponse {
                watch_id: 1 << 40,
                fragment: true,
                events: vec![event("c")],
                ..Default::default()
            },
        ];
        let bytes: Vec<u8> = responses.iter().flat_map(message).collect();
        assert_eq!(read(&[&bytes]).unwrap(), "*abc");
        for first in 0..bytes.len() {
            for second in first..bytes.len() {
                let parts = [&bytes[..first], &bytes[first..second], &bytes[second..]];
                assert_eq!(read(&parts).unwrap(), "*abc", "cut at {first} and {second}");
            }
        }
    }

    #[test]
    fn cancelled_and_invalid_responses_are_errors() {
        let canceled = message(&pb::WatchResponse {
            canceled: true,
            ..Default::default()
        });
        assert_eq!(read(&[&canceled]).unwrap_err().code(), Code::Cancelled);
        let mut cut = message(&pb::WatchResponse {
            events: vec![event("a")],
            ..Default::default()
        });
        cut.pop();
        cut[4] -= 1;
        assert!(read(&[&cut]).unwrap_err().message().contains("truncated"));
        cut[0] = 1;
        assert!(read(&[&cut]).unwrap_err().message().contains("compressed"));
    }
}
