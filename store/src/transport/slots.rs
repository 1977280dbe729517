//! The connections to the peer port that are not admitted yet.
//!
//! Their number is limited, or they would use up the descriptors that members need. The addresses
//! share the slots, so that a flood from one of them does not keep members from connecting.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

use crate::limits::PEER_HANDSHAKES_MAX;

#[derive(Default)]
pub(super) struct Slots(Mutex<State>);

#[derive(Default)]
struct State {
    hosts: BTreeMap<String, BTreeSet<u64>>,
    /// Closes the connection of each slot.
    closers: BTreeMap<u64, CancellationToken>,
    numbers: u64,
}

/// Released on drop.
pub(super) struct Slot {
    slots: Arc<Slots>,
    host: String,
    number: u64,
}

impl Slots {
    /// A slot for a connection from `from`, a host and a port. If all are taken, it replaces the
    /// oldest of the host that has most; `None` if that is its own. `close` is cancelled when this
    /// slot is replaced.
    pub(super) fn take(self: &Arc<Self>, from: &str, close: CancellationToken) -> Option<Slot> {
        let host = from.rsplit_once(':').map_or(from, |(host, _)| host);
        let mut state = self.0.lock();

        if state.closers.len() >= PEER_HANDSHAKES_MAX {
            let own = state.hosts.get(host).map_or(0, BTreeSet::len);
            let (other, numbers) = state
                .hosts
                .iter()
                .filter(|(_, numbers)| numbers.len() > own)
                .max_by_key(|(_, numbers)| (numbers.len(), Reverse(numbers.first().copied())))?;
            let other = other.clone();
            let oldest = *numbers.first()?;
            state.release(&other, oldest)?.cancel();
        }

        state.numbers += 1;
        let number = state.numbers;
        state.closers.insert(number, close);
        let numbers = state.hosts.entry(host.to_owned()).or_default();
        numbers.insert(number);
        Some(Slot {
            slots: self.clone(),
            host: host.to_owned(),
            number,
        })
    }
}

impl State {
    fn release(&mut self, host: &str, number: u64) -> Option<CancellationToken> {
        let numbers = self.hosts.get_mut(host)?;
        numbers.remove(&number);
        if numbers.is_empty() {
            self.hosts.remove(host);
        }
        self.closers.remove(&number)
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        self.slots.0.lock().release(&self.host, self.number);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flood_from_one_address_does_not_keep_a_member_out() {
        let slots = Arc::new(Slots::default());
        let take = |from: &str| {
            let close = CancellationToken::new();
            slots.take(from, close.clone()).map(|slot| (slot, close))
        };
        let flood: Vec<_> = (0..PEER_HANDSHAKES_MAX)
            .map(|port| take(&format!("192.0.2.9:{port}")).unwrap())
            .collect();

        let member = take("192.0.2.1:1").expect("it replaces a connection of the flood");
        assert!(flood[0].1.is_cancelled() && !flood[1].1.is_cancelled());
        assert!(take("192.0.2.9:1000").is_none());

        drop((flood, member));
        assert!(slots.0.lock().hosts.is_empty());
    }
}
