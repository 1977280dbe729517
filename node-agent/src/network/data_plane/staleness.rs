//! Decides whether a data plane without a word from its agent still serves outside clients.
//!
//! Once the node's Lease has expired, the cluster replaces its pods, and the last routes lead to
//! pods that are gone or shut out. A refusal is better than an error only if the client has another
//! node to turn to. Without a ready server nothing changes, so the routes stay right.

#![allow(clippy::disallowed_methods, reason = "reads the clock")]

use std::convert::Infallible;
use std::io::ErrorKind;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use http::StatusCode;
use http_body_util::Empty;
use kontiki_http_client::{Client, Connector, Pooling};
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep, timeout};

use super::jobs::Jobs;
use crate::limits::{
    DATA_PLANE_CHECK_INTERVAL, DATA_PLANE_CLOSE_DELAY, DATA_PLANE_PROBE_TIMEOUT,
    DATA_PLANE_REOPEN_DELAY,
};
use crate::network::services::machines;
use crate::runtime::lease;

/// The probes begin this long before the Lease ends, so that the ports can close on time.
const HEAD_START: Duration = DATA_PLANE_CLOSE_DELAY.saturating_mul(2);

/// What the data plane does with outside clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stance {
    Serve,
    Refuse,
}

pub(super) struct Staleness {
    lease_file: PathBuf,
    stance: Stance,
    /// Since when all probes have spoken for the other stance.
    doubted_since: Option<Instant>,
}

impl Staleness {
    pub(super) fn new(run_dir: &Path) -> Self {
        Self {
            lease_file: lease::path(run_dir),
            stance: Stance::Serve,
            doubted_since: None,
        }
    }

    /// Closes and reopens the outside ports. The caller drops this when it hears from an agent.
    pub(super) async fn watch(&mut self, jobs: &mut Jobs) -> Infallible {
        loop {
            let is_replaceable = self.lease_left() < HEAD_START && can_others_serve(jobs).await;

            let left = self.lease_left();
            self.observe(left.is_zero(), is_replaceable, Instant::now());
            match self.stance {
                Stance::Serve => jobs.reopen().await,
                Stance::Refuse => jobs.refuse_outside_clients(),
            }

            let until_expiry = Some(left).filter(|left| !left.is_zero());
            sleep(DATA_PLANE_CHECK_INTERVAL.min(until_expiry.unwrap_or(Duration::MAX))).await;
        }
    }

    /// Reopens the ports, because an agent is at work.
    pub(super) async fn reset(&mut self, jobs: &mut Jobs) {
        self.stance = Stance::Serve;
        self.doubted_since = None;
        jobs.reopen().await;
    }

    fn lease_left(&self) -> Duration {
        lease::read(&self.lease_file)
            .until
            .saturating_sub(lease::now())
    }

    /// The delays keep an election, or an agent that is about to follow its server, from moving the
    /// ports.
    fn observe(&mut self, has_lease_expired: bool, is_replaceable: bool, now: Instant) {
        let (other, is_doubted, delay) = match self.stance {
            Stance::Serve => (Stance::Refuse, is_replaceable, DATA_PLANE_CLOSE_DELAY),
            Stance::Refuse => (Stance::Serve, !is_replaceable, DATA_PLANE_REOPEN_DELAY),
        };
        self.doubted_since = is_doubted.then(|| self.doubted_since.unwrap_or(now));

        let is_due = self.doubted_since.is_some_and(|since| now - since >= delay);
        let wanted = match self.stance {
            _ if !has_lease_expired => Stance::Serve,
            _ if is_due => other,
            stance => stance,
        };
        if wanted != self.stance {
            self.stance = wanted;
            self.doubted_since = None;
        }
    }
}

/// Whether the cluster goes on without this node, and has another one for its clients.
async fn can_others_serve(jobs: &Jobs) -> bool {
    let peers = jobs.mirror.peers.iter().copied();
    let servers = jobs.mirror.services.read(machines::servers);

    any(peers.map(may_have_agent)).await && any(servers.into_iter().map(is_ready)).await
}

async fn any(probes: impl Iterator<Item = impl Future<Output = bool>>) -> bool {
    let probes: FuturesUnordered<_> = probes.collect();
    probes.any(std::future::ready).await
}

/// Only a refusal counts against a node, because firewalls need not let nodes reach this port. It
/// keeps all nodes serving when all agents have ended.
async fn may_have_agent(agent: SocketAddr) -> bool {
    let connected = timeout(DATA_PLANE_PROBE_TIMEOUT, TcpStream::connect(agent)).await;
    !matches!(connected, Ok(Err(error)) if error.kind() == ErrorKind::ConnectionRefused)
}

/// The data plane has no certificates, and its request reveals nothing.
async fn is_ready(server: SocketAddr) -> bool {
    let client = Client::new(Connector::unverified(), Pooling::NONE);
    let request = http::Request::get(format!("https://{server}/readyz"));
    let request = request.body(Empty::<Bytes>::new());
    let response = client.send(request.expect("invariant: a socket address makes a valid URL"));

    // A server without anonymous access shows only that it runs.
    let signs = [
        StatusCode::OK,
        StatusCode::UNAUTHORIZED,
        StatusCode::FORBIDDEN,
    ];
    let response = timeout(DATA_PLANE_PROBE_TIMEOUT, response).await;
    matches!(response, Ok(Ok(response)) if signs.contains(&response.status()))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each character is a second. In `lease`, `x` means expired. In `others`, `y` means that they
    /// can serve. The result has `#` while clients are refused.
    fn stances(lease: &str, others: &str) -> String {
        let mut staleness = Staleness::new(Path::new(""));
        let start = Instant::now();

        let seconds = (0..).zip(lease.chars().zip(others.chars()));
        let observe = |(second, (lease, others))| {
            let now = start + Duration::from_secs(second);
            staleness.observe(lease == 'x', others == 'y', now);
            match staleness.stance {
                Stance::Serve => '.',
                Stance::Refuse => '#',
            }
        };
        seconds.map(observe).collect()
    }

    #[test]
    fn clients_are_refused_from_the_end_of_the_lease_until_its_renewal() {
        assert_eq!(stances("...xxx..", "yyyyyyyy"), "...###..");
    }

    #[test]
    fn a_node_that_nobody_can_replace_goes_on_serving() {
        assert_eq!(stances("xxxxxx", "......"), "......");
    }

    #[test]
    fn a_server_that_returns_just_before_its_agent_closes_nothing() {
        assert_eq!(stances("xxxx..", "...y.."), "......");
    }

    #[test]
    fn the_ports_reopen_when_the_others_are_lost_but_not_for_an_election() {
        assert_eq!(
            stances("xxxxxxxxxxxxxxxxx", "yy..y............"),
            ".##############.."
        );
    }
}
