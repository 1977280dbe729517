//! How the control plane connects to outside servers.

use std::sync::{Arc, LazyLock};

use kontiki_http_client::{Connector, Proxies};
use rustls::ClientConfig;

/// For a webhook or an identity provider at a URL. As in Kubernetes, `HTTPS_PROXY` applies. It may be
/// meant only for pulls, so a server that the proxy does not reach is tried directly.
pub(crate) fn to_outside(tls: ClientConfig) -> Connector {
    static PROXIES: LazyLock<Arc<Proxies>> = LazyLock::new(|| Proxies::from_environment().into());

    let tls = Arc::new(tls);
    Connector::new(tls.clone(), tls, PROXIES.clone()).falling_back()
}
