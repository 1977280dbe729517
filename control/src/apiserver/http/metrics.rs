//! Counts requests, with upstream's names and labels.
//!
//! Each request finds its series by a hash of the labels, so it allocates nothing. The number of
//! series is limited, because only served resources have one.

#![allow(clippy::disallowed_methods)]

use std::collections::{BTreeMap, HashMap};
use std::hash::{BuildHasher as _, RandomState};
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Instant;

use http::{Method, StatusCode};
use kontiki_auth::authorization::Verb;
use kontiki_encodings::metrics::{Kind, Page};
use parking_lot::{Mutex, RwLock};

use super::route::{ResourcePath, Route};
use super::{HandlerResult, seats};
use crate::apiserver::subresource::Subresource;
use crate::limits;

/// Upper bounds of the duration's buckets in seconds. Upstream's values.
const BUCKETS_S: [f64; 23] = [
    0.005, 0.025, 0.05, 0.1, 0.2, 0.4, 0.6, 0.8, 1.0, 1.25, 1.5, 2.0, 3.0, 4.0, 5.0, 6.0, 8.0,
    10.0, 15.0, 20.0, 30.0, 45.0, 60.0,
];
/// The buckets for service levels start at 50 ms.
const SLI_BUCKETS_SKIPPED: usize = 2;

#[derive(Default)]
pub(crate) struct RequestMetrics {
    hasher: RandomState,
    /// The series, by a keyed hash of 64 bits. Two labels with the same one would share a series,
    /// which is too rare to matter.
    series: RwLock<HashMap<u64, Arc<Series>>>,
    read_only: AtomicI64,
    mutating: AtomicI64,
}

/// The requests with the same labels.
struct Series {
    /// Names and values, without `dry_run`.
    labels: [(&'static str, String); 7],
    subresource: Option<Subresource>,
    is_dry_run: bool,
    is_long: bool,
    long_running: AtomicI64,
    counts: Mutex<Counts>,
}

#[derive(Default)]
struct Counts {
    codes: BTreeMap<u16, u64>,
    /// The counts are not cumulative. The last one is for longer requests.
    buckets: [u64; BUCKETS_S.len() + 1],
    sum_s: f64,
}

/// What a request is counted under.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Labels<'a> {
    verb: VerbLabel,
    group: &'a str,
    version: &'a str,
    resource: &'a str,
    subresource: &'a str,
    scope: &'static str,
    is_dry_run: bool,
}

/// The values of the label `verb`, which mixes HTTP methods and API verbs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
enum VerbLabel {
    Get,
    List,
    Watch,
    Post,
    Put,
    Patch,
    Delete,
    DeleteCollection,
    Connect,
    #[default]
    Other,
}

impl VerbLabel {
    fn of(verb: Verb) -> Self {
        match verb {
            Verb::Get => Self::Get,
            Verb::List => Self::List,
            Verb::Watch => Self::Watch,
            Verb::Create => Self::Post,
            Verb::Update => Self::Put,
            Verb::Patch => Self::Patch,
            Verb::Delete => Self::Delete,
            Verb::DeleteCollection => Self::DeleteCollection,
            Verb::Other => Self::Other,
        }
    }

    fn name(self) -> &'static str {
        match self {
            Self::Get => "GET",
            Self::List => "LIST",
            Self::Watch => "WATCH",
            Self::Post => "POST",
            Self::Put => "PUT",
            Self::Patch => "PATCH",
            Self::Delete => "DELETE",
            Self::DeleteCollection => "DELETECOLLECTION",
            Self::Connect => "CONNECT",
            Self::Other => "other",
        }
    }
}

impl<'a> Labels<'a> {
    pub(super) fn of_resource(path: &'a ResourcePath, verb: Verb, is_dry_run: bool) -> Self {
        let subresource = path.subresource.as_deref().unwrap_or_default();
        let verb = match path.known_subresource() {
            Some(subresource) if subresource.is_connection() => VerbLabel::Connect,
            _ => VerbLabel::of(verb),
        };
        let scope = match (&path.name, &path.namespace) {
            (Some(_), _) => "resource",
            _ if verb == VerbLabel::Post => "resource",
            (None, Some(_)) => "namespace",
            (None, None) => "cluster",
        };

        Self {
            verb,
            group: &path.group,
            version: &path.version,
            resource: &path.resource,
            subresource,
            scope,
            is_dry_run,
        }
    }

