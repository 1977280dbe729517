//! Paths that are not resources: discovery, OpenAPI, the version and the keys that verify tokens.

use std::sync::Arc;

use axum::body::Body;
use bytes::Bytes;
use http::header::{CACHE_CONTROL, CONTENT_ENCODING, ETAG, HeaderValue, IF_NONE_MATCH, VARY};
use http::{Response, StatusCode};
use kontiki_auth::authentication::token::SigningKey;
use kontiki_kinds::catalog::Catalog;
use kontiki_kinds::verbs::list::Query as _;
use kontiki_kinds::verbs::table::Include;
use kontiki_schema::status::ApiError;
use parking_lot::Mutex;
use serde_json::{Value, json};

use super::aggregation::Aggregator;
use super::discovery::Group;
use super::monitoring::Monitoring;
use super::route::Route;
use super::{Call, HandlerResult, discovery, gzip, negotiate, respond};
use crate::apiserver::api::Api;
use crate::apiserver::openapi::{DocumentId, Encoding, OpenApi};

/// What `/` lists besides the API groups.
const FIXED_PATHS: [&str; 12] = [
    "/.well-known/openid-configuration",
    "/api",
    "/api/v1",
    "/apis",
    "/healthz",
    "/livez",
    "/metrics",
    "/openapi/v2",
    "/openapi/v3",
    "/openid/v1/jwks",
    "/readyz",
    "/version",
];

pub(super) struct Documents {
    pub api: Api,
    pub aggregator: Arc<Aggregator>,
    pub monitoring: Arc<Monitoring>,
    pub signing_key: Arc<SigningKey>,
    /// The documents of the current catalog.
    pub openapi: Mutex<Option<(Arc<Catalog>, Arc<OpenApi>)>>,
}

impl Documents {
    pub(super) async fn document(&self, call: &Call, found: &Route) -> HandlerResult {
        if call.uri.path().starts_with("/api") && negotiate::aggregated(&call.headers).is_none() {
            negotiate::response_format(&call.headers, Include::default())?;
        }

        let plain = |value| Ok(respond::json(StatusCode::OK, &value));
        let catalog = self.api.catalog();
        match found {
            Route::Health { endpoint, check } => {
                Ok(self.monitoring.health(call, endpoint, check).await)
            }
            Route::Metrics => Ok(self.monitoring.metrics().await),
            Route::HealthMetrics => Ok(self.monitoring.health_metrics().await),
            Route::Status => Ok(self.monitoring.status()),
            Route::OpenIdConfiguration => plain(self.signing_key.openid_configuration()),
            Route::OpenIdKeys => {
                let keys = respond::encoded(&self.signing_key.key_set());
                Ok(respond::bytes(
                    StatusCode::OK,
                    HeaderValue::from_static("application/jwk-set+json"),
                    keys,
                ))
            }
            Route::Version => plain(version()),
            Route::Root => {
                let services = self.aggregator.api_services();
                let mut paths = discovery::paths(&discovery::groups(&catalog, &services));
                paths.extend(FIXED_PATHS.map(str::to_owned));
                paths.sort_unstable();
                plain(json!({"paths": paths}))
            }
            Route::CoreVersions => match negotiate::aggregated(&call.headers) {
                Some(version) => Ok(aggregated(&catalog, &[discovery::core_group()], version)),
                None => plain(discovery::core_versions(call.host())),
            },
            Route::Groups => {
                let services = self.aggregator.api_services();
                let groups = discovery::groups(&catalog, &services);
                match negotiate::aggregated(&call.headers) {
                    Some(version) => Ok(aggregated(&catalog, &groups, version)),
                    None => plain(discovery::group_list(&groups)),
                }
            }
            Route::Group(name) => {
                let services = self.aggregator.api_services();
                let group = discovery::group(&discovery::groups(&catalog, &services), name);
                group.map_or_else(|| Ok(page_not_found()), plain)
            }
            Route::Resources { group, version } => plain(
                discovery::resource_list(&catalog, group, version)
                    .ok_or_else(ApiError::unknown_resource)?,
            ),
            Route::OpenApiV2 => {
                let encoding = negotiate::openapi_v2(&call.headers)?;
                let content_type = match encoding {
                    Encoding::Json => "application/json",
                    // kubectl sends `…v2@v1.0…` in `Accept`, but Go's parser rejects that in a
                    // response.
                    Encoding::Protobuf => {
                        "application/com.github.proto-openapi.spec.v2.v1.0+protobuf"
                    }
                };
                self.openapi(call, DocumentId::V2(encoding), content_type)
                    .await
            }
            Route::OpenApiIndex => plain(self.openapi_index()),
            Route::OpenApi(path) => {
                self.openapi(call, DocumentId::V3(path.clone()), "application/json")
                    .await
            }
            Route::Unknown | Route::Resource(_) => Ok(page_not_found()),
        }
    }

