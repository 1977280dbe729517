//! Enforces this member's space quota: rejects proposals that would exceed it and raises the
//! NOSPACE alarm.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use kontiki_api::etcdserverpb as pb;
use pb::AlarmType;
use pb::alarm_request::AlarmAction;

use super::Member;
use super::shared::Shared;
use crate::command::Command;
use crate::error::StoreError;
use crate::limits::{QUOTA_BYTES, QUOTA_BYTES_SUGGESTED, QUOTA_CHECK_INTERVAL};
use crate::maintenance::alarms::Alarm;
use crate::maintenance::quota::{self, Quota};

/// Parses the setting; warns if it exceeds etcd's recommendation.
pub(super) fn configured(setting: i64) -> Quota {
    if setting > QUOTA_BYTES_SUGGESTED {
        tracing::warn!(
            quota_bytes = setting,
            "quota exceeds the maximum value that etcd suggests"
        );
    }
    Quota::of(setting)
}

impl Shared {
    /// Checks `command` against the quota. If it is exceeded, the alarm is raised before this
    /// returns, so that every member rejects writes from then on.
    ///
    /// # Errors
    /// `NoSpace`.
    pub(super) async fn admit(&self, command: &Command) -> Result<(), StoreError> {
        let cost = quota::cost(command);
        if cost == 0 || !self.quota.is_exceeded(self.reader.size().total, cost) {
            return Ok(());
        }
        self.raise_no_space().await;
        Err(StoreError::NoSpace)
    }

    async fn raise_no_space(&self) {
        let alarm = Alarm::new(AlarmType::Nospace, self.config.id);
        if self.reader.agreed().alarms.cause(alarm).is_some()
            || self.raising_alarm.swap(true, Ordering::AcqRel)
        {
            return;
        }
        let size = self.reader.size().total;
        tracing::warn!(
            size,
            quota = self.quota.bytes(),
            "the space quota is exceeded"
        );
        let request = pb::AlarmRequest {
            action: AlarmAction::Activate.into(),
            member_id: self.config.id.0,
            alarm: AlarmType::Nospace.into(),
        };
        if let Err(error) = self.propose(&Command::Alarm(request)).await {
            // The next request retries.
            tracing::warn!(%error, "cannot raise the NOSPACE alarm");
        }
        self.raising_alarm.store(false, Ordering::Release);
    }

    /// Raises the alarm when writes through other members exceed this member's quota. It is raised
    /// once per crossing, so that an operator who disarms it has time to free space.
    pub(super) async fn watch_quota(self: Arc<Self>) {
        let mut was_exceeded = false;
        while self.pause(QUOTA_CHECK_INTERVAL).await {
            let is_exceeded = self.quota.is_exceeded(self.reader.size().total, 0);
            if is_exceeded && !was_exceeded {
                self.raise_no_space().await;
            }
            was_exceeded = is_exceeded;
            self.state_copies.expire();
        }
    }
}

impl Member {
    /// The configured quota, or the default.
    #[must_use]
    pub fn quota_bytes(&self) -> i64 {
        match self.shared.config.maintenance.quota_backend_bytes {
            0 => i64::try_from(QUOTA_BYTES).unwrap_or(i64::MAX),
            set => set,
        }
    }
}
