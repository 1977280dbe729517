//! Polls an application over HTTP, on a new connection each time, so that a Service chooses a pod
//! for each request.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use http::{Request, Uri};
use kontiki_http_client::url::Endpoint;
use kontiki_http_client::{Client, Connector, Pooling};

/// Longer than an Ingress takes to try another pod.
const TIMEOUT: Duration = Duration::from_secs(3);

pub(super) fn url(text: &str) -> Result<Uri, &'static str> {
    let url = text.parse().ok().filter(|url| Endpoint::of(url).is_some());
    url.ok_or("not a URL with http:// or https://")
}

/// The certificate is not checked: nothing is sent or read that needs protection.
pub(super) async fn poll(url: &Uri) -> Result<()> {
    let client = Client::new(Connector::unverified(), Pooling::NONE);
    let sent = client.send(Request::get(url).body(String::new())?);
    let response = tokio::time::timeout(TIMEOUT, sent).await;

    let status = response.context("no answer in time")??.status();
    ensure!(
        !status.is_client_error() && !status.is_server_error(),
        "status {status}"
    );
    Ok(())
}
