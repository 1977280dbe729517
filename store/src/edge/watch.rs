//! The Watch service: one [`WatchStream`] for each gRPC stream.
//!
//! The connection's own task pulls responses straight from the ring of revisions, with no task or
//! queue in between, so a slow client delays only itself. Many responses are encoded into one
//! chunk, so that a change with thousands of watchers does not pass through every layer thousands
//! of times.

use std::convert::Infallible;
use std::future::{Ready, ready};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use async_stream::stream;
use bytes::{Bytes, BytesMut};
use futures::future::{BoxFuture, OptionFuture};
use futures::{FutureExt as _, Stream};
use http::{HeaderMap, HeaderValue, header};
use http_body::Frame;
use kontiki_api::etcdserverpb as pb;
use kontiki_api::etcdserverpb::watch_request::RequestUnion;
use kontiki_connections::OnWake;
use tonic::body::Body;
use tonic::codec::{Codec as _, CompressionEncoding};
use tonic::server::NamedService;
use tonic::{Request, Status, Streaming};
use tonic_prost::ProstCodec;
use tower::Service;

use super::access::{Sender, split};
use super::size_error::size_error;
use super::{Edge, wants_leader};
use crate::auth::AuthError;
use crate::error::StoreError;
use crate::io::offload::offload;
use crate::io::time::timeout;
use crate::io::wakeups::Batched;
use crate::limits;
use crate::member::{Leadership, Member};
use crate::mvcc::cost::{Budget, Heavy};
use crate::watch::{HeaderCache, Outgoing, WatchStream, WatchStreamOptions};

/// The watch service as a tower service. Generated code would send messages one at a time.
#[derive(Clone)]
pub(super) struct WatchServer(Edge);

impl WatchServer {
    pub(super) fn new(edge: Edge) -> Self {
        Self(edge)
    }
}

impl NamedService for WatchServer {
    const NAME: &'static str = "etcdserverpb.Watch";
}

impl<B> Service<http::Request<B>> for WatchServer
where
    B: http_body::Body + Send + 'static,
    B::Error: Into<Box<dyn std::error::Error + Send + Sync>>,
{
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = Ready<Result<Self::Response, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<B>) -> Self::Future {
        let answer = match request.uri().path() {
            "/etcdserverpb.Watch/Watch" => self.0.watch(request),
            _ => Err(Status::unimplemented("")),
        };
        ready(Ok(answer.unwrap_or_else(Status::into_http)))
    }
}

impl Edge {
    fn watch<B>(&self, request: http::Request<B>) -> Result<http::Response<Body>, Status>
    where
        B: http_body::Body + Send + 'static,
        B::Error: Into<Box<dyn std::error::Error + Send + Sync>>,
    {
        let encoding = request_encoding(request.headers())?;
        let size_max = self.config.max_request_bytes + limits::REQUEST_OVERHEAD_BYTES;
        let decoder = ProstCodec::<pb::WatchResponse, pb::WatchRequest>::default().decoder();
        let request = Request::from_http(
            request.map(|body| Streaming::new_request(decoder, body, encoding, Some(size_max))),
        );

        self.refuse_limited()?;
        let options = WatchStreamOptions {
            progress_interval: self.config.progress_interval,
            fragment_bytes: size_max,
        };
        let ended = ended(
            self.member.clone(),
            wants_leader(request.metadata().as_ref()),
        )
        .boxed();

        let (sender, requests) = split(request);
        let session = Session {
            edge: self.clone(),
            sender: Arc::new(sender),
            watch: self.member.reader().watch().stream_with(options),
            requests,
            half_closed: false,
            checking: None,
            ended: OnWake::new(ended),
        };

        let mut response = http::Response::new(Body::new(Frames {
            chunks: Some(Box::pin(session.responses())),
        }));
        response.headers_mut().insert(
            header::CONTENT_TYPE,
            HeaderValue::from_static("application/grpc"),
        );
        Ok(response)
    }
}

