//! Deterministic names for created pods: the owner's name and five characters.
//!
//! The suffix encodes a counter by an affine permutation of 27⁵ values, keyed by the owner's uid.
//! Names continue after the highest counter among the cached pods, so two leaders with the same or
//! a stale cache choose the same names, and the API rejects the duplicates. With random suffixes,
//! they would create twice as many pods as wanted.
//!
//! Replicas and daemons also avoid the names of pods that have just been removed, for which clients
//! may still wait. A new leader does not know those, and may create a surplus pod that it then
//! deletes. Jobs store such names instead.

use k8s_openapi::api::core::v1::PodTemplateSpec;
use sha2::{Digest, Sha256};

/// Upstream's alphabet for generated names, without vowels and ambiguous characters.
const ALPHABET: &[u8; 27] = b"bcdfghjklmnpqrstvwxz2456789";
const LENGTH: usize = 5;
const VALUES: u64 = 27 * 27 * 27 * 27 * 27;
/// Pod names are also host names, which must be DNS labels.
const LABEL_LENGTH_MAX: usize = 63;
const PREFIX_LENGTH_MAX: usize = LABEL_LENGTH_MAX - LENGTH - 1;

/// Characters of a template's hash.
const HASH_LENGTH: usize = 10;
const NAME_LENGTH_MAX: usize = 253;

/// The name of a new ReplicaSet or ControllerRevision: its owner's, and the hash of its template.
pub(crate) struct RevisionName {
    pub name: String,
    pub hash: String,
    pub collisions: i32,
}

impl RevisionName {
    /// The first name that the cache does not show as taken, from this count of collisions on.
    ///
    /// The API's `AlreadyExists` is no sign of a collision. After a lost response it means our own
    /// object, and a second one for the same template would replace the pods again.
    pub(crate) fn free(
        owner: &str,
        template: &PodTemplateSpec,
        mut collisions: i32,
        is_taken: impl Fn(&str) -> bool,
    ) -> Self {
        let prefix = &owner[..owner.floor_char_boundary(NAME_LENGTH_MAX - 1 - HASH_LENGTH)];
        loop {
            let hash = template_hash(template, collisions);
            let name = format!("{prefix}-{hash}");
            if !is_taken(&name) {
                return Self {
                    name,
                    hash,
                    collisions,
                };
            }
            collisions = collisions.wrapping_add(1);
        }
    }
}

/// A short hash of a pod template. `collisions` yields another one when the name made from it is
/// taken.
fn template_hash(template: &PodTemplateSpec, collisions: i32) -> String {
    let text = serde_json::to_vec(template).expect("a template can be written as JSON");
    let digest = Sha256::new()
        .chain_update(text)
        .chain_update(collisions.to_be_bytes())
        .finalize();
    digest
        .iter()
        .take(HASH_LENGTH)
        .map(|byte| char::from(ALPHABET[usize::from(*byte) % ALPHABET.len()]))
        .collect()
}

/// The five characters at the end of a generated name.
pub(crate) fn suffix(name: &str) -> Option<&str> {
    name.rsplit('-')
        .next()
        .filter(|suffix| suffix.len() == LENGTH)
}

/// The prefix for [`Suffixes`] of one index of a Job. A long name is cut, so that the index stays.
pub(crate) fn with_index(job: &str, index: i64) -> String {
    let index = format!("-{index}");
    let end = job.floor_char_boundary(PREFIX_LENGTH_MAX - index.len());
    format!("{}{index}", &job[..end])
}

/// Name generator for the pods of one owner.
#[derive(Clone, Debug)]
pub(crate) struct Suffixes {
    prefix: String,
    multiplier: u64,
    offset: u64,
}

impl Suffixes {
    /// `prefix` excludes the dash.
    pub(crate) fn new(prefix: &str, owner_uid: &str) -> Self {
        let digest = Sha256::new()
            .chain_update(owner_uid)
            .chain_update([0])
            .chain_update(prefix)
            .finalize();
        let word = |at: usize| {
            u64::from_be_bytes(
                digest[at..at + 8]
                    .try_into()
                    .expect("the slice has eight bytes"),
            )
        };

        // 27⁵ is a power of three, so multipliers that are not divisible by three are invertible.
        let multiplier = (word(0) % (VALUES / 3)) * 3 + 1;
        let end = prefix.floor_char_boundary(PREFIX_LENGTH_MAX);
        Self {
            prefix: format!("{}-", prefix[..end].trim_end_matches(['-', '.'])),
            multiplier,
            offset: word(8) % VALUES,
        }
    }

