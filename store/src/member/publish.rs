//! Publishes this member's name and client URLs to the cluster.

use std::sync::Arc;

use kontiki_api::etcdserverpb as pb;

use super::shared::Shared;
use crate::command::Command;
use crate::limits::JOIN_PAUSE;

impl Shared {
    pub(super) async fn publish(self: Arc<Self>) {
        let me = (self.config.name.clone(), self.config.client_urls.clone());
        // A command that runs a stopped member has neither, and leaves the server's in place.
        if me.0.is_empty() && me.1.is_empty() {
            return;
        }
        loop {
            if self.read_barrier().await.is_ok() && self.confirm_or_pause().await {
                if self.reader.member_attributes(self.config.id).as_ref() == Some(&me) {
                    return;
                }
                let peer_urls = self
                    .address(self.config.id)
                    .map(|address| address.peer_urls)
                    .unwrap_or_default();
                let member = pb::Member {
                    id: self.config.id.0,
                    name: me.0.clone(),
                    peer_ur_ls: peer_urls,
                    client_ur_ls: me.1.clone(),
                    is_learner: false,
                };
                match self.propose(&Command::PublishMember(member)).await {
                    Ok(_) => return,
                    Err(error) => {
                        tracing::debug!(%error, "cannot publish this member's name yet, retrying")
                    }
                }
            }
            if self.stop.is_cancelled() {
                return;
            }
        }
    }

    async fn confirm_or_pause(&self) -> bool {
        let Err(error) = self.confirm_log().await else {
            return true;
        };

        tracing::warn!(%error, "cannot record that this member is confirmed, retrying");
        self.pause(JOIN_PAUSE).await;
        false
    }
}
