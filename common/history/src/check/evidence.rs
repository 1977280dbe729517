//! Collects what responses, replicas and watches say about each revision and each key.
//!
//! It reports evidence that names two changes for one revision, or two revisions for one write.
//! Acknowledgements are taken first, so that the blame falls on the read, replica or watch that
//! contradicts one.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use super::source::{Source, violation};
use super::watches::by_revision;
use crate::{
    Delivery, Event, Guarantee, History, Key, KeyValue, Outcome, Previous, Request, Response,
    Revision, Value, Violation,
};

const ALL_KEYS: RangeInclusive<Key> = Key(0)..=Key(u16::MAX);

pub(super) struct Evidence<'a> {
    history: &'a History,
    /// The change of each revision after the history's first, up to the newest that anybody saw.
    /// `None` is a gap.
    changes: Vec<Option<(Change, Source)>>,
    /// The operation that writes each value.
    writers: BTreeMap<Value, usize>,
    /// For each operation, the revision that it is known to have made.
    pub made: Vec<Option<Revision>>,
    /// Every key that a request puts.
    pub keys: BTreeMap<Key, Facts>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Change {
    /// A put by the operation with this index.
    Put(usize),
    /// A deletion of these keys, in ascending order.
    Delete(Vec<Key>),
}

/// What is known of one key.
#[derive(Default)]
pub(super) struct Facts {
    pub puts: BTreeMap<Revision, Put>,
    /// The revisions at which it did not exist, those of its deletions included.
    pub absent: BTreeMap<Revision, Absence>,
}

pub(super) struct Put {
    /// `None` for a put in a gap, of which only a create revision or a successful swap tells.
    pub operation: Option<usize>,
    pub seen_as: Option<(KeyValue, Source)>,
    /// The newest revision at which it was seen as the key's value.
    pub seen_until: (Revision, Source),
}

#[derive(Clone, Copy)]
pub(super) struct Absence {
    pub source: Source,
    /// Whether it only follows from a later create revision.
    pub inferred: bool,
}

impl<'a> Evidence<'a> {
    pub(super) fn collect(history: &'a History) -> Result<Self, Violation> {
        let made = vec![None; history.operations.len()];
        let mut evidence = Self {
            history,
            changes: Vec::new(),
            writers: BTreeMap::new(),
            made,
            keys: BTreeMap::new(),
        };

        for (index, operation) in history.operations.iter().enumerate() {
            let Some((keys, value, _)) = operation.request.puts() else {
                continue;
            };
            assert!(
                evidence.writers.insert(value, index).is_none(),
                "no two requests write the same value"
            );
            for key in keys {
                evidence.keys.entry(*key).or_default();
            }
        }

        let indexes = 0..history.operations.len();
        indexes
            .clone()
            .try_for_each(|index| evidence.add_acknowledgement(index))?;
        indexes
            .clone()
            .try_for_each(|index| evidence.add_response(index))?;

        for replica in &history.replicas {
            evidence.add_read(
                ALL_KEYS,
                replica.revision,
                &replica.found,
                Source::Replica {
                    member: replica.member,
                },
            )?;
        }

        for watch in &history.watches {
            for (at, delivery) in &watch.deliveries {
                let source = Source::watch(watch, *at);
                match delivery {
                    Delivery::Events(events) => {
                        by_revision(events)
                            .try_for_each(|events| evidence.add_events(events, source))?;
                    }
                    Delivery::Previous(all) => all
                        .iter()
                        .try_for_each(|one| evidence.add_previous(one, source))?,
                    Delivery::Progress(_) | Delivery::Compacted(_) => {}
                }
            }
        }

        // These two must know which revisions remain gaps.
        indexes
            .clone()
            .try_for_each(|index| evidence.add_comparison(index))?;
        evidence.add_creations()?;
        Ok(evidence)
    }

    /// Each revision up to the newest, with its change unless it is a gap.
    pub(super) fn revisions(&self) -> impl Iterator<Item = (Revision, Option<&(Change, Source)>)> {
        (self.history.revision + 1..).zip(self.changes.iter().map(Option::as_ref))
    }

    pub(super) fn newest(&self) -> Revision {
        self.history.revision + self.changes.len() as Revision
    }

    pub(super) fn change(&self, revision: Revision) -> Option<&(Change, Source)> {
        self.changes.get(self.slot(revision)?)?.as_ref()
    }

    fn slot(&self, revision: Revision) -> Option<usize> {
        usize::try_from(revision.checked_sub(self.history.revision + 1)?).ok()
    }

