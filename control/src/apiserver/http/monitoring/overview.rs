//! `/kontiki/v1/status`: the members as this server finds them, and how long a write takes right
//! now.

#![allow(clippy::disallowed_methods)]

use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use futures::future::{BoxFuture, OptionFuture};
use http::StatusCode;
use serde_json::{Value, json};

use super::Monitoring;
use crate::apiserver::http::{HandlerResult, respond};
use crate::limits;

const PROBE: &str = "/kontiki/probe";

/// Asks the members for their state.
pub(crate) type Survey = Arc<dyn Fn() -> BoxFuture<'static, Result<Value, String>> + Send + Sync>;

impl Monitoring {
    pub(crate) fn set_survey(&self, survey: Survey) {
        *self.survey.lock() = Some(survey);
    }

    pub(crate) async fn overview(&self) -> HandlerResult {
        let survey = self.survey.lock().clone();
        let probe = tokio::time::timeout(limits::HEALTH_CHECK_TIMEOUT, self.probe());
        let (report, probe) =
            tokio::join!(OptionFuture::from(survey.map(|survey| survey())), probe);

        let report =
            report.unwrap_or_else(|| Err("this API server runs without a store member".to_owned()));
        let (report, error) =
            report.map_or_else(|error| (None, Some(error)), |report| (Some(report), None));
        let (write_ms, watch_ms) = probe.ok().flatten().unzip();
        let answer =
            json!({"report": report, "error": error, "writeMs": write_ms, "watchMs": watch_ms});
        Ok(respond::json(StatusCode::OK, &answer))
    }

    /// Milliseconds from the start of a write to its response, and to its watch event.
    async fn probe(&self) -> Option<(f64, f64)> {
        let storage = self.api.storage();
        let mut watch = storage.changes(PROBE, 0).await.ok()?;
        // The first response confirms the watch, so it will see the write.
        watch.next().await.ok()?;

        let started = Instant::now();
        let elapsed_ms = || started.elapsed().as_secs_f64() * 1000.0;
        let written = async {
            storage
                .put_all(&[], vec![(PROBE.to_owned(), Bytes::new())])
                .await
                .ok()
                .map(|()| elapsed_ms())
        };
        let watched = async {
            while watch.next().await.ok()?.events.is_empty() {}
            Some(elapsed_ms())
        };

        let (written, watched) = tokio::join!(written, watched);
        written.zip(watched)
    }
}