/// The compression of the request messages.
fn request_encoding(headers: &HeaderMap) -> Result<Option<CompressionEncoding>, Status> {
    match headers.get("grpc-encoding").map(HeaderValue::as_bytes) {
        None | Some(b"identity") => Ok(None),
        Some(b"gzip") => Ok(Some(CompressionEncoding::Gzip)),
        Some(other) => {
            let other = String::from_utf8_lossy(other);
            let reason = format!("Content is compressed with `{other}` which isn't supported");
            let mut status = Status::unimplemented(reason);
            status.metadata_mut().insert(
                "grpc-accept-encoding",
                "gzip,identity".parse().expect("the value is ASCII"),
            );
            Err(status)
        }
    }
}

/// A gRPC response body: the stream's chunks, then the trailers.
struct Frames<S> {
    /// `None` after the end.
    chunks: Option<Pin<Box<S>>>,
}

impl<S: Stream<Item = Result<Bytes, Status>>> http_body::Body for Frames<S> {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let Some(chunks) = &mut self.chunks else {
            return Poll::Ready(None);
        };
        let ended = match ready!(chunks.as_mut().poll_next(context)) {
            Some(Ok(chunk)) => return Poll::Ready(Some(Ok(Frame::data(chunk)))),
            Some(Err(status)) => status,
            None => Status::ok(""),
        };

        self.chunks = None;
        let mut trailers = HeaderMap::new();
        Poll::Ready(Some(
            ended
                .add_header(&mut trailers)
                .map(|()| Frame::trailers(trailers)),
        ))
    }

    fn is_end_stream(&self) -> bool {
        self.chunks.is_none()
    }
}

impl Edge {
    /// Checks that the sender may read the watcher's whole range. Returns the reason for
    /// cancellation otherwise; every failure that does not concern the token is reported as a
    /// permission error.
    async fn may_watch(
        &self,
        sender: &Sender,
        create: &pb::WatchCreateRequest,
    ) -> Result<(), String> {
        // The same substitution as in `WatchStream::create`, so that the checked range is the
        // watched one.
        let key: &[u8] = if create.key.is_empty() {
            &[0]
        } else {
            &create.key
        };

        let may = match self.caller(sender).await {
            Ok(caller) => self
                .member
                .reader()
                .auth()
                .may_read(&caller, key, &create.range_end),
            Err(StoreError::Auth(error)) => Err(error),
            Err(error) => return Err(error.to_string()),
        };
        may.map_err(AuthError::as_cancel_reason)
    }
}

/// A create request that its sender may make, or the reason for its cancellation.
type Checked = Result<pb::WatchCreateRequest, String>;

struct Session {
    edge: Edge,
    sender: Arc<Sender>,
    watch: WatchStream,
    requests: Streaming<pb::WatchRequest>,
    /// The client sends no more requests; its watchers continue.
    half_closed: bool,
    /// The permission check of a create request. Later requests wait for it, but events do not.
    checking: Option<BoxFuture<'static, Checked>>,
    /// Resolves with the reason when the client must move to another member.
    ended: OnWake<dyn Future<Output = Status> + Send>,
}

impl Session {
    /// Streams chunks until the client disconnects or must move to another member.
    fn responses(self) -> impl Stream<Item = Result<Bytes, Status>> {
        let mut session = self;
        stream! {
            loop {
                let chunk = match session.next().await {
                    Ok(Ok(first)) => session.chunk(first, Some(Budget::BATCH)),
                    Ok(Err(Heavy)) => {
                        // An empty chunk tells the port that the next one is built whether or not
                        // it polls.
                        yield Ok(Bytes::new());

                        let (returned, chunk) = offload(async move {
                            let chunk = session.watch.ready().map(|first| session.chunk(first, None));
                            (session, chunk)
                        })
                        .await;
                        session = returned;
                        let Some(chunk) = chunk else { continue };
                        chunk
                    }
                    Err(status) => {
                        yield Err(status);
                        return;
                    }
                };
                yield Ok(chunk);
            }
        }
    }

