//! API groups that other servers serve: an APIService with a Service sends the requests of its
//! group and version there.
//!
//! The other server trusts this one to have authenticated the user, whom it names in headers. It
//! finds the authority of our certificate in the ConfigMap `extension-apiserver-authentication`.
//!
//! Discovery never waits for such a server. It shows what [`availability`] has last fetched.

mod availability;
pub(super) mod resources;

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::body::Body;
use http::header::{
    AUTHORIZATION, CONNECTION, HeaderMap, HeaderName, HeaderValue, LOCATION, UPGRADE,
};
use http::{Request, Response};
use kontiki_auth::authentication::user::is_unambiguous;
use kontiki_encodings::metrics::{Metric, Page};
use kontiki_kinds::catalog::User;
use kontiki_schema::status::ApiError;
use kontiki_schema::typed::apiregistration_v1::APIServiceSpec;
use parking_lot::RwLock;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::{Value, json};
use tokio_util::sync::CancellationToken;

use self::availability::CheckError;
use super::backends::Backends;
use super::backends::outgoing::{Destination, OutgoingError};
use super::backends::pod_stream::{unanswered, unreachable};
use super::route::{ResourcePath, Route};
use super::{Call, HandlerResult};
use crate::apiserver::api::Api;

/// The APIServices by their name, which is `<version>.<group>`.
pub(crate) type ApiServices = BTreeMap<String, Arc<ApiService>>;

/// An APIService, and what this server knows of its server.
#[derive(Debug)]
pub(crate) struct ApiService {
    pub(super) spec: Value,
    /// The outcome of the last check. `None` before the first one, and for a local APIService.
    checked: Option<Result<Published, CheckError>>,
}

/// What another server publishes about a group-version.
#[derive(Debug)]
pub(super) struct Published {
    /// An `APIResourceList`.
    pub(super) resources: Value,
    /// The same from its aggregated discovery, which is preferred.
    pub(super) aggregated: Option<Vec<Value>>,
    /// The path and query of its OpenAPI v3 document, if it has one.
    pub(super) openapi_url: Option<String>,
}

static FAILED_CHECKS: Metric<1> = Metric::counter(
    "aggregator_unavailable_apiservice_total",
    "Times that an APIService became unavailable.",
    ["name"],
);

pub(super) fn write_metrics(page: &mut Page, services: &ApiServices) {
    page.family(
        "aggregator_unavailable_apiservice",
        "1 if the server of an APIService does not answer.",
    );
    for (name, service) in services.iter().filter(|(_, service)| service.is_remote()) {
        page.add(
            &[("name", name)],
            f64::from(u8::from(service.published().is_none())),
        );
    }
    FAILED_CHECKS.write(page);
}

impl ApiService {
    pub(super) fn group(&self) -> &str {
        APIServiceSpec::of(&self.spec).group()
    }

    pub(super) fn version(&self) -> &str {
        APIServiceSpec::of(&self.spec).version()
    }

    /// The core group is always served here.
    pub(super) fn is_remote(&self) -> bool {
        APIServiceSpec::of(&self.spec).service().is_present() && !self.group().is_empty()
    }

    /// `None` unless the other server is available.
    pub(super) fn published(&self) -> Option<&Published> {
        self.checked.as_ref()?.as_ref().ok()
    }

    fn destination(&self) -> Result<Destination, OutgoingError> {
        let spec = APIServiceSpec::of(&self.spec);
        let config = json!({"service": spec.service().json(), "caBundle": spec.ca_bundle()});
        Destination::aggregated(&config, !spec.insecure_skip_tls_verify())
    }
}

/// Knows the APIServices, and forwards their requests.
pub(crate) struct Aggregator {
    pub api: Api,
    pub backends: Arc<Backends>,
    pub api_services: RwLock<ApiServices>,
    pub shutdown: CancellationToken,
}

impl Aggregator {
    pub(super) fn api_services(&self) -> ApiServices {
        self.api_services.read().clone()
    }

    /// The APIService whose server answers for a route, if that is another one.
    pub(super) fn aggregated(&self, route: &Route) -> Option<Arc<ApiService>> {
        let (group, version) = match route {
            Route::Resource(ResourcePath { group, version, .. })
            | Route::Resources { group, version } => (group.as_str(), version.as_str()),
            Route::OpenApi(path) => path.strip_prefix("apis/")?.split_once('/')?,
            _ => return None,
        };

        self.api_services
            .read()
            .get(&format!("{version}.{group}"))
            .filter(|service| service.is_remote())
            .cloned()
    }

    /// Forwards a request to the server of an APIService. Fails at once if that is known to be
    /// unavailable.
    pub(super) async fn forward(
        &self,
        service: &ApiService,
        call: Call,
        body: Body,
    ) -> HandlerResult {
        if let Some(Err(why)) = &service.checked {
            return Err(unreachable(why));
        }

        let path = call.uri.path_and_query().map_or("/", |path| path.as_str());
        let mut request = Request::builder()
            .method(&call.method)
            .uri(path)
            .body(body)
            .map_err(ApiError::internal)?;
        *request.headers_mut() = call.headers;
        // The other server must not be able to reuse the client's token.
        request.headers_mut().remove(AUTHORIZATION);
        name_user(request.headers_mut(), &call.user)?;

        let destination = service.destination().map_err(unreachable)?;
        let response = self.backends.send_out(&destination, request).await;
        reject_redirect(response.map_err(unanswered)?.map(Body::new))
    }
}

