//! Lets the followers replace a leader behind a congested link (bufferbloat).
//!
//! Where all packets share one long queue, small messages wait as long as large ones. That looks
//! like distance, so every timeout stretches, and whatever the leader might do about it waits in
//! the same queue. The followers still reach each other quickly, so they decide: one that finds the
//! link congested asks for pre-votes, and grants them. Nothing happens unless a quorum agrees.

use std::sync::Arc;
use std::time::Duration;

use super::replica::Replica;
use crate::ids::MemberId;
use crate::io::time::{Instant, timeout};
use crate::limits::{CONGESTION_RATIO, CONGESTION_WINDOW, PEER_BYTES_PER_SECOND_MIN};
use crate::transport::client::Client;

/// Whether `member` leads, and has lately become much slower to reach than a quorum without it.
pub(super) fn is_suspect(replica: &Replica, member: MemberId) -> bool {
    let now = Instant::now();
    let delay = replica.links.to(member).delay(now);
    if delay <= replica.links.to(member).delay_max() || planted!(QueueTakenForDistance) {
        return false;
    }

    // If all links are slow, another leader would be no better.
    let is_near = |voter: &MemberId| {
        *voter == replica.config.id
            || CONGESTION_RATIO * replica.links.to(*voter).delay(now) < delay
    };
    let raft = replica.raft.state();
    let voters = || raft.membership.voter_ids();
    raft.leader == Some(member) && 2 * voters().filter(is_near).count() > voters().count()
}

/// Whether this member wants to replace `leader`, although it still hears from it.
pub(super) fn is_confirmed(replica: &Replica, leader: MemberId) -> bool {
    let is_congested = leader != replica.config.id && replica.links.to(leader).is_congested;
    is_congested && is_suspect(replica, leader)
}

/// Tests the link to a suspect, and records the result.
pub(super) async fn test(replica: &Replica, client: Arc<Client>) {
    let member = client.member();
    let is_congested = stays_congested(replica, &client).await;

    let was_congested = std::mem::replace(&mut replica.links.to(member).is_congested, is_congested);
    if is_congested && !was_congested {
        tracing::warn!(%member, "the link to the leader is congested: asking for an election");
    }
}

async fn stays_congested(replica: &Replica, client: &Client) -> bool {
    let link = || replica.links.to(client.member());
    let window = CONGESTION_WINDOW.max(2 * replica.config.timing.election_max);
    let delay_max = link().delay_max();
    let started = Instant::now();
    let received_before = client.traffic().received_bytes.get();

    // The kernel of a leader that is only busy still answers at once.
    while started.elapsed() < window {
        if timeout(delay_max, client.ping()).await.is_ok() {
            return false;
        }
    }

    // Plain silence is left to the election timer, which knows about hiccups.
    let received = client.traffic().received_bytes.get() - received_before;
    let is_alive = received > 0 || link().latest() > delay_max;
    // A link that is full of entries is at work, and a successor would fill its own. The followers
    // share it, and not evenly.
    let followers = replica.member_ids().len().max(2) as u64 - 1;
    let share = PEER_BYTES_PER_SECOND_MIN / (2 * followers);
    let is_trickle = Duration::from_millis(1000 * received / share) < started.elapsed();
    is_alive && is_trickle
}
