//! Knows since which revision the store has served, so that a new leader can tell a quick election
//! from an outage.
//!
//! Only a member that has watched can know. Nodes find a server again within moments of an outage's
//! end, so their Leases look the same after both.

use std::time::{Duration, Instant};

use kontiki_control::polling;
use kontiki_store::member::Member;
use tokio::sync::watch;

/// Time without a leader, or without running, from which nodes could not be heard.
const OUTAGE_MIN: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// `None` during an outage.
pub fn follow(member: Member) -> watch::Receiver<Option<u64>> {
    let (steady_revision, receiver) = watch::channel(None);
    tokio::spawn(async move {
        loop {
            // A member that has just started may lag.
            while member.read_barrier().await.is_err() {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
            steady_revision.send_replace(member.reader().revision().0.try_into().ok());

            await_outage(&member).await;
            steady_revision.send_replace(None);
        }
    });
    receiver
}

async fn await_outage(member: &Member) {
    let leadership = member.leadership();
    let mut led_at = Instant::now();
    while led_at.elapsed() < OUTAGE_MIN {
        if leadership.borrow().leader.is_some() {
            led_at = Instant::now();
        }
        polling::tick(POLL_INTERVAL).await;
    }
}
