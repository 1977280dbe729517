//! Limits the Normal Events about one object, with the numbers of client-go's spam filter.
//!
//! A ReplicaSet of 500 pods would otherwise write 500 Events that say "Created pod". Unlike
//! upstream, warnings always pass: they tell why something is stuck.

use std::collections::{HashMap, VecDeque};

use k8s_openapi::jiff::Timestamp;
use kontiki_rules::events::EventRecord;

use crate::limits::{EVENT_BURST_MAX, EVENT_REFILL_PERIOD, EVENT_SERIES_MAX};

/// The component, and the uid of the object.
type Source = (&'static str, String);

#[derive(Debug, Default)]
pub(super) struct SpamFilter {
    /// A token bucket for each source, as the time at which it is full again.
    full_at: HashMap<Source, Timestamp>,
    order: VecDeque<Source>,
}

impl SpamFilter {
    pub(super) fn admits(&mut self, record: &EventRecord, now: Timestamp) -> bool {
        if record.warning {
            return true;
        }
        let Some(uid) = &record.about.uid else {
            return true;
        };

        if self.order.len() > EVENT_SERIES_MAX
            && let Some(oldest) = self.order.pop_front()
        {
            self.full_at.remove(&oldest);
        }

        let full_at = self
            .full_at
            .entry((record.component, uid.clone()))
            .or_insert_with_key(|source| {
                self.order.push_back(source.clone());
                now
            });

        // A token bucket, kept as the time at which it is full again.
        let next = now.max(*full_at) + EVENT_REFILL_PERIOD;
        let has_token = next <= now + EVENT_REFILL_PERIOD * EVENT_BURST_MAX;
        if has_token {
            *full_at = next;
        }
        has_token
    }
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::core::v1::ObjectReference;

    use super::*;

    fn at(seconds: i64) -> Timestamp {
        Timestamp::from_second(1_700_000_000 + seconds).unwrap()
    }

    #[test]
    fn an_object_gets_25_normal_events_and_then_one_in_five_minutes() {
        let mut filter = SpamFilter::default();
        let mut admitted = |uid: &str, warning, second| {
            let about = ObjectReference {
                uid: Some(uid.to_owned()),
                ..ObjectReference::default()
            };
            let record = EventRecord {
                about,
                component: "c",
                warning,
                reason: "R",
                message: String::new(),
            };
            (0..100)
                .filter(|_| filter.admits(&record, at(second)))
                .count()
        };
        assert_eq!(
            [
                admitted("a", false, 0),
                admitted("a", false, 299),
                admitted("a", false, 300)
            ],
            [25, 0, 1]
        );
        assert_eq!(
            [admitted("a", true, 300), admitted("b", false, 300)],
            [100, 25]
        );
    }
}
