//! Answers one request: has the rules of its port pass it on, and returns the response.

#![allow(clippy::disallowed_methods)]

use std::future::poll_fn;
use std::net::IpAddr;
use std::sync::{Arc, LazyLock};
use std::task::Poll;
use std::time::Duration;

use bytes::Bytes;
use http::header::{CONNECTION, CONTENT_TYPE, HeaderValue, UPGRADE};
use http::request::Parts;
use http::uri::Authority;
use http::{Method, Request, Response, StatusCode, Version};
use http_body_util::{Either, Full, Limited};
use hyper::body::Incoming;
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use kontiki_connections::limits::Limits;
use kontiki_connections::strangers::Inbound;
use kontiki_connections::{BoxError, Ending, Gate, NoMemory, Permit, RequestGuard, ResponseBody};
use kontiki_rules::ingress::Upstream;
use parking_lot::RwLock;
use tokio::sync::watch;

use super::Connections;
use super::backends::Backends;
use super::ingresses::Ingresses;
use crate::network::ingress::forwarding::{self, Client};
use crate::network::ingress::gateway::{GatewayPort, change_headers};
use crate::network::ingress::isolation::Isolation;
use crate::network::ingress::{Backend, Forward, Reply};
use crate::network::services::driver::Services;

pub(super) type Body = Either<Incoming, Full<Bytes>>;

/// What a port serves.
pub(crate) enum Rules {
    Ingresses(Box<Ingresses>),
    Gateway(watch::Receiver<GatewayPort>),
}

/// A request as it has arrived.
pub(super) struct IncomingRequest {
    pub request: Parts,
    pub body: Inbound<Incoming>,
    pub authority: Option<Authority>,
    pub client: Client,
}

pub(crate) struct Proxy {
    rules: Rules,
    pub(super) backends: Backends,
    pub(super) gate: Arc<Gate>,
    pub(super) connections: Connections,
}

impl Proxy {
    pub(crate) fn new(
        rules: Rules,
        services: Arc<Services>,
        isolation: Arc<RwLock<Isolation>>,
        connections: Connections,
    ) -> Arc<Self> {
        // The limits are those of the process, however many ports it serves.
        static GATE: LazyLock<Arc<Gate>> = LazyLock::new(|| Gate::new(Limits::of_process()));
        Arc::new(Self {
            rules,
            backends: Backends::new(services, isolation),
            gate: GATE.clone(),
            connections,
        })
    }

    pub(super) fn trusts(&self, peer: IpAddr) -> bool {
        matches!(&self.rules, Rules::Ingresses(ingresses) if ingresses.trusted.include(peer))
    }

    pub(super) async fn answer(
        self: Arc<Self>,
        request: Request<Inbound<Incoming>>,
        client: Client,
        permit: Arc<Permit>,
    ) -> Response<ResponseBody<Body>> {
        permit.account().welcome();
        let counted = permit.request();
        let is_http1 = request.version() < Version::HTTP_2;

        let may_work = permit.may_work();
        let mut response = if may_work {
            self.forward(request, client, &permit)
                .await
                .unwrap_or_else(Response::from)
        } else {
            refuse(StatusCode::SERVICE_UNAVAILABLE, "too many connections")
        };

        // A busy client must leave a draining proxy this way: a close could cross its next request.
        let is_last = !may_work || self.connections.tasks.is_closed();
        // HTTP/2 forbids the `Connection` header.
        if is_last && is_http1 && response.status() != StatusCode::SWITCHING_PROTOCOLS {
            let close = HeaderValue::from_static("close");
            response.headers_mut().insert(CONNECTION, close);
        }

        match count(response, counted).await {
            Ok(response) => response,
            Err(NoMemory) => {
                let response = refuse(
                    StatusCode::SERVICE_UNAVAILABLE,
                    "too many clients do not read their responses",
                );
                count(response, permit.request())
                    .await
                    .expect("invariant: a short response needs no memory")
            }
        }
    }

    async fn forward(
        &self,
        mut request: Request<Inbound<Incoming>>,
        client: Client,
        permit: &Arc<Permit>,
    ) -> Result<Response<Body>, Reply> {
        if request.method() == Method::CONNECT {
            return Err(Reply::Refuse(
                StatusCode::METHOD_NOT_ALLOWED,
                "this is no forward proxy",
            ));
        }

        if forwarding::has_unknown_coding(request.headers()) {
            return Err(Reply::Refuse(
                StatusCode::NOT_IMPLEMENTED,
                "the only Transfer-Encoding is chunked",
            ));
        }

        let upgraded_client = hyper::upgrade::on(&mut request);
        let (mut request, body) = request.into_parts();
        forwarding::identify(&mut request.headers, rand::random());
        let authority = forwarding::authority(&request)
            .map_err(|why| Reply::Refuse(StatusCode::BAD_REQUEST, why))?;
        let arrival = IncomingRequest {
            request,
            body,
            authority,
            client,
        };

        let mut response = match &self.rules {
            Rules::Ingresses(ingresses) => ingresses.answer(&self.backends, arrival).await?,
            Rules::Gateway(port) => self.answer_for_gateway(port, arrival).await?,
        };

        if response.status() == StatusCode::SWITCHING_PROTOCOLS {
            // From here on, bytes are only copied.
            permit.account().trust();
            let copying = copy(
                upgraded_client,
                hyper::upgrade::on(&mut response),
                permit.request(),
            );
            let closing = self.connections.closing.clone();
            self.connections
                .tasks
                .spawn(closing.run_until_cancelled_owned(copying));
        }
        Ok(response)
    }

