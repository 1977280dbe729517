//! The client of a webhook that a kubeconfig describes, which reviews tokens or requests for the
//! API server.

use std::error::Error;
use std::path::{Path, PathBuf};
use std::time::Duration;

use http::header::{ACCEPT, CONTENT_TYPE};
use http::uri::PathAndQuery;
use http::{Request, Uri};
use kontiki_http_client::{Client, Pooling};
use kontiki_informers::json_request;
use kontiki_informers::json_request::RequestError;
use kontiki_rules::backoff::Backoff;
use kontiki_tls::verifier::of_servers;
use kontiki_tls::{Roots, unverified};
use kube::client::ConfigExt as _;
use kube::config::KubeConfigOptions;
use serde_json::Value;

use crate::http_client::to_outside;
use crate::limits;

pub(crate) struct ReviewWebhook {
    pub(super) client: kube::Client,
    pub(super) path: PathAndQuery,
}

/// A webhook's kubeconfig is unusable.
#[derive(Debug, thiserror::Error)]
#[error("{}: {cause}", path.display())]
pub(crate) struct KubeconfigError {
    path: PathBuf,
    cause: Box<dyn Error + Send + Sync>,
}

impl ReviewWebhook {
    pub(crate) async fn open(kubeconfig: &Path) -> Result<Self, KubeconfigError> {
        Self::read(kubeconfig)
            .await
            .map_err(|cause| KubeconfigError {
                path: kubeconfig.to_owned(),
                cause,
            })
    }

    async fn read(kubeconfig: &Path) -> Result<Self, Box<dyn Error + Send + Sync>> {
        let file = kontiki_kubeconfig::read(kubeconfig)?;
        let mut config = kontiki_kubeconfig::direct(file, &KubeConfigOptions::default()).await?;
        if !matches!(config.cluster_url.scheme_str(), Some("http" | "https")) {
            return Err("server: must start with https:// or http://".into());
        }

        // The client would append a slash to a path in the server's URL.
        let mut url = config.cluster_url.into_parts();
        let root = PathAndQuery::from_static("/");
        let path = url.path_and_query.replace(root.clone()).unwrap_or(root);
        config.cluster_url = Uri::from_parts(url)?;

        Ok(Self {
            client: client(&config)?,
            path,
        })
    }

    /// Posts a review, and returns the answer. Transient failures are retried within `timeout`.
    pub(crate) async fn post(
        &self,
        review: &[u8],
        timeout: Duration,
    ) -> Result<Value, RequestError> {
        let attempts = async {
            let mut backoff = Backoff::new(limits::REVIEW_RETRY_FIRST, limits::REVIEW_RETRY_MAX);
            for _ in 1..limits::REVIEW_ATTEMPTS_MAX {
                match self.attempt(review).await {
                    Err(error) if error.is_transient => {
                        tokio::time::sleep(backoff.next_delay()).await
                    }
                    done => return done,
                }
            }
            self.attempt(review).await
        };

        tokio::time::timeout(timeout, attempts)
            .await
            .unwrap_or_else(|_| Err(RequestError::new("no answer in time")))
    }

    async fn attempt(&self, review: &[u8]) -> Result<Value, RequestError> {
        let request = Request::post(self.path.clone()).header(CONTENT_TYPE, "application/json");
        let request = request
            .header(ACCEPT, "application/json")
            .body(review.to_vec());
        let request = request.expect("the path and the headers are valid");
        json_request::send(&self.client, request, limits::REVIEW_ANSWER_SIZE_MAX).await
    }
}

/// `kube` supplies the credentials. Its own connections would refuse certificates that Go accepts.
fn client(config: &kube::Config) -> Result<kube::Client, Box<dyn Error + Send + Sync>> {
    let verifier = match &config.root_cert {
        _ if config.accept_invalid_certs => unverified::verifier(kontiki_tls::provider()),
        Some(roots) => of_servers(Roots::of_readable(roots.iter().cloned().map(Into::into))?),
        None => of_servers(Roots::of_system()),
    };

    // Without this, `kube` would insist on the system's authorities even for `http`.
    let mut for_identity = config.clone();
    for_identity.root_cert = Some(Vec::new());
    let mut tls = kontiki_tls::client(verifier, None);
    tls.client_auth_cert_resolver = for_identity
        .rustls_client_config()?
        .client_auth_cert_resolver;

    let connector = to_outside(tls).with_server_name(config.tls_server_name.clone());
    let client = Client::new(connector, Pooling::default());
    let service = tower::ServiceBuilder::new()
        .layer(config.base_uri_layer())
        .option_layer(config.auth_layer()?)
        .layer(config.extra_headers_layer()?)
        .service_fn(move |request: Request<kube::client::Body>| {
            let client = client.clone();
            async move { client.send(request).await.map_err(tower::BoxError::from) }
        });
    Ok(kube::Client::new(service, ""))
}
