//! Fair queuing of requests: a small version of Kubernetes' API Priority and Fairness.
//!
//! A [`Configuration`] is compiled from the FlowSchemas and PriorityLevelConfigurations. It assigns
//! a request to a priority level, and to a flow within it: by default, its user's. Each level has
//! its own seats, so a flood in one level does not affect the others. [`Seats`] gives a free seat
//! to the flow with the fewest, so a flood from one user delays another by at most one request.
//!
//! A write gets a seat only while its namespace, whoever writes to it, holds fewer than its flow
//! could still take. So a webhook that hangs for a namespace takes at most half of the seats, the
//! next one half of the rest, and the controllers still serve the others.
//!
//! Only [`driver`] does I/O. Time is an argument, and [`super::http`] does the waiting.

mod classify;
mod defaults;
pub(crate) mod driver;
mod metrics;
mod rule;
mod seats;
#[cfg(test)]
mod tests;

use std::sync::Arc;

pub(crate) use classify::{Configuration, Schema};
pub(crate) use metrics::Rejection;
pub(crate) use seats::{Outcome, Seats, Ticket};

/// A limited priority level.
#[derive(Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Level {
    name: Arc<str>,
    /// Concurrent requests; at least 1.
    seats: usize,
    /// Waiting requests of a flow for one namespace. 0 if the level rejects instead of queuing.
    queue_length_max: usize,
    waiting_per_flow_max: usize,
    waiting_max: usize,
}

impl Level {
    /// Concurrent requests of a flow. A quarter of the seats stays free for others, even if one
    /// flow's requests never end. A schema without a distinguisher asks for no such isolation.
    fn seats_of(&self, flow: &FlowId) -> usize {
        match flow.distinguisher {
            Some(_) => (self.seats - self.seats.div_ceil(4)).max(1),
            None => self.seats,
        }
    }
}

/// Identifies a flow within its level.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(crate) struct FlowId {
    /// A user or a namespace.
    distinguisher: Option<Arc<str>>,
    schema: Arc<str>,
}

/// The requests that are queued together: one flow's in one namespace.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Flow {
    level: Arc<Level>,
    id: FlowId,
    /// The namespace that is written to. Empty for requests that no webhook of a namespace can hold
    /// up.
    namespace: String,
}

impl Flow {
    /// The queues that a request of this flow joins, narrowest first, and how much of each our own
    /// clients may fill. A level that rejects has none.
    pub(crate) fn own_shares(self) -> impl Iterator<Item = (Queue, usize)> {
        let Self {
            level,
            id,
            namespace,
        } = self;
        // A quarter stays free for add-ons, whose accounts are in the controllers' level.
        let of_level = level.waiting_max - level.waiting_max / 4;

        let shares = [
            (
                Queue::Namespace(level.clone(), id.clone(), namespace),
                level.queue_length_max,
            ),
            (Queue::Flow(level.clone(), id), level.waiting_per_flow_max),
            (Queue::Level(level), of_level),
        ];
        shares.into_iter().filter(|(_, size)| *size > 0)
    }
}

/// Waiting requests that have a common limit. With other limits, it is another queue.
#[derive(Debug, PartialEq, Eq, Hash)]
pub(crate) enum Queue {
    Namespace(Arc<Level>, FlowId, String),
    Flow(Arc<Level>, FlowId),
    Level(Arc<Level>),
}
