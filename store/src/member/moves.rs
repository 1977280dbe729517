//! Gives a member whose address has changed its new peer URLs.
//!
//! It cannot simply propose them: the leader calls it at the old address, so it knows no leader,
//! and the others may have no quorum without it. It therefore announces the URLs to each member
//! that it can reach. That one uses them from then on, and proposes the change.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;

use super::Member;
use super::shared::Shared;
use crate::error::StoreError;
use crate::ids::MemberId;
use crate::limits::MOVE_ANNOUNCE_INTERVAL;
use crate::transport::client::call_url_with;
use crate::transport::{Answer, Kind};
use crate::{cluster, codec};

impl Member {
    /// This member's peer URLs, as the cluster knows them.
    #[must_use]
    pub fn peer_urls(&self) -> Vec<String> {
        self.shared.listed_urls(self.shared.config.id)
    }

    /// Returns once the member table has these URLs for this member. `seeds` are peer URLs of
    /// members that may have moved too.
    ///
    /// # Errors
    /// `MemberUrlsInvalid`; `PeerUrlExists` when another member has one of them; `Stopped`.
    pub async fn move_to(&self, peer_urls: &[String], seeds: &[String]) -> Result<(), StoreError> {
        let (shared, urls) = (&self.shared, cluster::peer_urls(peer_urls)?);
        while self.peer_urls() != urls {
            shared.announce(&urls, seeds).await;
            if shared.leader().is_some() {
                match shared.update_member(shared.config.id, urls.clone()).await {
                    Err(error @ StoreError::PeerUrlExists) => return Err(error),
                    Err(error) => {
                        tracing::debug!(%error, "cannot change this member's peer URLs yet, retrying")
                    }
                    Ok(()) => break,
                }
            }
            if !shared.pause(MOVE_ANNOUNCE_INTERVAL).await {
                return Err(StoreError::Stopped);
            }
        }
        Ok(())
    }
}

impl Shared {
    fn listed_urls(&self, member: MemberId) -> Vec<String> {
        self.reader
            .members()
            .get(member)
            .map(|member| member.peer_ur_ls.clone())
            .unwrap_or_default()
    }

    async fn announce(&self, urls: &[String], seeds: &[String]) {
        let others = self
            .local_member_list()
            .members
            .into_iter()
            .filter(|member| member.id != self.config.id);
        let known = others
            .flat_map(|member| member.peer_urls)
            .chain(self.clients.announced_urls());
        let targets: BTreeSet<String> = known
            .chain(seeds.iter().cloned())
            .filter(|url| !urls.contains(url))
            .collect();
        let body: Bytes = codec::encode(&urls).into();
        let (dialer, me) = (self.clients.dialer(), self.clients.me());
        let timeout = self.links.stretch(MOVE_ANNOUNCE_INTERVAL);
        let call = |url| call_url_with(dialer, me, url, (Kind::Moved, body.clone()), timeout);
        // Those that fail are called again in the next round.
        futures::future::join_all(targets.iter().map(String::as_str).map(call)).await;
    }

    pub(super) fn handle_move(self: &Arc<Self>, member: MemberId, body: &[u8]) -> Answer {
        let urls: Vec<String> = codec::decode(body).map_err(|error| error.to_string())?;
        let urls = cluster::peer_urls(&urls).map_err(|error| error.to_string())?;
        let listed = self.listed_urls(member);
        if listed.is_empty() || member == self.config.id {
            return Err("not another member of this cluster".to_owned());
        }
        if self.clients.follow_move(member, &urls) {
            tracing::info!(%member, urls = urls.join(","), "a member has announced new peer URLs");
        }
        if listed != urls && self.leader().is_some() {
            let shared = self.clone();
            self.tasks.spawn(async move {
                if let Err(error) = shared.update_member(member, urls).await {
                    tracing::debug!(%member, %error, "cannot change a member's peer URLs yet");
                }
            });
        }
        Ok(Bytes::new())
    }
}
