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
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use axum::{Json, Router};
use bytes::Bytes;
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::jiff::Timestamp;
use kontiki_rules::local_volumes::{CopyProgress, Kept, StoredVolume};
use parking_lot::Mutex;
use serde::Deserialize;
use serde_json::{Value, json};
use tokio_stream::{Stream, StreamExt as _};
use tokio_util::io::{ReaderStream, StreamReader, SyncIoBridge};
use tokio_util::sync::CancellationToken;

use super::Served;
use crate::io::files::Files;
use crate::io::spawn_blocking;
use crate::limits::{
    KEPT_MEASURING_WAIT, VOLUME_CHUNK_BYTES, VOLUME_COPY_SILENCE_MAX, VOLUME_PROGRESS_INTERVAL,
};
use crate::node::eviction::disk_usage;
use crate::pod::driver::volumes::pods_linking;
use crate::volume::local::{self, LocalVolumes};

/// The sizes of kept volumes, which never change. A size is `None` while it is being measured.
static KEPT_BYTES: Mutex<BTreeMap<PathBuf, Option<u64>>> = Mutex::new(BTreeMap::new());

type Answer<T> = Result<T, Failure>;

/// Why a request has failed. The kind of the error decides the status code.
struct Failure(io::Error);

impl IntoResponse for Failure {
    fn into_response(self) -> Response {
        let code = match self.0.kind() {
            io::ErrorKind::NotFound => StatusCode::NOT_FOUND,
            io::ErrorKind::ResourceBusy => StatusCode::CONFLICT,
            _ => StatusCode::INTERNAL_SERVER_ERROR,
        };
        (code, self.0.to_string()).into_response()
    }
}

/// The query of a deletion.
#[derive(Deserialize)]
struct Deletion {
    /// The volume's claim, if the volume is to be kept.
    keep: Option<String>,
}

/// The query of an import.
#[derive(Deserialize)]
struct Arrival {
    claim: String,
    /// The volume's quota in bytes, if its size is enforced.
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
    /// Runs `work` on the blocking pool.
    async fn with_volumes<T: Send + 'static>(
        &self,
        work: impl FnOnce(LocalVolumes) -> io::Result<T> + Send + 'static,
    ) -> Answer<T> {
        let volumes = LocalVolumes::of(&self.files);
        let result = spawn_blocking(move || work(volumes)).await;
        result.map_err(io::Error::other).flatten().map_err(Failure)
    }
}

fn success() -> Json<Value> {
    Json(json!({"kind": "Status", "apiVersion": "v1", "status": "Success"}))
}

async fn list(State(served): State<Served>) -> Answer<Json<Vec<StoredVolume>>> {
    // After the timeout, large volumes are still measured, for the next request.
    let _ = tokio::time::timeout(KEPT_MEASURING_WAIT, served.with_volumes(measure_kept)).await;

    served.with_volumes(stored_volumes).await.map(Json)
}

/// Lists the volumes that are in use or kept.
fn stored_volumes(volumes: LocalVolumes) -> io::Result<Vec<StoredVolume>> {
    let mut stored = Vec::new();
    for entry in volumes.list()? {
        let kept = entry.kept_until().map(|until| {
            let path = volumes.dir.join(entry.file_name());
            let bytes = KEPT_BYTES.lock().get(&path).copied().flatten();
            Kept { until, bytes }
        });
        if kept.is_some() || entry.state == local::State::InUse {
            stored.push(StoredVolume {
                claim: volumes.claim_of(&entry.volume),
                directory: entry.volume,
                kept,
            });
        }
    }
    Ok(stored)
}

/// Measures the kept volumes that no earlier request has begun to measure.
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
        let bytes = used.ok().map(|used| used.bytes);
        KEPT_BYTES.lock().insert(path, bytes);
    }
    Ok(())
}

async fn find(State(served): State<Served>, Path(name): Path<String>) -> Answer<Json<Value>> {
    let find = move |volumes: LocalVolumes| volumes.find(&name);
    served.with_volumes(find).await?;
    Ok(success())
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
    served.with_volumes(delete).await?;
    Ok(success())
}

async fn restore(State(served): State<Served>, Path(name): Path<String>) -> Answer<Json<Value>> {
    let restore = move |volumes: LocalVolumes| volumes.restore(&name);
    served.with_volumes(restore).await?;
    Ok(success())
}

/// Streams a volume that no pod uses.
async fn export(State(served): State<Served>, Path(name): Path<String>) -> Answer<Body> {
    let volumes = LocalVolumes::of(&served.files);
    let files = served.files.clone();
    let pods = served.pod_table.all();
    let path = volumes.dir.join(&name);
    let check = move |_| check_unused(&files, &pods, &path);
    served.with_volumes(check).await?;

    let (reader, writer) = tokio::io::duplex(VOLUME_CHUNK_BYTES);
    let mut out = BufWriter::with_capacity(VOLUME_CHUNK_BYTES, SyncIoBridge::new(writer));
    // The export fails only once the receiver has gone.
    drop(spawn_blocking(move || volumes.export(&name, &mut out)));
    Ok(Body::from_stream(ReaderStream::with_capacity(
        reader,
        VOLUME_CHUNK_BYTES,
    )))
}

/// Fails if a pod that has not ended has the volume at `path`. A pod that was deleted by force may
/// still be running, so the pods' directories count, and not only the API's `pods`.
fn check_unused(files: &Files, pods: &[Pod], path: &std::path::Path) -> io::Result<()> {
    let has_ended = |uid: &String| {
        let pod = pods
            .iter()
            .find(|pod| pod.metadata.uid.as_ref() == Some(uid));
        let phase = pod.and_then(|pod| pod.status.as_ref()?.phase.as_deref());
        matches!(phase, Some("Succeeded" | "Failed"))
    };

    match pods_linking(files, path).iter().find(|uid| !has_ended(uid)) {
        Some(uid) => Err(io::Error::new(
            io::ErrorKind::ResourceBusy,
            format!("the pod {uid} still uses the volume"),
        )),
        None => Ok(()),
    }
}

/// Creates a volume from the request's body. Answers at once, with lines of [`CopyProgress`],
/// because a copy outlasts any timeout for a response.
async fn import(
    State(served): State<Served>,
    Path(name): Path<String>,
    Query(Arrival { claim, limit }): Query<Arrival>,
    body: Body,
) -> Body {
    let received_bytes = Arc::new(AtomicU64::new(0));
    let chunks = counted_chunks(body, received_bytes.clone());
    let input = SyncIoBridge::new(StreamReader::new(Box::pin(chunks)));

    // The response holds the guard, so a client that has gone gets no volume.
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
            let waited = tokio::time::timeout(VOLUME_PROGRESS_INTERVAL, &mut importing).await;
            yield line(CopyProgress::Received(received_bytes.load(Ordering::Relaxed)));
            if let Ok(outcome) = waited {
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

/// Yields the chunks of `body`, and adds their lengths to `total_bytes`. A sender's silence is an
/// error.
fn counted_chunks(
    body: Body,
    total_bytes: Arc<AtomicU64>,
) -> impl Stream<Item = io::Result<Bytes>> {
    let chunks = body.into_data_stream().timeout(VOLUME_COPY_SILENCE_MAX);
    chunks.map(move |received| {
        let chunk = received
            .map_err(|_| io::Error::other("the other node has stopped sending"))?
            .map_err(|error| io::Error::other(format!("the connection has failed: {error}")))?;
        total_bytes.fetch_add(chunk.len() as u64, Ordering::Relaxed);
        Ok(chunk)
    })
}
