//! What the `probes` have found about each other member: how far it is, whether it answers, whether
//! large messages reach it, and what it has reported.
//!
//! Timeouts follow the round trips found here. Nothing that is promised to clients rests on them:
//! an estimate that is wrong costs an election, or time.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use parking_lot::{MappedMutexGuard, Mutex, MutexGuard};

use super::report::{Holder, Incarnation, Promise, Report};
use crate::ids::MemberId;
use crate::io::time::Instant;
use crate::limits::{
    BASE_ROUND_TRIP_DRIFT, CALL_ROUND_TRIPS, CONGESTION_DELAY, HOLDER_SILENCE, PATH_TEST_ANSWERS,
    PATH_TESTS_BEFORE_WARNING, PEER_ROUND_TRIP_MAX, PEER_SILENCE,
};

/// The round trip is the median of this many.
const SAMPLES: usize = 3;

/// For each member that has reported, the members to which its calls do not get through.
pub(super) type Reports = BTreeMap<MemberId, BTreeSet<MemberId>>;

#[derive(Default)]
pub(super) struct Links(Mutex<BTreeMap<MemberId, Link>>);

#[derive(Default)]
pub(super) struct Link {
    /// The latest round trips, newest first.
    samples: Option<[Duration; SAMPLES]>,
    /// The shortest recent round trip: the distance without any queue.
    base: Option<Duration>,
    /// When the first probe since the last answer was started.
    unanswered_since: Option<Instant>,
    pub(super) answers: u64,
    /// Path tests in a row in which small messages got through, but a large one did not, or too
    /// slowly.
    failed_path_tests: u32,
    /// The latest verdict of `congestion`.
    pub(super) is_congested: bool,
    /// Whether the member's own latest probe has named a member that it does not reach.
    pub(super) has_complained: bool,

    // From its answers.
    unreached: Option<BTreeSet<MemberId>>,
    incarnation: Option<Incarnation>,
    pub(super) is_disk_stalled: bool,
    pub(super) commits_nothing: bool,
    pub(super) promise: Promise,
}

/// When a path test fails. It follows the round trip, which may change meanwhile.
pub(super) struct Deadline {
    since: Instant,
    round_trips: u32,
    answers: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum PathNews {
    Degraded,
    Recovered,
}

impl Link {
    pub(super) fn begin_probe(&mut self, now: Instant) {
        self.unanswered_since.get_or_insert(now);
    }

    pub(super) fn record(&mut self, round_trip: Duration, report: &Report) {
        let [newest, older, _] = self.samples.unwrap_or([round_trip; SAMPLES]);
        self.samples = Some([round_trip, newest, older]);
        self.unanswered_since = None;
        self.answers += 1;

        let drifted = self.base.unwrap_or(round_trip) + BASE_ROUND_TRIP_DRIFT;
        self.base = Some(drifted.min(round_trip));
        self.is_congested &= round_trip > self.delay_max();

        let details = report.details.as_ref();
        self.unreached.clone_from(&report.unreached);
        self.incarnation = details.map(|details| details.incarnation);
        self.is_disk_stalled = details.is_some_and(|details| details.is_disk_stalled);
        self.commits_nothing = report.commits_nothing;
        if let Some(details) = details {
            self.promise = self.promise.join(details.promise);
        }
    }

    /// The median, because one slow answer is a stall or an outage, and not distance.
    fn round_trip(&self) -> Duration {
        let mut samples = self.samples.unwrap_or_default();
        samples.sort_unstable();
        samples[1].min(PEER_ROUND_TRIP_MAX)
    }

    pub(super) fn latest(&self) -> Duration {
        self.samples.unwrap_or_default()[0]
    }

    /// How long a small message takes at present, at least.
    pub(super) fn delay(&self, now: Instant) -> Duration {
        self.latest().max(self.silence(now))
    }

    /// The longest delay that distance and jitter explain.
    pub(super) fn delay_max(&self) -> Duration {
        3 * self.base.unwrap_or(PEER_ROUND_TRIP_MAX) + CONGESTION_DELAY
    }

    /// Whether the round trip is known, the last probe was answered without a delay, and the member
    /// reports no trouble.
    pub(super) fn is_sound(&self) -> bool {
        self.answers >= SAMPLES as u64
            && self.unanswered_since.is_none()
            && self.latest() <= self.delay_max()
            && !self.is_disk_stalled
            && !self.has_complained
    }

    pub(super) fn time_limit(&self) -> Duration {
        PEER_SILENCE + 2 * self.round_trip()
    }

    pub(super) fn deadline(&self, now: Instant, round_trips: u32) -> Deadline {
        Deadline {
            since: now,
            round_trips,
            answers: self.answers + PATH_TEST_ANSWERS,
        }
    }

    /// Small messages must have overtaken the test: if they wait too, one of the two members is
    /// stalled.
    pub(super) fn is_overdue(&self, deadline: &Deadline, now: Instant) -> bool {
        self.answers >= deadline.answers
            && now >= deadline.since + PEER_SILENCE + deadline.round_trips * self.round_trip()
    }

