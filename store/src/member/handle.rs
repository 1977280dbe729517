//! [`Member`], the handle to a running member. It only delegates, to the [`Parts`].

use std::sync::Arc;

use futures::future::BoxFuture;
use kontiki_api::etcdserverpb as pb;
use tokio::sync::watch;

use super::parts::Parts;
use super::propose::Proposed;
use super::{
    DowngradeRefusal, Leadership, MemberConfig, MemberStatus, Overview, StartError, TimeToLive,
    alarms, quota, start, stop, transfer,
};
use crate::auth::Caller;
use crate::cluster;
use crate::command::{Command, Reply};
use crate::error::{StoreError, WriteError};
use crate::ids::{ClusterId, LeaseId, MemberId, Revision, Term};
use crate::io::checkpoint::CheckpointDir;
use crate::io::offload::blocking;
use crate::maintenance::usage::Usage;
use crate::maintenance::version::Version;
use crate::metrics::Metrics;
use crate::state::Reader;
use crate::state::agreed::Agreed;

/// A handle to the running member. Clones are cheap.
///
/// To run one, call [`Member::start`] and wait for [`Member::ready`]. The member then drives itself
/// with tasks of its own. A write is [`Member::propose_as`]. A read uses [`Member::reader`], after
/// [`Member::read_barrier`] if it is to be linearizable.
///
/// To stop one, call [`Member::hand_over`] while clients are still served, so that they hardly
/// notice the change of leader; then [`Member::dismiss_clients`], and [`Member::shutdown`] once
/// their calls have ended. Dropping the handle stops nothing.
#[derive(Clone)]
pub struct Member {
    pub(super) parts: Arc<Parts>,
}

/// Start and stop.
impl Member {
    /// Returns once the log is recovered and the peer port listens. There may be no leader yet.
    ///
    /// # Errors
    /// When the configuration is invalid, the data directory is unusable, or a peer address is
    /// taken.
    #[inline(never)]
    pub fn start(config: MemberConfig) -> BoxFuture<'static, Result<Self, StartError>> {
        // An `async fn` is compiled in the crate that awaits it, which would get its own copy of
        // Raft.
        Box::pin(async move {
            Ok(Self {
                parts: start::start(config).await?,
            })
        })
    }

    /// [`Member::start`] on another network, without looking at the format of the data directory.
    #[cfg(test)]
    pub(crate) async fn start_on(
        config: MemberConfig,
        network: Arc<dyn crate::io::network::Network>,
    ) -> Result<Self, StartError> {
        // A change of the format would write to the real disk.
        let versions = cluster::versions::Versions {
            format: config.format_max,
            ..cluster::versions::Versions::CURRENT
        };
        Ok(Self {
            parts: start::start_on(config, versions, network).await?,
        })
    }

    /// Waits until clients can be served without reading older data than this member has returned
    /// before a restart. Also returns if the member stops before that.
    pub async fn ready(&self) {
        self.parts.serving.ready().await;
    }

    /// Whether clients are being served.
    pub fn serves_clients(&self) -> bool {
        self.parts.serving.is_active()
    }

    /// Whether this member has begun to serve without ever having caught up.
    pub(crate) fn lacks_data(&self) -> bool {
        self.parts.serving.lacks_data()
    }

    pub(crate) async fn await_data(&self) -> Result<(), StoreError> {
        self.parts.serving.await_data(&self.parts.reads).await
    }

    /// First step of a shutdown: transfers leadership, if this member leads, and starts no more
    /// elections.
    pub async fn hand_over(&self) {
        transfer::hand_over(&self.parts.replica).await;
    }

    /// Ends the streams of clients, so that they reconnect to another member. Calls in flight still
    /// complete.
    pub fn dismiss_clients(&self) {
        self.parts.serving.end();
    }

    /// Waits until clients must reconnect elsewhere, because this member stops.
    pub async fn stopped(&self) {
        self.parts.serving.stopped().await;
    }

    /// Returns once this member has been removed from the cluster and can be shut down.
    pub async fn removed(&self) {
        self.parts.removal.removed.cancelled().await;
    }

    /// Transfers leadership, flushes the state and stops.
    pub async fn shutdown(&self) {
        stop::shutdown(&self.parts.replica, &self.parts.serving).await;
    }
}

/// Requests.
impl Member {
    /// [`Member::propose_as`] without a user, which fails while authentication is enabled.
    ///
    /// # Errors
    /// As [`Member::propose_as`].
    pub async fn propose(&self, command: Command) -> Reply {
        self.propose_as(&Caller::Anonymous, command).await
    }