    /// Paths that are not resources are counted by kind, because clients can choose any.
    pub(super) fn of_document(method: &Method, route: &Route) -> Self {
        let verb = if matches!(*method, Method::GET | Method::HEAD) {
            VerbLabel::Get
        } else {
            VerbLabel::Other
        };
        let subresource = match route {
            Route::Health { .. } => "/healthz",
            Route::Metrics => "/metrics",
            Route::HealthMetrics => "/metrics/slis",
            Route::Status => "/statusz",
            Route::Version => "/version",
            Route::OpenIdConfiguration => "/.well-known/openid-configuration",
            Route::OpenIdKeys => "/openid/v1/jwks",
            Route::Root => "/",
            Route::CoreVersions => "/api",
            Route::Groups | Route::Group(_) | Route::Resources { .. } => "/apis",
            Route::OpenApiV2 => "/openapi/v2",
            Route::OpenApiIndex | Route::OpenApi(_) => "/openapi/v3",
            Route::Resource(_) | Route::Unknown => "",
        };

        Self {
            verb,
            subresource,
            ..Self::default()
        }
    }

    fn pairs(&self) -> [(&'static str, String); 7] {
        let Self {
            verb,
            group,
            version,
            resource,
            subresource,
            scope,
            is_dry_run: _,
        } = *self;
        let pairs = [
            ("component", "apiserver"),
            ("group", group),
            ("resource", resource),
            ("scope", scope),
            ("subresource", subresource),
            ("verb", verb.name()),
            ("version", version),
        ];
        pairs.map(|(name, value)| (name, value.to_owned()))
    }
}

/// A request that is being handled, counted when it is dropped.
pub(super) struct Running {
    metrics: Arc<RequestMetrics>,
    series: Option<Arc<Series>>,
    started: Instant,
    kind: RequestKind,
    /// `None` if the client has gone.
    code: Option<StatusCode>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum RequestKind {
    ReadOnly,
    Mutating,
    Long,
}

impl RequestMetrics {
    /// Counts a request from now on. `is_served` tells whether the resource of these labels exists.
    pub(super) fn start(
        self: &Arc<Self>,
        labels: Labels<'_>,
        is_long: bool,
        is_served: &dyn Fn() -> bool,
    ) -> Running {
        let kind = match labels.verb {
            _ if is_long => RequestKind::Long,
            VerbLabel::Get | VerbLabel::List | VerbLabel::Watch => RequestKind::ReadOnly,
            _ => RequestKind::Mutating,
        };

        let running = Running {
            metrics: self.clone(),
            series: self.find(labels, is_served),
            started: Instant::now(),
            kind,
            code: None,
        };
        running.count_active(1);
        running
    }

    fn find(&self, labels: Labels<'_>, is_served: &dyn Fn() -> bool) -> Option<Arc<Series>> {
        let hash = self.hasher.hash_one(labels);
        if let Some(series) = self.series.read().get(&hash) {
            return Some(series.clone());
        }

        if !is_served() {
            // Clients can invent any number of resources, so all share the series of their verb.
            let unknown = Labels {
                verb: labels.verb,
                ..Labels::default()
            };
            return if unknown == labels {
                None
            } else {
                self.find(unknown, &|| true)
            };
        }

        let mut series = self.series.write();
        if series.len() >= limits::REQUEST_SERIES_MAX {
            return None;
        }

        let new = || Arc::new(Series::new(labels));
        Some(series.entry(hash).or_insert_with(new).clone())
    }

