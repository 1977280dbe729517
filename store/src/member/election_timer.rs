//! Decides when silence is long enough for an election, and adapts that to the machine and the
//! network.
//!
//! Raft's own timer reads the clock, so a member that was not scheduled blames the leader for
//! heartbeats that wait in its socket. This one counts only the time in which the member ran. It
//! also widens after a *hiccup*: a silence that ended by itself after nearly or slightly more than
//! the timeout. A longer silence is an outage, which no sensible timeout would have outlasted.
//! The silences that follow it belong to it: connections come back one by one.
//!
//! A leader sends a follower's next heartbeat when the last one is answered, so every timeout also
//! allows for two round trips, and for the slack of an [idle](super::idle) leader. `elections`
//! drives the timer, and campaigns when it is due.

use std::time::Duration;

use super::Timing;
use crate::limits::{ELECTION_CALM, ELECTION_TIMEOUT_WIDEST, HICCUP_TIMEOUTS, OUTAGE_RECOVERY};

/// A leader without a quorum sends heartbeats for one part in this many.
const PROBE_CYCLE: u32 = 4;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Role {
    /// Has voted for an elected leader.
    Follower,
    /// Has voted in an election without a winner so far, for itself or another member.
    Undecided,
    Leader,
}

#[derive(Debug)]
pub(super) struct ElectionTimer {
    timing: Timing,
    /// The factor on all timeouts, a power of two.
    width: u32,
    /// Time since the last hiccup that needed this width.
    calm: Duration,
    /// Time left in which a silence belongs to the last outage.
    recovery: Duration,
    role: Role,
    /// Time that this member has run since it last voted or heard from the leader; on the leader,
    /// from a quorum.
    silence: Duration,
    /// Elections in a row without a winner; on the leader, cycles without a quorum.
    failures: u32,
    /// The jitter is between 0 and 1. It keeps members from campaigning together.
    jitter: f64,
    round_trip: Duration,
    /// How much later than usual the next heartbeat is due.
    slack: Duration,
    /// The silence at which the last campaign counts as failed.
    retry_at: Duration,
}

impl ElectionTimer {
    pub(super) fn new(timing: Timing) -> Self {
        let [calm, recovery, silence, round_trip, slack, retry_at] = [Duration::ZERO; 6];
        Self {
            timing,
            width: 1,
            calm,
            recovery,
            role: Role::Follower,
            silence,
            failures: 0,
            jitter: 0.0,
            round_trip,
            slack,
            retry_at,
        }
    }

    /// Restarts the timer, because this member's vote or role has changed.
    pub(super) fn restart(&mut self, role: Role, jitter: f64) {
        let has_failed = (self.role, role) == (Role::Undecided, Role::Undecided);
        self.failures = if has_failed {
            self.failures.saturating_add(1)
        } else {
            0
        };
        self.role = role;
        self.silence = Duration::ZERO;
        self.retry_at = Duration::ZERO;
        self.jitter = jitter;
    }

    /// Sets the round trip to the leader on a follower, and otherwise that to the farthest member.
    pub(super) fn set_round_trip(&mut self, round_trip: Duration) {
        self.round_trip = round_trip;
    }

    /// Applies from the next step on.
    pub(super) fn set_slack(&mut self, slack: Duration) {
        self.slack = slack;
    }

    /// The part of a silence that says nothing about the other side.
    pub(super) fn allowance(&self) -> Duration {
        2 * self.round_trip + self.slack
    }

    /// Gives a campaign its time, in which members as far as `round_trip` can answer. A failed
    /// pre-vote changes no vote, and so does not restart the timer.
    pub(super) fn campaigned(&mut self, round_trip: Duration, jitter: f64) {
        self.jitter = jitter;
        self.retry_at = self.silence + self.randomized(self.timing.election_min, round_trip);
    }

    /// Leaves the next election to a candidate with a longer log and an older term.
    ///
    /// That one refuses this member, and needs a whole timeout to catch up with its term. Without a
    /// pre-vote, this member would have raised the term again by then.
    pub(super) fn defer_campaign(&mut self) {
        let longest = self.factor() * self.timing.election_max + 3 * self.round_trip;
        self.retry_at = self.retry_at.max(self.silence + 2 * longest);
    }

