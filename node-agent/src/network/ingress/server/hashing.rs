//! Checks passwords without blocking the threads that move requests.
//!
//! Browsers send the password with every request, so a correct one is remembered. Each namespace
//! has one check in the queue at a time, so guessing at one Ingress does not lock out the users of
//! another.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use parking_lot::Mutex;
use sha2::{Digest as _, Sha256};
use tokio::sync::Semaphore;

use crate::limits::{INGRESS_HASH_WAIT, INGRESS_HASHES_AT_ONCE, INGRESS_PASSWORDS_REMEMBERED};
use crate::network::ingress::passwords::Hash;

pub(super) struct Hashing {
    threads: Arc<Semaphore>,
    turns: Mutex<HashMap<String, Arc<Semaphore>>>,
    /// With the hash in the key, a changed Secret needs no invalidation.
    correct: Mutex<HashSet<(Hash, [u8; 32])>>,
    /// The salt for the digests of remembered passwords.
    salt: [u8; 32],
}

impl Hashing {
    pub(super) fn new() -> Self {
        let threads = Arc::new(Semaphore::new(INGRESS_HASHES_AT_ONCE));
        Self {
            threads,
            turns: Mutex::default(),
            correct: Mutex::default(),
            salt: rand::random(),
        }
    }

    /// `None` if too many others wait.
    pub(super) async fn verify(
        &self,
        namespace: &str,
        hash: Hash,
        password: Vec<u8>,
    ) -> Option<bool> {
        let key = (
            hash.clone(),
            Sha256::new()
                .chain_update(self.salt)
                .chain_update(&password)
                .finalize()
                .into(),
        );
        if self.correct.lock().contains(&key) {
            return Some(true);
        }

        let turn = tokio::time::timeout(INGRESS_HASH_WAIT, self.turn(namespace).acquire_owned())
            .await
            .ok()?
            .ok()?;
        // A page's requests arrive together.
        if self.correct.lock().contains(&key) {
            return Some(true);
        }

        let thread = self.threads.clone().acquire_owned().await.ok()?;
        // The task owns the permits, since the work continues if the client leaves.
        let verifying = crate::io::spawn_blocking(move || (hash.verify(&password), turn, thread));
        let (is_correct, _turn, _thread) = verifying.await.ok()?;

        if is_correct {
            let mut correct = self.correct.lock();
            if correct.len() >= INGRESS_PASSWORDS_REMEMBERED {
                correct.clear();
            }
            correct.insert(key);
        }
        Some(is_correct)
    }

    fn turn(&self, namespace: &str) -> Arc<Semaphore> {
        let mut turns = self.turns.lock();
        turns.retain(|_, turn| Arc::strong_count(turn) > 1);
        turns
            .entry(namespace.to_owned())
            .or_insert_with(|| Arc::new(Semaphore::new(1)))
            .clone()
    }
}
