//! The running Raft core, reduced to the operations that a member needs.
//!
//! openraft's interface changes with every release. Nothing outside `consensus` names it,
//! which `tests::only_this_module_names_openraft` checks.
//!
//! Its timing is fixed at its start, and ours follows the network. So its timer never runs, and its
//! leader lease is longer than any of ours, and overridden: the member says when to campaign, and
//! when a vote would disrupt a leader. No read relies on a lease.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::{ClientWriteError, InitializeError, RaftError as CoreError};
use openraft::raft::{ClientWriteResult, Precondition};
use openraft::storage::Snapshot;
use openraft::{Instant, SnapshotPolicy};
use parking_lot::Mutex;

pub use super::changes::ServerChanges;
use super::changes::ServerMetrics;
use super::follower_commit::FollowerCommit;
use super::log_store::LogStore;
use super::network::Network;
use super::read_quorum::{self, Testimony, Witness};
use super::responder::Replier;
pub(crate) use super::retention::Excess;
use super::retention::Retention;
use super::state_machine::{Machine, SnapshotData};
use super::types::{
    AppendEntriesRequest, AppendEntriesResponse, CommandBytes, LeaderId, LogId, MembershipChange,
    SnapshotMeta, SnapshotResponse, StoredMembership, TransferLeaderError, TransferLeaderRequest,
    TransferLeaderResponse, Types, Vote, VoteRequest, VoteResponse,
};
use crate::cluster::Address;
use crate::command::Reply;
use crate::ids::{ClusterId, MemberId};
use crate::io::checkpoint::CheckpointDir;
use crate::state::State;
use crate::transport::ANY_MEMBER;
use crate::transport::client::Clients;
use crate::wal::{Wal, WalReader};
use crate::{codec, limits};

/// Raft has stopped or rejected an operation.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{0}")]
pub struct RaftError(String);

impl RaftError {
    pub(super) fn new(error: impl Display) -> Self {
        Self(error.to_string())
    }
}

#[derive(Clone, Debug)]
pub struct RaftOptions {
    pub member: MemberId,
    pub cluster: ClusterId,
    pub heartbeat: Duration,
    pub election_min: Duration,
    pub election_max: Duration,
    pub pre_vote: bool,
    /// Entries kept in the log after a snapshot covers them.
    pub keep_entries: u64,
}

/// The outcome of a proposal.
#[derive(Clone, Debug, PartialEq)]
pub enum Outcome {
    Applied(Reply),
    /// Never appended, because this member does not lead in that term; safe to retry.
    Rejected,
    /// Raft stopped, or another leader's entry took its place here.
    Unknown,
}

impl Outcome {
    fn of(result: Option<ClientWriteResult<Types>>) -> Self {
        match result {
            Some(Ok(written)) => {
                Self::Applied(written.data.0.expect("a command is applied with a reply"))
            }
            Some(Err(ClientWriteError::ForwardToLeader(_))) => Self::Rejected,
            None | Some(Err(ClientWriteError::LogEntryDiscarded(_))) => Self::Unknown,
            Some(Err(error)) => unreachable!("a command is not a membership change: {error}"),
        }
    }
}

/// Election and membership state, which ordinary entries never change.
#[derive(Clone, Debug)]
pub struct ServerState {
    pub leader: Option<MemberId>,
    pub vote: Vote,
    /// The newest configuration in the log, committed or not: the one in force.
    pub membership: Arc<StoredMembership>,
    pub committed_membership: Arc<StoredMembership>,
}

/// A follower or learner as its leader sees it.
#[derive(Clone, Copy, Debug)]
pub struct Follower {
    /// The last entry known to match the leader's log.
    pub matched: Option<u64>,
    /// Time since its last answer.
    pub silent_for: Option<Duration>,
}

/// State that only a leader has.
#[derive(Clone, Debug)]
pub struct LeaderState {
    pub followers: BTreeMap<MemberId, Follower>,
    pub last_index: u64,
    pub membership: Arc<StoredMembership>,
    pub is_membership_committed: bool,
}

pub(super) type Core = openraft::Raft<Types, Machine<State>>;