    /// How long the driver may sleep before it calls [`ElectionTimer::advance`].
    pub(super) fn step(&self) -> Duration {
        let left = self.timeout().saturating_sub(self.silence);
        match self.role {
            _ if left.is_zero() => self.timing.heartbeat,
            Role::Leader => left.min(self.timing.heartbeat + self.slack),
            Role::Follower | Role::Undecided => left.min(self.timing.heartbeat),
        }
    }

    /// The step of a follower that has just got a heartbeat. The next one ends it, so that an idle
    /// follower wakes up once for both.
    pub(super) fn step_after_heartbeat(&self) -> Duration {
        self.step() * 3 / 2 + self.slack
    }

    /// Accounts for a sleep of at most `step` that took `elapsed`. The last message came
    /// `heard_ago`.
    pub(super) fn advance(&mut self, step: Duration, elapsed: Duration, heard_ago: Duration) {
        // Timers are always a little late.
        let ran = elapsed.min(step + self.timing.heartbeat / 4);
        self.calm += ran;
        // The rest is time in which this process did not run: a hiccup of its own.
        self.widen(elapsed - ran);
        self.silence += ran;

        let is_outage = self.silence >= self.hiccup_max() + 3 * self.round_trip;
        self.recovery = if is_outage {
            OUTAGE_RECOVERY
        } else {
            self.recovery.saturating_sub(ran)
        };

        if heard_ago < self.silence {
            if self.failures == 0 {
                self.hiccup((self.silence - heard_ago).saturating_sub(self.allowance()));
            }
            self.silence = heard_ago;
            self.retry_at = Duration::ZERO;
            self.failures = 0;
        }

        if self.role == Role::Leader && self.silence >= PROBE_CYCLE * self.probe() {
            self.silence = Duration::ZERO;
            self.failures = self.failures.saturating_add(1);
        }
        if self.calm >= ELECTION_CALM {
            self.width = self.width.div_ceil(2);
            self.calm = Duration::ZERO;
        }
    }

    /// Widens the timeouts so that they outlast a silence of this `length`, which has ended by
    /// itself.
    pub(super) fn hiccup(&mut self, length: Duration) {
        if self.recovery.is_zero() {
            self.widen(length);
        }
    }

    fn widen(&mut self, length: Duration) {
        if length >= self.hiccup_max() {
            return;
        }

        // With a third to spare.
        let needed = (length * 4 / 3).div_duration_f64(self.earliest()).ceil() as u32;
        let needed = self.capped(needed.next_power_of_two());
        if needed >= self.width {
            self.width = needed;
            self.calm = Duration::ZERO;
        }
    }

    /// The length from which a silence is an outage.
    pub(super) fn hiccup_max(&self) -> Duration {
        (HICCUP_TIMEOUTS * self.width * self.earliest()).min(2 * ELECTION_TIMEOUT_WIDEST)
    }

    /// Whether to campaign.
    pub(super) fn is_due(&self) -> bool {
        self.role != Role::Leader && self.silence >= self.timeout()
    }

    /// Whether Raft may send heartbeats. A leader without a quorum pauses them, for longer each
    /// time: a follower that still hears them would vote for nobody else.
    pub(super) fn may_send_heartbeats(&self) -> bool {
        self.role != Role::Leader || self.silence < self.probe()
    }

    pub(super) fn silence(&self) -> Duration {
        self.silence
    }

    pub(super) fn width(&self) -> u32 {
        self.width
    }

    fn timeout(&self) -> Duration {
        let base = if self.role == Role::Undecided {
            self.timing.election_min
        } else {
            self.earliest()
        };
        (self.randomized(base, self.round_trip) + self.slack).max(self.retry_at)
    }

    fn randomized(&self, base: Duration, round_trip: Duration) -> Duration {
        let spread = self.factor()
            * self
                .timing
                .election_max
                .saturating_sub(self.timing.election_min)
            + round_trip;
        self.factor() * base + 2 * round_trip + spread.mul_f64(self.jitter)
    }

    /// How long a leader without a quorum sends heartbeats in each cycle. An acknowledgement is
    /// dated to its heartbeat, and so is two round trips old when the next one arrives.
    fn probe(&self) -> Duration {
        self.factor() * self.latest() + 3 * self.round_trip + self.slack
    }

