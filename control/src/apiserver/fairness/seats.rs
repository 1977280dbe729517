//! Seat accounting: which requests run, wait or are rejected.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use super::{Configuration, Flow, FlowId, Level, Rejection};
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
        reason: Rejection,
        retry_after_s: u64,
    },
}

/// The seats of all priority levels.
#[derive(Debug, Default)]
pub(crate) struct Seats {
    levels: BTreeMap<Arc<str>, LevelState>,
    tickets: u64,
}

/// State of a priority level. Requests only wait while all seats, or all of their flow or
/// namespace, are taken.
#[derive(Debug, Default)]
struct LevelState {
    /// The current limits. A ticket may have older ones.
    level: Arc<Level>,
    taken: usize,
    waiting: usize,
    /// Flows with running or waiting requests.
    flows: BTreeMap<FlowId, Requests>,
    /// Seats of the namespaces that have any.
    namespaces: BTreeMap<String, usize>,
    /// Moving average of how long seats are held.
    held: Duration,
}

/// One flow's requests in a level.
#[derive(Debug, Default)]
struct Requests {
    /// Start time by ticket number.
    running: BTreeMap<u64, Duration>,
    /// Ticket numbers by namespace. No queue is empty.
    waiting: BTreeMap<String, VecDeque<u64>>,
}

impl Seats {
    /// Changes the limits. Requests keep their seats and queue positions, also in a deleted level.
    /// Returns the numbers of the waiting requests that may run now.
    pub(crate) fn configure(&mut self, configuration: &Configuration, now: Duration) -> Vec<u64> {
        self.levels.retain(|_, state| !state.flows.is_empty());

        let mut seated = Vec::new();
        for (name, level) in &configuration.levels {
            let state = self.levels.entry(name.clone()).or_default();
            state.level = level.clone();
            seated.extend(std::iter::from_fn(|| state.seat_next(now)));
        }
        seated
    }

    /// Admits, queues or rejects a request. `now` is the time since any fixed point.
    pub(crate) fn arrive(&mut self, flow: Flow, now: Duration) -> Outcome {
        let state = self
            .levels
            .entry(flow.level.name.clone())
            .or_insert_with(|| LevelState {
                level: flow.level.clone(),
                ..LevelState::default()
            });
        self.tickets += 1;
        let ticket = Ticket {
            flow,
            number: self.tickets,
        };
        let Flow { id, namespace, .. } = &ticket.flow;

        let requests = state.flows.get(id);
        let running = requests.map_or(0, |requests| requests.running.len());
        if state.has_seat(id, running, namespace) {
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

        if waiting >= state.level.queue_length_max
            || in_total >= state.level.waiting_per_flow_max
            || state.waiting >= state.level.waiting_max
        {
            return Outcome::Refused {
                reason: match state.level.queue_length_max {
                    0 => Rejection::ConcurrencyLimit,
                    _ => Rejection::QueueFull,
                },
                retry_after_s: state.clears_in_s(id, waiting),
            };
        }

        let requests = state.flows.entry(id.clone()).or_default();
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
        let Flow { level, id, .. } = &ticket.flow;
        let Some(state) = self.levels.get_mut(&level.name) else {
            return Vec::new();
        };

        match state
            .flows
            .get_mut(id)
            .and_then(|requests| requests.running.remove(&ticket.number))
        {
            Some(started) => state.unseat(ticket, now.saturating_sub(started)),
            None => state.dequeue(ticket),
        }

        if state
            .flows
            .get(id)
            .is_some_and(|requests| requests.running.is_empty() && requests.waiting.is_empty())
        {
            state.flows.remove(id);
        }

        std::iter::from_fn(|| state.seat_next(now)).collect()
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

    /// Whether a flow that has `running` seats may take another one for a namespace.
    fn has_seat(&self, flow: &FlowId, running: usize, namespace: &str) -> bool {
        // A level that has shrunk may have more requests than seats.
        let free = self.level.seats.saturating_sub(self.taken);
        let allowed = self.level.seats_of(flow).saturating_sub(running);
        self.seats_of(namespace) < free.min(allowed)
    }

    fn seat(&mut self, Ticket { flow, number }: &Ticket, now: Duration) {
        self.flows
            .entry(flow.id.clone())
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
        let Some(requests) = self.flows.get_mut(&flow.id) else {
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

    /// Gives a free seat to the waiting flow with the fewest, or among equals to the longest
    /// waiting request.
    fn seat_next(&mut self, now: Duration) -> Option<u64> {
        if self.waiting == 0 {
            return None;
        }

        let heads = self.flows.iter().flat_map(|(id, requests)| {
            requests
                .waiting
                .iter()
                // Empty queues are removed, so each has a head.
                .map(move |(namespace, queue)| (requests.running.len(), queue[0], id, namespace))
        });
        let (_, number, id, namespace) = heads
            .filter(|(running, _, id, namespace)| self.has_seat(id, *running, namespace))
            .min()?;

        let ticket = Ticket {
            flow: Flow {
                level: self.level.clone(),
                id: id.clone(),
                namespace: namespace.clone(),
            },
            number,
        };
        self.dequeue(&ticket);
        self.seat(&ticket, now);
        Some(number)
    }

    /// Estimated time until a flow with `waiting` requests can queue another.
    fn clears_in_s(&self, flow: &FlowId, waiting: usize) -> u64 {
        let seats =
            (self.level.seats / self.flows.len().max(1)).clamp(1, self.level.seats_of(flow));
        let rounds = u32::try_from(waiting / seats).unwrap_or(u32::MAX);
        let clear = self.held.saturating_mul(rounds).as_secs();
        clear.clamp(1, limits::RETRY_AFTER_S_MAX)
    }
}
