//! Follows alarms and cluster version: logs their changes and puts this member into quarantine.

use std::sync::Arc;

use kontiki_api::etcdserverpb as pb;
use tokio::sync::watch;

use super::Member;
use super::shared::Shared;
use crate::ids::MemberId;
use crate::maintenance::alarms::Alarm;
use crate::state::agreed::Agreed;

impl Shared {
    pub(super) async fn follow_agreed(self: Arc<Self>) {
        let mut version = self.reader.agreed_version();
        let mut known = self.reader.agreed();
        loop {
            tokio::select! {
                biased;
                () = self.stop.cancelled() => return,
                changed = version.changed() => if changed.is_err() { return },
            }
            let now = self.reader.agreed();
            self.quarantined
                .send_replace(now.alarms.quarantines(self.config.id));
            report(&known, &now);
            known = now;
        }
    }

    pub(super) fn is_quarantined(&self) -> bool {
        *self.quarantined.borrow()
    }
}

fn report(known: &Agreed, now: &Agreed) {
    let all = |agreed: &Agreed| {
        agreed
            .alarms
            .matching(pb::AlarmType::None as i32, MemberId(0))
    };
    let (before, after) = (all(known), all(now));
    let name = |alarm: &Alarm| alarm.to_message().alarm().as_str_name();
    for alarm in after.iter().filter(|alarm| !before.contains(alarm)) {
        tracing::warn!(alarm = name(alarm), member = %alarm.member, "alarm raised");
    }
    for alarm in before.iter().filter(|alarm| !after.contains(alarm)) {
        tracing::info!(alarm = name(alarm), member = %alarm.member, "alarm disarmed");
    }
    if let Some(to) = now
        .cluster_version
        .filter(|_| known.cluster_version != now.cluster_version)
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

impl Member {
    /// The replicated alarms, cluster version and downgrade.
    #[must_use]
    pub fn agreed(&self) -> Agreed {
        self.shared.reader.agreed()
    }

    /// All raised alarms.
    #[must_use]
    pub fn alarms(&self) -> Vec<pb::AlarmMember> {
        let alarms = self
            .agreed()
            .alarms
            .matching(pb::AlarmType::None as i32, MemberId(0));
        alarms.into_iter().map(Alarm::to_message).collect()
    }

    /// Whether this member rejects requests because its data differs from the majority's.
    #[must_use]
    pub fn is_quarantined(&self) -> bool {
        self.shared.is_quarantined()
    }

    /// Notifies of changes to [`Member::is_quarantined`].
    #[must_use]
    pub fn quarantine(&self) -> watch::Receiver<bool> {
        self.shared.quarantined.subscribe()
    }
}
