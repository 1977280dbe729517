//! Charges an account for the requests that hyper passes to a service, and for their bodies and
//! responses. A stranger's requests also wait for their turn, and for room in the budget.

use std::convert::Infallible;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use http::{Request, Response, Uri, Version};
use http_body::{Body, Frame, SizeHint};
use hyper::service::Service;
use pin_project_lite::pin_project;

use super::pacing::{Room, Turn};
use super::usage::{CHUNK_COST, STREAM_COST, Usage, request_cost};
use super::{Account, Charge};
use crate::NoMemory;
use crate::limits::STRANGER_REQUESTS_FREE;

impl Account {
    /// Wraps what hyper calls.
    pub fn above_http<S>(self: &Arc<Self>, service: S) -> MeteredService<S> {
        MeteredService {
            service,
            account: self.clone(),
        }
    }
}

/// A service that is not called once its connection is evicted.
#[derive(Clone)]
pub struct MeteredService<S> {
    service: S,
    account: Arc<Account>,
}

impl<S, R, B> Service<Request<R>> for MeteredService<S>
where
    S: Service<Request<Inbound<R>>, Response = Response<B>, Error = Infallible>,
    R: Body,
{
    type Response = Response<Outbound<B>>;
    type Error = NoMemory;
    type Future = Answering<S::Future>;

    fn call(&self, mut request: Request<R>) -> Self::Future {
        let account = &self.account;
        if account.is_trusted() {
            let request = request.map(|body| Inbound { body, charge: None });
            return Answering::new(Some(self.service.call(request)), None);
        }

        let cost = request_cost(request.uri(), request.headers());
        let charge = Arc::new(Charge::new(account, cost));
        if account.evicted.is_cancelled() {
            return Answering::new(None, None);
        }

        if request.version() == Version::HTTP_2
            && let Some(uri) = copy(request.uri())
        {
            *request.uri_mut() = uri;
        }
        let mut turn = Turn::default();
        if account.is_stranger() {
            request.extensions_mut().insert(account.clone());
            // One read can bring hundreds of requests, pipelined or as streams.
            if account.requests.fetch_add(1, Ordering::Relaxed) >= STRANGER_REQUESTS_FREE {
                turn = Turn::queue(account);
            }
        }

        let has_body = !request.body().is_end_stream();
        account.update(|usage| usage.begin_request(has_body));
        let request = request.map(|body| Inbound {
            body,
            charge: has_body.then(|| charge.clone()),
        });
        let admission = Admission {
            charge,
            turn,
            room: Room::default(),
        };
        Answering::new(Some(self.service.call(request)), Some(admission))
    }
}

/// The URI that h2 makes is a slice of a buffer, which may have held a megabyte of something else.
fn copy(uri: &Uri) -> Option<Uri> {
    let mut parts = uri.clone().into_parts();
    if let Some(authority) = &mut parts.authority {
        *authority = authority.as_str().parse().ok()?;
    }
    if let Some(target) = &mut parts.path_and_query {
        *target = target.as_str().parse().ok()?;
    }
    Uri::from_parts(parts).ok()
}

pin_project! {
    /// The future of a [`MeteredService`].
    pub struct Answering<F> {
        #[pin]
        call: Option<F>,
        // `None` for a client that has authenticated.
        admission: Option<Admission>,
    }
}

impl<F> Answering<F> {
    fn new(call: Option<F>, admission: Option<Admission>) -> Self {
        Self { call, admission }
    }
}

impl<F: Future<Output = Result<Response<B>, Infallible>>, B> Future for Answering<F> {
    type Output = Result<Response<Outbound<B>>, NoMemory>;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let this = self.project();
        let Some(call) = this.call.as_pin_mut() else {
            return Poll::Ready(Err(NoMemory));
        };
        if let Some(admission) = this.admission {
            ready!(admission.poll(context))?;
        }

        let Ok(response) = ready!(call.poll(context));
        let charge = this.admission.take().map(|admission| admission.charge);
        Poll::Ready(Ok(response.map(|body| Outbound { body, charge })))
    }
}

/// What a request is charged, and what its handler waits for.
struct Admission {
    charge: Arc<Charge>,
    turn: Turn,
    room: Room,
}

impl Admission {
    /// Is ready when the handler may take its next step.
    ///
    /// Thousands of tasks may be queued ahead of those that close evicted connections. Without
    /// these checks, their responses would all be made before any memory is freed.
    fn poll(&mut self, context: &mut Context<'_>) -> Poll<Result<(), NoMemory>> {
        let account = &self.charge.account;
        if account.evicted.is_cancelled() {
            return Poll::Ready(Err(NoMemory));
        }

        if account.is_stranger() {
            ready!(self.turn.poll(context));
            ready!(self.room.poll(account, context));
        }
        Poll::Ready(Ok(()))
    }
}

/// The body of a request.
#[derive(Debug)]
pub struct Inbound<B> {
    body: B,
    /// The request's.
    charge: Option<Arc<Charge>>,
}

impl<B> Drop for Inbound<B> {
    fn drop(&mut self) {
        if let Some(charge) = &self.charge {
            charge.account.update(Usage::end_body);
        }
    }
}

impl<B: Body<Data = Bytes> + Unpin> Body for Inbound<B> {
    type Data = Bytes;
    type Error = B::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, B::Error>>> {
        let polled = Pin::new(&mut self.body).poll_frame(context);
        let Some(charge) = &self.charge else {
            return polled;
        };

        let account = &charge.account;
        let take = |chunk: Bytes| {
            if chunk.is_empty() || account.is_trusted() {
                return chunk;
            }
            account.update(Usage::take_chunk);
            // A service copies what it reads, until it has a whole message.
            if account.is_stranger() {
                charge.resize(|size| size + chunk.len());
            }
            charged(chunk, account, CHUNK_COST)
        };
        polled.map_ok(|frame| frame.map_data(take))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

pin_project! {
    /// The body of a response.
    pub struct Outbound<B> {
        #[pin]
        body: B,
        // The request's.
        charge: Option<Arc<Charge>>,
    }
}

impl<B: Body<Data = Bytes>> Body for Outbound<B> {
    type Data = Bytes;
    type Error = B::Error;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, B::Error>>> {
        let this = self.project();
        let polled = this.body.poll_frame(context);
        let account = this.charge.as_ref().map(|charge| &charge.account);
        let Some(account) = account.filter(|account| account.is_stranger()) else {
            return polled;
        };

        // h2 keeps a chunk and its stream until the client opens its window.
        let queue = |chunk: Bytes| {
            let cost = STREAM_COST + 2 * chunk.len();
            charged(chunk, account, cost)
        };
        polled.map_ok(|frame| frame.map_data(queue))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

/// The same bytes, which cost `cost` for as long as anything holds them.
fn charged(chunk: Bytes, account: &Arc<Account>, cost: usize) -> Bytes {
    Bytes::from_owner(Chunk {
        chunk,
        _charge: Charge::new(account, cost),
    })
}

struct Chunk {
    chunk: Bytes,
    _charge: Charge,
}

impl AsRef<[u8]> for Chunk {
    fn as_ref(&self) -> &[u8] {
        &self.chunk
    }
}
