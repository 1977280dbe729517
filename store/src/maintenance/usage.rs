//! What fills the store: its growth, and its largest prefixes. Pure.

use std::cmp::Reverse;
use std::collections::VecDeque;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::limits::{GROWTH_WINDOW, PREFIX_BYTES_MIN, PREFIX_LENGTH_MAX, PREFIXES_SHOWN};

/// `/registry/` and `/registry/pods/`.
const DEPTHS: usize = 2;

/// JSON. Other releases read it, so new fields need defaults.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Usage {
    /// The growth within the last hour, or since the member has started.
    pub growth_bytes: i64,
    /// The largest first. As with `du`, one includes those below it.
    pub prefixes: Vec<Prefix>,
    /// The free disk space that another member needs to receive this one's state as a snapshot.
    pub snapshot_needs_bytes: u64,
    /// What is free on the state's disk, if its file system tells.
    pub disk_free_bytes: Option<u64>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Prefix {
    /// Printable ASCII, with other bytes escaped.
    pub name: String,
    /// Past revisions included.
    pub bytes: u64,
}

/// Sums the sizes of keys that arrive in order, in constant memory.
#[derive(Default)]
pub(crate) struct PrefixSums {
    /// For each depth, the prefix that is being summed.
    open: [Sum; DEPTHS],
    largest: Vec<Prefix>,
}

#[derive(Default)]
struct Sum {
    prefix: Vec<u8>,
    bytes: u64,
}

impl PrefixSums {
    pub(crate) fn add(&mut self, key: &[u8], bytes: u64) {
        // A leading slash ends no prefix.
        let slashes = (1..key.len().min(PREFIX_LENGTH_MAX)).filter(|at| key[*at] == b'/');
        for (depth, slash) in slashes.take(DEPTHS).enumerate() {
            if self.open[depth].prefix != key[..=slash] {
                self.close(depth);
                self.open[depth].prefix = key[..=slash].to_vec();
            }
            self.open[depth].bytes += bytes;
        }
    }

    pub(crate) fn largest(mut self) -> Vec<Prefix> {
        (0..DEPTHS).for_each(|depth| self.close(depth));
        self.largest
    }

    fn close(&mut self, depth: usize) {
        let Sum { prefix, bytes } = std::mem::take(&mut self.open[depth]);
        if bytes < PREFIX_BYTES_MIN {
            return;
        }

        let name = prefix.escape_ascii().to_string();
        self.largest.push(Prefix { name, bytes });
        self.largest.sort_by_key(|prefix| Reverse(prefix.bytes));
        self.largest.truncate(PREFIXES_SHOWN);
    }
}

/// Recent sizes with their times, the oldest first.
#[derive(Default)]
pub(crate) struct Growth(VecDeque<(Duration, u64)>);

impl Growth {
    /// Returns the growth within the window.
    pub(crate) fn note(&mut self, now: Duration, size: u64) -> i64 {
        self.0.retain(|(at, _)| now - *at <= GROWTH_WINDOW);
        self.0.push_back((now, size));
        size.cast_signed() - self.0[0].1.cast_signed()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn largest(keys: impl IntoIterator<Item = (impl AsRef<[u8]>, u64)>) -> Vec<String> {
        let mut sums = PrefixSums::default();
        for (key, mib) in keys {
            sums.add(key.as_ref(), mib << 20);
        }
        let line = |prefix: Prefix| format!("{} {}", prefix.name, prefix.bytes >> 20);
        sums.largest().into_iter().map(line).collect()
    }

    #[test]
    fn a_prefix_includes_those_below_it() {
        let keys = [
            ("/r/a", 1),
            ("/r/b/1", 2),
            ("/r/b/2/x", 3),
            ("/r/c", 4),
            ("flat", 50),
            ("small/1", 0),
            ("x\x1b/1", 7),
        ];
        assert_eq!(largest(keys), ["/r/ 10", r"x\x1b/ 7", "/r/b/ 5"]);
    }

    #[test]
    fn only_the_largest_are_kept() {
        let found = largest((10..99).map(|number| (format!("{number}/"), number)));
        assert_eq!((found.len(), found[0].as_str()), (PREFIXES_SHOWN, "98/ 98"));
    }

    #[test]
    fn growth_forgets_what_is_older_than_its_window() {
        let mut growth = Growth::default();
        let noted = [(0, 100), (1, 150), (2, 170), (3, 120)]
            .map(|(step, size)| growth.note(GROWTH_WINDOW / 2 * step, size));
        assert_eq!(noted, [0, 50, 70, -30]);
    }
}
