//! The Kubernetes client of commands, which repeats a request only if that cannot apply it twice.
//!
//! `kube` has such a layer, but it also repeats a write after a 504, or after a 503 from a proxy.
//! Both may follow a write that has taken effect. This layer keeps its delays, and its limit.

use anyhow::{Context as _, Result};
use http::header::RETRY_AFTER;
use http::{Request, Response, StatusCode};
use kube::Client;
use kube::client::Body;
use kube::client::retry::RetryPolicy;
use tower::BoxError;
use tower::retry::{Policy, Retry};

/// Makes a client that waits for a busy server, or for an election.
pub fn client(mut config: kube::Config) -> Result<Client> {
    config.default_retry = false;
    let once = Client::try_from(config).context("invalid kubeconfig")?;
    Ok(with_retries(once))
}

fn with_retries(once: Client) -> Client {
    let namespace = once.default_namespace().to_owned();
    let send = tower::service_fn(move |request| {
        let once = once.clone();
        async move { once.send(request).await.map_err(BoxError::from) }
    });

    let policy = AtMostOnce(RetryPolicy::server_retry());
    Client::new(Retry::new(policy, send), namespace)
}

#[derive(Clone)]
struct AtMostOnce(RetryPolicy);

impl Policy<Request<Body>, Response<Body>, BoxError> for AtMostOnce {
    type Future = tokio::time::Sleep;

    fn retry(
        &mut self,
        request: &mut Request<Body>,
        result: &mut Result<Response<Body>, BoxError>,
    ) -> Option<Self::Future> {
        if request.method().is_safe() || result.as_ref().is_ok_and(has_had_no_effect) {
            self.0.retry(request, result)
        } else {
            None
        }
    }

    fn clone_request(&mut self, request: &Request<Body>) -> Option<Request<Body>> {
        Policy::<_, Response<Body>, BoxError>::clone_request(&mut self.0, request)
    }
}

fn has_had_no_effect(response: &Response<Body>) -> bool {
    match response.status() {
        StatusCode::SERVICE_UNAVAILABLE => response.headers().contains_key(RETRY_AFTER),
        status => status.is_client_error(),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};

    use super::*;

    /// Counts the requests that reach a server whose first answer has this code.
    async fn arrivals(method: &str, code: u16, has_retry_after: bool) -> usize {
        let count = Arc::new(AtomicUsize::new(0));
        let arrived = count.clone();
        let server = tower::service_fn(move |_: Request<Body>| {
            let is_first = arrived.fetch_add(1, Ordering::Relaxed) == 0;
            let mut response = Response::builder().status(if is_first { code } else { 200 });
            if has_retry_after {
                response = response.header(RETRY_AFTER, 0);
            }
            std::future::ready(response.body(Body::empty()))
        });

        let request = Request::builder().method(method).uri("/");
        let request = request.body(Body::from(b"{}".to_vec())).unwrap();
        let client = with_retries(Client::new(server, "default"));
        client.send(request).await.unwrap();
        count.load(Ordering::Relaxed)
    }

    #[tokio::test]
    async fn a_write_that_may_have_taken_effect_is_not_repeated() {
        for method in ["POST", "PUT", "PATCH", "DELETE"] {
            for code in [500, 503, 504] {
                assert_eq!(arrivals(method, code, false).await, 1, "{method} {code}");
            }
        }
    }

    #[tokio::test]
    async fn reads_and_writes_without_effect_are_repeated() {
        assert_eq!(arrivals("GET", 503, false).await, 2);
        assert_eq!(arrivals("GET", 504, false).await, 2);
        assert_eq!(arrivals("POST", 429, false).await, 2);
        assert_eq!(arrivals("POST", 503, true).await, 2);
    }
}
