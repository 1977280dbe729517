//! A seeded mix of requests for one client.
//!
//! Two thirds of the keys are busy: all clients contend for them. The others are for leases. A
//! client attaches those mostly when it has seen them absent, so that a key lives long enough to
//! end with its lease.

use std::collections::BTreeMap;

use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};

use crate::{Key, KeyValue, LeaseId, Outcome, Request, Response, Revision, Value};

/// Each client has its own range of numbers for values and lease ids.
const NUMBERS_PER_CLIENT: u64 = 1_000_000_000;
const LEASES_MAX: usize = 2;
/// How far a compaction stays behind the newest revision. A watcher that lags more is cut off.
const COMPACTION_LAG_MAX: Revision = 100;
/// How far a read of a past revision goes back.
const PAST_LAG_MAX: Revision = 30;
/// How far a transaction reads back, which is often beyond the last compaction.
const TRANSACTION_LAG_MAX: Revision = 300;

/// Which requests prevail. A mix that leaves out some requests finds what they would mask: frequent
/// compactions, for example, end every watch that has fallen behind.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mix {
    /// Reads, writes, leases and compactions.
    General,
    /// Mostly writes, and no compaction.
    Writes,
    /// As many deletions as puts, and compactions up to the newest revision.
    Compactions,
    /// Transactions, some of which read a revision that is compacted or lies ahead.
    Transactions,
}

#[derive(Debug)]
pub struct Workload {
    random: StdRng,
    mix: Mix,
    keys: u16,
    /// The keys below this one are busy.
    busy_keys: u16,
    last_number: u64,
    newest: Revision,
    /// The mod revision of each key that existed when this client last saw it.
    seen: BTreeMap<Key, Revision>,
    leases: Vec<Held>,
}

#[derive(Clone, Copy, Debug)]
struct Held {
    lease: LeaseId,
    renewals_left: u32,
}

impl Workload {
    /// Clients of one run differ in `client`, and may share the seed. It uses at least three keys.
    pub fn new(client: usize, keys: u16, seed: u64) -> Self {
        let keys = keys.max(3);
        let last_number = (client as u64 + 1) * NUMBERS_PER_CLIENT;
        Self {
            random: StdRng::seed_from_u64(seed ^ last_number.rotate_left(24)),
            mix: Mix::General,
            keys,
            busy_keys: keys - keys / 3,
            last_number,
            newest: 0,
            seen: BTreeMap::new(),
            leases: Vec::new(),
        }
    }

    /// Replaces [`Mix::General`].
    #[must_use]
    pub fn with_mix(self, mix: Mix) -> Self {
        Self { mix, ..self }
    }

    pub fn next_request(&mut self) -> Request {
        let per_mille = self.random.random_range(0..1000);
        match self.mix {
            Mix::General => self.general(per_mille),
            Mix::Writes => self.writes(per_mille),
            Mix::Compactions => self.compactions(per_mille),
            Mix::Transactions => self.transactions(per_mille),
        }
    }

    fn general(&mut self, per_mille: i32) -> Request {
        match per_mille {
            0..220 => self.get(),
            220..270 => Request::List,
            270..320 => self.page(),
            320..520 => self.put(),
            520..720 => self.swap(),
            720..770 => self.put_pair(),
            770..805 => self.delete(),
            805..820 => self.delete_range(),
            820..870 => self.attach(),
            870..996 => self.tend_leases(),
            _ => self.compact(COMPACTION_LAG_MAX),
        }
    }

    fn writes(&mut self, per_mille: i32) -> Request {
        match per_mille {
            0..100 => self.get(),
            100..600 => self.put(),
            600..800 => self.swap(),
            _ => self.put_pair(),
        }
    }

    fn compactions(&mut self, per_mille: i32) -> Request {
        match per_mille {
            0..100 => self.get(),
            100..200 => self.page(),
            200..550 => self.put(),
            550..950 => self.delete(),
            950..997 => self.delete_range(),
            _ => self.compact(0),
        }
    }

    fn transactions(&mut self, per_mille: i32) -> Request {
        match per_mille {
            0..200 => self.get(),
            200..250 => Request::List,
            250..650 => self.swap(),
            650..850 => self.put_pair(),
            850..900 => self.delete_range(),
            900..996 => self.put_after_read(),
            _ => self.compact(COMPACTION_LAG_MAX),
        }
    }

