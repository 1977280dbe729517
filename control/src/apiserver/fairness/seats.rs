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

/// State of a priority level. Requests only wait while all seats, or all of their user or
/// namespace, are taken.
#[derive(Debug, Default)]
struct LevelState {
    taken: usize,
    waiting: usize,
    /// Users with running or waiting requests.
    users: BTreeMap<String, Requests>,
    /// Seats of the namespaces that have any.
    namespaces: BTreeMap<String, usize>,
    /// Moving average of how long seats are held.
    held: Duration,
}

/// One user's requests in a level.
#[derive(Debug, Default)]
struct Requests {
    /// Start time by ticket number.
    running: BTreeMap<u64, Duration>,
    /// Ticket numbers by namespace. No queue is empty.
    waiting: BTreeMap<String, VecDeque<u64>>,
}

impl Seats {
    /// Admits, queues or rejects a request. `now` is the time since any fixed point.
    pub(crate) fn arrive(&mut self, flow: Flow, now: Duration) -> Outcome {
        let state = self.levels.entry(flow.level).or_default();
        self.tickets += 1;
        let ticket = Ticket {
            flow,
            number: self.tickets,
        };
        let Flow {
            level,
            user,
            namespace,
        } = &ticket.flow;

        let requests = state.users.get(user);
        let running = requests.map_or(0, |requests| requests.running.len());
        if state.has_seat(*level, running, namespace) {
            state.seat(&ticket, now);
            return Outcome::Run(ticket);
        }

        let queues = requests.map(|requests| &requests.waiting);
        let waiting = queues
            .and_then(|queues| queues.get(namespace))
            .map_or(0, VecDeque::len);
        let in_total: usize = queues
            .into_iter()
            .flat_map(BTreeMap::values)
            .map(VecDeque::len)
            .sum();

        if waiting >= limits::WAITING_PER_USER_MAX
            || in_total >= limits::WAITING_PER_USER_TOTAL_MAX
            || state.waiting >= limits::WAITING_PER_LEVEL_MAX
        {
            return Outcome::Refused {
                retry_after_s: state.clears_in_s(*level, waiting),
            };
        }

        let requests = state.users.entry(user.clone()).or_default();
        requests
            .waiting
            .entry(namespace.clone())
            .or_default()
            .push_back(ticket.number);
        state.waiting += 1;
        Outcome::Wait(ticket)
    }

    /// Releases the seat or queue position of a request. Returns the numbers of the waiting
    /// requests that may run now.
    pub(crate) fn leave(&mut self, ticket: &Ticket, now: Duration) -> Vec<u64> {
        let Flow { level, user, .. } = &ticket.flow;
        let Some(state) = self.levels.get_mut(level) else {
            return Vec::new();
        };

        match state
            .users
            .get_mut(user)
            .and_then(|requests| requests.running.remove(&ticket.number))
        {
            Some(started) => state.unseat(ticket, now.saturating_sub(started)),
            None => state.dequeue(ticket),
        }

        if state
            .users
            .get(user)
            .is_some_and(|requests| requests.running.is_empty() && requests.waiting.is_empty())
        {
            state.users.remove(user);
        }

        std::iter::from_fn(|| state.seat_next(*level, now)).collect()
    }
}

impl Ticket {
    pub(crate) fn number(&self) -> u64 {
        self.number
    }
}

impl LevelState {
    fn seats_of(&self, namespace: &str) -> usize {
        self.namespaces.get(namespace).copied().unwrap_or(0)
    }

    /// Whether a user who has `running` seats may take another one for a namespace.
    fn has_seat(&self, level: Level, running: usize, namespace: &str) -> bool {
        let free = (level.seats() - self.taken).min(level.seats_per_user() - running);
        self.seats_of(namespace) < free
    }

    fn seat(&mut self, Ticket { flow, number }: &Ticket, now: Duration) {
        self.users
            .entry(flow.user.clone())
            .or_default()
            .running
            .insert(*number, now);
        self.taken += 1;
        if !flow.namespace.is_empty() {
            *self.namespaces.entry(flow.namespace.clone()).or_default() += 1;
        }
    }

    fn unseat(&mut self, Ticket { flow, .. }: &Ticket, held: Duration) {
        self.held = (self.held * 7 + held) / 8;
        self.taken -= 1;
        match self.namespaces.get_mut(&flow.namespace) {
            Some(seats) if *seats > 1 => *seats -= 1,
            _ => {
                self.namespaces.remove(&flow.namespace);
            }
        }
    }

    fn dequeue(&mut self, Ticket { flow, number }: &Ticket) {
        let Some(requests) = self.users.get_mut(&flow.user) else {
            return;
        };
        let Some(queue) = requests.waiting.get_mut(&flow.namespace) else {
            return;
        };

        queue.retain(|waiting| waiting != number);
        if queue.is_empty() {
            requests.waiting.remove(&flow.namespace);
        }
        self.waiting -= 1;
    }

    /// Gives a free seat to the waiting user with the fewest, or among equals to the longest
    /// waiting request.
    fn seat_next(&mut self, level: Level, now: Duration) -> Option<u64> {
        let heads = self.users.iter().flat_map(|(user, requests)| {
            requests
                .waiting
                .iter()
                // Empty queues are removed, so each has a head.
                .map(move |(namespace, queue)| (requests.running.len(), queue[0], user, namespace))
        });
        let (_, number, user, namespace) = heads
            .filter(|(running, _, _, namespace)| self.has_seat(level, *running, namespace))
            .min()?;

        let ticket = Ticket {
            flow: Flow {
                level,
                user: user.clone(),
                namespace: namespace.clone(),
            },
            number,
        };
        self.dequeue(&ticket);
        self.seat(&ticket, now);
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
