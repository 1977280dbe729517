//! Watchers, and the time it takes to send their responses.

use std::time::Duration;

use prometheus::{Histogram, IntCounter, IntGauge, Registry};

use super::{counter, doubling, gauge, histogram};

#[derive(Clone)]
pub struct WatchMetrics {
    pub events_sent: IntCounter,
    pub watchers: IntGauge,
    pub streams: IntGauge,
    /// Watchers that are still reading history.
    pub slow_watchers: IntGauge,
    /// Time to send a response, and the same divided by its events.
    pub response_s: Histogram,
    pub response_per_event_s: Histogram,
    /// Time to answer a client's request to create or cancel a watcher.
    pub reply_s: Histogram,
    /// Time to send one round of progress notifications to idle watchers.
    pub progress_s: Histogram,
}

/// The content of a watch response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Carries {
    /// Events. Zero for progress notifications, and for cancellation because of compaction.
    Events(usize),
    /// The answer to a client's request to create or cancel a watcher.
    Reply,
}

impl WatchMetrics {
    pub(super) fn new(r: &Registry) -> Self {
        // Always zero: watchers fetch events only when they can send them, so none are pending.
        gauge(
            r,
            "etcd_debugging_mvcc_pending_events_total",
            "Total number of pending events to be sent.",
        );

        let seconds = |name: &str, help: &str| {
            histogram(
                r,
                &format!("etcd_debugging_server_watch_send_loop_{name}_seconds"),
                help,
                doubling(0.001, 14),
            )
        };
        Self {
            events_sent: counter(
                r,
                "etcd_debugging_mvcc_events_total",
                "Total number of events sent by this member.",
            ),
            watchers: gauge(
                r,
                "etcd_debugging_mvcc_watcher_total",
                "Total number of watchers.",
            ),
            streams: gauge(
                r,
                "etcd_debugging_mvcc_watch_stream_total",
                "Total number of watch streams.",
            ),
            slow_watchers: gauge(
                r,
                "etcd_debugging_mvcc_slow_watcher_total",
                "Total number of unsynced slow watchers.",
            ),
            response_s: seconds(
                "watch_stream_duration",
                "The duration of sending a response with all its events, from reading them to passing them to the connection.",
            ),
            response_per_event_s: seconds(
                "watch_stream_duration_per_event",
                "The same, for each of the events.",
            ),
            reply_s: seconds(
                "control_stream_duration",
                "The duration of sending the answer to a create or cancel request.",
            ),
            progress_s: seconds(
                "progress_duration",
                "The duration of one round of progress notifications.",
            ),
        }
    }

    /// Records responses that were sent together; each is charged an equal share of the time.
    pub(crate) fn note_sent(&self, took: Duration, responses: &[Carries]) {
        let each = took.as_secs_f64() / responses.len().max(1) as f64;
        let events = || {
            responses.iter().filter_map(|carries| match carries {
                Carries::Events(events) => Some(*events as u64),
                Carries::Reply => None,
            })
        };

        let replies = responses
            .iter()
            .filter(|carries| **carries == Carries::Reply);
        observe_all(&self.reply_s, replies.map(|_| each));
        observe_all(&self.response_s, events().map(|_| each));
        observe_all(
            &self.response_per_event_s,
            events()
                .filter(|count| *count > 0)
                .map(|count| each / count as f64),
        );
        self.events_sent.inc_by(events().sum());
    }
}

/// One change can notify thousands of watchers, so several values are collected locally and flushed
/// once.
fn observe_all(histogram: &Histogram, mut values: impl Iterator<Item = f64>) {
    let Some(first) = values.next() else { return };
    let Some(second) = values.next() else {
        return histogram.observe(first);
    };
    // Flushed when it is dropped.
    let aside = histogram.local();
    [first, second]
        .into_iter()
        .chain(values)
        .for_each(|value| aside.observe(value));
}
