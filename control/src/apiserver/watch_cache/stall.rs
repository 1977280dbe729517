//! Ends the watches of clients while a cache cannot follow the store.
//!
//! A silent watch looks like a calm cluster, so its client would never try another server. A cache
//! stalls while its server is cut off from the store, or when its feed has been down for
//! [`crate::limits::STORE_STALL_MAX`]. Lists that allow stale data are still served.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use kontiki_schema::status::ApiError;
use tokio::sync::watch;
use tokio::time::timeout;

use super::WatchCache;

#[derive(Debug, Default)]
pub(super) struct Stall {
    /// Whether the feed has a working watch on the store.
    is_following: watch::Sender<bool>,
    /// Whether it has lacked one for too long.
    is_overdue: AtomicBool,
}

impl Stall {
    pub(super) fn set_following(&self, is_following: bool) {
        self.is_following.send_replace(is_following);
    }
}

impl WatchCache {
    /// # Errors
    /// 503 while the cache stalls.
    pub(crate) fn check_following(&self) -> Result<(), ApiError> {
        // A cache that has never listed has errors of its own, which name the cause.
        let is_overdue = self.stall.is_overdue.load(Ordering::SeqCst) && self.revision() > 0;
        if is_overdue || self.storage.is_cut_off() {
            let why = "this server cannot follow the store, so a watch would miss changes";
            return Err(ApiError::unavailable(why, 1));
        }
        Ok(())
    }

    /// Wakes the watchers whenever a stall begins. The feed may be down for `patience`. Never
    /// returns.
    pub(super) async fn detect_stalls(&self, patience: Duration) {
        let of_server = async {
            let mut cut_offs = self.storage.cut_offs();
            while cut_offs.changed().await.is_ok() {
                self.subscribers.lock().wake_all();
            }
        };

        let of_feed = async {
            let mut state = self.stall.is_following.subscribe();
            let mut reach = async |wanted: bool| {
                let reached = state.wait_for(|is_following| *is_following == wanted).await;
                drop(reached.expect("the cache has the sender"));
            };

            loop {
                if timeout(patience, reach(true)).await.is_err() {
                    self.stall.is_overdue.store(true, Ordering::SeqCst);
                    self.subscribers.lock().wake_all();

                    reach(true).await;
                    self.stall.is_overdue.store(false, Ordering::SeqCst);
                }
                reach(false).await;
            }
        };

        futures::future::join(of_server, of_feed).await;
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use futures::FutureExt as _;
    use tokio::task::yield_now;

    use super::super::Watcher;
    use super::*;

    const LONG: Duration = Duration::from_secs(60);

    /// A cache that has listed and has no store, and the watchers of a client and of the server.
    async fn following(patience: Duration) -> (Arc<WatchCache>, Watcher, Watcher) {
        let cache = super::super::tests::cache();
        cache.reached.send_replace(1);
        cache.stall.set_following(true);

        let detector = cache.clone();
        tokio::spawn(async move { detector.detect_stalls(patience).await });
        yield_now().await;

        let watcher = || Watcher::from_now(cache.clone(), None, <_>::default(), <_>::default()).0;
        let (mut client, own) = (watcher(), watcher());
        client.end_at_stall();
        (cache, client, own)
    }

    #[tokio::test]
    async fn a_short_outage_of_the_feed_ends_no_watch() {
        let (cache, mut client, _) = following(LONG).await;

        cache.stall.set_following(false);
        yield_now().await;

        assert!(client.next().now_or_never().is_none());
    }

    #[tokio::test]
    async fn a_long_outage_of_the_feed_ends_and_refuses_the_watches_of_clients_while_it_lasts() {
        let (cache, mut client, mut own) = following(Duration::ZERO).await;

        cache.stall.set_following(false);
        let ended = timeout(LONG, client.next()).await.unwrap();

        assert_eq!(ended.unwrap_err().code, 503);
        assert!(own.next().now_or_never().is_none());

        cache.stall.set_following(true);
        yield_now().await;
        assert_eq!(cache.check_following(), Ok(()));
    }

    #[tokio::test]
    async fn failing_reads_end_the_watches_of_clients_although_the_feed_is_open() {
        let (cache, mut client, _) = following(LONG).await;

        let storage = cache.storage.clone();
        tokio::spawn(async move { storage.await_contact(Duration::ZERO).await });
        let ended = timeout(LONG, client.next()).await.unwrap();

        assert_eq!(ended.unwrap_err().code, 503);
    }
}
