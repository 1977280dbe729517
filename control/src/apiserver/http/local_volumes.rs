//! Requests to node agents about local volumes, and the routes below `/kontiki/v1/volumes`.
//!
//! A copy flows from one agent through this server to the other. So both connections are those that
//! agents already trust, and no node ever gets a right on another. The server notes in the
//! PersistentVolume that the receiving agent has the data, and only then may the volume switch.

mod references;

use std::io;

use axum::body::Body;
use futures::{StreamExt as _, TryStreamExt as _};
use http::{Method, Request, Response, StatusCode};
use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use k8s_openapi::api::core::v1::{Node, PersistentVolume};
use kontiki_auth::authentication::user::{APISERVER, MASTERS};
use kontiki_kinds::catalog::User;
use kontiki_rules::annotations::ENFORCE_SIZE;
use kontiki_rules::local_volumes::{
    self, AdoptRequest, CopyProgress, CopyRequest, MOVE_VERIFIED, Move,
};
use kontiki_rules::quantity::Quantity;
use kontiki_schema::status::ApiError;
use kube::ResourceExt as _;
use kube::api::{Api, Patch, PatchParams};
use serde_json::{Value, json};
use tokio_util::codec::{FramedRead, LinesCodec};
use tokio_util::io::StreamReader;

use super::backends::agents::escaped;
use super::{HandlerResult, HttpServer, body, respond};
use crate::apiserver::api::{ObjectKey, core_kind};
use crate::limits;

/// The directory of a local volume.
pub(super) struct Location {
    pub node: String,
    pub directory: String,
}

impl HttpServer {
    /// Answers with the progress that the receiving agent reports.
    pub(super) async fn copy_volume(&self, body: &[u8]) -> HandlerResult {
        let CopyRequest { volume: name } =
            serde_json::from_slice(body).map_err(|why| ApiError::bad_request(why.to_string()))?;
        let (volume, target) = self.moving_volume(&name).await?;
        let source = self.locate_volume(&volume).await?.ok_or_else(|| {
            let why = format!("the volume {name} is no local volume of a node of this cluster");
            ApiError::bad_request(why)
        })?;

        let export = self.ask_about_volume(&source, Method::POST, "/export", Body::empty());
        let export = accepted(&source, export.await?).await?;

        let claim = local_volumes::claim_of(&volume).unwrap_or_default();
        let limit = limit_bytes(&volume).map_or(String::new(), |bytes| format!("&limit={bytes}"));
        let rest = format!("/import?claim={}{limit}", escaped(&claim));
        let import = self.ask_about_volume(&target, Method::POST, &rest, Body::new(export));
        let progress = accepted(&target, import.await?).await?;
        Ok(Response::new(self.relay(progress, name, target.directory)))
    }

    /// Passes on the lines of [`CopyProgress`], and notes the copy before it says "verified".
    fn relay(&self, progress: Incoming, volume: String, directory: String) -> Body {
        let chunks = progress.into_data_stream().map_err(io::Error::other);
        let codec = LinesCodec::new_with_max_length(limits::LARGE_BODY_SIZE);
        let server = self.clone();

        let pass_on = move |mut line: String| {
            let (server, volume, directory) = (server.clone(), volume.clone(), directory.clone());
            async move {
                if serde_json::from_str(&line).ok() == Some(CopyProgress::Verified)
                    && let Err(error) = server.note_verified(&volume, &directory).await
                {
                    line = json!(CopyProgress::Failed(error.message)).to_string();
                }
                Ok(line + "\n")
            }
        };
        let lines = FramedRead::new(StreamReader::new(chunks), codec);
        Body::from_stream(lines.and_then(pass_on).boxed())
    }

    /// Has the node of a move take one of the copies that it holds, in place of a new one.
    pub(super) async fn adopt_copy(&self, body: &[u8]) -> HandlerResult {
        let AdoptRequest { volume: name, copy } =
            serde_json::from_slice(body).map_err(|why| ApiError::bad_request(why.to_string()))?;
        let (_, Location { node, directory }) = self.moving_volume(&name).await?;

        let at = Location {
            node,
            directory: copy,
        };
        let rest = format!("/adopt?name={}", escaped(&directory));
        let answer = self.ask_about_volume(&at, Method::POST, &rest, Body::empty());
        accepted(&at, answer.await?).await.map(drop)?;

        self.note_verified(&name, &directory).await?;
        Ok(respond::json(StatusCode::OK, &respond::success(200)))
    }

