//! Counts every RPC: started, handled by code, messages and bytes in each direction. Logs slow
//! calls.
//!
//! The status code is in the trailers, or in the headers of a response without a body. A call whose
//! body is dropped before that was cancelled by the client, which is how most watches end.

use std::convert::Infallible;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use http::{HeaderMap, Request, Response};
use prost::Message;
use tonic::{Code, Status};
use tower::{Layer, Service};

use super::body::{Metered, Requests};
use crate::edge::size_error::size_error;
use crate::io::clock::Stopwatch;
use crate::metrics::RpcMetrics;
use crate::metrics::rpc::Method;

/// The API version of a client that states none.
const UNKNOWN_VERSION: &[u8] = b"unknown";

/// Settings of the counters.
#[derive(Clone)]
pub(in crate::edge) struct Counting {
    pub(in crate::edge) metrics: Arc<RpcMetrics>,
    /// Keep a latency histogram for each method.
    pub(in crate::edge) extensive: bool,
    /// Slower unary calls are logged.
    pub(in crate::edge) warn_unary: Duration,
}

impl Counting {
    /// Counts the request of a unary call that bypasses gRPC.
    pub(in crate::edge) fn start_typed(&self, path: &str, request: &impl Message) -> Call {
        let method_index = self.metrics.find(path).expect("the path names an RPC");
        let call = Call::start(self, method_index);

        // Only a version that is no text is refused.
        let _ = self.metrics.count_client(true, UNKNOWN_VERSION);
        call.method().receive(1);
        let bytes = request.encoded_len() as u64;
        self.metrics.received_bytes.inc_by(bytes);
        call
    }
}

impl<S> Layer<S> for Counting {
    type Service = Counted<S>;

    fn layer(&self, inner: S) -> Counted<S> {
        Counted {
            inner,
            counting: self.clone(),
        }
    }
}

#[derive(Clone)]
pub struct Counted<S> {
    inner: S,
    counting: Counting,
}

impl<S, B, R> Service<Request<B>> for Counted<S>
where
    S: Service<Request<Metered<B, Requests>>, Response = Response<R>, Error = Infallible>,
    S::Future: Unpin,
    R: Default,
{
    type Response = Response<Metered<R, Call>>;
    type Error = Infallible;
    type Future = Calling<S::Future>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        self.inner.poll_ready(context)
    }

    fn call(&mut self, request: Request<B>) -> Self::Future {
        let Some(method_index) = self.counting.metrics.find(request.uri().path()) else {
            return Calling::Counted(
                self.inner
                    .call(request.map(|body| Metered::new(body, None))),
                None,
            );
        };

        let call = Call::start(&self.counting, method_index);
        let version = request
            .headers()
            .get("client-api-version")
            .map_or(UNKNOWN_VERSION, |value| value.as_bytes());
        if self
            .counting
            .metrics
            .count_client(call.method().is_unary(), version)
            .is_err()
        {
            let status = Status::invalid_argument("etcdserver: invalid client api version");
            return Calling::Refused(Some((status, call)));
        }

        let requests = Requests {
            metrics: self.counting.metrics.clone(),
            method_index,
            broken: call.broken.clone(),
        };
        let request = request.map(|body| Metered::new(body, Some(requests)));
        Calling::Counted(self.inner.call(request), Some(call))
    }
}

/// A call until its response starts.
pub enum Calling<F> {
    /// Requests that are not RPCs pass uncounted.
    Counted(F, Option<Call>),
    Refused(Option<(Status, Call)>),
}

