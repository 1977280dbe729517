//! Publishes this member's name and client URLs to the cluster.

use std::sync::Arc;

use kontiki_api::etcdserverpb as pb;

use super::lost_log::LostLog;
use super::propose::Proposer;
use super::read_index::Reads;
use super::replica::Replica;
use crate::command::Command;
use crate::limits::JOIN_PAUSE;

pub(super) async fn run(
    replica: &Replica,
    reads: &Arc<Reads>,
    proposer: &Proposer,
    lost_log: &LostLog,
) {
    let name = &replica.config.name;
    let client_urls = &replica.config.client_urls;
    // A command that runs a stopped member has neither, and leaves the server's in place.
    if name.is_empty() && client_urls.is_empty() {
        return;
    }

    loop {
        // The barrier makes the comparison current, so an ordinary restart writes nothing.
        if reads.barrier().await.is_ok() && confirm_or_pause(replica, lost_log).await {
            let published = replica.reader.member_attributes(replica.config.id);
            if published == Some((name.clone(), client_urls.clone())) {
                return;
            }

            let peer_urls = replica
                .address(replica.config.id)
                .map(|address| address.peer_urls)
                .unwrap_or_default();
            let member = pb::Member {
                id: replica.config.id.0,
                name: name.clone(),
                peer_ur_ls: peer_urls,
                client_ur_ls: client_urls.clone(),
                is_learner: false,
            };
            match proposer.propose(&Command::PublishMember(member)).await {
                Ok(_) => return,
                Err(error) => {
                    tracing::debug!(%error, "cannot publish this member's name yet, retrying")
                }
            }
        }

        if replica.stop.is_cancelled() {
            return;
        }
    }
}

async fn confirm_or_pause(replica: &Replica, lost_log: &LostLog) -> bool {
    let Err(error) = lost_log.confirm_log().await else {
        return true;
    };

    tracing::warn!(%error, "cannot record that this member is confirmed, retrying");
    replica.pause(JOIN_PAUSE).await;
    false
}
