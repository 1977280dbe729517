//! Forwards queries for outside names to the node's resolvers, as CoreDNS's `forward` does.
//!
//! A resolver that has failed is asked last, until a health check in the background gets an answer.
//! Only forwarded queries are limited, so silent resolvers never affect the cluster's own names.

#![allow(clippy::disallowed_methods)]

use std::collections::HashMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::time::Instant;

use parking_lot::Mutex;
use rand::RngExt as _;
use tokio::net::{TcpStream, UdpSocket};
use tokio::sync::Semaphore;
use tokio::time::{sleep, timeout};
use tokio_util::task::AbortOnDropHandle;

use super::cache::Cache;
use super::message::{DATAGRAM_SIZE_DEFAULT, UpstreamAnswer};
use super::transport::{Transport, receive, send};
use crate::io::machine;
use crate::limits::{
    DNS_HEALTH_INTERVAL, DNS_MESSAGE_BYTES_MAX, DNS_QUERIES_MAX, DNS_ROUNDS, DNS_SERVER_TIMEOUT,
};
use crate::spec::name_resolution::nameservers;

/// `. IN NS`, without an id. Any answer shows that the resolver is alive.
const HEALTH_QUERY: [u8; 17] = [0, 0, 1, 0, 0, 1, 0, 0, 0, 0, 0, 0, 0, 0, 2, 0, 1];

pub(super) struct Forwarder {
    resolv_conf: PathBuf,
    port: u16,
    cache: Mutex<Cache>,
    started: Instant,
    in_flight: Semaphore,
    /// The health checks of resolvers that have failed. One ends when its resolver answers.
    checks: Mutex<HashMap<IpAddr, AbortOnDropHandle<()>>>,
}

impl Forwarder {
    pub(super) fn new(resolv_conf: PathBuf, port: u16) -> Self {
        Self {
            resolv_conf,
            port,
            cache: Mutex::default(),
            started: Instant::now(),
            in_flight: Semaphore::new(DNS_QUERIES_MAX),
            checks: Mutex::default(),
        }
    }

    /// Asks the node's resolvers in turn. `None` if none of them answers, or too many queries wait
    /// for them.
    pub(super) async fn ask(&self, query: &[u8], transport: Transport) -> Option<Vec<u8>> {
        if let Some(answer) = self.cache.lock().get(query, self.started.elapsed()) {
            return Some(answer);
        }
        let _in_flight = self.in_flight.try_acquire().ok()?;

        let servers = self.healthy_first();
        for server in std::iter::repeat_n(&servers, DNS_ROUNDS).flatten() {
            let address = SocketAddr::new(*server, self.port);
            match ask(address, query, transport).await {
                Ok(answer) => return Some(self.keep(query, answer, transport)),
                Err(error) => {
                    tracing::debug!(%address, %error, "cannot ask a DNS server");
                    let check = || AbortOnDropHandle::new(tokio::spawn(until_healthy(address)));
                    self.checks.lock().entry(*server).or_insert_with(check);
                }
            }
        }
        None
    }

    fn healthy_first(&self) -> Vec<IpAddr> {
        // Read each time, because laptops change networks.
        let mut servers = nameservers(&machine::read(&self.resolv_conf));

        let mut checks = self.checks.lock();
        checks.retain(|server, check| servers.contains(server) && !check.is_finished());
        servers.sort_by_key(|server| checks.contains_key(server));
        servers
    }

    /// Caches an answer, and returns it with the id of the query.
    fn keep(&self, query: &[u8], answer: UpstreamAnswer, transport: Transport) -> Vec<u8> {
        let bytes = answer.aged(u16::from_be_bytes([query[0], query[1]]), 0);

        // A long answer over TCP would not fit if the same question comes over UDP.
        if transport == Transport::Datagram || bytes.len() <= DATAGRAM_SIZE_DEFAULT {
            self.cache
                .lock()
                .insert(query, answer, self.started.elapsed());
        }
        bytes
    }
}

async fn until_healthy(server: SocketAddr) {
    while ask(server, &HEALTH_QUERY, Transport::Datagram)
        .await
        .is_err()
    {
        sleep(DNS_HEALTH_INTERVAL).await;
    }
}

