//! A correct store in memory, behind a network that delays requests and loses requests and
//! responses.

use std::collections::BTreeMap;
use std::time::Duration;

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use crate::{
    Delivery, Event, History, Key, KeyValue, LeaseId, Mix, Operation, Outcome, Previous, Replica,
    Request, Response, Revision, Value, Watch, Workload,
};

const FIRST: Revision = 7;
const CLIENTS: usize = 4;

pub(super) struct Run {
    pub seed: u64,
    pub operations: usize,
    pub keys: u16,
    pub mix: Mix,
    pub unknown_percent: u32,
    /// The first sees all revisions.
    pub watches: usize,
    /// All times are small multiples of it, so that many are equal.
    pub tick: Duration,
}

enum Step {
    Invoke { client: usize },
    Apply { operation: usize },
}

impl Run {
    pub(super) fn drawn(seed: u64) -> Self {
        let mut random = StdRng::seed_from_u64(seed);
        Self {
            seed,
            operations: random.random_range(50..800),
            keys: random.random_range(3..12),
            mix: Mix::General,
            unknown_percent: [0, 5, 30, 70][random.random_range(0..4)],
            watches: [0, 0, 1, 4][random.random_range(0..4)],
            tick: Duration::from_millis([10, 50, 250][random.random_range(0..3)]),
        }
    }

    pub(super) fn history(&self) -> History {
        let mut random = StdRng::seed_from_u64(self.seed);
        let mut workloads: Vec<_> = (0..CLIENTS)
            .map(|client| Workload::new(client, self.keys, self.seed).with_mix(self.mix))
            .collect();
        let (mut store, mut history) = (
            Store::default(),
            History {
                revision: FIRST,
                ..History::default()
            },
        );
        let mut steps: Vec<_> = (0..CLIENTS)
            .map(|client| (Duration::ZERO, Step::Invoke { client }))
            .collect();
        while let Some(next) = (0..steps.len()).min_by_key(|step| steps[*step].0) {
            let (now, step) = steps.swap_remove(next);
            store.expire_one(now);
            let mut later = |ticks: u32| now + self.tick * random.random_range(0..=ticks);
            match step {
                Step::Invoke { .. } if history.operations.len() == self.operations => {}
                Step::Invoke { client } => {
                    let (completed, soon, late) = (later(4), later(2), later(100));
                    let apply = Step::Apply {
                        operation: history.operations.len(),
                    };
                    let mut outcome = Outcome::Refused("not applied yet".into());
                    if random.random_ratio(self.unknown_percent, 100) {
                        outcome = Outcome::Unknown("timeout".into());
                        steps.push((completed, Step::Invoke { client }));
                        steps.extend(
                            [None, Some(soon), Some(late)][random.random_range(0..3)]
                                .map(|at| (at, apply)),
                        );
                    } else {
                        steps.push((soon, apply));
                    }
                    let request = workloads[client].next_request();
                    history.operations.push(Operation {
                        client,
                        member: 0,
                        invoked: now,
                        completed,
                        request,
                        outcome,
                    });
                }
                Step::Apply { operation } => {
                    let operation = &mut history.operations[operation];
                    let outcome = store.apply(&operation.request, now);
                    if !operation.outcome.is_unknown() {
                        workloads[operation.client].observe(&operation.request, &outcome);
                        (operation.outcome, operation.completed) = (outcome, later(2));
                        steps.push((
                            operation.completed,
                            Step::Invoke {
                                client: operation.client,
                            },
                        ));
                    }
                    if random.random_ratio(1, 30) {
                        history.replicas.push(Replica {
                            member: 0,
                            revision: store.revision(),
                            found: store.list(),
                        });
                    }
                }
            }
        }
        history.watches = (0..self.watches)
            .map(|client| store.watch(client, &mut random))
            .collect();
        history
    }
}

#[derive(Default)]
struct Store {
    keys: BTreeMap<Key, KeyValue>,
    /// The TTL in seconds, and the time of expiry.
    leases: BTreeMap<LeaseId, (i64, Duration)>,
    /// The time and the events of each revision.
    log: Vec<(Duration, Vec<Event>)>,
    compacted: Option<(Duration, Revision)>,
}

impl Store {
    fn revision(&self) -> Revision {
        FIRST + self.log.len() as Revision
    }

    fn list(&self) -> Vec<KeyValue> {
        self.keys.values().copied().collect()
    }

    fn list_at(&self, revision: Revision) -> BTreeMap<Key, KeyValue> {
        let mut keys = BTreeMap::new();
        let events = self.log.iter().flat_map(|(_, events)| events);
        for event in events.take_while(|event| event.revision() <= revision) {
            match event {
                Event::Put(kv) => keys.insert(kv.key, *kv),
                Event::Delete { key, .. } => keys.remove(key),
            };
        }
        keys
    }

