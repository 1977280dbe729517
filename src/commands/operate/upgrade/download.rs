//! Downloads a file as `curl --location --retry 2` does in `install.sh`.

use std::fs::File;
use std::io::Write as _;

use anyhow::{Context, Result, anyhow};
use bytes::Bytes;
use http::header::{AUTHORIZATION, LOCATION};
use http::{StatusCode, Uri};
use http_body_util::{BodyExt, Empty};
use kontiki_http_client::url::{self, Endpoint};
use kontiki_http_client::{Client, Connector, Pooling, Proxies, basic};
use percent_encoding::percent_decode_str;
use tokio::time::{sleep, timeout};

use crate::upgrade::limits::{
    DOWNLOAD_REDIRECTS_MAX, DOWNLOAD_RETRY_PAUSES, DOWNLOAD_SILENCE_MAX, PACKAGE_BYTES_MAX,
};

/// Whether somebody on the network's path may change the download.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Transport {
    /// The file is verified afterwards.
    Any,
    /// Each step has to be HTTPS, or stay on this machine.
    Authentic,
}

#[derive(Debug, thiserror::Error)]
pub enum Failure {
    #[error("the server answers {0}")]
    Status(StatusCode),
    #[error("{0:#}")]
    Network(anyhow::Error),
    #[error("{0:#}")]
    Other(#[from] anyhow::Error),
}

impl Failure {
    /// S3 answers 403 for a file that does not exist.
    pub fn is_missing(&self) -> bool {
        let missing = [
            StatusCode::FORBIDDEN,
            StatusCode::NOT_FOUND,
            StatusCode::GONE,
        ];
        matches!(self, Self::Status(status) if missing.contains(status))
    }

    fn may_pass(&self) -> bool {
        let busy = [StatusCode::REQUEST_TIMEOUT, StatusCode::TOO_MANY_REQUESTS];
        match self {
            Self::Status(status) => status.is_server_error() || busy.contains(status),
            Self::Network(_) => true,
            Self::Other(_) => false,
        }
    }
}

/// Returns a file without a name, of which nothing stays if the command is killed.
pub async fn download(url: &Uri, transport: Transport) -> Result<File, Failure> {
    for pause in DOWNLOAD_RETRY_PAUSES {
        match attempt(url, transport).await {
            Err(failure) if failure.may_pass() => sleep(pause).await,
            outcome => return outcome,
        }
    }
    attempt(url, transport).await
}

async fn attempt(first: &Uri, transport: Transport) -> Result<File, Failure> {
    let connector = Connector::trusting_the_system(Proxies::from_environment());
    let client = Client::new(connector, Pooling::NONE);
    let (mut url, login) = split_login(first)?;

    for _ in 0..=DOWNLOAD_REDIRECTS_MAX {
        let is_authentic =
            url.scheme_str() == Some("https") || url.host().is_some_and(url::is_loopback);
        if transport == Transport::Authentic && !is_authentic {
            return Err(anyhow!("{} is not HTTPS", url::redacted(&url)).into());
        }

        // A redirect to another server, such as a release page's storage, gets no password.
        let mut request = http::Request::get(&url);
        if let Some(login) = login
            .as_ref()
            .filter(|_| Endpoint::of(&url) == Endpoint::of(first))
        {
            request = request.header(AUTHORIZATION, login);
        }
        let request = request.body(Empty::<Bytes>::new()).context("invalid URL")?;
        let response = timeout(DOWNLOAD_SILENCE_MAX, client.send(request)).await;
        let response = response.context("the server does not answer");
        let response = response.and_then(|it| Ok(it?)).map_err(Failure::Network)?;

        let status = response.status();
        if status.is_success() {
            return save(response.into_body()).await;
        }
        if !status.is_redirection() {
            return Err(Failure::Status(status));
        }
        let location = response.headers().get(LOCATION);
        let next = location.and_then(|it| url::join(&url, it.to_str().ok()?));
        url = next.context("a redirect leads nowhere")?;
    }
    Err(anyhow!("it has more than {DOWNLOAD_REDIRECTS_MAX} redirects").into())
}

async fn save<B>(mut body: B) -> Result<File, Failure>
where
    B: BodyExt<Data = Bytes, Error: Into<anyhow::Error>> + Unpin,
{
    let mut file = tempfile::tempfile().context("cannot create a temporary file")?;
    let mut total_bytes = 0;
    loop {
        let frame = timeout(DOWNLOAD_SILENCE_MAX, body.frame()).await;
        let frame = frame.context("it has stalled").map_err(Failure::Network)?;
        let Some(frame) = frame else {
            return Ok(file);
        };

        let frame = frame.map_err(|error| Failure::Network(error.into()))?;
        let data = frame.into_data().unwrap_or_default();
        total_bytes += data.len() as u64;
        if total_bytes > PACKAGE_BYTES_MAX {
            return Err(anyhow!("it is too large").into());
        }
        file.write_all(&data)
            .context("cannot write a temporary file")?;
    }
}

/// Returns the URL without its user and password, and those as the value of `Authorization`.
fn split_login(url: &Uri) -> Result<(Uri, Option<String>)> {
    let authority = url.authority().context("the URL has no host")?;
    let Some((login, host)) = authority.as_str().rsplit_once('@') else {
        return Ok((url.clone(), None));
    };

    let (user, password) = login.split_once(':').unwrap_or((login, ""));
    let decoded = |text| percent_decode_str(text).decode_utf8_lossy();
    let mut parts = url.clone().into_parts();
    parts.authority = Some(host.parse()?);
    Ok((
        Uri::from_parts(parts)?,
        Some(basic(&decoded(user), &decoded(password))),
    ))
}