    fn add_acknowledgement(&mut self, index: usize) -> Result<(), Violation> {
        let operation = &self.history.operations[index];
        let source = Source::Operation(index);
        match (&operation.request, &operation.outcome) {
            (request, Outcome::Done(Response::Written { revision }))
                if request.puts().is_some() =>
            {
                self.add_change(*revision, Change::Put(index), source)
            }
            (
                Request::Delete { key },
                Outcome::Done(Response::Deleted {
                    revision,
                    existed: true,
                }),
            ) => {
                self.made[index] = Some(*revision);
                self.add_change(*revision, Change::Delete(vec![*key]), source)
            }
            (Request::DeleteRange { .. }, Outcome::Done(Response::Removed { revision, found }))
                if !found.is_empty() =>
            {
                self.made[index] = Some(*revision);
                self.add_change(
                    *revision,
                    Change::Delete(found.iter().map(|kv| kv.key).collect()),
                    source,
                )
            }
            _ => Ok(()),
        }
    }

    fn add_response(&mut self, index: usize) -> Result<(), Violation> {
        let operation = &self.history.operations[index];
        let source = Source::Operation(index);
        let Outcome::Done(response) = &operation.outcome else {
            return Ok(());
        };

        match (&operation.request, response) {
            (Request::Get { key }, Response::Read { revision, found }) => {
                self.add_read(*key..=*key, *revision, found, source)
            }
            (
                Request::List | Request::Page { revision: 0, .. },
                Response::Read { revision, found },
            ) => self.add_read(ALL_KEYS, *revision, found, source),
            (Request::Page { revision: past, .. }, Response::Read { revision, found }) => {
                self.reach(*revision, source)?;
                self.add_read(ALL_KEYS, *past, found, source)
            }
            (Request::DeleteRange { first, last }, Response::Removed { revision, found }) => {
                // It found the state before its own revision. Deleting nothing makes no revision.
                let before = revision - Revision::from(!found.is_empty());
                self.add_read(*first..=*last, before, found, source)
            }
            (
                Request::Delete { key },
                Response::Deleted {
                    revision,
                    existed: false,
                },
            ) => self.add_read(*key..=*key, *revision, &[], source),
            (
                Request::Swap {
                    key, mod_revision, ..
                },
                Response::Conflict { revision, found },
            ) => {
                if found.map_or(0, |kv| kv.mod_revision) == *mod_revision {
                    return Err(self.wrong(
                        source,
                        &[],
                        format!("{source} failed although its comparison held"),
                    ));
                }
                self.add_read(*key..=*key, *revision, found.as_slice(), source)
            }
            (Request::Revoke { .. }, Response::Revoked { revision }) => {
                self.reach(*revision, source)
            }
            (
                Request::Put { .. }
                | Request::Swap { .. }
                | Request::PutPair { .. }
                | Request::PutAfterRead { .. },
                Response::Written { .. },
            )
            | (Request::Delete { .. }, Response::Deleted { .. })
            | (Request::Grant { .. } | Request::KeepAlive { .. }, Response::Leased { .. })
            | (
                Request::Put { lease: Some(_), .. }
                | Request::KeepAlive { .. }
                | Request::Revoke { .. },
                Response::NoSuchLease,
            )
            | (Request::Compact { .. }, Response::Compacted) => Ok(()),
            _ => Err(self.wrong(
                source,
                &[],
                format!("the response of {source} does not fit its request"),
            )),
        }
    }

    fn add_read(
        &mut self,
        requested: RangeInclusive<Key>,
        revision: Revision,
        found: &[KeyValue],
        source: Source,
    ) -> Result<(), Violation> {
        self.reach(revision, source)?;
        let ascending = found.is_sorted_by(|one, next| one.key < next.key);
        if !ascending || found.iter().any(|kv| !requested.contains(&kv.key)) {
            return Err(self.wrong(
                source,
                &[],
                format!("{source} has other keys than requested, or in disorder"),
            ));
        }

        found
            .iter()
            .try_for_each(|kv| self.add_sighting(kv, revision, source))?;
        for (key, facts) in self.keys.range_mut(requested) {
            if found.binary_search_by_key(key, |kv| kv.key).is_err() {
                facts.absent.entry(revision).or_insert(Absence {
                    source,
                    inferred: false,
                });
            }
        }
        Ok(())
    }

