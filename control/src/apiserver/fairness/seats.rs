//! Seat accounting: which requests run, wait or are rejected.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use super::{Flow, Level};
use crate::limits;

/// A running or waiting request. Return it with [`Seats::leave`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Ticket {
    flow: Flow,
    number: u64,
}

/// What happens to a new request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    Run(Ticket),
    /// Wait until [`Seats::leave`] returns this ticket's number, at most for [`limits::SEAT_WAIT`].
    Wait(Ticket),
    /// The queue is full, and should have drained after this time.
    Refused {
        retry_after_s: u64,
    },
}

/// The seats of all priority levels.
#[derive(Debug, Default)]
pub(crate) struct Seats {
    levels: BTreeMap<Level, LevelState>,
    tickets: u64,
}

/// State of a priority level. Requests only wait while all seats, or all seats of their user, are taken.
#[derive(Debug, Default)]
struct LevelState {
    taken: usize,
    waiting: usize,
    /// Users with running or waiting requests.
    users: BTreeMap<String, Requests>,
    /// Moving average of how long seats are held.
    held: Duration,
}

/// One user's requests in a level.
#[derive(Debug, Default)]
struct Requests {
    /// Start time by ticket number.
    running: BTreeMap<u64, Duration>,
    waiting: VecDeque<u64>,
}

impl Seats {
    /// Admits, queues or rejects a request. `now` is the time since any fixed point.
    pub(crate) fn arrive(&mut self, flow: Flow, now: Duration) -> Outcome {
        let state = self.levels.entry(flow.level).or_default();
        let (running, waiting) =
            state.users.get(&flow.user).map_or((0, 0), |requests| (requests.running.len(), requests.waiting.len()));
        let must_wait = state.taken >= flow.level.seats() || running >= flow.level.seats_per_user();
        if must_wait && (waiting >= limits::WAITING_PER_USER_MAX || state.waiting >= limits::WAITING_PER_LEVEL_MAX) {
            return Outcome::Refused { retry_after_s: state.clears_in_s(flow.level, waiting) };
        }
        self.tickets += 1;
        let ticket = Ticket { flow, number: self.tickets };
        let requests = state.users.entry(ticket.flow.user.clone()).or_default();
        if must_wait {
            requests.waiting.push_back(ticket.number);
            state.waiting += 1;
            return Outcome::Wait(ticket);
        }
        requests.running.insert(ticket.number, now);
        state.taken += 1;
        Outcome::Run(ticket)
    }

    /// Releases the seat or queue position of a request. Returns the number of the waiting request that may run now.
    pub(crate) fn leave(&mut self, ticket: &Ticket, now: Duration) -> Option<u64> {
        let Ticket { flow: Flow { level, user }, number } = ticket;
        let state = self.levels.get_mut(level)?;
        let requests = state.users.get_mut(user)?;
        let started = requests.running.remove(number);
        if started.is_none() {
            requests.waiting.retain(|waiting| waiting != number);
            state.waiting -= 1;
        }
        if requests.running.is_empty() && requests.waiting.is_empty() {
            state.users.remove(user);
        }
        let held = now.saturating_sub(started?);
        state.held = (state.held * 7 + held) / 8;
        state.taken -= 1;
        state.seat_next(*level, now)
    }
}

impl Ticket {
    #[must_use]
    pub(crate) fn number(&self) -> u64 {
        self.number
    }
}

impl LevelState {
    /// Gives a free seat to the waiting user with the fewest, or among equals to the longest waiting request.
    fn seat_next(&mut self, level: Level, now: Duration) -> Option<u64> {
        let may_sit =
            |requests: &&mut Requests| !requests.waiting.is_empty() && requests.running.len() < level.seats_per_user();
        let waiting = self.users.values_mut().filter(may_sit);
        let next = waiting.min_by_key(|requests| (requests.running.len(), requests.waiting[0]))?;
        let number = next.waiting.pop_front()?;
        next.running.insert(number, now);
        self.waiting -= 1;
        self.taken += 1;
        Some(number)
    }

    /// Estimated time until a user with `waiting` requests can queue another.
    fn clears_in_s(&self, level: Level, waiting: usize) -> u64 {
        let seats = (level.seats() / self.users.len().max(1)).clamp(1, level.seats_per_user());
        let rounds = u32::try_from(waiting / seats).unwrap_or(u32::MAX);
        let clear = self.held.saturating_mul(rounds).as_secs();
        clear.clamp(1, limits::RETRY_AFTER_S_MAX)
    }
}
