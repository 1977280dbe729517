//! Decides what a node still serves when its routes and rules get no changes.
//!
//! Once the node's Lease has expired, the cluster replaces its pods, and the last routes lead to
//! pods that are gone or shut out. A refusal is better than an error only if the client has another
//! node to turn to. Without a ready server nothing changes, so the routes stay right.
//!
//! Later the addresses of those pods go to others. The node is then outdated, also if its agent
//! runs but is cut off from the servers. An outage of the servers does not make it right again.
//!
//! An agent that renews the Lease, but cannot start a data plane of its own, can [`declare`] the
//! routes stale.

#![allow(clippy::disallowed_methods)]

use std::convert::Infallible;
use std::path::{Path, PathBuf};
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use kontiki_rules::heartbeat::Pace;
use tokio::time::{Instant, sleep};

use super::jobs::Jobs;
use super::probes::{can_others_serve, has_another_lease};
use super::quarantine::{Extent, Quarantine, Rules};
use crate::limits::{
    DATA_PLANE_CHECK_INTERVAL, DATA_PLANE_CLOSE_DELAY, DATA_PLANE_OUTDATED_AFTER,
    DATA_PLANE_PING_INTERVAL, DATA_PLANE_REOPEN_DELAY,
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
    absence: Absence,
    quarantine: Quarantine,
    /// The pause before the next probes, or these probes. Orders of the agent must not restart them.
    step: BoxFuture<'static, Option<Evidence>>,
}

/// What the probes have found.
#[derive(Clone, Copy)]
struct Evidence {
    /// Whether the agent is silent, and clients have another node to turn to.
    is_replaceable: bool,
    does_cluster_go_on: bool,
}

/// Counts for how long the cluster has gone on without this node.
struct Absence {
    missed: Duration,
    /// For how long the node has had its Lease again.
    back_for: Duration,
    observed_at: Instant,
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
    pub(super) fn new(run_dir: &Path, bridge: &str) -> Self {
        Self {
            run_dir: run_dir.to_owned(),
            heard_at: Instant::now(),
            stance: Stance::Serve,
            doubted_since: None,
            absence: Absence::new(Instant::now()),
            quarantine: Quarantine::new(bridge),
            step: std::future::ready(None).boxed(),
        }
    }

    /// Closes and reopens what the node serves. It is cancel safe.
    pub(super) async fn watch(&mut self, jobs: &mut Jobs) -> Infallible {
        if self.refuses_clients() {
            jobs.refuse_outside_clients();
        }

        loop {
            let Some(evidence) = (&mut self.step).await else {
                self.step = self.probe(jobs);
                continue;
            };

            let left = self.lease_left();
            let until_expiry = Some(left).filter(|left| !left.is_zero());
            let pause = DATA_PLANE_CHECK_INTERVAL.min(until_expiry.unwrap_or(Duration::MAX));
            self.step = sleep(pause).map(|()| None).boxed();

            let now = Instant::now();
            let has_expired = self.has_lease_expired();
            self.observe(left.is_zero(), evidence.is_replaceable, now);
            self.absence
                .observe(has_expired, evidence.does_cluster_go_on, now);
            self.enforce(has_expired, jobs).await;
        }
    }

    fn probe(&self, jobs: &Jobs) -> BoxFuture<'static, Option<Evidence>> {
        let is_silent =
            self.heard_at.elapsed() > DATA_PLANE_PING_INTERVAL + DATA_PLANE_CHECK_INTERVAL;
        let is_due = is_silent && self.lease_left() < HEAD_START;
        let is_in_doubt = self.has_lease_expired() && !self.absence.is_outdated();
        let peers = jobs.mirror.peers.clone();
        let servers = jobs.mirror.services.read(machines::servers);