    async fn answer_for_gateway(
        &self,
        port: &watch::Receiver<GatewayPort>,
        IncomingRequest {
            mut request,
            body,
            authority,
            client,
        }: IncomingRequest,
    ) -> Result<Response<Body>, Reply> {
        let host = authority.as_ref().map_or("", Authority::host);
        let Forward {
            backend,
            host,
            filters,
            is_grpc,
            timeout,
        } = port.borrow().route(host, &mut request, rand::random())?;

        // The Service's namespace has written the route, or has allowed it with a ReferenceGrant.
        let Backend::Service { name, .. } = &backend else {
            unreachable!("invariant: a Gateway leads only to Services");
        };
        let to = self
            .backends
            .locate(
                &name.namespace,
                &backend,
                &Upstream {
                    is_grpc,
                    ..Upstream::default()
                },
                client.address,
            )
            .await?;

        forwarding::prepare(
            &mut request,
            host.or(authority).as_ref(),
            client,
            to.link.protocol,
        );
        change_headers(
            &mut request.headers,
            filters
                .iter()
                .flat_map(|filter| &filter.request_header_modifier),
        );

        let sending =
            self.backends
                .send(&to, request, Either::Left(Limited::new(body, usize::MAX)));
        let sent = tokio::time::timeout(timeout.unwrap_or(Duration::MAX), sending).await;
        let (mut response, _) = sent.or(Err(Reply::Refuse(
            StatusCode::GATEWAY_TIMEOUT,
            "the route's timeout has passed",
        )))??;

        change_headers(
            response.headers_mut(),
            filters
                .iter()
                .flat_map(|filter| &filter.response_header_modifier),
        );
        Ok(pass_back(response))
    }
}

/// Prepares a backend's response for the client.
pub(super) fn pass_back(mut response: Response<Incoming>) -> Response<Body> {
    *response.version_mut() = Version::default();
    let protocol = response.headers().get(UPGRADE).cloned();
    forwarding::remove_hop_by_hop(response.headers_mut());
    if response.status() == StatusCode::NO_CONTENT {
        // Clients of HTTP/2 reject a length without its body.
        response.headers_mut().remove(http::header::CONTENT_LENGTH);
    }
    if response.status() == StatusCode::SWITCHING_PROTOCOLS {
        let headers = response.headers_mut();
        let protocol = protocol.unwrap_or(HeaderValue::from_static(""));
        headers.insert(CONNECTION, HeaderValue::from_static("upgrade"));
        headers.insert(UPGRADE, protocol);
    }
    response.map(Either::Left)
}

impl From<Reply> for Response<Body> {
    fn from(reply: Reply) -> Self {
        match reply {
            Reply::Refuse(status, why) => refuse(status, why),
            Reply::Undecided(why) => refuse(
                StatusCode::INTERNAL_SERVER_ERROR,
                &format!("auth-url has failed: {why}"),
            ),
            Reply::Empty(status, headers) => {
                let mut response = Self::new(Either::Right(Full::default()));
                *response.status_mut() = status;
                *response.headers_mut() = *headers;
                response
            }
        }
    }
}

/// Moves bytes between a client and a pod that have switched to another protocol.
async fn copy(client: OnUpgrade, pod: OnUpgrade, _counted: RequestGuard) {
    let (Ok(client), Ok(pod)) = tokio::join!(client, pod) else {
        return;
    };
    let mut client = TokioIo::new(client);
    let mut pod = TokioIo::new(pod);
    if let Err(error) = tokio::io::copy_bidirectional(&mut client, &mut pod).await {
        tracing::debug!(%error, "an upgraded connection to an Ingress failed");
    }
}

fn refuse(status: StatusCode, why: &str) -> Response<Body> {
    let text = format!("{status}: {why}\n");
    let mut response = Response::new(Either::Right(Full::from(text)));
    *response.status_mut() = status;
    response.headers_mut().insert(
        CONTENT_TYPE,
        HeaderValue::from_static("text/plain; charset=utf-8"),
    );
    response
}

/// Counts the request as active until its response has been sent.
async fn count(
    response: Response<Body>,
    request: RequestGuard,
) -> Result<Response<ResponseBody<Body>>, NoMemory> {
    let (parts, body) = response.into_parts();
    let mut body = Some((body, request));
    // Never pending: `poll_fn` only provides the context that `ResponseBody::answer` needs.
    let counted = poll_fn(|context| {
        let (body, request) = body.take().expect("invariant: it is polled once");
        let ending = Ending::Error(BoxError::from);
        Poll::Ready(ResponseBody::answer(body, request, ending, context))
    });
    Ok(Response::from_parts(parts, counted.await?))
}
