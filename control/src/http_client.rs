//! How the control plane connects to outside servers.

use std::sync::{Arc, LazyLock};

use kontiki_http_client::{Connector, Proxies};
use rustls::ClientConfig;

pub(crate) static PROXIES: LazyLock<Arc<Proxies>> =
    LazyLock::new(|| Proxies::from_environment().into());

/// Makes the connector for a webhook or an identity provider at a URL. As in Kubernetes,
/// `HTTPS_PROXY` applies. It may be meant only for pulls, so the server is tried directly while the
/// proxy cannot be reached.
pub(crate) fn to_outside(tls: ClientConfig) -> Connector {
    let tls = Arc::new(tls);
    Connector::new(tls.clone(), tls, PROXIES.clone()).falling_back()
}