    /// Encodes a response together with the others that are ready and within `budget`.
    fn chunk(&mut self, first: Outgoing, budget: Option<Budget>) -> Bytes {
        let mut header = HeaderCache::new(self.edge.header(0));
        // Waiting watchers mostly get the same events, and growing a chunk would copy it.
        let alike = first.shared_bytes();
        let room = (alike * (1 + self.watch.waiting())).min(limits::WATCH_CHUNK_BYTES + alike);
        let mut chunk = BytesMut::with_capacity(room);

        let mut ready = Some(first);
        while let Some(answer) = ready {
            answer.put_frame(&mut header, &mut chunk);
            let has_room = chunk.len() < limits::WATCH_CHUNK_BYTES;
            ready = if has_room {
                // A heavy response stays queued, and starts the next chunk.
                self.watch.ready_within(budget).unwrap_or(None)
            } else {
                None
            };
        }

        self.watch.sent();
        chunk.freeze()
    }

    /// The next response, unless it must be built on another thread; or the status that ends the
    /// stream.
    async fn next(&mut self) -> Result<Result<Outgoing, Heavy>, Status> {
        loop {
            let is_checking = self.checking.is_some();
            let accepts = !self.half_closed
                && !is_checking
                && self.watch.replies_waiting() < limits::WATCH_REPLIES_WAITING;

            tokio::select! {
                biased;
                status = &mut self.ended => return Err(status),
                Some(checked) = OptionFuture::from(self.checking.as_mut()), if is_checking => {
                    self.checking = None;
                    match checked {
                        Ok(create) => self.watch.create(create),
                        Err(reason) => self.watch.refuse(&reason),
                    }
                }
                request = self.requests.message(), if accepts => match request {
                    Ok(Some(request)) => self.handle(request),
                    Ok(None) => self.half_closed = true,
                    Err(status) => return Err(size_error(&status).unwrap_or(status)),
                },
                answer = Batched::new(self.watch.next_within(Some(Budget::BATCH))) => {
                    return Ok(answer);
                }
            }
        }
    }

    fn handle(&mut self, request: pb::WatchRequest) {
        match request.request_union {
            Some(RequestUnion::CreateRequest(create)) => {
                let edge = self.edge.clone();
                let sender = self.sender.clone();
                let check = async move { edge.may_watch(&sender, &create).await.map(|()| create) };
                self.checking = Some(check.boxed());
            }
            Some(RequestUnion::CancelRequest(cancel)) => self.watch.cancel(cancel.watch_id),
            Some(RequestUnion::ProgressRequest(_)) => self.watch.progress(),
            None => {}
        }
    }
}

/// Resolves when this member stops serving, or when there has been no leader for too long and the
/// client requires one. The status matters: etcd's clients resume a watch on another member, except
/// after "no leader", when they give up.
async fn ended(member: Member, wants_leader: bool) -> Status {
    let mut quarantine = member.quarantine();
    tokio::select! {
        biased;
        () = member.stopped() => StoreError::Stopped.into(),
        Ok(_) = quarantine.wait_for(|quarantined| *quarantined) => Status::unavailable(StoreError::Corrupt.to_string()),
        () = leaderless(member.leadership()), if wants_leader => StoreError::NoLeader.into(),
    }
}

/// Resolves when no leader has been known for [`limits::LEADERLESS_WATCH_GRACE`].
async fn leaderless(mut leadership: tokio::sync::watch::Receiver<Leadership>) {
    loop {
        let known = leadership.borrow_and_update().leader.is_some();
        let changed = leadership.changed();
        let changed = if known {
            changed.await
        } else {
            match timeout(limits::LEADERLESS_WATCH_GRACE, changed).await {
                Ok(changed) => changed,
                Err(_) => return,
            }
        };

        if changed.is_err() {
            // The member has stopped, which `ended` reports.
            std::future::pending::<()>().await;
        }
    }
}
