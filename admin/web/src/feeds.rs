//! Answers of the API that stay fresh for as long as some page shows them.
//!
//! A page asks by key, and gets the last answer or none. The first question starts a task that
//! fetches again and again.

use std::any::Any;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::AsyncBufReadExt as _;
use futures::future::BoxFuture;
use kontiki_admin::api;
use kontiki_admin::api::Failure;
use kube::Client;
use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio::time::{sleep, timeout};

use super::App;

/// A feed ends when no page has asked for so long. Open pages ask every second.
const IDLE_MAX: Duration = Duration::from_secs(10);
/// Between two fetches, however busy the cluster is.
const PAUSE_MIN: Duration = Duration::from_millis(40);
const RETRY_INTERVAL: Duration = Duration::from_millis(500);
const REFUSED_INTERVAL: Duration = Duration::from_secs(5);
/// A silent connection may be a dead one.
const WATCH_MAX: Duration = Duration::from_secs(15);

/// `None` while it is loading.
pub(super) type Loaded<T> = Option<Result<Arc<T>, Failure>>;
/// An answer, and what to wait for before the next fetch.
pub(super) type Fetched<T> = Result<(T, BoxFuture<'static, ()>), Failure>;
type Latest = Loaded<dyn Any + Send + Sync>;
type Fetch =
    Box<dyn Fn(Arc<App>) -> BoxFuture<'static, Fetched<Arc<dyn Any + Send + Sync>>> + Send + Sync>;

#[derive(Default)]
pub(super) struct Feeds(Mutex<HashMap<String, (Instant, Latest)>>);

pub(super) fn after(interval: Duration) -> BoxFuture<'static, ()> {
    Box::pin(sleep(interval))
}

impl App {
    pub(super) fn feed<T: Any + Send + Sync, F>(
        self: &Arc<Self>,
        key: &str,
        fetch: impl Fn(Arc<Self>) -> F + Send + Sync + 'static,
    ) -> Loaded<T>
    where
        F: Future<Output = Fetched<T>> + Send + 'static,
    {
        let erased: Fetch = Box::new(move |app| {
            let fetching = fetch(app);
            Box::pin(async move {
                fetching
                    .await
                    .map(|(value, next)| (Arc::new(value) as _, next))
            })
        });
        let latest = self.ask(key, erased)?;
        Some(latest.map(|value| value.downcast().expect("a key has one type")))
    }

    fn ask(self: &Arc<Self>, key: &str, fetch: Fetch) -> Latest {
        let mut feeds = self.feeds.0.lock();
        let (asked, latest) = feeds.entry(key.to_owned()).or_insert_with(|| {
            tokio::spawn(self.clone().run_feed(key.to_owned(), fetch));
            (Instant::now(), None)
        });
        *asked = Instant::now();
        latest.clone()
    }

    async fn run_feed(self: Arc<Self>, key: String, fetch: Fetch) {
        let fetching = async {
            loop {
                let started = Instant::now();
                let (result, next) = match fetch(self.clone()).await {
                    Ok((value, next)) => (Ok(value), next),
                    Err(failure) if failure.code == Some(403) => {
                        (Err(failure), after(REFUSED_INTERVAL))
                    }
                    Err(failure) => (Err(failure), after(RETRY_INTERVAL)),
                };
                self.feeds
                    .0
                    .lock()
                    .entry(key.clone())
                    .and_modify(|(_, latest)| *latest = Some(result));
                self.changed.send_replace(());

                // An expensive request gets at most half of the server's time.
                tokio::join!(
                    next,
                    sleep(started.elapsed().clamp(PAUSE_MIN, REFUSED_INTERVAL))
                );
            }
        };

        let idle = async {
            while self
                .feeds
                .0
                .lock()
                .get(&key)
                .is_some_and(|(asked, _)| asked.elapsed() < IDLE_MAX)
            {
                sleep(IDLE_MAX / 4).await;
            }
        };

        tokio::select! {
            () = fetching => {}
            () = idle => {}
        }
        self.feeds.0.lock().remove(&key);
    }

    pub(super) fn polled<T>(self: &Arc<Self>, path: &str, interval: Duration) -> Loaded<T>
    where
        T: DeserializeOwned + Send + Sync + 'static,
    {
        let own = path.to_owned();
        self.feed(&format!("polled {path}"), move |app| {
            let path = own.clone();
            async move { Ok((api::get(&app.client, &path).await?, after(interval))) }
        })
    }

    /// The first `limit` objects of a collection, listed again after each change.
    pub(super) fn listed(
        self: &Arc<Self>,
        path: &str,
        selector: &str,
        limit: usize,
        accept: &'static str,
    ) -> Loaded<Value> {
        let list = api::with_query(
            path,
            &[("fieldSelector", selector), ("limit", &limit.to_string())],
        );
        let watch = api::with_query(path, &[("fieldSelector", selector), ("watch", "true")]);
        self.feed(&format!("listed {list} {accept}"), move |app| {
            let request = http::Request::get(&list).header(http::header::ACCEPT, accept);
            let watch = watch.clone();
            async move {
                let listed: Value = api::send(&app.client, request, Vec::new()).await?;
                let version = api::encoded(
                    listed["metadata"]["resourceVersion"]
                        .as_str()
                        .unwrap_or_default(),
                );
                let next = first_event(
                    app.client.clone(),
                    format!("{watch}&resourceVersion={version}"),
                );
                Ok((listed, Box::pin(next) as _))
            }
        })
    }
}

/// Also ends if the watch is refused, so that a user who may only list gets polling.
async fn first_event(client: Client, path: String) {
    let watching = async {
        let stream = client
            .request_stream(http::Request::get(path).body(Vec::new()).ok()?)
            .await
            .ok()?;
        std::pin::pin!(stream)
            .fill_buf()
            .await
            .ok()
            .filter(|event| !event.is_empty())
            .map(drop)
    };
    if timeout(WATCH_MAX, watching).await == Ok(None) {
        sleep(2 * RETRY_INTERVAL).await;
    }
}
