//! `/metrics` and `/stats/summary`: resource usage of the node and its pods.

use axum::extract::{Path, RawQuery, State};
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

/// API servers ask only for CPU and memory, which cost no access to a disk.
pub(super) async fn summary(State(served): State<Served>, RawQuery(query): RawQuery) -> Response {
    let usage = &served.usage;
    let report = usage.report();
    let mut summary = report.summary();

    let mut parameters = query.iter().flat_map(|query| query.split('&'));
    if !parameters.any(|parameter| parameter == "only_cpu_and_memory=true") {
        let pods = served.pod_table.all();
        let disks = &usage.disks;
        disks
            .complete(
                &mut summary,
                &report.current,
                pods,
                &served.files,
                usage.accounting(),
            )
            .await;
    }
    axum::Json(summary).into_response()
}
