//! Polls an application over HTTP, on a new connection each time, so that a Service chooses a pod
//! for each request.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use futures::future::BoxFuture;
use http::{Request, Uri};
use kontiki_http_client::url::Endpoint;
use kontiki_http_client::{BoxError, Client, Connector, Dial, Io, Pooling, dial_error};
use kontiki_tls::unverified;
use tokio::net::{TcpStream, lookup_host};
use tokio::time::timeout;

/// Longer than an Ingress takes to try another pod.
const TIMEOUT: Duration = Duration::from_secs(3);
/// Gaps of a fast application are accurate to this.
pub(super) const INTERVAL_MIN: Duration = Duration::from_millis(50);
/// Polls that measure the application before the run; fewer if they take [`TIMEOUT`] together.
const TRIAL_POLLS: u32 = 10;
/// An application that serves one request at a time stays idle for half of the time.
const HEADROOM: u32 = 2;

/// Spaces the polls so that they do not cause the outage that they look for.
#[derive(Debug)]
pub(super) struct Pace {
    /// What the application has kept up with before the run.
    interval: Duration,
    newest: Option<AnsweredPoll>,
}

/// Polls are ordered by the time at which they were sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct AnsweredPoll {
    sent: Duration,
    latency: Duration,
}

impl Pace {
    /// Polls one request at a time.
    pub(super) async fn measure(url: &Uri) -> Result<Self> {
        look_up(url).await?;

        let start = Instant::now();
        let mut polls = 0;
        while polls < TRIAL_POLLS && start.elapsed() < TIMEOUT {
            poll(url).await?;
            polls += 1;
        }
        Ok(Self::for_latency(start.elapsed() / polls))
    }

    fn for_latency(latency: Duration) -> Self {
        Self {
            interval: (HEADROOM * latency).max(INTERVAL_MIN),
            newest: None,
        }
    }

    /// An application that slows down gets fewer polls. One that fails gets no more.
    pub(super) fn interval(&self) -> Duration {
        let latency = self.newest.map(|poll| poll.latency);
        self.interval.max(latency.unwrap_or_default())
    }

    pub(super) fn note_answer(&mut self, sent: Duration, latency: Duration) {
        self.newest = self.newest.max(Some(AnsweredPoll { sent, latency }));
    }
}

pub(super) fn url(text: &str) -> Result<Uri, &'static str> {
    let url = text.parse().ok().filter(|url| Endpoint::of(url).is_some());
    url.ok_or("not a URL with http:// or https://")
}

/// The certificate is not checked: nothing is sent or read that needs protection.
pub(super) async fn poll(url: &Uri) -> Result<()> {
    let client = Client::new(connector(url), Pooling::NONE);
    let sent = client.send(Request::get(url).body(String::new())?);
    let response = timeout(TIMEOUT, sent).await;

    let status = response.context("no answer in time")??.status();
    ensure!(
        !status.is_client_error() && !status.is_server_error(),
        "status {status}"
    );
    Ok(())
}

/// Without this step, a silent resolver would look like a silent application.
async fn look_up(url: &Uri) -> Result<()> {
    let Some(server) = Endpoint::of(url).filter(|server| !is_below_localhost(server)) else {
        return Ok(());
    };

    let failed = || format!("cannot look up {}", server.host);
    let found = timeout(TIMEOUT, lookup_host(server.authority())).await;
    let found = found.ok().context("the resolver does not answer");
    found.with_context(failed)?.with_context(failed).map(drop)
}

fn connector(url: &Uri) -> Connector {
    match Endpoint::of(url).filter(is_below_localhost) {
        Some(server) => {
            let tls = unverified::client_config().into();
            Connector::dialing(Arc::new(Loopback(server)), tls)
        }
        None => Connector::unverified(),
    }
}

/// Such names are the loopback address (RFC 6761). curl and browsers know that, and glibc does not.
fn is_below_localhost(server: &Endpoint) -> bool {
    server.host.trim_end_matches('.').ends_with(".localhost")
}

/// Reaches a server's port on this machine, whatever its name is.
#[derive(Debug)]
struct Loopback(Endpoint);

impl Dial for Loopback {
    fn dial(&self) -> BoxFuture<'_, Result<Box<dyn Io>, BoxError>> {
        let connect = |address: IpAddr| TcpStream::connect(SocketAddr::new(address, self.0.port));
        Box::pin(async move {
            let stream = match connect(Ipv4Addr::LOCALHOST.into()).await {
                Ok(stream) => stream,
                Err(error) => connect(Ipv6Addr::LOCALHOST.into())
                    .await
                    .map_err(|_| dial_error(&self.0.authority(), &error))?,
            };
            Ok(Box::new(stream) as Box<dyn Io>)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    #[test]
    fn an_application_gets_no_more_polls_than_it_answers() {
        assert_eq!(Pace::for_latency(MS).interval(), INTERVAL_MIN);

        let mut pace = Pace::for_latency(200 * MS);
        assert_eq!(pace.interval(), 400 * MS);
        pace.note_answer(1000 * MS, 900 * MS);
        assert_eq!(pace.interval(), 900 * MS);
        pace.note_answer(2000 * MS, MS);
        assert_eq!(pace.interval(), 400 * MS);
    }

    #[test]
    fn a_late_answer_to_an_old_poll_slows_nothing() {
        let mut pace = Pace::for_latency(MS);
        pace.note_answer(3000 * MS, MS);
        pace.note_answer(100 * MS, 2900 * MS);

        assert_eq!(pace.interval(), INTERVAL_MIN);
    }
}
