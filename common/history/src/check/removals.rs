//! A key that vanishes without an acknowledged delete needs a cause: its lease, or a delete of
//! unknown outcome.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::RangeInclusive;
use std::time::Duration;

use super::evidence::{Change, Evidence};
use super::gaps::Gaps;
use super::keys::Span;
use super::leases::Leases;
use super::real_time::RealTime;
use super::source::{Source, violation};
use crate::{Guarantee, History, Key, LeaseId, Request, Revision, Violation};

pub(super) fn check(
    history: &History,
    evidence: &Evidence,
    gaps: &Gaps,
    real_time: &RealTime,
    leases: &Leases,
    spans: &[Span],
) -> Result<(), Violation> {
    let mut deletes = unseen(history, evidence, |request| match request {
        Request::Delete { key } => Some(*key..=*key),
        _ => None,
    });
    let mut range_deletes = unseen(history, evidence, |request| match request {
        Request::DeleteRange { first, last } => Some(*first..=*last),
        _ => None,
    });
    // Keys of different leases vanish together in a range.
    let in_deleted_range: BTreeSet<Key> = range_deletes.keys().copied().collect();
    let leased_puts = unseen(history, evidence, |request| match request {
        Request::Put {
            key,
            lease: Some(_),
            ..
        } => Some(*key..=*key),
        _ => None,
    });

    let mut ended = BTreeMap::<Revision, (LeaseId, Source)>::new();
    for span in spans {
        let (Some((revision, absence)), Some(put)) = (span.removed, span.operation) else {
            continue;
        };
        let alone = match evidence.change(revision) {
            Some((_, Source::Operation(_))) => continue,
            Some((Change::Delete(keys), _)) => keys.len() == 1,
            Some((Change::Put(_), _)) | None => true,
        };

        let key = span.key;
        let writer = Source::Operation(put);
        let deadline = real_time.deadline(revision);
        let in_time =
            |sent: &VecDeque<Duration>| sent.front().is_some_and(|sent| *sent <= deadline);

        // An unseen put may have attached the key to any lease.
        if !gaps.between(span.until, revision - 1).is_empty()
            && leased_puts.get(&key).is_some_and(in_time)
        {
            continue;
        }

        let objection = span
            .lease
            .and_then(|lease| leases.objection(lease, revision, deadline));
        if let (Some(lease), None) = (span.lease, &objection) {
            if !alone
                && !in_deleted_range.contains(&key)
                && let Some((other, other_writer)) = ended.insert(revision, (lease, writer))
                && other != lease
            {
                let explanation = format!("leases {other} and {lease} both ended at r{revision}");
                return Err(violation(
                    history,
                    Guarantee::Lease,
                    &[absence.source, writer, other_writer],
                    explanation,
                ));
            }
            continue;
        }

        // The deadlines of one key ascend, so the earliest delete is the best one to spend.
        let single = deletes.get_mut(&key).filter(|sent| alone && in_time(sent));
        if let Some(sent) = single.or(range_deletes.get_mut(&key).filter(|sent| in_time(sent))) {
            sent.pop_front();
            continue;
        }

        let gone = format!(
            "{key} of {writer} is gone by r{revision} for {}",
            absence.source
        );
        let mut sources = vec![absence.source, writer];
        let (guarantee, reason) = match objection {
            Some((reason, operation)) => {
                sources.push(Source::Operation(operation));
                (Guarantee::Lease, reason)
            }
            None => (
                absence.guarantee(history, writer),
                "it has no lease and nobody deleted it".to_owned(),
            ),
        };

        let found = violation(
            history,
            guarantee,
            &sources,
            format!("{gone}, but {reason}"),
        );
        return Err(Violation {
            at: found.at.min(deadline),
            ..found
        });
    }
    Ok(())
}

/// When the requests that `select` picks were sent, if nobody knows whether they took effect. Times
/// ascend.
fn unseen(
    history: &History,
    evidence: &Evidence,
    select: impl Fn(&Request) -> Option<RangeInclusive<Key>>,
) -> BTreeMap<Key, VecDeque<Duration>> {
    let mut sent = BTreeMap::<Key, VecDeque<Duration>>::new();
    for (operation, made) in history.operations.iter().zip(&evidence.made) {
        if !operation.outcome.is_unknown() || made.is_some() {
            continue;
        }
        let keys = select(&operation.request);
        for (key, _) in keys.into_iter().flat_map(|keys| evidence.keys.range(keys)) {
            sent.entry(*key).or_default().push_back(operation.invoked);
        }
    }

    for times in sent.values_mut() {
        times.make_contiguous().sort_unstable();
    }
    sent
}