    /// Replicates `command` with the permissions of `caller` and returns its reply.
    ///
    /// # Errors
    /// The command's own error, including a denied permission; `NoSpace` when the quota is
    /// exceeded; `Timeout` when the outcome is still unknown at the deadline.
    pub async fn propose_as(&self, caller: &Caller, command: Command) -> Reply {
        let proposed = self.write(caller, command).await;
        proposed.map_err(WriteError::into_cause)
    }

    /// [`Member::propose_as`] for a caller that must know whether it may repeat a failed write.
    pub(crate) async fn write(&self, caller: &Caller, command: Command) -> Proposed {
        let admitted = self.parts.quota.admit(&command).await;
        admitted.map_err(WriteError::NotApplied)?;

        let proposed = self.parts.proposer.propose_as(caller, &command).await;
        if let Err(
            WriteError::Unknown(_)
            | WriteError::NotApplied(StoreError::Timeout | StoreError::Stopped),
        ) = proposed
        {
            self.parts.replica.metrics.server.failed.inc();
        }
        proposed
    }

    /// Returns once everything that was committed before the call is readable here (ReadIndex).
    ///
    /// # Errors
    /// `Timeout` when no leader confirms it in time.
    pub async fn read_barrier(&self) -> Result<(), StoreError> {
        self.parts.reads.barrier().await
    }

    /// Lets a leader apply what a follower may have answered already. Unlike a barrier, this needs
    /// no quorum, and returns at once on a follower.
    pub(crate) async fn await_followers(&self) {
        self.parts.reads.await_announced().await;
    }

    /// Whether this member leads, and has not applied a change of users, roles or their enforcement.
    pub(crate) fn is_auth_changing(&self) -> bool {
        self.parts.proposer.is_auth_changing()
    }

    /// Reads from the state that this member has applied.
    pub fn reader(&self) -> &Arc<Reader> {
        &self.parts.replica.reader
    }

    /// Renews a lease and returns its TTL; 0 if it does not exist.
    ///
    /// # Errors
    /// `Timeout` when there is no leader.
    pub async fn keep_alive(&self, lease: LeaseId) -> Result<i64, StoreError> {
        let ttls = self.keep_alive_some(&[lease]).await?;
        Ok(ttls[0].expect("at least one lease has an answer"))
    }

    /// [`Member::keep_alive`] for many leases at once. It returns when at least one has an answer,
    /// and `None` for those that must be renewed again.
    pub(crate) async fn keep_alive_some(
        &self,
        leases: &[LeaseId],
    ) -> Result<Vec<Option<i64>>, StoreError> {
        self.parts.lease_calls.renew(leases).await
    }

    /// The TTL of a lease; `None` if it does not exist.
    ///
    /// # Errors
    /// `Timeout` when there is no leader.
    pub async fn time_to_live(&self, lease: LeaseId) -> Result<Option<TimeToLive>, StoreError> {
        self.parts.lease_calls.time_to_live(lease).await
    }

    /// The user of a valid token.
    ///
    /// # Errors
    /// `InvalidToken`.
    pub async fn identify(&self, token: &str) -> Result<Caller, StoreError> {
        self.parts.authenticator.identify(token).await
    }

    /// Checks a password and issues a token.
    ///
    /// # Errors
    /// `NotEnabled`, `Failed`, `NoPasswordUser`, and those of a proposal.
    pub async fn authenticate(&self, user: &str, password: &str) -> Result<String, StoreError> {
        self.parts.authenticator.authenticate(user, password).await
    }

    /// Hashes a password on a thread of its own, because bcrypt is slow.
    ///
    /// # Errors
    /// `PasswordTooLong`, `TooManyRequests`.
    pub async fn hash_password(&self, password: String) -> Result<String, StoreError> {
        self.parts.authenticator.hash_password(password).await
    }
}

/// Leadership.
impl Member {
    /// Notifies of a new leader or term.
    pub fn leadership(&self) -> watch::Receiver<Leadership> {
        self.parts.replica.leadership.clone()
    }

    /// Follows the number of members. It is `None` while any of them fails to reach another.
    pub fn connected_members(&self) -> watch::Receiver<Option<usize>> {
        self.parts.probes.connected.subscribe()
    }

    /// Waits for a leader, for a few election timeouts at most.
    ///
    /// # Errors
    /// `NoLeader`, `Stopped`.
    pub async fn await_leader(&self) -> Result<(), StoreError> {
        self.parts.contact.await_leader().await
    }

    /// Transfers leadership to `to`, or to the most up-to-date voter.
    ///
    /// # Errors
    /// `NotLeader` on a follower, `BadLeaderTransferee` if `to` is not a voter, `Timeout`.
    pub async fn transfer_leadership(&self, to: Option<MemberId>) -> Result<(), StoreError> {
        transfer::transfer_leadership(&self.parts.replica, to).await
    }

