//! Builds responses: objects in the requested format, Status objects, warnings.

use axum::body::Body;
use bytes::Bytes;
use http::header::{CACHE_CONTROL, CONTENT_TYPE, HeaderName, HeaderValue, RETRY_AFTER};
use http::{Response, StatusCode};
use kontiki_kinds::catalog::Kind;
use kontiki_kinds::verbs::table::{self, Include};
use kontiki_schema::status::{ApiError, truncated};
use serde::Serialize;
use serde_json::{Value, json};

use super::negotiate::Format;
use crate::clock;
use crate::limits;
use crate::object::{AnyObject, without_type};

pub(crate) const JSON: HeaderValue = HeaderValue::from_static("application/json");

/// The `details` of the Status for a deleted object.
#[derive(Serialize)]
struct Deleted<'a> {
    name: &'a Value,
    #[serde(skip_serializing_if = "str::is_empty")]
    group: &'a str,
    /// As upstream, this is the resource.
    kind: &'a str,
    uid: &'a Value,
}

/// A response with a raw body.
pub(crate) fn bytes(code: StatusCode, content_type: HeaderValue, body: Bytes) -> Response<Body> {
    let mut response = Response::new(Body::from(body));
    *response.status_mut() = code;
    response.headers_mut().insert(CONTENT_TYPE, content_type);
    response
        .headers_mut()
        .insert(CACHE_CONTROL, HeaderValue::from_static("no-cache, private"));
    response
}

/// A JSON response.
pub(crate) fn json(code: StatusCode, value: &Value) -> Response<Body> {
    bytes(code, JSON, encoded(value))
}

pub(super) fn is_json(response: &Response<Body>) -> bool {
    let content_type = response.headers().get(CONTENT_TYPE);
    content_type.is_some_and(|found| found == super::negotiate::JSON)
}

/// A plain text response.
pub(crate) fn text(code: StatusCode, body: impl Into<Bytes>) -> Response<Body> {
    bytes(
        code,
        HeaderValue::from_static("text/plain; charset=utf-8"),
        body.into(),
    )
}

pub(crate) fn encoded(value: &Value) -> Bytes {
    let mut json = Vec::with_capacity(limits::ENCODING_BUFFER_SIZE);
    serde_json::to_writer(&mut json, value).expect("JSON values serialize");
    json.into()
}

/// An error response.
pub(crate) fn failure(error: &ApiError) -> Response<Body> {
    let code = StatusCode::from_u16(error.code).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    let mut status = error.to_status();
    // Upstream sends this one without its type. So client-go has words of its own for it, which
    // also say that the write may still happen.
    if error.code == 504 && *error == ApiError::timeout() {
        status = without_type(status);
    }
    let mut response = json(code, &status);

    if let Some(seconds) = retry_after_s(error) {
        response
            .headers_mut()
            .insert(RETRY_AFTER, HeaderValue::from(seconds));
    }
    response
}

/// The delay after which clients repeat the request by themselves, whatever its method.
pub(crate) fn retry_after_s(error: &ApiError) -> Option<u64> {
    let details = error.details.as_ref();
    let after = details.and_then(|details| details["retryAfterSeconds"].as_u64());

    // An eviction that its budget refuses has details, and must fail at once. So must a request to
    // a Service that has no endpoints.
    let is_transient = error.code == 429 && details.is_none();
    after.or(is_transient.then_some(1))
}

/// The Status for a deleted object.
pub(crate) fn deleted(kind: &Kind, object: &Value) -> Value {
    let details = Deleted {
        name: AnyObject(object).name(),
        group: &kind.group,
        kind: &kind.resource,
        uid: AnyObject(object).uid(),
    };
    json!({"kind": "Status", "apiVersion": "v1", "metadata": {}, "status": "Success", "details": details})
}

/// A success Status without details.
pub(crate) fn success(code: u16) -> Value {
    json!({"kind": "Status", "apiVersion": "v1", "metadata": {}, "status": "Success", "code": code})
}

/// An object in the requested format.
pub(crate) fn object(
    code: StatusCode,
    kind: &Kind,
    object: &Value,
    format: Format,
) -> Response<Body> {
    // Other kinds, such as Status, have no table or metadata format.
    let foreign = !AnyObject(object).is_of(kind);
    match format {
        Format::Table(version, include) if !foreign => {
            json(code, &table_of(kind, object, version, include))
        }
        Format::Partial(version) if !foreign => json(code, &table::partial(object, version)),
        Format::Json | Format::Table(..) | Format::Partial(..) => json(code, object),
    }
}

/// A Table with one row.
pub(super) fn table_of(kind: &Kind, object: &Value, version: &str, include: Include) -> Value {
    let metadata = json!({"resourceVersion": AnyObject(object).resource_version()});
    let rows = std::slice::from_ref(object);
    table::table(kind, version, metadata, rows, include, &clock::now())
}

/// Adds `Warning` headers, which kubectl prints. Their total size is limited, because clients
/// reject large headers.
pub(crate) fn warn(response: &mut Response<Body>, warnings: &[String]) {
    let total: usize = warnings.iter().map(String::len).sum();
    let each_max = if total > limits::WARNINGS_SIZE_MAX {
        limits::WARNING_SIZE_MAX
    } else {
        total
    };

    let mut left = limits::WARNINGS_SIZE_MAX;
    for warning in warnings {
        let warning = truncated(warning, each_max);
        left = match left.checked_sub(warning.len()) {
            Some(left) => left,
            None => return,
        };
        let quoted = warning.replace('\\', "\\\\").replace('"', "\\\"");
        // RFC 7234: 299 is "Miscellaneous Persistent Warning", and `-` an unknown agent.
        if let Ok(value) = HeaderValue::from_bytes(format!("299 - \"{quoted}\"").as_bytes()) {
            response
                .headers_mut()
                .append(HeaderName::from_static("warning"), value);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_exhausted_disruption_budget_asks_for_no_retry() {
        let mut refusal = ApiError::new(429, "TooManyRequests", "no disruption is allowed");
        refusal.details = Some(json!({"causes": []}));
        assert_eq!(failure(&refusal).headers().get(RETRY_AFTER), None);
        assert_eq!(
            failure(&ApiError::too_many_requests(3)).headers()[RETRY_AFTER],
            "3"
        );
    }

    #[test]
    fn a_service_without_endpoints_invites_no_retry() {
        let error = ApiError::new(503, "ServiceUnavailable", "no endpoints available");
        assert_eq!(failure(&error).headers().get(RETRY_AFTER), None);
    }
}