    /// Returns what the operator should be told. A single failure is no news, because an overloaded
    /// machine fails a test now and then.
    pub(super) fn record_path_test(&mut self, has_failed: bool) -> Option<PathNews> {
        let was_reported = self.failed_path_tests >= PATH_TESTS_BEFORE_WARNING;
        if !has_failed {
            self.failed_path_tests = 0;
            return was_reported.then_some(PathNews::Recovered);
        }

        self.failed_path_tests = self.failed_path_tests.saturating_add(1);
        (self.failed_path_tests == PATH_TESTS_BEFORE_WARNING).then_some(PathNews::Degraded)
    }

    pub(super) fn is_degraded(&self) -> bool {
        self.failed_path_tests > 0
    }

    fn silence(&self, now: Instant) -> Duration {
        self.unanswered_since
            .map_or(Duration::ZERO, |since| now.saturating_duration_since(since))
    }

    pub(super) fn is_silent(&self, now: Instant) -> bool {
        self.silence(now) > self.time_limit()
    }

    /// The process that has answered last, unless that is long ago.
    pub(super) fn holder(&self, now: Instant) -> Option<Holder> {
        if self.silence(now) > HOLDER_SILENCE + self.round_trip() {
            return None;
        }

        Some(Holder {
            incarnation: self.incarnation?,
            answers: self.answers,
        })
    }
}

impl Links {
    /// Locks all links.
    pub(super) fn to(&self, member: MemberId) -> MappedMutexGuard<'_, Link> {
        MutexGuard::map(self.0.lock(), |links| links.entry(member).or_default())
    }

    pub(super) fn retain(&self, members: &[MemberId]) {
        self.0.lock().retain(|member, _| members.contains(member));
    }

    /// Zero until `member` has answered.
    pub(super) fn round_trip(&self, member: MemberId) -> Duration {
        self.0
            .lock()
            .get(&member)
            .map(Link::round_trip)
            .unwrap_or_default()
    }

    pub(super) fn farthest(&self) -> Duration {
        self.0
            .lock()
            .values()
            .map(Link::round_trip)
            .max()
            .unwrap_or_default()
    }

    pub(super) fn farthest_without_queues(&self) -> Duration {
        let links = self.0.lock();
        let bases = links.values().filter_map(|link| link.base);
        bases.max().unwrap_or_default()
    }

    /// A timeout that suits a LAN, extended by the round trips of the slowest call.
    pub(super) fn stretch(&self, timeout: Duration) -> Duration {
        timeout + CALL_ROUND_TRIPS * self.farthest()
    }

    pub(super) fn unreached(&self) -> BTreeSet<MemberId> {
        let now = Instant::now();
        self.0
            .lock()
            .iter()
            .filter(|(_, link)| link.is_silent(now) || link.is_degraded())
            .map(|(member, _)| *member)
            .collect()
    }

    pub(super) fn degraded(&self) -> Vec<MemberId> {
        self.0
            .lock()
            .iter()
            .filter(|(_, link)| link.is_degraded())
            .map(|(member, _)| *member)
            .collect()
    }

    pub(super) fn are_mostly_degraded(&self) -> bool {
        let links = self.0.lock();
        2 * links.values().filter(|link| link.is_degraded()).count() > links.len()
    }

    /// The reports of `me`, and of the members that answer it.
    pub(super) fn reports(&self, me: MemberId) -> Reports {
        let own = self.unreached();
        let now = Instant::now();
        let links = self.0.lock();

        let answering = links.iter().filter(|(_, link)| !link.is_silent(now));
        let mut reports: Reports = answering
            .filter_map(|(member, link)| Some((*member, link.unreached.clone()?)))
            .collect();
        reports.insert(me, own);
        reports
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_round_trip_follows_two_samples_but_not_one() {
        let mut link = Link::default();
        let estimates = [1, 1, 9000, 1, 1, 500, 500, 9000, 9000, 1, 1].map(|sample| {
            link.record(Duration::from_millis(sample), &Report::default());
            link.round_trip().as_millis()
        });
        assert_eq!(estimates, [1, 1, 1, 1, 1, 1, 500, 500, 1000, 1000, 1]);
    }

    #[test]
    fn a_rise_of_the_round_trip_is_a_queue_at_first_and_distance_later() {
        let far = Duration::from_millis(500);
        let mut link = Link::default();
        link.record(Duration::from_millis(1), &Report::default());
        link.is_congested = true;

        for is_congested in [true, false] {
            (0..60).for_each(|_| link.record(far, &Report::default()));
            assert_eq!(link.is_congested, is_congested);
        }
    }

    #[test]
    fn only_a_path_that_keeps_failing_is_reported() {
        let mut link = Link::default();
        let mut news = |failures: &[bool]| {
            let news = failures.iter().map(|failed| link.record_path_test(*failed));
            news.flatten().collect::<Vec<_>>()
        };

        assert_eq!(news(&[true, true, false, true, false]), []);
        assert_eq!(news(&[true; 5]), [PathNews::Degraded]);
        assert_eq!(news(&[false; 2]), [PathNews::Recovered]);
    }

    #[test]
    fn a_path_test_fails_only_if_small_messages_overtake_it() {
        let mut link = Link::default();
        let start = Instant::now();
        let deadline = link.deadline(start, 8);
        assert!(!link.is_overdue(&deadline, start + Duration::from_secs(60)));

        for _ in 0..PATH_TEST_ANSWERS {
            link.record(Duration::from_millis(100), &Report::default());
        }
        assert!(!link.is_overdue(&deadline, start + Duration::from_secs(1)));
        assert!(link.is_overdue(&deadline, start + Duration::from_secs(2)));
    }
}