async fn ask(server: SocketAddr, query: &[u8], transport: Transport) -> io::Result<UpstreamAnswer> {
    timeout(DNS_SERVER_TIMEOUT, exchange(server, query, transport)).await?
}

/// Sends the query with an id of its own and from a new port, which makes answers hard to forge.
async fn exchange(
    server: SocketAddr,
    query: &[u8],
    transport: Transport,
) -> io::Result<UpstreamAnswer> {
    let mut query = query.to_vec();
    query[..2].copy_from_slice(&rand::rng().random::<[u8; 2]>());

    if transport == Transport::Stream {
        let mut stream = TcpStream::connect(server).await?;
        send(&mut stream, &query).await?;
        let answer = UpstreamAnswer::parse(receive(&mut stream).await?, &query);
        return answer.ok_or_else(|| io::Error::other("the answer is malformed"));
    }

    let any: IpAddr = if server.is_ipv4() {
        [0; 4].into()
    } else {
        [0; 16].into()
    };
    let socket = UdpSocket::bind((any, 0)).await?;
    socket.connect(server).await?;
    socket.send(&query).await?;

    // Skip datagrams that answer something else. The caller's timeout ends the wait.
    let mut buffer = [0; DNS_MESSAGE_BYTES_MAX];
    loop {
        let length = socket.recv(&mut buffer).await?;
        if let Some(answer) = UpstreamAnswer::parse(buffer[..length].to_vec(), &query) {
            return Ok(answer);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

    use futures::FutureExt as _;

    use super::*;

    /// Answers each query with itself, unless it is silent.
    #[derive(Default)]
    struct Mock {
        is_silent: AtomicBool,
        /// The number of queries, without health checks.
        asked: AtomicUsize,
    }

    fn serve(socket: UdpSocket) -> Arc<Mock> {
        let mock = Arc::new(Mock::default());
        let shared = mock.clone();
        tokio::spawn(async move {
            let mut buffer = [0; 512];
            while let Ok((length, client)) = socket.recv_from(&mut buffer).await {
                let is_check = length == HEALTH_QUERY.len();
                shared
                    .asked
                    .fetch_add(usize::from(!is_check), Ordering::SeqCst);
                buffer[2] |= 0x80;
                if !shared.is_silent.load(Ordering::SeqCst) {
                    socket.send_to(&buffer[..length], client).await.unwrap();
                }
            }
        });
        mock
    }

    async fn two_resolvers() -> (Forwarder, [Arc<Mock>; 2], tempfile::NamedTempFile) {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, "nameserver 127.0.53.1\nnameserver 127.0.53.2\n").unwrap();
        loop {
            let first = UdpSocket::bind("127.0.53.1:0").await.unwrap();
            let port = first.local_addr().unwrap().port();
            if let Ok(second) = UdpSocket::bind(("127.0.53.2", port)).await {
                let forwarder = Forwarder::new(file.path().to_owned(), port);
                return (forwarder, [serve(first), serve(second)], file);
            }
        }
    }

    fn query(label: u8) -> Vec<u8> {
        [&HEALTH_QUERY[..12], &[1, label, 0, 0, 1, 0, 1]].concat()
    }

    #[tokio::test]
    async fn a_silent_resolver_is_skipped_until_it_answers_again() {
        let (forwarder, [first, _], _file) = two_resolvers().await;
        first.is_silent.store(true, Ordering::SeqCst);

        for label in *b"abc" {
            assert!(
                forwarder
                    .ask(&query(label), Transport::Datagram)
                    .await
                    .is_some()
            );
        }
        assert_eq!(first.asked.load(Ordering::SeqCst), 1);

        first.is_silent.store(false, Ordering::SeqCst);
        let recovered = async {
            while forwarder.healthy_first()[0] != IpAddr::from([127, 0, 53, 1]) {
                sleep(DNS_HEALTH_INTERVAL).await;
            }
        };
        timeout(10 * DNS_SERVER_TIMEOUT, recovered).await.unwrap();
    }

    #[tokio::test]
    async fn past_the_limit_a_query_fails_at_once() {
        let (forwarder, _, _file) = two_resolvers().await;
        let _waiting = forwarder.in_flight.try_acquire_many(DNS_QUERIES_MAX as u32);

        let answer = forwarder
            .ask(&query(b'a'), Transport::Datagram)
            .now_or_never();
        assert_eq!(answer, Some(None));
    }
}
