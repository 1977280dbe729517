//! `/livez`, `/readyz` and `/healthz`: named checks, with the responses of Kubernetes' `healthz`
//! package. ComponentStatuses are an older view of the same.

#![allow(clippy::disallowed_methods)]

use std::sync::Arc;
use std::time::Instant;

use axum::body::Body;
use http::header::X_CONTENT_TYPE_OPTIONS;
use http::{HeaderValue, Response, StatusCode};
use kontiki_encodings::metrics::Page;
use kontiki_kinds::catalog::Kind;
use kontiki_kinds::catalog::core::component_status;
use kontiki_kinds::verbs::list::ListOptions;
use kontiki_schema::status::ApiError;

use super::Monitoring;
use crate::apiserver::api::List;
use crate::apiserver::http::resources::objects::response_format;
use crate::apiserver::http::{Call, HandlerResult, list_body, respond};
use crate::apiserver::watch_cache::{Entry, Filter};
use crate::storage::StoreFailure;
use crate::{clock, limits};

#[derive(Clone, Copy)]
enum Check {
    Ping,
    /// It cannot fail, since logging drops lines rather than block.
    Log,
    Etcd,
    InformerSync,
    /// A step of upstream's start, by its name.
    Start(&'static str),
    Controllers,
    Shutdown,
}

impl Check {
    fn name(self) -> &'static str {
        match self {
            Self::Ping => "ping",
            Self::Log => "log",
            Self::Etcd => "etcd",
            Self::InformerSync => "informer-sync",
            Self::Start(step) => step,
            Self::Controllers => "controllers",
            Self::Shutdown => "shutdown",
        }
    }
}

/// Why a check has failed.
#[derive(Debug, thiserror::Error)]
enum Failure {
    #[error("etcd failed: {0}")]
    Store(StoreFailure),
    #[error("etcd did not answer in time")]
    StoreTimeout,
    #[error("informer not started yet: {resource}")]
    CacheNotReady { resource: String },
    #[error("not finished")]
    Starting,
    #[error("{0}")]
    Controllers(String),
    #[error("process is shutting down")]
    ShuttingDown,
}

/// What a report says about a check. It withholds reasons, because everyone may ask.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Outcome {
    Passed,
    Failed,
    Excluded,
}

/// Upstream's names. Controllers and scheduler run in the server that leads the store, so they
/// share its health.
const COMPONENTS: [&str; 3] = ["controller-manager", "etcd-0", "scheduler"];

/// Upstream's names for the steps of its start, which scripts wait for. Here, all pass when the
/// server has started.
const START: [&str; 19] = [
    "poststarthook/rbac/bootstrap-roles",
    "poststarthook/start-apiserver-admission-initializer",
    "poststarthook/generic-apiserver-start-informers",
    "poststarthook/storage-readiness",
    "poststarthook/start-apiextensions-informers",
    "poststarthook/start-apiextensions-controllers",
    "poststarthook/crd-informer-synced",
    "poststarthook/start-system-namespaces-controller",
    "poststarthook/start-cluster-authentication-info-controller",
    "poststarthook/start-service-ip-repair-controllers",
    "poststarthook/scheduling/bootstrap-system-priority-classes",
    "poststarthook/bootstrap-controller",
    "poststarthook/start-kube-aggregator-informers",
    "poststarthook/apiservice-status-local-available-controller",
    "poststarthook/apiservice-status-remote-available-controller",
    "poststarthook/apiservice-registration-controller",
    "poststarthook/kube-apiserver-autoregistration",
    "autoregister-completion",
    "poststarthook/apiservice-openapi-controller",
];

fn checks(endpoint: &str) -> Vec<Check> {
    let first = [Check::Ping, Check::Log, Check::Etcd];
    let start = START.map(Check::Start);

    match endpoint {
        "readyz" => [
            &first[..],
            &[Check::InformerSync],
            &start,
            &[Check::Controllers, Check::Shutdown],
        ]
        .concat(),
        _ => [&first[..], &start].concat(),
    }
}

fn find_check(endpoint: &str, name: &str) -> Option<Check> {
    checks(endpoint)
        .into_iter()
        .find(|check| check.name() == name)
}

impl Monitoring {
    pub(crate) async fn health(&self, call: &Call, endpoint: &str, check: &str) -> Response<Body> {
        let (code, text) = if check.is_empty() {
            let values = |name: &str| {
                call.query
                    .iter()
                    .filter(|(key, _)| key == name)
                    .map(|(_, value)| value.as_str())
                    .collect::<Vec<_>>()
            };
            let excluded = values("exclude");

            let mut results = Vec::new();
            for check in checks(endpoint) {
                let outcome = if excluded.contains(&check.name()) {
                    Outcome::Excluded
                } else if self.check(check).await.is_ok() {
                    Outcome::Passed
                } else {
                    Outcome::Failed
                };
                results.push((check.name(), outcome));
            }
            report(endpoint, &results, &excluded, !values("verbose").is_empty())
        } else if let Some(check) = find_check(endpoint, check) {
            match self.check(check).await {
                Ok(()) => (StatusCode::OK, "ok".to_owned()),
                Err(why) => (
                    StatusCode::INTERNAL_SERVER_ERROR,
                    format!("internal server error: {why}\n"),
                ),
            }
        } else {
            (StatusCode::NOT_FOUND, "404 page not found\n".to_owned())
        };

        let mut response = respond::text(code, text);
        response
            .headers_mut()
            .insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
        response
    }

