//! Requests whose answer comes from another program, such as a webhook or a metrics adapter, and
//! may be of any size.

use std::error::Error;
use std::io;

use http::Request;
use http_body_util::{BodyExt as _, LengthLimitError, Limited};
use kontiki_rules::text;
use serde_json::Value;

use crate::limits;

/// Why a request has no usable answer.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct RequestError {
    pub message: String,
    /// Whether the same request may soon succeed. A server that refuses connections is not waited
    /// for.
    pub is_transient: bool,
}

/// Sends a request, and parses a successful answer. The caller limits the time.
pub async fn send(
    client: &kube::Client,
    request: Request<Vec<u8>>,
    size_max: usize,
) -> Result<Value, RequestError> {
    let response = client
        .send(request.map(Into::into))
        .await
        .map_err(|error| RequestError::of_transport(&error))?;

    let code = response.status();
    let body = match Limited::new(response.into_body(), size_max).collect().await {
        Ok(body) => body.to_bytes(),
        Err(error) if error.is::<LengthLimitError>() => {
            return Err(RequestError::new(&format!(
                "the answer is larger than {size_max} bytes"
            )));
        }
        Err(error) => return Err(RequestError::of_transport(error.as_ref())),
    };

    let answer = serde_json::from_slice::<Value>(&body);
    if code.is_success() {
        return answer
            .map_err(|error| RequestError::new(&format!("the answer is not JSON: {error}")));
    }

    let error = match answer.unwrap_or_default()["message"].as_str() {
        Some(message) => RequestError::new(message),
        None => RequestError::new(&format!("the server answered {code}")),
    };
    Err(RequestError {
        is_transient: matches!(code.as_u16(), 429 | 500 | 503 | 504),
        ..error
    })
}

impl RequestError {
    /// The message may be another program's. It ends up in logs, conditions and Events.
    pub fn new(message: &str) -> Self {
        let start: String = message
            .chars()
            .take(limits::FOREIGN_MESSAGE_LENGTH_MAX)
            .collect();
        Self {
            message: text::escaped(&start).into_owned(),
            is_transient: false,
        }
    }

    fn of_transport(error: &(dyn Error + 'static)) -> Self {
        let causes = || std::iter::successors(Some(error), |&error| error.source());
        let is_transient = causes().any(|cause| {
            cause
                .downcast_ref::<hyper::Error>()
                .is_some_and(hyper::Error::is_incomplete_message)
                || cause
                    .downcast_ref::<io::Error>()
                    .is_some_and(|io| io.kind() == io::ErrorKind::ConnectionReset)
        });

        Self {
            is_transient,
            ..Self::new(&causes().last().unwrap_or(error).to_string())
        }
    }
}

/// Support for the tests of this module's callers.
#[doc(hidden)]
pub mod testing {
    use http::{Request, Response};
    use kube::client::Body;

    /// A client of a server that answers each path and query with a code and a body, or never.
    pub fn client(answer: impl Fn(&str) -> Option<(u16, String)> + Send + 'static) -> kube::Client {
        let service = tower::service_fn(move |request: Request<Body>| {
            let answer = answer(&request.uri().to_string());
            async move {
                let Some((code, body)) = answer else {
                    return std::future::pending().await;
                };
                Response::builder()
                    .status(code)
                    .body(Body::from(body.into_bytes()))
            }
        });
        kube::Client::new(service, "default")
    }
}

#[cfg(test)]
mod tests {
    use super::testing::client;
    use super::*;

    #[tokio::test]
    async fn failures_name_their_cause_in_bounded_plain_text() {
        let long = format!(r#"{{"message": "{}"}}"#, "x".repeat(1500));
        for (code, body, message, is_transient) in [
            (
                200,
                "0".repeat(2001),
                "the answer is larger than 2000 bytes".to_owned(),
                false,
            ),
            (
                200,
                "<".to_owned(),
                "the answer is not JSON: expected value at line 1 column 1".to_owned(),
                false,
            ),
            (
                503,
                "<".to_owned(),
                "the server answered 503 Service Unavailable".to_owned(),
                true,
            ),
            (
                404,
                r#"{"message": "a\nb"}"#.to_owned(),
                text::escaped("a\nb").into_owned(),
                false,
            ),
            (
                500,
                long,
                "x".repeat(limits::FOREIGN_MESSAGE_LENGTH_MAX),
                true,
            ),
        ] {
            let client = client(move |_| Some((code, body.clone())));
            let error = send(&client, Request::new(Vec::new()), 2000)
                .await
                .unwrap_err();
            assert_eq!(
                error,
                RequestError {
                    message,
                    is_transient
                }
            );
        }
    }
}
