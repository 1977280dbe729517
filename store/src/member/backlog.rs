//! Decides which writes may go into the log or to the leader, which wait, and which are refused.
//!
//! A write that has gone on cannot be taken back: it occupies links and disks until it commits,
//! however long ago its client gave up. So only a *window* of bytes is in flight, which follows
//! what recent commits have shown the path to carry within the `target`. The other writes wait
//! here, where a refusal costs nothing and leaves no doubt.
//!
//! This module is pure; [`intake`](super::intake) drives it.

mod capacity;

use std::collections::BTreeMap;
use std::time::Duration;

use self::capacity::Capacity;
use crate::io::time::Instant;
use crate::limits::{
    PACE_GRACE, PROPOSAL_BYTES_MAX, PROPOSALS_MAX, SMALL_WRITE_BYTES, SMALL_WRITES_RESERVE,
    WRITE_LATENCY_TARGET,
};

/// `W` is what wakes a write that waits.
pub(super) struct Backlog<W> {
    /// How long a write should be in flight.
    target: Duration,
    /// The round trip to the farthest member.
    distance: Duration,

    in_flight: usize,
    small_in_flight: usize,
    /// The last commit, or the admission that ended an idle time.
    advanced: Instant,
    /// That admission.
    resumed: Instant,
    capacity: Capacity,

    waiting: BTreeMap<Place, Waiting<W>>,
    waiting_bytes: usize,
    places: u64,
}

/// A position in the queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Place(u64);

struct Waiting<W> {
    bytes: usize,
    waiter: W,
}

/// A write in flight.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Flight {
    bytes: usize,
    /// What was in flight once it had been admitted.
    load: usize,
    since: Instant,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    Admitted(Flight),
    Waiting(Place),
    Refused,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum End {
    Committed,
    /// Rejected, discarded or given up, which says nothing about the path.
    Dropped,
}

