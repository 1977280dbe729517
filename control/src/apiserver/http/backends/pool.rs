//! Keeps one HTTP client for each server of a webhook or an aggregated API, with its connections.
//!
//! A client serves one server with one set of TLS settings. So a new `caBundle`, URL or endpoint
//! takes effect with the next request, and the old connections expire.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use axum::body::Body;
use kontiki_http_client::{Client, Connector, Pooling};
use parking_lot::Mutex;
use rustls::ClientConfig;
use tokio::time::Instant;

use super::services::Server;
use crate::limits;

#[derive(Default)]
pub(crate) struct Pool(Mutex<HashMap<Remote, Arc<Clients>>>);

/// What TLS settings are made from.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Trust {
    /// The PEM bundle that signs the server's certificate; empty for the system's authorities.
    pub authority: Vec<u8>,
    /// Whether the server's certificate is verified.
    pub is_verified: bool,
    /// Whether this server proves itself by a certificate.
    pub sends_certificate: bool,
}

/// The other end of a connection.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Remote {
    pub trust: Trust,
    /// The authority of the URL.
    pub authority: String,
    /// `None` unless the URL names a Service.
    pub backend: Option<Backend>,
}

/// One of the servers behind a Service.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Backend {
    pub namespace: String,
    pub server: Server,
    pub port: u16,
}

pub(crate) struct Clients {
    pub pooled: Client<Body>,
    /// Opens a connection for each request.
    pub unpooled: Client<Body>,
    /// Until then, `pooled` has no idle connection.
    pub has_answered: AtomicBool,
    connector: Connector,
    /// Where the client certificate comes from.
    identity: Option<Arc<ClientConfig>>,
    made: Instant,
}

impl Clients {
    fn new(connector: Connector, identity: Option<Arc<ClientConfig>>, made: Instant) -> Self {
        let pooling = Pooling {
            idle_max: limits::OUTGOING_IDLE_MAX,
            idle_timeout: limits::OUTGOING_IDLE_TIMEOUT,
        };

        Self {
            pooled: Client::new(connector.clone(), pooling),
            unpooled: Client::new(connector.clone(), Pooling::NONE),
            has_answered: AtomicBool::new(false),
            connector,
            identity,
            made,
        }
    }
}

impl Pool {
    /// The clients for a server, for which `connect` is called if there are none. They expire, so
    /// that a change of the system's authorities or of DNS is noticed, and so is a certificate that
    /// has expired.
    pub(crate) fn clients<E>(
        &self,
        remote: &Remote,
        identity: Option<Arc<ClientConfig>>,
        now: Instant,
        connect: impl FnOnce(Option<&ClientConfig>) -> Result<Connector, E>,
    ) -> Result<Arc<Clients>, E> {
        let is_recent = |clients: &Clients| now - clients.made < limits::OUTGOING_TLS_AGE_MAX;
        let is_ours = |clients: &Clients| {
            clients.identity.as_ref().map(Arc::as_ptr) == identity.as_ref().map(Arc::as_ptr)
        };

        // Held while `connect` runs: requests with clients of their own could not share connections.
        let mut all = self.0.lock();
        if let Some(clients) = all.get(remote).filter(|it| is_recent(it) && is_ours(it)) {
            return Ok(clients.clone());
        }

        let connector = connect(identity.as_deref())?;
        let clients = Arc::new(Clients::new(connector, identity, now));
        all.retain(|_, clients| is_recent(clients));
        all.insert(remote.clone(), clients.clone());
        Ok(clients)
    }

    /// Closes the idle connections to a server that has failed to answer: they are probably dead
    /// too.
    pub(crate) fn forget(&self, remote: &Remote) {
        if let Some(old) = self.0.lock().get_mut(remote) {
            *old = Clients::new(old.connector.clone(), old.identity.clone(), old.made).into();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    #[test]
    fn clients_are_built_once_per_authority_until_they_expire() {
        let (pool, built) = (Pool::default(), Cell::new(0));
        let count = |authority: &str, now| {
            let remote = Remote {
                trust: Trust {
                    authority: authority.into(),
                    is_verified: true,
                    sends_certificate: false,
                },
                authority: "hook.example".to_owned(),
                backend: None,
            };
            let connect = |_: Option<&ClientConfig>| {
                built.set(built.get() + 1);
                Ok::<_, ()>(Connector::unverified())
            };
            pool.clients(&remote, None, now, connect).unwrap();
            built.get()
        };

        let start = Instant::now();
        assert_eq!(
            ["a", "a", "b", "a"].map(|authority| count(authority, start)),
            [1, 1, 2, 2]
        );
        assert_eq!(count("a", start + limits::OUTGOING_TLS_AGE_MAX), 3);
        assert_eq!(pool.0.lock().len(), 1);
    }
}
