//! Runs a server for each port of the data plane.

#![allow(clippy::disallowed_methods)]

use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use kontiki_rules::network::Network;
use rustix::net::{Shutdown, sockopt};
use tokio::net::{TcpListener, UdpSocket};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use super::channel::Settings;
use super::mirror::Mirror;
use crate::limits::{
    DATA_PLANE_CLOSE_DELAY, DATA_PLANE_DRAIN_DELAY, DATA_PLANE_DRAIN_MAX, SERVICE_RULES_RETRY,
};
use crate::network::desired::{Job, Port};
use crate::network::dns::server::{Resolver, serve_datagrams, serve_streams};
use crate::network::ingress::gateway::GatewayPort;
use crate::network::ingress::server::{self, Connections, Ingresses, Proxy, Rules};
use crate::network::ingress::trusted::TrustedProxies;
use crate::network::services::health_ports;
use crate::runtime::announce;
use crate::supervision::essential;

/// The servers of a data plane, and what they share.
pub(super) struct Jobs {
    pub mirror: Mirror,
    running: BTreeMap<Port, Running>,
    /// The ports that refuse clients for now.
    closed: BTreeMap<Port, Closed>,
    /// Whether the next agent has copies of the sockets.
    is_lent: bool,
    pub settings: Settings,
    resolver: Arc<Resolver>,
    ingress: IngressProxy,
    connections: Connections,
    /// Ends the DNS connections.
    retired: CancellationToken,
}

/// The server of one port.
struct Running {
    job: Arc<Job>,
    accepting: AbortOnDropHandle<()>,
    /// The socket is kept for the successor.
    socket: Option<OwnedFd>,
    gateway: Option<Gateway>,
}

/// What it takes to serve a port again.
struct Closed {
    job: Arc<Job>,
    socket: Option<OwnedFd>,
    /// The task that resets the connections to a socket which has to go on listening.
    _resetting: Option<AbortOnDropHandle<()>>,
}

/// The proxy of all Ingresses, and its own connections.
struct IngressProxy {
    proxy: Arc<Proxy>,
    connections: Connections,
}

/// What lets a Gateway's port change its rules, or close its own connections.
struct Gateway {
    rules: watch::Sender<GatewayPort>,
    connections: Connections,
}

impl Jobs {
    pub(super) fn new(settings: Settings) -> io::Result<Self> {
        let mirror = Mirror::new()?;
        let connections = Connections::default();
        let resolver = Resolver::new(
            mirror.services.clone(),
            &settings.cluster_domain,
            settings.resolv_conf.as_deref(),
        );

        Ok(Self {
            ingress: IngressProxy::new(&settings, &mirror, connections.part()),
            resolver: Arc::new(resolver),
            running: BTreeMap::new(),
            closed: BTreeMap::new(),
            is_lent: false,
            retired: CancellationToken::new(),
            settings,
            connections,
            mirror,
        })
    }

    pub(super) fn sockets(&self) -> impl Iterator<Item = (&Port, &OwnedFd)> {
        let all = self.running.iter();
        all.filter_map(|(port, running)| Some((port, running.socket.as_ref()?)))
    }

    /// Starts to serve a port, in place of the job that the port had.
    pub(super) async fn serve(
        &mut self,
        port: Port,
        job: Arc<Job>,
        socket: Option<OwnedFd>,
    ) -> io::Result<()> {
        let listener = || listen(duplicate(socket.as_ref())?);
        let mut gateway = None;

        let accepting: BoxFuture<'static, ()> = match &*job {
            Job::DnsOverUdp => {
                let socket = UdpSocket::from_std(duplicate(socket.as_ref())?.into())?;
                serve_datagrams(socket, self.resolver.clone()).boxed()
            }
            Job::DnsOverTcp => {
                let closing = self.retired.clone();
                serve_streams(listener()?, self.resolver.clone(), closing).boxed()
            }
            Job::Ingress { is_encrypted } => {
                let tls = is_encrypted.then(|| server::tls(self.mirror.certificates.subscribe()));
                server::serve(listener()?, tls, self.ingress.proxy.clone()).boxed()
            }
            Job::Gateway { number, listeners } => {
                let rules = GatewayPort::new(*number, listeners.clone());
                // Open connections get the new rules, unless they have the wrong protocol for them.
                if let Some(old) = self.gateway_at(&port)
                    && old.is_encrypted() == rules.is_encrypted()
                {
                    old.rules.send_replace(rules);
                    self.running.entry(port).and_modify(|old| old.job = job);
                    return Ok(());
                }

                let new = gateway.insert(Gateway {
                    rules: watch::Sender::new(rules),
                    connections: self.connections.part(),
                });
                new.serve(listener()?, &self.mirror)
            }
            Job::HealthCheck { response } => {
                health_ports::serve(listener()?, response.clone()).boxed()
            }
            Job::Arp(address) => keep_announcing(*address).boxed(),
        };