    /// Adds the events of one revision.
    fn add_events(&mut self, events: &[Event], source: Source) -> Result<(), Violation> {
        let revision = events[0].revision();
        let mut keys: Vec<Key> = events.iter().map(Event::key).collect();
        keys.sort_unstable();

        let mut puts = 0;
        for event in events {
            if let Event::Put(kv) = event {
                self.add_sighting(kv, revision, source)?;
                puts += 1;
            }
        }

        let whole = match self.change(revision) {
            Some((Change::Put(index), _)) if puts > 0 => {
                let written = self.history.operations[*index].request.puts();
                puts == events.len() && written.is_some_and(|(keys, ..)| keys.len() == puts)
            }
            _ => true,
        };
        if !whole || !keys.is_sorted_by(|one, next| one < next) {
            let writer = self.change(revision).map(|(_, source)| *source);
            let explanation =
                format!("{source} did not deliver each event of r{revision} exactly once");
            return Err(self.wrong(source, writer.as_slice(), explanation));
        }

        if puts == 0 {
            self.add_change(revision, Change::Delete(keys), source)
        } else {
            Ok(())
        }
    }

    fn add_previous(&mut self, previous: &Previous, source: Source) -> Result<(), Violation> {
        let Some(kv) = previous.found else {
            return Ok(());
        };
        self.add_read(
            previous.key..=previous.key,
            previous.revision - 1,
            &[kv],
            source,
        )
    }

    /// Adds that the key had this value at `revision`.
    fn add_sighting(
        &mut self,
        kv: &KeyValue,
        revision: Revision,
        source: Source,
    ) -> Result<(), Violation> {
        let history = self.history;
        let Some(&index) = self.writers.get(&kv.value) else {
            return Err(self.wrong(
                source,
                &[],
                format!("{source} has {kv}, which nobody wrote"),
            ));
        };

        let operation = &history.operations[index];
        let writer = Source::Operation(index);
        if !operation
            .request
            .puts()
            .is_some_and(|(keys, _, lease)| keys.contains(&kv.key) && lease == kv.lease)
        {
            return Err(self.wrong(
                source,
                &[writer],
                format!("{source} has {kv}, which is not what {writer} wrote"),
            ));
        }
        if !matches!(
            operation.outcome,
            Outcome::Done(Response::Written { .. }) | Outcome::Unknown(_)
        ) {
            let explanation = format!("{source} has {kv}, although {writer} failed");
            return Err(violation(
                history,
                Guarantee::Linearizability,
                &[source, writer],
                explanation,
            ));
        }
        if kv.mod_revision > revision {
            let explanation = format!("{source} has {kv} already at r{revision}");
            return Err(violation(
                history,
                source.guarantee(Guarantee::Revisions),
                &[source, writer],
                explanation,
            ));
        }

        self.add_change(kv.mod_revision, Change::Put(index), source)?;
        let put = self.add_presence(kv.key, kv.mod_revision, revision, source)?;
        let (first, first_source) = *put.seen_as.get_or_insert((*kv, source));
        if first != *kv {
            let explanation = format!("{source} has {kv}, but {first_source} has {first}");
            let guarantee = source.guarantee(Guarantee::Revisions);
            return Err(violation(
                history,
                guarantee,
                &[source, first_source],
                explanation,
            ));
        }
        Ok(())
    }

    /// A swap that took effect saw the key as it had expected.
    fn add_comparison(&mut self, index: usize) -> Result<(), Violation> {
        let source = Source::Operation(index);
        let (
            Request::Swap {
                key, mod_revision, ..
            },
            Some(revision),
        ) = (&self.history.operations[index].request, self.made[index])
        else {
            return Ok(());
        };

        if *mod_revision == 0 {
            return self.add_read(*key..=*key, revision - 1, &[], source);
        }
        self.add_presence(*key, *mod_revision, revision - 1, source)
            .map(drop)
    }

    /// A key was put at its create revision, and was absent just before.
    fn add_creations(&mut self) -> Result<(), Violation> {
        let puts = self.keys.values().flat_map(|facts| facts.puts.values());
        let seen: Vec<(KeyValue, Source)> = puts.filter_map(|put| put.seen_as).collect();
        for (kv, source) in seen {
            if kv.create_revision > kv.mod_revision
                || !self.may_have_put(kv.key, kv.create_revision)
            {
                let explanation =
                    format!("{source} has {kv}, but the key cannot have been created then");
                return Err(violation(
                    self.history,
                    Guarantee::Revisions,
                    &[source],
                    explanation,
                ));
            }

            self.add_presence(kv.key, kv.create_revision, kv.create_revision, source)?;
            let absent = &mut self.keys.entry(kv.key).or_default().absent;
            absent.entry(kv.create_revision - 1).or_insert(Absence {
                source,
                inferred: true,
            });
        }
        Ok(())
    }

    /// Adds that the put of revision `since` was still the key's value at `until`.
    fn add_presence(
        &mut self,
        key: Key,
        since: Revision,
        until: Revision,
        source: Source,
    ) -> Result<&mut Put, Violation> {
        if since > until || !self.may_have_put(key, since) {
            return Err(self.wrong(
                source,
                &[],
                format!("{source} found {key} modified at r{since}, which it was not"),
            ));
        }

        let unknown = Put {
            operation: None,
            seen_as: None,
            seen_until: (since, source),
        };
        let put = self
            .keys
            .entry(key)
            .or_default()
            .puts
            .entry(since)
            .or_insert(unknown);
        if until > put.seen_until.0 {
            put.seen_until = (until, source);
        }
        Ok(put)
    }

