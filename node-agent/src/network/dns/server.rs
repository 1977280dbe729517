//! The node's DNS server: answers about the cluster itself, and forwards the rest to the node's own
//! resolvers.
//!
//! It listens on the gateway address of the node's pods, to which the address of cluster DNS leads.
//! So pods need no other machine to find their neighbours.

#![allow(clippy::disallowed_methods, reason = "spawns tasks and reads files")]

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::OwnedFd;
use std::path::Path;
use std::sync::Arc;

use futures::FutureExt as _;
use kontiki_connections::semaphores::Semaphores;
use tokio::net::{TcpListener, UdpSocket};
use tokio::sync::Semaphore;
use tokio::task::unconstrained;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use super::forwarder::Forwarder;
use super::message::{Code, Data, Name, Query, Record, Sections, UpstreamAnswer, refusal};
use super::transport::{Transport, receive, send};
use super::zone::{Outcome, Zone};
use crate::io::machine;
use crate::limits::{
    DNS_CACHE_TTL_MAX_S, DNS_CONNECTIONS_MAX, DNS_CONNECTIONS_PER_CLIENT_MAX, DNS_IDLE_TIMEOUT,
    DNS_MESSAGE_BYTES_MAX, DNS_SERVER_TIMEOUT,
};
use crate::network::desired::{self, Desired, Job, Port, Socket};
use crate::network::services::Backend;
use crate::network::services::driver::Services;
use crate::spec::name_resolution::is_only_local;

const PORT: u16 = 53;

/// Sockets that do not answer yet.
#[derive(Debug)]
pub(crate) struct DnsListener {
    datagrams: Socket,
    streams: Socket,
    address: IpAddr,
}

impl DnsListener {
    /// Listens on port 53, or if another program has it, on a free one: the Service rules DNAT to either.
    pub(crate) fn bind(address: IpAddr, desired: &Desired) -> io::Result<Self> {
        let socket = |port: Port, listen: fn(SocketAddr) -> io::Result<OwnedFd>| {
            desired.socket(&port, || match listen((address, PORT).into()) {
                Err(error) if error.kind() == io::ErrorKind::AddrInUse => {
                    listen((address, 0).into())
                }
                result => result,
            })
        };

        Ok(Self {
            datagrams: socket(Port::DnsOverUdp(address), desired::listen_for_udp)?,
            streams: socket(Port::DnsOverTcp(address), desired::listen_for_tcp)?,
            address,
        })
    }

    /// Where it listens, over UDP and TCP.
    pub(crate) fn backends(&self) -> io::Result<(Backend, Backend)> {
        let backend = |port| Backend {
            address: self.address,
            port,
        };
        Ok((
            backend(desired::local_address(&self.datagrams)?.port()),
            backend(desired::local_address(&self.streams)?.port()),
        ))
    }

    /// Has the data plane answer queries. Those that arrive before the Services are known have to
    /// wait.
    pub(crate) async fn serve(self, services: &Services, desired: &Desired) {
        services.complete().await;
        desired.serve(
            Port::DnsOverUdp(self.address),
            Job::DnsOverUdp,
            Some(self.datagrams),
        );
        desired.serve(
            Port::DnsOverTcp(self.address),
            Job::DnsOverTcp,
            Some(self.streams),
        );
    }
}

/// Never returns.
pub(crate) async fn serve_datagrams(socket: UdpSocket, resolver: Arc<Resolver>) {
    let socket = Arc::new(socket);
    let mut buffer = [0; DNS_MESSAGE_BYTES_MAX];
    loop {
        // Errors are about earlier answers, whose clients are gone.
        let Ok((length, client)) = socket.recv_from(&mut buffer).await else {
            continue;
        };

        // Only a forwarded query waits, and the forwarder limits those.
        let socket = socket.clone();
        let resolver = resolver.clone();
        let query = buffer[..length].to_vec();
        tokio::spawn(async move {
            if let Some(answer) = resolver.answer(&query, Transport::Datagram).await {
                let _ = socket.send_to(&answer, client).await;
            }
        });
    }
}