    /// Transfers leadership to `to` and waits for it until the request's deadline.
    ///
    /// # Errors
    /// `NotLeader`, `BadLeaderTransferee`, or `Timeout` when `to` does not lead in time.
    pub async fn move_leader(&self, to: MemberId) -> Result<(), StoreError> {
        transfer::move_leader(&self.parts.replica, to).await
    }
}

/// Membership.
impl Member {
    /// The members of the cluster, ordered by id.
    pub fn members(&self) -> Vec<pb::Member> {
        self.parts
            .replica
            .reader
            .members()
            .iter()
            .map(|(_, member)| member.clone())
            .collect()
    }

    /// The voters of Raft's committed configuration.
    #[cfg(test)]
    pub(crate) fn voters(&self) -> Vec<MemberId> {
        self.parts
            .replica
            .raft
            .state()
            .committed_membership
            .voter_ids()
            .collect()
    }

    /// The index beyond which this follower says that it has committed nothing by itself.
    #[cfg(test)]
    pub(crate) fn commit_bound(&self) -> Option<u64> {
        let bound = self.parts.replica.raft.commit_bound();
        bound.map(|entry| entry.index)
    }

    /// Whether this member is a learner, which rejects most requests.
    pub fn is_learner(&self) -> bool {
        self.parts.replica.is_learner()
    }

    /// This member's peer URLs, as the cluster knows them.
    pub fn peer_urls(&self) -> Vec<String> {
        self.parts.moves.listed_urls(self.parts.replica.config.id)
    }

    /// Adds a member that has not started yet. A voter counts for the quorum once it has caught up
    /// with the log.
    ///
    /// # Errors
    /// For URLs that are invalid or in use, too many learners, or an unhealthy cluster.
    pub async fn add_member(
        &self,
        peer_urls: &[String],
        is_learner: bool,
    ) -> Result<pb::Member, StoreError> {
        self.parts
            .changes
            .add_member(cluster::peer_urls(peer_urls)?, is_learner)
            .await
    }

    /// Removes a member permanently. Returns once it no longer counts for the quorum.
    ///
    /// # Errors
    /// `MemberNotFound`, also if it was removed before, or when the remaining cluster would be
    /// unhealthy.
    pub async fn remove_member(&self, id: MemberId) -> Result<(), StoreError> {
        self.parts.changes.remove_member(id).await
    }

    /// Changes a member's peer URLs.
    ///
    /// # Errors
    /// `MemberNotFound`, `PeerUrlExists`, `MemberUrlsInvalid`.
    pub async fn update_member(
        &self,
        id: MemberId,
        peer_urls: &[String],
    ) -> Result<(), StoreError> {
        self.parts
            .changes
            .update_member(id, cluster::peer_urls(peer_urls)?)
            .await
    }

    /// Promotes a learner to voter.
    ///
    /// # Errors
    /// `MemberNotFound`, `MemberNotLearner`, or `LearnerNotReady` when it lags.
    pub async fn promote_member(&self, id: MemberId) -> Result<(), StoreError> {
        self.parts.changes.promote_member(id).await
    }

    /// Returns once the member table has these URLs for this member. `seeds` are peer URLs of
    /// members that may have moved too. It waits while another process answers as this member.
    ///
    /// # Errors
    /// `MemberUrlsInvalid`; `PeerUrlExists` when another member has one of them; `Stopped`.
    pub async fn move_to(&self, peer_urls: &[String], seeds: &[String]) -> Result<(), StoreError> {
        self.parts.moves.move_to(peer_urls, seeds).await
    }

    /// Moves this member back to these URLs whenever a copy of it has moved it elsewhere, and is
    /// gone. Returns when the member stops.
    pub async fn stay_at(&self, peer_urls: &[String]) {
        self.parts.moves.stay_at(peer_urls).await;
    }
}

/// Maintenance.
impl Member {
    /// The replicated alarms, cluster version and downgrade.
    pub fn agreed(&self) -> Agreed {
        self.parts.replica.reader.agreed()
    }

    /// All raised alarms.
    pub fn alarms(&self) -> Vec<pb::AlarmMember> {
        alarms::raised(&self.agreed())
    }

    /// Whether this member rejects requests because its data differs from the majority's.
    pub fn is_quarantined(&self) -> bool {
        self.parts.quarantine.is_raised()
    }

    /// Notifies of changes to [`Member::is_quarantined`].
    pub fn quarantine(&self) -> watch::Receiver<bool> {
        self.parts.quarantine.subscribe()
    }

