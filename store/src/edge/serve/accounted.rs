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
use http::{Request, Response, StatusCode, Version, header};
use http_body::Body;
use http_body_util::combinators::MapErr;
use http_body_util::{BodyExt as _, Either};
use kontiki_connections::{
    BoxError, Ending, NoMemory, Place, RequestBody, ResponseBody, WholeChunks,
};
use pin_project_lite::pin_project;
use tonic::Status;
use tower::Service;

use crate::edge::gateway;
use crate::io::wakeups::Batched;

/// Wraps the service of one connection.
#[derive(Clone)]
pub(super) struct Accounted<S> {
    pub(super) service: S,
    pub(super) place: Arc<Place>,
    pub(super) chunks: WholeChunks,
}

const WATCH_PATH: &str = "/etcdserverpb.Watch/Watch";

type Refusal = axum::body::Body;
/// The body's error is boxed, so that it can also be the lack of memory.
type Answer<B> = ResponseBody<MapErr<B, fn(<B as Body>::Error) -> BoxError>>;

/// What a call speaks, which decides how it is refused or ended.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Protocol {
    Http,
    Grpc,
    GrpcWatch,
}

impl Protocol {
    fn of<R>(request: &Request<R>) -> Self {
        let kind = request.headers().get(header::CONTENT_TYPE);
        let claims_grpc = kind.is_some_and(|kind| kind.as_bytes().starts_with(b"application/grpc"));
        if !claims_grpc || gateway::has_path(request.uri().path()) {
            Self::Http
        } else if request.uri().path() == WATCH_PATH {
            Self::GrpcWatch
        } else {
            Self::Grpc
        }
    }

    fn is_grpc(self) -> bool {
        self != Self::Http
    }
}

impl<S, R, B> Service<Request<R>> for Accounted<S>
where
    S: Service<Request<RequestBody<R>>, Response = Response<B>, Error = Infallible>,
    B: Body<Data = Bytes, Error: Into<BoxError>> + Unpin + Send + 'static,
{
    type Response = Response<Either<Answer<B>, Refusal>>;
    type Error = Infallible;
    type Future = Answering<Batched<S::Future>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        self.service.poll_ready(context)
    }

    fn call(&mut self, request: Request<R>) -> Self::Future {
        let protocol = Protocol::of(&request);

        // Count first, so that a busy connection is not evicted to make room for itself.
        let counted = self.place.request();
        if !is_probe(request.uri().path()) && !self.place.may_work() {
            return Answering {
                call: None,
                counted: None,
                chunks: None,
                protocol,
            };
        }

        // Clients of the JSON gateway, such as etcd3gw, take each chunk for one response.
        let chunks = (request.version() == Version::HTTP_11).then(|| self.chunks.clone());
        let request = request.map(|body| {
            RequestBody::new(body, &counted, protocol.is_grpc())
                .failing_with(|error| no_memory(error).into())
        });
        Answering {
            call: Some(Batched::new(self.service.call(request))),
            counted: Some(counted),
            chunks,
            protocol,
        }
    }
}

fn is_probe(path: &str) -> bool {
    ["/health", "/livez", "/readyz", "/grpc.health.v1.Health/"]
        .iter()
        .any(|probe| path.starts_with(probe))
}

/// On this code, etcd's clients retry a read and resume a watch. On `ResourceExhausted` or `Unknown`
/// they give up.
fn no_memory(error: NoMemory) -> Status {
    Status::unavailable(error.to_string())
}

fn refusal(protocol: Protocol, why: Status) -> Response<Refusal> {
    if protocol.is_grpc() {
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
        chunks: Option<WholeChunks>,
        protocol: Protocol,
    }
}

impl<F, B> Future for Answering<F>
where
    F: Future<Output = Result<Response<B>, Infallible>>,
    B: Body<Data = Bytes, Error: Into<BoxError>> + Unpin + Send + 'static,
{
    type Output = Result<Response<Either<Answer<B>, Refusal>>, Infallible>;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let this = self.project();
        let Some(call) = this.call.as_pin_mut() else {
            // On this code, clients try another member.
            let full = Status::unavailable("too many connections");
            return Poll::Ready(Ok(refusal(*this.protocol, full).map(Either::Right)));
        };

        let Ok(response) = ready!(call.poll(context));
        let counted = this
            .counted
            .take()
            .expect("a future is not polled after it completed");

        let (parts, body) = response.into_parts();
        let body = body.map_err(Into::into as fn(B::Error) -> BoxError);
        let answer = match this.protocol {
            Protocol::Http => {
                let ending = Ending::Error(BoxError::from);
                let answer = ResponseBody::answer(body, counted, ending, context);
                match this.chunks.take() {
                    Some(chunks) => answer.map(|body| body.in_whole_chunks(chunks, &parts.headers)),
                    None => answer,
                }
            }
            Protocol::Grpc => ResponseBody::answer(body, counted, Ending::Grpc, context),
            Protocol::GrpcWatch => Ok(ResponseBody::watch(body, counted, Ending::Grpc)),
        };

        Poll::Ready(Ok(match answer {
            Ok(body) => Response::from_parts(parts, Either::Left(body)),
            Err(error) => refusal(*this.protocol, no_memory(error)).map(Either::Right),
        }))
    }
}
