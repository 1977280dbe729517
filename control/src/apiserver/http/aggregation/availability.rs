//! Follows the APIServices, fetches what their servers publish, and keeps the condition `Available`
//! up to date.
//!
//! Every API server does so, because each serves discovery. Each APIService has a task of its own,
//! so a server that hangs delays no other.

#![allow(clippy::disallowed_methods)]

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use http::header::ACCEPT;
use http::{Request, StatusCode};
use http_body_util::{BodyExt as _, Limited};
use kontiki_auth::authentication::user::{APISERVER, MASTERS};
use kontiki_informers::panics::contained_async;
use kontiki_kinds::catalog::selector::{FieldSelector, LabelSelector};
use kontiki_kinds::catalog::{Context, Kind, Target, User, kind};
use kontiki_rules::backoff::Backoff;
use kontiki_rules::keywords::{ConditionStatus, Keyword};
use kontiki_schema::status::ApiError;
use kontiki_schema::typed::Entries;
use kontiki_schema::typed::apiregistration_v1 as v1;
use kontiki_schema::views;
use serde_json::{Value, json};
use tokio_util::task::AbortOnDropHandle;

use super::{Aggregator, ApiService, ApiServices, Published, name_user, resources};
use crate::apiserver::api::{ObjectKey, WriteOptions};
use crate::apiserver::http::backends::outgoing::OutgoingError;
use crate::apiserver::http::backends::services::SERVICE_NAME_LABEL;
use crate::apiserver::watch_cache::{Entry, Watcher};
use crate::limits;

views! {
    /// The answer to `/openapi/v3`.
    OpenApiIndex {
        paths "/paths": Entries<'a, OpenApiLink<'a>>,
    }

    OpenApiLink {
        url "/serverRelativeURL": Option<&'a str>,
    }
}

/// Why the server of an APIService is not available.
#[derive(Debug, thiserror::Error)]
pub(super) enum CheckError {
    #[error(transparent)]
    InvalidRequest(#[from] http::Error),
    #[error("{}", .0.message)]
    InvalidUser(ApiError),
    #[error(transparent)]
    Unreachable(#[from] OutgoingError),
    #[error("timed out")]
    Timeout,
    #[error("bad status from {path}: {status}")]
    BadStatus { path: String, status: StatusCode },
    #[error("{0}")]
    Body(axum::BoxError),
    #[error("the response from /{path} is not JSON")]
    NotJson { path: String },
    #[error("the check has panicked")]
    Panicked,
}

fn api_service_kind() -> &'static Arc<Kind> {
    kind("apiregistration.k8s.io", "apiservices")
}

impl Aggregator {
    /// Runs until the server shuts down.
    pub(crate) async fn watch_availability(self: Arc<Self>) {
        self.shutdown
            .run_until_cancelled(self.follow_api_services())
            .await;
    }

    async fn follow_api_services(self: &Arc<Self>) {
        let cache = self.api.cache(api_service_kind());
        while cache.wait_ready().await.is_err() {}

        let mut checks = BTreeMap::new();
        loop {
            let (mut watcher, entries) = Watcher::from_now(
                cache.clone(),
                None,
                LabelSelector::default(),
                FieldSelector::default(),
            );

            for (name, service) in self.register(&entries) {
                // Dropping the handle aborts the check of the old spec.
                checks.remove(&name);
                if service.is_remote() {
                    let task = tokio::spawn(self.clone().keep_checking(name.clone(), service));
                    checks.insert(name, AbortOnDropHandle::new(task));
                }
            }

            checks.retain(|name, _| self.api_services.read().contains_key(name));
            changed(&mut watcher).await;
        }
    }

    /// Replaces the known APIServices. Returns those that are new or have another spec.
    fn register(&self, entries: &[Arc<Entry>]) -> ApiServices {
        let specs = entries
            .iter()
            .map(|entry| (entry.name.to_string(), spec_of(entry.object())));
        let specs: BTreeMap<String, Value> = specs.collect();

        let mut known = self.api_services.write();
        known.retain(|name, service| specs.get(name) == Some(&service.spec));
        let new = specs
            .into_iter()
            .filter(|(name, _)| !known.contains_key(name));
        let new: ApiServices = new
            .map(|(name, spec)| {
                (
                    name,
                    Arc::new(ApiService {
                        spec,
                        checked: None,
                    }),
                )
            })
            .collect();

        known.extend(new.clone());
        new
    }

    async fn keep_checking(self: Arc<Self>, name: String, service: Arc<ApiService>) {
        let mut backoff = Backoff::new(
            limits::AVAILABILITY_RETRY_MIN,
            limits::AVAILABILITY_INTERVAL,
        );
        loop {
            // Watch before checking, so that no change during the check is missed.
            let mut endpoints =
                self.watch_endpoints(v1::APIServiceSpec::of(&service.spec).service());
            let checked = contained_async(self.fetch_published(&service)).await;
            let checked = checked.unwrap_or(Err(CheckError::Panicked));
            let failure = checked.as_ref().err().map(CheckError::to_string);

            // Before the status, so that a client who sees `Available` also finds the resources.
            if let Some(known) = self.api_services.write().get_mut(&name)
                && known.spec == service.spec
            {
                let is_lost = failure.is_some() && !matches!(known.checked, Some(Err(_)));
                super::FAILED_CHECKS.add([&name], f64::from(u8::from(is_lost)));
                *known = Arc::new(ApiService {
                    spec: service.spec.clone(),
                    checked: Some(checked),
                });
            }

            if let Some(Err(error)) =
                contained_async(self.report_availability(&name, failure.as_deref())).await
            {
                tracing::debug!(%error, name, "cannot update the status of an APIService");
            }

            let pause = if failure.is_some() {
                backoff.next_delay()
            } else {
                backoff.reset();
                limits::AVAILABILITY_INTERVAL
            };
            if tokio::time::timeout(pause, changed(&mut endpoints))
                .await
                .is_ok()
            {
                // A server that has only just become ready often fails its first check.
                backoff.reset();
            }
        }
    }