    fn apply(&mut self, request: &Request, now: Duration) -> Outcome {
        let revision = self.revision();
        Outcome::Done(match *request {
            Request::Get { key } => Response::Read {
                revision,
                found: Vec::from_iter(self.keys.get(&key).copied()),
            },
            Request::List | Request::Page { revision: 0, .. } => Response::Read {
                revision,
                found: self.list(),
            },
            Request::Page { revision: past, .. } => Response::Read {
                revision,
                found: self.list_at(past).into_values().collect(),
            },
            Request::DeleteRange { first, last } => {
                let found = self.keys.range(first..=last).map(|(_, kv)| *kv).collect();
                self.delete(|kv| (first..=last).contains(&kv.key), now);
                Response::Removed {
                    revision: self.revision(),
                    found,
                }
            }
            Request::Put {
                lease: Some(lease), ..
            }
            | Request::KeepAlive { lease }
            | Request::Revoke { lease }
                if !self.leases.contains_key(&lease) =>
            {
                Response::NoSuchLease
            }
            Request::Put { key, value, lease } => self.put(&[key], value, lease, now),
            Request::PutAfterRead { revision: past, .. }
                if past > revision || self.compacted.is_some_and(|(_, done)| done > past) =>
            {
                return Outcome::Refused("out of range".into());
            }
            Request::PutAfterRead { key, value, .. } => self.put(&[key], value, None, now),
            Request::PutPair { keys, value } => self.put(&keys, value, None, now),
            Request::Swap {
                key,
                mod_revision,
                value,
            } => match self.keys.get(&key).copied() {
                found if found.map_or(0, |kv| kv.mod_revision) == mod_revision => {
                    self.put(&[key], value, None, now)
                }
                found => Response::Conflict { revision, found },
            },
            Request::Delete { key } => {
                self.delete(|kv| kv.key == key, now);
                Response::Deleted {
                    revision: self.revision(),
                    existed: self.revision() > revision,
                }
            }
            Request::Grant { lease, ttl_s } => self.renew(lease, ttl_s, now),
            Request::KeepAlive { lease } => self.renew(lease, self.leases[&lease].0, now),
            Request::Revoke { lease } => {
                self.end(lease, now);
                Response::Revoked {
                    revision: self.revision(),
                }
            }
            Request::Compact { revision }
                if self.compacted.is_some_and(|(_, done)| done >= revision) =>
            {
                return Outcome::Refused("compacted".into());
            }
            Request::Compact { revision } => {
                self.compacted = Some((now, revision));
                Response::Compacted
            }
        })
    }

    fn put(
        &mut self,
        keys: &[Key],
        value: Value,
        lease: Option<LeaseId>,
        now: Duration,
    ) -> Response {
        let revision = self.revision() + 1;
        let mut events = Vec::new();
        for &key in keys {
            let (create_revision, version) = self
                .keys
                .get(&key)
                .map_or((revision, 1), |old| (old.create_revision, old.version + 1));
            let kv = KeyValue {
                key,
                value,
                create_revision,
                mod_revision: revision,
                version,
                lease,
            };
            self.keys.insert(key, kv);
            events.push(Event::Put(kv));
        }
        self.log.push((now, events));
        Response::Written { revision }
    }

    fn delete(&mut self, doomed: impl Fn(&KeyValue) -> bool, now: Duration) {
        let revision = self.revision() + 1;
        let deleted = self.keys.extract_if(.., |_, kv| doomed(kv));
        let events: Vec<Event> = deleted
            .map(|(key, _)| Event::Delete { key, revision })
            .collect();
        if !events.is_empty() {
            self.log.push((now, events));
        }
    }

    fn renew(&mut self, lease: LeaseId, ttl_s: i64, now: Duration) -> Response {
        self.leases.insert(
            lease,
            (ttl_s, now + Duration::from_secs(ttl_s.unsigned_abs())),
        );
        Response::Leased { ttl_s }
    }

    fn end(&mut self, lease: LeaseId, now: Duration) {
        self.leases.remove(&lease);
        self.delete(|kv| kv.lease == Some(lease), now);
    }

    fn expire_one(&mut self, now: Duration) {
        if let Some((&lease, _)) = self.leases.iter().find(|(_, (_, expiry))| *expiry <= now) {
            self.end(lease, now);
        }
    }

    /// The first client watches everything, and the others a part.
    fn watch(&self, client: usize, random: &mut StdRng) -> Watch {
        let start = if client == 0 {
            0
        } else {
            random.random_range(0..=self.log.len())
        };
        let end = if client == 0 {
            self.log.len()
        } else {
            random.random_range(start..=self.log.len())
        };
        let mut watch = Watch {
            client,
            member: 0,
            from: FIRST + 1 + start as Revision,
            deliveries: Vec::new(),
        };
        for batch in self.log[start..end].chunks(random.random_range(1..4)) {
            let (at, _) = batch[batch.len() - 1];
            watch.deliveries.push((
                at,
                Delivery::Events(
                    batch
                        .iter()
                        .flat_map(|(_, events)| events.clone())
                        .collect(),
                ),
            ));
            if client == 1 {
                let replaced = batch
                    .iter()
                    .flat_map(|(_, events)| events)
                    .filter_map(|event| {
                        let (key, revision) = (event.key(), event.revision());
                        Some(Previous {
                            key,
                            revision,
                            found: Some(self.list_at(revision - 1).remove(&key)?),
                        })
                    });
                watch
                    .deliveries
                    .push((at, Delivery::Previous(replaced.collect())));
            }
            if random.random_ratio(1, 10) {
                watch
                    .deliveries
                    .push((at, Delivery::Progress(watch.resume_from() - 1)));
            }
        }
        if let Some((at, revision)) = self
            .compacted
            .filter(|(_, revision)| *revision > watch.resume_from())
        {
            watch.deliveries.push((at, Delivery::Compacted(revision)));
        }
        watch
    }
}
