//! Decodes large requests and encodes large responses off the store's thread.
//!
//! tonic does both while the connection's task polls it, where a handler cannot intervene. So a
//! handler marks a large response ([`respond`]), and [`Offloading`] encodes it before the
//! connection gets it.

use std::convert::Infallible;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use futures::future::BoxFuture;
use futures::{FutureExt, StreamExt, stream};
use http_body_util::{BodyExt, BodyStream, StreamBody};
use kontiki_api::etcdserverpb as pb;
use kontiki_api::mvccpb::KeyValue;
use pb::response_op::Response as Operation;
use pin_project_lite::pin_project;
use tokio::sync::{Semaphore, SemaphorePermit};
use tonic::body::Body;
use tonic::server::NamedService;
use tower::Service;

use super::access::Sender;
use crate::error::StoreError;
use crate::io::offload::{offload, offload_if};
use crate::limits::{HEAVY_READS_AT_ONCE, INLINE_MESSAGE_BYTES};
use crate::mvcc::cost::{Budget, Heavy};

/// The only request whose size can be in its number of parts, each of which is decoded, checked and
/// encoded again.
pub(super) const TXN: &str = "/etcdserverpb.KV/Txn";

/// A response that can be arbitrarily large.
pub(super) trait Unbounded {
    fn charge(&self, budget: &mut Budget) -> Result<(), Heavy>;
}

/// The right to hold a heavy read's result in memory, until its connection accounts for the encoded
/// response.
#[derive(Clone)]
pub(super) struct Turn {
    _permit: Arc<SemaphorePermit<'static>>,
}

/// Offloads a heavy read once it is its turn. Otherwise a flood of them would all be read before
/// the first is sent. The embedded control plane bounds its own requests, and must not wait behind
/// those of others.
pub(super) async fn in_turn<T: Send + 'static>(
    sender: &Sender,
    read: impl FnOnce() -> Result<T, StoreError> + Send + 'static,
) -> Result<(T, Option<Turn>), StoreError> {
    static TURNS: Semaphore = Semaphore::const_new(HEAVY_READS_AT_ONCE);
    let mut turn = None;
    if !sender.is_embedded() {
        turn = Some(Turn {
            _permit: Arc::new(
                TURNS
                    .acquire()
                    .await
                    .expect("the semaphore is never closed"),
            ),
        });
    }

    // The turn outlasts a caller that gives up.
    offload(async move { Ok((read()?, turn)) }).await
}

/// Wraps a response, with the extension [`Heavy`] if it is large.
pub(super) fn respond<T: Unbounded>(message: T, turn: Option<Turn>) -> tonic::Response<T> {
    let charged = message.charge(&mut { Budget::READ });
    let mut response = tonic::Response::new(message);
    if let Err(heavy) = charged {
        response.extensions_mut().insert(heavy);
        response.extensions_mut().insert(turn);
    }
    response
}

fn charge_all(kvs: &[KeyValue], budget: &mut Budget) -> Result<(), Heavy> {
    kvs.iter()
        .try_for_each(|kv| budget.spend(1, kv.key.len() + kv.value.len()))
}

impl Unbounded for pb::RangeResponse {
    fn charge(&self, budget: &mut Budget) -> Result<(), Heavy> {
        charge_all(&self.kvs, budget)
    }
}

impl Unbounded for pb::DeleteRangeResponse {
    fn charge(&self, budget: &mut Budget) -> Result<(), Heavy> {
        charge_all(&self.prev_kvs, budget)
    }
}

impl Unbounded for pb::TxnResponse {
    fn charge(&self, budget: &mut Budget) -> Result<(), Heavy> {
        self.responses
            .iter()
            .filter_map(|op| op.response.as_ref())
            .try_for_each(|operation| {
                budget.spend(1, 0)?;
                match operation {
                    Operation::ResponseRange(range) => range.charge(budget),
                    Operation::ResponsePut(put) => charge_all(put.prev_kv.as_slice(), budget),
                    Operation::ResponseDeleteRange(delete) => delete.charge(budget),
                    Operation::ResponseTxn(nested) => nested.charge(budget),
                }
            })
    }
}

impl Unbounded for pb::LeaseTimeToLiveResponse {
    fn charge(&self, budget: &mut Budget) -> Result<(), Heavy> {
        self.keys
            .iter()
            .try_for_each(|key| budget.spend(1, key.len()))
    }
}

impl Unbounded for pb::LeaseLeasesResponse {
    fn charge(&self, budget: &mut Budget) -> Result<(), Heavy> {
        budget.spend(self.leases.len(), 0)
    }
}

/// A gRPC service whose large messages are offloaded. The service must always be ready.
#[derive(Clone)]
pub struct Offloading<S>(pub(super) S);

impl<S: NamedService> NamedService for Offloading<S> {
    const NAME: &'static str = S::NAME;
}

type Answer = Result<http::Response<Body>, Infallible>;

impl<S, B> Service<http::Request<B>> for Offloading<S>
where
    S: Service<http::Request<Body>, Response = http::Response<Body>, Error = Infallible>
        + Clone
        + Send
        + 'static,
    S::Future: Send + 'static,
    B: http_body::Body<Data = bytes::Bytes> + Send + 'static,
    B::Error: Into<Box<dyn std::error::Error + Send + Sync>>,
{
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = Call<S::Future>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<B>) -> Self::Future {
        let request = request.map(Body::new);
        if request.uri().path() != TXN {
            return Call::Inline {
                call: self.0.call(request),
            };
        }

        let mut service = self.0.clone();
        let call = async move {
            let (is_large, request) = peek(request).await;
            offload_if(
                is_large,
                Call::Inline {
                    call: service.call(request),
                },
            )
            .await
        };
        Call::Boxed { call: call.boxed() }
    }
}

/// Whether the request's message may be large, judging by its prefix: a compression flag and the
/// length.
async fn peek(request: http::Request<Body>) -> (bool, http::Request<Body>) {
    let (parts, mut rest) = request.into_parts();
    let first = rest.frame().await;
    let data = first
        .as_ref()
        .and_then(|frame| frame.as_ref().ok()?.data_ref());
    let is_small = match data.map(|data| &data[..]) {
        Some(&[0, a, b, c, d, ..]) => {
            u32::from_be_bytes([a, b, c, d]) as usize <= INLINE_MESSAGE_BYTES
        }
        _ => false,
    };

    let body = Body::new(StreamBody::new(
        stream::iter(first).chain(BodyStream::new(rest)),
    ));
    (!is_small, http::Request::from_parts(parts, body))
}

pin_project! {
    /// A call in flight.
    #[project = Projected]
    pub enum Call<F> {
        Inline { #[pin] call: F },
        Boxed { call: BoxFuture<'static, Answer> },
    }
}

impl<F: Future<Output = Answer>> Future for Call<F> {
    type Output = Answer;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Answer> {
        let Ok(response) = match self.as_mut().project() {
            Projected::Inline { call } => ready!(call.poll(context)),
            Projected::Boxed { call } => return call.poll_unpin(context),
        };
        if response.extensions().get::<Heavy>().is_none() {
            return Poll::Ready(Ok(response));
        }

        self.set(Self::Boxed {
            call: offload(encode(response)).boxed(),
        });
        self.poll(context)
    }
}

async fn encode(response: http::Response<Body>) -> Answer {
    let (parts, body) = response.into_parts();
    Ok(match body.collect().await {
        Ok(encoded) => http::Response::from_parts(parts, Body::new(encoded)),
        Err(status) => status.into_http(),
    })
}
