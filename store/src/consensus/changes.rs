//! Notifies of elections and of changes to the membership.
//!
//! openraft's server metrics also change with each message from the leader. One task filters those
//! out, so that they do not wake every loop of a follower.

use openraft::alias::WatchReceiverOf;
use openraft::async_runtime::watch::WatchReceiver as _;
use openraft::metrics::RaftServerMetrics;
use tokio::sync::watch;

use super::raft::RaftError;
use super::types::{LogId, Types, Vote};
use crate::ids::MemberId;
use crate::io::task::spawn;

pub(super) type ServerMetrics = WatchReceiverOf<Types, RaftServerMetrics<Types>>;

/// Notifies of changes to [`ServerState`](super::raft::ServerState).
pub struct ServerChanges(watch::Receiver<Summary>);

/// Tells two server states apart.
#[derive(PartialEq)]
struct Summary {
    leader: Option<MemberId>,
    vote: Vote,
    membership: Option<LogId>,
    committed_membership: Option<LogId>,
}

impl ServerChanges {
    /// Follows `metrics` until Raft stops.
    #[allow(clippy::disallowed_methods, reason = "the task ends with Raft")]
    pub(super) fn follow(mut metrics: ServerMetrics) -> Self {
        let (sender, receiver) = watch::channel(Summary::of(&metrics));
        spawn(async move {
            while metrics.changed().await.is_ok() {
                let now = Summary::of(&metrics);
                if *sender.borrow() != now {
                    sender.send_replace(now);
                }
            }
        });
        Self(receiver)
    }

    /// Returns another receiver, which has seen the changes so far.
    pub(super) fn subscribe(&self) -> Self {
        let mut receiver = self.0.clone();
        receiver.mark_unchanged();
        Self(receiver)
    }

    /// # Errors
    /// When Raft has stopped.
    pub async fn changed(&mut self) -> Result<(), RaftError> {
        self.0
            .changed()
            .await
            .map_err(|_| RaftError::new("raft has stopped"))
    }
}

impl Summary {
    fn of(metrics: &ServerMetrics) -> Self {
        let metrics = metrics.borrow_watched();
        Self {
            leader: metrics.current_leader,
            vote: metrics.vote,
            membership: *metrics.membership_config.log_id(),
            committed_membership: *metrics.committed_membership_config.log_id(),
        }
    }
}
