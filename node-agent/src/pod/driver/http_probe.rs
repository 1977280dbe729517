//! HTTP requests and TCP connections to pods, for probes and lifecycle hooks.

use http::header::{HOST, LOCATION, REFERER};
use http::{HeaderMap, HeaderName, HeaderValue, Request, Response};
use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use k8s_openapi::api::core::v1::{Container, HTTPGetAction, TCPSocketAction};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use kontiki_http_client::url::Url;
use kontiki_http_client::{BoxError, Connector, dial_error, send_once};
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout_at};

use crate::limits::{PROBE_BODY_BYTES_MAX, PROBE_READ_BYTES_MAX, PROBE_REDIRECTS_MAX};

pub(super) const DEADLINE_EXCEEDED: &str = "context deadline exceeded";

/// Why an HTTP probe did not succeed. The text is the message of the Event.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum ProbeError {
    #[error("{0}")]
    Failed(String),
    /// The response has begun, but its body is late or cut off. A kubelet discards such a result.
    #[error("{0}")]
    Body(String),
}

/// A port that is neither a valid number nor the name of one of the container's ports.
#[derive(Debug, thiserror::Error)]
#[error("invalid port: {0:?}")]
pub(crate) struct InvalidPort(IntOrString);

/// Why a request has no response.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RequestError {
    #[error(transparent)]
    Port(#[from] InvalidPort),
    #[error(transparent)]
    Get(#[from] GetError),
}

/// A request that got no final response.
#[derive(Debug, thiserror::Error)]
#[error("Get \"{url}\": {cause}")]
pub(crate) struct GetError {
    url: String,
    cause: BoxError,
}

impl GetError {
    fn new(url: &Url, cause: impl Into<BoxError>) -> Self {
        Self {
            url: url.to_string(),
            cause: cause.into(),
        }
    }

    /// Whether the server has answered the handshake with something other than TLS.
    fn is_plain_text(&self) -> bool {
        let error = self.cause.downcast_ref::<std::io::Error>();
        let tls = error.and_then(|error| error.get_ref()?.downcast_ref::<rustls::Error>());
        tls == Some(&rustls::InvalidMessage::InvalidContentType.into())
    }
}

/// Sends the request of a probe. Succeeds on status codes 200 to 399, after redirects on the same
/// host. Returns a warning about a redirect that was not followed.
pub(crate) async fn probe(
    action: &HTTPGetAction,
    pod_ip: &str,
    container: &Container,
    deadline: Instant,
) -> Result<Option<String>, ProbeError> {
    let url = first_url(action, pod_ip, container)
        .map_err(|error| ProbeError::Failed(error.to_string()))?;
    let response = timeout_at(deadline, follow(action, url, "probe")).await;
    let response = response.map_err(|_| ProbeError::Failed(DEADLINE_EXCEEDED.to_owned()))?;
    let response = response.map_err(|error| ProbeError::Failed(error.to_string()))?;

    let (head, body) = response.into_parts();
    let body = start_of(body, deadline).await?;
    match head.status {
        status if status.is_success() => Ok(None),
        status if status.is_redirection() => Ok(Some(format!(
            "Probe terminated redirects, Response body: {body}"
        ))),
        status => Err(ProbeError::Failed(format!(
            "HTTP probe failed with statuscode: {}",
            status.as_u16()
        ))),
    }
}

/// Sends the request of a lifecycle hook, for which any response is a success. A hook with HTTPS
/// whose server speaks HTTP is sent again.
pub(crate) async fn call_hook(
    action: &HTTPGetAction,
    pod_ip: &str,
    container: &Container,
) -> Result<(), RequestError> {
    let mut url = first_url(action, pod_ip, container)?;
    let response = match follow(action, url.clone(), "lifecycle").await {
        Err(error) if url.scheme == "https" && error.is_plain_text() => {
            url.scheme = "http".to_owned();

            // Credentials that were meant for TLS must not travel in plain text.
            let mut action = action.clone();
            if let Some(headers) = &mut action.http_headers {
                headers.retain(|header| !header.name.eq_ignore_ascii_case("authorization"));
            }
            follow(&action, url, "lifecycle").await
        }
        result => result,
    };
    response.map(drop).map_err(RequestError::Get)
}

fn first_url(
    action: &HTTPGetAction,
    pod_ip: &str,
    container: &Container,
) -> Result<Url, InvalidPort> {
    let scheme = or(&action.scheme, "http");
    let host = or(&action.host, pod_ip);
    let port = port(&action.port, container)?;
    Ok(Url::new(scheme, host, port, or(&action.path, "")))
}

/// As in Go, an empty field is an absent one.
fn or<'a>(field: &'a Option<String>, default: &'a str) -> &'a str {
    field
        .as_deref()
        .filter(|it| !it.is_empty())
        .unwrap_or(default)
}

/// Follows redirects on the same host, as Go's client does, and returns the last response.
async fn follow(
    action: &HTTPGetAction,
    mut url: Url,
    purpose: &str,
) -> Result<Response<Incoming>, GetError> {
    let own = headers(action, purpose).map_err(|error| GetError::new(&url, error))?;
    let mut host = own.get(HOST).filter(|host| !host.is_empty()).cloned();
    let mut referer = None;

    for _ in 0..PROBE_REDIRECTS_MAX {
        let response = get(&url, own.clone(), host.clone(), referer).await;
        let response = response.map_err(|error| GetError::new(&url, error))?;

        let is_redirect = matches!(response.status().as_u16(), 301..=303 | 307 | 308);
        let Some(location) = response
            .headers()
            .get(LOCATION)
            .filter(|location| is_redirect && !location.is_empty())
        else {
            return Ok(response);
        };

        let malformed = |why| {
            let cause = format!("failed to parse Location header {location:?}: {why}");
            GetError::new(&url, cause)
        };
        let (next, is_absolute) = url.join(location.as_bytes()).map_err(malformed)?;
        if next.host != url.host {
            return Ok(response);
        }

        // The pod's own `Host` header follows only relative redirects.
        if is_absolute {
            host = None;
        }
        // A URL of HTTPS must not leak over plain HTTP (RFC 9110, section 10.1.3).
        let is_downgrade = url.scheme == "https" && next.scheme == "http";
        referer = if is_downgrade {
            None
        } else {
            HeaderValue::from_bytes(url.to_string().as_bytes()).ok()
        };
        url = next;
    }
    let cause = format!("stopped after {PROBE_REDIRECTS_MAX} redirects");
    Err(GetError::new(&url, cause))
}

pub(crate) fn authority(host: &str, port: u16) -> String {
    if host.contains(':') {
        format!("[{host}]:{port}")
    } else {
        format!("{host}:{port}")
    }
}

async fn get(
    url: &Url,
    mut headers: HeaderMap,
    host: Option<HeaderValue>,
    referer: Option<HeaderValue>,
) -> Result<Response<Incoming>, BoxError> {
    let host = host.map_or_else(|| HeaderValue::try_from(url.authority()), Ok);
    headers.insert(HOST, host?);
    if let Some(referer) = referer {
        headers.entry(REFERER).or_insert(referer);
    }

    let mut request = Request::get(url.path_and_query()).body(String::new())?;
    *request.headers_mut() = headers;

    // Pods use self-signed certificates, and the answer is not trusted anyway.
    let link = Connector::unverified().connect(url.to_string().parse()?);
    Ok(send_once(link.await?, request).await?)
}

/// The pod's headers replace the defaults. An empty `Accept` removes it.
fn headers(action: &HTTPGetAction, purpose: &str) -> Result<HeaderMap, http::Error> {
    let mut headers = HeaderMap::new();
    for header in action.http_headers.iter().flatten() {
        headers.append(
            HeaderName::from_bytes(header.name.as_bytes())?,
            HeaderValue::from_bytes(header.value.as_bytes())?,
        );
    }

    let defaults = [
        ("accept", "*/*".to_owned()),
        ("user-agent", user_agent(purpose)),
    ];
    for (name, value) in defaults {
        if !headers.contains_key(name) {
            headers.insert(name, HeaderValue::from_str(&value)?);
        }
    }
    if headers.get("accept").is_some_and(HeaderValue::is_empty) {
        headers.remove("accept");
    }
    Ok(headers)
}

/// Servers recognise probes by this prefix.
pub(crate) fn user_agent(purpose: &str) -> String {
    format!("kube-{purpose}/kontiki")
}

async fn start_of(mut body: Incoming, deadline: Instant) -> Result<String, ProbeError> {
    let mut bytes = Vec::new();
    while bytes.len() < PROBE_READ_BYTES_MAX {
        let frame = timeout_at(deadline, body.frame())
            .await
            .map_err(|_| ProbeError::Body(format!("{DEADLINE_EXCEEDED} while reading body")))?;
        let Some(frame) = frame else { break };
        let frame = frame.map_err(|error| ProbeError::Body(error.to_string()))?;
        bytes.extend(frame.into_data().unwrap_or_default());
    }

    bytes.truncate(PROBE_BODY_BYTES_MAX);
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

pub(crate) async fn connect(
    action: &TCPSocketAction,
    pod_ip: &str,
    container: &Container,
) -> Result<(), String> {
    let host = or(&action.host, pod_ip);
    let port = port(&action.port, container).map_err(|error| error.to_string())?;
    TcpStream::connect((host, port))
        .await
        .map(drop)
        .map_err(|error| dial_error(&authority(host, port), &error))
}

/// Resolves a port number or the name of one of the container's ports.
fn port(port: &IntOrString, container: &Container) -> Result<u16, InvalidPort> {
    let number = match port {
        IntOrString::Int(number) => Some(*number),
        IntOrString::String(name) => {
            let named = container
                .ports
                .iter()
                .flatten()
                .find(|port| port.name.as_deref() == Some(name));
            named
                .map(|port| port.container_port)
                .or_else(|| name.parse().ok())
        }
    };

    let number = number
        .and_then(|number| u16::try_from(number).ok())
        .filter(|number| *number > 0);
    number.ok_or_else(|| InvalidPort(port.clone()))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    /// Answers one request per response. Returns the result and the last request.
    async fn check(
        mut action: HTTPGetAction,
        responses: &[&str],
    ) -> (Result<Option<String>, String>, String) {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        action.port = IntOrString::Int(listener.local_addr().unwrap().port().into());
        let serve = async {
            let mut last = String::new();
            for response in responses {
                let (mut socket, _) = listener.accept().await.unwrap();
                let mut head = [0; 1024];
                let length = socket.read(&mut head).await.unwrap();
                last = String::from_utf8_lossy(&head[..length]).into_owned();
                socket
                    .write_all(
                        format!("HTTP/1.1 {response}\r\ncontent-length: 4\r\n\r\nbody").as_bytes(),
                    )
                    .await
                    .unwrap();
            }
            last
        };
        let container = Container::default();
        let deadline = Instant::now() + Duration::from_secs(60);
        let (result, last) = tokio::join!(probe(&action, "127.0.0.1", &container, deadline), serve);
        (result.map_err(|error| error.to_string()), last)
    }

    #[tokio::test]
    async fn a_body_that_is_late_or_cut_off_is_no_success() {
        let long = "x".repeat(PROBE_READ_BYTES_MAX);
        for (sent, closes, is_success) in [
            ("x", true, false),
            ("x", false, false),
            (&*long, false, true),
        ] {
            let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
            let port = IntOrString::Int(listener.local_addr().unwrap().port().into());
            let (action, container) = (
                HTTPGetAction {
                    port,
                    ..HTTPGetAction::default()
                },
                Container::default(),
            );
            let serve = async {
                let (mut socket, _) = listener.accept().await.unwrap();
                assert!(socket.read(&mut [0; 1024]).await.unwrap() > 0);
                let response = format!("HTTP/1.1 200 OK\r\ncontent-length: 99999\r\n\r\n{sent}");
                socket.write_all(response.as_bytes()).await.unwrap();
                (!closes).then_some(socket)
            };

            // Only the server that hangs makes the probe wait that long.
            let deadline =
                Instant::now() + Duration::from_secs(if is_success || closes { 60 } else { 3 });
            let (result, _socket) =
                tokio::join!(probe(&action, "127.0.0.1", &container, deadline), serve);
            match result {
                Ok(None) => assert!(is_success),
                Err(ProbeError::Body(_)) => assert!(!is_success),
                other => panic!("{other:?}"),
            }
        }
    }

    #[tokio::test]
    async fn status_codes_decide_and_local_redirects_are_followed() {
        // `true` is a success with a warning.
        let rows: [(&[&str], Result<bool, &str>); 7] = [
            (&["200 OK"], Ok(false)),
            (&["302 Found"], Ok(true)),
            (
                &["302 Found\r\nlocation: http://elsewhere.example/"],
                Ok(true),
            ),
            (
                &["302 Found\r\nlocation: /other", "500 Oh"],
                Err("HTTP probe failed with statuscode: 500"),
            ),
            (
                &["307 Again\r\nlocation: ../two words", "500 Oh"],
                Err("HTTP probe failed with statuscode: 500"),
            ),
            (&["300 Choose\r\nlocation: /other"], Ok(true)),
            (
                &["404 Not Found"],
                Err("HTTP probe failed with statuscode: 404"),
            ),
        ];
        for (responses, expected) in rows {
            let (result, _) = check(HTTPGetAction::default(), responses).await;
            assert_eq!(
                result.map(|warning| warning.is_some()),
                expected.map_err(str::to_owned),
                "{responses:?}"
            );
        }
    }

    #[tokio::test]
    async fn the_warning_about_a_redirect_has_its_body() {
        let (result, _) = check(
            HTTPGetAction::default(),
            &["302 Found\r\nlocation: http://elsewhere.example/"],
        )
        .await;
        assert_eq!(
            result.unwrap().unwrap(),
            "Probe terminated redirects, Response body: body"
        );
    }

    #[tokio::test]
    async fn headers_of_the_pod_replace_the_defaults() {
        let header = |name: &str, value: &str| k8s_openapi::api::core::v1::HTTPHeader {
            name: name.to_owned(),
            value: value.to_owned(),
        };
        let action = HTTPGetAction {
            path: Some("ready?full=1".to_owned()),
            http_headers: Some(vec![
                header("Host", "app.example"),
                header("Accept", ""),
                header("X-A", "é"),
            ]),
            ..HTTPGetAction::default()
        };
        let (result, request) = check(action, &["200 OK"]).await;
        let mut lines: Vec<&str> = request.trim().lines().collect();
        lines.sort_unstable();
        let expected = [
            "GET /ready?full=1 HTTP/1.1",
            "Host: app.example",
            "User-Agent: kube-probe/kontiki",
            "X-A: é",
        ];

        assert_eq!((result, lines.as_slice()), (Ok(None), expected.as_slice()));
    }

    #[tokio::test]
    async fn a_relative_redirect_keeps_the_host_header() {
        let host = k8s_openapi::api::core::v1::HTTPHeader {
            name: "Host".to_owned(),
            value: "app.example".to_owned(),
        };
        let action = HTTPGetAction {
            path: Some("/a b/c".to_owned()),
            http_headers: Some(vec![host]),
            ..Default::default()
        };
        let (result, request) =
            check(action, &["302 Found\r\nlocation: d?e={f}|`^\\ g", "200 OK"]).await;

        assert_eq!(result, Ok(None));
        assert!(
            request.starts_with("GET /a%20b/d?e={f}|`^\\%20g HTTP/1.1\r\nHost: app.example\r\n"),
            "{request}"
        );
        assert!(request.contains("/a%20b/c\r\n"), "the referer: {request}");
    }

    #[tokio::test]
    async fn a_hook_that_falls_back_to_http_sends_no_credentials() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let header = k8s_openapi::api::core::v1::HTTPHeader {
            name: "Authorization".to_owned(),
            value: "Bearer secret".to_owned(),
        };
        let action = HTTPGetAction {
            scheme: Some("HTTPS".to_owned()),
            port: IntOrString::Int(listener.local_addr().unwrap().port().into()),
            http_headers: Some(vec![header]),
            ..HTTPGetAction::default()
        };
        // The first connection brings a TLS handshake.
        let serve = async {
            loop {
                let (mut socket, _) = listener.accept().await.unwrap();
                let mut head = [0; 4096];
                let length = socket.read(&mut head).await.unwrap();
                socket.write_all(b"HTTP/1.1 204 OK\r\n\r\n").await.unwrap();
                if head.starts_with(b"GET") {
                    return String::from_utf8_lossy(&head[..length]).into_owned();
                }
            }
        };

        let container = Container::default();
        let call = async { call_hook(&action, "127.0.0.1", &container).await.unwrap() };
        let ((), request) = tokio::join!(call, serve);

        assert!(!request.contains("secret"), "{request}");
    }

    #[tokio::test]
    async fn a_hook_stays_with_https_if_the_server_hangs_up() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let action = HTTPGetAction {
            scheme: Some("HTTPS".to_owned()),
            port: IntOrString::Int(listener.local_addr().unwrap().port().into()),
            ..HTTPGetAction::default()
        };
        tokio::spawn(async move { while listener.accept().await.is_ok() {} });

        let result = call_hook(&action, "127.0.0.1", &Container::default()).await;
        assert!(result.unwrap_err().to_string().starts_with("Get \"https:"));
    }
}
