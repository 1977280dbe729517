//! Gives each set of peers or of named ports a number, by which the kernel's keys name it.
//!
//! `nft` can read at most 32 bits of a constant in a key. A tenant could search for a policy whose
//! [`Id`] begins like another's, so the numbers are counted out instead.

use std::collections::HashMap;
use std::sync::Arc;

use crate::network::policies::chains::{Chain, Id, Match};
use crate::network::policies::table::{Changes, Element};

#[derive(Debug, Default)]
pub(super) struct Numbers {
    used: HashMap<Id, Use>,
    /// The numbers below `next` that nothing uses any more.
    free: Vec<u32>,
    next: u32,
}

#[derive(Debug)]
struct Use {
    number: u32,
    /// How many rules and elements have the number.
    count: usize,
}

impl Numbers {
    /// Counts what the changes add. Call this before they are written.
    pub(super) fn acquire(&mut self, changes: &Changes) {
        for id in ids(&changes.new_chains, &changes.added) {
            let allocate = || Use {
                number: self.free.pop().unwrap_or_else(|| {
                    self.next += 1;
                    self.next - 1
                }),
                count: 0,
            };
            self.used.entry(id).or_insert_with(allocate).count += 1;
        }
    }

    /// Counts what the changes remove. Call this after they are written.
    pub(super) fn release(&mut self, changes: &Changes) {
        for id in ids(&changes.old_chains, &changes.removed) {
            let used = self.used.get_mut(&id);
            let used = used.expect("invariant: only what was added is removed");

            used.count -= 1;
            if used.count == 0 {
                self.free.push(used.number);
                self.used.remove(&id);
            }
        }
    }

    pub(super) fn of(&self, id: Id) -> u32 {
        let used = self.used.get(&id);
        used.expect("invariant: a change acquires its ids").number
    }
}

fn ids(chains: &[Arc<Chain>], elements: &[Element]) -> impl Iterator<Item = Id> {
    let steps = chains.iter().flat_map(|chain| &chain.steps);
    let of_rules = steps.filter_map(|(when, _)| match when {
        Match::PeerIn(_, id) | Match::PortIn(id) => Some(*id),
        Match::Always | Match::PeerWithin(..) | Match::PortWithin(..) => None,
    });
    let of_elements = elements.iter().filter_map(|element| match element {
        Element::Member(id, _) | Element::Port(id, ..) => Some(*id),
        Element::Isolated(..) | Element::Itself(_) => None,
    });
    of_rules.chain(of_elements)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(id: u8, host: u8) -> Element {
        Element::Member(Id([id; 16]), [10, 0, 0, host].into())
    }

    fn apply(numbers: &mut Numbers, removed: Vec<Element>, added: Vec<Element>) {
        let changes = Changes {
            removed,
            added,
            ..Changes::default()
        };
        numbers.acquire(&changes);
        numbers.release(&changes);
    }

    #[test]
    fn a_number_passes_to_another_set_only_after_its_last_use() {
        let mut numbers = Numbers::default();
        apply(&mut numbers, vec![], vec![member(1, 1), member(1, 2)]);
        apply(&mut numbers, vec![member(1, 1)], vec![member(2, 1)]);
        apply(&mut numbers, vec![member(1, 2)], vec![member(3, 1)]);
        apply(&mut numbers, vec![], vec![member(4, 1)]);

        let given = [2, 3, 4].map(|id| numbers.of(Id([id; 16])));
        assert_eq!(given, [1, 2, 0]);
    }
}