    /// Lists our own documents and those of aggregated servers, to which requests for them are
    /// forwarded.
    fn openapi_index(&self) -> Value {
        let mut index = self.open_api().index();
        let paths = index["paths"].as_object_mut().expect("the index has paths");

        for service in self
            .aggregator
            .api_services()
            .values()
            .filter(|service| service.is_remote())
        {
            let path = format!("apis/{}/{}", service.group(), service.version());
            match service
                .published()
                .and_then(|published| published.openapi_url.as_ref())
            {
                Some(url) => paths.insert(path, json!({"serverRelativeURL": url})),
                None => paths.shift_remove(&path),
            };
        }
        index
    }

    fn open_api(&self) -> Arc<OpenApi> {
        let catalog = self.api.catalog();
        let mut current = self.openapi.lock();
        match &*current {
            Some((of, documents)) if Arc::ptr_eq(of, &catalog) => documents.clone(),
            old => {
                let documents = match old {
                    Some((_, old)) => old.update(catalog.kinds()),
                    None => OpenApi::new(catalog.kinds()),
                };
                let documents = Arc::new(documents);
                *current = Some((catalog, documents.clone()));
                documents
            }
        }
    }

    async fn openapi(
        &self,
        call: &Call,
        id: DocumentId,
        content_type: &'static str,
    ) -> HandlerResult {
        let documents = self.open_api();
        // Building a document takes tens of milliseconds.
        let document = tokio::task::spawn_blocking(move || documents.document(&id))
            .await
            .map_err(ApiError::internal)?;
        let document = document.ok_or_else(ApiError::unknown_resource)?;

        let header = |name| {
            call.headers
                .get(name)
                .and_then(|value| value.to_str().ok())
                .unwrap_or_default()
        };
        let zipped = gzip::is_accepted(&call.headers);
        let known = header(IF_NONE_MATCH).contains(&document.etag);
        let (code, body) = match (known, zipped) {
            (true, _) => (StatusCode::NOT_MODIFIED, Bytes::new()),
            (false, true) => (StatusCode::OK, document.gzip.clone()),
            (false, false) => (StatusCode::OK, document.plain()),
        };

        let mut response = respond::bytes(code, HeaderValue::from_static(content_type), body);
        let headers = response.headers_mut();
        if zipped && !known {
            headers.insert(CONTENT_ENCODING, HeaderValue::from_static("gzip"));
        }
        headers.insert(VARY, HeaderValue::from_static("Accept, Accept-Encoding"));
        if let Ok(etag) = HeaderValue::from_str(&document.etag) {
            headers.insert(ETAG, etag);
        }

        // The hash changes with the content, so clients may cache this URL for good.
        if call.query.param("hash").is_some() {
            headers.insert(CACHE_CONTROL, HeaderValue::from_static("public, immutable"));
        }
        Ok(response)
    }
}

fn page_not_found() -> Response<Body> {
    respond::text(StatusCode::NOT_FOUND, "404 page not found\n")
}

fn aggregated(catalog: &Catalog, groups: &[Group<'_>], version: &str) -> Response<Body> {
    let content_type =
        format!("application/json;g=apidiscovery.k8s.io;v={version};as=APIGroupDiscoveryList");
    let content_type = HeaderValue::from_str(&content_type).expect("a valid header");
    respond::bytes(
        StatusCode::OK,
        content_type,
        respond::encoded(&discovery::aggregated(catalog, groups, version)),
    )
}

/// The Kubernetes version of the API, with the implementation after the `+`.
fn version() -> Value {
    json!({
        "major": "1",
        "minor": "37",
        "emulationMajor": "1",
        "emulationMinor": "37",
        "minCompatibilityMajor": "1",
        "minCompatibilityMinor": "36",
        "gitVersion": kontiki_rules::GIT_VERSION,
        "gitCommit": "",
        "gitTreeState": "clean",
        "buildDate": "1970-01-01T00:00:00Z",
        "goVersion": "",
        "compiler": "rustc",
        "platform": format!("{}/{}", std::env::consts::OS, architecture()),
    })
}

fn architecture() -> &'static str {
    match std::env::consts::ARCH {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    }
}
