//! Detects that this member has been removed from the cluster, and lets it stop.
//!
//! A running member applies its own removal, but stays until it no longer counts for Raft's quorum,
//! which must commit the removal. A member that was down meanwhile is rejected by its peers. It has
//! to call them to find out, because no leader contacts it any more.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use tokio_util::sync::CancellationToken;

use super::replica::Replica;
use crate::cluster::Address;
use crate::ids::MemberId;
use crate::io::time::sleep;
use crate::limits::{IS_KNOWN_TIMEOUT, LEAVE_PAUSE, REMOVAL_CHECK_INTERVAL};
use crate::transport::{Kind, Lane};

pub(super) struct Removal {
    replica: Arc<Replica>,
    /// Cancelled once this member has been removed from the cluster and can be shut down.
    pub(super) removed: CancellationToken,
}

impl Removal {
    pub(super) fn new(replica: &Arc<Replica>) -> Self {
        Self {
            replica: replica.clone(),
            removed: CancellationToken::new(),
        }
    }

    /// Cancels `removed` once this member is removed. Until then, keeps the clients' addresses up
    /// to date.
    pub(super) async fn run(&self) {
        let mut table = self.replica.reader.members_version();
        let mut raft = self.replica.raft.changes();
        let rejected = self.replica.clients.removed().clone();

        while !self.has_left() && !rejected.is_cancelled() {
            self.refresh_addresses();
            tokio::select! {
                biased;
                () = self.replica.stop.cancelled() => return,
                changed = table.changed() => if changed.is_err() { return },
                changed = raft.changed() => if changed.is_err() { return },
                () = rejected.cancelled() => {}
                () = sleep(REMOVAL_CHECK_INTERVAL) => {
                    if self.replica.leader().is_none() || self.is_removed() {
                        self.call_all().await;
                    }
                }
            }
        }

        tracing::warn!("the member has been permanently removed from the cluster");
        // Responses that are under way, such as that to the removal itself, may still go out.
        tokio::select! {
            biased;
            () = self.replica.stop.cancelled() => {}
            () = sleep(LEAVE_PAUSE) => {}
        }
        self.removed.cancel();
    }

    fn is_removed(&self) -> bool {
        self.replica
            .reader
            .members()
            .is_removed(self.replica.config.id)
    }

    /// Whether the committed configuration no longer has this member as a voter.
    fn has_left(&self) -> bool {
        let committed = self.replica.raft.state().committed_membership;
        self.is_removed()
            && committed.log_id().is_some()
            && !committed
                .voter_ids()
                .any(|voter| voter == self.replica.config.id)
    }

    fn refresh_addresses(&self) {
        self.replica
            .raft
            .state()
            .membership
            .nodes()
            .for_each(|(id, address)| self.replica.clients.refresh(*id, address));
    }

    /// Calls all other members. One that knows of the removal rejects the connection, which
    /// [`Clients::removed`] reports.
    ///
    /// [`Clients::removed`]: crate::transport::client::Clients::removed
    async fn call_all(&self) {
        // The flags also name members, in case the table is still empty.
        let mut others: BTreeMap<MemberId, Vec<String>> = self
            .replica
            .config
            .peers
            .iter()
            .map(|(id, peer)| (*id, peer.peer_urls.clone()))
            .collect();
        others.extend(
            self.replica
                .reader
                .members()
                .iter()
                .map(|(id, member)| (id, member.peer_ur_ls.clone())),
        );
        others.remove(&self.replica.config.id);

        let calls = others.into_iter().map(|(id, peer_urls)| {
            let client = self
                .replica
                .clients
                .get(id, &Address { peer_urls }, Lane::Control);
            async move {
                client
                    .call(
                        Kind::IsKnown,
                        Bytes::new(),
                        self.replica.links.stretch(IS_KNOWN_TIMEOUT),
                    )
                    .await
            }
        });
        futures::future::join_all(calls).await;
    }
}
