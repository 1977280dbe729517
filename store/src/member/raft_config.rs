//! Reconciles Raft's configuration with the member table while this member leads.
//! `cluster::raft_config` plans the steps.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;

use super::Leadership;
use super::force_new_cluster::remove_other_members;
use super::propose::Proposer;
use super::read_index::Reads;
use super::replica::Replica;
use super::transfer::transfer_leadership;
use crate::cluster::Address;
use crate::cluster::activity::{Activity, Contact};
use crate::cluster::raft_config::{self, Configuration, Replication, Step};
use crate::cluster::recent_commits::RecentCommits;
use crate::cluster::reconfig_check::Health;
use crate::cluster::voters::{Condition, Conditions};
use crate::consensus::raft::RaftError;
use crate::consensus::types::{LogId, Membership, MembershipChange};
use crate::error::StoreError;
use crate::ids::MemberId;
use crate::io::time::{sleep, timeout};
use crate::limits::{
    ACTIVITY_INTERVAL, CAUGHT_UP_LAG, DISMISS_GRACE, MEMBER_SILENT, RECONFIGURE_INTERVAL,
    RECONFIGURE_TIMEOUT,
};

/// Why a step was not taken. It is planned and tried again.
#[derive(Debug, thiserror::Error)]
enum StepError {
    #[error(transparent)]
    Transfer(#[from] StoreError),
    #[error(transparent)]
    Raft(#[from] RaftError),
}

/// The leader's view of the cluster at one moment.
pub(super) struct View {
    me: MemberId,
    now: Duration,
    last_index: u64,
    /// The index up to which a member that has caught up has the log.
    due_index: u64,
    matched: BTreeMap<MemberId, u64>,
    activity: Activity,
    /// This member has not led for long enough to have heard from all that run.
    pub(super) is_new: bool,
    pub(super) raft: Configuration,
    /// Log id of `raft`: a step is applied only to the configuration for which it was planned.
    configured: Option<LogId>,
    /// An earlier change is not committed yet.
    is_changing: bool,
    removed_since: BTreeMap<MemberId, Duration>,
}

impl View {
    /// `None` on a follower.
    fn of(replica: &Replica, observed: &Mutex<Observed>) -> Option<Self> {
        let raft = replica.raft.leader_state()?;
        let now = replica.started.elapsed();
        let connected = replica.clients.connected();
        let heard = raft.followers.iter().map(|(id, follower)| {
            // An answer is dated to its heartbeat, and the next one comes a round trip later.
            let under_way = 3 * replica.links.round_trip(*id);
            let last = follower
                .silent_for
                .map(|silent_for| now.saturating_sub(silent_for.saturating_sub(under_way)));
            (
                *id,
                Contact {
                    last,
                    is_connected: connected.contains(id),
                },
            )
        });

        let committed = replica.raft.committed().unwrap_or(0);
        let lag_max = replica.links.stretch(CAUGHT_UP_LAG);
        let silence_max = replica.links.stretch(MEMBER_SILENT);

        let mut state = observed.lock();
        state.activity.observe(now, heard);
        Some(Self {
            me: replica.config.id,
            now,
            last_index: raft.last_index,
            due_index: state.commits.observe(now, committed, lag_max),
            matched: raft
                .followers
                .iter()
                .filter_map(|(id, follower)| Some((*id, follower.matched?)))
                .collect(),
            activity: state.activity.clone(),
            is_new: state.activity.led_for(now) < silence_max,
            raft: configuration(raft.membership.membership()),
            configured: *raft.membership.log_id(),
            is_changing: !raft.is_membership_committed,
            removed_since: state.removed_since.clone(),
        })
    }
}

impl Conditions for View {
    fn condition(&self, member: MemberId) -> Condition {
        if member == self.me {
            return Condition::CaughtUp;
        }

        let has_log = self.matched(member) >= Some(self.due_index);
        match self.activity.is_active(member) {
            true if has_log => Condition::CaughtUp,
            false if !self.is_new => Condition::Down,
            _ => Condition::Behind,
        }
    }
}

impl Health for View {
    fn is_stable(&self, member: MemberId) -> bool {
        member == self.me || self.activity.is_stable(member, self.now)
    }

    fn matched(&self, member: MemberId) -> Option<u64> {
        self.matched.get(&member).copied()
    }

    fn last_index(&self) -> u64 {
        self.last_index
    }
}

impl Replication for View {
    fn is_notified(&self, member: MemberId) -> bool {
        let since = self.removed_since.get(&member).copied().unwrap_or(self.now);
        !self.activity.is_active(member) || self.now.saturating_sub(since) >= DISMISS_GRACE
    }
}

pub(super) fn configuration(membership: &Membership) -> Configuration {
    Configuration {
        voters: membership.get_joint_config().clone(),
        nodes: membership
            .nodes()
            .map(|(id, address)| (*id, address.peer_urls.clone()))
            .collect(),
    }
}

/// State kept between two steps.
#[derive(Default)]
struct Observed {
    activity: Activity,
    commits: RecentCommits,
    /// When removed members lost their vote.
    removed_since: BTreeMap<MemberId, Duration>,
    /// The last step, so that a retry is not logged again.
    last_step: Option<Step>,
}

pub(super) struct Reconfiguration {
    replica: Arc<Replica>,
    reads: Arc<Reads>,
    proposer: Arc<Proposer>,
    observed: Mutex<Observed>,
}

impl Reconfiguration {
    pub(super) fn new(
        replica: &Arc<Replica>,
        reads: &Arc<Reads>,
        proposer: &Arc<Proposer>,
    ) -> Self {
        Self {
            replica: replica.clone(),
            reads: reads.clone(),
            proposer: proposer.clone(),
            observed: Mutex::default(),
        }
    }

    pub(super) async fn run(&self) {
        let mut leadership = self.replica.leadership.clone();
        let mut table = self.replica.reader.members_version();
        let mut caught_up: Option<Leadership> = None;
        let mut forced = self.replica.config.force_new_cluster;
        loop {
            let now = *leadership.borrow_and_update();
            table.borrow_and_update();
            let mut pause = ACTIVITY_INTERVAL;

            if !now.is_self {
                *self.observed.lock() = Observed::default();
                tokio::select! {
                    biased;
                    () = self.replica.stop.cancelled() => return,
                    changed = leadership.changed() => if changed.is_err() { return },
                }
                continue;
            }

            // Apply the changes of earlier leaders before Raft follows the table.
            if caught_up != Some(now) && self.reads.barrier().await.is_ok() {
                caught_up = Some(now);
            }
            // After `--force-new-cluster`, following the table would add the old members back.
            if caught_up == Some(now) && forced {
                forced = remove_other_members(&self.replica, &self.proposer)
                    .await
                    .is_err();
            } else if caught_up == Some(now) && self.reconfigure().await {
                pause = RECONFIGURE_INTERVAL;
            }

            tokio::select! {
                biased;
                () = self.replica.stop.cancelled() => return,
                () = sleep(pause) => {}
                changed = table.changed() => if changed.is_err() { return },
                changed = leadership.changed() => if changed.is_err() { return },
            }
        }
    }

    /// Takes the next step, if there is one; returns whether the configuration still differs from
    /// the member table.
    async fn reconfigure(&self) -> bool {
        let Some(view) = self.view() else {
            return false;
        };
        // Raft allows one uncommitted configuration at a time.
        if view.is_changing {
            return true;
        }

        // A block, so that no lock is held while the step is taken.
        let (step, is_pending) = {
            let table = self.replica.reader.members();
            let removed: BTreeSet<MemberId> =
                raft_config::removed_learners(&table, &view.raft).collect();
            let mut state = self.observed.lock();
            state.removed_since.retain(|id, _| removed.contains(id));
            removed.iter().for_each(|id| {
                state.removed_since.entry(*id).or_insert(view.now);
            });

            let step = raft_config::next(&table, &view.raft, view.me, &view);
            // A step is retried until it succeeds, but logged once.
            if let Some(step) = &step
                && state.last_step.as_ref() != Some(step)
            {
                tracing::info!(%step, "changing raft's configuration");
            }
            state.last_step.clone_from(&step);
            (step, raft_config::is_pending(&table, &view.raft))
        };

        if let Some(step) = step {
            match timeout(RECONFIGURE_TIMEOUT, self.take(step, &view)).await {
                Ok(Ok(())) => {}
                Ok(Err(error)) => {
                    let reason = error.to_string();
                    tracing::debug!(reason, "cannot change raft's configuration yet, retrying")
                }
                Err(_) => tracing::warn!("no quorum for the change of raft's configuration"),
            }
        }
        is_pending
    }

    async fn take(&self, step: Step, view: &View) -> Result<(), StepError> {
        let address = |peer_urls| Address { peer_urls };
        let changes = match step {
            // An empty change only completes the joint configuration.
            Step::LeaveJoint => MembershipChange::AddVoterIds(BTreeSet::new()),
            Step::AddLearner(id, urls) => {
                MembershipChange::AddNodes(BTreeMap::from([(id, address(urls))]))
            }
            Step::UpdateUrls(id, urls) => {
                MembershipChange::SetNodes(BTreeMap::from([(id, address(urls))]))
            }
            Step::SetVoters(ids) => MembershipChange::ReplaceAllVoters(ids),
            Step::RemoveLearners(ids) => MembershipChange::RemoveNodes(ids),
            Step::TransferLeadership(successors) => {
                // The longest log needs the least catching up before it can be elected.
                let to = successors.into_iter().max_by_key(|id| view.matched(*id));
                return transfer_leadership(&self.replica, to)
                    .await
                    .map_err(StepError::from);
            }
        };

        self.replica
            .raft
            .change_membership(changes, view.configured)
            .await
            .map_err(StepError::from)
    }

    /// `None` on a follower.
    pub(super) fn view(&self) -> Option<View> {
        View::of(&self.replica, &self.observed)
    }
}
