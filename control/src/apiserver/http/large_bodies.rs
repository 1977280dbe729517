//! Limits the large bodies that are processed at once, each of which needs many times its size in memory.
//!
//! A body counts until its request ends, which takes long if a webhook hangs. So each namespace and each user has a
//! share, and a request waits for its own shares before it takes anything from others.

use std::collections::HashMap;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::limits;

/// Semaphores with one permit per byte. Each exists while a request uses it.
#[derive(Debug, Default)]
pub(super) struct LargeBodies(Mutex<HashMap<Share, Weak<Semaphore>>>);

#[derive(Debug, PartialEq, Eq, Hash)]
enum Share {
    Namespace(String),
    User(String),
    All,
}

/// Room for a body, released on drop.
pub(super) type Room = Vec<OwnedSemaphorePermit>;

impl LargeBodies {
    /// Waits for room. `namespace` is empty for cluster-scoped objects.
    pub(super) async fn room(&self, user: &str, namespace: &str, size: usize) -> Room {
        let size = u32::try_from(size).expect("the size limit of bodies fits");
        let mut room = Room::new();
        for share in [Share::Namespace(namespace.to_owned()), Share::User(user.to_owned()), Share::All] {
            let semaphore = self.semaphore(share);
            room.push(semaphore.acquire_many_owned(size).await.expect("the semaphores are never closed"));
        }
        room
    }

    fn semaphore(&self, share: Share) -> Arc<Semaphore> {
        let mut shares = self.0.lock();
        if let Some(semaphore) = shares.get(&share).and_then(Weak::upgrade) {
            return semaphore;
        }
        shares.retain(|_, semaphore| semaphore.strong_count() > 0);
        let semaphore = Arc::new(Semaphore::new(match share {
            Share::Namespace(_) => limits::LARGE_BODIES_SIZE_PER_NAMESPACE_MAX,
            Share::User(_) => limits::LARGE_BODIES_SIZE_PER_USER_MAX,
            Share::All => limits::LARGE_BODIES_SIZE_MAX,
        }));
        shares.insert(share, Arc::downgrade(&semaphore));
        semaphore
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    #[test]
    fn no_namespace_and_no_user_takes_all_room() {
        let bodies = LargeBodies::default();
        let room = |user, namespace| bodies.room(user, namespace, limits::REQUEST_BODY_SIZE_MAX).now_or_never();
        let requests =
            [("ann", "a"), ("bob", "a"), ("ann", "b"), ("ann", "c"), ("bob", "c"), ("eve", "d"), ("joe", "e")];
        let rooms = requests.map(|(user, namespace)| room(user, namespace));
        assert_eq!(rooms.each_ref().map(Option::is_some), [true, false, true, false, true, true, false]);
        drop(rooms);
        assert!(room("joe", "e").is_some());
    }
}
