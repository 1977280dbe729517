//! Fetches the Secrets that Ingresses name: certificates and passwords.
//!
//! An agent may read only Secrets that it can name, so it cannot watch all of them.

#![allow(clippy::disallowed_methods)]

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures::stream::{self, StreamExt as _};
use k8s_openapi::api::core::v1::Secret;
use kube::{Api, Client};
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};
use tokio_util::task::task_tracker::TaskTrackerToken;

use super::Served;
use crate::limits::{INGRESS_SECRET_REFRESH, INGRESS_SECRET_RETRY, INGRESS_SECRETS_AT_ONCE};
use crate::network::desired::{Desired, Group};
use crate::network::ingress::certificates::SecretName;
use crate::supervision::contain;

type Parse<T> = fn(&Secret) -> Result<T, String>;

pub(super) struct SecretPoller<'a> {
    client: Client,
    desired: &'a Desired,
    group: Group,
    /// Until the Secrets of the first list of Ingresses have been asked for.
    starting: Option<TaskTrackerToken>,
}

pub(super) struct Secrets<T> {
    pub known: BTreeMap<SecretName, Known<T>>,
    /// Why others are missing.
    pub problems: BTreeMap<SecretName, Problem>,
}

pub(super) struct Known<T> {
    secret: Arc<Secret>,
    pub content: T,
}

impl<'a> SecretPoller<'a> {
    pub(super) fn new(
        client: Client,
        desired: &'a Desired,
        group: Group,
        starting: TaskTrackerToken,
    ) -> Self {
        Self {
            client,
            desired,
            group,
            starting: Some(starting),
        }
    }

    /// Passes the usable Secrets on to the data plane. Never returns.
    pub(super) async fn keep<T>(
        mut self,
        mut served: watch::Receiver<Arc<Served>>,
        names: fn(&Served) -> BTreeSet<SecretName>,
        parse: Parse<T>,
        mut report: impl FnMut(&Served, &Secrets<T>),
    ) {
        let mut secrets = Secrets {
            known: BTreeMap::new(),
            problems: BTreeMap::new(),
        };
        let _ = served.changed().await;

        let give_up_at = Instant::now() + INGRESS_SECRET_RETRY;
        let mut refresh_at = Instant::now() + INGRESS_SECRET_REFRESH;
        loop {
            let current = served.borrow_and_update().clone();
            let names = names(&current);
            secrets.known.retain(|name, _| names.contains(name));
            secrets.problems.retain(|name, _| names.contains(name));

            let is_refresh = Instant::now() >= refresh_at;
            if is_refresh {
                refresh_at = Instant::now() + INGRESS_SECRET_REFRESH;
            }
            let wanted: Vec<SecretName> = names
                .into_iter()
                .filter(|name| is_refresh || !secrets.known.contains_key(name))
                .collect();

            let fetched = stream::iter(wanted).map(|name| fetch(&self.client, name, parse));
            let fetched: Vec<_> = fetched
                .buffer_unordered(INGRESS_SECRETS_AT_ONCE)
                .collect()
                .await;
            fetched
                .into_iter()
                .for_each(|(name, result)| secrets.apply(name, result));
            let usable = secrets
                .known
                .iter()
                .map(|(name, it)| (name.clone(), it.secret.clone()));
            self.desired.set(self.group.clone(), usable);
            report(&current, &secrets);

            // A successor that lacks a Secret would serve worse than its predecessor.
            let is_unavailable = |problem: &Problem| matches!(problem, Problem::Unavailable(_));
            let is_incomplete = secrets.problems.values().any(is_unavailable);
            if !is_incomplete || Instant::now() >= give_up_at {
                self.starting = None;
            }

            let retry_at = Instant::now() + INGRESS_SECRET_RETRY;
            let next = if secrets.problems.is_empty() {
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
    fn apply(&mut self, name: SecretName, result: Result<Known<T>, Problem>) {
        let problem = match result {
            Ok(new) => {
                self.problems.remove(&name);
                // The data plane would parse an equal copy again.
                if self
                    .known
                    .get(&name)
                    .is_none_or(|old| old.secret != new.secret)
                {
                    self.known.insert(name, new);
                }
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
) -> (SecretName, Result<Known<T>, Problem>) {
    let secret = Api::<Secret>::namespaced(client.clone(), &name.0)
        .get_opt(&name.1)
        .await;
    let content = match secret {
        Ok(Some(secret)) => contain(|| parse(&secret))
            .unwrap_or_else(|panic| Err(panic.to_string()))
            .map(|content| Known {
                secret: Arc::new(secret),
                content,
            })
            .map_err(Problem::Unusable),
        Ok(None) => Err(Problem::Absent),
        Err(error) => Err(Problem::Unavailable(error.to_string())),
    };
    (name, content)
}
