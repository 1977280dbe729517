//! `/volumes`: lists, deletes, keeps, restores and copies the volumes of the built-in provisioner.
//!
//! Whatever reads a volume's files is a POST, so the right to `get` a node's proxy is not enough.

use std::convert::Infallible;
use std::io::{self, BufReader, BufWriter};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use axum::body::Body;
use axum::extract::{Path, Query, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use axum::{Json, Router};
use bytes::Bytes;
use kontiki_rules::local_volumes::{
    Contents, CopyProgress, Form, Inventory, Kept, Refusal, StoredVolume, VolumeCopy,
};
use serde::Deserialize;
use serde_json::{Value, json};
use tokio_stream::{Stream, StreamExt as _};
use tokio_util::io::{ReaderStream, StreamReader, SyncIoBridge};
use tokio_util::sync::CancellationToken;

use super::KubeletApi;
use crate::io::spawn_blocking;
use crate::limits::{VOLUME_CHUNK_BYTES, VOLUME_COPY_SILENCE_MAX, VOLUME_PROGRESS_INTERVAL};
use crate::node::volume_keeper::{KeeperError, VolumeKeeper};
use crate::volume::local::LocalError;

type Keeper = State<Arc<VolumeKeeper>>;
type Answer<T> = Result<T, KeeperError>;

impl IntoResponse for KeeperError {
    fn into_response(self) -> Response {
        let code = match &self {
            // Commands then fall back to the routes of release 0.5.0.
            Self::OlderServer => StatusCode::NOT_FOUND,
            Self::Local(LocalError::Refused(Refusal::Missing(_))) => StatusCode::NOT_FOUND,
            Self::Local(LocalError::Refused(_)) => StatusCode::UNPROCESSABLE_ENTITY,
            // Commands repeat the request, because the pod is about to go.
            Self::Busy(_) => StatusCode::CONFLICT,
            Self::Local(LocalError::Disk(_) | LocalError::Io(_)) | Self::Api(_) => {
                StatusCode::INTERNAL_SERVER_ERROR
            }
        };
        (code, self.to_string()).into_response()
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

/// The query of an adoption.
#[derive(Deserialize)]
struct Adoption {
    /// The name that the copy gets.
    name: String,
}

/// The query of a dismissal.
#[derive(Deserialize)]
struct Dismissal {
    /// The directory that the volume now is.
    successor: String,
    keep: bool,
}

impl KubeletApi {
    pub(crate) fn with_volumes(mut self, keeper: Arc<VolumeKeeper>) -> Self {
        let routes = Router::new()
            .route("/volume-inventory", get(inventory))
            .route("/volumes", get(list))
            .route("/volumes/{name}", get(find).delete(delete))
            .route("/volumes/{name}/size", get(size))
            .route("/volumes/{name}/restore", post(restore))
            .route("/volumes/{name}/adopt", post(adopt))
            .route("/volumes/{name}/dismiss", axum::routing::delete(dismiss))
            .route("/volumes/{name}/export", post(export))
            .route("/volumes/{name}/import", post(import));
        self.router = self.router.merge(routes.with_state(keeper));
        self
    }
}

fn success(_: ()) -> Json<Value> {
    Json(json!({"kind": "Status", "apiVersion": "v1", "status": "Success"}))
}

async fn inventory(State(keeper): Keeper) -> Answer<Json<Inventory>> {
    keeper.inventory().await.map(Json)
}

/// Lists the plain and the kept directories, for the commands of release 0.5.0.
async fn list(State(keeper): Keeper) -> Answer<Json<Vec<StoredVolume>>> {
    let mut copies = keeper.list().await?.copies;
    copies.retain(|copy| matches!(copy.form, Form::Plain | Form::Kept(_)));
    keeper.measure_kept(&copies).await;

    let stored = |copy: VolumeCopy| StoredVolume {
        kept: copy.kept_until().map(|until| Kept {
            until,
            bytes: keeper.known_size(&copy).map(|size| size.bytes),
        }),
        directory: copy.name,
        claim: copy.claim,
    };
    Ok(Json(copies.into_iter().map(stored).collect()))
}

async fn size(State(keeper): Keeper, Path(name): Path<String>) -> Answer<Json<Option<Contents>>> {
    keeper.size(&name).await.map(Json)
}

async fn find(State(keeper): Keeper, Path(name): Path<String>) -> Answer<Json<Value>> {
    keeper.find(name).await.map(success)
}

async fn delete(
    State(keeper): Keeper,
    Path(name): Path<String>,
    Query(Deletion { keep }): Query<Deletion>,
) -> Answer<Json<Value>> {
    keeper.delete(name, keep).await.map(success)
}

async fn restore(State(keeper): Keeper, Path(name): Path<String>) -> Answer<Json<Value>> {
    keeper.undelete(name).await.map(success)
}

async fn adopt(
    State(keeper): Keeper,
    Path(file_name): Path<String>,
    Query(Adoption { name }): Query<Adoption>,
) -> Answer<Json<Value>> {
    keeper.adopt(file_name, name).await.map(success)
}

async fn dismiss(
    State(keeper): Keeper,
    Path(file_name): Path<String>,
    Query(Dismissal { successor, keep }): Query<Dismissal>,
) -> Answer<Json<Value>> {
    keeper
        .dismiss(file_name, successor, keep)
        .await
        .map(success)
}

/// Streams a volume that no pod uses.
async fn export(State(keeper): Keeper, Path(name): Path<String>) -> Answer<Body> {
    keeper.prepare_export(name.clone()).await?;

    let volumes = keeper.volumes.clone();
    let (reader, writer) = tokio::io::duplex(VOLUME_CHUNK_BYTES);
    let mut out = BufWriter::with_capacity(VOLUME_CHUNK_BYTES, SyncIoBridge::new(writer));
    // The export fails only once the receiver has gone.
    drop(spawn_blocking(move || volumes.export(&name, &mut out)));
    Ok(Body::from_stream(ReaderStream::with_capacity(
        reader,
        VOLUME_CHUNK_BYTES,
    )))
}

/// Creates a volume from the request's body. Answers at once, with lines of [`CopyProgress`],
/// because a copy outlasts any timeout for a response.
async fn import(
    State(keeper): Keeper,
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
    let volumes = keeper.volumes.clone();
    let mut importing = spawn_blocking(move || {
        let mut input = BufReader::with_capacity(VOLUME_CHUNK_BYTES, input);
        let imported = volumes.import(&name, limit, &mut input, &|| !abandoned.is_cancelled());
        // The connection stays open until the result is sent.
        (
            imported.map(|()| volumes.note_owner(&name, Some(&claim), None)),
            input,
        )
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
