//! The HTTP connection of every server.
//!
//! hyper and h2 are generic over stream, service and body, and each combination is a copy of both
//! protocols in the program. All three are boxed here, at the cost of two allocations per request.

use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use http::header::CONTENT_LENGTH;
use http::{Method, Request, Response, Version};
use http_body::Body;
use http_body_util::BodyExt as _;
use http_body_util::combinators::UnsyncBoxBody;
use hyper::body::Incoming;
use hyper::service::Service;
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::server::conn::auto;
use hyper_util::server::graceful::GracefulConnection;
use pin_project_lite::pin_project;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_util::task::task_tracker::TaskTrackerToken;

use crate::resets::{Backlog, Suspect};

pub type BoxError = Box<dyn std::error::Error + Send + Sync>;

pub trait Io: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Io for T {}

type Http =
    Pin<Box<dyn GracefulConnection<Error = BoxError, Output = Result<(), BoxError>> + Send>>;

/// Serves requests until the connection is closed or upgraded.
pub struct Connection {
    http: Http,
    backlog: Backlog,
    unannounced: Option<TaskTrackerToken>,
}

impl Connection {
    pub fn new<S, B>(
        builder: &auto::Builder<TokioExecutor>,
        stream: impl Io + 'static,
        service: S,
    ) -> Self
    where
        S: Service<Request<Incoming>, Response = Response<B>> + Send + 'static,
        S::Future: Send + 'static,
        S::Error: Into<BoxError>,
        B: Body<Data = Bytes, Error: Into<BoxError>> + Send + 'static,
    {
        let backlog = Backlog::default();
        let stream = Box::new(backlog.below_http(stream));

        let of_calls = backlog.clone();
        let service = BoxService(Box::new(move |request: Request<Incoming>| {
            // hyper leaves out the content of an answer to HEAD only in HTTP/1.
            let omits_content =
                request.method() == Method::HEAD && request.version() == Version::HTTP_2;
            let call = service.call(request);
            Box::pin(BoxingBody {
                call,
                suspect: of_calls.suspect(),
                omits_content,
            })
        }));
        Self::boxed(builder, stream, service, backlog)
    }

    // Inlined, it would be instantiated in each caller's crate again.
    #[inline(never)]
    fn boxed(
        builder: &auto::Builder<TokioExecutor>,
        stream: Box<dyn Io>,
        service: BoxService,
        backlog: Backlog,
    ) -> Self {
        let stream = TokioIo::new(stream);

        // The backlog bounds these streams, without closing the connection.
        let mut builder = builder.clone();
        builder.http2().max_pending_accept_reset_streams(usize::MAX);

        // With upgrades, hyper-util would ignore `http2_only`.
        let http: Http = if builder.is_http1_available() {
            let connection = builder.serve_connection_with_upgrades(stream, service);
            Box::pin(connection.into_owned())
        } else {
            let connection = builder.serve_connection(stream, service);
            Box::pin(connection.into_owned())
        };

        Self {
            http,
            backlog,
            unannounced: None,
        }
    }

    /// Keeps a token of [`crate::Shutdown::unannounced`] until its graceful shutdown has begun.
    #[must_use]
    pub fn announcing(mut self, unannounced: TaskTrackerToken) -> Self {
        self.unannounced = Some(unannounced);
        self
    }

    /// Takes no further requests, and ends after the active ones.
    pub fn graceful_shutdown(mut self: Pin<&mut Self>) {
        self.http.as_mut().graceful_shutdown();
        // h2 sends the GOAWAY ahead of every frame that a stream queues from now on.
        self.unannounced = None;
    }
}

impl Future for Connection {
    type Output = Result<(), BoxError>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        self.backlog.settle();
        self.http.as_mut().poll(context)
    }
}

type BoxResponse = Response<UnsyncBoxBody<Bytes, BoxError>>;
type BoxCall = Pin<Box<dyn Future<Output = Result<BoxResponse, BoxError>> + Send>>;

struct BoxService(Box<dyn Fn(Request<Incoming>) -> BoxCall + Send>);

impl Service<Request<Incoming>> for BoxService {
    type Response = BoxResponse;
    type Error = BoxError;
    type Future = BoxCall;

    fn call(&self, request: Request<Incoming>) -> BoxCall {
        self.0(request)
    }
}

pin_project! {
    /// An `async` block would take twice the size of the call, which is kilobytes.
    struct BoxingBody<F> {
        #[pin]
        call: F,
        suspect: Option<Suspect>,
        omits_content: bool,
    }
}

impl<F, B, E> Future for BoxingBody<F>
where
    F: Future<Output = Result<Response<B>, E>>,
    B: Body<Data = Bytes, Error: Into<BoxError>> + Send + 'static,
    E: Into<BoxError>,
{
    type Output = Result<BoxResponse, BoxError>;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let this = self.project();
        if let Some(suspect) = this.suspect {
            ready!(suspect.poll_cleared(context));
            *this.suspect = None;
        }

        let response = ready!(this.call.poll(context)).map_err(Into::into)?;
        let response = response.map(|body| body.map_err(Into::into).boxed_unsync());

        Poll::Ready(Ok(if *this.omits_content {
            without_content(response)
        } else {
            response
        }))
    }
}

fn without_content(mut response: BoxResponse) -> BoxResponse {
    let body = std::mem::take(response.body_mut());
    if let Some(length @ 1..) = body.size_hint().exact() {
        let header = response.headers_mut().entry(CONTENT_LENGTH);
        header.or_insert(length.into());
    }
    response
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use http_body_util::{Empty, Full};

    use super::*;

    #[tokio::test]
    async fn an_answer_to_head_has_a_length_but_no_content_in_http_2() {
        let (near, far) = tokio::io::duplex(4096);
        let answer = |_| async { Ok::<_, Infallible>(Response::new(Full::new(Bytes::from("ok")))) };
        let builder = auto::Builder::new(TokioExecutor::new());
        let server = Connection::new(&builder, far, hyper::service::service_fn(answer));
        let handshake =
            hyper::client::conn::http2::handshake(TokioExecutor::new(), TokioIo::new(near));
        let (mut sender, client) = handshake.await.unwrap();

        let exchange = async {
            let request = Request::head("http://a/").body(Empty::<Bytes>::new());
            let response = sender.send_request(request.unwrap()).await.unwrap();
            assert_eq!(response.headers()[CONTENT_LENGTH], "2");
            assert_eq!(response.collect().await.unwrap().to_bytes(), "");
        };
        tokio::select! {
            () = exchange => {}
            _ = async { tokio::join!(server, client) } => panic!("the connection has ended"),
        }
    }
}