    pub(super) fn write(&self, page: &mut Page) {
        let mut all: Vec<Arc<Series>> = self.series.read().values().cloned().collect();
        all.sort_by(|a, b| (&a.labels, a.is_dry_run).cmp(&(&b.labels, b.is_dry_run)));

        page.family(
            "apiserver_current_inflight_requests",
            "Requests that are being handled, by request kind.",
        );
        for (kind, count) in [("mutating", &self.mutating), ("readOnly", &self.read_only)] {
            page.add(
                &[("request_kind", kind)],
                count.load(Ordering::Relaxed) as f64,
            );
        }

        page.family(
            "apiserver_longrunning_requests",
            "Active watches and other long-running requests.",
        );
        for series in &all {
            let count = series.long_running.load(Ordering::Relaxed);
            if count > 0 {
                page.add(&series.labels_after(&[]), count as f64);
            }
        }

        page.family(
            "apiserver_request_total",
            "Requests by verb, resource and response code.",
        );
        for series in &all {
            for (code, count) in &series.counts.lock().codes {
                page.add(
                    &series.labels_after(&[("code", &code.to_string()), series.dry_run()]),
                    *count as f64,
                );
            }
        }

        page.family_of_kind(
            "apiserver_request_duration_seconds",
            Kind::Histogram,
            "Duration of requests in seconds.",
        );
        all.iter()
            .for_each(|series| series.write_histogram(page, &[series.dry_run()], 0));

        let help = "Duration of requests in seconds, without long-running ones and dry runs.";
        page.family_of_kind(
            "apiserver_request_sli_duration_seconds",
            Kind::Histogram,
            help,
        );
        for series in all
            .iter()
            .filter(|series| !series.is_long && !series.is_dry_run)
        {
            series.write_histogram(page, &[], SLI_BUCKETS_SKIPPED);
        }

        page.family(
            "apiserver_request_terminations_total",
            "Requests that were refused for overload, or timed out.",
        );
        // An eviction gets 429 from its budget.
        for series in all.iter().filter(|series| {
            !series.is_dry_run && series.subresource != Some(Subresource::Eviction)
        }) {
            let counts = series.counts.lock();
            let codes = counts.codes.iter();
            for (code, count) in codes.filter(|(code, _)| matches!(code, 429 | 504)) {
                page.add(
                    &series.labels_after(&[("code", &code.to_string())]),
                    *count as f64,
                );
            }
        }
    }
}

impl Series {
    fn new(labels: Labels<'_>) -> Self {
        let subresource = Subresource::parse(labels.subresource);
        let is_long = matches!(labels.verb, VerbLabel::Watch | VerbLabel::Connect)
            || subresource == Some(Subresource::Log);

        Self {
            labels: labels.pairs(),
            subresource,
            is_dry_run: labels.is_dry_run,
            is_long,
            long_running: AtomicI64::new(0),
            counts: Mutex::default(),
        }
    }

    fn labels_after<'a>(&'a self, first: &[(&'a str, &'a str)]) -> Vec<(&'a str, &'a str)> {
        let own = self.labels.iter().map(|(name, value)| (*name, &**value));
        first.iter().copied().chain(own).collect()
    }

    fn dry_run(&self) -> (&'static str, &'static str) {
        ("dry_run", if self.is_dry_run { "All" } else { "" })
    }

    fn write_histogram(&self, page: &mut Page, labels: &[(&str, &str)], buckets_skipped: usize) {
        let counts = self.counts.lock();
        // Such as the watches of controllers, which have yet to end.
        if counts.codes.is_empty() {
            return;
        }

        let cumulative = counts.buckets.iter().scan(0, |total, count| {
            *total += count;
            Some(*total)
        });
        let buckets = BUCKETS_S.into_iter().zip(cumulative).skip(buckets_skipped);
        page.add_histogram(
            &self.labels_after(labels),
            buckets,
            counts.sum_s,
            counts.buckets.iter().sum(),
        );
    }

    fn record(&self, code: StatusCode, duration_s: f64) {
        let mut counts = self.counts.lock();
        *counts.codes.entry(code.as_u16()).or_default() += 1;
        counts.buckets[BUCKETS_S.partition_point(|bound| *bound < duration_s)] += 1;
        counts.sum_s += duration_s;
    }
}

impl Running {
    /// Takes the code of the response. A long-running request goes on until its body ends.
    pub(super) fn answered(mut self, result: HandlerResult) -> HandlerResult {
        self.code = Some(match &result {
            Ok(response) => response.status(),
            Err(error) => {
                StatusCode::from_u16(error.code).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR)
            }
        });
        match result {
            Ok(response) if self.kind == RequestKind::Long => Ok(seats::holding(response, self)),
            result => result,
        }
    }