/// A client that follows a redirect may send its token to wherever the other server points.
fn reject_redirect(response: Response<Body>) -> HandlerResult {
    let location = response.headers().get(LOCATION);
    if response.status().is_redirection() && location.is_some_and(|to| !to.is_empty()) {
        let why = "the backend attempted to redirect this request, which is not permitted";
        return Err(ApiError::new(502, "InternalError", why));
    }
    Ok(response)
}

/// Replaces the headers that name the user. A client must not choose them.
///
/// # Errors
/// 403 if a header cannot carry the name. Without one, the other server would take the request for
/// our own, and we are an administrator.
fn name_user(headers: &mut HeaderMap, user: &User) -> Result<(), ApiError> {
    let is_ours = |name: &HeaderName| {
        ["x-remote-", "impersonate-"]
            .iter()
            .any(|ours| name.as_str().starts_with(ours))
    };
    let sent: Vec<HeaderName> = headers
        .keys()
        .filter(|name| is_ours(name))
        .cloned()
        .collect();
    sent.iter().for_each(|name| drop(headers.remove(name)));

    // A proxy in front of the other server would remove the headers that this one lists.
    headers.remove(CONNECTION);
    if headers.contains_key(UPGRADE) {
        headers.insert(CONNECTION, HeaderValue::from_static("Upgrade"));
    }

    let Some(name) = exact_header(&user.name).filter(|name| !name.is_empty()) else {
        let why = format!(
            "the user name {:?} cannot be passed to an aggregated API server",
            user.name
        );
        return Err(ApiError::new(403, "Forbidden", why));
    };
    headers.insert("x-remote-user", name);
    for group in user.groups.iter().filter_map(|group| exact_header(group)) {
        headers.append("x-remote-group", group);
    }

    for (key, values) in &user.extra {
        // Keys may contain `/`, which a header name cannot. The other server decodes them.
        let name = format!(
            "x-remote-extra-{}",
            utf8_percent_encode(key, NON_ALPHANUMERIC)
        );
        let Ok(name) = HeaderName::try_from(name) else {
            continue;
        };
        for value in values.iter().filter_map(|value| exact_header(value)) {
            headers.append(&name, value);
        }
    }
    Ok(())
}

/// `None` for a text such as `"system:masters "`, which would arrive as another.
fn exact_header(text: &str) -> Option<HeaderValue> {
    is_unambiguous(text).then(|| HeaderValue::from_bytes(text.as_bytes()).ok())?
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn redirects_do_not_reach_the_client() {
        let passed_on = |status: u16, location: Option<&str>| {
            let mut response = Response::builder().status(status);
            if let Some(location) = location {
                response = response.header(LOCATION, location);
            }
            reject_redirect(response.body(Body::empty()).unwrap())
                .map(|response| response.status().as_u16())
                .map_err(|error| error.code)
        };

        assert_eq!(passed_on(302, Some("https://other.example")), Err(502));
        assert_eq!(passed_on(307, Some("/api/v1/secrets")), Err(502));
        assert_eq!(passed_on(304, None), Ok(304));
        assert_eq!(passed_on(201, Some("/apis/a.example/v1/bs/c")), Ok(201));
    }

    #[test]
    fn clients_cannot_name_the_user() {
        let mut headers = HeaderMap::new();
        headers.insert("x-remote-user", HeaderValue::from_static("root"));
        headers.insert("x-remote-extra-a", HeaderValue::from_static("b"));
        headers.insert(CONNECTION, HeaderValue::from_static("x-remote-user"));
        let groups = vec!["system:masters ".to_owned(), "dev".to_owned()];
        name_user(&mut headers, &User::new("ann", groups)).unwrap();

        assert_eq!(
            (
                headers.len(),
                &headers["x-remote-user"],
                &headers["x-remote-group"]
            ),
            (
                2,
                &HeaderValue::from_static("ann"),
                &HeaderValue::from_static("dev")
            )
        );
    }

    #[test]
    fn names_are_passed_on_in_utf8() {
        let mut headers = HeaderMap::new();
        name_user(&mut headers, &User::new("zoë", vec!["équipe".to_owned()])).unwrap();

        assert_eq!(headers["x-remote-user"].as_bytes(), "zoë".as_bytes());
        assert_eq!(headers["x-remote-group"].as_bytes(), "équipe".as_bytes());
    }

    #[test]
    fn a_user_whom_no_header_can_name_is_refused() {
        for name in ["", "ann\n", " system:kube-scheduler"] {
            let refusal = name_user(&mut HeaderMap::new(), &User::new(name, Vec::new()));
            assert_eq!(refusal.unwrap_err().code, 403, "{name:?}");
        }
    }
}
