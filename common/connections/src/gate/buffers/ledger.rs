//! Records who holds a port's buffers, and decides whose message is dropped when they are full.
//!
//! A holder is one large message: a response that is being sent, or a request that is arriving.
//! Stalled holders pay first, and then those of the connection that holds most. The caller is
//! refused only if nobody is a better choice.
//!
//! The ledger only decides. [`super::Buffers`] reads the clock and frees the memory.

use std::cmp::Reverse;
use std::collections::{BTreeMap, HashMap};
use std::time::Duration;

use super::NoMemory;
use crate::limits::{BUFFERED_MS_MIN, QUIET_MS_MIN, RESIDUE_PART, STALL_TIME_MAX, STALL_TIME_MIN};

pub(super) type HolderId = u64;
pub(super) type ConnectionId = u64;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Purpose {
    /// The events of a watch, which can wait for room.
    Watch,
    Other,
}

/// A holder's request for more memory.
#[derive(Clone, Copy, Debug)]
pub(super) struct Claim {
    pub(super) holder: HolderId,
    pub(super) connection: ConnectionId,
    pub(super) is_stranger: bool,
    pub(super) purpose: Purpose,
    pub(super) size: usize,
}

#[derive(Debug)]
struct Holder {
    connection: ConnectionId,
    is_stranger: bool,
    purpose: Purpose,
    size: usize,
    since_ms: u64,
    /// When its client last read or sent a piece.
    progress_ms: u64,
}

impl Holder {
    fn silence_ms(&self, now_ms: u64) -> u64 {
        now_ms.saturating_sub(self.progress_ms)
    }

    /// A client that has kept going for a while may pause for longer, because a slow link shows
    /// its progress in bursts.
    fn is_stalled(&self, now_ms: u64) -> bool {
        let active = Duration::from_millis(self.progress_ms.saturating_sub(self.since_ms));
        let patience = STALL_TIME_MAX.min(STALL_TIME_MIN + active);
        Duration::from_millis(self.silence_ms(now_ms)) >= patience
    }

    /// Whether the holder yields to a claim of equal share. If every holder did, they would replace
    /// each other and none would finish.
    fn had_its_chance(&self, now_ms: u64) -> bool {
        self.silence_ms(now_ms) >= QUIET_MS_MIN || self.since_ms + BUFFERED_MS_MIN <= now_ms
    }
}

/// What an evicted holder occupies until its stream has ended.
#[derive(Debug)]
struct Residue {
    connection: ConnectionId,
    size: usize,
}

#[derive(Debug, Default)]
pub(super) struct Ledger {
    holders: BTreeMap<HolderId, Holder>,
    held: usize,
    held_max: usize,
    /// The part of `held` for [`Purpose::Watch`].
    watched: usize,
    residues: BTreeMap<HolderId, Residue>,
    residue: usize,
    residue_max: usize,
}

impl Ledger {
    pub(super) fn new(bytes_max: usize) -> Self {
        let residue_max = bytes_max / RESIDUE_PART;
        Self {
            held_max: bytes_max - residue_max,
            residue_max,
            ..Self::default()
        }
    }

    #[cfg(test)]
    pub(super) fn total(&self) -> usize {
        self.held + self.residue
    }

    pub(super) fn watched(&self) -> usize {
        self.watched
    }

    /// Grants a claim, and returns the holders that are evicted for it. A refusal evicts nobody.
    pub(super) fn grant(&mut self, claim: Claim, now_ms: u64) -> Result<Vec<HolderId>, NoMemory> {
        let evicted = self.victims(claim, now_ms)?;
        for id in &evicted {
            self.release(*id);
        }

        let holder = self.holders.entry(claim.holder).or_insert(Holder {
            connection: claim.connection,
            is_stranger: claim.is_stranger,
            purpose: claim.purpose,
            size: 0,
            since_ms: now_ms,
            progress_ms: now_ms,
        });
        holder.is_stranger = claim.is_stranger;
        holder.size += claim.size;

        self.held += claim.size;
        if holder.purpose == Purpose::Watch {
            self.watched += claim.size;
        }
        Ok(evicted)
    }

