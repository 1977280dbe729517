//! `/metrics`: everything that runs in a server, on one page.

#![allow(clippy::disallowed_methods, reason = "reads /proc")]

use std::sync::Arc;

use axum::body::Body;
use http::{HeaderValue, Response, StatusCode};
use kontiki_auth::pki;
use kontiki_controllers;
use kontiki_encodings::metrics::{Page, standard};
use kontiki_rules::keywords::{Keyword, NodeConditionType};
use kontiki_scheduler;

use super::Monitoring;
use crate::apiserver::api::core_kind;
use crate::apiserver::conditions::has_condition;
use crate::apiserver::http::gate::certificates;
use crate::apiserver::http::{aggregation, respond};
use crate::limits;

/// Adds the metrics of another part of the program.
pub(crate) type MetricsSource = Arc<dyn Fn(&mut Page) + Send + Sync>;

impl Monitoring {
    pub(crate) fn add_metrics(&self, source: MetricsSource) {
        self.metrics_sources.lock().push(source);
    }

    pub(crate) async fn metrics(&self) -> Response<Body> {
        // The other metrics matter most when the store does not answer.
        let status = self.api.storage().status();
        let status = tokio::time::timeout(limits::HEALTH_CHECK_TIMEOUT, status).await;

        let mut page = Page::default();
        self.requests.write(&mut page);

        page.family(
            "apiserver_storage_objects",
            "Stored objects by resource, of those that are in use.",
        );
        for (resource, count) in &self.api.caches().object_counts() {
            page.add(&[("resource", resource)], *count as f64);
        }

        if let Ok(Ok(status)) = status {
            page.family(
                "apiserver_storage_size_bytes",
                "Size of the store's database.",
            );
            page.add(&[("storage_cluster_id", "etcd-0")], status.db_size as f64);
        }

        aggregation::write_metrics(&mut page, &self.aggregator.api_services());
        certificates::write_metrics(&mut page);
        kontiki_kinds::admission::pod_security::write_metrics(&mut page);
        self.write_authority(&mut page);
        self.write_nodes(&mut page);
        kontiki_controllers::metrics::write(&mut page);
        kontiki_scheduler::metrics::write(&mut page);
        crate::backup_metrics::write(&mut page);

        let read = |path: &str| std::fs::read_to_string(path).unwrap_or_default();
        let open_files = std::fs::read_dir("/proc/self/fd").map_or(0, Iterator::count);
        standard::write(&mut page, kontiki_rules::GIT_VERSION, read, open_files);
        let sources = self.metrics_sources.lock().clone();
        sources.iter().for_each(|source| source(&mut page));

        let content_type = HeaderValue::from_static("text/plain; version=0.0.4; charset=utf-8");
        respond::bytes(StatusCode::OK, content_type, page.into_text().into())
    }

    fn write_authority(&self, page: &mut Page) {
        page.family(
            "kontiki_ca_expiration_timestamp_seconds",
            "When the cluster's CA expires, in Unix time.",
        );
        let authority = self.pki.ca_pem();
        if let Some(expires) = pki::expiry(authority)
            .ok()
            .and_then(|at| at.duration_since(std::time::UNIX_EPOCH).ok())
        {
            page.add(&[], expires.as_secs_f64());
        }
    }

    /// Writes the metrics of nodes, so that alerts about them need neither kube-state-metrics nor a
    /// scrape of each node.
    fn write_nodes(&self, page: &mut Page) {
        let nodes = self.api.cache(core_kind("nodes")).all();
        page.family(
            "kontiki_node_condition",
            "1 if a condition of a Node is True, 0 if it is False or Unknown.",
        );

        for entry in nodes {
            let node = entry.object();
            for &condition in NodeConditionType::ALL {
                page.add(
                    &[("condition", condition.name()), ("node", &entry.name)],
                    f64::from(u8::from(has_condition(&node, condition))),
                );
            }
        }
    }
}
