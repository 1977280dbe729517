//! Polls an application over HTTP, on a new connection each time, so that a Service chooses a pod
//! for each request.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use bytes::Bytes;
use http::header::HOST;
use http::{Request, StatusCode, Uri};
use http_body_util::Empty;
use hyper_util::rt::TokioIo;
use kontiki_tls::unverified;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

/// Longer than an Ingress takes to try another pod.
const TIMEOUT: Duration = Duration::from_secs(3);

pub(super) fn url(text: &str) -> Result<Uri, &'static str> {
    let is_http =
        |url: &Uri| matches!(url.scheme_str(), Some("http" | "https")) && url.host().is_some();
    text.parse()
        .ok()
        .filter(is_http)
        .ok_or("not a URL with http:// or https://")
}

/// The certificate is not checked: nothing is sent or read that needs protection.
pub(super) async fn poll(url: &Uri) -> Result<()> {
    let status = tokio::time::timeout(TIMEOUT, get(url))
        .await
        .context("no answer in time")??;
    ensure!(
        !status.is_client_error() && !status.is_server_error(),
        "status {status}"
    );
    Ok(())
}

async fn get(url: &Uri) -> Result<StatusCode> {
    let host = url.host().unwrap_or_default().trim_matches(['[', ']']);
    let is_secure = url.scheme_str() == Some("https");
    let stream = TcpStream::connect((
        host,
        url.port_u16().unwrap_or(if is_secure { 443 } else { 80 }),
    ))
    .await?;
    if !is_secure {
        return exchange(stream, url).await;
    }

    let connector = TlsConnector::from(Arc::new(unverified::config()?));
    exchange(
        connector
            .connect(host.to_owned().try_into()?, stream)
            .await?,
        url,
    )
    .await
}

async fn exchange(stream: impl AsyncRead + AsyncWrite + Unpin, url: &Uri) -> Result<StatusCode> {
    let (mut sender, connection) =
        hyper::client::conn::http1::handshake(TokioIo::new(stream)).await?;
    let request = Request::get(url.path_and_query().map_or("/", |path| path.as_str()));
    let request = request.header(
        HOST,
        url.authority().map_or("", |authority| authority.as_str()),
    );
    let mut response = std::pin::pin!(sender.send_request(request.body(Empty::<Bytes>::new())?));

    let response = tokio::select! {
        response = &mut response => response,
        // A server that closes the connection has often answered first.
        _ = connection => response.await,
    };
    Ok(response?.status())
}
