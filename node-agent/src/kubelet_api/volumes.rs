//! `/volumes`: lists, deletes, keeps, restores and copies the volumes of the built-in provisioner.
//!
//! Whatever reads a volume's files is a POST, so the right to `get` a node's proxy is not enough.

#![allow(clippy::disallowed_methods, reason = "reads the clock and links")]

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::io::{self, BufReader, BufWriter};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use axum::body::Body;
use axum::extract::{Path, Query, State};
use axum::http::StatusCode;
use axum::routing::{get, post};
use axum::{Json, Router};
use k8s_openapi::jiff::Timestamp;
use kontiki_rules::local_volumes::{CopyProgress, Kept, StoredVolume};
use parking_lot::Mutex;
use serde::Deserialize;
use serde_json::{Value, json};
use tokio_stream::StreamExt as _;
use tokio_util::io::{ReaderStream, StreamReader, SyncIoBridge};
use tokio_util::sync::CancellationToken;

use super::Served;
use crate::io::spawn_blocking;
use crate::limits::{
    KEPT_MEASURING_WAIT, VOLUME_CHUNK_BYTES, VOLUME_COPY_SILENCE_MAX, VOLUME_PROGRESS_INTERVAL,
};
use crate::node::eviction::disk_usage;
use crate::pod::driver::volumes::pods_linking;
use crate::volume::local::{self, Entry, LocalVolumes};

type Answer<T> = Result<T, (StatusCode, String)>;

/// The sizes of kept volumes, which never change. `None` while one is being measured.
static KEPT_BYTES: Mutex<BTreeMap<PathBuf, Option<u64>>> = Mutex::new(BTreeMap::new());

#[derive(Deserialize)]
struct Deletion {
    /// The volume's claim, if the volume is to be kept.
    keep: Option<String>,
}

#[derive(Deserialize)]
struct Arrival {
    claim: String,
    limit: Option<u64>,
}

pub(super) fn routes() -> Router<Served> {
    Router::new()
        .route("/volumes", get(list))
        .route("/volumes/{name}", get(find).delete(delete))
        .route("/volumes/{name}/restore", post(restore))
        .route("/volumes/{name}/export", post(export))
        .route("/volumes/{name}/import", post(import))
}

impl Served {
    async fn with_volumes<T: Send + 'static>(
        &self,
        work: impl FnOnce(LocalVolumes) -> io::Result<T> + Send + 'static,
    ) -> Answer<T> {
        let volumes = LocalVolumes::of(&self.files);
        let result = spawn_blocking(move || work(volumes)).await;
        result.map_err(io::Error::other).flatten().map_err(|error| {
            let code = match error.kind() {
                io::ErrorKind::NotFound => StatusCode::NOT_FOUND,
                io::ErrorKind::ResourceBusy => StatusCode::CONFLICT,
                _ => StatusCode::INTERNAL_SERVER_ERROR,
            };
            (code, error.to_string())
        })
    }
}

fn success(_: ()) -> Json<Value> {
    Json(json!({"kind": "Status", "apiVersion": "v1", "status": "Success"}))
}

async fn list(State(served): State<Served>) -> Answer<Json<Vec<StoredVolume>>> {
    // After the timeout, large volumes are still measured, for the next request.
    let _ = tokio::time::timeout(KEPT_MEASURING_WAIT, served.with_volumes(measure_kept)).await;

    let list = |volumes: LocalVolumes| {
        let stored = |entry: Entry| {
            let bytes = KEPT_BYTES
                .lock()
                .get(&volumes.dir.join(entry.file_name()))
                .copied()
                .flatten();
            let kept = entry.kept_until().map(|until| Kept { until, bytes });
            (kept.is_some() || entry.state == local::State::InUse).then(|| StoredVolume {
                claim: volumes.claim_of(&entry.volume),
                directory: entry.volume,
                kept,
            })
        };
        Ok(volumes.list()?.into_iter().filter_map(stored).collect())
    };
    served.with_volumes(list).await.map(Json)
}

fn measure_kept(volumes: LocalVolumes) -> io::Result<()> {
    KEPT_BYTES.lock().retain(|path, _| path.exists());

    let entries = volumes.list()?;
    for entry in entries.iter().filter(|entry| entry.kept_until().is_some()) {
        let name = entry.file_name();
        let path = volumes.dir.join(&name);
        let mut known = KEPT_BYTES.lock();
        if known.contains_key(&path) {
            continue;
        }
        known.insert(path.clone(), None);
        drop(known);

        let used = disk_usage::measure(&volumes.dir, name.as_ref());
        KEPT_BYTES
            .lock()
            .insert(path, used.ok().map(|used| used.bytes));
    }
    Ok(())
}

