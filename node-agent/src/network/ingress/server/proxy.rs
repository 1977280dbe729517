//! Answers one request: finds the pod, passes the request on, and returns its response.

#![allow(clippy::disallowed_methods, reason = "draws random numbers and spawns tasks")]

use std::future::poll_fn;
use std::sync::{Arc, LazyLock};
use std::task::Poll;
use std::time::Duration;

use bytes::Bytes;
use http::header::{CONNECTION, CONTENT_TYPE, HeaderValue, UPGRADE};
use http::request::Parts;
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
use crate::network::ingress::endpoints::{Endpoints, Protocol, endpoints};
use crate::network::ingress::forwarding::{self, Client};
use crate::network::ingress::gateway::{GatewayPort, change_headers};
use crate::network::ingress::table::Table;
use crate::network::ingress::{Forward, Reply};
use crate::network::services::driver::Services;

type Body = Either<Incoming, Full<Bytes>>;

/// What a port serves.
#[derive(Clone)]
pub(crate) enum Rules {
    Ingresses(watch::Receiver<Arc<Table>>),
    Gateway(watch::Receiver<GatewayPort>),
}

impl Rules {
    fn route(&self, host: &str, request: &mut Parts, client: Client) -> Result<Forward, Reply> {
        match self {
            Self::Gateway(port) => port.borrow().route(host, request, rand::random()),
            Self::Ingresses(table) => match table.borrow().find(host, request.uri.path())? {
                Some(target) if target.access.admits(client.address) => Ok(Forward::to(target.backend.clone())),
                Some(target) if target.access.closed.is_some() => {
                    Err(Reply::Refuse(StatusCode::SERVICE_UNAVAILABLE, "the Ingress is not served; its Events say why"))
                }
                Some(_) => {
                    Err(Reply::Refuse(StatusCode::FORBIDDEN, "the Ingress does not admit this client's address"))
                }
                None => Err(Reply::Refuse(StatusCode::NOT_FOUND, "no Ingress has a rule for this host and path")),
            },
        }
    }
}

pub(crate) struct Proxy {
    rules: Rules,
    services: Arc<Services>,
    pods: Pods,
    pub(super) gate: Arc<Gate>,
    pub(super) shutdown: CancellationToken,
}

impl Proxy {
    #[must_use]
    pub(crate) fn new(rules: Rules, services: Arc<Services>, shutdown: CancellationToken) -> Arc<Self> {
        // The limits are those of the process, however many ports it serves.
        static GATE: LazyLock<Arc<Gate>> = LazyLock::new(|| Gate::new(Limits::of_process()));
        Arc::new(Self { rules, services, pods: Pods::default(), gate: GATE.clone(), shutdown })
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
        let Forward { backend, host, filters, is_grpc, timeout } = match self.rules.route(host, &mut parts, client) {
            Ok(forward) => forward,
            Err(Reply::Refuse(status, why)) => return refuse(status, why),
            Err(Reply::Redirect(status, headers)) => {
                let mut response = Response::new(Either::Right(Full::default()));
                (*response.status_mut(), *response.headers_mut()) = (status, *headers);
                return response;
            }
        };
        let random = rand::random();
        let found = self.services.read(|objects| endpoints(objects, &backend, client.address, random));
        let endpoints = match found {
            Ok(endpoints) if is_grpc => Endpoints { protocol: Protocol::Http2, ..endpoints },
            Ok(endpoints) => endpoints,
            Err(why) => return refuse(StatusCode::SERVICE_UNAVAILABLE, why),
        };
        forwarding::prepare(&mut parts, host.or(authority).as_ref(), client, endpoints.protocol);
        change_headers(&mut parts.headers, filters.iter().flat_map(|filter| &filter.request_header_modifier));
        let sending = self.pods.send(&endpoints, Request::from_parts(parts, Either::Left(body)));
        match tokio::time::timeout(timeout.unwrap_or(Duration::MAX), sending).await {
            Ok(Ok(mut response)) => {
                change_headers(
                    response.headers_mut(),
                    filters.iter().flat_map(|filter| &filter.response_header_modifier),
                );
                self.pass_back(response, upgraded_client, place)
            }
            Err(_) => refuse(StatusCode::GATEWAY_TIMEOUT, "the route's timeout has passed"),
            Ok(Err(failure)) => {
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