    fn factor(&self) -> u32 {
        self.width
            .max(self.capped(2_u32.saturating_pow(self.failures)))
    }

    fn capped(&self, factor: u32) -> u32 {
        let widest = ELECTION_TIMEOUT_WIDEST.div_duration_f64(self.latest()) as u32;
        factor.clamp(1, 1 << widest.max(1).ilog2())
    }

    /// The bounds of the timeout on a follower: the leader lease and a random time.
    fn earliest(&self) -> Duration {
        self.timing.election_max + self.timing.election_min
    }

    fn latest(&self) -> Duration {
        2 * self.timing.election_max
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NEVER: Duration = Duration::MAX;

    fn ms(millis: u64) -> Duration {
        Duration::from_millis(millis)
    }

    fn timer(role: Role) -> ElectionTimer {
        let mut timer = ElectionTimer::new(Timing::default());
        timer.restart(role, 0.0);
        timer
    }

    /// Runs without a message until `has_ended`, and returns how long that took.
    fn silent_until(
        timer: &mut ElectionTimer,
        has_ended: impl Fn(&ElectionTimer) -> bool,
    ) -> Duration {
        let mut total = Duration::ZERO;
        while !has_ended(timer) {
            let step = timer.step();
            timer.advance(step, step, NEVER);
            total += step;
        }
        total
    }

    fn hear(timer: &mut ElectionTimer, length: Duration) {
        (0..length.as_millis() / 30).for_each(|_| timer.advance(ms(30), ms(30), ms(1)));
    }

    #[test]
    fn a_follower_campaigns_after_the_timeout_but_not_while_it_hears_the_leader() {
        let mut timer = timer(Role::Follower);
        hear(&mut timer, ms(10_000));
        assert!(!timer.is_due());
        assert_eq!(silent_until(&mut timer, ElectionTimer::is_due), ms(209));
    }

    #[test]
    fn a_member_that_stands_back_waits_for_the_slowest_other_candidate() {
        for round_trip in [ms(0), ms(400)] {
            let [mut behind, mut ahead] = [0.0, 1.0].map(|jitter| {
                let mut timer = timer(Role::Follower);
                timer.set_round_trip(round_trip);
                timer.restart(Role::Undecided, jitter);
                timer
            });
            behind.defer_campaign();

            // The refusal travels there, and the next request back.
            let next_request = silent_until(&mut ahead, ElectionTimer::is_due) + round_trip;
            assert!(
                silent_until(&mut behind, ElectionTimer::is_due) > next_request,
                "at {round_trip:?}"
            );
        }
    }

    #[test]
    fn a_member_that_was_not_scheduled_does_not_blame_the_leader() {
        for stall in [ms(300), ms(2000), ms(3_600_000)] {
            let mut timer = timer(Role::Follower);
            timer.advance(ms(30), stall, stall);
            assert!(!timer.is_due(), "after {stall:?}");
        }
    }

    #[test]
    fn a_member_that_is_always_late_still_replaces_a_dead_leader() {
        let mut timer = timer(Role::Follower);
        (0..100).for_each(|_| timer.advance(timer.step(), ms(500), NEVER));
        assert!(timer.is_due());
    }

    #[test]
    fn a_hiccup_widens_the_timeout_beyond_it_and_an_outage_does_not() {
        for (length, timeout) in [
            (100, 210),
            (170, 420),
            (400, 840),
            (800, 1680),
            (900, 210),
            (60_000, 210),
        ] {
            let mut timer = timer(Role::Follower);
            timer.hiccup(ms(length));
            assert_eq!(
                silent_until(&mut timer, ElectionTimer::is_due),
                ms(timeout),
                "after {length} ms"
            );
        }
    }

    #[test]
    fn a_late_heartbeat_and_a_stall_of_this_member_are_hiccups() {
        let mut late = timer(Role::Follower);
        silent_until(&mut late, |timer| timer.silence() >= ms(180));
        hear(&mut late, ms(30));
        let mut stalled = timer(Role::Leader);
        stalled.advance(ms(30), ms(300), ms(300));
        assert_eq!((late.width(), stalled.width()), (2, 2));
    }

    #[test]
    fn a_silence_is_no_hiccup_while_connections_recover_from_an_outage() {
        let mut timer = timer(Role::Leader);
        silent_until(&mut timer, |timer| timer.silence() >= ms(1000));
        timer.restart(Role::Follower, 0.0);

        let widths = [ms(30), OUTAGE_RECOVERY].map(|heard_for| {
            hear(&mut timer, heard_for);
            silent_until(&mut timer, |timer| timer.silence() >= ms(400));
            hear(&mut timer, ms(30));
            timer.width()
        });
        assert_eq!(widths, [1, 4]);
    }

    #[test]
    fn the_timeout_has_a_limit_and_halves_with_each_calm_period() {
        let mut timer = timer(Role::Follower);
        [800, 3000, 5000]
            .into_iter()
            .for_each(|length| timer.hiccup(ms(length)));
        let widths = [(); 5].map(|()| {
            let width = timer.width();
            hear(&mut timer, ELECTION_CALM);
            width
        });
        assert_eq!(widths, [8, 4, 2, 1, 1]);
    }

    #[test]
    fn the_slack_of_an_idle_leader_is_neither_silence_nor_a_hiccup() {
        let [mut leader, mut follower] = [Role::Leader, Role::Follower].map(timer);
        leader.set_slack(ms(90));
        follower.set_slack(ms(90));
        assert_eq!(leader.step(), ms(120));

        // As late as a heartbeat may be under load.
        silent_until(&mut follower, |timer| timer.silence() >= ms(210));
        hear(&mut follower, ms(30));

        assert_eq!(follower.width(), 1);
        assert_eq!(silent_until(&mut follower, ElectionTimer::is_due), ms(299));
    }

    #[test]
    fn heartbeats_that_are_a_round_trip_apart_are_neither_silence_nor_hiccups() {
        let mut timer = timer(Role::Follower);
        timer.set_round_trip(ms(500));
        for _ in 0..10 {
            silent_until(&mut timer, |timer| timer.silence() >= ms(750));
            assert!(!timer.is_due());
            hear(&mut timer, ms(30));
        }

        assert_eq!(timer.width(), 1);
        assert_eq!(silent_until(&mut timer, ElectionTimer::is_due), ms(1209));
    }

    #[test]
    fn a_campaign_is_repeated_only_when_the_farthest_member_could_have_answered() {
        let mut timer = timer(Role::Follower);
        silent_until(&mut timer, ElectionTimer::is_due);
        timer.campaigned(ms(300), 0.0);
        assert_eq!(silent_until(&mut timer, ElectionTimer::is_due), ms(650));
    }

    #[test]
    fn long_configured_timeouts_stay_as_they_are() {
        let timing = Timing {
            heartbeat: ms(100),
            election_min: ms(250),
            election_max: ms(750),
            ..Timing::default()
        };
        let mut timer = ElectionTimer::new(timing);
        timer.hiccup(ms(1500));
        assert_eq!(silent_until(&mut timer, ElectionTimer::is_due), ms(1000));
    }

    #[test]
    fn each_election_without_a_winner_gets_twice_the_time() {
        let mut timer = timer(Role::Follower);
        let waits = [(); 5].map(|()| {
            timer.restart(Role::Undecided, 0.0);
            silent_until(&mut timer, ElectionTimer::is_due)
        });
        assert_eq!(waits, [50, 100, 200, 400, 400].map(ms));
        timer.restart(Role::Follower, 0.0);
        assert_eq!(silent_until(&mut timer, ElectionTimer::is_due), ms(210));
    }

    #[test]
    fn a_leader_without_a_quorum_pauses_until_even_the_widest_follower_may_campaign() {
        let mut timer = timer(Role::Leader);
        let pauses = [(); 4].map(|()| {
            silent_until(&mut timer, |timer| !timer.may_send_heartbeats());
            silent_until(&mut timer, ElectionTimer::may_send_heartbeats)
        });
        assert!(
            pauses[0] > ms(320) && pauses.is_sorted() && pauses[3] > ELECTION_TIMEOUT_WIDEST,
            "{pauses:?}"
        );
        silent_until(&mut timer, |timer| !timer.may_send_heartbeats());
        hear(&mut timer, ms(30));
        assert!(timer.may_send_heartbeats() && !timer.is_due());
    }
}
