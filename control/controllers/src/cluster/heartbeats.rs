//! Tells a silent node from a control plane that is cut off from its nodes.
//!
//! A lost quorum, a hanging disk, a pulled cable and a starved process all look like silent nodes.
//! They have one thing in common: the other nodes go silent too. So the heartbeats of the others
//! are the probe, and while more than half of them are overdue, we assume that we are cut off.
//! Nodes that were found dead earlier have no vote.
//!
//! The short grace period applies to a node that we have heard since our start and since we were
//! last cut off. All others get [`limits::NODE_RETURN_GRACE`], because they may still be looking
//! for a server. Gaps shorter than the grace period do not start that time again, or an overloaded
//! server would never find a node dead.
//!
//! A quick election is no outage. A node whose Lease was renewed since the last one keeps its
//! standing under the new leader, and its silence counts from that leader's start. It stops being
//! ready a little sooner if all others have reported, since it has probably died with the last one.
//!
//! An overloaded control plane hears most nodes just in time, and so is never cut off. But their
//! heartbeats lag. The worse that is, the longer a silent node keeps its pods.
//!
//! A node of a large cluster states a slower [pace](kontiki_rules::heartbeat) in its Lease, and is
//! waited for that long. So is a kubelet, for the duration in its Lease.
//!
//! All times are of our clock, because those of the agents may be wrong.

use std::collections::BTreeMap;
use std::time::Duration;

use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::api::core::v1::Node;
use k8s_openapi::jiff::Timestamp;
use kontiki_informers::object::{Object, node_condition};
use kontiki_rules::annotations::{ENDS_PODS, RENEW_SECONDS};
use kontiki_rules::heartbeat::Pace;
use kontiki_rules::taints::OUT_OF_SERVICE;

use super::lag::Lag;
use super::nodes::{is_failure, is_ready, taints_of};
use crate::limits;

/// The median lag is computed again once this part of the nodes has renewed, so a renewal costs the
/// same at any size.
const LAG_SAMPLE_PART: usize = 16;

#[derive(Clone, Debug)]
pub(crate) struct Heartbeats {
    grace: Duration,
    /// See [`ControllersConfig::steady_revision`].
    ///
    /// [`ControllersConfig::steady_revision`]: crate::ControllersConfig::steady_revision
    steady_revision: Option<u64>,
    nodes: BTreeMap<String, Heartbeat>,
    /// Before the first lists are complete, a heartbeat may be of any age.
    is_listed: bool,
    /// When to check next whether we are cut off.
    check_at: Option<Timestamp>,
    /// While we are cut off: since when.
    cut_off_since: Option<Timestamp>,
    /// The last check that found us cut off.
    cut_off_at: Option<Timestamp>,
    /// When we had last been cut off for longer than the grace period.
    outage_at: Option<Timestamp>,
    /// When we had last not been running for that long.
    stalled_at: Option<Timestamp>,
    /// How many nodes have a vote, and how many are ready.
    voters: usize,
    ready: usize,
    /// When any node was last heard.
    heard_at: Timestamp,
    /// The recent lag of at least half of the nodes, if it is enough to matter; and the renewals
    /// that it lacks.
    lag: Duration,
    renewals_since_lag: usize,
}

/// The last sign of life of a node.
#[derive(Clone, Debug)]
struct Heartbeat {
    /// The time of the Lease, by the agent's clock.
    lease: Option<Timestamp>,
    status: Option<Timestamp>,
    /// When one of them last changed.
    seen_at: Timestamp,
    renewed_at: Timestamp,
    /// The time between the last two renewals.
    interval: Duration,
    lag: Lag,
    standing: Standing,
    /// Only the last leader has heard it.
    is_inherited: bool,
    /// The Node exists, and is not known to have failed.
    is_expected: bool,
    is_ready: bool,
    /// The latest end of a Lease with a slower pace. A later renewal does not take it back: that
    /// one may have been delayed, and the node may be counting on an earlier one.
    excused_until: Timestamp,
    /// Whether the node's Lease is not that of an agent.
    is_kubelet: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Standing {
    /// The node has not been heard since our start or stall.
    Unheard,
    /// Heard, but not since we were cut off.
    Heard,
    Steady,
}

impl Heartbeat {
    /// Whether its silence says something about us. A Node that never had an agent does not.
    fn has_vote(&self) -> bool {
        self.is_expected && (self.lease.is_some() || self.status.is_some())
    }

