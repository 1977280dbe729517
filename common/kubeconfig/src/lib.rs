//! Turns a kubeconfig into the settings of a client that connects directly.
//!
//! `kube` applies `HTTPS_PROXY` to every kubeconfig. On a node, that variable is meant for pulls: a
//! proxy rarely reaches the cluster, and its outage must not become the cluster's.

use std::path::Path;

use kube::config::{KubeConfigOptions, Kubeconfig, KubeconfigError};

/// Keeps `kube` from parsing the environment, whose value it may refuse.
const PLACEHOLDER: &str = "http://unused.invalid/";

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    Invalid(#[from] KubeconfigError),
    #[error("proxy-url is not supported: Kontiki connects to servers directly")]
    Proxy,
}

/// Unlike `kube`, it does not quote the lines around a mistake, which may hold a key or a token.
///
/// # Errors
/// If the file cannot be read or parsed.
pub fn read(path: impl AsRef<Path>) -> Result<Kubeconfig, std::io::Error> {
    Kubeconfig::read_from(path).map_err(|error| match error {
        KubeconfigError::ReadConfig(error, _) => error,
        KubeconfigError::Parse(error) => {
            let line = error.location().map(|at| format!(" in line {}", at.line()));
            std::io::Error::other(format!("invalid kubeconfig{}", line.unwrap_or_default()))
        }
        other => std::io::Error::other(other),
    })
}

/// A client with these settings repeats no request.
///
/// # Errors
/// If the selected context is incomplete, or its cluster asks for a proxy.
pub async fn direct(
    mut file: Kubeconfig,
    options: &KubeConfigOptions,
) -> Result<kube::Config, Error> {
    for cluster in file
        .clusters
        .iter_mut()
        .filter_map(|named| named.cluster.as_mut())
    {
        if cluster.proxy_url.as_deref().is_none_or(str::is_empty) {
            cluster.proxy_url = Some(PLACEHOLDER.to_owned());
        }
    }

    let mut config = kube::Config::from_custom_kubeconfig(file, options).await?;
    // `kube` would repeat a write after a 504, although that write may have taken effect.
    config.default_retry = false;

    match config.proxy_url.take() {
        Some(url) if url != PLACEHOLDER => Err(Error::Proxy),
        _ => Ok(config),
    }
}