    /// Chooses the holders that must go for a claim. A connection's share is all that it holds.
    fn victims(&self, claim: Claim, now_ms: u64) -> Result<Vec<HolderId>, NoMemory> {
        let claimant = self.holders.get(&claim.holder);
        let own = claimant.map_or(0, |holder| holder.size);

        // A single message of any size is always allowed.
        let others_max = self.held_max.saturating_sub(own + claim.size);
        let others = self.held - own;
        if others <= others_max {
            return Ok(Vec::new());
        }

        let shares = self.shares();
        let share_now = shares.get(&claim.connection).copied().unwrap_or(0);
        let share_without_message = share_now - own;
        let share_with_message = share_now + claim.size;
        let must_yield = |holder: &Holder| {
            if holder.is_stalled(now_ms) {
                return true;
            }
            if claim.is_stranger && !holder.is_stranger {
                return false;
            }

            let share = shares[&holder.connection];
            share > share_with_message
                || (share >= share_without_message && holder.had_its_chance(now_ms))
        };

        let mut candidates: Vec<_> = self
            .holders
            .iter()
            .filter(|(id, holder)| **id != claim.holder && must_yield(holder))
            .collect();
        candidates.sort_by_cached_key(|(_, holder)| {
            // A slow link can look stalled for a moment, so long silences come first.
            let silence = Duration::from_millis(holder.silence_ms(now_ms));
            Reverse((
                silence >= STALL_TIME_MAX,
                holder.is_stalled(now_ms),
                holder.is_stranger,
                shares[&holder.connection],
                silence,
            ))
        });
        covering(&candidates, others - others_max).ok_or(NoMemory)
    }

    /// The bytes that each connection holds.
    fn shares(&self) -> HashMap<ConnectionId, usize> {
        let mut shares = HashMap::new();
        for holder in self.holders.values() {
            *shares.entry(holder.connection).or_default() += holder.size;
        }
        shares
    }

    pub(super) fn progress(&mut self, id: HolderId, now_ms: u64) {
        if let Some(holder) = self.holders.get_mut(&id) {
            holder.progress_ms = now_ms;
        }
    }

    /// Forgets a holder, or its residue.
    pub(super) fn release(&mut self, id: HolderId) {
        if let Some(holder) = self.holders.remove(&id) {
            self.held -= holder.size;
            if holder.purpose == Purpose::Watch {
                self.watched -= holder.size;
            }
        }
        if let Some(residue) = self.residues.remove(&id) {
            self.residue -= residue.size;
        }
    }

    fn watchers(&self) -> impl Iterator<Item = (&HolderId, &Holder)> {
        self.holders
            .iter()
            .filter(|(_, holder)| holder.purpose == Purpose::Watch)
    }

    pub(super) fn evict_stalled_watchers(&mut self, now_ms: u64) -> Vec<HolderId> {
        let evicted: Vec<HolderId> = self
            .watchers()
            .filter(|(_, holder)| holder.is_stalled(now_ms))
            .map(|(id, _)| *id)
            .collect();
        for id in &evicted {
            self.release(*id);
        }
        evicted
    }

    /// Evicts watchers that do read, until the rest hold at most `size_max`. Among equals, the
    /// oldest stay, so that some of them finish.
    pub(super) fn evict_watchers_beyond(&mut self, size_max: usize) -> Vec<HolderId> {
        let shares = self.shares();
        let mut candidates: Vec<_> = self.watchers().collect();
        candidates.sort_by_cached_key(|(id, holder)| Reverse((shares[&holder.connection], **id)));

        let excess = self.watched.saturating_sub(size_max);
        let evicted = covering(&candidates, excess).expect("`watched` is the sum of all watchers");
        for id in &evicted {
            self.release(*id);
        }
        evicted
    }