        self.close(&port).await;
        let accepting = tokio::spawn(essential("a port of the data plane", accepting));
        let running = Running {
            job,
            accepting: AbortOnDropHandle::new(accepting),
            socket,
            gateway,
        };
        self.running.insert(port, running);
        Ok(())
    }

    fn gateway_at(&self, port: &Port) -> Option<&Gateway> {
        self.running.get(port)?.gateway.as_ref()
    }

    /// Stops serving a port, and returns when its socket is closed. The connections of a Gateway
    /// end, and all other connections go on.
    pub(super) async fn close(&mut self, port: &Port) {
        self.closed.remove(port);
        let Some(running) = self.running.remove(port) else {
            return;
        };
        if let Some(gateway) = running.gateway {
            gateway.connections.close();
        }

        running.accepting.abort();
        // The error says that the task was aborted.
        let _ = running.accepting.await;
    }

    /// Closes the ports that clients outside use, so that they turn to another node. DNS stays,
    /// because this node's pods have no other resolver.
    pub(super) fn refuse_outside_clients(&mut self) {
        let is_outside = |port: &Port| !matches!(port, Port::DnsOverUdp(_) | Port::DnsOverTcp(_));
        let outside: Vec<_> = self
            .running
            .extract_if(.., |port, _| is_outside(port))
            .collect();
        if outside.is_empty() {
            return;
        }
        tracing::warn!("no agent keeps the routes up to date: refusing outside clients");

        for (port, running) in outside {
            running.accepting.abort();
            if let Some(gateway) = &running.gateway {
                drain_soon(&gateway.connections);
            }

            let Running { job, socket, .. } = running;
            let _resetting = socket.as_ref().and_then(|socket| self.refuse_at(socket));
            let closed = Closed {
                job,
                socket,
                _resetting,
            };
            self.closed.insert(port, closed);
        }

        let fresh = IngressProxy::new(&self.settings, &self.mirror, self.connections.part());
        let stale = std::mem::replace(&mut self.ingress, fresh);
        drain_soon(&stale.connections);
    }

    /// An agent may hold the socket too, so closing this copy would refuse nobody.
    fn refuse_at(&self, socket: &OwnedFd) -> Option<AbortOnDropHandle<()>> {
        if !self.is_lent {
            let _ = rustix::net::shutdown(socket, Shutdown::Read);
            return None;
        }

        // The successor may be of a release that expects each inherited socket to listen.
        let listener = socket.try_clone().and_then(listen).ok()?;
        Some(AbortOnDropHandle::new(tokio::spawn(reset_all(listener))))
    }

    /// Undoes [`Self::refuse_outside_clients`]. A port that another program has taken meanwhile
    /// stays closed until the next call.
    pub(super) async fn reopen(&mut self) {
        for (port, closed) in std::mem::take(&mut self.closed) {
            let served = match closed.socket.as_ref().map(OwnedFd::try_clone).transpose() {
                Ok(socket) => self.serve(port.clone(), closed.job.clone(), socket).await,
                Err(error) => Err(error),
            };

            match served {
                Ok(()) => tracing::info!(?port, "serving outside clients again"),
                Err(error) => {
                    tracing::warn!(%error, ?port, "cannot reopen a port, retrying");
                    self.closed.insert(port, closed);
                }
            }
        }
    }

    /// Notes whether the next agent has the sockets. The ports reopen, so that they can be lent, or
    /// be closed in the other way.
    pub(super) async fn set_lent(&mut self, is_lent: bool) {
        self.is_lent = is_lent;
        self.reopen().await;
    }

    /// Stops accepting, and waits for the requests that are under way.
    pub(super) async fn drain(mut self) {
        self.running.clear();
        self.closed.clear();
        self.connections.tasks.close();

        // A connection that has just been accepted would look idle, and lose its first request.
        tokio::time::sleep(DATA_PLANE_DRAIN_DELAY).await;
        self.retired.cancel();
        self.connections.draining.cancel();
        let _ = tokio::time::timeout(DATA_PLANE_DRAIN_MAX, self.connections.tasks.wait()).await;
    }
}