    fn count_active(&self, change: i64) {
        let gauge = match (self.kind, &self.series) {
            (RequestKind::ReadOnly, _) => &self.metrics.read_only,
            (RequestKind::Mutating, _) => &self.metrics.mutating,
            (RequestKind::Long, Some(series)) => &series.long_running,
            (RequestKind::Long, None) => return,
        };
        gauge.fetch_add(change, Ordering::Relaxed);
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        self.count_active(-1);
        if let (Some(code), Some(series)) = (self.code, &self.series) {
            series.record(code, self.started.elapsed().as_secs_f64());
        }
    }
}

#[cfg(test)]
mod tests {
    use axum::body::Body;
    use http::Response;
    use kontiki_schema::status::ApiError;

    use super::super::route::route;
    use super::*;

    fn path(text: &str) -> ResourcePath {
        match route(text) {
            Route::Resource(path) => path,
            other => panic!("{text} is {other:?}"),
        }
    }

    fn lines(metrics: &RequestMetrics, name: &str) -> Vec<String> {
        let mut page = Page::default();
        metrics.write(&mut page);
        let text = page.into_text();
        let matching = text.lines().filter(|line| line.starts_with(name));
        matching
            .map(|line| line.replace("component=\"apiserver\",", ""))
            .collect()
    }

    #[test]
    fn requests_are_counted_by_labels_and_code() {
        let metrics = Arc::new(RequestMetrics::default());
        let pod = path("/api/v1/namespaces/default/pods/a");
        for result in [
            Ok(Response::new(Body::empty())),
            Err(ApiError::not_found("", "pods", "a")),
        ] {
            let running =
                metrics.start(Labels::of_resource(&pod, Verb::Get, false), false, &|| true);
            assert_eq!(
                lines(&metrics, "apiserver_current")[1].rsplit(' ').next(),
                Some("1")
            );
            let _ = running.answered(result);
        }
        let labels = r#"dry_run="",group="",resource="pods",scope="resource",subresource="",verb="GET",version="v1""#;
        let total = |code: u16| format!("apiserver_request_total{{code=\"{code}\",{labels}}} 1");
        assert_eq!(
            lines(&metrics, "apiserver_request_total"),
            [total(200), total(404)]
        );

        let count = format!("apiserver_request_duration_seconds_count{{{labels}}} 2");
        assert_eq!(
            lines(&metrics, "apiserver_request_duration_seconds_count"),
            [count]
        );
        assert!(
            lines(&metrics, "apiserver_current")
                .iter()
                .all(|line| line.ends_with(" 0"))
        );
    }

    #[test]
    fn a_watch_is_active_until_its_body_is_dropped() {
        let metrics = Arc::new(RequestMetrics::default());
        let pods = path("/api/v1/pods");
        let running = metrics.start(
            Labels::of_resource(&pods, Verb::Watch, false),
            true,
            &|| true,
        );
        let response = running.answered(Ok(Response::new(Body::empty()))).unwrap();
        let active = lines(&metrics, "apiserver_longrunning");
        assert!(
            active.len() == 1 && active[0].contains("verb=\"WATCH\"") && active[0].ends_with(" 1"),
            "{active:?}"
        );

        drop(response);
        assert!(lines(&metrics, "apiserver_longrunning").is_empty());
        assert!(lines(&metrics, "apiserver_request_sli").is_empty());
        assert_eq!(lines(&metrics, "apiserver_request_total").len(), 1);
    }

    #[test]
    fn unknown_resources_share_a_series() {
        let metrics = Arc::new(RequestMetrics::default());
        for name in ["a", "b", "c"] {
            let path = path(&format!("/apis/{name}/v1/{name}"));
            let running = metrics.start(
                Labels::of_resource(&path, Verb::List, false),
                false,
                &|| false,
            );
            let _ = running.answered(Err(ApiError::unknown_resource()));
        }
        let total = lines(&metrics, "apiserver_request_total");
        assert!(total.len() == 1 && total[0].ends_with(" 3"), "{total:?}");
    }
}