    /// Returns the volume, and where it is going.
    async fn moving_volume(&self, name: &str) -> Result<(PersistentVolume, Location), ApiError> {
        let key = ObjectKey::core("persistentvolumes", None, name);
        let volume = typed(self.inner.api.get(key).await?)?;

        let refusal = || ApiError::bad_request(format!("the volume {name} is not being moved"));
        let Move { node, directory } = Move::of(&volume).ok_or_else(refusal)?;
        Ok((volume, Location { node, directory }))
    }

    async fn note_verified(&self, volume: &str, directory: &str) -> Result<(), ApiError> {
        let client = self.in_process_client(User::new(APISERVER, vec![MASTERS.to_owned()]));
        let note = json!({"metadata": {"annotations": {MOVE_VERIFIED: directory}}});

        let volumes = Api::<PersistentVolume>::all(client);
        let noted = volumes
            .patch(volume, &PatchParams::default(), &Patch::Merge(note))
            .await;
        noted
            .map(drop)
            .map_err(|error| ApiError::internal(format!("cannot note the verified copy: {error}")))
    }

    /// `None` if the volume is not of the built-in provisioner, or its Node is gone.
    pub(super) async fn locate_volume(
        &self,
        volume: &PersistentVolume,
    ) -> Result<Option<Location>, ApiError> {
        let Some(directory) = local_volumes::directory_of(volume) else {
            return Ok(None);
        };

        let cache = self.inner.api.cache(core_kind("nodes"));
        cache.wait_for_latest().await?;
        // Affinity reads only a node's name and labels.
        let nodes = cache.all();
        let nodes = nodes
            .iter()
            .map(|node| serde_json::from_value(node.object()["metadata"].take()));
        let nodes = nodes.flatten().map(|metadata| Node {
            metadata,
            ..Node::default()
        });
        let nodes: Vec<Node> = nodes.collect();

        Ok(local_volumes::node_of(volume, &nodes).map(|node| Location {
            node: node.name_any(),
            directory: directory.to_owned(),
        }))
    }

    /// `rest` follows the directory's name in the path.
    pub(super) async fn ask_about_volume(
        &self,
        Location { node, directory }: &Location,
        method: Method,
        rest: &str,
        body: Body,
    ) -> Result<Response<Incoming>, ApiError> {
        let uri = format!("/volumes/{}{rest}", escaped(directory));
        let request = Request::builder().method(method).uri(uri).body(body);
        let request = request.map_err(ApiError::internal)?;
        self.inner.backends.ask_agent(node, request).await
    }
}

pub(super) fn typed(volume: Value) -> Result<PersistentVolume, ApiError> {
    serde_json::from_value(volume).map_err(ApiError::internal)
}

/// The body of an agent's response, or its refusal.
pub(super) async fn accepted(
    at: &Location,
    response: Response<Incoming>,
) -> Result<Incoming, ApiError> {
    let code = response.status();
    if code.is_success() {
        return Ok(response.into_body());
    }

    let text = body::receive(Body::new(response.into_body()), limits::LARGE_BODY_SIZE);
    let text = tokio::time::timeout(limits::AGENT_TIMEOUT, text).await;
    let text = text.ok().and_then(Result::ok).unwrap_or_default();
    let message = format!("node {}: {}", at.node, String::from_utf8_lossy(&text));
    Err(ApiError::new(code.as_u16(), "", message))
}

/// The size that the volume enforces, if any. The receiving agent needs it for a project quota,
/// which must exist before the first file.
fn limit_bytes(volume: &PersistentVolume) -> Option<u64> {
    let size = volume.spec.as_ref()?.capacity.as_ref()?.get("storage")?;
    let bytes = Quantity::parse(&size.0).ok()?.units().unsigned_abs();
    (volume.annotations().get(ENFORCE_SIZE)? == "true").then_some(bytes)
}
