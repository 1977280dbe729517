//! Asks the servers which built-in parts the cluster has turned off.

use kontiki_rules::parts::{Disabled, PATH};
use kube::Client;

use super::api_backoff::retry;

/// Waits for an answer.
pub(crate) async fn fetch(client: &Client) -> Disabled {
    let ask = || async {
        let request = http::Request::get(PATH).body(Vec::new());
        match client
            .request::<String>(request.expect("the path is valid"))
            .await
        {
            // Older servers and kube-apiserver do not know the path.
            Err(kube::Error::Api(status)) if matches!(status.code, 403 | 404) => Ok(String::new()),
            answer => answer,
        }
    };

    let disabled = Disabled::from_text(&retry("ask which parts are disabled", ask).await);
    if !disabled.is_empty() {
        tracing::info!(%disabled, "the cluster has turned off built-in parts");
    }
    disabled
}
