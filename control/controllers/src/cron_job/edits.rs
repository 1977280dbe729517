//! Remembers when schedules were edited, so that their earlier times do not count as missed.
//!
//! No object records that. As in Kubernetes, a new leader or the next change of the CronJob starts
//! a Job for the latest such time after all.

use std::collections::HashMap;

use k8s_openapi::api::batch::v1::CronJob;
use k8s_openapi::jiff::Timestamp;
use kontiki_informers::object::Object;
use kontiki_informers::resource::Key;
use parking_lot::Mutex;

#[derive(Debug, Default)]
pub(super) struct Edits(Mutex<HashMap<Key, Seen>>);

#[derive(Debug)]
struct Seen {
    resource_version: String,
    schedule: String,
    time_zone: Option<String>,
    edited_at: Option<Timestamp>,
}

impl Edits {
    /// When the latest change was seen, if it was one of the schedule or its time zone.
    pub(super) fn observe(&self, cron_job: &CronJob, now: Timestamp) -> Option<Timestamp> {
        let spec = &cron_job.spec;
        let current = |edited_at| Seen {
            resource_version: cron_job.resource_version().to_owned(),
            schedule: spec.schedule.clone(),
            time_zone: spec.time_zone.clone(),
            edited_at,
        };

        let mut all = self.0.lock();
        let seen = all.entry(cron_job.key()).or_insert_with(|| current(None));
        if seen.resource_version != cron_job.resource_version() {
            let is_edited = seen.schedule != spec.schedule || seen.time_zone != spec.time_zone;
            *seen = current(is_edited.then_some(now));
        }
        seen.edited_at
    }

    pub(super) fn forget(&self, key: &Key) {
        self.0.lock().remove(key);
    }
}