/// Never returns. Connections end at `closing`.
pub(crate) async fn serve_streams(
    listener: TcpListener,
    resolver: Arc<Resolver>,
    closing: CancellationToken,
) {
    let connections = Arc::new(Semaphore::new(DNS_CONNECTIONS_MAX));
    let clients = Semaphores::default();
    loop {
        // Before accepting, so that excess connections wait in the kernel's backlog.
        let permit = connections
            .clone()
            .acquire_owned()
            .await
            .expect("invariant: the semaphore is never closed");
        let (mut stream, client) = match listener.accept().await {
            Ok(accepted) => accepted,
            Err(error) => {
                // For lack of file descriptors, say.
                tracing::debug!(%error, "cannot accept a DNS connection");
                tokio::time::sleep(DNS_SERVER_TIMEOUT).await;
                continue;
            }
        };

        // A client over its share cannot wait: it would hold the permits that others need.
        // Without `unconstrained`, tokio's request to yield would look like a full share.
        let share = clients.acquire(client.ip(), 1, DNS_CONNECTIONS_PER_CLIENT_MAX);
        let Some(share) = unconstrained(share).now_or_never() else {
            continue;
        };

        let resolver = resolver.clone();
        tokio::spawn(closing.clone().run_until_cancelled_owned(async move {
            while let Ok(Ok(query)) = timeout(DNS_IDLE_TIMEOUT, receive(&mut stream)).await {
                let Some(answer) = resolver.answer(&query, Transport::Stream).await else {
                    break;
                };
                if !matches!(
                    timeout(DNS_IDLE_TIMEOUT, send(&mut stream, &answer)).await,
                    Ok(Ok(()))
                ) {
                    break;
                }
            }
            drop((share, permit));
        }));
    }
}

pub(crate) struct Resolver {
    services: Arc<Services>,
    zone: Zone,
    forwarder: Forwarder,
}

impl Resolver {
    pub(crate) fn new(services: Arc<Services>, domain: &str, resolv_conf: Option<&Path>) -> Self {
        let resolv_conf = resolv_conf.unwrap_or(Path::new(machine::RESOLV_CONF));
        Self {
            services,
            zone: Zone::new(domain),
            forwarder: Forwarder::new(resolv_conf.to_owned(), PORT),
        }
    }

    /// `None` if the message deserves no answer.
    async fn answer(&self, bytes: &[u8], transport: Transport) -> Option<Vec<u8>> {
        let query = match Query::parse(bytes) {
            Ok(query) => query,
            Err(code) => return code.map(|code| refusal(bytes, code)),
        };

        let size_max = match transport {
            Transport::Datagram => query.datagram_size(),
            Transport::Stream => usize::from(u16::MAX),
        };
        // Resolvers cache a negative answer only if it has the zone's SOA record (RFC 2308).
        let negative = || Sections {
            authority: vec![self.zone.authority()],
            ..Sections::default()
        };

        let (code, sections) = match self.find(&query.name, query.kind) {
            Outcome::Found { answers, .. } if answers.is_empty() => (Code::Success, negative()),
            Outcome::Found {
                mut answers,
                additional,
            } => {
                rotate(&mut answers, query.id);
                (
                    Code::Success,
                    Sections {
                        answers,
                        additional,
                        authority: Vec::new(),
                    },
                )
            }
            Outcome::NoSuchName => (Code::NoSuchName, negative()),
            Outcome::Outside {
                aliases: mut answers,
                target,
            } => {
                // As in CoreDNS, the aliases are an answer even if no resolver responds.
                answers.extend(
                    self.addresses_outside(&query, &target)
                        .await
                        .unwrap_or_default(),
                );
                rotate(&mut answers, query.id);
                (
                    Code::Success,
                    Sections {
                        answers,
                        ..Sections::default()
                    },
                )
            }
            Outcome::Elsewhere => match self.forwarder.ask(bytes, transport).await {
                Some(answer) => return Some(answer),
                None => (Code::Failure, Sections::default()),
            },
        };
        Some(query.answer(code, &sections, size_max))
    }