    /// `/metrics/slis`. The checks run now, where upstream shows their last results.
    pub(crate) async fn health_metrics(&self) -> Response<Body> {
        let mut page = Page::default();
        page.family(
            "kubernetes_healthcheck",
            "1 if a health check passes, otherwise 0.",
        );

        // Readiness includes the checks of the other endpoints.
        for check in checks("readyz") {
            let name = check.name();
            let value = f64::from(u8::from(self.check(check).await.is_ok()));
            for endpoint in ["healthz", "livez", "readyz"] {
                if find_check(endpoint, name).is_some() {
                    page.add(&[("name", name), ("type", endpoint)], value);
                }
            }
        }
        respond::text(StatusCode::OK, page.into_text())
    }

    /// `/statusz`, for people to read.
    pub(crate) fn status(&self) -> Response<Body> {
        let up_s = clock::timestamp().duration_since(self.started).as_secs();
        let text = format!(
            "apiserver statusz\n\nStarted: {:.0}\nUp: {up_s} s\nBinary version: {}\n",
            self.started,
            kontiki_rules::GIT_VERSION
        );
        respond::text(StatusCode::OK, text)
    }

    pub(crate) async fn component_statuses(
        &self,
        call: &Call,
        kind: &Arc<Kind>,
        name: Option<&str>,
    ) -> HandlerResult {
        let format = response_format(call)?;
        let options = ListOptions::parse(kind, &call.query)?;
        let health = self.check(Check::Etcd).await.map_err(|why| why.to_string());

        match name {
            Some(name) if !COMPONENTS.contains(&name) => {
                Err(ApiError::not_found("", "componentstatus", name))
            }
            Some(name) => Ok(respond::object(
                StatusCode::OK,
                kind,
                &component_status::of(name, &health),
                format,
            )),
            None => {
                let filter = Filter {
                    namespace: None,
                    labels: &options.labels,
                    fields: &options.fields,
                };
                let all = COMPONENTS
                    .iter()
                    .map(|name| Entry::new(kind, &component_status::of(name, &health), 0));
                let items = all
                    .filter(|entry| filter.accepts(entry))
                    .map(Arc::new)
                    .collect();
                list_body::response(call, kind, List::computed(items), format).await
            }
        }
    }

    async fn check(&self, check: Check) -> Result<(), Failure> {
        let api = &self.api;
        match check {
            Check::Etcd => {
                let revision = api.storage().revision();
                match tokio::time::timeout(limits::HEALTH_CHECK_TIMEOUT, revision).await {
                    Ok(read) => read.map(drop).map_err(Failure::Store),
                    Err(_) => Err(Failure::StoreTimeout),
                }
            }
            Check::InformerSync => match api.caches().not_ready() {
                Some(resource) => Err(Failure::CacheNotReady { resource }),
                None => Ok(()),
            },
            // Storing the roles takes the longest.
            Check::Start(_) if !api.admission().has_default_roles() => Err(Failure::Starting),
            Check::Controllers => self
                .controllers
                .check(Instant::now())
                .map_err(Failure::Controllers),
            Check::Shutdown if self.shutdown.is_cancelled() => Err(Failure::ShuttingDown),
            Check::Ping | Check::Log | Check::Start(_) | Check::Shutdown => Ok(()),
        }
    }
}

/// The response of an endpoint.
fn report(
    endpoint: &str,
    results: &[(&str, Outcome)],
    excluded: &[&str],
    is_verbose: bool,
) -> (StatusCode, String) {
    let mut text = String::new();
    for (name, outcome) in results {
        text.push_str(&match outcome {
            Outcome::Excluded => format!("[+]{name} excluded: ok\n"),
            Outcome::Passed => format!("[+]{name} ok\n"),
            Outcome::Failed => format!("[-]{name} failed: reason withheld\n"),
        });
    }

    let mut unknown: Vec<&str> = excluded
        .iter()
        .copied()
        .filter(|name| results.iter().all(|(known, _)| known != name))
        .collect();
    unknown.sort_unstable();
    unknown.dedup();
    if !unknown.is_empty() {
        let unknown = unknown
            .iter()
            .map(|name| format!("{name:?}"))
            .collect::<Vec<_>>()
            .join(",");
        text.push_str(&format!(
            "warn: some health checks cannot be excluded: no matches for {unknown}\n"
        ));
    }

    if results
        .iter()
        .any(|(_, outcome)| *outcome == Outcome::Failed)
    {
        return (
            StatusCode::INTERNAL_SERVER_ERROR,
            format!("{text}{endpoint} check failed\n"),
        );
    }
    if is_verbose {
        (StatusCode::OK, format!("{text}{endpoint} check passed\n"))
    } else {
        (StatusCode::OK, "ok".to_owned())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn responses_match_upstreams() {
        let check = |results: &[(&str, Outcome)], excluded: &[&str], is_verbose, expected| {
            let (code, text) = report("readyz", results, excluded, is_verbose);
            assert_eq!((code.as_u16(), text.as_str()), expected);
        };
        let passed = "[+]ping ok\n[+]etcd ok\nreadyz check passed\n";
        let failed = "[+]ping ok\n[-]etcd failed: reason withheld\nreadyz check failed\n";
        let excluded = "[+]ping ok\n[+]etcd excluded: ok\n\
                        warn: some health checks cannot be excluded: no matches for \"a\",\"b\"\nreadyz check passed\n";
        check(
            &[("ping", Outcome::Passed), ("etcd", Outcome::Passed)],
            &[],
            false,
            (200, "ok"),
        );
        check(
            &[("ping", Outcome::Passed), ("etcd", Outcome::Passed)],
            &[],
            true,
            (200, passed),
        );
        check(
            &[("ping", Outcome::Passed), ("etcd", Outcome::Failed)],
            &[],
            false,
            (500, failed),
        );
        check(
            &[("ping", Outcome::Passed), ("etcd", Outcome::Excluded)],
            &["etcd", "b", "a"],
            true,
            (200, excluded),
        );
    }
}