impl Drop for Jobs {
    fn drop(&mut self) {
        self.retired.cancel();
        self.connections.close();
    }
}

impl IngressProxy {
    fn new(settings: &Settings, mirror: &Mirror, connections: Connections) -> Self {
        let trusted = settings
            .trusted_proxies
            .iter()
            .filter_map(|range| Network::parse(range));
        let ingresses = Ingresses::new(
            mirror.table.subscribe(),
            mirror.certificates.subscribe(),
            mirror.passwords.subscribe(),
            TrustedProxies(trusted.collect()),
            &settings.cluster_domain,
        );

        let rules = Rules::Ingresses(Box::new(ingresses));
        Self {
            proxy: Proxy::new(
                rules,
                mirror.services.clone(),
                mirror.isolation.clone(),
                connections.clone(),
            ),
            connections,
        }
    }
}

impl Gateway {
    fn is_encrypted(&self) -> bool {
        self.rules.borrow().is_encrypted()
    }

    /// Returns the future that accepts the Gateway's connections.
    fn serve(&self, listener: TcpListener, mirror: &Mirror) -> BoxFuture<'static, ()> {
        let tls = self
            .is_encrypted()
            .then(|| server::gateway_tls(self.rules.subscribe()));
        let rules = Rules::Gateway(self.rules.subscribe());
        let proxy = Proxy::new(
            rules,
            mirror.services.clone(),
            mirror.isolation.clone(),
            self.connections.clone(),
        );
        server::serve(listener, tls, proxy).boxed()
    }
}

fn duplicate(socket: Option<&OwnedFd>) -> io::Result<OwnedFd> {
    socket
        .expect("invariant: a listening job comes with its socket")
        .try_clone()
}

/// Makes a listener of a socket, also if a data plane has shut the socket down.
fn listen(socket: OwnedFd) -> io::Result<TcpListener> {
    if !sockopt::socket_acceptconn(&socket)? {
        // A shutdown releases a port that the kernel has chosen. With any other port, this fails.
        let _ = rustix::net::bind(&socket, &rustix::net::getsockname(&socket)?);
        rustix::net::listen(&socket, i32::MAX)?;
    }
    TcpListener::from_std(socket.into())
}

/// A connection that has just been accepted would look idle, and lose its first request.
fn drain_soon(connections: &Connections) {
    let draining = connections.draining.clone();
    tokio::spawn(async move {
        tokio::time::sleep(DATA_PLANE_CLOSE_DELAY).await;
        draining.cancel();
    });
}

async fn reset_all(listener: TcpListener) {
    loop {
        match listener.accept().await {
            // With this option, closing sends a reset.
            Ok((stream, _)) => {
                let _ = sockopt::set_socket_linger(&stream, Some(Duration::ZERO));
            }
            Err(_) => tokio::time::sleep(SERVICE_RULES_RETRY).await,
        }
    }
}

async fn keep_announcing(address: IpAddr) {
    loop {
        let Err(error) = announce(address).await;
        tracing::warn!(%error, %address, "cannot answer ARP for a load balancer, retrying");
        tokio::time::sleep(SERVICE_RULES_RETRY).await;
    }
}