    /// For how long after its last sign of life it may be silent.
    fn grace(&self, least: Duration) -> Duration {
        if self.excused_until <= self.seen_at {
            return least;
        }
        self.excused_until
            .duration_since(self.seen_at)
            .unsigned_abs()
            .max(least)
    }
}

impl Heartbeats {
    pub(crate) fn new(grace: Duration, steady_revision: Option<u64>) -> Self {
        Self {
            steady_revision,
            grace: grace.clamp(limits::NODE_GRACE_MIN, limits::NODE_GRACE_MAX),
            nodes: BTreeMap::new(),
            is_listed: false,
            check_at: None,
            cut_off_since: None,
            cut_off_at: None,
            outage_at: None,
            stalled_at: None,
            voters: 0,
            ready: 0,
            heard_at: Timestamp::MIN,
            lag: Duration::ZERO,
            renewals_since_lag: 0,
        }
    }

    /// From now on, what is recorded has just happened.
    pub(crate) fn set_listed(&mut self) {
        self.is_listed = true;
    }

    pub(crate) fn record_lease(&mut self, lease: &Lease, now: Timestamp) {
        let renewed = lease
            .spec
            .as_ref()
            .and_then(|spec| spec.renew_time.as_ref())
            .map(|time| time.0);
        let is_inherited = !self.is_listed
            && self
                .steady_revision
                .is_some_and(|steady| lease.resource_version_number() > steady);
        let grace = self.grace;

        let is_new = self.update(lease.name(), now, |heartbeat| {
            // Any change counts, because the agent's clock may be set back.
            let Some(sent) = renewed.filter(|sent| heartbeat.lease != Some(*sent)) else {
                return false;
            };
            heartbeat.interval = now
                .duration_since(heartbeat.renewed_at)
                .try_into()
                .unwrap_or_default();
            heartbeat.lease = renewed;
            heartbeat.renewed_at = now;
            heartbeat.lag.record(sent, now);
            if is_inherited {
                heartbeat.standing = Standing::Steady;
                heartbeat.is_inherited = true;
                // The longest interval, because its agent may have to leave the server that has
                // died.
                heartbeat.interval = grace;
            }

            heartbeat.is_kubelet = [ENDS_PODS, RENEW_SECONDS]
                .iter()
                .all(|name| lease.annotation(name).is_none());
            if heartbeat.is_kubelet {
                heartbeat.excused_until = now + stated_duration(lease).unwrap_or_default();
            } else if let Some(duration) = stretched_duration(lease) {
                heartbeat.excused_until = heartbeat.excused_until.max(now + duration);
            }
            true
        });

        if is_new {
            self.hear(lease.name(), now);
            self.renewals_since_lag += 1;
            if self.renewals_since_lag * LAG_SAMPLE_PART >= self.nodes.len() {
                self.measure_lag(now);
            }
        }
    }

    pub(crate) fn record_node(&mut self, node: &Node, now: Timestamp) {
        let reported = node_condition(node, "Ready")
            .and_then(|ready| Some(ready.last_heartbeat_time.as_ref()?.0));
        let has_failed = taints_of(node)
            .iter()
            .any(|taint| is_failure(taint) || taint.key == OUT_OF_SERVICE);

        let is_new = self.update(node.name(), now, |heartbeat| {
            heartbeat.is_expected = !has_failed;
            heartbeat.is_ready = is_ready(node);
            reported.is_some() && std::mem::replace(&mut heartbeat.status, reported) != reported
        });
        if is_new {
            self.hear(node.name(), now);
        }
    }

    pub(crate) fn forget(&mut self, node: &str) {
        if let Some(heartbeat) = self.nodes.remove(node) {
            self.voters -= usize::from(heartbeat.has_vote());
            self.ready -= usize::from(heartbeat.is_ready);
        }
    }

    /// Changes what is known of a node, and keeps the counts. Returns what `change` does.
    fn update(
        &mut self,
        node: &str,
        now: Timestamp,
        change: impl FnOnce(&mut Heartbeat) -> bool,
    ) -> bool {
        self.check_at.get_or_insert(now + self.grace / 4);
        let heartbeat = self.nodes.entry(node.to_owned()).or_insert(Heartbeat {
            lease: None,
            status: None,
            seen_at: now,
            renewed_at: now,
            interval: Duration::ZERO,
            lag: Lag::default(),
            standing: Standing::Unheard,
            is_inherited: false,
            is_expected: false,
            is_ready: false,
            excused_until: Timestamp::MIN,
            is_kubelet: false,
        });

        let had_vote = heartbeat.has_vote();
        let was_ready = heartbeat.is_ready;
        let is_new = change(heartbeat);
        self.voters = self.voters + usize::from(heartbeat.has_vote()) - usize::from(had_vote);
        self.ready = self.ready + usize::from(heartbeat.is_ready) - usize::from(was_ready);
        is_new
    }

    fn hear(&mut self, node: &str, now: Timestamp) {
        // The first heartbeats after an outage may be retransmissions, whose sender is still stuck
        // in a later attempt.
        let is_steady = self
            .cut_off_at
            .is_none_or(|cut_off_at| now >= cut_off_at + self.grace);
        let Some(heartbeat) = self.nodes.get_mut(node) else {
            return;
        };

        heartbeat.seen_at = now;
        self.heard_at = now;
        if self.is_listed {
            heartbeat.standing = if is_steady {
                Standing::Steady
            } else {
                Standing::Heard
            };
            heartbeat.is_inherited = false;
        }
    }

