//! The group `metrics.k8s.io`: asks the node agents what their nodes and pods use.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use axum::body::Body;
use futures::{StreamExt as _, stream};
use http::{Request, StatusCode};
use http_body_util::{BodyExt as _, Limited};
use kontiki_kinds::catalog::{Kind, metrics};
use kontiki_kinds::verbs::list::ListOptions;
use kontiki_schema::status::ApiError;
use kontiki_schema::typed::{self, core_v1};
use serde_json::Value;

use super::Backends;
use crate::apiserver::api::{List, core_kind};
use crate::apiserver::http::resources::objects::response_format;
use crate::apiserver::http::route::ResourcePath;
use crate::apiserver::http::{Call, HandlerResult, list_body, respond};
use crate::apiserver::watch_cache::{Entry, Filter};
use crate::known::CoreResource;
use crate::limits;

impl Backends {
    /// Lists or gets NodeMetrics and PodMetrics. Objects whose agent does not answer in time are
    /// left out.
    pub(crate) async fn usage(
        &self,
        call: &Call,
        kind: &Arc<Kind>,
        path: &ResourcePath,
    ) -> HandlerResult {
        let format = response_format(call)?;
        let options = ListOptions::parse(kind, &call.query)?;
        let namespace = path.namespace.as_deref();
        let name = path.name.as_deref();
        if kind.namespaced && name.is_some() && namespace.is_none() {
            return Err(ApiError::unknown_resource());
        }

        let cache = self.api.cache(core_kind(&kind.resource));
        cache.wait_ready().await?;
        let filter = Filter {
            namespace,
            labels: &options.labels,
            fields: &options.fields,
        };
        let wanted = cache.snapshot(&filter, "", 0).items.into_iter();
        let wanted: Vec<Value> = wanted
            .filter(|entry| name.is_none_or(|name| &*entry.name == name))
            .map(|entry| entry.object())
            .collect();

        let found = self.measure(kind, &wanted).await;
        let Some(name) = name else {
            let items = found
                .iter()
                .map(|object| Arc::new(Entry::new(kind, object, 0)))
                .collect();
            return list_body::response(call, kind, List::computed(items), format).await;
        };

        let object = found
            .first()
            .ok_or_else(|| metrics::not_found(kind, namespace, name))?;
        Ok(respond::object(StatusCode::OK, kind, object, format))
    }

    async fn measure(&self, kind: &Kind, objects: &[Value]) -> Vec<Value> {
        let is_node = CoreResource::parse(&kind.resource) == Some(CoreResource::Nodes);
        let node_of = |object: &Value| {
            if is_node {
                typed::metadata(object).name().to_owned()
            } else {
                core_v1::Pod::of(object).spec().node_name().to_owned()
            }
        };

        let nodes: HashSet<String> = objects
            .iter()
            .map(node_of)
            .filter(|name| !name.is_empty())
            .collect();
        let asked = stream::iter(nodes).map(async |name| (self.usage_of_node(&name).await, name));
        let answers: Vec<_> = asked
            .buffer_unordered(limits::AGENTS_ASKED_AT_ONCE_MAX)
            .collect()
            .await;

        let mut summaries = HashMap::new();
        for (answer, name) in answers {
            match answer {
                Ok(summary) => drop(summaries.insert(name, summary)),
                Err(error) => {
                    tracing::debug!(name, %error, "a node does not tell its resource usage")
                }
            }
        }

        let metrics = if is_node {
            metrics::of_node
        } else {
            metrics::of_pod
        };
        objects
            .iter()
            .filter_map(|object| metrics(object, summaries.get(&node_of(object))?))
            .collect()
    }

    async fn usage_of_node(&self, name: &str) -> Result<Value, ApiError> {
        let request = Request::get("/stats/summary?only_cpu_and_memory=true")
            .body(Body::empty())
            .map_err(ApiError::internal)?;
        let asked = async {
            let response = self.ask_agent(name, request).await?;
            if response.status() != StatusCode::OK {
                return Err(ApiError::internal(format!(
                    "the agent answered {}",
                    response.status()
                )));
            }

            let body = Limited::new(response.into_body(), limits::USAGE_SUMMARY_SIZE_MAX).collect();
            serde_json::from_slice(&body.await.map_err(ApiError::internal)?.to_bytes())
                .map_err(ApiError::internal)
        };

        let answer = tokio::time::timeout(limits::USAGE_TIMEOUT, asked).await;
        answer.unwrap_or_else(|_| Err(ApiError::internal("timed out")))
    }
}
