//! Ends the watches of clients while a cache cannot follow the store.
//!
//! A silent watch looks like a calm cluster, so its client would never try another server. A cache
//! stalls while its server is cut off from the store, or when its feed has been down for
//! [`limits::STORE_STALL_MAX`]. Lists that allow stale data are still served.

use std::sync::atomic::{AtomicBool, Ordering};

use kontiki_schema::status::ApiError;
use tokio::sync::watch;
use tokio::time::timeout;

use super::WatchCache;
use crate::limits;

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

    /// Wakes the watchers whenever a stall begins. Never returns.
    pub(super) async fn detect_stalls(&self) {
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
                if timeout(limits::STORE_STALL_MAX, reach(true)).await.is_err() {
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
    use tokio::time::{Instant, sleep};
    use tokio_util::sync::CancellationToken;

    use super::super::Watcher;
    use super::*;

    /// A cache that has listed, and the watchers of a client and of the server itself.
    fn following() -> (Arc<WatchCache>, Watcher, Watcher) {
        let cache = super::super::tests::cache();
        cache.reached.send_replace(1);
        cache.stall.set_following(true);
        let detector = cache.clone();
        tokio::spawn(async move { detector.detect_stalls().await });

        let watcher = || Watcher::from_now(cache.clone(), None, <_>::default(), <_>::default()).0;
        let (mut client, own) = (watcher(), watcher());
        client.end_at_stall();
        (cache, client, own)
    }

    #[tokio::test(start_paused = true)]
    async fn short_outages_of_the_feed_end_no_watch() {
        let (cache, mut client, _) = following();

        for is_following in [false, true, false, true] {
            cache.stall.set_following(is_following);
            sleep(limits::STORE_STALL_MAX * 3 / 4).await;

            assert!(client.next().now_or_never().is_none());
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_long_outage_of_the_feed_ends_and_refuses_the_watches_of_clients_while_it_lasts() {
        let (cache, mut client, mut own) = following();
        let begun = Instant::now();

        cache.stall.set_following(false);
        let ended = timeout(limits::STORE_STALL_MAX * 2, client.next()).await;

        assert_eq!(ended.unwrap().unwrap_err().code, 503);
        assert!(begun.elapsed() >= limits::STORE_STALL_MAX);
        assert!(own.next().now_or_never().is_none());

        cache.stall.set_following(true);
        tokio::task::yield_now().await;
        assert_eq!(cache.check_following(), Ok(()));
    }

    #[tokio::test(start_paused = true)]
    async fn failing_reads_end_the_watches_of_clients_although_the_feed_is_open() {
        let (cache, mut client, _) = following();

        let contact = cache
            .storage
            .clone()
            .follow_contact(CancellationToken::new());
        tokio::spawn(contact);
        let ended = timeout(limits::STORE_STALL_MAX * 2, client.next()).await;

        assert_eq!(ended.unwrap().unwrap_err().code, 503);
    }
}
