//! The task that sends queued Events to the API.

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use http::header::{ACCEPT, CONTENT_TYPE};
use http::{Method, Request, StatusCode};
use k8s_openapi::jiff::Timestamp;
use kontiki_rules::events::{EventRecord, Series, Write};
use kontiki_rules::shares::{Share, Shares};
use kube::Client;
use parking_lot::Mutex;
use tokio::sync::mpsc;

use crate::spam_filter::SpamFilter;
use crate::{QueuedEvent, limits, room_for};

const JSON: &str = "application/json";
const MERGE_PATCH: &str = "application/merge-patch+json";

/// Where the Events of a queue come from.
#[derive(Clone, Debug)]
pub enum Source {
    /// One step of a controller may report on hundreds of objects, so its Normal Events are
    /// throttled.
    ControlPlane,
    /// The agent of the node with this name. Every node has one, so each sends one request at a
    /// time.
    Node(String),
}

/// Writes queued Events until all recorders are dropped. Those of a namespace are written in order,
/// and a namespace whose writes hang takes only one of the slots.
pub async fn write_queued(
    source: Source,
    now: impl Fn() -> Timestamp,
    mut records: mpsc::Receiver<QueuedEvent>,
) {
    let (host, at_once, mut spam) = match source {
        Source::ControlPlane => (
            None,
            limits::EVENTS_AT_ONCE_MAX,
            Some(SpamFilter::default()),
        ),
        Source::Node(name) => (Some(name), 1, None),
    };
    let series = Series::new(
        host,
        limits::EVENT_SERIES_MAX,
        Some(limits::EVENT_SERIES_AGE),
    );
    let series = &Mutex::new(series);
    let all = Share {
        name: String::new(),
        size: at_once,
    };

    let mut shares = Shares::<(QueuedEvent, Timestamp)>::default();
    let mut writes = FuturesUnordered::new();
    let mut admitted = None;
    let mut unwritten = 0;
    loop {
        while let Some((own, (queued, at))) = admitted.take().or_else(|| shares.pop()) {
            let (client, record, due) = queued;
            shares.start(&own);
            writes.push(async move {
                tokio::time::sleep_until(due).await;
                if let Err(error) = write(&client, series, &record, at).await {
                    tracing::debug!(%error, "cannot write an Event");
                }
                own
            });
        }

        let queued = tokio::select! {
            Some(own) = writes.next() => {
                unwritten -= 1;
                shares.finish(own);
                continue;
            }
            queued = records.recv() => queued,
        };
        let Some(queued) = queued else { return };

        let record = &queued.1;
        let at = now();
        if spam.as_mut().is_some_and(|spam| !spam.admits(record, at)) {
            continue;
        }

        let namespace = Share {
            name: record.namespace().to_owned(),
            size: 1,
        };
        if unwritten >= room_for(record, limits::EVENTS_WAITING_MAX)
            || shares.waiting(&namespace) >= room_for(record, limits::EVENT_QUEUE_MAX)
        {
            tracing::debug!(
                namespace = namespace.name,
                "event dropped, because too many are waiting"
            );
            continue;
        }

        unwritten += 1;
        admitted = shares.admit(vec![namespace, all.clone()], (queued, at));
    }
}

async fn write(
    client: &Client,
    series: &Mutex<Series>,
    record: &EventRecord,
    at: Timestamp,
) -> Result<(), kube::Error> {
    let events = format!("/api/v1/namespaces/{}/events", record.namespace());
    loop {
        let next = series.lock().next_write(record, at);
        match next {
            Write::Create { name, event } => {
                let body = serde_json::to_vec(&event).map_err(kube::Error::SerdeError)?;
                let created = send(client, Method::POST, &events, JSON, body).await;
                return created.inspect_err(|_| series.lock().forget(&name));
            }
            Write::Repeat { name, patch } => {
                let path = format!("{events}/{name}");
                let body = patch.to_string().into_bytes();
                match send(client, Method::PATCH, &path, MERGE_PATCH, body).await {
                    // The Event has expired, so the next round creates a new one.
                    Err(kube::Error::Api(status)) if status.code == StatusCode::NOT_FOUND => {
                        series.lock().forget(&name);
                    }
                    other => return other,
                }
            }
        }
    }
}

/// Unlike `kube::Api`, does not parse the response.
async fn send(
    client: &Client,
    method: Method,
    path: &str,
    media_type: &str,
    body: Vec<u8>,
) -> Result<(), kube::Error> {
    let request = Request::builder()
        .method(method)
        .uri(path)
        .header(ACCEPT, JSON)
        .header(CONTENT_TYPE, media_type)
        .body(body)
        .map_err(kube::Error::HttpError)?;
    client.request_text(request).await.map(drop)
}
