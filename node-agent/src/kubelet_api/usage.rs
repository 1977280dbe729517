//! `/metrics` and `/stats/summary`: resource usage of the node and its pods.

use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::http::header::CONTENT_TYPE;
use axum::response::{IntoResponse, Response};

use super::Served;
use crate::node::usage::metrics;

pub(super) async fn metrics(
    State(Served {
        usage,
        pod_table,
        files,
        access,
        ..
    }): State<Served>,
    page: Option<Path<String>>,
) -> Response {
    let text = match page.as_ref().map(|page| page.as_str()) {
        None => {
            let mut page = metrics::agent(&usage.sample(), &usage.node_name);
            crate::metrics::write(&mut page, &access.borrow().certificate);
            crate::pod::driver::volumes::metrics::write(&mut page, &files, pod_table.all()).await;
            page.into_text()
        }
        Some("resource") => metrics::resource(&usage.sample()),
        Some("cadvisor") => metrics::cadvisor(&usage.sample(), usage.accounting()),
        Some("probes") => metrics::probes(&pod_table.probe_counts()),
        Some(_) => return StatusCode::NOT_FOUND.into_response(),
    };

    (
        [(CONTENT_TYPE, "text/plain; version=0.0.4; charset=utf-8")],
        text,
    )
        .into_response()
}

/// For API servers.
pub(super) async fn summary(State(served): State<Served>) -> Response {
    axum::Json(served.usage.report().summary()).into_response()
}
