//! What a server says about itself: its health, its metrics, and the overview for `kontiki status`.

mod health;
pub(super) mod overview;
pub(super) mod scrape;

use std::sync::Arc;

use k8s_openapi::jiff::Timestamp;
use kontiki_auth::pki::ClusterPki;
use kontiki_controllers::watchdog::Watchdog;
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

use super::aggregation::Aggregator;
use super::metrics::RequestMetrics;
use crate::apiserver::api::Api;

pub(crate) struct Monitoring {
    pub api: Api,
    pub aggregator: Arc<Aggregator>,
    pub pki: Arc<ClusterPki>,
    pub controllers: Watchdog,
    pub requests: Arc<RequestMetrics>,
    pub metrics_sources: Mutex<Vec<scrape::MetricsSource>>,
    pub survey: Mutex<Option<overview::Survey>>,
    pub shutdown: CancellationToken,
    pub started: Timestamp,
}
