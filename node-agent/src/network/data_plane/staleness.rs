//! Decides whether a data plane without a word from its agent still serves outside clients.
//!
//! Once the node's Lease has expired, the cluster replaces its pods, and the last routes lead to
//! pods that are gone or shut out. A refusal is better than an error only if the client has another
//! node to turn to. Without a ready server nothing changes, so the routes stay right.
//!
//! An agent that renews the Lease, but cannot start a data plane of its own, can [`declare`] the
//! routes stale.

#![allow(clippy::disallowed_methods)]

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
use kontiki_rules::heartbeat::Pace;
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

/// This file is in the run directory while an agent declares the routes stale.
const DECLARATION: &str = "data-plane.stale";

/// What the data plane does with outside clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stance {
    Serve,
    Refuse,
}

pub(super) struct Staleness {
    run_dir: PathBuf,
    /// When the agent has last sent an order.
    heard_at: Instant,
    stance: Stance,
    /// Since when all probes have spoken for the other stance.
    doubted_since: Option<Instant>,
}

/// Tells the data plane in charge, which may be of another release, whether it is out of date.
pub(super) fn declare(run_dir: &Path, is_stale: bool) {
    let file = run_dir.join(DECLARATION);
    // After a failure the data plane goes on serving, or there was no declaration to withdraw.
    let _ = if is_stale {
        std::fs::write(file, "")
    } else {
        std::fs::remove_file(file)
    };
}

impl Staleness {
    pub(super) fn new(run_dir: &Path) -> Self {
        Self {
            run_dir: run_dir.to_owned(),
            heard_at: Instant::now(),
            stance: Stance::Serve,
            doubted_since: None,
        }
    }

    /// Closes and reopens the outside ports. The caller drops this when it hears from an agent.
    pub(super) async fn watch(&mut self, jobs: &mut Jobs) -> Infallible {
        if self.stance == Stance::Refuse {
            jobs.refuse_outside_clients();
        }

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
        self.heard_at = Instant::now();
        self.stance = Stance::Serve;
        self.doubted_since = None;
        jobs.reopen().await;
    }

    /// A declaration counts as the end of the Lease.
    fn lease_left(&self) -> Duration {
        if self.run_dir.join(DECLARATION).exists() {
            return Duration::ZERO;
        }
        let lease = lease::read(&lease::path(&self.run_dir));
        let left = lease.until.saturating_sub(lease::now());

        // A restart must close nothing, even if the agent could not announce it in its Lease.
        let restart = Pace::RESTARTING.duration();
        left.max(restart.saturating_sub(self.heard_at.elapsed()))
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

/// Keeps all nodes serving when all agents have ended or hang. A port that cannot be reached proves
/// nothing, because firewalls need not let nodes reach it.
async fn may_have_agent(agent: SocketAddr) -> bool {
    match timeout(DATA_PLANE_PROBE_TIMEOUT, TcpStream::connect(agent)).await {
        // The kernel also accepts for an agent that hangs. Any response will do, such as 401.
        Ok(Ok(_)) => status_of(agent, "/healthz").await.is_some(),
        Ok(Err(error)) => error.kind() != ErrorKind::ConnectionRefused,
        Err(_) => true,
    }
}

async fn is_ready(server: SocketAddr) -> bool {
    // A server without anonymous access shows only that it runs.
    let signs = [
        StatusCode::OK,
        StatusCode::UNAUTHORIZED,
        StatusCode::FORBIDDEN,
    ];
    let status = status_of(server, "/readyz").await;
    status.is_some_and(|status| signs.contains(&status))
}

/// The data plane has no certificates, and its request reveals nothing.
async fn status_of(address: SocketAddr, path: &str) -> Option<StatusCode> {
    let client = Client::new(Connector::unverified(), Pooling::NONE);
    let request = http::Request::get(format!("https://{address}{path}"));
    let response = client.send(request.body(Empty::<Bytes>::new()).ok()?);

    let response = timeout(DATA_PLANE_PROBE_TIMEOUT, response).await;
    Some(response.ok()?.ok()?.status())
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
