//! Accounts for the calls of a connection and their memory, and refuses those of connections above
//! the limit.
//!
//! A full port with only busy clients still admits a few more connections, so that health checks do
//! not report it as dead.

use std::convert::Infallible;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use http::{Request, Response, StatusCode, header};
use http_body::Body;
use http_body_util::Either;
use kontiki_connections::{NoMemory, Place, RequestBody, ResponseBody};
use pin_project_lite::pin_project;
use tonic::Status;
use tower::Service;

use crate::io::wakeups::Batched;

/// Wraps the service of one connection.
#[derive(Clone)]
pub(super) struct Accounted<S> {
    pub(super) service: S,
    pub(super) place: Arc<Place>,
}

type Refusal = axum::body::Body;

impl<S, R, B> Service<Request<R>> for Accounted<S>
where
    S: Service<Request<RequestBody<R>>, Response = Response<B>, Error = Infallible>,
    B: Body<Data = Bytes> + Unpin,
{
    type Response = Response<Either<ResponseBody<B>, Refusal>>;
    type Error = Infallible;
    type Future = Answering<Batched<S::Future>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        self.service.poll_ready(context)
    }

    fn call(&mut self, request: Request<R>) -> Self::Future {
        let kind = request.headers().get(header::CONTENT_TYPE);
        let is_grpc = kind.is_some_and(|kind| kind.as_bytes().starts_with(b"application/grpc"));

        // Count first, so that a busy connection is not evicted to make room for itself.
        let counted = self.place.request();
        if !is_probe(request.uri().path()) && !self.place.may_work() {
            return Answering {
                call: None,
                counted: None,
                is_grpc,
            };
        }

        let request = request.map(|body| RequestBody::new(body, &counted, is_grpc));
        Answering {
            call: Some(Batched::new(self.service.call(request))),
            counted: Some(counted),
            is_grpc,
        }
    }
}

fn is_probe(path: &str) -> bool {
    ["/health", "/livez", "/readyz", "/grpc.health.v1.Health/"]
        .iter()
        .any(|probe| path.starts_with(probe))
}

fn refusal(is_grpc: bool, why: Status) -> Response<Refusal> {
    if is_grpc {
        return why.into_http();
    }
    let mut response = Response::new(Refusal::from(why.message().to_owned()));
    *response.status_mut() = StatusCode::SERVICE_UNAVAILABLE;
    response
}

pin_project! {
    pub(super) struct Answering<F> {
        // `None` refuses the call.
        #[pin]
        call: Option<F>,
        counted: Option<kontiki_connections::RequestGuard>,
        is_grpc: bool,
    }
}

impl<F, B> Future for Answering<F>
where
    F: Future<Output = Result<Response<B>, Infallible>>,
    B: Body<Data = Bytes> + Unpin,
{
    type Output = Result<Response<Either<ResponseBody<B>, Refusal>>, Infallible>;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let this = self.project();
        let Some(call) = this.call.as_pin_mut() else {
            // On this code, clients try another member.
            let full = Status::unavailable("too many connections");
            return Poll::Ready(Ok(refusal(*this.is_grpc, full).map(Either::Right)));
        };

        let Ok(response) = ready!(call.poll(context));
        let counted = this
            .counted
            .take()
            .expect("a future is not polled after it completed");

        let (parts, body) = response.into_parts();
        Poll::Ready(Ok(match ResponseBody::new(body, counted, context) {
            Ok(body) => Response::from_parts(parts, Either::Left(body)),
            Err(NoMemory) => {
                let full =
                    Status::resource_exhausted("too many large responses wait for slow clients");
                refusal(*this.is_grpc, full).map(Either::Right)
            }
        }))
    }
}