    /// What all names begin with.
    pub(crate) fn prefix(&self) -> &str {
        &self.prefix
    }

    pub(crate) fn name(&self, number: u64) -> String {
        let mut value = (self.multiplier * (number % VALUES) + self.offset) % VALUES;
        let mut suffix = [0u8; LENGTH];
        for place in suffix.iter_mut().rev() {
            *place = ALPHABET[usize::try_from(value % 27).expect("a remainder below 27")];
            value /= 27;
        }
        let suffix = std::str::from_utf8(&suffix).expect("the alphabet is ASCII");
        format!("{}{suffix}", self.prefix)
    }

    /// The counter encoded in a name, or `None` for other names.
    pub(crate) fn number(&self, name: &str) -> Option<u64> {
        let suffix = name.strip_prefix(&self.prefix)?;
        if suffix.len() != LENGTH {
            return None;
        }

        let mut value = 0;
        for byte in suffix.bytes() {
            value = value * 27 + ALPHABET.iter().position(|a| *a == byte)? as u64;
        }
        Some((value + VALUES - self.offset) % VALUES * inverse(self.multiplier) % VALUES)
    }

    /// Returns `count` names after the highest one in `seen`, skipping those that are `taken`.
    pub(crate) fn fresh<'a>(
        &self,
        seen: impl Iterator<Item = &'a str>,
        count: usize,
        mut taken: impl FnMut(&str) -> bool,
    ) -> Vec<String> {
        let next = seen
            .filter_map(|name| self.number(name))
            .max()
            .map_or(0, |n| n + 1);
        (next..next + VALUES)
            .map(|n| self.name(n))
            .filter(|name| !taken(name))
            .take(count)
            .collect()
    }
}

/// The modular inverse for 27⁵ = 3¹⁵, by Euler's theorem: the power to φ(3¹⁵) − 1.
fn inverse(number: u64) -> u64 {
    let mut base = number % VALUES;
    let mut exponent = VALUES / 3 * 2 - 1;
    let mut result = 1;
    while exponent > 0 {
        if exponent & 1 == 1 {
            result = result * base % VALUES;
        }
        base = base * base % VALUES;
        exponent >>= 1;
    }
    result
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn names_have_the_usual_form() {
        let name = Suffixes::new("web", "uid-1").name(0);
        assert!(name.starts_with("web-") && name.len() == 9, "{name}");
        let long = Suffixes::new(&"a".repeat(80), "uid-1").name(0);
        assert_eq!(long.len(), LABEL_LENGTH_MAX);
    }

    #[test]
    fn a_stale_cache_yields_existing_names() {
        let suffixes = Suffixes::new("web", "uid-1");
        let first = suffixes.fresh(std::iter::empty(), 3, |_| false);
        let older_view = suffixes.fresh(first[..1].iter().map(String::as_str), 2, |_| false);
        assert_eq!(older_view, first[1..]);
        let next = suffixes.fresh(first.iter().map(String::as_str), 2, |_| false);
        assert!(next.iter().all(|n| !first.contains(n)));
    }

    #[test]
    fn taken_names_and_foreign_names_are_skipped() {
        let suffixes = Suffixes::new("web", "uid-1");
        let taken = suffixes.name(0);
        let names = suffixes.fresh(["web-not-ours", "other"].into_iter(), 1, |n| n == taken);
        assert_eq!(names, [suffixes.name(1)]);
    }

    proptest! {
        #[test]
        fn the_counter_can_be_decoded_from_a_name(uid in "[a-f0-9]{8}", number in 0..VALUES) {
            let suffixes = Suffixes::new("web", &uid);
            prop_assert_eq!(suffixes.number(&suffixes.name(number)), Some(number));
        }
    }
}