    fn may_have_put(&self, key: Key, revision: Revision) -> bool {
        let known = self
            .keys
            .get(&key)
            .is_some_and(|facts| facts.puts.contains_key(&revision));
        known || (revision > self.history.revision && self.change(revision).is_none())
    }

    fn add_change(
        &mut self,
        revision: Revision,
        change: Change,
        source: Source,
    ) -> Result<(), Violation> {
        self.reach(revision, source)?;
        let Some(slot) = self.slot(revision) else {
            let explanation =
                format!("{source} has a change at r{revision}, but the run began after that");
            // The store has forgotten the first use of that revision.
            return Err(violation(
                self.history,
                source.guarantee(Guarantee::Durability),
                &[source],
                explanation,
            ));
        };

        match &self.changes[slot] {
            // Two acknowledged deletions are two changes, even of one key.
            Some((known, _))
                if *known == change
                    && !matches!((&change, source), (Change::Delete(_), Source::Operation(_))) =>
            {
                return Ok(());
            }
            Some(known) => return Err(self.collision(revision, known, &(change, source))),
            None => {}
        }

        match &change {
            Change::Put(index) => self.add_put(*index, revision, source)?,
            Change::Delete(keys) => {
                for key in keys {
                    let Some(facts) = self.keys.get_mut(key) else {
                        return Err(self.wrong(
                            source,
                            &[],
                            format!("{source} has {key} deleted, which nobody put"),
                        ));
                    };
                    facts.absent.insert(
                        revision,
                        Absence {
                            source,
                            inferred: false,
                        },
                    );
                }
            }
        }
        self.changes[slot] = Some((change, source));
        Ok(())
    }

    fn add_put(
        &mut self,
        index: usize,
        revision: Revision,
        source: Source,
    ) -> Result<(), Violation> {
        let writer = Source::Operation(index);
        if let Some(other) = self.made[index].replace(revision) {
            let witness = self.change(other).map_or(writer, |(_, witness)| *witness);
            let explanation = format!(
                "{writer} took effect at r{other} for {witness}, and at r{revision} for {source}"
            );
            return Err(self.wrong(source, &[writer, witness], explanation));
        }

        for key in self.history.operations[index]
            .request
            .puts()
            .map_or(&[][..], |(keys, ..)| keys)
        {
            let put = Put {
                operation: Some(index),
                seen_as: None,
                seen_until: (revision, source),
            };
            self.keys
                .entry(*key)
                .or_default()
                .puts
                .insert(revision, put);
        }
        Ok(())
    }

    /// Notes that the store has reached `revision`.
    fn reach(&mut self, revision: Revision, source: Source) -> Result<(), Violation> {
        let Some(slot) = self.slot(revision) else {
            return Ok(());
        };
        // A request makes at most one revision; that of a grant is the lease's expiry.
        if slot >= self.history.operations.len() {
            let explanation =
                format!("{source} is at r{revision}, which all requests together cannot reach");
            return Err(violation(
                self.history,
                Guarantee::Revisions,
                &[source],
                explanation,
            ));
        }

        if slot >= self.changes.len() {
            self.changes.resize(slot + 1, None);
        }
        Ok(())
    }

    fn collision(
        &self,
        revision: Revision,
        first: &(Change, Source),
        second: &(Change, Source),
    ) -> Violation {
        let mut sources = vec![first.1, second.1];
        let [one, other] = [first, second].map(|(change, source)| match change {
            Change::Put(index) if *source == Source::Operation(*index) => {
                format!("the write {source}")
            }
            Change::Put(index) => {
                sources.push(Source::Operation(*index));
                format!("the write #{index} for {source}")
            }
            Change::Delete(keys) => {
                let keys: Vec<String> = keys.iter().map(Key::to_string).collect();
                format!("the deletion of {} for {source}", keys.join(","))
            }
        });

        // A revision is used again when the store has forgotten its first use.
        let guarantee = second.1.guarantee(Guarantee::Durability);
        violation(
            self.history,
            guarantee,
            &sources,
            format!("r{revision} is both {one} and {other}"),
        )
    }

    fn wrong(&self, source: Source, others: &[Source], explanation: String) -> Violation {
        let sources = [&[source], others].concat();
        violation(
            self.history,
            source.guarantee(Guarantee::Linearizability),
            &sources,
            explanation,
        )
    }
}