    /// Records what an evicted holder still occupies, until it is released.
    pub(super) fn add_residue(&mut self, id: HolderId, connection: ConnectionId, size: usize) {
        self.residues.insert(id, Residue { connection, size });
        self.residue += size;
    }

    /// Chooses the connections that must close because their evicted streams do not end, and
    /// returns one evicted holder of each.
    pub(super) fn close_for_residue(&mut self) -> Vec<HolderId> {
        if self.residue <= self.residue_max {
            return Vec::new();
        }

        let mut by_connection: BTreeMap<ConnectionId, Vec<HolderId>> = BTreeMap::new();
        for (id, residue) in &self.residues {
            let ids = by_connection.entry(residue.connection).or_default();
            ids.push(*id);
        }
        let mut connections: Vec<_> = by_connection.into_values().collect();
        connections.sort_by_cached_key(|ids| {
            Reverse(ids.iter().map(|id| self.residues[id].size).sum::<usize>())
        });

        let mut closing = Vec::new();
        for ids in connections {
            if self.residue <= self.residue_max {
                break;
            }
            closing.push(ids[0]);
            for id in ids {
                self.release(id);
            }
        }
        closing
    }
}

/// The first candidates that hold `size` bytes together; `None` if all of them hold less.
fn covering(candidates: &[(&HolderId, &Holder)], size: usize) -> Option<Vec<HolderId>> {
    let mut chosen = Vec::new();
    let mut covered = 0;
    for (id, holder) in candidates {
        if covered >= size {
            break;
        }
        covered += holder.size;
        chosen.push(**id);
    }
    (covered >= size).then_some(chosen)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// 700 bytes for holders, and 100 for residues.
    const BYTES_MAX: usize = 800;
    const STALLED_MS: u64 = STALL_TIME_MIN.as_millis() as u64;
    const NEWCOMER: HolderId = 99;

    fn claim(holder: HolderId, connection: ConnectionId, size: usize) -> Claim {
        Claim {
            holder,
            connection,
            is_stranger: false,
            purpose: Purpose::Other,
            size,
        }
    }

    /// A claim from a connection that holds nothing.
    fn newcomer(size: usize) -> Claim {
        claim(NEWCOMER, NEWCOMER, size)
    }

    fn stranger(claim: Claim) -> Claim {
        Claim {
            is_stranger: true,
            ..claim
        }
    }

    fn watcher(claim: Claim) -> Claim {
        Claim {
            purpose: Purpose::Watch,
            ..claim
        }
    }

    /// Grants the claims at time 0.
    fn ledger(claims: &[Claim]) -> Ledger {
        let mut ledger = Ledger::new(BYTES_MAX);
        for claim in claims {
            assert_eq!(ledger.grant(*claim, 0), Ok(vec![]));
        }
        ledger
    }

    #[test]
    fn the_connection_that_holds_most_pays_at_once() {
        let mut ledger = ledger(&[claim(1, 1, 300), claim(2, 2, 200), claim(3, 2, 200)]);
        assert_eq!(ledger.grant(newcomer(100), 0), Ok(vec![2]));
        assert_eq!(ledger.total(), 600);
    }

    #[test]
    fn a_caller_that_holds_most_is_refused_and_does_not_evict_a_slow_reader() {
        let mut ledger = ledger(&[claim(1, 1, 100)]);
        let now_ms = 2 * BUFFERED_MS_MIN;
        ledger.progress(1, now_ms - QUIET_MS_MIN);

        assert_eq!(ledger.grant(claim(2, 2, 600), now_ms), Ok(vec![]));
        assert_eq!(ledger.grant(claim(3, 2, 100), now_ms), Err(NoMemory));
    }

    #[test]
    fn a_stalled_holder_pays_before_a_larger_one_that_reads() {
        let mut ledger = ledger(&[claim(1, 1, 600), claim(2, 2, 100)]);
        ledger.progress(1, STALLED_MS - 1);
        assert_eq!(ledger.grant(newcomer(100), STALLED_MS), Ok(vec![2]));
    }

    #[test]
    fn a_long_stall_pays_before_a_larger_holders_short_one() {
        let mut ledger = ledger(&[claim(1, 1, 100)]);
        let later_ms = 60_000;
        assert_eq!(ledger.grant(claim(2, 2, 600), later_ms), Ok(vec![]));

        let evicted = ledger.grant(newcomer(100), later_ms + STALLED_MS);
        assert_eq!(evicted, Ok(vec![1]));
    }

    #[test]
    fn an_equal_yields_once_it_is_quiet_or_old() {
        let claims = [claim(1, 1, 350), claim(2, 2, 350)];
        assert_eq!(ledger(&claims).grant(newcomer(350), 0), Err(NoMemory));

        let mut quiet = ledger(&claims);
        quiet.progress(1, QUIET_MS_MIN);
        assert_eq!(quiet.grant(newcomer(350), QUIET_MS_MIN), Ok(vec![2]));

        let mut old = ledger(&claims);
        old.progress(1, BUFFERED_MS_MIN);
        old.progress(2, BUFFERED_MS_MIN);
        assert_eq!(old.grant(newcomer(350), BUFFERED_MS_MIN), Ok(vec![1]));
    }

    #[test]
    fn a_stranger_evicts_an_authenticated_client_only_if_that_has_stalled() {
        let mut ledger = ledger(&[claim(1, 1, 700)]);
        let last_read_ms = 60_000;
        ledger.progress(1, last_read_ms);

        let stalled_ms = last_read_ms + STALL_TIME_MAX.as_millis() as u64;
        let claim = stranger(newcomer(100));
        assert_eq!(ledger.grant(claim, stalled_ms - 1), Err(NoMemory));
        assert_eq!(ledger.grant(claim, stalled_ms), Ok(vec![1]));
    }

    #[test]
    fn strangers_pay_before_authenticated_clients() {
        let mut ledger = ledger(&[claim(1, 1, 500), stranger(claim(2, 2, 200))]);
        assert_eq!(ledger.grant(newcomer(100), 0), Ok(vec![2]));
    }

    #[test]
    fn a_refusal_evicts_nobody() {
        let mut ledger = ledger(&[claim(1, 1, 600), claim(2, 2, 100)]);
        ledger.progress(1, STALLED_MS);

        let refused = ledger.grant(stranger(newcomer(200)), STALLED_MS);
        assert_eq!((refused, ledger.total()), (Err(NoMemory), 700));
    }

    #[test]
    fn a_message_that_is_alone_may_grow_beyond_the_limit() {
        let ledger = ledger(&[claim(1, 1, 700), claim(1, 1, 700)]);
        assert_eq!(ledger.total(), 1400);
    }

    #[test]
    fn room_for_watches_is_taken_from_the_newest_watchers_of_the_largest_connection() {
        let mut ledger = ledger(&[
            watcher(claim(1, 1, 100)),
            watcher(claim(2, 1, 100)),
            watcher(claim(3, 2, 100)),
            claim(4, 3, 400),
        ]);
        assert_eq!(ledger.evict_watchers_beyond(200), [2]);

        ledger.progress(1, STALLED_MS);
        assert_eq!(ledger.evict_stalled_watchers(STALLED_MS), [3]);
        assert_eq!((ledger.watched(), ledger.total()), (100, 500));
    }

    #[test]
    fn the_connection_with_most_residue_is_closed() {
        let mut ledger = ledger(&[]);
        ledger.add_residue(1, 1, 50);
        ledger.add_residue(2, 2, 30);
        assert!(ledger.close_for_residue().is_empty());

        ledger.add_residue(3, 2, 30);
        assert_eq!(ledger.close_for_residue(), [2]);
        assert_eq!(ledger.total(), 50);
    }
}