impl<F, R> Future for Calling<F>
where
    F: Future<Output = Result<Response<R>, Infallible>> + Unpin,
    R: Default,
{
    type Output = Result<Response<Metered<R, Call>>, Infallible>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        match &mut *self {
            Self::Counted(inner, call) => {
                let Ok(response) = ready!(Pin::new(inner).poll(context));
                let Some(mut call) = call.take() else {
                    return Poll::Ready(Ok(response.map(|body| Metered::new(body, None))));
                };

                let response = translate_size_error(response);
                let call = match code(response.headers()) {
                    Some(code) => {
                        call.finish(code);
                        None
                    }
                    None => Some(call),
                };
                Poll::Ready(Ok(response.map(|body| Metered::new(body, call))))
            }
            Self::Refused(refused) => {
                let (status, mut call) = refused
                    .take()
                    .expect("a future is not polled after it completed");
                call.finish(status.code());
                Poll::Ready(Ok(status
                    .into_http::<R>()
                    .map(|body| Metered::new(body, None))))
            }
        }
    }
}

/// The status code in trailers, or in headers of a response without a body.
pub(super) fn code(headers: &HeaderMap) -> Option<Code> {
    headers
        .get("grpc-status")
        .map(|value| Code::from_bytes(value.as_bytes()))
}

/// tonic refuses a single request above the size limit before our code runs.
fn translate_size_error<R: Default>(response: Response<R>) -> Response<R> {
    if code(response.headers()) != Some(Code::OutOfRange) {
        return response;
    }

    let status = Status::from_header_map(response.headers());
    match status.as_ref().and_then(size_error) {
        Some(translated) => translated.into_http(),
        None => response,
    }
}

/// An RPC in flight; counts as cancelled if dropped before it finishes.
pub struct Call {
    metrics: Arc<RpcMetrics>,
    method_index: usize,
    extensive: bool,
    warn_unary: Duration,
    since: Stopwatch,
    finished: bool,
    /// Set when the request stream breaks off: the client is gone, whatever status the call
    /// returns.
    broken: Option<Arc<AtomicBool>>,
}

impl Call {
    fn start(counting: &Counting, method_index: usize) -> Self {
        let metrics = counting.metrics.clone();
        let method = metrics.method(method_index);
        method.start();
        let broken = (!method.is_unary()).then(Arc::default);
        if method.path() == DEFRAGMENT {
            metrics.defragmenting.inc();
        }

        let Counting {
            extensive,
            warn_unary,
            ..
        } = *counting;
        Self {
            metrics,
            method_index,
            extensive,
            warn_unary,
            since: Stopwatch::start(),
            finished: false,
            broken,
        }
    }

    fn method(&self) -> &Method {
        self.metrics.method(self.method_index)
    }

    pub(super) fn sent(&self, messages: u64, bytes: u64) {
        self.method().send(messages);
        self.metrics.sent_bytes.inc_by(bytes);
    }

    /// Ends a call of [`Counting::start_typed`].
    pub(in crate::edge) fn finish_typed(
        mut self,
        answer: &Result<tonic::Response<impl Message>, Status>,
    ) {
        match answer {
            Ok(response) => {
                self.sent(1, response.get_ref().encoded_len() as u64);
                self.finish(Code::Ok);
            }
            Err(status) => self.finish(status.code()),
        }
    }

    pub(super) fn finish(&mut self, code: Code) {
        if std::mem::replace(&mut self.finished, true) {
            return;
        }

        let broken = self
            .broken
            .as_ref()
            .is_some_and(|broken| broken.load(Ordering::Relaxed));
        let code = if broken { Code::Cancelled } else { code };
        let took = self.since.elapsed();
        let method = self.method();
        method.finish(code, took, self.extensive);
        if method.path() == DEFRAGMENT {
            self.metrics.defragmenting.dec();
        }

        if method.is_unary()
            && took > self.warn_unary
            && let Some(skipped) = self.metrics.admit_slow_request()
        {
            tracing::warn!(method = method.path(), took = ?took, code = ?code, skipped, "request stats");
        }
    }
}

impl Drop for Call {
    fn drop(&mut self) {
        self.finish(Code::Cancelled);
    }
}

const DEFRAGMENT: &str = "/etcdserverpb.Maintenance/Defragment";