/// A handle to the Raft core.
pub struct Raft {
    core: Core,
    server: ServerMetrics,
    changes: ServerChanges,
    clients: Arc<Clients>,
    log: WalReader,
    follower_commit: FollowerCommit,
    /// The last leader whose heartbeat this process has accepted.
    followed: Mutex<Option<Vote>>,
    /// Set before a shutdown: no election starts any more.
    is_retired: AtomicBool,
    sends_heartbeats: AtomicBool,
    campaigns: AtomicBool,
    keep_entries: u64,
    retention: Retention,
}

impl Raft {
    /// # Errors
    /// When the options contradict each other, or the log cannot be read.
    pub async fn start(
        options: &RaftOptions,
        clients: Arc<Clients>,
        log: Wal,
        machine: Machine<State>,
    ) -> Result<Self, RaftError> {
        let running = machine.running();
        let config = Arc::new(config(options).validate().map_err(RaftError::new)?);
        let reader = log.reader();
        let log = LogStore::new(Arc::new(log), options.member);
        let retention = Retention::default();
        let network = Network::new(clients.clone(), retention.clone(), machine.copier());

        let core = openraft::Raft::new(options.member, config, network, log, machine).await;
        let core = core.map_err(RaftError::new)?;
        running.store(true, Ordering::Relaxed);

        Ok(Self {
            server: core.server_metrics(),
            changes: ServerChanges::follow(core.server_metrics()),
            follower_commit: FollowerCommit::new(core.clone(), clients.clone()),
            core,
            clients,
            log: reader,
            followed: Mutex::default(),
            is_retired: AtomicBool::new(false),
            sends_heartbeats: AtomicBool::new(true),
            campaigns: AtomicBool::new(true),
            keep_entries: options.keep_entries,
            retention,
        })
    }

    /// Writes the first configuration of a new cluster, unless another member's has arrived
    /// already.
    ///
    /// # Errors
    /// When Raft has stopped.
    pub async fn initialize(&self, members: BTreeMap<MemberId, Address>) -> Result<(), RaftError> {
        match self.core.initialize(members).await {
            Ok(()) | Err(CoreError::APIError(InitializeError::NotAllowed(_))) => Ok(()),
            Err(error) => Err(RaftError::new(error)),
        }
    }

    /// # Errors
    /// When a task of Raft panicked.
    pub async fn shutdown(&self) -> Result<(), RaftError> {
        self.core.try_shutdown().await.map_err(RaftError::new)
    }

    pub fn vote(&self) -> Vote {
        self.server.borrow_watched().vote
    }

    pub fn state(&self) -> ServerState {
        let metrics = self.server.borrow_watched();
        ServerState {
            leader: metrics.current_leader,
            vote: metrics.vote,
            membership: metrics.membership_config.clone(),
            committed_membership: metrics.committed_membership_config.clone(),
        }
    }

    pub fn changes(&self) -> ServerChanges {
        self.changes.subscribe()
    }

    /// The newest entry that this member knows to be committed.
    pub fn committed(&self) -> Option<u64> {
        self.core
            .data_metrics()
            .borrow_watched()
            .local_committed
            .map(|id| id.index)
    }

    /// The term and the last entry that are on disk. A new vote hides the entry until the next
    /// append.
    pub(crate) fn synced(&self) -> (u64, Option<LogId>) {
        let synced = self.core.watch_log_progress().get();
        synced.map_or((0, None), |point| {
            (point.vote.leader_id.term, point.last_log_id)
        })
    }

    /// The index after the last entry that the newest snapshot covers.
    pub fn snapshot_end(&self) -> u64 {
        self.core
            .data_metrics()
            .borrow_watched()
            .snapshot
            .map_or(0, |id| id.index + 1)
    }

    /// `None` on a follower.
    pub fn leader_state(&self) -> Option<LeaderState> {
        let metrics = self.core.metrics();
        let metrics = metrics.borrow_watched();
        let answered = |id| {
            metrics
                .heartbeat
                .as_ref()?
                .get(id)?
                .as_ref()
                .map(|at| at.elapsed())
        };

        // Only a leader has these metrics.
        let others = metrics
            .replication
            .as_ref()?
            .iter()
            .filter(|(id, _)| *id != self.core.node_id());
        let followers = others.map(|(id, matched)| {
            let matched = matched.as_ref().map(|matched| matched.index);
            (
                *id,
                Follower {
                    matched,
                    silent_for: answered(id),
                },
            )
        });

        Some(LeaderState {
            followers: followers.collect(),
            last_index: metrics.last_log_index.unwrap_or(0),
            membership: metrics.membership_config.clone(),
            is_membership_committed: metrics.membership_config.log_id()
                == metrics.committed_membership_config.log_id(),
        })
    }

