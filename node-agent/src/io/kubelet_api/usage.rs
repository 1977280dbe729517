//! `/metrics/resource` and `/stats/summary`: resource usage of the node and its pods.

use axum::extract::State;
use axum::http::header::CONTENT_TYPE;
use axum::response::{IntoResponse, Response};

use super::Served;

/// For Prometheus and metrics-server.
pub(super) async fn metrics(State(served): State<Served>) -> Response {
    let text = served.usage.report().prometheus();
    ([(CONTENT_TYPE, "text/plain; version=0.0.4; charset=utf-8")], text).into_response()
}

/// For API servers.
pub(super) async fn summary(State(served): State<Served>) -> Response {
    axum::Json(served.usage.report().summary()).into_response()
}
