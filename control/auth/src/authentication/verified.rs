//! Remembers which tokens a key has signed. A client sends the same one with each request, and
//! verifying its signature costs more than a whole `get`. Expiry and the bound objects are still
//! checked each time.

use std::collections::HashSet;

use parking_lot::Mutex;
use sha2::{Digest as _, Sha256};

use crate::limits;

/// Dropped with its keys. Stores hashes, so that it holds no credentials.
#[derive(Default)]
pub(super) struct Verified(Mutex<HashSet<[u8; 32]>>);

impl Verified {
    /// Calls `verify` unless it has accepted this very token before.
    pub(super) fn is_genuine(&self, token: &str, verify: impl FnOnce() -> bool) -> bool {
        let hash: [u8; 32] = Sha256::digest(token).into();
        if self.0.lock().contains(&hash) {
            return true;
        }
        // Outside the lock, so that requests verify in parallel.
        if !verify() {
            return false;
        }

        let mut known = self.0.lock();
        if known.len() >= limits::VERIFIED_TOKENS_MAX {
            known.clear();
        }
        known.insert(hash);
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_accepted_tokens_are_not_verified_again() {
        let (verified, mut asked) = (Verified::default(), Vec::new());
        for token in ["good", "bad", "good", "bad"] {
            let verify = || {
                asked.push(token);
                token == "good"
            };
            assert_eq!(verified.is_genuine(token, verify), token == "good");
        }
        assert_eq!(asked, ["good", "bad", "bad"]);
    }
}