    /// Time since a quorum last acknowledged this leader; `None` before the first time.
    pub fn quorum_silent_for(&self) -> Option<Duration> {
        self.core
            .data_metrics()
            .borrow_watched()
            .last_quorum_acked
            .map(|at| at.elapsed())
    }

    /// The error that stopped Raft, if one did.
    pub fn failure(&self) -> Option<String> {
        self.core
            .metrics()
            .borrow_watched()
            .running_state
            .as_ref()
            .err()
            .map(ToString::to_string)
    }

    /// Appends `command` if this member leads as `leader`. `done` runs on Raft's own task, exactly
    /// once, and must not block.
    pub async fn propose(
        &self,
        leader: LeaderId,
        command: CommandBytes,
        done: impl FnOnce(Outcome) + Send + 'static,
    ) {
        let replier = Replier::new(move |result| done(Outcome::of(result)));
        // A stopped Raft drops the replier, which calls `done`.
        let _ = self
            .core
            .write(command)
            .responder(replier)
            .with_leader(leader)
            .await;
    }

    /// Confirms with a quorum that this member leads, and returns the last entry that a
    /// linearizable read must see. A later leader may replace that entry.
    pub async fn read_index(&self) -> Option<LogId> {
        self.read_index_for(None).await
    }

    /// [`Raft::read_index`] for another member, which may count towards the quorum.
    pub(crate) async fn read_index_for(&self, witness: Option<Witness>) -> Option<LogId> {
        // The confirmation is a heartbeat too.
        if !self.sends_heartbeats.load(Ordering::Relaxed) {
            return None;
        }

        let announced = self.follower_commit.announced();
        read_quorum::read_index(&self.core, &self.clients, announced, witness).await
    }

    /// The last entry that followers may have committed before this member, as their leader.
    pub(crate) fn announced(&self) -> Option<LogId> {
        self.follower_commit.announced().last()
    }

    /// Announces nothing to these followers, until the next call.
    pub(crate) fn withhold_announcements(&self, followers: BTreeSet<MemberId>) {
        self.follower_commit.withhold(followers);
    }

    /// An entry beyond which this member has committed nothing by itself, if it knows one.
    pub(crate) fn commit_bound(&self) -> Option<LogId> {
        self.follower_commit.commit_bound()
    }

    /// What makes this member its leader's [`Witness`].
    pub(crate) fn vouch(&self) -> Option<Testimony> {
        // A copy of a member, or one whose disk was rolled back, does not know all its votes. The
        // first gets no heartbeats, and the second may not campaign.
        let followed = (*self.followed.lock())?;
        // From the log, which has a vote before any candidate does. The metrics have it later.
        let vote: Vote = codec::decode(&self.log.vote()).ok()?;

        (vote == followed && !self.abstains()).then(|| Testimony {
            vote,
            commit_bound: self.commit_bound(),
        })
    }

    /// Announces what a leader has synced, and commits it on a follower, until Raft stops.
    pub(crate) async fn run_follower_commit(&self) {
        self.follower_commit.run().await;
    }

    /// Starts an election, after a pre-vote if `pre_vote`. Does nothing on a leader or a learner.
    ///
    /// # Errors
    /// When Raft has stopped.
    pub async fn campaign(&self, pre_vote: bool) -> Result<(), RaftError> {
        if self.is_retired.load(Ordering::Relaxed) || self.abstains() {
            return Ok(());
        }

        // A transfer to nobody ends openraft's lease, during which it would skip the pre-vote.
        let end_lease = TransferLeaderRequest::new(self.vote(), ANY_MEMBER, None);
        self.handle_transfer_leader(end_lease)
            .await?
            .map_err(RaftError::new)?;
        self.core
            .trigger()
            .elect(pre_vote)
            .await
            .map_err(RaftError::new)
    }

    /// Never starts an election again.
    pub fn disable_elections(&self) {
        self.is_retired.store(true, Ordering::Relaxed);
    }

    /// Whether this member may campaign, also when a leader asks it to. The only voter always may.
    pub(crate) fn allow_campaigns(&self, allowed: bool) {
        self.campaigns.store(allowed, Ordering::Relaxed);
    }

    fn abstains(&self) -> bool {
        let me = *self.core.node_id();
        !self.campaigns.load(Ordering::Relaxed) && self.state().membership.voter_ids().ne([me])
    }

