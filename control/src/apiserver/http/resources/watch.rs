//! Watches: streams of newline-separated JSON events, in a response or over a WebSocket.

mod backlog;

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use bytes::{Bytes, BytesMut};
use futures::Stream;
use http::Response;
use http::header::{CONTENT_TYPE, HeaderValue};
use kontiki_kinds::catalog::Kind;
use kontiki_kinds::verbs::list::{Query as _, WatchOptions, flag};
use kontiki_kinds::verbs::table;
use kontiki_schema::status::ApiError;
use kontiki_schema::typed::meta_v1;
use serde_json::{Value, json};
use tokio::time::{Interval, Sleep};
use tokio_util::sync::WaitForCancellationFutureOwned;

use self::backlog::Backlog;
use super::Resources;
use super::objects::{response_format, watch_options};
use crate::apiserver::http::negotiate::{self, Format};
use crate::apiserver::http::protobuf::IsWatch;
use crate::apiserver::http::websocket::Handshake;
use crate::apiserver::http::{Call, HandlerResult, respond};
use crate::apiserver::watch_cache::{Entry, WatchCache, WatchEvent, Watcher, metadata_of};
use crate::limits;

/// What surrounds the object of an event, at most.
const EVENT_FRAME: &str = "{\"type\":\"MODIFIED\",\"object\":}\n";

#[derive(Clone, Copy)]
enum EventType {
    Added,
    Modified,
    Deleted,
    Bookmark,
    Error,
}

impl EventType {
    fn name(self) -> &'static str {
        match self {
            Self::Added => "ADDED",
            Self::Modified => "MODIFIED",
            Self::Deleted => "DELETED",
            Self::Bookmark => "BOOKMARK",
            Self::Error => "ERROR",
        }
    }
}

/// What a bookmark tells the client.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Bookmark {
    /// It has seen all changes up to this revision.
    Progress,
    /// It has all initial objects.
    InitialEnd,
}

/// State of an open watch.
struct WatchResponse {
    kind: Arc<Kind>,
    format: Format,
    watcher: Watcher,
    cache: Arc<WatchCache>,
    /// The initial objects, or changes that the watcher has passed.
    backlog: Option<Backlog>,
    /// Whether to mark the end of the initial objects with a bookmark.
    initial_end: bool,
    bookmarks: Option<Interval>,
    last_bookmark: i64,
    /// A node agent takes a watch without bookmarks for dead.
    repeats_bookmarks: bool,
    /// Both are kept between events: registering them again takes locks that all watches share.
    ends: Pin<Box<Sleep>>,
    shutdown: Pin<Box<WaitForCancellationFutureOwned>>,
    /// Column definitions are only sent with the first Table.
    columns_sent: bool,
    done: bool,
}

impl Resources {
    pub(crate) async fn watch(
        &self,
        call: &Call,
        kind: &Arc<Kind>,
        namespace: Option<&str>,
        name: Option<&str>,
    ) -> HandlerResult {
        let handshake = Handshake::of_watch(&call.headers)?;
        let response = self.stream_events(call, kind, namespace, name).await?;

        Ok(match handshake {
            Some(handshake) => handshake.accept(response),
            None => response,
        })
    }

