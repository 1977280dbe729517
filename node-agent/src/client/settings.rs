//! Asks the servers for the cluster's settings: which built-in parts it has turned off, and its DNS
//! domain. Both functions wait for an answer.

use kontiki_rules::parts::{DOMAIN_PATH, Disabled, PATH};
use kube::Client;

use super::api_backoff::retry;

/// Why a server does not tell a setting. Older servers and kube-apiserver do not know the paths.
#[derive(Debug, thiserror::Error)]
#[error("the API answers {code} for {path}: {message}")]
struct Untold {
    path: &'static str,
    code: u16,
    message: String,
}

pub(crate) async fn fetch_disabled(client: &Client) -> Disabled {
    let text = retry("ask which parts are disabled", || ask(client, PATH)).await;

    let disabled = Disabled::from_text(&text.unwrap_or_default());
    if !disabled.is_empty() {
        tracing::info!(%disabled, "the cluster has turned off built-in parts");
    }
    disabled
}

/// Returns `default` if the servers have no `--cluster-domain`, or do not tell it.
pub(crate) async fn fetch_domain(client: &Client, default: &str) -> String {
    match retry("ask for the cluster's domain", || ask(client, DOMAIN_PATH)).await {
        Ok(domain) if !domain.is_empty() => return domain,
        Ok(_) => {}
        Err(cause) => tracing::warn!(%cause, "cannot learn the cluster's domain; using {default}"),
    }
    default.to_owned()
}

/// The outer error is worth another attempt, and the inner one is not.
async fn ask(client: &Client, path: &'static str) -> kube::Result<Result<String, Untold>> {
    let request = http::Request::get(path).body(Vec::new());
    match client.request(request.expect("the path is valid")).await {
        Err(kube::Error::Api(status)) if matches!(status.code, 403 | 404) => Ok(Err(Untold {
            path,
            code: status.code,
            message: status.message,
        })),
        answer => answer.map(Ok),
    }
}

#[cfg(test)]
mod tests {
    use std::io;

    use kube::client::Body;
    use serde_json::{Value, json};

    use super::*;

    /// Returns the domain that follows from this answer, and the warnings.
    async fn domain(code: u16, body: Value) -> (String, String) {
        let server = tower::service_fn(move |_: http::Request<Body>| {
            let mut response = http::Response::new(Body::from(body.to_string().into_bytes()));
            *response.status_mut() = code.try_into().unwrap();
            std::future::ready(io::Result::Ok(response))
        });
        let log = tempfile::NamedTempFile::new().unwrap();
        let subscriber = tracing_subscriber::fmt()
            .with_max_level(tracing::Level::WARN)
            .with_writer(log.reopen().unwrap());
        let _guard = tracing::subscriber::set_default(subscriber.finish());

        let domain = fetch_domain(&Client::new(server, "a"), "cluster.local").await;
        (domain, io::read_to_string(log).unwrap())
    }

    #[tokio::test]
    async fn only_a_domain_that_is_not_told_gets_a_warning() {
        for (told, expected) in [("example.org", "example.org"), ("", "cluster.local")] {
            assert_eq!(
                domain(200, json!(told)).await,
                (expected.to_owned(), String::new())
            );
        }

        for code in [403, 404] {
            let status = json!({"status": "Failure", "code": code, "message": "not here"});
            let (domain, log) = domain(code, status).await;

            assert_eq!(domain, "cluster.local");
            assert_eq!(log.lines().count(), 1, "{log}");
            assert!(
                log.contains(&format!("{code} for {DOMAIN_PATH}: not here")),
                "{log}"
            );
        }
    }
}