    /// When to call [`Self::advance`] at the latest.
    pub(crate) fn next_check(&self) -> Option<Timestamp> {
        self.check_at
    }

    /// Checks whether we are cut off. Call it before recording anything that arrived at `now`.
    pub(crate) fn advance(&mut self, now: Timestamp) {
        let Some(due) = self.check_at.filter(|due| *due <= now) else {
            return;
        };

        let period = self.grace / 4;
        // A late check means that this process was not running, and may have missed heartbeats.
        let is_stalled = now > due + period;
        if now >= due + self.grace {
            self.stalled_at = Some(now);
        }
        if is_stalled {
            for heartbeat in self.nodes.values_mut() {
                heartbeat.standing = Standing::Unheard;
            }
        }

        let majority_overdue_at = self.majority_overdue_at();
        if is_stalled || majority_overdue_at.is_some_and(|until| until <= now) {
            self.cut_off_at = Some(now);
            if now >= *self.cut_off_since.get_or_insert(due) + self.grace {
                self.outage_at = Some(now);
            }
            for heartbeat in self.nodes.values_mut() {
                heartbeat.standing = heartbeat.standing.min(Standing::Heard);
            }
        } else {
            self.cut_off_since = None;
        }

        self.measure_lag(now);
        // A check visits every node, so heartbeats that are only just in time must not cause one
        // each.
        let next = majority_overdue_at
            .filter(|until| *until > now)
            .map_or(now + period, |until| until.max(now + period / 10));
        self.check_at = (!self.nodes.is_empty()).then_some(next);
    }

    /// When more than half of the nodes will be overdue, unless we hear them again.
    fn majority_overdue_at(&self) -> Option<Timestamp> {
        // Well before the grace period ends, or the first node of an outage would fail while the
        // others still look fine.
        let time_limit = |heartbeat: &Heartbeat, grace: Duration| {
            (heartbeat.interval * 5 / 4).clamp(grace / 2, grace * 7 / 8)
        };
        let due = |heartbeat: &Heartbeat| {
            let grace = heartbeat.grace(self.grace);
            let due = heartbeat.seen_at + time_limit(heartbeat, grace);
            // Slow nodes would show an outage too late for the fast ones among them. But they are
            // many, so one of them is heard at any time. Kubelets may be few.
            if grace > self.grace && !heartbeat.is_kubelet {
                due.min(self.heard_at + self.grace / 2)
            } else {
                due
            }
        };

        let mut due: Vec<Timestamp> = self
            .nodes
            .values()
            .filter(|heartbeat| heartbeat.has_vote())
            .map(due)
            .collect();
        let middle = due.len() / 2;
        (!due.is_empty()).then(|| *due.select_nth_unstable(middle).1)
    }

    /// When the node's own Lease has expired at the latest, which may be later than the stored one
    /// says.
    pub(crate) fn lease_end(&self, lease: &Lease) -> Option<Timestamp> {
        let heartbeat = self.nodes.get(lease.name())?;
        let mut duration = stated_duration(lease)?;

        // We have not seen what it stated before.
        let is_unheard = heartbeat.standing == Standing::Unheard || heartbeat.is_inherited;
        if is_unheard && lease.annotation(RENEW_SECONDS).is_some() {
            duration = duration.max(Pace::SLOWEST.duration());
        }
        // The node counts from before the renewal that we have seen.
        Some(heartbeat.excused_until.max(heartbeat.seen_at + duration))
    }

    pub(crate) fn is_any_ready(&self) -> bool {
        self.ready > 0
    }

    /// Whether what the node has reported is current.
    pub(crate) fn is_steady(&self, node: &str) -> bool {
        self.nodes
            .get(node)
            .is_some_and(|heartbeat| heartbeat.standing == Standing::Steady)
    }

    /// When the node stops being ready. A time after `now` means: ask again then.
    ///
    /// This is reversible, so it does not wait for the end of an outage. The only node of a cluster
    /// has no others to compare with, and keeps the short grace period.
    pub(crate) fn silent_at(&self, node: &str, now: Timestamp) -> Option<Timestamp> {
        let heartbeat = self.nodes.get(node)?;
        let is_alone = self.voters == usize::from(heartbeat.has_vote());
        let is_prompt = heartbeat.standing == Standing::Steady
            || (heartbeat.standing == Standing::Heard && is_alone);
        let deadline = self.deadline(heartbeat, is_prompt, self.stalled_at, now);

        if !heartbeat.is_inherited || !is_prompt || is_alone {
            return Some(deadline);
        }

        let early = self.inherited_deadline(heartbeat, now);
        if early > now || self.has_heard_all_but(node) {
            return Some(deadline.min(early));
        }
        Some(deadline)
    }