    async fn stream_events(
        &self,
        call: &Call,
        kind: &Arc<Kind>,
        namespace: Option<&str>,
        name: Option<&str>,
    ) -> HandlerResult {
        let options = watch_options(&call.query, kind, name)?;
        let format = response_format(call)?;
        negotiate::refuse_yaml(&call.headers)?;

        // A client in this process has no other server to move to, and would only back off.
        let may_move = call.credentials.is_some();
        if may_move {
            self.api.cache(kind).check_following()?;
        }

        let mut start = match self
            .api
            .watch(kind, namespace, &options, call.undecryptable(kind))
            .await
        {
            Ok(start) => start,
            // Clients expect these errors as events: their resource version is too old, or too
            // large.
            Err(error) if matches!(error.code, 410 | 504) => {
                return Ok(streamed(Body::from(error_event(&error))));
            }
            Err(error) => return Err(error),
        };

        if may_move {
            start.watcher.end_at_stall();
        }

        let mut initial = start.initial;
        if call.query.param("sendInitialEvents").is_some()
            && !flag(&call.query, "sendInitialEvents")
        {
            initial.clear();
        }
        // A client resumes after the last revision that it has seen, so they must ascend.
        initial.sort_by_key(|entry| entry.revision);

        let is_agent = call
            .headers
            .contains_key(kontiki_data_dir::identity::HEADER);
        let promised = (is_agent && options.bookmarks)
            .then(|| self.pace.current().interval() * limits::RENEWALS_PER_BOOKMARK);
        let bookmarks = options.bookmarks.then(|| {
            let mut interval = tokio::time::interval(promised.unwrap_or(limits::BOOKMARK_INTERVAL));
            // Otherwise the first tick would be immediate.
            interval.reset();
            interval
        });

        let cache = self.api.cache(kind);
        let age_ms = u64::try_from(cache.window_age().as_millis()).unwrap_or(u64::MAX);
        let ends = Box::pin(tokio::time::sleep(timeout(&options)));
        let initial = initial.into_iter().map(WatchEvent::Added);
        let response = WatchResponse {
            kind: kind.clone(),
            format,
            watcher: start.watcher,
            cache,
            backlog: Backlog::new(initial, start.hold, ends.deadline()),
            initial_end: options.mark_initial_end,
            bookmarks,
            last_bookmark: 0,
            repeats_bookmarks: promised.is_some(),
            ends,
            shutdown: Box::pin(self.shutdown.clone().cancelled_owned()),
            columns_sent: false,
            done: false,
        };

        let mut response = streamed(Body::from_stream(chunks(response)));
        let headers = response.headers_mut();
        headers.insert(kontiki_rules::HISTORY_AGE_HEADER, age_ms.into());
        if let Some(interval) = promised {
            headers.insert(kontiki_rules::BOOKMARK_HEADER, interval.as_secs().into());
        }
        Ok(response)
    }
}

fn timeout(options: &WatchOptions) -> Duration {
    // Random, so that clients that have started together do not reconnect together.
    let spread =
        || rand::random_range(limits::WATCH_TIMEOUT_MIN_S..limits::WATCH_TIMEOUT_MIN_S * 2);
    Duration::from_secs(options.timeout_s.filter(|s| *s > 0).unwrap_or_else(spread))
}

fn streamed(body: Body) -> Response<Body> {
    let mut response = Response::new(body);
    response
        .headers_mut()
        .insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    response.extensions_mut().insert(IsWatch);
    response
}

fn chunks(response: WatchResponse) -> impl Stream<Item = Result<Bytes, std::convert::Infallible>> {
    futures::stream::unfold(Box::new(response), |mut response| async move {
        let chunk = response.next_chunk().await?;
        Some((Ok(chunk), response))
    })
}

impl WatchResponse {
    /// Encodes the next events. `None` at the end of the watch.
    async fn next_chunk(&mut self) -> Option<Bytes> {
        if self.done {
            return None;
        }

        if let Some(backlog) = &self.backlog {
            // A backlog that has expired ends the watch without a bookmark, which would skip it.
            let events = backlog.next_chunk()?;
            if !events.is_empty() {
                return Some(self.encode(&events));
            }
            self.backlog = None;
        }

        let mut out = BytesMut::new();
        if std::mem::take(&mut self.initial_end) {
            self.bookmark(&mut out, Bookmark::InitialEnd);
            return Some(out.freeze());
        }

        loop {
            tokio::select! {
                () = &mut self.shutdown => return None,
                () = &mut self.ends => {
                    self.done = true;
                    // A last bookmark lets the client resume from a recent revision.
                    if self.bookmarks.is_some() && self.bookmark(&mut out, Bookmark::Progress) {
                        return Some(out.freeze());
                    }
                    return None;
                }
                () = tick(&mut self.bookmarks) => {
                    if self.bookmark(&mut out, Bookmark::Progress) {
                        return Some(out.freeze());
                    }
                }
                events = self.watcher.next() => match events {
                    Ok(events) => {
                        let mut events = events.into_iter();
                        let chunk = backlog::take_chunk(&mut events);
                        self.defer(events);
                        return Some(self.encode(&chunk));
                    }
                    // The kind is gone or has changed. Clients start again where they were.
                    Err(error) if error.code == 503 => return None,
                    Err(error) => {
                        self.done = true;
                        return Some(error_event(&error));
                    }
                }
            }
        }
    }

    /// Keeps changes for later chunks.
    fn defer(&mut self, events: std::vec::IntoIter<WatchEvent>) {
        if let Some(first) = events.as_slice().first() {
            let hold = self.cache.hold(revision_of(first) - 1, &[], 0);
            self.backlog = Backlog::new(events, hold, self.ends.deadline());
        }
    }

