//! Keeps the connections to webhooks and aggregated API servers for their next requests, and their
//! TLS settings.
//!
//! A connection is reused only for the same server with the same settings. So a new `caBundle`, URL
//! or endpoint takes effect with the next request, and the old connections expire. It returns to
//! the pool when its response has been read to the end; one whose request failed or timed out never
//! does.

#![allow(
    clippy::disallowed_methods,
    reason = "reads the clock and spawns tasks"
)]

use std::collections::HashMap;
use std::sync::{Arc, Weak};

use axum::body::Body;
use hyper::client::conn::http1::SendRequest;
use parking_lot::Mutex;
use rustls::ClientConfig;
use tokio::time::Instant;

use super::services::Server;
use crate::limits;

#[derive(Default)]
pub(crate) struct Pool {
    settings: Mutex<HashMap<Trust, Settings>>,
    idle: Arc<Mutex<Idle>>,
}

/// What TLS settings are made from.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Trust {
    /// The PEM bundle that signs the server's certificate; empty for the system's authorities.
    pub authority: Vec<u8>,
    /// Whether the server's certificate is verified.
    pub is_verified: bool,
    /// Whether this server proves itself by a certificate.
    pub names_us: bool,
}

struct Settings {
    tls: Arc<ClientConfig>,
    /// Where its client certificate comes from.
    identity: Option<Arc<ClientConfig>>,
    made: Instant,
}

/// The other end of a connection.
pub(crate) struct Remote {
    pub tls: Arc<ClientConfig>,
    /// The name of the certificate. For a Service, it includes the namespace of the pod.
    pub host: String,
    pub server: Server,
    pub port: u16,
}

#[derive(Default)]
struct Idle {
    /// With the time of their last use, the oldest first.
    connections: Vec<(Remote, SendRequest<Body>, Instant)>,
    is_swept: bool,
}

impl Pool {
    /// The settings for a trust, which `make` builds if necessary. They expire, and their
    /// connections with them, so that a change of the system's authorities or of DNS is noticed,
    /// and so is a certificate that has expired.
    pub(crate) fn tls(
        &self,
        trust: &Trust,
        identity: Option<Arc<ClientConfig>>,
        now: Instant,
        make: impl FnOnce(Option<&ClientConfig>) -> Result<ClientConfig, String>,
    ) -> Result<Arc<ClientConfig>, String> {
        let is_recent = |settings: &Settings| now - settings.made < limits::OUTGOING_TLS_AGE_MAX;
        let is_ours = |settings: &Settings| {
            settings.identity.as_ref().map(Arc::as_ptr) == identity.as_ref().map(Arc::as_ptr)
        };
        // Held while `make` runs: requests with settings of their own could not share connections.
        let mut all = self.settings.lock();
        if let Some(settings) = all
            .get(trust)
            .filter(|settings| is_recent(settings) && is_ours(settings))
        {
            return Ok(settings.tls.clone());
        }
        let tls = Arc::new(make(identity.as_deref())?);
        all.retain(|_, settings| is_recent(settings));
        all.insert(
            trust.clone(),
            Settings {
                tls: tls.clone(),
                identity,
                made: now,
            },
        );
        Ok(tls)
    }

    /// The most recently used connection, which is the least likely to be closed.
    pub(crate) fn take(&self, remote: &Remote) -> Option<SendRequest<Body>> {
        let connections = &mut self.idle.lock().connections;
        connections.retain(|(_, sender, _)| !sender.is_closed());
        let at = connections
            .iter()
            .rposition(|(other, ..)| other.is(remote))?;
        Some(connections.remove(at).1)
    }

    /// Closes the idle connections to a server that has failed to answer on one: they are probably
    /// dead too.
    pub(crate) fn forget(&self, remote: &Remote) {
        self.idle
            .lock()
            .connections
            .retain(|(other, ..)| !other.is(remote));
    }

