//! Limits the large bodies that are processed at once, each of which needs many times its size in
//! memory.
//!
//! A body counts until its request ends, which takes long if a webhook hangs. So each namespace and
//! each user has a share, and a request waits for its own shares before it takes anything from
//! others.

use kontiki_connections::semaphores::Semaphores;
use tokio::sync::OwnedSemaphorePermit;

use crate::limits;

/// One permit per byte.
#[derive(Debug, Default)]
pub(super) struct LargeBodies(Semaphores<Share>);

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
        for (share, size_max) in [
            (
                Share::Namespace(namespace.to_owned()),
                limits::LARGE_BODIES_SIZE_PER_NAMESPACE_MAX,
            ),
            (
                Share::User(user.to_owned()),
                limits::LARGE_BODIES_SIZE_PER_USER_MAX,
            ),
            (Share::All, limits::LARGE_BODIES_SIZE_MAX),
        ] {
            room.push(self.0.acquire(share, size, size_max).await);
        }
        room
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    #[test]
    fn no_namespace_and_no_user_takes_all_room() {
        let bodies = LargeBodies::default();
        let room = |user, namespace| {
            bodies
                .room(user, namespace, limits::REQUEST_BODY_SIZE_MAX)
                .now_or_never()
        };
        let requests = [
            ("ann", "a"),
            ("bob", "a"),
            ("ann", "b"),
            ("ann", "c"),
            ("bob", "c"),
            ("eve", "d"),
            ("joe", "e"),
        ];
        let rooms = requests.map(|(user, namespace)| room(user, namespace));
        assert_eq!(
            rooms.each_ref().map(Option::is_some),
            [true, false, true, false, true, true, false]
        );

        drop(rooms);
        assert!(room("joe", "e").is_some());
    }
}