    fn find(&self, name: &Name, kind: u16) -> Outcome {
        self.services
            .read(|objects| self.zone.find(objects, name, kind))
    }

    /// Asks over UDP first, because some resolvers and firewalls allow nothing else.
    async fn addresses_outside(&self, query: &Query, target: &Name) -> Option<Vec<Record>> {
        let question = query.about(target);
        let mut found = UpstreamAnswer::parse(
            self.forwarder.ask(&question, Transport::Datagram).await?,
            &question,
        )?;
        if found.is_truncated()
            && let Some(whole) = self.forwarder.ask(&question, Transport::Stream).await
        {
            found = UpstreamAnswer::parse(whole, &question)?;
        }

        // The addresses may be at the end of further aliases, which are left out, but expire as
        // well.
        let ttl_s = found.ttl_s()?.min(DNS_CACHE_TTL_MAX_S);
        let record = |(address, _)| Record {
            name: target.clone(),
            ttl_s,
            data: Data::Address(address),
        };
        Some(found.addresses().map(record).collect())
    }
}

/// Many clients use the first address only, and a truncated answer lacks the last ones. Aliases
/// stay in front.
fn rotate(answers: &mut [Record], id: u16) {
    let aliases = answers
        .iter()
        .take_while(|record| matches!(record.data, Data::Alias(_)))
        .count();
    let rest = &mut answers[aliases..];
    rest.rotate_left(usize::from(id) % rest.len().max(1));
}

/// The machine's resolver configuration, with servers that pods can reach if there are any.
pub(crate) fn resolv_conf_for_pods() -> String {
    let own = machine::read(machine::RESOLV_CONF);
    if is_only_local(&own) {
        std::fs::read_to_string(RESOLVED_UPSTREAM).unwrap_or(own)
    } else {
        own
    }
}

/// Lists the servers behind the stub of systemd-resolved.
const RESOLVED_UPSTREAM: &str = "/run/systemd/resolve/resolv.conf";

#[cfg(test)]
mod tests {
    use std::path::PathBuf;

    use tokio::net::TcpSocket;

    use super::*;

    /// `cluster.local. IN SOA`, which is never forwarded.
    const QUERY: &[u8] = b"\0\x07\x01\0\0\x01\0\0\0\0\0\0\x07cluster\x05local\0\0\x06\0\x01";

    #[tokio::test]
    async fn one_client_cannot_hold_all_connections() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let server = listener.local_addr().unwrap();
        let resolver = Resolver {
            services: Arc::default(),
            zone: Zone::new("cluster.local"),
            forwarder: Forwarder::new(PathBuf::new(), server.port()),
        };
        tokio::spawn(serve_streams(
            listener,
            Arc::new(resolver),
            CancellationToken::new(),
        ));

        let ask_from = async |host: u8| {
            let socket = TcpSocket::new_v4().unwrap();
            socket.bind(([127, 0, 0, host], 0).into()).unwrap();
            let mut stream = socket.connect(server).await.unwrap();
            send(&mut stream, QUERY).await?;
            receive(&mut stream).await.map(|_| stream)
        };
        let mut held = Vec::new();
        for _ in 0..DNS_CONNECTIONS_PER_CLIENT_MAX {
            held.push(ask_from(2).await.unwrap());
        }

        // The close is a reset if the query has arrived before it.
        let closed = [io::ErrorKind::UnexpectedEof, io::ErrorKind::ConnectionReset];
        let error = ask_from(2).await.unwrap_err();
        assert!(closed.contains(&error.kind()), "{error}");
        ask_from(3).await.unwrap();
    }
}
