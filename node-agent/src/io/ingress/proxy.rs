//! Answers one request: finds the pod, passes the request on, and returns its response.

use std::future::poll_fn;
use std::sync::Arc;
use std::task::Poll;

use bytes::Bytes;
use http::header::{CONNECTION, CONTENT_TYPE, HeaderValue, UPGRADE};
use http::{Method, Request, Response, StatusCode, Version};
use http_body_util::{Either, Full};
use hyper::body::Incoming;
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use kontiki_connections::limits::Limits;
use kontiki_connections::{Gate, NoMemory, Place, RequestGuard, ResponseBody};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::pods::Pods;
use crate::agent::services::Services;
use crate::ingress::endpoints::endpoints;
use crate::ingress::forwarding::{self, Client};
use crate::ingress::table::{AmbiguousPath, Table};

type Body = Either<Incoming, Full<Bytes>>;

pub struct Proxy {
    table: watch::Receiver<Arc<Table>>,
    services: Arc<Services>,
    pods: Pods,
    pub(super) gate: Arc<Gate>,
    pub(super) shutdown: CancellationToken,
}

impl Proxy {
    #[must_use]
    pub fn new(table: watch::Receiver<Arc<Table>>, services: Arc<Services>, shutdown: CancellationToken) -> Arc<Self> {
        let gate = Gate::new(Limits::of_process());
        Arc::new(Self { table, services, pods: Pods::default(), gate, shutdown })
    }

    pub(super) async fn answer(
        self: Arc<Self>,
        request: Request<Incoming>,
        client: Client,
        place: Arc<Place>,
    ) -> Response<ResponseBody<Body>> {
        let counted = place.request();
        let is_http1 = request.version() < Version::HTTP_2;
        let response = match place.may_work() {
            true => self.forward(request, client, &place).await,
            false => {
                let mut response = refuse(StatusCode::SERVICE_UNAVAILABLE, "too many connections");
                if is_http1 {
                    response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
                }
                response
            }
        };
        match count(response, counted).await {
            Ok(response) => response,
            Err(NoMemory) => {
                let response = refuse(StatusCode::SERVICE_UNAVAILABLE, "too many clients do not read their responses");
                count(response, place.request()).await.expect("invariant: a short response needs no memory")
            }
        }
    }

    async fn forward(&self, mut request: Request<Incoming>, client: Client, place: &Arc<Place>) -> Response<Body> {
        if request.method() == Method::CONNECT {
            return refuse(StatusCode::METHOD_NOT_ALLOWED, "this is no forward proxy");
        }
        let upgraded_client = hyper::upgrade::on(&mut request);
        let (mut parts, body) = request.into_parts();
        let authority = match forwarding::authority(&parts) {
            Ok(authority) => authority,
            Err(why) => return refuse(StatusCode::BAD_REQUEST, why),
        };
        let host = authority.as_ref().map_or("", |authority| authority.host());
        let backend = match self.table.borrow().find(host, parts.uri.path()) {
            Ok(Some(backend)) => backend.clone(),
            Ok(None) => return refuse(StatusCode::NOT_FOUND, "no Ingress has a rule for this host and path"),
            Err(AmbiguousPath) => return refuse(StatusCode::BAD_REQUEST, "the path has the segment . or .."),
        };
        let random = rand::random();
        let found = self.services.read(|objects| endpoints(objects, &backend, client.address, random));
        let endpoints = match found {
            Ok(endpoints) => endpoints,
            Err(why) => return refuse(StatusCode::SERVICE_UNAVAILABLE, why),
        };
        forwarding::prepare(&mut parts, authority.as_ref(), client, endpoints.protocol);
        match self.pods.send(&endpoints, Request::from_parts(parts, Either::Left(body))).await {
            Ok(response) => self.pass_back(response, upgraded_client, place),
            Err(failure) => {
                tracing::debug!(%failure, ?backend, "a request to an Ingress failed");
                match failure.is_timeout() {
                    true => refuse(StatusCode::GATEWAY_TIMEOUT, "the backend takes too long"),
                    false => refuse(StatusCode::BAD_GATEWAY, "the backend does not answer"),
                }
            }
        }
    }

    fn pass_back(&self, mut response: Response<Incoming>, client: OnUpgrade, place: &Arc<Place>) -> Response<Body> {
        *response.version_mut() = Version::default();
        let protocol = response.headers().get(UPGRADE).cloned();
        forwarding::remove_hop_by_hop(response.headers_mut());
        if response.status() == StatusCode::SWITCHING_PROTOCOLS {
            let pod = hyper::upgrade::on(&mut response);
            let (headers, protocol) = (response.headers_mut(), protocol.unwrap_or(HeaderValue::from_static("")));
            headers.insert(CONNECTION, HeaderValue::from_static("upgrade"));
            headers.insert(UPGRADE, protocol);
            let copying = copy(client, pod, place.request());
            tokio::spawn(self.shutdown.clone().run_until_cancelled_owned(copying));
        }
        response.map(Either::Left)
    }
}

/// Moves bytes between a client and a pod that have switched to another protocol.
async fn copy(client: OnUpgrade, pod: OnUpgrade, _counted: RequestGuard) {
    let (Ok(client), Ok(pod)) = tokio::join!(client, pod) else { return };
    let (mut client, mut pod) = (TokioIo::new(client), TokioIo::new(pod));
    if let Err(error) = tokio::io::copy_bidirectional(&mut client, &mut pod).await {
        tracing::debug!(%error, "an upgraded connection to an Ingress failed");
    }
}

fn refuse(status: StatusCode, why: &str) -> Response<Body> {
    let text = format!("{status}: {why}\n");
    let mut response = Response::new(Either::Right(Full::from(text)));
    *response.status_mut() = status;
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("text/plain; charset=utf-8"));
    response
}

/// Counts the request as active until its response has been sent.
async fn count(response: Response<Body>, request: RequestGuard) -> Result<Response<ResponseBody<Body>>, NoMemory> {
    let (parts, body) = response.into_parts();
    let mut body = Some((body, request));
    let counted = poll_fn(|context| {
        let (body, request) = body.take().expect("invariant: it is polled once");
        Poll::Ready(ResponseBody::new(body, request, context))
    });
    Ok(Response::from_parts(parts, counted.await?))
}