    fn watch_endpoints(&self, reference: v1::ServiceReference<'_>) -> Watcher {
        let slices = self.api.cache(kind("discovery.k8s.io", "endpointslices"));
        let labels = LabelSelector::parse(&format!("{SERVICE_NAME_LABEL}={}", reference.name()));
        let namespace = reference.namespace().to_owned();
        Watcher::from_now(
            slices,
            Some(namespace),
            labels.unwrap_or_default(),
            FieldSelector::default(),
        )
        .0
    }

    async fn fetch_published(&self, service: &ApiService) -> Result<Published, CheckError> {
        let path = format!("apis/{}/{}", service.group(), service.version());
        let list = self.fetch(service, &format!("/{path}")).await?;
        let groups = self.fetch(service, "/apis").await.unwrap_or_default();
        let aggregated = resources::of(&groups, service.group(), service.version());
        if list.is_null() && aggregated.is_none() {
            return Err(CheckError::NotJson { path });
        }

        // A server without OpenAPI is available all the same.
        let index = self.fetch(service, "/openapi/v3").await.unwrap_or_default();
        // Only the hash is taken over, so that the server cannot send our clients elsewhere.
        let openapi_url = OpenApiIndex(&index)
            .paths()
            .get(&path)
            .and_then(OpenApiLink::url)
            .map(|url| match url.split_once('?') {
                Some((_, query)) => format!("/openapi/v3/{path}?{query}"),
                None => format!("/openapi/v3/{path}"),
            });
        Ok(Published {
            resources: list,
            aggregated,
            openapi_url,
        })
    }

    /// `null` if the body is not JSON.
    async fn fetch(&self, service: &ApiService, path: &str) -> Result<Value, CheckError> {
        let mut request = Request::get(path)
            .header(ACCEPT, resources::ACCEPT)
            .body(Body::empty())?;
        let own = User::new(APISERVER, vec![MASTERS.to_owned()]);
        name_user(request.headers_mut(), &own).map_err(CheckError::InvalidUser)?;

        let fetching = async {
            let destination = service.destination()?;
            let response = self.backends.send_out(&destination, request).await?;
            if response.status() != StatusCode::OK {
                return Err(CheckError::BadStatus {
                    path: path.to_owned(),
                    status: response.status(),
                });
            }

            let limited = Limited::new(response.into_body(), limits::REQUEST_BODY_SIZE_MAX);
            let bytes = limited
                .collect()
                .await
                .map_err(CheckError::Body)?
                .to_bytes();
            Ok(serde_json::from_slice(&bytes).unwrap_or_default())
        };

        let fetched = tokio::time::timeout(limits::AGGREGATED_DISCOVERY_TIMEOUT, fetching).await;
        fetched.unwrap_or(Err(CheckError::Timeout))
    }

    async fn report_availability(&self, name: &str, failure: Option<&str>) -> Result<(), ApiError> {
        let (status, reason, message) = match failure {
            None => (
                ConditionStatus::True,
                "Passed",
                "all checks passed".to_owned(),
            ),
            Some(why) => (
                ConditionStatus::False,
                "FailedDiscoveryCheck",
                format!("failing or missing response: {why}"),
            ),
        };

        let key = ObjectKey::new(api_service_kind(), None, name);
        let cached = self.api.get_cached(key).await?;
        if available(&cached)
            .is_some_and(|now| now.status() == status.name() && now.message() == message)
        {
            return Ok(());
        }

        let options = WriteOptions {
            subresource: "status".to_owned(),
            ..WriteOptions::of(User::new(APISERVER, Vec::new()))
        };
        let edit = |old: &Value, ctx: &Context| {
            let unchanged = available(old).filter(|before| before.status() == status.name());
            let since = unchanged
                .and_then(v1::APIServiceCondition::last_transition_time)
                .unwrap_or(&ctx.now);
            let condition = json!({
                "type": "Available", "status": status.name(), "reason": reason,
                "message": message, "lastTransitionTime": since,
            });

            let mut new = old.clone();
            let mut service = v1::APIService::edit(&mut new);
            service
                .status()
                .create()
                .conditions()
                .set_items([condition]);
            Ok(new)
        };
        self.api
            .modify(key, Target::Status, &options, edit)
            .await
            .map(drop)
    }
}

fn spec_of(mut service: Value) -> Value {
    let mut service = v1::APIService::edit(&mut service);
    service
        .spec()
        .json_mut()
        .map(Value::take)
        .unwrap_or_default()
}

fn available(service: &Value) -> Option<v1::APIServiceCondition<'_>> {
    let conditions = v1::APIService::of(service).status().conditions();
    conditions.iter().find(|it| it.type_() == "Available")
}

/// Waits until the watched objects may have changed.
async fn changed(watcher: &mut Watcher) {
    if watcher.next().await.is_err() {
        // Too slow, or the cache has stopped and so will the caller.
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}
