//! Completion indexes of Indexed Jobs, and their text form `0,3-5,7`.

use std::collections::BTreeMap;
use std::fmt;

use k8s_openapi::api::core::v1::Pod;
use kontiki_informers::object::Object;

/// Annotation and label with the completion index of a pod.
pub(super) const ANNOTATION: &str = "batch.kubernetes.io/job-completion-index";

/// A set of indexes, kept as the first and last index of each run. A user can name billions of
/// indexes in a few bytes, so they are never listed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Indexes(BTreeMap<i64, i64>);

impl Indexes {
    /// Parses `0,3-5`, ignoring malformed parts and indexes from `end` on.
    pub(super) fn parse(text: Option<&str>, end: i64) -> Self {
        let mut indexes = Self::default();
        for part in text.unwrap_or_default().split(',') {
            let (first, last) = part.split_once('-').unwrap_or((part, part));
            if let (Ok(first), Ok(last)) = (first.parse::<i64>(), last.parse::<i64>())
                && first <= last.min(end - 1)
            {
                indexes.insert_run(first, last.min(end - 1));
            }
        }
        indexes
    }

    pub(super) fn insert(&mut self, index: i64) {
        self.insert_run(index, index);
    }

    fn insert_run(&mut self, mut first: i64, mut last: i64) {
        // Absorbs every run that overlaps or touches the new one.
        while let Some((&start, &end)) = self
            .0
            .range(..=last + 1)
            .next_back()
            .filter(|(_, end)| **end + 1 >= first)
        {
            self.0.remove(&start);
            first = first.min(start);
            last = last.max(end);
        }
        self.0.insert(first, last);
    }

    pub(super) fn contains(&self, index: i64) -> bool {
        self.0
            .range(..=index)
            .next_back()
            .is_some_and(|(_, last)| *last >= index)
    }

    pub(super) fn len(&self) -> i64 {
        self.0.iter().map(|(first, last)| last - first + 1).sum()
    }

    pub(super) fn union(&self, other: &Self) -> Self {
        let mut both = self.clone();
        for (first, last) in &other.0 {
            both.insert_run(*first, *last);
        }
        both
    }

    /// The indexes below `end` that are not in the set, in order.
    pub(super) fn missing(&self, end: i64) -> impl Iterator<Item = i64> {
        let starts = std::iter::once(0).chain(self.0.values().map(|last| last + 1));
        starts
            .zip(self.0.keys().copied().chain([end]))
            .flat_map(move |(from, to)| from..to.min(end))
    }
}

impl FromIterator<i64> for Indexes {
    fn from_iter<T: IntoIterator<Item = i64>>(items: T) -> Self {
        let mut indexes = Self::default();
        items.into_iter().for_each(|index| indexes.insert(index));
        indexes
    }
}

impl fmt::Display for Indexes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut separator = "";
        for (first, last) in &self.0 {
            match last - first {
                0 => write!(f, "{separator}{first}")?,
                1 => write!(f, "{separator}{first},{last}")?,
                _ => write!(f, "{separator}{first}-{last}")?,
            }
            separator = ",";
        }
        Ok(())
    }
}

/// The completion index of a pod.
pub(super) fn of(pod: &Pod) -> Option<i64> {
    pod.annotation(ANNOTATION)?
        .parse::<u32>()
        .ok()
        .map(i64::from)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges_are_formatted_and_parsed() {
        for text in ["", "0", "0,2", "0,1", "0-2", "1,3-5,7"] {
            assert_eq!(Indexes::parse(Some(text), 10).to_string(), text);
        }
        assert_eq!(Indexes::parse(Some("0,x,2-1,4"), 10).to_string(), "0,4");
        let merged = Indexes::parse(Some("1,3,2,6-99999999999"), 10);
        assert_eq!((merged.to_string().as_str(), merged.len()), ("1-3,6-9", 7));
        assert_eq!(Vec::from_iter(merged.missing(11)), [0, 4, 5, 10]);
    }
}
