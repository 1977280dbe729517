//! The entry point for requests from a client port.
//!
//! Calls to the KV service bypass the router, which would cost a dozen allocations and as many
//! virtual calls, a tenth of the time of a put. All other requests are rare enough to be routed.

use std::convert::Infallible;
use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll};

use axum::Router;
use http_body_util::Either;
use kontiki_api::etcdserverpb::kv_server::KvServer;
use tower::Service;

use super::Edge;
use super::access::Authorized;
use super::browser::is_from_web_page;
use super::metrics::body::Metered;
use super::metrics::layer::{Call, Counted};
use super::offloading::Offloading;
use super::serve::Received;

pub(super) const KV_PATH: &str = "/etcdserverpb.KV/";

type Kv = Counted<Authorized<Offloading<KvServer<Edge>>>>;

/// Everything that a client port serves.
#[derive(Clone)]
pub struct Surface {
    kv: Kv,
    rest: Router,
}

impl Surface {
    /// `rest` includes KV too, for callers in this process and for web pages that `--cors` allows.
    pub(super) fn new(kv: Kv, rest: Router) -> Self {
        Self { kv, rest }
    }
}

type Body = Either<Metered<tonic::body::Body, Call>, axum::body::Body>;

impl Service<http::Request<Received>> for Surface {
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = Answering;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        // Both are always ready.
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Received>) -> Answering {
        if request.uri().path().starts_with(KV_PATH) && !is_from_web_page(request.headers()) {
            Answering::Kv(self.kv.call(request))
        } else {
            Answering::Rest(self.rest.call(request))
        }
    }
}

/// A call in flight.
pub enum Answering {
    Kv(<Kv as Service<http::Request<Received>>>::Future),
    Rest(<Router as Service<http::Request<Received>>>::Future),
}

impl Future for Answering {
    type Output = Result<http::Response<Body>, Infallible>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        match &mut *self {
            Self::Kv(call) => Pin::new(call)
                .poll(context)
                .map_ok(|response| response.map(Either::Left)),
            Self::Rest(call) => Pin::new(call)
                .poll(context)
                .map_ok(|response| response.map(Either::Right)),
        }
    }
}
