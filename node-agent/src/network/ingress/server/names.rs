//! Resolves host names outside of the cluster, with the machine's resolver.

use std::collections::HashMap;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs as _};
use std::sync::Arc;
use std::time::Instant;

use parking_lot::Mutex;
use tokio::sync::{OnceCell, Semaphore};

use crate::limits::{INGRESS_LOOKUP_TIMEOUT, INGRESS_LOOKUPS_AT_ONCE, INGRESS_NAME_KEPT_FOR};

/// Shared by the requests that wait for it, so that a slow name takes one thread.
type Answer = Arc<OnceCell<Vec<IpAddr>>>;

pub(super) struct Names {
    threads: Arc<Semaphore>,
    /// Only objects of the cluster choose the names, not clients.
    answers: Mutex<HashMap<String, Lookup>>,
}

struct Lookup {
    started: Instant,
    answer: Answer,
}

impl Names {
    pub(super) fn new() -> Self {
        Self {
            threads: Arc::new(Semaphore::new(INGRESS_LOOKUPS_AT_ONCE)),
            answers: Mutex::default(),
        }
    }

    /// Empty if the name has no address, or the resolver does not answer.
    pub(super) async fn resolve(&self, host: &str, port: u16) -> Vec<SocketAddr> {
        let answer = self.answer(host);
        let addresses = answer.get_or_init(async || {
            let found =
                tokio::time::timeout(INGRESS_LOOKUP_TIMEOUT, self.look_up(host.to_owned())).await;
            found.ok().flatten().unwrap_or_default()
        });
        addresses
            .await
            .iter()
            .map(|address| SocketAddr::new(*address, port))
            .collect()
    }

    fn answer(&self, host: &str) -> Answer {
        let mut answers = self.answers.lock();
        let is_fresh = |lookup: &Lookup| lookup.started.elapsed() < INGRESS_NAME_KEPT_FOR;
        if let Some(lookup) = answers.get(host).filter(|lookup| is_fresh(lookup)) {
            return lookup.answer.clone();
        }

        answers.retain(|_, lookup| is_fresh(lookup));
        let answer = Answer::default();
        let lookup = Lookup {
            started: Instant::now(),
            answer: answer.clone(),
        };
        answers.insert(host.to_owned(), lookup);
        answer
    }

    async fn look_up(&self, host: String) -> Option<Vec<IpAddr>> {
        let thread = self.threads.clone().acquire_owned().await.ok()?;
        let found = crate::io::spawn_blocking(move || {
            // A lookup cannot be cancelled, so it keeps its permit past the timeout.
            let _thread = thread;
            (host.as_str(), 0).to_socket_addrs()
        });
        Some(
            found
                .await
                .ok()?
                .ok()?
                .map(|address| address.ip())
                .collect(),
        )
    }
}
