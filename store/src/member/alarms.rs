//! Follows alarms and cluster version: logs their changes and puts this member into quarantine.

use std::sync::Arc;

use kontiki_api::etcdserverpb as pb;
use tokio::sync::watch;

use super::propose::Proposer;
use super::replica::Replica;
use crate::command::{self, Command};
use crate::ids::MemberId;
use crate::maintenance::alarms::Alarm;
use crate::state::agreed::Agreed;

/// Whether this member rejects requests, because its hash differs from the majority's.
pub(super) struct Quarantine {
    replica: Arc<Replica>,
    proposer: Arc<Proposer>,
    is_raised: watch::Sender<bool>,
}

impl Quarantine {
    pub(super) fn new(replica: &Arc<Replica>, proposer: &Arc<Proposer>) -> Self {
        let alarms = replica.reader.agreed().alarms;
        Self {
            replica: replica.clone(),
            proposer: proposer.clone(),
            is_raised: watch::Sender::new(alarms.quarantines(replica.config.id)),
        }
    }

    pub(super) async fn follow_agreed(&self) {
        let mut version = self.replica.reader.agreed_version();
        let mut known = self.replica.reader.agreed();
        loop {
            tokio::select! {
                biased;
                () = self.replica.stop.cancelled() => return,
                changed = version.changed() => if changed.is_err() { return },
            }

            let now = self.replica.reader.agreed();
            self.is_raised
                .send_replace(now.alarms.quarantines(self.replica.config.id));
            report(&known, &now);
            known = now;
        }
    }

    pub(super) fn is_raised(&self) -> bool {
        *self.is_raised.borrow()
    }

    pub(super) fn subscribe(&self) -> watch::Receiver<bool> {
        self.is_raised.subscribe()
    }

    /// Raises or clears the quarantine of `member`; returns whether that succeeded.
    pub(super) async fn set(&self, member: MemberId, raised: bool) -> bool {
        match self
            .proposer
            .propose(&Command::Quarantine(command::Quarantine {
                member: member.0,
                raised,
            }))
            .await
        {
            Ok(_) => true,
            Err(error) => {
                tracing::warn!(%member, raised, %error, "cannot replicate the result of the corruption check");
                false
            }
        }
    }
}

/// All raised alarms.
pub(super) fn raised(agreed: &Agreed) -> Vec<pb::AlarmMember> {
    let alarms = agreed
        .alarms
        .matching(pb::AlarmType::None as i32, MemberId(0));
    alarms.into_iter().map(Alarm::to_message).collect()
}

fn report(known: &Agreed, now: &Agreed) {
    let all = |agreed: &Agreed| {
        agreed
            .alarms
            .matching(pb::AlarmType::None as i32, MemberId(0))
    };
    let before = all(known);
    let after = all(now);
    let name = |alarm: &Alarm| alarm.to_message().alarm().as_str_name();

    for alarm in after.iter().filter(|alarm| !before.contains(alarm)) {
        tracing::warn!(alarm = name(alarm), member = %alarm.member, "alarm raised");
    }
    for alarm in before.iter().filter(|alarm| !after.contains(alarm)) {
        tracing::info!(alarm = name(alarm), member = %alarm.member, "alarm disarmed");
    }

    if known.cluster_version != now.cluster_version
        && let Some(to) = now.cluster_version
    {
        let from = known
            .cluster_version
            .map_or_else(|| "not_decided".to_owned(), |from| from.to_string());
        tracing::info!(from, to = %to, "updated cluster version");
        if now.downgrade == Some(to) {
            tracing::info!(target_version = %to, "The server is ready to downgrade");
        }
    }
}
