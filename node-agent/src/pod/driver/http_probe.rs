//! HTTP requests and TCP connections to pods, for probes and lifecycle hooks.

use http::uri::Uri;
use http::{HeaderMap, HeaderName, HeaderValue, Request, Response};
use http_body_util::Empty;
use hyper::body::Incoming;
use hyper_util::rt::TokioIo;
use k8s_openapi::api::core::v1::{Container, HTTPGetAction, TCPSocketAction};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use kontiki_connections::unverified_tls;
use rustls_pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;

use crate::limits::PROBE_REDIRECTS_MAX;

/// Sends the request of a probe. Succeeds on status codes 200 to 399, after redirects on the same host. Returns a warning
/// about a redirect that was not followed. The error is the message of the Event.
pub(crate) async fn probe(
    action: &HTTPGetAction,
    pod_ip: &str,
    container: &Container,
) -> Result<Option<String>, String> {
    let mut target = Target::of(action, pod_ip, container)?;
    let first_host = target.host.clone();
    for _ in 0..PROBE_REDIRECTS_MAX {
        let response = get(action, &target, "probe").await?;
        let status = response.status();
        let location = response.headers().get(http::header::LOCATION).and_then(|value| value.to_str().ok());
        match location.filter(|_| status.is_redirection()).and_then(|location| target.join(location)) {
            Some(next) if next.host == first_host => target = next,
            _ if status.is_success() => return Ok(None),
            _ if status.is_redirection() => return Ok(Some("Probe terminated redirects".to_owned())),
            _ => return Err(format!("HTTP probe failed with statuscode: {}", status.as_u16())),
        }
    }
    Err(format!("Get \"{}\": stopped after {PROBE_REDIRECTS_MAX} redirects", target.url()))
}

