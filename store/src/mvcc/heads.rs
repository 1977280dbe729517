//! Speeds up binary search within a tree node.
//!
//! Keys are heap-allocated, so a binary search over them incurs a cache miss at nearly every step.
//! The keys of a node share a prefix; the eight bytes after it (the head), stored contiguously as
//! integers, decide most searches within a few cache lines. Only keys with equal heads are compared
//! in full.

use std::ops::Range;

const HEAD_BYTES: usize = 8;

#[derive(Debug, Default)]
pub(super) struct Heads {
    /// The common prefix of all keys.
    prefix: Box<[u8]>,
    /// The eight bytes of each key after the prefix, big-endian and padded with zeros.
    heads: Vec<u64>,
}

impl Heads {
    /// Builds the heads of `count` sorted keys.
    pub(super) fn of<'k>(count: usize, key: impl Fn(usize) -> &'k [u8]) -> Self {
        let Some(last) = count.checked_sub(1) else {
            return Self::default();
        };

        // The keys are sorted, so the prefix of the first and last is common to all.
        let prefix = &key(0)[..shared(key(0), key(last))];
        let mut heads = Vec::with_capacity(count);
        heads.extend((0..count).map(|index| head(&key(index)[prefix.len()..])));
        Self {
            prefix: prefix.into(),
            heads,
        }
    }

    /// The position of `key`, or the one at which to insert it.
    pub(super) fn search<'k>(
        &self,
        key: &[u8],
        at: impl Fn(usize) -> &'k [u8],
    ) -> Result<usize, usize> {
        let known = self.candidates(key);
        let mut low = known.start;
        let mut high = known.end;
        while low < high {
            let middle = low.midpoint(high);
            match at(middle).cmp(key) {
                std::cmp::Ordering::Less => low = middle + 1,
                std::cmp::Ordering::Equal => return Ok(middle),
                std::cmp::Ordering::Greater => high = middle,
            }
        }
        Err(low)
    }

    /// The positions that need a full comparison: all keys before them are less than `key`, all
    /// after them greater.
    fn candidates(&self, key: &[u8]) -> Range<usize> {
        let common = key.len().min(self.prefix.len());
        match key[..common].cmp(&self.prefix) {
            std::cmp::Ordering::Less => 0..0,
            std::cmp::Ordering::Greater => self.heads.len()..self.heads.len(),
            std::cmp::Ordering::Equal => {
                let head = head(&key[common..]);
                let first = self.heads.partition_point(|other| *other < head);
                let same = self.heads[first..]
                    .iter()
                    .take_while(|other| **other == head)
                    .count();
                first..first + same
            }
        }
    }

    /// Adds the key that was inserted at `index`; `at` and `count` already include it.
    pub(super) fn insert<'k>(
        &mut self,
        index: usize,
        count: usize,
        growth: usize,
        at: impl Fn(usize) -> &'k [u8],
    ) {
        let key = at(index);
        // A key outside the common prefix shortens it, which changes every head.
        if self.heads.is_empty() || !key.starts_with(&self.prefix) {
            *self = Self::of(count, at);
            return;
        }

        if self.heads.len() == self.heads.capacity() {
            self.heads.reserve_exact(growth);
        }
        self.heads.insert(index, head(&key[self.prefix.len()..]));
    }

    pub(super) fn remove(&mut self, index: usize) {
        self.heads.remove(index);
    }
}

fn head(rest: &[u8]) -> u64 {
    if let Some(bytes) = rest.first_chunk::<HEAD_BYTES>() {
        return u64::from_be_bytes(*bytes);
    }
    let mut bytes = [0; HEAD_BYTES];
    bytes[..rest.len()].copy_from_slice(rest);
    u64::from_be_bytes(bytes)
}

/// The length of the common prefix.
fn shared(one: &[u8], other: &[u8]) -> usize {
    one.iter()
        .zip(other)
        .take_while(|(one, other)| one == other)
        .count()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// A small alphabet, so that prefixes, heads and whole keys often coincide. It includes zero,
    /// with which heads are padded.
    fn key() -> impl Strategy<Value = Vec<u8>> {
        prop::collection::vec(prop::sample::select(vec![0_u8, 1, b'a', 255]), 0..14)
    }

    proptest! {
        #[test]
        fn searches_agree_with_a_binary_search_over_the_keys(
            start in prop::collection::vec(prop::sample::select(vec![0_u8, b'a']), 0..12),
            ends in prop::collection::btree_set(key(), 0..60),
            inserted in prop::collection::vec(key(), 0..20),
            queries in prop::collection::vec(key(), 1..40),
        ) {
            let prefixed = |end: Vec<u8>| [start.clone(), end].concat();
            let mut keys: Vec<Vec<u8>> = ends.into_iter().map(prefixed).collect();
            let mut heads = Heads::of(keys.len(), |index| keys[index].as_slice());
            for key in inserted.into_iter().map(prefixed) {
                if let Err(index) = keys.binary_search(&key) {
                    keys.insert(index, key);
                    heads.insert(index, keys.len(), 6, |index| keys[index].as_slice());
                }
            }
            for key in queries.iter().cloned().chain(queries.iter().cloned().map(prefixed)).chain(keys.iter().cloned()) {
                prop_assert_eq!(heads.search(&key, |index| keys[index].as_slice()), keys.binary_search(&key));
            }
        }
    }
}
