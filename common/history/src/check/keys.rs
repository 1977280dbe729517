//! Follows each key through the revisions: a value stays until the next change, and versions count
//! the puts.

use super::evidence::{Absence, Change, Evidence, Facts, Put};
use super::gaps::Gaps;
use super::source::{Source, violation};
use crate::{Guarantee, History, Key, KeyValue, LeaseId, Revision, Violation};

/// The revisions during which a key had one value.
pub(super) struct Span {
    pub key: Key,
    /// The put, unless it lies in a gap.
    pub operation: Option<usize>,
    pub lease: Option<LeaseId>,
    pub from: Revision,
    /// The last revision at which the key certainly had the value.
    pub until: Revision,
    /// If the key was absent before its next known put: the last revision that can have removed it,
    /// and the evidence.
    pub removed: Option<(Revision, Absence)>,
}

/// Returns the spans of all keys, by key and then by revision.
pub(super) fn check(
    history: &History,
    evidence: &Evidence,
    gaps: &Gaps,
) -> Result<Vec<Span>, Violation> {
    let mut spans = Vec::new();
    for (key, facts) in &evidence.keys {
        let walk = Walk {
            history,
            evidence,
            gaps,
            key: *key,
            facts,
        };
        for (revision, put) in &facts.puts {
            spans.push(walk.span(*revision, put)?);
        }
        walk.check_deletions()?;
        walk.check_versions()?;
    }
    Ok(spans)
}

struct Walk<'a> {
    history: &'a History,
    evidence: &'a Evidence<'a>,
    gaps: &'a Gaps,
    key: Key,
    facts: &'a Facts,
}

impl Walk<'_> {
    fn span(&self, from: Revision, put: &Put) -> Result<Span, Violation> {
        let key = self.key;
        let (seen_until, witness) = put.seen_until;
        let next_put = self.facts.puts.range(from + 1..).next();
        let overwritten = next_put.map_or(self.evidence.newest() + 1, |(revision, _)| *revision);
        if let Some((_, next)) = next_put
            && overwritten <= seen_until
        {
            let writer = next.operation.map_or(next.seen_until.1, Source::Operation);
            return Err(self.outdated(from, put, overwritten, writer));
        }

        let mut end = overwritten;
        let mut removed = None;
        if let Some((&absent, &absence)) = self.facts.absent.range(from..overwritten).next() {
            let deleted = self.is_deleted_at(absent);
            if deleted && absent <= seen_until {
                return Err(self.outdated(from, put, absent, absence.source));
            }

            let last_gap = self.gaps.between(seen_until, absent).last().copied();
            let Some(latest) = deleted.then_some(absent).or(last_gap) else {
                let writer = put.operation.map_or(witness, Source::Operation);
                let explanation = format!(
                    "{key} is absent at r{absent} for {}, but {writer} put it at r{from} and nothing deleted it",
                    absence.source
                );
                let guarantee = absence.guarantee(self.history, writer);
                return Err(violation(
                    self.history,
                    guarantee,
                    &[absence.source, writer, witness],
                    explanation,
                ));
            };

            end = absent;
            removed = Some((latest, absence));
        }

        let until = self
            .gaps
            .between(seen_until, end)
            .first()
            .map_or(end, |gap| *gap)
            - 1;
        let lease = put
            .operation
            .and_then(|index| self.history.operations[index].request.puts()?.2);
        Ok(Span {
            key,
            operation: put.operation,
            lease,
            from,
            until,
            removed,
        })
    }

    /// The put of revision `from` was seen after `writer` had replaced or deleted it.
    fn outdated(&self, from: Revision, put: &Put, changed: Revision, writer: Source) -> Violation {
        let (key, (seen_until, witness)) = (self.key, put.seen_until);
        let explanation = format!(
            "{key} is unchanged from r{from} to r{seen_until} for {witness}, but changed at r{changed} for {writer}"
        );

        // A swap that wrongly succeeds has not compared, which says nothing about what is stored.
        let swapped =
            matches!(witness, Source::Operation(index) if self.evidence.made[index].is_some());
        let lost = writer.is_acknowledged(self.history) && !swapped;
        let guarantee = witness.guarantee(if lost {
            Guarantee::Durability
        } else {
            Guarantee::Linearizability
        });
        violation(self.history, guarantee, &[witness, writer], explanation)
    }

    fn is_deleted_at(&self, revision: Revision) -> bool {
        matches!(self.evidence.change(revision), Some((Change::Delete(keys), _)) if keys.contains(&self.key))
    }

    /// Only a key that exists can be deleted.
    fn check_deletions(&self) -> Result<(), Violation> {
        let mut previous = (self.history.revision, None);
        for (&revision, absence) in self.facts.absent.range(self.history.revision + 1..) {
            let (since, witness) =
                std::mem::replace(&mut previous, (revision, Some(absence.source)));
            let may_exist = self.facts.puts.range(since..revision).next().is_some()
                || !self.gaps.between(since, revision).is_empty();
            if self.is_deleted_at(revision) && !may_exist {
                let key = self.key;
                let source = absence.source;
                let explanation = format!(
                    "{key} is deleted at r{revision} for {source}, but was absent since r{since}"
                );
                let sources = [source, witness.unwrap_or(source)];
                let guarantee = source.guarantee(Guarantee::Linearizability);
                return Err(violation(self.history, guarantee, &sources, explanation));
            }
        }
        Ok(())
    }

    fn check_versions(&self) -> Result<(), Violation> {
        let mut previous: Option<(KeyValue, Source)> = None;
        for (kv, source) in self.facts.puts.values().filter_map(|put| put.seen_as) {
            let earlier = previous.replace((kv, source));
            let (since, version) = match earlier {
                Some((earlier, _)) if earlier.create_revision == kv.create_revision => {
                    (earlier.mod_revision, earlier.version)
                }
                _ => (kv.create_revision, 1),
            };

            let least = version + self.facts.puts.range(since..kv.mod_revision).count() as i64;
            // Each gap may hide one more put.
            let most = least + self.gaps.between(since, kv.mod_revision).len() as i64;
            let complaint = if let Some((absent, _)) =
                self.facts.absent.range(since..=kv.mod_revision).next()
            {
                format!("the key was absent at r{absent}")
            } else if kv.version < least {
                format!("its version is at least {least}")
            } else if kv.version > most {
                format!("its version is at most {most}")
            } else {
                continue;
            };

            let sources = [source, earlier.map_or(source, |(_, source)| source)];
            let explanation = format!("{source} has {kv}, but {complaint}");
            return Err(violation(
                self.history,
                Guarantee::Revisions,
                &sources,
                explanation,
            ));
        }
        Ok(())
    }
}

impl Absence {
    /// The guarantee that is broken if nothing can have removed what `writer` put.
    pub(super) fn guarantee(self, history: &History, writer: Source) -> Guarantee {
        if self.inferred {
            return Guarantee::Revisions;
        }
        let lost = writer.is_acknowledged(history);
        self.source.guarantee(if lost {
            Guarantee::Durability
        } else {
            Guarantee::Linearizability
        })
    }
}
