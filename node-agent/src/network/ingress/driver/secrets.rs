//! Fetches the Secrets that Ingresses name: certificates and passwords.
//!
//! An agent may read only Secrets that it can name, so it cannot watch all of them.

#![allow(clippy::disallowed_methods, reason = "reads the clock")]

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures::stream::{self, StreamExt as _};
use k8s_openapi::api::core::v1::Secret;
use kube::{Api, Client};
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

use super::Served;
use crate::limits::{INGRESS_SECRET_REFRESH, INGRESS_SECRET_RETRY, INGRESS_SECRETS_AT_ONCE};
use crate::network::ingress::certificates::SecretName;
use crate::supervision::contain;

type Parse<T> = fn(&Secret) -> Result<T, String>;

pub(super) struct SecretPoller<T> {
    client: Client,
    parse: Parse<T>,
    secrets: Secrets<T>,
}

pub(super) struct Secrets<T> {
    pub known: BTreeMap<SecretName, Arc<T>>,
    /// Why others are missing.
    pub problems: BTreeMap<SecretName, Problem>,
}

impl<T> SecretPoller<T> {
    pub(super) fn new(client: Client, parse: Parse<T>) -> Self {
        Self {
            client,
            parse,
            secrets: Secrets {
                known: BTreeMap::new(),
                problems: BTreeMap::new(),
            },
        }
    }

    /// Never returns.
    pub(super) async fn keep(
        mut self,
        mut served: watch::Receiver<Arc<Served>>,
        names: fn(&Served) -> BTreeSet<SecretName>,
        mut publish: impl FnMut(&Served, &Secrets<T>),
    ) {
        let mut refresh_at = Instant::now() + INGRESS_SECRET_REFRESH;
        loop {
            let current = served.borrow_and_update().clone();
            let names = names(&current);
            self.secrets.known.retain(|name, _| names.contains(name));
            self.secrets.problems.retain(|name, _| names.contains(name));

            let is_refresh = Instant::now() >= refresh_at;
            if is_refresh {
                refresh_at = Instant::now() + INGRESS_SECRET_REFRESH;
            }
            let wanted: Vec<SecretName> = names
                .into_iter()
                .filter(|name| is_refresh || !self.secrets.known.contains_key(name))
                .collect();

            let fetched = stream::iter(wanted).map(|name| fetch(&self.client, name, self.parse));
            let fetched: Vec<_> = fetched
                .buffer_unordered(INGRESS_SECRETS_AT_ONCE)
                .collect()
                .await;
            fetched
                .into_iter()
                .for_each(|(name, result)| self.secrets.apply(name, result));
            publish(&current, &self.secrets);

            let retry_at = Instant::now() + INGRESS_SECRET_RETRY;
            let next = if self.secrets.problems.is_empty() {
                refresh_at
            } else {
                refresh_at.min(retry_at)
            };
            tokio::select! {
                _ = served.changed() => {}
                () = sleep_until(next) => {}
            }
        }
    }
}

impl<T> Secrets<T> {
    fn apply(&mut self, name: SecretName, result: Result<T, Problem>) {
        let problem = match result {
            Ok(content) => {
                self.problems.remove(&name);
                self.known.insert(name, Arc::new(content));
                return;
            }
            Err(problem) => problem,
        };

        // The last known content stays in use while the API is unavailable.
        if !matches!(problem, Problem::Unavailable(_)) {
            self.known.remove(&name);
        }
        if self.problems.get(&name) != Some(&problem) {
            let (namespace, secret) = &name;
            tracing::warn!(
                namespace,
                secret,
                problem = problem.why(),
                "cannot use a Secret of an Ingress"
            );
            self.problems.insert(name, problem);
        }
    }
}

#[derive(PartialEq)]
pub(super) enum Problem {
    /// The API cannot say, so the older content is still good.
    Unavailable(String),
    Absent,
    Unusable(String),
}

impl Problem {
    pub(super) fn why(&self) -> &str {
        match self {
            Self::Unavailable(why) | Self::Unusable(why) => why,
            Self::Absent => "the Secret does not exist",
        }
    }
}

async fn fetch<T>(
    client: &Client,
    name: SecretName,
    parse: Parse<T>,
) -> (SecretName, Result<T, Problem>) {
    let secret = Api::<Secret>::namespaced(client.clone(), &name.0)
        .get_opt(&name.1)
        .await;
    let content = match secret {
        Ok(Some(secret)) => contain(|| parse(&secret))
            .unwrap_or_else(|panic| Err(panic.to_string()))
            .map_err(Problem::Unusable),
        Ok(None) => Err(Problem::Absent),
        Err(error) => Err(Problem::Unavailable(error.to_string())),
    };
    (name, content)
}
