//! Fetches the certificates of Ingresses.
//!
//! An agent may read only Secrets that it can name, so it cannot watch all of them.

#![allow(clippy::disallowed_methods, reason = "reads the clock")]

use std::collections::BTreeMap;
use std::sync::Arc;

use futures::stream::{self, StreamExt as _};
use k8s_openapi::api::core::v1::Secret;
use kube::{Api, Client};
use rustls::crypto::ring::default_provider;
use rustls::sign::CertifiedKey;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

use super::Served;
use crate::limits::{INGRESS_SECRET_REFRESH, INGRESS_SECRET_RETRY, INGRESS_SECRETS_AT_ONCE};
use crate::network::ingress::certificates::{Certificates, SecretName, parse, secret_names};
use crate::supervision::contain;

pub(crate) struct Keeper {
    client: Client,
    fallback: Arc<CertifiedKey>,
    published: watch::Sender<Arc<Certificates>>,
    known: BTreeMap<SecretName, Arc<CertifiedKey>>,
    /// Why others are missing.
    problems: BTreeMap<SecretName, String>,
}

impl Keeper {
    pub(crate) fn new(
        client: Client,
        fallback: Arc<CertifiedKey>,
        published: watch::Sender<Arc<Certificates>>,
    ) -> Self {
        Self { client, fallback, published, known: BTreeMap::new(), problems: BTreeMap::new() }
    }

    /// Never returns.
    pub(super) async fn keep(mut self, mut served: watch::Receiver<Arc<Served>>) {
        let mut refresh_at = Instant::now() + INGRESS_SECRET_REFRESH;
        loop {
            let current = served.borrow_and_update().clone();
            let ingresses = || current.ingresses.iter().map(|ingress| &**ingress);
            let names = secret_names(ingresses());
            self.known.retain(|name, _| names.contains(name));
            self.problems.retain(|name, _| names.contains(name));
            let is_refresh = Instant::now() >= refresh_at;
            if is_refresh {
                refresh_at = Instant::now() + INGRESS_SECRET_REFRESH;
            }
            let wanted: Vec<SecretName> =
                names.into_iter().filter(|name| is_refresh || !self.known.contains_key(name)).collect();
            let fetched = stream::iter(wanted).map(|name| fetch(&self.client, name));
            let fetched: Vec<_> = fetched.buffer_unordered(INGRESS_SECRETS_AT_ONCE).collect().await;
            fetched.into_iter().for_each(|(name, result)| self.apply(name, result));
            let certificates = Certificates::new(ingresses(), &current.owners, &self.known, self.fallback.clone());
            self.published.send_replace(Arc::new(certificates));
            let retry_at = Instant::now() + INGRESS_SECRET_RETRY;
            let next = if self.problems.is_empty() { refresh_at } else { refresh_at.min(retry_at) };
            tokio::select! {
                _ = served.changed() => {}
                () = sleep_until(next) => {}
            }
        }
    }

    fn apply(&mut self, name: SecretName, result: Result<CertifiedKey, Problem>) {
        let problem = match result {
            Ok(certificate) => {
                self.problems.remove(&name);
                self.known.insert(name, Arc::new(certificate));
                return;
            }
            Err(Problem::Unavailable(why)) => why,
            Err(Problem::Unusable(why)) => {
                self.known.remove(&name);
                why
            }
        };
        if self.problems.get(&name) != Some(&problem) {
            let (namespace, secret) = &name;
            tracing::warn!(namespace, secret, problem, "cannot use the certificate of an Ingress");
            self.problems.insert(name, problem);
        }
    }
}

enum Problem {
    /// The API cannot say, so an older certificate is still good.
    Unavailable(String),
    Unusable(String),
}

async fn fetch(client: &Client, name: SecretName) -> (SecretName, Result<CertifiedKey, Problem>) {
    let secret = Api::<Secret>::namespaced(client.clone(), &name.0).get_opt(&name.1).await;
    let certificate = match secret {
        Ok(Some(secret)) => {
            let parsed = contain(|| parse(&secret, &default_provider()));
            parsed.unwrap_or_else(|panic| Err(panic.to_string())).map_err(Problem::Unusable)
        }
        Ok(None) => Err(Problem::Unusable("the Secret does not exist".to_owned())),
        Err(error) => Err(Problem::Unavailable(error.to_string())),
    };
    (name, certificate)
}