    /// The hash of all keys at a revision; 0 is the current one. One that was given for the
    /// revision of a compaction outlasts the next compactions, as in etcd. It is not computed
    /// unasked, because that reads the whole database.
    ///
    /// # Errors
    /// `Compacted`, `FutureRevision`.
    pub async fn hash_kv(&self, revision: Revision) -> Result<pb::HashKvResponse, StoreError> {
        self.parts.corruption_check.hash_kv(revision).await
    }

    /// The hash of the whole replicated state.
    ///
    /// # Errors
    /// `Compacted` when compaction keeps overtaking it.
    pub async fn hash(&self) -> Result<u32, StoreError> {
        let reader = self.parts.replica.reader.clone();
        blocking(move || reader.hash()).await
    }

    pub(crate) fn usage(&self) -> Usage {
        self.parts.usage.latest()
    }

    /// The configured quota, or the default.
    pub fn quota_bytes(&self) -> i64 {
        quota::reported_bytes(&self.parts.replica.config)
    }

    /// Reclaims space without blocking other requests.
    pub async fn defragment(&self) {
        self.parts.defragmenter.defragment().await;
    }

    /// A consistent copy of the applied state, made of hard links and deleted on drop.
    ///
    /// # Errors
    /// When it cannot be written, or the member is quarantined: a backup would keep its corruption.
    pub async fn checkpoint(&self) -> std::io::Result<CheckpointDir> {
        if self.is_quarantined() {
            return Err(std::io::Error::other(StoreError::Corrupt));
        }
        self.parts.snapshots.checkpoint().await
    }
}

/// Versions.
impl Member {
    /// The cluster version, like `3.7.0`; `None` until it is decided.
    pub fn cluster_version(&self) -> Option<String> {
        self.agreed()
            .cluster_version
            .map(|version| version.to_string())
    }

    /// Checks a downgrade to `target`; returns the target and the current cluster version.
    ///
    /// # Errors
    /// When etcd's rules forbid it, or there is no leader.
    pub async fn validate_downgrade(
        &self,
        target: &str,
    ) -> Result<(Version, Version), DowngradeRefusal> {
        self.parts.versions.validate_downgrade(target).await
    }

    /// Starts a downgrade; returns the cluster version before it.
    ///
    /// # Errors
    /// As [`Member::validate_downgrade`].
    pub async fn enable_downgrade(&self, target: &str) -> Result<Version, DowngradeRefusal> {
        self.parts.versions.enable_downgrade(target).await
    }

    /// Cancels an unfinished downgrade; returns the cluster version.
    ///
    /// # Errors
    /// When there is no downgrade or no leader.
    pub async fn cancel_downgrade(&self) -> Result<Version, DowngradeRefusal> {
        self.parts.versions.cancel_downgrade().await
    }

    /// The newest data format that this member may write or propose.
    pub fn format(&self) -> u16 {
        self.parts.replica.format()
    }

    /// Moves to this data format as soon as all members read it.
    pub fn request_format(&self, format: u16) {
        self.parts.format.request(format);
    }
}

/// Status and metrics.
impl Member {
    pub fn name(&self) -> &str {
        &self.parts.replica.config.name
    }

    /// Cluster id, member id and term, for the header of every response.
    pub fn place(&self) -> (ClusterId, MemberId, Term) {
        let config = &self.parts.replica.config;
        (
            config.cluster_id,
            config.id,
            Term(self.parts.replica.raft.vote().leader_id.term),
        )
    }

    pub fn status(&self) -> MemberStatus {
        self.parts.replica.status()
    }

    /// Whether the leader has entries, and has committed none for too long.
    pub(crate) fn is_at_standstill(&self) -> bool {
        self.parts.standstill.of_leader()
    }

    pub fn overview(&self) -> Overview {
        self.parts.pages.overview()
    }

    /// Replaces [`Overview::note`].
    pub fn set_note(&self, note: serde_json::Value) {
        self.parts.pages.set_note(note);
    }

    pub fn metrics(&self) -> &Arc<Metrics> {
        &self.parts.replica.metrics
    }

    /// Number of proposals in flight.
    pub fn proposals_pending(&self) -> usize {
        self.parts.proposer.pending()
    }

    /// Updates the gauges for connections to other members.
    pub fn update_peer_metrics(&self) {
        let replica = &self.parts.replica;
        let peers = &replica.metrics.peers;
        let me = replica.config.id.to_string();
        let known = self.members().len().saturating_sub(1);
        peers
            .known
            .with_label_values(&[&me])
            .set(i64::try_from(known).unwrap_or(i64::MAX));

        peers.active.reset();
        for member in replica.clients.connected() {
            peers
                .active
                .with_label_values(&[&me, &member.to_string()])
                .inc();
        }
    }
}
