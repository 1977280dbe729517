//! `/kontiki/v1/volumes/references`: tells a node which PersistentVolumes concern its directories.
//!
//! The node deletes data by this answer. So it is as recent as the store, and a volume that cannot
//! be read is an error. The node learns only of its own volumes and of those that it can name.
//! A volume on another node is confirmed only if that node lists its directory meanwhile.

use std::collections::{BTreeMap, BTreeSet};

use axum::body::Body;
use futures::future::join_all;
use http::{Request, StatusCode};
use k8s_openapi::api::core::v1::{Node, PersistentVolume};
use kontiki_rules::keywords::NodeConditionType;
use kontiki_rules::local_volumes::{HOSTNAME, Reference, StoredVolume, host_of, node_of, stem};
use kontiki_schema::status::ApiError;
use kontiki_schema::typed::core_v1;
use kube::ResourceExt as _;
use serde_json::json;

use crate::apiserver::api::{ObjectKey, core_kind};
use crate::apiserver::conditions::has_condition;
use crate::apiserver::http::{HandlerResult, HttpServer, body, respond};
use crate::limits;

impl HttpServer {
    pub(in crate::apiserver::http) async fn volume_references(
        &self,
        node_name: &str,
        body: &[u8],
    ) -> HandlerResult {
        let directories: Vec<String> =
            serde_json::from_slice(body).map_err(|why| ApiError::bad_request(why.to_string()))?;
        let names = directories.iter().flat_map(|name| [name, stem(name)]);
        let names: BTreeSet<&str> = names.collect();

        let api = &self.inner.api;
        // The node takes a 404 for a server without this route.
        let node = api.get(ObjectKey::core("nodes", None, node_name));
        let node = node
            .await
            .map_err(|error| ApiError::internal(error.message))?;
        let node: Node = serde_json::from_value(node).map_err(ApiError::internal)?;
        let host = node
            .labels()
            .get(HOSTNAME)
            .map_or(node_name, String::as_str);

        let cache = api.cache(core_kind("persistentvolumes"));
        cache.wait_for_latest().await?;
        if let Some(name) = cache
            .unreadable(None)
            .iter()
            .find(|it| names.contains(it.as_str()))
        {
            return Err(ApiError::internal(format!(
                "the volume {name} cannot be read"
            )));
        }

        // Parsing every volume for every node would not scale.
        let quoted_host = json!(host).to_string();
        let may_be_here = |text: &str| {
            (text.contains("\"local\":") || text.contains("\"hostPath\":"))
                && (text.contains(&quoted_host) || !text.contains(HOSTNAME))
        };

        let mut references = Vec::new();
        // The indices of the references that each other node has to confirm.
        let mut elsewhere: BTreeMap<String, Vec<usize>> = BTreeMap::new();
        for entry in cache.all() {
            let is_named = names.contains(&*entry.name);
            if !is_named && !str::from_utf8(&entry.json).is_ok_and(may_be_here) {
                continue;
            }

            let volume = serde_json::from_slice(&entry.json).map_err(ApiError::internal)?;
            let is_here = self.is_on(&volume, &node);
            let is_wanted = |it: &Reference| {
                is_named || (is_here && (it.is_managed || it.path.contains("/volumes/")))
            };
            if let Some(reference) = Reference::of(&volume, is_here).filter(is_wanted) {
                if !is_here && let Some(other) = self.ready_node_of(&volume) {
                    elsewhere.entry(other).or_default().push(references.len());
                }
                references.push(reference);
            }
        }

        let listings = join_all(elsewhere.keys().map(|node| self.directories_on(node))).await;
        for (indices, listed) in elsewhere.values().zip(listings) {
            let listed = listed.unwrap_or_default();
            for &index in indices {
                let reference = &mut references[index];
                reference.is_unconfirmed = !listed.contains(reference.directory());
            }
        }
        Ok(respond::json(StatusCode::OK, &json!(references)))
    }

    /// The name of the volume's node, if that is ready.
    fn ready_node_of(&self, volume: &PersistentVolume) -> Option<String> {
        let host = host_of(volume)?;
        let nodes = self.inner.api.cache(core_kind("nodes")).all();
        let on_host = nodes
            .iter()
            .filter(|node| node.label(HOSTNAME) == Some(host));
        let node = on_host.min_by_key(|node| &*node.name != host)?;

        has_condition(&node.object(), NodeConditionType::Ready).then(|| node.name.to_string())
    }

    /// The plain directories that a node has now. `None` if it does not answer, or lacks its disk.
    ///
    /// The agent answers this route from its disk alone. With any other, it would ask for its own
    /// references, and two nodes could wait for each other.
    async fn directories_on(&self, node: &str) -> Option<BTreeSet<String>> {
        let ask = async {
            let request = Request::get("/volumes").body(Body::empty()).ok()?;
            let response = self.inner.backends.ask_agent(node, request).await.ok()?;
            let response = Some(response).filter(|it| it.status().is_success())?;

            let listing = Body::new(response.into_body());
            let listing = body::receive(listing, limits::VOLUME_LISTING_BYTES_MAX).await;
            serde_json::from_slice::<Vec<StoredVolume>>(&listing.ok()?).ok()
        };
        let stored = tokio::time::timeout(limits::VOLUME_CONFIRMATION_WAIT, ask).await;

        let plain = stored.ok()??.into_iter().filter(|it| it.kept.is_none());
        Some(plain.map(|it| it.directory).collect())
    }

    /// Any node can give itself the volume's host name as its label, so the node that has this name
    /// comes first. A volume without an affinity is on every node.
    fn is_on(&self, volume: &PersistentVolume, node: &Node) -> bool {
        let is_of_other = |host: &str| {
            host != node.name_any()
                && self
                    .inner
                    .api
                    .cached("nodes", "", host)
                    .is_some_and(|other| {
                        core_v1::Node::of(&other).metadata().labels().get(HOSTNAME) == Some(host)
                    })
        };
        let is_tied = volume
            .spec
            .as_ref()
            .is_some_and(|it| it.node_affinity.is_some());

        !is_tied || (node_of(volume, [node]).is_some() && !host_of(volume).is_some_and(is_of_other))
    }
}