/// Sends the request of a lifecycle hook, for which any response is a success. A hook with HTTPS whose server speaks HTTP
/// is sent again.
pub(crate) async fn call_hook(action: &HTTPGetAction, pod_ip: &str, container: &Container) -> Result<(), String> {
    let target = Target::of(action, pod_ip, container)?;
    match get(action, &target, "lifecycle").await {
        Err(_) if target.is_https => {
            let plain = Target { is_https: false, ..target };
            get(action, &plain, "lifecycle").await.map(drop)
        }
        result => result.map(drop),
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct Target {
    is_https: bool,
    host: String,
    port: u16,
    /// With the query.
    path: String,
}

impl Target {
    fn of(action: &HTTPGetAction, pod_ip: &str, container: &Container) -> Result<Self, String> {
        let is_https = action.scheme.as_deref().is_some_and(|scheme| scheme.eq_ignore_ascii_case("https"));
        let host = action.host.as_deref().filter(|host| !host.is_empty()).unwrap_or(pod_ip).to_owned();
        let path = action.path.as_deref().unwrap_or_default();
        let path = if path.starts_with('/') { path.to_owned() } else { format!("/{path}") };
        Ok(Self { is_https, host, port: port(&action.port, container)?, path })
    }

    /// The target of a redirect. `None` if it is malformed.
    fn join(&self, location: &str) -> Option<Self> {
        let uri: Uri = location.parse().ok()?;
        let path = uri.path_and_query().map_or("/", |path| path.as_str()).to_owned();
        let Some(host) = uri.host() else { return Some(Self { path, ..self.clone() }) };
        let is_https = uri.scheme_str() == Some("https");
        let port = uri.port_u16().unwrap_or(if is_https { 443 } else { 80 });
        Some(Self { is_https, host: host.trim_matches(['[', ']']).to_owned(), port, path })
    }

    /// `host:port`, with an IPv6 address in brackets.
    fn authority(&self) -> String {
        authority(&self.host, self.port)
    }

    fn url(&self) -> String {
        format!("{}://{}{}", if self.is_https { "https" } else { "http" }, self.authority(), self.path)
    }
}

pub(crate) fn authority(host: &str, port: u16) -> String {
    if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
}

async fn get(action: &HTTPGetAction, target: &Target, purpose: &str) -> Result<Response<Incoming>, String> {
    let failed = |error: &dyn std::fmt::Display| format!("Get \"{}\": {error}", target.url());
    let mut request = Request::get(&target.path).body(Empty::<bytes::Bytes>::new()).map_err(|error| failed(&error))?;
    *request.headers_mut() = headers(action, target, purpose).map_err(|error| failed(&error))?;
    let stream = TcpStream::connect((target.host.as_str(), target.port)).await;
    let stream = stream.map_err(|error| failed(&dial_error(&target.authority(), &error)))?;
    if target.is_https {
        // Pods use self-signed certificates, and the answer is not trusted anyway.
        let name = ServerName::try_from(target.host.clone()).map_err(|error| failed(&error))?;
        let stream = unverified_tls::connect(stream, name).await.map_err(|error| failed(&error))?;
        return exchange(stream, request).await.map_err(|error| failed(&error));
    }
    exchange(stream, request).await.map_err(|error| failed(&error))
}

/// The pod's headers replace the defaults. An empty `Accept` removes it.
fn headers(action: &HTTPGetAction, target: &Target, purpose: &str) -> Result<HeaderMap, http::Error> {
    let mut headers = HeaderMap::new();
    for header in action.http_headers.iter().flatten() {
        headers.append(HeaderName::from_bytes(header.name.as_bytes())?, HeaderValue::from_str(&header.value)?);
    }
    let defaults = [("host", target.authority()), ("accept", "*/*".to_owned()), ("user-agent", user_agent(purpose))];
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

async fn exchange(
    stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
    request: Request<Empty<bytes::Bytes>>,
) -> Result<Response<Incoming>, String> {
    let (mut sender, connection) =
        hyper::client::conn::http1::handshake(TokioIo::new(stream)).await.map_err(|error| error.to_string())?;
    let response = sender.send_request(request);
    tokio::pin!(response);
    let response = tokio::select! {
        response = &mut response => response,
        // The server may close the connection right after its response.
        _ = connection => response.await,
    };
    response.map_err(|error| error.to_string())
}

pub(crate) async fn connect(action: &TCPSocketAction, pod_ip: &str, container: &Container) -> Result<(), String> {
    let host = action.host.as_deref().filter(|host| !host.is_empty()).unwrap_or(pod_ip);
    let port = port(&action.port, container)?;
    TcpStream::connect((host, port)).await.map(drop).map_err(|error| dial_error(&authority(host, port), &error))
}

/// Words a failed connection as Go does.
pub(crate) fn dial_error(authority: &str, error: &std::io::Error) -> String {
    format!("dial tcp {authority}: connect: {}", crate::runtime::errno_text(error))
}

/// Resolves a port number or the name of one of the container's ports.
fn port(port: &IntOrString, container: &Container) -> Result<u16, String> {
    let number = match port {
        IntOrString::Int(number) => Some(*number),
        IntOrString::String(name) => {
            let named = container.ports.iter().flatten().find(|port| port.name.as_deref() == Some(name));
            named.map(|port| port.container_port).or_else(|| name.parse().ok())
        }
    };
    let number = number.and_then(|number| u16::try_from(number).ok()).filter(|number| *number > 0);
    number.ok_or_else(|| format!("invalid port: {port:?}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    /// Answers one request per response. Returns the result and the last request.
    async fn check(mut action: HTTPGetAction, responses: &[&str]) -> (Result<Option<String>, String>, String) {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        action.port = IntOrString::Int(listener.local_addr().unwrap().port().into());
        let serve = async {
            let mut last = String::new();
            for response in responses {
                let (mut socket, _) = listener.accept().await.unwrap();
                let mut head = [0; 1024];
                let length = socket.read(&mut head).await.unwrap();
                last = String::from_utf8_lossy(&head[..length]).into_owned();
                socket.write_all(format!("HTTP/1.1 {response}\r\ncontent-length: 0\r\n\r\n").as_bytes()).await.unwrap();
            }
            last
        };
        let container = Container::default();
        tokio::join!(probe(&action, "127.0.0.1", &container), serve)
    }

    #[tokio::test]
    async fn status_codes_decide_and_local_redirects_are_followed() {
        // `true` is a success with a warning.
        let rows: [(&[&str], Result<bool, &str>); 5] = [
            (&["200 OK"], Ok(false)),
            (&["302 Found"], Ok(true)),
            (&["302 Found\r\nlocation: http://elsewhere.example/"], Ok(true)),
            (&["302 Found\r\nlocation: /other", "500 Oh"], Err("HTTP probe failed with statuscode: 500")),
            (&["404 Not Found"], Err("HTTP probe failed with statuscode: 404")),
        ];
        for (responses, expected) in rows {
            let (result, _) = check(HTTPGetAction::default(), responses).await;
            assert_eq!(result.map(|warning| warning.is_some()), expected.map_err(str::to_owned), "{responses:?}");
        }
    }

    #[tokio::test]
    async fn headers_of_the_pod_replace_the_defaults() {
        let header = |name: &str, value: &str| k8s_openapi::api::core::v1::HTTPHeader {
            name: name.to_owned(),
            value: value.to_owned(),
        };
        let action = HTTPGetAction {
            path: Some("ready?full=1".to_owned()),
            http_headers: Some(vec![header("Host", "app.example"), header("Accept", ""), header("X-A", "b")]),
            ..HTTPGetAction::default()
        };
        let (result, request) = check(action, &["200 OK"]).await;
        let mut lines: Vec<&str> = request.trim().lines().collect();
        lines.sort_unstable();
        let expected = ["GET /ready?full=1 HTTP/1.1", "host: app.example", "user-agent: kube-probe/kontiki", "x-a: b"];
        assert_eq!((result, lines.as_slice()), (Ok(None), expected.as_slice()));
    }

    #[test]
    fn redirects_are_resolved() {
        let from = Target { is_https: false, host: "10.0.0.1".to_owned(), port: 8080, path: "/a/b?c".to_owned() };
        let rows = [
            ("/x?y", "http://10.0.0.1:8080/x?y"),
            ("https://10.0.0.1/x", "https://10.0.0.1:443/x"),
            ("http://[::1]:9/", "http://[::1]:9/"),
        ];
        for (location, expected) in rows {
            assert_eq!(from.join(location).unwrap().url(), expected, "{location}");
        }
    }
}
