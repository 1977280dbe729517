//! Clock and randomness for requests.

#![allow(clippy::disallowed_methods)]

use k8s_openapi::jiff::Timestamp;
use kontiki_kinds::catalog::{Context, User};
use rand::RngExt;

/// Upstream's alphabet for generated names. It has no vowels, so no words appear.
const SUFFIX_ALPHABET: &[u8] = b"bcdfghjklmnpqrstvwxz2456789";

/// `2026-01-31T12:00:00Z`.
pub(crate) fn now() -> String {
    kontiki_kinds::time::format(Timestamp::now())
}

pub(crate) fn timestamp() -> Timestamp {
    Timestamp::now()
}

/// Unix time in seconds.
pub(crate) fn unix_s() -> u64 {
    u64::try_from(Timestamp::now().as_second()).unwrap_or(0)
}

/// Unix time in milliseconds.
pub(crate) fn unix_ms() -> u64 {
    u64::try_from(Timestamp::now().as_millisecond()).unwrap_or(0)
}

/// Unix time in microseconds.
pub(crate) fn unix_us() -> u64 {
    u64::try_from(Timestamp::now().as_microsecond()).unwrap_or(0)
}

pub(crate) fn new_uid() -> String {
    // `Uuid::new_v4` makes a system call.
    uuid::Builder::from_random_bytes(rand::random())
        .into_uuid()
        .to_string()
}

/// The time, identity and random values that the verbs use for a request.
pub(crate) fn context(user: &User) -> Context {
    let mut random = rand::rng();
    let name_suffix = (0..5)
        .map(|_| char::from(SUFFIX_ALPHABET[random.random_range(0..SUFFIX_ALPHABET.len())]))
        .collect();
    Context {
        now: now(),
        uid: new_uid(),
        name_suffix,
        user: user.clone(),
    }
}
