//! A semaphore for each user, namespace or other key. It exists only while somebody holds or awaits
//! a permit.

use std::collections::HashMap;
use std::hash::Hash;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

#[derive(Debug)]
pub struct Semaphores<K>(Mutex<HashMap<K, Weak<Semaphore>>>);

impl<K> Default for Semaphores<K> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<K: Eq + Hash> Semaphores<K> {
    /// Waits for `count` of the key's `size` permits.
    pub async fn acquire(&self, key: K, count: u32, size: usize) -> OwnedSemaphorePermit {
        let semaphore = {
            let mut all = self.0.lock();
            all.get(&key).and_then(Weak::upgrade).unwrap_or_else(|| {
                all.retain(|_, semaphore| semaphore.strong_count() > 0);
                let new = Arc::new(Semaphore::new(size));
                all.insert(key, Arc::downgrade(&new));
                new
            })
        };

        semaphore
            .acquire_many_owned(count)
            .await
            .expect("the semaphores are never closed")
    }
}
