//! Gives a member whose address has changed its new peer URLs.
//!
//! It cannot simply propose them: the leader calls it at the old address, so it knows no leader,
//! and the others may have no quorum without it. It therefore announces the URLs to each member
//! that it can reach. That one uses them from then on, and proposes the change. It refuses
//! while another process answers at the old address: the caller is then one of the `copies`.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;

use super::copies::Copies;
use super::member_list;
use super::membership_changes::MembershipChanges;
use super::refusal::{Handled, Refusal};
use super::replica::Replica;
use super::report::Incarnation;
use crate::error::StoreError;
use crate::ids::MemberId;
use crate::limits::MOVE_ANNOUNCE_INTERVAL;
use crate::transport::Kind;
use crate::transport::client::call_url_with;
use crate::{cluster, codec};

pub(super) struct Moves {
    replica: Arc<Replica>,
    changes: Arc<MembershipChanges>,
    copies: Arc<Copies>,
}

impl Moves {
    pub(super) fn new(
        replica: &Arc<Replica>,
        changes: &Arc<MembershipChanges>,
        copies: &Arc<Copies>,
    ) -> Self {
        Self {
            replica: replica.clone(),
            changes: changes.clone(),
            copies: copies.clone(),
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
            if self.announce(&urls, seeds).await && self.replica.leader().is_some() {
                match self
                    .changes
                    .update_member(self.replica.config.id, urls.clone())
                    .await
                {
                    // Two members that have swapped addresses would otherwise wait for each other.
                    Err(StoreError::PeerUrlExists) if self.is_in_the_way() => self.vacate().await,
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

    /// See [`super::Member::stay_at`].
    pub(super) async fn stay_at(&self, urls: &[String]) {
        let me = self.replica.config.id;
        while self.replica.pause(MOVE_ANNOUNCE_INTERVAL).await {
            // Other URLs in this member's own table are an administrator's choice.
            if self.replica.leader().is_some() || self.listed_urls(me) != urls {
                continue;
            }

            let reports = self.replica.links.reports(me);
            if reports.values().any(|unreached| unreached.contains(&me)) {
                self.announce(urls, &[]).await;
            }
        }
    }

    /// Whether another member waits for this one's old URLs, as when two have swapped addresses.
    fn is_in_the_way(&self) -> bool {
        let wanted = self.replica.clients.announced_urls();
        let listed = self.listed_urls(self.replica.config.id);
        listed.iter().any(|url| wanted.contains(url))
    }

    /// Gives up the old URLs for a placeholder. The others keep using the announced ones.
    async fn vacate(&self) {
        let me = self.replica.config.id;
        let placeholder = format!("https://moving-{me}.invalid:2380");
        if let Err(error) = self.changes.update_member(me, vec![placeholder]).await {
            tracing::debug!(%error, "cannot give up this member's old peer URLs yet, retrying");
        }
    }

    /// Returns whether this member may propose the move itself.
    async fn announce(&self, urls: &[String], seeds: &[String]) -> bool {
        // Including this member's old address, which another one may have now.
        let members = member_list::applied(&self.replica).members;
        let known = members
            .into_iter()
            .flat_map(|member| member.peer_urls)
            .chain(self.replica.clients.announced_urls());
        let targets: BTreeSet<String> = known
            .chain(seeds.iter().cloned())
            .filter(|url| !urls.contains(url))
            .collect();

        // Release 0.3.0 reads only the URLs.
        let body: Bytes = codec::encode(&(urls, self.copies.incarnation)).into();
        let dialer = self.replica.clients.dialer();
        let me = self.replica.clients.me();
        let timeout = self.replica.links.stretch(MOVE_ANNOUNCE_INTERVAL);
        let call = |url| call_url_with(dialer, me, url, (Kind::Moved, body.clone()), timeout);
        // Those that fail are called again in the next round.
        let answers = futures::future::join_all(targets.iter().map(String::as_str).map(call)).await;

        // Just after its start, a copy still takes its original's leader for its own.
        let is_held = answers.contains(&Err(Refusal::Held.as_received()));
        let leads = self.replica.leader().is_some_and(|leader| leader.is_self);
        leads || (!is_held && answers.iter().any(Result::is_ok))
    }

    pub(super) fn handle_move(&self, member: MemberId, body: &[u8]) -> Handled {
        let urls: Vec<String> = codec::decode(body)?;
        let urls = cluster::peer_urls(&urls)?;
        let listed = self.listed_urls(member);
        if listed.is_empty() || member == self.replica.config.id {
            return Err(Refusal::NotPeer);
        }

        // Release 0.3.0 sends no incarnation.
        let caller = codec::decode::<(Vec<String>, Incarnation)>(body).ok();
        if let Some(holder) = self.copies.holder_of(member)
            && caller.is_none_or(|(_, incarnation)| incarnation != holder.incarnation)
        {
            return Err(Refusal::Held);
        }

        if self.replica.clients.follow_move(member, &urls) && listed != urls {
            tracing::info!(%member, urls = urls.join(","), "a member has announced new peer URLs");
        }
        if listed != urls {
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