    /// Whether reads may send heartbeats.
    pub(crate) fn allow_heartbeats(&self, allowed: bool) {
        self.sends_heartbeats.store(allowed, Ordering::Relaxed);
    }

    /// Sends one heartbeat to each follower, if this member leads. Raft sends none by itself.
    pub(crate) async fn send_heartbeat(&self) {
        // Fails only when Raft has stopped.
        let _ = self.core.trigger().heartbeat().await;
    }

    /// Asks `to` to campaign. From now on this leader serves nothing and sends no heartbeats, until
    /// its vote changes.
    ///
    /// # Errors
    /// When Raft has stopped.
    pub async fn transfer_leader(&self, to: MemberId) -> Result<(), RaftError> {
        self.core
            .trigger()
            .transfer_leader(to)
            .await
            .map_err(RaftError::new)
    }

    /// Ends the leadership that this member has won with `vote`. Returns whether it still had it.
    ///
    /// openraft lets no leader step down, so this one votes for nobody in the next term. Every real
    /// candidate of that term still outranks such a vote.
    pub(crate) async fn step_down(&self, vote: Vote) -> bool {
        let own = self.refuse_vote();
        if own.vote != vote {
            return false;
        }

        let nobody = Vote::new(vote.leader_id.term + 1, ANY_MEMBER);
        let request = VoteRequest::new(nobody, own.last_log_id).overriding_lease(vote);
        let answered = self.core.vote(request).await;
        answered.is_ok_and(|response| response.vote_granted)
    }

    /// Changes the configuration if its log id is still `unchanged_since`. Voters that are removed
    /// stay as learners.
    ///
    /// # Errors
    /// When it has changed, another change is in progress, or this member does not lead.
    pub async fn change_membership(
        &self,
        change: MembershipChange,
        unchanged_since: Option<LogId>,
    ) -> Result<(), RaftError> {
        let unchanged = Precondition::LastMembershipLogId {
            last_membership_log_id: unchanged_since,
        };
        let changed = self
            .core
            .change_membership_if(change, true, [unchanged])
            .await;
        changed.map(drop).map_err(RaftError::new)
    }

    /// Starts a snapshot, which is a flush of the state.
    pub async fn snapshot(&self) {
        // Fails only when Raft has stopped.
        let _ = self.core.trigger().snapshot().await;
    }

    /// The last entry that a snapshot covers and that is not among the
    /// [`RaftOptions::keep_entries`].
    pub(crate) fn last_surplus(&self) -> Option<u64> {
        self.snapshot_end()
            .saturating_sub(self.keep_entries)
            .checked_sub(1)
    }

    /// Drops log entries up to and including `last`, as far as a snapshot covers them. Raft purges
    /// nothing by itself.
    pub async fn purge_log(&self, last: u64) {
        // Fails only when Raft has stopped.
        let _ = self.core.trigger().purge_log(last).await;
    }

    /// Purges up to `last`, but spares what followers need, unless that is in `excess`.
    pub(crate) async fn purge_unneeded(&self, last: u64, excess: Excess) {
        if let Some(last) = self.retention.purgeable(last, excess) {
            self.purge_log(last).await;
        }
    }

    /// Replicates to `member` at once instead of waiting for the backoff to end.
    pub async fn reset_backoff(&self, member: MemberId) {
        // Fails only when Raft has stopped.
        let _ = self.core.trigger().reset_backoff([member]).await;
    }
}

/// Calls from other members.
impl Raft {
    /// Judges a candidate by its term and log, whether or not there is a leader.
    ///
    /// # Errors
    /// When Raft has stopped.
    pub async fn handle_vote(&self, request: VoteRequest) -> Result<VoteResponse, RaftError> {
        // Only a request that names this member's exact vote overrides openraft's leader lease. The
        // metrics may lag, and then the refusal has the newer vote.
        let mut current = self.vote();
        loop {
            let answered = self.core.vote(request.overriding_lease(current)).await;
            let response = VoteResponse::from_core(answered.map_err(RaftError::new)?);

            if response.vote_granted || response.vote == current {
                return Ok(response);
            }
            current = response.vote;
        }
    }