    fn encode(&mut self, events: &[WatchEvent]) -> Bytes {
        let size = |event: &WatchEvent| event.entry().json.len() + EVENT_FRAME.len();
        let mut out = BytesMut::new();
        // Other formats leave out most of an object.
        if self.format == Format::Json {
            out.reserve(events.iter().map(size).sum());
        }

        for event in events {
            self.write_change(&mut out, event);
        }
        out.freeze()
    }

    fn write_change(&mut self, out: &mut BytesMut, event: &WatchEvent) {
        let type_ = match event {
            WatchEvent::Added(_) => EventType::Added,
            WatchEvent::Modified(_) => EventType::Modified,
            WatchEvent::Deleted(..) => EventType::Deleted,
        };
        let object = encode_object(
            &self.kind,
            self.format,
            event.entry(),
            revision_of(event),
            &mut self.columns_sent,
        );
        write_event(out, type_, &object);
    }

    /// Writes a bookmark, unless the client has no use for it.
    fn bookmark(&mut self, out: &mut BytesMut, bookmark: Bookmark) -> bool {
        let revision = self.watcher.revision();
        let is_wanted = revision > self.last_bookmark || (self.repeats_bookmarks && revision > 0);
        if !is_wanted && bookmark == Bookmark::Progress {
            return false;
        }
        self.last_bookmark = revision;

        let mut metadata =
            json!({"resourceVersion": revision.to_string(), "creationTimestamp": null});
        if bookmark == Bookmark::InitialEnd {
            let mut metadata = meta_v1::ObjectMeta::edit(&mut metadata);
            let mut annotations = metadata.annotations().create();
            annotations.entry("k8s.io/initial-events-end").set("true");
        }
        let empty = json!({"kind": &self.kind.kind, "apiVersion": self.kind.api_version(), "metadata": metadata});
        let object = formatted(&self.kind, self.format, empty, &mut self.columns_sent);
        write_event(out, EventType::Bookmark, &respond::encoded(&object));
        true
    }
}

fn revision_of(event: &WatchEvent) -> i64 {
    match event {
        WatchEvent::Added(entry) | WatchEvent::Modified(entry) => entry.revision,
        WatchEvent::Deleted(_, revision) => *revision,
    }
}

async fn tick(interval: &mut Option<Interval>) {
    match interval {
        Some(interval) => {
            interval.tick().await;
        }
        None => std::future::pending().await,
    }
}

fn encode_object(
    kind: &Kind,
    format: Format,
    entry: &Entry,
    revision: i64,
    columns_sent: &mut bool,
) -> Bytes {
    let json = entry.json_at(revision);
    match format {
        Format::Json => json,
        Format::Partial(version) if table::shows_all_metadata(kind) => {
            let head = format!(
                r#"{{"kind":"PartialObjectMetadata","apiVersion":"meta.k8s.io/{version}","metadata":"#
            );
            [&head, metadata_of(&json), "}"].concat().into()
        }
        Format::Partial(..) | Format::Table(..) => {
            let object = serde_json::from_slice(&json).expect("encoded by the cache");
            respond::encoded(&formatted(kind, format, object, columns_sent))
        }
    }
}

fn formatted(kind: &Kind, format: Format, object: Value, columns_sent: &mut bool) -> Value {
    match format {
        Format::Json => object,
        Format::Partial(version) => table::partial(&object, version),
        Format::Table(version, include) => {
            let mut made = respond::table_of(kind, &object, version, include);
            if std::mem::replace(columns_sent, true) {
                made["columnDefinitions"] = Value::Null;
            }
            made
        }
    }
}

fn write_event(out: &mut BytesMut, type_: EventType, object: &[u8]) {
    out.reserve(object.len() + EVENT_FRAME.len());
    out.extend_from_slice(b"{\"type\":\"");
    out.extend_from_slice(type_.name().as_bytes());
    out.extend_from_slice(b"\",\"object\":");
    out.extend_from_slice(object);
    out.extend_from_slice(b"}\n");
}

fn error_event(error: &ApiError) -> Bytes {
    let mut out = BytesMut::new();
    write_event(
        &mut out,
        EventType::Error,
        &respond::encoded(&error.to_status()),
    );
    out.freeze()
}
