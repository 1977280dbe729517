//! Enforces this member's space quota: rejects proposals that would exceed it and raises the
//! NOSPACE alarm.

use std::sync::Arc;

use kontiki_api::etcdserverpb as pb;
use pb::AlarmType;
use pb::alarm_request::AlarmAction;
use tokio::sync::Mutex;

use super::MemberConfig;
use super::propose::Proposer;
use super::replica::Replica;
use crate::command::Command;
use crate::error::StoreError;
use crate::limits::{QUOTA_BYTES, QUOTA_BYTES_SUGGESTED, QUOTA_CHECK_INTERVAL};
use crate::maintenance::alarms::Alarm;
use crate::maintenance::quota::{self, Quota};

/// Parses the setting; warns if it exceeds the tested size.
fn configured(setting: i64) -> Quota {
    if setting > QUOTA_BYTES_SUGGESTED {
        tracing::warn!(
            quota_bytes = setting,
            tested_bytes = QUOTA_BYTES_SUGGESTED,
            "quota exceeds the maximum value that has been tested"
        );
    }
    Quota::of(setting)
}

pub(super) struct SpaceQuota {
    replica: Arc<Replica>,
    proposer: Arc<Proposer>,
    quota: Quota,
    /// Held while a NOSPACE alarm is proposed. A flag would stay set if that request were
    /// cancelled.
    raising_alarm: Mutex<()>,
}

impl SpaceQuota {
    pub(super) fn new(replica: &Arc<Replica>, proposer: &Arc<Proposer>) -> Self {
        Self {
            replica: replica.clone(),
            proposer: proposer.clone(),
            quota: configured(replica.config.maintenance.quota_backend_bytes),
            raising_alarm: Mutex::new(()),
        }
    }

    /// Checks `command` against the quota. If it is exceeded, the alarm is raised before this
    /// returns, so that every member rejects writes from then on.
    ///
    /// # Errors
    /// `NoSpace`.
    pub(super) async fn admit(&self, command: &Command) -> Result<(), StoreError> {
        let cost = quota::cost(command);
        if cost == 0
            || !self
                .quota
                .is_exceeded(self.replica.reader.size().total, cost)
        {
            return Ok(());
        }

        self.raise_no_space().await;
        Err(StoreError::NoSpace)
    }

    async fn raise_no_space(&self) {
        let alarm = Alarm::new(AlarmType::Nospace, self.replica.config.id);
        if self.replica.reader.agreed().alarms.cause(alarm).is_some() {
            return;
        }
        let Ok(_raising) = self.raising_alarm.try_lock() else {
            return;
        };

        let size = self.replica.reader.size().total;
        tracing::warn!(
            size,
            quota = self.quota.bytes(),
            "the space quota is exceeded"
        );

        let request = pb::AlarmRequest {
            action: AlarmAction::Activate.into(),
            member_id: self.replica.config.id.0,
            alarm: AlarmType::Nospace.into(),
        };
        if let Err(error) = self.proposer.propose(&Command::Alarm(request)).await {
            // The next request retries.
            tracing::warn!(%error, "cannot raise the NOSPACE alarm");
        }
    }

    /// Raises the alarm when writes through other members exceed this member's quota. It is raised
    /// once per crossing, so that an operator who disarms it has time to free space.
    pub(super) async fn run(&self) {
        let mut was_exceeded = false;
        while self.replica.pause(QUOTA_CHECK_INTERVAL).await {
            let is_exceeded = self.quota.is_exceeded(self.replica.reader.size().total, 0);
            if is_exceeded && !was_exceeded {
                self.raise_no_space().await;
            }
            was_exceeded = is_exceeded;
        }
    }
}

/// The configured quota, or the default.
pub(super) fn reported_bytes(config: &MemberConfig) -> i64 {
    match config.maintenance.quota_backend_bytes {
        0 => i64::try_from(QUOTA_BYTES).unwrap_or(i64::MAX),
        set => set,
    }
}
