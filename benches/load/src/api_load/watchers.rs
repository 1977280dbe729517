//! The watchers of the API. Recorders resume from server to server, and an informer starts afresh.
//!
//! A server that restarts has an empty watch cache, and rightly refuses to resume from before its
//! start. If all servers have restarted, the recorders read the missing changes from lists.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use http::StatusCode;
use kontiki_history::kubernetes::{
    Delivery, Event, EventType, List, ListForm, Object, Outcome, Request, ResourceVersion,
    Response, Watch,
};
use tokio::time::{sleep, timeout};

use super::{IMPATIENT, RETRY_PAUSE, Shared};

/// Watches are short, because each end brings a bookmark and a move to another server.
const WATCH_TIMEOUT_S: u64 = 1;
/// A watch that its server has not ended by then is dropped.
const WATCH_TIME_MAX: Duration = Duration::from_secs(3);

/// How a watch has ended.
enum End {
    Reached(ResourceVersion),
    /// The server no longer has the version at which the watch was to begin.
    Expired,
    Empty,
}

impl Shared {
    /// Starts again and again with initial events, each time on the next server.
    pub(super) async fn inform(self: Arc<Self>) {
        let servers = (0..self.servers).cycle();
        for server in servers.take_while(|_| !self.stopping.load(Ordering::Relaxed)) {
            if !matches!(self.watch(server, None).await, End::Reached(_)) {
                sleep(Duration::from_secs(WATCH_TIMEOUT_S)).await;
            }
        }
    }

    pub(super) async fn record(self: Arc<Self>, mut server: usize, mut position: ResourceVersion) {
        let mut fruitless = 0;
        while position.0 < self.end.load(Ordering::Relaxed) {
            match self.watch(server, Some(position)).await {
                End::Reached(version) => {
                    position = version;
                    fruitless = 0;
                }
                // No other server has delivered either. This one at least answers, so stay.
                End::Expired if fruitless + 1 >= self.servers => {
                    if let Some(version) = self.skip(server, position).await {
                        position = version;
                        continue;
                    }
                    sleep(RETRY_PAUSE).await;
                }
                End::Expired | End::Empty => {
                    fruitless += 1;
                    sleep(RETRY_PAUSE).await;
                }
            }
            server = (server + 1) % self.servers;
        }
    }

    async fn watch(&self, server: usize, after: Option<ResourceVersion>) -> End {
        let mut watch = Watch {
            server,
            invoked: self.start.elapsed(),
            after,
            deliveries: Vec::new(),
        };

        let mut position = None;
        let mut has_expired = false;
        let reading = async {
            let mut watching = self.client.watch(server, after, WATCH_TIMEOUT_S).await?;
            while let Some(delivery) = watching.next().await {
                position = delivery.version().or(position);
                watch.deliveries.push((self.start.elapsed(), delivery));

                if position.is_some_and(|it| it.0 >= self.end.load(Ordering::Relaxed)) {
                    break;
                }
            }
            has_expired = watching.has_expired();
            Some(())
        };
        let _ = timeout(WATCH_TIME_MAX, reading).await;
        self.keep(watch, position);

        match position {
            Some(version) => End::Reached(version),
            None if has_expired => End::Expired,
            None => End::Empty,
        }
    }

    fn keep(&self, watch: Watch, reached: Option<ResourceVersion>) {
        if watch.deliveries.is_empty() {
            return;
        }

        // Initial events leave a gap before them.
        if let Some(reached) = reached.filter(|_| watch.after.is_some()) {
            self.recorded.fetch_max(reached.0, Ordering::Relaxed);
        }
        self.history.lock().watches.push(watch);
    }

    /// Gets past a version that has expired: to where another recorder is, or else to the next
    /// version, whose change it takes from the lists before and after.
    async fn skip(&self, server: usize, position: ResourceVersion) -> Option<ResourceVersion> {
        let recorded = || ResourceVersion(self.recorded.load(Ordering::Relaxed));
        if recorded() > position {
            return Some(recorded());
        }

        let invoked = self.start.elapsed();
        let next = ResourceVersion(position.0.checked_add(1)?);
        let before = self.list_at(server, position).await?;
        let after = self.list_at(server, next).await?;
        if recorded() > position {
            return Some(recorded());
        }

        let events = changes(&before, &after);
        self.listed_changes
            .fetch_add(events.len(), Ordering::Relaxed);

        let now = self.start.elapsed();
        let deliveries = events.into_iter().map(Delivery::Event);
        let deliveries = deliveries.chain([Delivery::Bookmark(next)]);
        let watch = Watch {
            server,
            invoked,
            after: Some(position),
            deliveries: deliveries.map(|delivery| (now, delivery)).collect(),
        };
        self.keep(watch, Some(next));
        Some(next)
    }

    async fn list_at(&self, server: usize, version: ResourceVersion) -> Option<List> {
        let request = Request::List(ListForm::Exact(version));
        match timeout(IMPATIENT, self.client.send(server, &request)).await {
            Ok(Outcome::Done(Response::List(list))) => Some(list),
            Ok(Outcome::Failed(status)) if status.code == StatusCode::GONE.as_u16() => {
                self.compacted.fetch_max(version.0, Ordering::Relaxed);
                None
            }
            _ => None,
        }
    }
}

/// The events that a watch would have delivered between the lists at two consecutive versions.
fn changes(before: &List, after: &List) -> Vec<Event> {
    let has = |list: &List, object: &Object| list.objects.iter().any(|it| it.uid == object.uid);

    let gone = before.objects.iter().filter(|object| !has(after, object));
    let deletions = gone.map(|object| Event {
        event_type: EventType::Deleted,
        object: Object {
            version: after.version,
            ..object.clone()
        },
    });

    let new = after.objects.iter();
    let new = new.filter(|object| !before.objects.contains(object));
    let writes = new.map(|object| Event {
        event_type: if has(before, object) {
            EventType::Modified
        } else {
            EventType::Added
        },
        object: object.clone(),
    });
    deletions.chain(writes).collect()
}