async fn find(State(served): State<Served>, Path(name): Path<String>) -> Answer<Json<Value>> {
    served
        .with_volumes(move |volumes| volumes.find(&name).map(drop))
        .await
        .map(success)
}

async fn delete(
    State(served): State<Served>,
    Path(name): Path<String>,
    Query(Deletion { keep }): Query<Deletion>,
) -> Answer<Json<Value>> {
    let delete = move |volumes: LocalVolumes| match keep {
        Some(claim) => volumes.keep(&name, &claim, Timestamp::now()),
        None => volumes.remove(&name),
    };
    served.with_volumes(delete).await.map(success)
}

async fn restore(State(served): State<Served>, Path(name): Path<String>) -> Answer<Json<Value>> {
    served
        .with_volumes(move |volumes| volumes.restore(&name))
        .await
        .map(success)
}

async fn export(State(served): State<Served>, Path(name): Path<String>) -> Answer<Body> {
    // A pod that was deleted by force may still be running, so the API's word is not enough.
    let files = served.files.clone();
    let pods = served.pod_table.all();
    let volume = name.clone();
    let check = move |volumes: LocalVolumes| {
        let has_ended = |uid: &String| {
            let pod = pods
                .iter()
                .find(|pod| pod.metadata.uid.as_ref() == Some(uid));
            let phase = pod.and_then(|pod| pod.status.as_ref()?.phase.as_deref());
            matches!(phase, Some("Succeeded" | "Failed"))
        };

        let users = pods_linking(&files, &volumes.dir.join(volume));
        match users.iter().find(|uid| !has_ended(uid)) {
            Some(uid) => Err(io::Error::new(
                io::ErrorKind::ResourceBusy,
                format!("the pod {uid} still uses the volume"),
            )),
            None => Ok(volumes),
        }
    };
    let volumes = served.with_volumes(check).await?;

    let (reader, writer) = tokio::io::duplex(VOLUME_CHUNK_BYTES);
    let mut out = BufWriter::with_capacity(VOLUME_CHUNK_BYTES, SyncIoBridge::new(writer));
    // The export fails only once the receiver has gone.
    drop(spawn_blocking(move || volumes.export(&name, &mut out)));
    Ok(Body::from_stream(ReaderStream::with_capacity(
        reader,
        VOLUME_CHUNK_BYTES,
    )))
}

/// Answers at once, with lines of [`CopyProgress`]: a copy outlasts any timeout for a response.
async fn import(
    State(served): State<Served>,
    Path(name): Path<String>,
    Query(Arrival { claim, limit }): Query<Arrival>,
    body: Body,
) -> Body {
    let received_bytes = Arc::new(AtomicU64::new(0));
    let counter = received_bytes.clone();
    let chunks = body
        .into_data_stream()
        .timeout(VOLUME_COPY_SILENCE_MAX)
        .map(move |received| {
            let chunk = received
                .map_err(|_| io::Error::other("the other node has stopped sending"))?
                .map_err(|error| io::Error::other(format!("the connection has failed: {error}")))?;
            counter.fetch_add(chunk.len() as u64, Ordering::Relaxed);
            io::Result::Ok(chunk)
        });
    let input = SyncIoBridge::new(StreamReader::new(Box::pin(chunks)));

    let abandoned = CancellationToken::new();
    let waiting = abandoned.clone().drop_guard();
    let volumes = LocalVolumes::of(&served.files);
    let mut importing = spawn_blocking(move || {
        let mut input = BufReader::with_capacity(VOLUME_CHUNK_BYTES, input);
        let imported = volumes.import(&name, limit, &mut input, &|| !abandoned.is_cancelled());
        // The connection stays open until the result is sent.
        (imported.map(|()| volumes.note_claim(&name, &claim)), input)
    });

    let line = |progress: CopyProgress| Ok::<_, Infallible>(format!("{}\n", json!(progress)));
    Body::from_stream(async_stream::stream! {
        let _waiting = waiting;
        let outcome = loop {
            let outcome = tokio::time::timeout(VOLUME_PROGRESS_INTERVAL, &mut importing).await;
            yield line(CopyProgress::Received(received_bytes.load(Ordering::Relaxed)));
            if let Ok(outcome) = outcome {
                break outcome;
            }
        };
        yield line(match &outcome {
            Ok((Ok(()), _)) => CopyProgress::Verified,
            Ok((Err(error), _)) => CopyProgress::Failed(error.to_string()),
            Err(error) => CopyProgress::Failed(error.to_string()),
        });
    })
}
