//! Reads small responses, and turns unsuccessful ones into errors with the registry's own message.

#![allow(clippy::disallowed_methods)]

use std::time::Duration;

use bytes::Bytes;
use http::header::{CONTENT_TYPE, DATE, RETRY_AFTER};
use http::{HeaderMap, Response, StatusCode, Uri};
use http_body_util::{BodyExt as _, LengthLimitError, Limited};
use hyper::body::Incoming;
use k8s_openapi::jiff::Timestamp;
use k8s_openapi::jiff::fmt::rfc2822::DateTimeParser;
use kontiki_http_client::chain;
use kontiki_http_client::url::redacted;
use serde_json::Value;

use crate::image::PullError;
use crate::image::limits::{DOCUMENT_BYTES_MAX, EXCERPT_CHARS_MAX, RESPONSE_TIMEOUT, RETRIES_MAX};

pub(super) struct Failure {
    pub(super) error: PullError,
    pub(super) retry_after: Option<Duration>,
    /// How often the request is worth repeating without a `Retry-After`.
    pub(super) retries_max: usize,
}

impl From<PullError> for Failure {
    fn from(error: PullError) -> Self {
        Self {
            error,
            retry_after: None,
            retries_max: 0,
        }
    }
}

/// Reads the whole body.
pub(super) async fn document(response: Response<Incoming>) -> Result<Bytes, PullError> {
    let limited = Limited::new(response.into_body(), DOCUMENT_BYTES_MAX);
    match tokio::time::timeout(RESPONSE_TIMEOUT, limited.collect()).await {
        Ok(Ok(collected)) => Ok(collected.to_bytes()),
        Ok(Err(error)) if error.is::<LengthLimitError>() => Err(PullError::Failed(format!(
            "the document has more than {DOCUMENT_BYTES_MAX} bytes"
        ))),
        Ok(Err(error)) => Err(PullError::Unreachable(format!(
            "the response was cut off: {}",
            chain(&*error)
        ))),
        Err(_) => Err(PullError::Unreachable(format!(
            "incomplete response after {} s",
            RESPONSE_TIMEOUT.as_secs()
        ))),
    }
}

/// Describes an unsuccessful response from `url`.
pub(super) async fn failure(url: &Uri, response: Response<Incoming>, is_registry: bool) -> Failure {
    let status = response.status();
    let is_busy = matches!(
        status,
        StatusCode::TOO_MANY_REQUESTS | StatusCode::SERVICE_UNAVAILABLE
    );
    let retry_after = if is_busy {
        retry_after(response.headers(), Timestamp::now())
    } else {
        None
    };

    // The statuses that containerd retries.
    let retries_max = match status {
        StatusCode::REQUEST_TIMEOUT | StatusCode::TOO_MANY_REQUESTS => RETRIES_MAX,
        StatusCode::INTERNAL_SERVER_ERROR
        | StatusCode::SERVICE_UNAVAILABLE
        | StatusCode::GATEWAY_TIMEOUT => 1,
        _ => 0,
    };

    let is_text = response
        .headers()
        .get(CONTENT_TYPE)
        .is_none_or(|kind| kind.as_bytes().starts_with(b"text/plain"));
    let summary = match status {
        StatusCode::NOT_FOUND => "not found".to_owned(),
        StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN => {
            format!(
                "pull access denied, repository does not exist or may require authorization: {status}"
            )
        }
        _ => status.to_string(),
    };
    let mut text = format!("{}: {summary}", redacted(url));

    let body = document(response).await.unwrap_or_default();
    // Events would otherwise show the pages of any server that a registry redirects to.
    if let Some(message) = message(&body, is_text && is_registry) {
        text = format!("{text}: {message}");
    }

    // These say nothing about the image.
    let is_unreachable = retries_max > 0
        || status.is_server_error()
        || status == StatusCode::PROXY_AUTHENTICATION_REQUIRED;
    Failure {
        error: if is_unreachable {
            PullError::Unreachable(text)
        } else {
            PullError::Refused(text)
        },
        retry_after,
        retries_max,
    }
}

/// The `errors` of the distribution protocol, the `details` of Docker Hub's token service, or plain
/// text.
fn message(body: &[u8], allows_text: bool) -> Option<String> {
    let text = match serde_json::from_slice::<Value>(body) {
        Ok(document) => {
            let errors = document["errors"].as_array().into_iter().flatten();
            let messages =
                errors.filter_map(|error| error["message"].as_str().or(error["code"].as_str()));
            messages
                .chain(document["details"].as_str())
                .collect::<Vec<_>>()
                .join("; ")
        }
        Err(_) if allows_text => String::from_utf8_lossy(body).into_owned(),
        Err(_) => return None,
    };
    Some(excerpt(&text)).filter(|text| !text.is_empty())
}

/// The start of an untrusted text, as one plain line.
pub(crate) fn excerpt(text: &str) -> String {
    kontiki_rules::text::escaped(
        &text
            .trim()
            .chars()
            .take(EXCERPT_CHARS_MAX)
            .collect::<String>(),
    )
    .into_owned()
}

/// Seconds or a date. The response's own date is preferred to `now`, because clocks differ.
fn retry_after(headers: &HeaderMap, now: Timestamp) -> Option<Duration> {
    let value = headers.get(RETRY_AFTER)?;
    if let Ok(seconds) = value.to_str().ok()?.parse() {
        return Some(Duration::from_secs(seconds));
    }

    let date =
        |value: &http::HeaderValue| DateTimeParser::new().parse_timestamp(value.as_bytes()).ok();
    let now = headers.get(DATE).and_then(date).unwrap_or(now);
    Some(
        date(value)?
            .duration_since(now)
            .try_into()
            .unwrap_or_default(),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retry_after_is_seconds_or_a_date() {
        let seconds = |value: &str, date: &str| {
            let headers = HeaderMap::from_iter([
                (RETRY_AFTER, value.parse().unwrap()),
                (DATE, date.parse().unwrap()),
            ]);
            retry_after(&headers, "2026-01-01T00:00:00Z".parse().unwrap())
                .map(|delay| delay.as_secs())
        };

        assert_eq!(seconds("7", ""), Some(7));
        assert_eq!(seconds("Thu, 01 Jan 2026 00:01:00 GMT", ""), Some(60));
        assert_eq!(
            seconds(
                "Thu, 01 Jan 2026 00:01:00 GMT",
                "Thu, 01 Jan 2026 00:00:50 GMT"
            ),
            Some(10)
        );
        assert_eq!(seconds("Wed, 31 Dec 2025 00:00:00 GMT", ""), Some(0));
        assert_eq!(seconds("soon", ""), None);
    }

    #[test]
    fn a_message_is_one_short_line() {
        let errors =
            br#"{"errors": [{"code": "A", "message": "one\n\u001b[2J"}, {"code": "DENIED"}]}"#;

        assert_eq!(message(errors, false).unwrap(), r"one\n\u001b[2J; DENIED");
        assert_eq!(
            message(br#"{"details": "wrong password"}"#, false).unwrap(),
            "wrong password"
        );
        assert_eq!(
            message(&[b'x'; 9000], true).unwrap().len(),
            EXCERPT_CHARS_MAX
        );
        assert_eq!(
            (
                message(b"a page", false),
                message(b"[1]", true),
                message(b"\n", true)
            ),
            (None, None, None)
        );
    }
}
