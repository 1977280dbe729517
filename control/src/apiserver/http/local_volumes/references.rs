//! `/kontiki/v1/volumes/references`: tells a node which PersistentVolumes concern its directories.
//!
//! The node deletes data by this answer. So it is as recent as the store, and a volume that cannot
//! be read is an error. The node learns only of its own volumes and of those that it can name.

use std::collections::BTreeSet;

use http::StatusCode;
use k8s_openapi::api::core::v1::{Node, PersistentVolume};
use kontiki_rules::keywords::NodeConditionType;
use kontiki_rules::local_volumes::{HOSTNAME, Reference, host_of, node_of, stem};
use kontiki_schema::status::ApiError;
use kontiki_schema::typed::core_v1;
use kube::ResourceExt as _;
use serde_json::json;

use crate::apiserver::api::{ObjectKey, core_kind};
use crate::apiserver::conditions::has_condition;
use crate::apiserver::http::{HandlerResult, HttpServer, respond};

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
            if let Some(mut reference) = Reference::of(&volume, is_here).filter(is_wanted) {
                reference.is_node_down = !is_here && !self.has_ready_node(&volume);
                references.push(reference);
            }
        }
        Ok(respond::json(StatusCode::OK, &json!(references)))
    }

    fn has_ready_node(&self, volume: &PersistentVolume) -> bool {
        let nodes = self.inner.api.cache(core_kind("nodes")).all();
        let mut on_host = nodes
            .iter()
            .filter(|node| node.label(HOSTNAME) == host_of(volume));

        on_host.any(|node| has_condition(&node.object(), NodeConditionType::Ready))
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