        // A ready server says nothing about an agent that runs: all agents may share its trouble.
        let probes = async move {
            let (is_replaceable, has_another_lease) = tokio::join!(
                async { is_due && can_others_serve(&peers.agents, &servers).await },
                async { is_in_doubt && has_another_lease(&peers.agents).await },
            );
            Some(Evidence {
                is_replaceable,
                does_cluster_go_on: is_replaceable || has_another_lease,
            })
        };
        probes.boxed()
    }

    async fn enforce(&mut self, has_lease_expired: bool, jobs: &mut Jobs) {
        let extent = match self.stance {
            _ if self.absence.is_outdated() => Some(Extent::OtherNodes),
            // After a mere declaration, the agent still keeps the kernel's rules.
            Stance::Refuse if has_lease_expired => Some(Extent::OutsideClients),
            Stance::Refuse | Stance::Serve => None,
        };
        let rules = extent.map(|extent| Rules::new(extent, &jobs.mirror));
        if let Err(error) = self.quarantine.keep(rules) {
            tracing::warn!(%error, "cannot change the rules of a stale node, retrying");
        }

        if self.refuses_clients() {
            jobs.refuse_outside_clients();
        } else {
            jobs.reopen().await;
        }
    }

    fn refuses_clients(&self) -> bool {
        self.stance == Stance::Refuse || self.absence.is_outdated()
    }

    /// Reopens the ports because an agent is at work, unless the node is outdated.
    pub(super) async fn note_order(&mut self, jobs: &mut Jobs) {
        self.heard_at = Instant::now();
        self.stance = Stance::Serve;
        self.doubted_since = None;
        if !self.refuses_clients() {
            jobs.reopen().await;
        }
    }

    /// Ends the quarantine for a successor, which may be of a release that knows none.
    pub(super) fn retire(mut self) {
        if let Err(error) = self.quarantine.keep(None) {
            tracing::warn!(%error, "cannot remove the rules of a stale node");
        }
    }

    fn has_lease_expired(&self) -> bool {
        lease::read(&lease::path(&self.run_dir)).until <= lease::now()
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

impl Absence {
    fn new(now: Instant) -> Self {
        Self {
            missed: Duration::ZERO,
            back_for: Duration::ZERO,
            observed_at: now,
        }
    }

    fn is_outdated(&self) -> bool {
        self.missed >= DATA_PLANE_OUTDATED_AFTER
    }

    fn observe(&mut self, has_lease_expired: bool, does_cluster_go_on: bool, now: Instant) {
        let elapsed = now - std::mem::replace(&mut self.observed_at, now);
        if has_lease_expired {
            self.back_for = Duration::ZERO;
            if does_cluster_go_on {
                self.missed += elapsed;
            }
            return;
        }

        // The agent's watches catch up later than its Lease.
        self.back_for += elapsed;
        if !self.is_outdated() || self.back_for >= DATA_PLANE_REOPEN_DELAY {
            self.missed = Duration::ZERO;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each character is a second. In `lease`, `x` means expired. In `others`, `y` means that they
    /// can serve. The result has `#` while clients are refused.
    fn stances(lease: &str, others: &str) -> String {
        let mut staleness = Staleness::new(Path::new(""), "");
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

    /// Like [`stances`], with five seconds for each character, and `#` while the node is outdated.
    fn absences(lease: &str, cluster: &str) -> String {
        let start = Instant::now();
        let mut absence = Absence::new(start);

        let steps = (1_u64..).zip(lease.chars().zip(cluster.chars()));
        let observe = |(step, (lease, cluster))| {
            let now = start + Duration::from_secs(5 * step);
            absence.observe(lease == 'x', cluster == 'y', now);
            if absence.is_outdated() { '#' } else { '.' }
        };
        steps.map(observe).collect()
    }

    #[test]
    fn a_node_is_outdated_until_it_has_had_time_to_catch_up() {
        assert_eq!(absences(".xxxxx...", "yyyyyyyyy"), "....###..");
    }

    #[test]
    fn an_outage_of_the_servers_outdates_no_node() {
        assert_eq!(absences("xxxxxxxx.xx.", "yy.....yyyyy"), "............");
    }

    #[test]
    fn an_outage_of_the_servers_does_not_undo_what_a_node_has_missed() {
        assert_eq!(absences("xxxxxxxxx", "yy.yy...."), "....#####");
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
