//! Keeps a store near its quota compacted, and ends the alarm NOSPACE once there is room again.
//! With etcd, that takes an operator and three commands.
//!
//! Deleted objects count for the quota until their revisions are compacted, which otherwise takes
//! five to ten minutes. `kontiki store` does none of this, since its clients may need those
//! revisions.

use std::time::{Duration, Instant};

use kontiki_admin::quota::{DISARM_BELOW_PERCENT, NEAR_PERCENT};
use kontiki_api::etcdserverpb as pb;
use kontiki_control::polling;
use kontiki_control::storage::Storage;
use kontiki_store::command::Command;
use kontiki_store::member::Member;
use pb::alarm_request::AlarmAction;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// What a store near its quota keeps, for the pages of lists and for watches that reconnect.
const RETENTION: Duration = Duration::from_secs(10);

/// Never returns. What fails is tried again.
pub async fn relieve(member: Member, storage: Storage) {
    let mut compactor = Compactor {
        storage,
        sample: None,
        compacted: 0,
    };
    loop {
        polling::tick(CHECK_INTERVAL).await;
        if !member.leadership().borrow().is_self {
            continue;
        }

        let mut alarms = member.alarms();
        alarms.retain(|alarm| alarm.alarm() == pb::AlarmType::Nospace);
        let percent = used_percent(&member);
        if percent >= NEAR_PERCENT {
            // Once the alarm is raised, space matters more than history.
            compactor
                .tick(if alarms.is_empty() {
                    RETENTION
                } else {
                    Duration::ZERO
                })
                .await;
        }
        if percent < DISARM_BELOW_PERCENT {
            disarm(&member, alarms).await;
        }
    }
}

/// A negative quota is none.
fn used_percent(member: &Member) -> u64 {
    let quota_bytes = u64::try_from(member.quota_bytes()).unwrap_or(u64::MAX);
    member.reader().size().total.saturating_mul(100) / quota_bytes.max(1)
}

struct Compactor {
    storage: Storage,
    /// Where to compact next.
    sample: Option<Sample>,
    compacted: i64,
}

/// The newest revision at some time.
struct Sample {
    taken: Instant,
    revision: i64,
}

impl Compactor {
    async fn tick(&mut self, retention: Duration) {
        let due = self
            .sample
            .take_if(|sample| sample.taken.elapsed() >= retention);
        if let Some(Sample { revision, .. }) = due
            && revision > self.compacted
        {
            match self.storage.compact(revision).await {
                Ok(()) => self.compacted = revision,
                Err(failure) => tracing::debug!(%failure, "cannot compact the store"),
            }
        }

        if self.sample.is_none() {
            self.sample = self.storage.revision().await.ok().map(|revision| Sample {
                taken: Instant::now(),
                revision,
            });
        }
    }
}

/// Disarms the alarms, also those of other members, which may be down or removed.
async fn disarm(member: &Member, alarms: Vec<pb::AlarmMember>) {
    for pb::AlarmMember { member_id, alarm } in alarms {
        let request = pb::AlarmRequest {
            action: AlarmAction::Deactivate.into(),
            member_id,
            alarm,
        };
        if let Err(error) = member.propose(Command::Alarm(request)).await {
            tracing::debug!(%error, "cannot disarm the alarm NOSPACE");
        }
    }
}
