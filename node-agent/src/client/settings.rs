//! Asks the servers for the cluster's settings: which built-in parts it has turned off, and its DNS
//! domain. Both functions wait for an answer.

use kontiki_rules::parts::{DOMAIN_PATH, Disabled, PATH};
use kube::Client;

use super::api_backoff::retry;

pub(crate) async fn fetch_disabled(client: &Client) -> Disabled {
    let text = retry("ask which parts are disabled", || ask(client, PATH)).await;

    let disabled = Disabled::from_text(&text);
    if !disabled.is_empty() {
        tracing::info!(%disabled, "the cluster has turned off built-in parts");
    }
    disabled
}

/// Returns `None` if the servers have no `--cluster-domain`.
pub(crate) async fn fetch_domain(client: &Client) -> Option<String> {
    let domain = retry("ask for the cluster's domain", || ask(client, DOMAIN_PATH)).await;
    (!domain.is_empty()).then_some(domain)
}

async fn ask(client: &Client, path: &str) -> kube::Result<String> {
    let request = http::Request::get(path).body(Vec::new());
    match client.request(request.expect("the path is valid")).await {
        // Older servers and kube-apiserver do not know the path.
        Err(kube::Error::Api(status)) if matches!(status.code, 403 | 404) => Ok(String::new()),
        answer => answer,
    }
}