    /// Learns from an outcome, so that swaps can succeed and leases are used once they exist.
    pub fn observe(&mut self, request: &Request, outcome: &Outcome) {
        self.newest = self.newest.max(outcome.revision().unwrap_or(0));
        let Outcome::Done(response) = outcome else {
            return;
        };
        match (request, response) {
            (Request::List, Response::Read { found, .. }) => {
                self.seen = found.iter().map(|kv| (kv.key, kv.mod_revision)).collect();
            }
            (Request::Get { key }, Response::Read { found, .. }) => self.note(*key, found.first()),
            (Request::Swap { key, .. }, Response::Conflict { found, .. }) => {
                self.note(*key, found.as_ref())
            }
            (Request::Delete { key }, Response::Deleted { .. }) => self.note(*key, None),
            (_, Response::Removed { found, .. }) => {
                found.iter().for_each(|kv| self.note(kv.key, None))
            }
            (_, Response::Written { revision }) => {
                let keys = request.puts().map_or(&[][..], |(keys, ..)| keys);
                self.seen.extend(keys.iter().map(|key| (*key, *revision)));
            }
            (Request::Grant { lease, .. }, Response::Leased { .. }) => {
                // From none to hundreds, so that some leases outlast several faults at any request
                // rate.
                let renewals_left = (1 << self.random.random_range(0..9)) - 1;
                self.leases.push(Held {
                    lease: *lease,
                    renewals_left,
                });
            }
            // A revoked lease is used once more, which must fail.
            (
                Request::Put {
                    lease: Some(lease), ..
                }
                | Request::KeepAlive { lease }
                | Request::Revoke { lease },
                Response::NoSuchLease,
            ) => self.leases.retain(|held| held.lease != *lease),
            _ => {}
        }
    }

    fn note(&mut self, key: Key, found: Option<&KeyValue>) {
        match found {
            Some(kv) => self.seen.insert(key, kv.mod_revision),
            None => self.seen.remove(&key),
        };
    }

    fn get(&mut self) -> Request {
        Request::Get {
            key: Key(self.random.random_range(0..self.keys)),
        }
    }

    fn put(&mut self) -> Request {
        Request::Put {
            key: self.busy_key(),
            value: self.value(),
            lease: None,
        }
    }

    fn delete(&mut self) -> Request {
        Request::Delete {
            key: self.busy_key(),
        }
    }

    fn put_after_read(&mut self) -> Request {
        let lag = self
            .random
            .random_range(-PAST_LAG_MAX..=TRANSACTION_LAG_MAX);
        Request::PutAfterRead {
            key: self.busy_key(),
            revision: (self.newest - lag).max(1),
            value: self.value(),
        }
    }

    fn page(&mut self) -> Request {
        let past = (self.newest - self.random.random_range(0..=PAST_LAG_MAX)).max(0);
        let revision = if self.random.random_ratio(1, 3) {
            0
        } else {
            past
        };
        Request::Page {
            revision,
            limit: self.random.random_range(self.keys / 4..=self.keys).max(1),
        }
    }

    fn delete_range(&mut self) -> Request {
        let ends = [self.busy_key(), self.busy_key()];
        Request::DeleteRange {
            first: ends[0].min(ends[1]),
            last: ends[0].max(ends[1]),
        }
    }

    fn swap(&mut self) -> Request {
        let key = self.busy_key();
        Request::Swap {
            key,
            mod_revision: self.seen.get(&key).copied().unwrap_or(0),
            value: self.value(),
        }
    }

    fn put_pair(&mut self) -> Request {
        let first = self.busy_key();
        let step = self.random.random_range(1..self.busy_keys);
        let second = (u32::from(first.0) + u32::from(step)) % u32::from(self.busy_keys);
        Request::PutPair {
            keys: [first, Key(second as u16)],
            value: self.value(),
        }
    }

    fn attach(&mut self) -> Request {
        let Some(held) = self.leases.choose(&mut self.random).copied() else {
            return self.tend_leases();
        };
        let key = match self.random.random_range(0..8) {
            // Later puts detach it again.
            0 => self.busy_key(),
            _ => Key(self.random.random_range(self.busy_keys..self.keys)),
        };

        let taken = key.0 >= self.busy_keys && self.seen.contains_key(&key);
        if taken && !self.random.random_ratio(1, 50) {
            return Request::Get { key };
        }
        Request::Put {
            key,
            value: self.value(),
            lease: Some(held.lease),
        }
    }

    fn tend_leases(&mut self) -> Request {
        let slot = self.random.random_range(0..LEASES_MAX);
        if let Some(held) = self.leases.get_mut(slot) {
            if held.renewals_left > 0 {
                held.renewals_left -= 1;
                return Request::KeepAlive { lease: held.lease };
            }
            if self.random.random_ratio(1, 2) {
                return Request::Revoke { lease: held.lease };
            }
            // It is left to expire.
            self.leases.remove(slot);
        }

        Request::Grant {
            lease: self.number() as LeaseId,
            ttl_s: self.random.random_range(2..=4),
        }
    }

    fn compact(&mut self, lag_max: Revision) -> Request {
        let revision = self.newest - self.random.random_range(0..=lag_max);
        if revision > 0 {
            Request::Compact { revision }
        } else {
            Request::List
        }
    }

    fn busy_key(&mut self) -> Key {
        Key(self.random.random_range(0..self.busy_keys))
    }

    fn value(&mut self) -> Value {
        Value(self.number())
    }

    fn number(&mut self) -> u64 {
        self.last_number += 1;
        self.last_number
    }
}