    /// What [`Raft::handle_vote`] would answer. It binds nobody, so it may rest on metrics, which
    /// lag.
    ///
    /// # Errors
    /// When Raft has stopped.
    pub async fn handle_pre_vote(&self, request: VoteRequest) -> Result<VoteResponse, RaftError> {
        if let Some(failure) = self.failure() {
            return Err(RaftError(failure));
        }

        let own = self.refuse_vote();
        Ok(VoteResponse {
            vote_granted: request.last_log_id >= own.last_log_id && request.vote >= own.vote,
            ..own
        })
    }

    /// A "no" that changes nothing here.
    pub(crate) fn refuse_vote(&self) -> VoteResponse {
        let last_log_id = self.core.data_metrics().borrow_watched().last_log;
        VoteResponse::new(self.vote(), last_log_id, false)
    }

    /// Makes way for the leader's successor, or campaigns at once if that is this member.
    ///
    /// # Errors
    /// When Raft has stopped.
    pub async fn handle_transfer_leader(
        &self,
        request: TransferLeaderRequest,
    ) -> Result<TransferLeaderResponse, RaftError> {
        if request.to_node_id() == self.core.node_id() && self.abstains() {
            return Ok(Ok(()));
        }

        let answered = self.core.handle_transfer_leader(request.into_core()).await;
        let response = answered.map_err(RaftError::new)?;
        Ok(response.map_err(TransferLeaderError::from_core))
    }

    /// # Errors
    /// When Raft has stopped.
    pub async fn handle_append(
        &self,
        request: AppendEntriesRequest,
    ) -> Result<AppendEntriesResponse, RaftError> {
        self.core
            .append_entries(request)
            .await
            .map(AppendEntriesResponse::from_core)
            .map_err(RaftError::new)
    }

    /// Notes that the leader which has appended `entry` has it on disk.
    pub(crate) fn handle_synced(&self, entry: LogId) {
        self.follower_commit.receive(entry);
    }

    /// Answers a heartbeat. Unlike an append, it waits for no entry to reach the disk, so a leader
    /// keeps its followers while their disks are slow.
    ///
    /// # Errors
    /// When Raft has stopped.
    pub async fn handle_heartbeat(
        &self,
        request: AppendEntriesRequest,
    ) -> Result<AppendEntriesResponse, RaftError> {
        let vote = request.vote;
        let response = self.handle_append(request).await?;

        if response.is_success() {
            *self.followed.lock() = Some(vote);
        }
        Ok(response)
    }

    /// # Errors
    /// When Raft has stopped.
    pub async fn install_snapshot(
        &self,
        vote: Vote,
        meta: SnapshotMeta,
        dir: CheckpointDir,
    ) -> Result<SnapshotResponse, RaftError> {
        let snapshot = Snapshot {
            meta,
            snapshot: SnapshotData::Copy(dir),
        };
        self.core
            .install_full_snapshot(vote, snapshot)
            .await
            .map(|response| SnapshotResponse::new(response.vote))
            .map_err(RaftError::new)
    }
}

fn config(options: &RaftOptions) -> openraft::Config {
    let millis = |duration: Duration| u64::try_from(duration.as_millis()).unwrap_or(u64::MAX);
    openraft::Config {
        cluster_name: options.cluster.to_string(),
        heartbeat_interval: millis(options.heartbeat),
        election_timeout_min: millis(options.election_min),
        election_timeout_max: millis(options.election_max.max(limits::RAFT_LEASE_MIN)),
        enable_pre_vote: Some(options.pre_vote),
        // A restarted leader must not resume its leadership: its state may lack entries that it had
        // committed.
        enable_leader_restore: Some(false),
        // A follower whose disk was rolled back gets its entries again. `member::rollback` keeps it
        // from voting meanwhile.
        allow_log_reversion: Some(!planted!(RollbackNotReplicated)),
        // Replicate in parallel with the leader's own disk write.
        broadcast_submitted_on_append: Some(true),
        // The member's election timer decides these, because it knows when this process did not
        // run.
        enable_elect: false,
        enable_tick: false,
        enable_heartbeat: false,
        quorum_loss_probe_interval: None,
        backoff: Some("10ms 20ms 40ms 80ms 160ms 200ms".to_owned()),
        max_payload_entries: limits::APPEND_ENTRIES_MAX,
        snapshot_policy: SnapshotPolicy::Never,
        max_in_snapshot_log_to_keep: u64::MAX,
        replication_lag_threshold: limits::LOG_KEEP_ENTRIES,
        ..Default::default()
    }
}