    /// It has been silent during the election too, and Services still route to its pods.
    fn inherited_deadline(&self, heartbeat: &Heartbeat, now: Timestamp) -> Timestamp {
        let deadline = (heartbeat.seen_at + self.grace * 3 / 4).max(heartbeat.excused_until);
        if self.is_behind(now) {
            return deadline.max(now + limits::RETRY_STALE_FIRST);
        }
        deadline
    }

    /// Whether all other nodes have found their way to this leader.
    fn has_heard_all_but(&self, node: &str) -> bool {
        self.nodes
            .iter()
            .filter(|(name, heartbeat)| *name != node && heartbeat.has_vote())
            .all(|(_, heartbeat)| heartbeat.standing == Standing::Steady && !heartbeat.is_inherited)
    }

    /// Like [`Self::silent_at`], for a node that has been found silent already. An outage since
    /// then does not excuse it.
    pub(crate) fn still_silent_at(&self, node: &str, now: Timestamp) -> Option<Timestamp> {
        let heartbeat = self.nodes.get(node)?;
        if heartbeat.is_inherited {
            return Some(self.inherited_deadline(heartbeat, now));
        }
        Some(self.deadline(heartbeat, true, None, now))
    }

    /// When the node's silence starts evictions. A time after `now` means: ask again then.
    pub(crate) fn lost_at(&self, node: &str, now: Timestamp) -> Option<Timestamp> {
        let heartbeat = self.nodes.get(node)?;
        let deadline = self.deadline(
            heartbeat,
            heartbeat.standing == Standing::Steady,
            self.outage_at,
            now,
        );
        let deadline = self
            .cut_off_at
            .map_or(deadline, |cut_off_at| deadline.max(cut_off_at + self.grace));
        if deadline > now {
            return Some(deadline);
        }

        // A majority of kubelets shows an outage only after an agent's deadline. So one of them has
        // to be heard first.
        let is_witnessed = self.heard_at >= heartbeat.seen_at + self.grace / 2;
        if !is_witnessed && now < heartbeat.seen_at + limits::NODE_RETURN_GRACE {
            return Some(now + self.grace / 4);
        }

        let time_limit =
            (self.grace + self.lag * limits::HEARTBEAT_LAG_FACTOR).min(limits::NODE_RETURN_GRACE);
        Some(
            deadline
                .max(heartbeat.seen_at + time_limit)
                .min(now + self.grace),
        )
    }

    /// Whether the caller has been busy, so that heartbeats may be waiting for it.
    fn is_behind(&self, now: Timestamp) -> bool {
        self.check_at.is_some_and(|due| due < now)
    }

    fn measure_lag(&mut self, now: Timestamp) {
        let voters = self.nodes.values().filter(|heartbeat| heartbeat.has_vote());
        let mut lags: Vec<Duration> = voters.map(|heartbeat| heartbeat.lag.peak(now)).collect();
        let middle = lags.len() / 2;
        let median = (!lags.is_empty()).then(|| *lags.select_nth_unstable(middle).1);
        self.lag = median
            .filter(|lag| *lag >= self.grace / 8)
            .unwrap_or_default();
        self.renewals_since_lag = 0;
    }

    fn deadline(
        &self,
        heartbeat: &Heartbeat,
        is_prompt: bool,
        outage: Option<Timestamp>,
        now: Timestamp,
    ) -> Timestamp {
        if heartbeat.excused_until > now {
            return heartbeat.excused_until;
        }

        let deadline = if is_prompt {
            heartbeat.seen_at + self.grace
        } else {
            heartbeat.seen_at.max(outage.unwrap_or(Timestamp::MIN))
                + self.grace.max(limits::NODE_RETURN_GRACE)
        };

        if self.is_behind(now) {
            return deadline.clamp(now + limits::RETRY_STALE_FIRST, now + self.grace);
        }
        // The node may become steady and fail before a later deadline.
        deadline.min(now + self.grace)
    }
}

/// For how long a renewal excuses its node, if it states a slower pace. An older agent leaves the
/// annotation of a newer one in place, but states its own duration.
fn stretched_duration(lease: &Lease) -> Option<Duration> {
    let pace =
        Pace::parse(lease.annotation(RENEW_SECONDS)?).filter(|pace| *pace != Pace::FASTEST)?;
    (stated_duration(lease)? >= pace.duration()).then(|| pace.duration())
}

fn stated_duration(lease: &Lease) -> Option<Duration> {
    Some(Duration::from_secs(
        lease
            .spec
            .as_ref()?
            .lease_duration_seconds?
            .try_into()
            .ok()?,
    ))
}
