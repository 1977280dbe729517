//! A Kubernetes client that costs little, because it may share its CPUs with the servers.
//!
//! It speaks HTTP/1.1 and JSON to every cluster, with one connection per request in flight. It
//! leaves responses unparsed and, unlike `kube::Client`, never repeats a request that a server has
//! refused.

use std::net::Ipv4Addr;
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, ensure};
use bytes::{Buf as _, Bytes};
use http::header::{ACCEPT, CONTENT_TYPE, USER_AGENT};
use http::{HeaderValue, Method, Request, Response, StatusCode, Uri};
use http_body_util::{BodyExt as _, Full};
use hyper::body::Incoming;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::TokioExecutor;
use kube::client::ConfigExt as _;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use tower::util::BoxCloneService;
use tower::{BoxError, ServiceBuilder, ServiceExt as _};

/// The benchmark fails if what it waits for makes no progress for this long.
pub(crate) const WAIT_TIMEOUT: Duration = Duration::from_secs(120);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// A server limits the connections from one address, and real nodes have an address each.
const LOOPBACK_SOURCES: u8 = 8;
const JSON: &str = "application/json";

#[derive(Clone)]
pub(crate) struct Client(BoxCloneService<Request<Full<Bytes>>, Response<Incoming>, BoxError>);

#[derive(Clone, Copy, Debug)]
pub(crate) enum Verb {
    Get,
    /// A list of which only the metadata is needed.
    ListMetadata,
    Create,
    MergePatch,
    StrategicPatch,
    Delete,
}

/// A response with a status other than 2xx.
#[derive(Debug)]
pub(crate) struct Refusal {
    status: StatusCode,
    message: String,
}

pub(crate) struct Watch {
    body: Incoming,
    unread: Bytes,
    line: Vec<u8>,
}

impl Client {
    pub(crate) fn new(config: &kube::Config) -> Result<Self> {
        let mut tcp = HttpConnector::new();
        tcp.enforce_http(false);
        tcp.set_nodelay(true);
        tcp.set_connect_timeout(Some(CONNECT_TIMEOUT));
        let tcp = tower::service_fn(move |server: Uri| {
            let mut tcp = tcp.clone();
            if server.host() == Some("127.0.0.1") {
                let source = Ipv4Addr::new(127, 0, 0, rand::random_range(1..=LOOPBACK_SOURCES));
                tcp.set_local_address(Some(source.into()));
            }
            tcp.oneshot(server)
        });

        let tls = config.rustls_https_connector_with_connector(tcp)?;
        let pool = hyper_util::client::legacy::Client::builder(TokioExecutor::new())
            .build::<_, Full<Bytes>>(tls);
        let service = ServiceBuilder::new()
            .layer(config.base_uri_layer())
            .option_layer(config.auth_layer()?)
            .layer(config.extra_headers_layer()?)
            .map_err(BoxError::from)
            .service(pool);
        Ok(Self(BoxCloneService::new(service)))
    }

    /// Sends a request and reads the whole response, without keeping it.
    pub(crate) async fn send(
        &self,
        verb: Verb,
        path: &str,
        body: impl Into<Bytes>,
    ) -> Result<http::HeaderMap> {
        let exchange = async {
            let (head, mut body) = self.open(verb, path, body.into()).await?.into_parts();
            while body.frame().await.transpose()?.is_some() {}
            Ok(head.headers)
        };
        in_time(verb, path, exchange).await
    }

    pub(crate) async fn get(&self, path: &str) -> Result<()> {
        self.send(Verb::Get, path, Bytes::new()).await.map(drop)
    }

    pub(crate) async fn create(&self, path: &str, object: &Value) -> Result<()> {
        self.send(Verb::Create, path, object.to_string())
            .await
            .map(drop)
    }

    pub(crate) async fn read<T: DeserializeOwned>(&self, path: &str) -> Result<T> {
        self.exchange(Verb::Get, path, Bytes::new()).await
    }

    pub(crate) async fn exchange<T: DeserializeOwned>(
        &self,
        verb: Verb,
        path: &str,
        body: Bytes,
    ) -> Result<T> {
        let answer = self.bytes(verb, path, body).await?;
        serde_json::from_slice(&answer)
            .with_context(|| format!("cannot read the answer for {path}"))
    }

    pub(crate) async fn bytes(&self, verb: Verb, path: &str, body: Bytes) -> Result<Bytes> {
        let exchange = async {
            let response = self.open(verb, path, body).await?;
            Ok(response.into_body().collect().await?.to_bytes())
        };
        in_time(verb, path, exchange).await
    }

    /// The watch starts with the existing objects, unless `query` has a resource version.
    pub(crate) async fn watch(&self, path: &str, query: &str) -> Result<Watch> {
        let path = format!("{path}?watch=1&{query}");
        let response = in_time(Verb::Get, &path, self.open(Verb::Get, &path, Bytes::new())).await?;
        Ok(Watch {
            body: response.into_body(),
            unread: Bytes::new(),
            line: Vec::new(),
        })
    }