impl<W> Backlog<W> {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            target: WRITE_LATENCY_TARGET,
            distance: Duration::ZERO,
            in_flight: 0,
            small_in_flight: 0,
            advanced: now,
            resumed: now,
            capacity: Capacity::unknown(now),
            waiting: BTreeMap::new(),
            waiting_bytes: 0,
            places: 0,
        }
    }

    pub(super) fn set_distance(&mut self, round_trip: Duration) {
        self.distance = round_trip;
        self.target = WRITE_LATENCY_TARGET + round_trip;
    }

    /// How long a write may wait, and the time within which it must be expected to commit.
    pub(super) fn patience(&self) -> Duration {
        2 * self.target
    }

    /// `waiter` is called if the write has to wait.
    pub(super) fn offer(
        &mut self,
        bytes: usize,
        now: Instant,
        waiter: impl FnOnce() -> W,
    ) -> Verdict {
        self.capacity.note_load(self.in_flight, now);
        if self.waiting.is_empty() && self.has_room(now) {
            return Verdict::Admitted(self.admit(bytes, now));
        }

        // Leases, locks and heartbeats of nodes do not queue behind somebody's large values.
        let due = now + self.patience();
        let is_reserved = bytes <= SMALL_WRITE_BYTES && self.small_in_flight < SMALL_WRITES_RESERVE;
        if is_reserved && !self.is_stalled(now) && !self.misses(due, self.in_flight + bytes) {
            return Verdict::Admitted(self.admit(bytes, now));
        }

        let is_full =
            self.waiting.len() >= PROPOSALS_MAX || self.waiting_bytes >= PROPOSAL_BYTES_MAX;
        // The path may have become fast while it was idle, which the first commit will show.
        let is_hopeless = now >= self.resumed + PACE_GRACE
            && self.misses(due, self.in_flight + self.waiting_bytes + bytes);
        if is_full || is_hopeless {
            return Verdict::Refused;
        }

        self.places += 1;
        let place = Place(self.places);
        let waiter = waiter();
        self.waiting.insert(place, Waiting { bytes, waiter });
        self.waiting_bytes += bytes;
        Verdict::Waiting(place)
    }

    /// Takes a write out of the queue, if it is still there.
    pub(super) fn withdraw(&mut self, place: Place) {
        if let Some(waiting) = self.waiting.remove(&place) {
            self.waiting_bytes -= waiting.bytes;
        }
    }

    /// Returns the waiting writes that are admitted now.
    pub(super) fn end(&mut self, flight: &Flight, end: End, now: Instant) -> Vec<(W, Flight)> {
        self.capacity.note_load(self.in_flight, now);
        self.in_flight -= flight.bytes;
        if flight.bytes <= SMALL_WRITE_BYTES {
            self.small_in_flight -= flight.bytes;
        }

        if end == End::Committed {
            self.advanced = now;
            let latency = now.saturating_duration_since(flight.since);
            self.capacity
                .measure(flight.load, latency, self.target, now);
        }
        self.admit_waiting(now)
    }

    /// A write of any size may use the last byte of room, so that none is too large to pass.
    fn has_room(&self, now: Instant) -> bool {
        let is_open = self.in_flight < self.capacity.window(now) || self.is_about_to_commit(now);
        self.in_flight == 0 || (is_open && !self.is_stalled(now))
    }

    /// A follower's write takes two more round trips after it has crossed the slow link. If that
    /// write fills the window alone, the link would stand idle meanwhile.
    fn is_about_to_commit(&self, now: Instant) -> bool {
        self.misses(now, self.in_flight) && !self.misses(now + 2 * self.distance, self.in_flight)
    }

    /// A write that followed the others now would end with an unknown outcome.
    fn is_stalled(&self, now: Instant) -> bool {
        now > self.advanced + self.patience()
    }

    /// Whether the last of `bytes` is expected to commit after `due`.
    fn misses(&self, due: Instant, bytes: usize) -> bool {
        let available = due.saturating_duration_since(self.advanced);
        self.capacity
            .pace()
            .is_some_and(|pace| bytes as f64 > pace * available.as_secs_f64())
    }

    fn admit(&mut self, bytes: usize, now: Instant) -> Flight {
        if self.in_flight == 0 {
            self.advanced = now;
            self.resumed = now;
        }

        self.in_flight += bytes;
        if bytes <= SMALL_WRITE_BYTES {
            self.small_in_flight += bytes;
        }
        Flight {
            bytes,
            load: self.in_flight,
            since: now,
        }
    }

    /// Returns the waiting writes for which time has made room.
    pub(super) fn admit_waiting(&mut self, now: Instant) -> Vec<(W, Flight)> {
        let mut admitted = Vec::new();
        while self.has_room(now)
            && let Some((_, first)) = self.waiting.pop_first()
        {
            self.waiting_bytes -= first.bytes;
            admitted.push((first.waiter, self.admit(first.bytes, now)));
        }
        admitted
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MEGABYTE: usize = 1_000_000;

    /// A backlog, and the time in milliseconds.
    struct Path {
        backlog: Backlog<()>,
        start: Instant,
    }

    impl Path {
        fn idle() -> Self {
            let start = Instant::now();
            let backlog = Backlog::new(start);
            Self { backlog, start }
        }

        fn offer(&mut self, bytes: usize, at_ms: u64) -> Verdict {
            let now = self.start + Duration::from_millis(at_ms);
            self.backlog.offer(bytes, now, || ())
        }

        #[track_caller]
        fn admit(&mut self, bytes: usize, at_ms: u64) -> Flight {
            match self.offer(bytes, at_ms) {
                Verdict::Admitted(flight) => flight,
                other => panic!("{other:?}"),
            }
        }

        fn waits(&mut self, bytes: usize, at_ms: u64) -> bool {
            matches!(self.offer(bytes, at_ms), Verdict::Waiting(_))
        }

        fn commit(&mut self, flights: Vec<Flight>, at_ms: u64) -> Vec<Flight> {
            let now = self.start + Duration::from_millis(at_ms);
            let ended = flights.iter();
            let admitted = ended.flat_map(|flight| self.backlog.end(flight, End::Committed, now));
            admitted.map(|((), flight)| flight).collect()
        }

        /// The size of each round of commits, for a burst of megabytes.
        fn rounds(&mut self, burst: usize, ms_per_value: u64) -> Vec<usize> {
            let mut flights = vec![self.admit(MEGABYTE, 0)];
            assert!((1..burst).all(|_| self.waits(MEGABYTE, 0)));

            let mut rounds = Vec::new();
            let mut at_ms = 0;
            while !flights.is_empty() {
                rounds.push(flights.len());
                at_ms += ms_per_value * flights.len() as u64;
                flights = self.commit(flights, at_ms);
            }
            rounds
        }
    }

    #[test]
    fn a_fast_path_takes_a_whole_burst_through_a_bounded_window() {
        assert_eq!(Path::idle().rounds(40, 5), [1, 2, 4, 8, 9, 9, 7]);
    }

    #[test]
    fn a_slow_path_gets_the_window_that_it_commits_within_the_target() {
        assert_eq!(Path::idle().rounds(15, 400), [1, 2, 4, 4, 4]);
        assert_eq!(Path::idle().rounds(3, 8000), [1, 1, 1]);
    }

    #[test]
    fn one_stall_of_a_fast_path_refuses_no_write() {
        let mut path = Path::idle();
        let mut flights = vec![path.admit(MEGABYTE, 0)];
        assert!((0..200).all(|_| path.waits(MEGABYTE, 0)));
        for at_ms in (50..=600).step_by(50) {
            flights = path.commit(flights, at_ms);
        }

        path.commit(flights, 2000);
        assert!(path.waits(MEGABYTE, 2000));
    }

    #[test]
    fn a_path_known_to_be_slow_refuses_at_once_unless_nothing_is_queued() {
        let mut path = Path::idle();
        path.rounds(1, 8000);

        path.admit(60 * MEGABYTE, 8100);
        assert_eq!(path.offer(MEGABYTE, 8200), Verdict::Refused);
        assert_eq!(path.offer(100, 8200), Verdict::Refused);
    }

    #[test]
    fn a_path_that_has_just_become_fast_takes_a_whole_burst() {
        let mut path = Path::idle();
        path.rounds(1, 8000);

        let first = path.admit(MEGABYTE, 8100);
        assert!((0..20).all(|_| path.waits(MEGABYTE, 8100)));
        path.commit(vec![first], 8110);
        assert!((0..20).all(|_| path.waits(MEGABYTE, 8200)));
    }

    #[test]
    fn an_idle_path_is_taken_neither_for_fast_nor_for_slow() {
        for (values, ms_per_value) in [(40, 5), (1, 8000)] {
            let mut path = Path::idle();
            path.rounds(values, ms_per_value);

            path.admit(MEGABYTE, 11_000);
            assert!(path.waits(MEGABYTE, 11_000), "{ms_per_value}");
        }
    }

    #[test]
    fn small_writes_pass_the_queue_as_far_as_their_reserve_goes() {
        let mut path = Path::idle();
        path.admit(MEGABYTE, 0);
        assert!(path.waits(MEGABYTE, 0));

        for _ in 0..SMALL_WRITES_RESERVE / SMALL_WRITE_BYTES {
            path.admit(SMALL_WRITE_BYTES, 0);
        }
        assert!(path.waits(SMALL_WRITE_BYTES, 0));
    }

    #[test]
    fn no_write_follows_one_that_is_stuck_until_that_commits() {
        let mut path = Path::idle();
        let stuck = path.admit(100, 0);

        assert!(path.waits(100, 4000));
        assert_eq!(path.commit(vec![stuck], 4100).len(), 1);
    }

    #[test]
    fn the_queue_is_bounded_in_bytes_and_a_withdrawal_makes_room() {
        let mut path = Path::idle();
        path.admit(MEGABYTE, 0);
        let Verdict::Waiting(place) = path.offer(PROPOSAL_BYTES_MAX, 0) else {
            panic!("the queue is empty");
        };
        assert_eq!(path.offer(MEGABYTE, 0), Verdict::Refused);

        path.backlog.withdraw(place);
        assert!(path.waits(MEGABYTE, 0));
    }
}
