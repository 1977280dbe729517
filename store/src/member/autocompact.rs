//! Automatic compaction by the leader.

use std::time::Duration;

use kontiki_api::etcdserverpb as pb;

use super::propose::Proposer;
use super::replica::Replica;
use crate::command::Command;
use crate::error::StoreError;
use crate::io::clock::{Clock, SystemClock};
use crate::maintenance::autocompact::Schedule;

pub(super) async fn run(replica: &Replica, proposer: &Proposer) {
    let clock = SystemClock::default();
    let setting = replica.config.maintenance.auto_compaction;
    let Some(mut schedule) = Schedule::new(setting, clock.now(), replica.reader.revision().0)
    else {
        return;
    };

    while replica
        .pause(schedule.interval().max(Duration::from_millis(1)))
        .await
    {
        let leads = replica.leader().is_some_and(|leader| leader.is_self);
        let Some(revision) = schedule.tick(clock.now(), replica.reader.revision().0, leads) else {
            continue;
        };

        tracing::info!(revision, ?setting, "starting auto compaction");
        let command = Command::Compact(pb::CompactionRequest {
            revision,
            physical: false,
        });
        match proposer.propose(&command).await {
            // `Compacted`: a client has compacted further.
            Ok(_) | Err(StoreError::Compacted) => {
                schedule.done(clock.now(), revision);
                tracing::info!(revision, "completed auto compaction");
            }
            Err(error) => tracing::warn!(revision, %error, "failed auto compaction"),
        }
    }
}