    /// Keeps a connection, once its current response has ended.
    pub(crate) fn keep(&self, remote: Remote, mut sender: SendRequest<Body>) {
        let idle = Arc::downgrade(&self.idle);
        tokio::spawn(async move {
            if sender.ready().await.is_ok()
                && idle
                    .upgrade()
                    .is_some_and(|idle| idle.lock().push(remote, sender))
            {
                sweep(idle).await;
            }
        });
    }
}

impl Remote {
    fn is(&self, other: &Self) -> bool {
        let Self {
            tls,
            host,
            server,
            port,
        } = self;
        Arc::ptr_eq(tls, &other.tls)
            && (port, server, host) == (&other.port, &other.server, &other.host)
    }
}

impl Idle {
    /// Returns whether the caller has to [`sweep`].
    fn push(&mut self, remote: Remote, sender: SendRequest<Body>) -> bool {
        if self.connections.len() == limits::OUTGOING_IDLE_MAX {
            self.connections.remove(0);
        }
        self.connections.push((remote, sender, Instant::now()));
        !std::mem::replace(&mut self.is_swept, true)
    }

    /// Closes the expired connections, and returns when the next expires.
    fn expire(&mut self, now: Instant) -> Option<Instant> {
        self.connections
            .retain(|(.., used)| now - *used < limits::OUTGOING_IDLE_TIMEOUT);
        self.is_swept = !self.connections.is_empty();
        self.connections
            .first()
            .map(|(.., used)| *used + limits::OUTGOING_IDLE_TIMEOUT)
    }
}

/// Runs while there are idle connections.
async fn sweep(idle: Weak<Mutex<Idle>>) {
    while let Some(next) = idle
        .upgrade()
        .and_then(|idle| idle.lock().expire(Instant::now()))
    {
        tokio::time::sleep_until(next).await;
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use kontiki_connections::unverified_tls;
    use tokio::io::AsyncReadExt as _;

    use super::*;
    use crate::http_client::handshake;

    fn trust(authority: &str) -> Trust {
        Trust {
            authority: authority.into(),
            is_verified: true,
            names_us: false,
        }
    }

    #[test]
    fn settings_are_built_once_per_authority_until_they_expire() {
        let (pool, built) = (Pool::default(), Cell::new(0));
        let count = |authority: &str, now| {
            let make = |_: Option<&ClientConfig>| {
                built.set(built.get() + 1);
                Ok(unverified_tls::config().unwrap())
            };
            pool.tls(&trust(authority), None, now, make).unwrap();
            built.get()
        };
        let start = Instant::now();
        assert_eq!(
            ["a", "a", "b", "a"].map(|authority| count(authority, start)),
            [1, 1, 2, 2]
        );
        assert_eq!(count("a", start + limits::OUTGOING_TLS_AGE_MAX), 3);
        assert_eq!(pool.settings.lock().len(), 1);
    }

    #[tokio::test]
    async fn idle_connections_are_bounded_and_expire() {
        let (pool, tls) = (Pool::default(), Arc::new(unverified_tls::config().unwrap()));
        let remote = |port| Remote {
            tls: tls.clone(),
            host: "a".into(),
            server: Server::Pod("a".into()),
            port,
        };
        let mut servers = Vec::new();
        for _ in 0..=limits::OUTGOING_IDLE_MAX {
            let (client, server) = tokio::io::duplex(64);
            let connection = handshake(client, "a test").await.unwrap();
            pool.idle.lock().push(remote(1), connection);
            servers.push(server);
        }
        assert_eq!(
            pool.idle.lock().connections.len(),
            limits::OUTGOING_IDLE_MAX
        );
        assert!(pool.take(&remote(2)).is_none() && pool.take(&remote(1)).is_some());
        assert_eq!(
            pool.idle
                .lock()
                .expire(Instant::now() + limits::OUTGOING_IDLE_TIMEOUT),
            None
        );
        for mut server in servers {
            let closed =
                tokio::time::timeout(limits::OUTGOING_IDLE_TIMEOUT, server.read(&mut [0])).await;
            assert_eq!(closed.unwrap().unwrap(), 0);
        }
    }
}
