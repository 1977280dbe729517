//! Sends requests to the API, and classifies their failures.

use http::{Method, Request};
use kube::Client;
use serde_json::Value;

use crate::action::Failure;

pub const JSON: &str = "application/json";

pub const MERGE_PATCH: &str = "application/merge-patch+json";

/// Sends a request with a JSON body and parses the JSON response.
pub async fn request(
    client: &Client,
    method: Method,
    path: &str,
    body: Option<&Value>,
    media_type: &str,
) -> Result<Value, Failure> {
    parse(&send(client, method, path, body, media_type).await?)
}

pub fn parse<T: serde::de::DeserializeOwned>(response: &str) -> Result<T, Failure> {
    serde_json::from_str(response).map_err(|error| failure(kube::Error::SerdeError(error)))
}

/// Sends a request with a JSON body, and returns the text of a successful response.
pub async fn send(
    client: &Client,
    method: Method,
    path: &str,
    body: Option<&Value>,
    media_type: &str,
) -> Result<String, Failure> {
    let bytes = body
        .map(|b| serde_json::to_vec(b).expect("a JSON value can be serialised"))
        .unwrap_or_default();
    let request = Request::builder()
        .method(method)
        .uri(path)
        .header(http::header::ACCEPT, JSON)
        .header(http::header::CONTENT_TYPE, media_type)
        .body(bytes)
        .map_err(|error| Failure::Rejected {
            code: 400,
            reason: "BadRequest".into(),
            message: error.to_string(),
        })?;

    client.request_text(request).await.map_err(failure)
}

pub fn failure(error: kube::Error) -> Failure {
    match error {
        kube::Error::Api(status) => {
            let message = status.message.clone();
            match (status.code, status.reason.as_str()) {
                (404, _) => Failure::NotFound(message),
                (409, "AlreadyExists") => Failure::AlreadyExists(message),
                (409, _) => Failure::Conflict(message),
                // The cache does not show yet that the namespace is terminating.
                (403, _) if is_namespace_terminating(&status) => Failure::Conflict(message),
                // Throttled, no quorum or a timeout: worth a retry.
                (429 | 503 | 504, _) => Failure::NoResponse(message),
                (code, reason) => Failure::Rejected {
                    code,
                    reason: reason.to_owned(),
                    message,
                },
            }
        }
        other => Failure::NoResponse(other.to_string()),
    }
}

fn is_namespace_terminating(status: &kube::core::Status) -> bool {
    let mut causes = status.details.iter().flat_map(|details| &details.causes);
    causes.any(|cause| cause.reason == "NamespaceTerminating")
}
