//! Divides concurrent work into shares, so that a namespace or controller whose requests hang holds
//! up only itself.
//!
//! Work belongs to several shares, and starts when all of them have room. Until then it waits in
//! the queue of one that is full, where it is in nobody else's way.

use std::collections::{BTreeSet, HashMap, VecDeque};

#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Share {
    pub name: String,
    /// Work that may run at once.
    pub size: usize,
}

#[derive(Debug)]
pub struct Shares<T> {
    running: HashMap<Share, usize>,
    /// No queue is empty.
    queues: HashMap<Share, VecDeque<(Vec<Share>, T)>>,
    /// Shares whose queues may be able to move.
    freed: BTreeSet<Share>,
}

impl<T> Default for Shares<T> {
    fn default() -> Self {
        Self {
            running: HashMap::new(),
            queues: HashMap::new(),
            freed: BTreeSet::new(),
        }
    }
}

impl<T> Shares<T> {
    /// Returns the work if it may start now. Otherwise [`Self::pop`] does later.
    pub fn admit(&mut self, shares: Vec<Share>, work: T) -> Option<(Vec<Share>, T)> {
        let Some(full) = shares.iter().find(|share| self.is_full(share)).cloned() else {
            return Some((shares, work));
        };
        self.queues
            .entry(full)
            .or_default()
            .push_back((shares, work));
        None
    }

    /// Work that has waited and may start now.
    pub fn pop(&mut self) -> Option<(Vec<Share>, T)> {
        while let Some(share) = self.freed.first().cloned() {
            let next = if self.is_full(&share) {
                None
            } else {
                self.dequeue(&share)
            };
            let Some((shares, work)) = next else {
                self.freed.remove(&share);
                continue;
            };
            if let Some(admitted) = self.admit(shares, work) {
                return Some(admitted);
            }
        }
        None
    }

    /// Counts admitted work as running.
    pub fn start(&mut self, shares: &[Share]) {
        shares
            .iter()
            .for_each(|share| *self.running.entry(share.clone()).or_default() += 1);
    }

    pub fn finish(&mut self, shares: Vec<Share>) {
        for share in shares {
            let running = self
                .running
                .get_mut(&share)
                .expect("only work that has started finishes");
            *running -= 1;
            if *running == 0 {
                self.running.remove(&share);
            }
            self.freed.insert(share);
        }
    }

    /// The length of a share's queue.
    pub fn waiting(&self, share: &Share) -> usize {
        self.queues.get(share).map_or(0, VecDeque::len)
    }

    fn is_full(&self, share: &Share) -> bool {
        self.running
            .get(share)
            .is_some_and(|running| *running >= share.size)
    }

    fn dequeue(&mut self, share: &Share) -> Option<(Vec<Share>, T)> {
        let queue = self.queues.get_mut(share)?;
        let first = queue.pop_front();
        if queue.is_empty() {
            self.queues.remove(share);
        }
        first
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A share of one for each letter.
    fn of(letters: &str) -> Vec<Share> {
        letters
            .chars()
            .map(|letter| Share {
                name: letter.into(),
                size: 1,
            })
            .collect()
    }

    fn start(shares: &mut Shares<&'static str>, work: &'static str) -> bool {
        shares
            .admit(of(work), work)
            .inspect(|(own, _)| shares.start(own))
            .is_some()
    }

    #[test]
    fn work_waits_until_all_its_shares_have_room_and_lets_others_pass() {
        let mut shares = Shares::default();
        assert_eq!(
            ["a", "b", "ab", "ac", "c"].map(|work| start(&mut shares, work)),
            [true, true, false, false, true]
        );

        shares.finish(of("c"));
        assert_eq!(shares.pop(), None);
        shares.finish(of("a"));
        assert_eq!(shares.pop(), Some((of("ac"), "ac")));
        assert_eq!(shares.pop(), None);

        shares.finish(of("b"));
        assert_eq!(shares.pop(), Some((of("ab"), "ab")));
        assert!(shares.pop().is_none() && shares.queues.is_empty() && shares.running.is_empty());
    }
}