    async fn open(&self, verb: Verb, path: &str, body: Bytes) -> Result<Response<Incoming>> {
        let (method, header, media_type) = verb.as_http();
        let request = Request::builder()
            .method(method)
            .uri(path)
            .header(header, HeaderValue::from_static(media_type))
            .header(USER_AGENT, HeaderValue::from_static("kontiki-bench"))
            .body(Full::new(body))?;

        let response = self
            .0
            .clone()
            .oneshot(request)
            .await
            .map_err(anyhow::Error::from_boxed)?;

        let status = response.status();
        if status.is_success() {
            return Ok(response);
        }

        let body = response.into_body().collect().await?.to_bytes();
        let message =
            match serde_json::from_slice::<Value>(&body).unwrap_or_default()["message"].as_str() {
                Some(message) => message.to_owned(),
                None => String::from_utf8_lossy(&body).into_owned(),
            };
        Err(Refusal {
            status,
            message: message.trim().replace(char::is_control, " "),
        }
        .into())
    }
}

async fn in_time<T>(
    verb: Verb,
    path: &str,
    exchange: impl Future<Output = Result<T>>,
) -> Result<T> {
    let result = tokio::time::timeout(WAIT_TIMEOUT, exchange)
        .await
        .unwrap_or_else(|_| Err(anyhow!("no response in time")));
    result.with_context(|| format!("{} {path}", verb.as_http().0))
}

impl Verb {
    fn as_http(self) -> (Method, http::HeaderName, &'static str) {
        match self {
            Self::Get => (Method::GET, ACCEPT, JSON),
            Self::ListMetadata => (
                Method::GET,
                ACCEPT,
                "application/json;as=PartialObjectMetadataList;g=meta.k8s.io;v=v1,application/json",
            ),
            Self::Create => (Method::POST, CONTENT_TYPE, JSON),
            Self::MergePatch => (Method::PATCH, CONTENT_TYPE, "application/merge-patch+json"),
            Self::StrategicPatch => (
                Method::PATCH,
                CONTENT_TYPE,
                "application/strategic-merge-patch+json",
            ),
            Self::Delete => (Method::DELETE, CONTENT_TYPE, JSON),
        }
    }
}

pub(crate) fn is_not_found(error: &anyhow::Error) -> bool {
    error
        .downcast_ref::<Refusal>()
        .is_some_and(|refusal| refusal.status == StatusCode::NOT_FOUND)
}

impl std::fmt::Display for Refusal {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(formatter, "{}: {}", self.status, self.message)
    }
}

impl std::error::Error for Refusal {}

#[derive(Deserialize)]
pub(crate) struct Event<T> {
    #[serde(rename = "type")]
    pub kind: EventType,
    pub object: T,
}

#[derive(Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "UPPERCASE")]
pub(crate) enum EventType {
    Deleted,
    #[serde(other)]
    Other,
}

/// What [`Watch::until`] reads of an object of any kind.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct Watched {
    pub metadata: Identity,
    /// The object that an Event is about.
    pub involved_object: Identity,
    pub status: Status,
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct Identity {
    pub name: String,
    pub uid: String,
}

#[derive(Default, Deserialize)]
pub(crate) struct Status {
    /// A new CustomResourceDefinition has `null` here.
    conditions: Option<Vec<Condition>>,
}

#[derive(Deserialize)]
struct Condition {
    #[serde(rename = "type")]
    kind: String,
    status: String,
}

impl Status {
    pub(crate) fn is_true(&self, condition: &str) -> bool {
        let mut conditions = self.conditions.iter().flatten();
        conditions.any(|it| it.kind == condition && it.status == "True")
    }
}

impl Watch {
    /// The next event, however long it takes; `None` once the server has ended the watch.
    pub(crate) async fn next(&mut self) -> Result<Option<&[u8]>> {
        self.line.clear();
        while !self.line.ends_with(b"\n") {
            if self.unread.is_empty() {
                let Some(frame) = self.body.frame().await else {
                    return Ok(None);
                };
                self.unread = frame?.into_data().unwrap_or_default();
            }
            std::io::BufRead::read_until(&mut (&mut self.unread).reader(), b'\n', &mut self.line)?;
        }

        let is_error = self.line.starts_with(br#"{"type":"ERROR""#);
        ensure!(
            !is_error,
            "a watch failed: {}",
            String::from_utf8_lossy(&self.line).trim()
        );
        Ok(Some(&self.line))
    }

    /// The event that [`Self::next`] has returned.
    pub(crate) fn last(&self) -> &[u8] {
        &self.line
    }

    /// The next event, which must come soon.
    pub(crate) async fn event(&mut self) -> Result<&[u8]> {
        let event = tokio::time::timeout(WAIT_TIMEOUT, self.next())
            .await
            .context("no watch event in time")?;
        event?.context("the server ended a watch")
    }

    /// Waits until `count` different objects have met the condition.
    pub(crate) async fn until(
        &mut self,
        count: u32,
        condition: impl Fn(&Watched) -> bool,
    ) -> Result<()> {
        let mut seen = std::collections::HashSet::new();
        while seen.len() < count as usize {
            let Event::<Watched> { object, .. } = serde_json::from_slice(self.event().await?)?;
            if condition(&object) {
                seen.insert(object.metadata.uid);
            }
        }
        Ok(())
    }
}
