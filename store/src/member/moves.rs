//! Gives a member whose address has changed its new peer URLs.
//!
//! It cannot simply propose them: the leader calls it at the old address, so it knows no leader,
//! and the others may have no quorum without it. It therefore announces the URLs to each member
//! that it can reach. That one uses them from then on, and proposes the change.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;

use super::member_list;
use super::membership_changes::MembershipChanges;
use super::replica::Replica;
use crate::error::StoreError;
use crate::ids::MemberId;
use crate::limits::MOVE_ANNOUNCE_INTERVAL;
use crate::transport::client::call_url_with;
use crate::transport::{Answer, Kind};
use crate::{cluster, codec};

pub(super) struct Moves {
    replica: Arc<Replica>,
    changes: Arc<MembershipChanges>,
}

impl Moves {
    pub(super) fn new(replica: &Arc<Replica>, changes: &Arc<MembershipChanges>) -> Self {
        Self {
            replica: replica.clone(),
            changes: changes.clone(),
        }
    }

    pub(super) fn listed_urls(&self, member: MemberId) -> Vec<String> {
        self.replica
            .reader
            .members()
            .get(member)
            .map(|member| member.peer_ur_ls.clone())
            .unwrap_or_default()
    }

    /// See [`super::Member::move_to`].
    pub(super) async fn move_to(
        &self,
        peer_urls: &[String],
        seeds: &[String],
    ) -> Result<(), StoreError> {
        let urls = cluster::peer_urls(peer_urls)?;
        while self.listed_urls(self.replica.config.id) != urls {
            self.announce(&urls, seeds).await;
            if self.replica.leader().is_some() {
                match self
                    .changes
                    .update_member(self.replica.config.id, urls.clone())
                    .await
                {
                    Err(error @ StoreError::PeerUrlExists) => return Err(error),
                    Err(error) => {
                        tracing::debug!(%error, "cannot change this member's peer URLs yet, retrying")
                    }
                    Ok(()) => break,
                }
            }
            if !self.replica.pause(MOVE_ANNOUNCE_INTERVAL).await {
                return Err(StoreError::Stopped);
            }
        }
        Ok(())
    }

    async fn announce(&self, urls: &[String], seeds: &[String]) {
        let others = member_list::applied(&self.replica)
            .members
            .into_iter()
            .filter(|member| member.id != self.replica.config.id);
        let known = others
            .flat_map(|member| member.peer_urls)
            .chain(self.replica.clients.announced_urls());
        let targets: BTreeSet<String> = known
            .chain(seeds.iter().cloned())
            .filter(|url| !urls.contains(url))
            .collect();
        let body: Bytes = codec::encode(&urls).into();
        let (dialer, me) = (self.replica.clients.dialer(), self.replica.clients.me());
        let timeout = self.replica.links.stretch(MOVE_ANNOUNCE_INTERVAL);
        let call = |url| call_url_with(dialer, me, url, (Kind::Moved, body.clone()), timeout);
        // Those that fail are called again in the next round.
        futures::future::join_all(targets.iter().map(String::as_str).map(call)).await;
    }

    pub(super) fn handle_move(&self, member: MemberId, body: &[u8]) -> Answer {
        let urls: Vec<String> = codec::decode(body).map_err(|error| error.to_string())?;
        let urls = cluster::peer_urls(&urls).map_err(|error| error.to_string())?;
        let listed = self.listed_urls(member);
        if listed.is_empty() || member == self.replica.config.id {
            return Err("not another member of this cluster".to_owned());
        }
        if self.replica.clients.follow_move(member, &urls) {
            tracing::info!(%member, urls = urls.join(","), "a member has announced new peer URLs");
        }
        if listed != urls && self.replica.leader().is_some() {
            let changes = self.changes.clone();
            self.replica.tasks.spawn(async move {
                if let Err(error) = changes.update_member(member, urls).await {
                    tracing::debug!(%member, %error, "cannot change a member's peer URLs yet");
                }
            });
        }
        Ok(Bytes::new())
    }
}
