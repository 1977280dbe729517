//! Requests to node agents about local volumes, and `/kontiki/v1/volumes/copy`.
//!
//! A copy flows from one agent through this server to the other. So both connections are those that
//! agents already trust, and no node ever gets a right on another.

use axum::body::Body;
use http::{Method, Request, Response};
use hyper::body::Incoming;
use k8s_openapi::api::core::v1::{Node, PersistentVolume};
use kontiki_rules::annotations::ENFORCE_SIZE;
use kontiki_rules::local_volumes::{self, CopyRequest, Move};
use kontiki_rules::quantity::Quantity;
use kontiki_schema::status::ApiError;
use kube::ResourceExt as _;
use serde_json::Value;

use super::backends::agents::escaped;
use super::{HandlerResult, HttpServer, body};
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
        let key = ObjectKey::core("persistentvolumes", None, &name);
        let volume = typed(self.inner.api.get(key, false).await?)?;

        let refusal = |why| ApiError::bad_request(format!("the volume {name} {why}"));
        let Move { node, directory } =
            Move::of(&volume).ok_or_else(|| refusal("is not being moved"))?;
        let target = Location { node, directory };
        let source = self.locate_volume(&volume).await?;
        let source =
            source.ok_or_else(|| refusal("is no local volume of a node of this cluster"))?;

        let export = self.ask_about_volume(&source, Method::POST, "/export", Body::empty());
        let export = accepted(&source, export.await?).await?;

        let claim = local_volumes::claim_of(&volume).unwrap_or_default();
        let limit = limit_bytes(&volume).map_or(String::new(), |bytes| format!("&limit={bytes}"));
        let rest = format!("/import?claim={}{limit}", escaped(&claim));
        let import = self.ask_about_volume(&target, Method::POST, &rest, Body::new(export));
        Ok(Response::new(Body::new(
            accepted(&target, import.await?).await?,
        )))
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
