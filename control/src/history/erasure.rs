//! Chooses the records to delete, and tells the [`Gap`]s that they leave. Pure.
//!
//! In a full pool, the namespace that has most pays first, so a flood costs only its own history.
//! Small namespaces do not pay by size: the stale records of thousands of them would otherwise
//! displace the mistake that was made a minute ago.

use std::collections::{BTreeMap, BinaryHeap, VecDeque};

use k8s_openapi::jiff::Timestamp;

use super::gap::{Gap, merged};
use super::mistake::may_matter;
use super::record::{KeyParts, weight};
use crate::limits;

#[derive(Debug, Default)]
pub(crate) struct Erasure<'a> {
    /// The first and the last key of each.
    pub ranges: Vec<[&'a [u8]; 2]>,
    pub gaps: Vec<Gap>,
}

struct Record<'a> {
    key: &'a [u8],
    version: i64,
    parts: KeyParts<'a>,
    fate: Fate,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Fate {
    Kept,
    /// Past the retention, so nobody expects it any more.
    Expired,
    Displaced,
}

/// Keeps a pool within its age and size. `keys` are all of the pool's in order, with their versions.
pub(crate) fn trim<K: AsRef<[u8]>>(
    keys: &[(K, i64)],
    oldest_us: u64,
    budget: usize,
) -> Erasure<'_> {
    let mut records = decode(keys);
    let mut total = 0_usize;
    for record in &mut records {
        if record.parts.unix_us < oldest_us {
            record.fate = Fate::Expired;
        } else {
            total = total.saturating_add(record.weight());
        }
    }

    let excess = total.saturating_sub(budget);
    let share = budget / limits::RECORDS_SHARES_PER_BUDGET;
    let excess = displace_largest(&mut records, excess, share);
    displace_oldest(&mut records, excess);

    let runs = records.split(|record| record.fate == Fate::Kept);
    let displaced = records
        .iter()
        .filter(|record| record.fate == Fate::Displaced);
    Erasure {
        ranges: runs
            .filter_map(|run| Some([run.first()?.key, run.last()?.key]))
            .collect(),
        gaps: merged(displaced.filter_map(Record::gap)),
    }
}

/// Erases exactly these keys, which come with their versions.
pub(crate) fn exactly<K: AsRef<[u8]>>(keys: &[(K, i64)]) -> Erasure<'_> {
    let records = decode(keys);
    Erasure {
        ranges: records.iter().map(|record| [record.key; 2]).collect(),
        gaps: merged(records.iter().filter_map(Record::gap)),
    }
}

fn decode<K: AsRef<[u8]>>(keys: &[(K, i64)]) -> Vec<Record<'_>> {
    keys.iter()
        .filter_map(|(key, version)| {
            Some(Record {
                key: key.as_ref(),
                version: *version,
                parts: KeyParts::decode(key.as_ref())?,
                fate: Fate::Kept,
            })
        })
        .collect()
}

/// Takes the oldest record of the largest namespace, for as long as one exceeds `share`. Returns
/// the remaining excess.
fn displace_largest(records: &mut [Record<'_>], mut excess: usize, share: usize) -> usize {
    // A Namespace counts as cluster-scoped, so that its contents cannot displace its deletion.
    let mut by_namespace = BTreeMap::<&str, (usize, VecDeque<usize>)>::new();
    for (at, record) in records.iter().enumerate() {
        if record.fate == Fate::Kept {
            let (size, positions) = by_namespace.entry(record.parts.namespace).or_default();
            *size = size.saturating_add(record.weight());
            positions.push_back(at);
        }
    }

    let mut largest: BinaryHeap<_> = by_namespace.into_values().collect();
    while excess > 0
        && let Some((size, mut positions)) = largest.pop()
        && size > share
        && let Some(oldest) = positions.pop_front()
    {
        let record = &mut records[oldest];
        record.fate = Fate::Displaced;
        excess = excess.saturating_sub(record.weight());
        largest.push((size.saturating_sub(record.weight()), positions));
    }
    excess
}

fn displace_oldest(records: &mut [Record<'_>], mut excess: usize) {
    for record in records {
        if excess > 0 && record.fate == Fate::Kept {
            record.fate = Fate::Displaced;
            excess = excess.saturating_sub(record.weight());
        }
    }
}

impl Record<'_> {
    fn weight(&self) -> usize {
        weight(self.parts.size)
    }

    /// `None` if no undo would miss it. Churning pods thus cause no writes of gaps.
    fn gap(&self) -> Option<Gap> {
        let parts = &self.parts;
        if !may_matter(parts.pool, parts.resource) {
            return None;
        }

        Some(Gap {
            resource: parts.resource.to_owned(),
            namespace: parts.namespace.to_owned(),
            version: self.version,
            time: Timestamp::from_microsecond(parts.unix_us.try_into().ok()?).ok()?,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::super::Subject;
    use super::super::record::{Pool, RecordKey};
    use super::*;

    const SIZE: usize = 50;

    /// Each letter is a record in the namespace of that name. Times and versions count from 1.
    fn keys(pool: Pool, resource: &str, namespaces: &str) -> Vec<(String, i64)> {
        let key = |(version, namespace): (u16, char)| {
            let key = RecordKey {
                pool,
                unix_us: version.into(),
                size: SIZE,
                is_automatic: false,
                subject: Subject {
                    resource: resource.to_owned(),
                    namespace: namespace.into(),
                    name: "x".to_owned(),
                },
            };
            (key.encode(), i64::from(version))
        };
        (1..).zip(namespaces.chars()).map(key).collect()
    }

    /// The records with a dot for each that goes, and the namespace and version of each gap.
    fn trimmed(namespaces: &str, oldest_us: u64, room: usize) -> String {
        let keys = keys(Pool::Secrets, "secrets", namespaces);
        let Erasure { ranges, gaps } = trim(&keys, oldest_us, room * weight(SIZE));

        let mut shown = String::new();
        for ((key, _), namespace) in keys.iter().zip(namespaces.chars()) {
            let goes = ranges
                .iter()
                .any(|[first, last]| (*first..=*last).contains(&key.as_bytes()));
            shown.push(if goes { '.' } else { namespace });
        }
        for gap in gaps {
            shown += &format!(" {}{}", gap.namespace, gap.version);
        }
        shown
    }

    #[test]
    fn expired_records_leave_no_gap() {
        assert_eq!(trimmed("abb", 1, 3), "abb");
        assert_eq!(trimmed("abb", 3, 3), "..b");
    }

    #[test]
    fn the_namespace_that_has_most_pays_first() {
        assert_eq!(trimmed("abbabbbb", 0, 5), "a..a.bbb b5");
        assert_eq!(trimmed("aaaabbbbbc", 0, 5), "..aa...bbc a2 b7");
    }

    #[test]
    fn among_small_namespaces_the_oldest_records_go() {
        let stale: String = ('A'..='Z').chain('a'..='y').collect();
        let stale = stale.repeat(2);
        let room = stale.len() + 2;
        assert!(room / limits::RECORDS_SHARES_PER_BUDGET >= 3);

        let kept = trimmed(&format!("{stale}zzz"), 0, room);
        assert_eq!(kept, format!(".{}zzz A1", &stale[1..]));
    }

    #[test]
    fn churning_pods_cost_one_deletion_and_no_gap() {
        let keys = keys(Pool::Owned, "pods", "abababab");
        let erasure = trim(&keys, 0, 2 * weight(SIZE));
        assert_eq!((erasure.ranges.len(), erasure.gaps.len()), (1, 0));
    }
}
