//! Runs a server for each port of the data plane.

#![allow(clippy::disallowed_methods, reason = "spawns tasks")]

use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;
use std::os::fd::OwnedFd;
use std::sync::Arc;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use kontiki_rules::network::Network;
use tokio::net::{TcpListener, UdpSocket};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use super::channel::Settings;
use super::mirror::Mirror;
use crate::limits::{DATA_PLANE_DRAIN_DELAY, DATA_PLANE_DRAIN_MAX, SERVICE_RULES_RETRY};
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
    resolver: Arc<Resolver>,
    ingress: Arc<Proxy>,
    connections: Connections,
    /// Ends the DNS connections.
    retired: CancellationToken,
}

/// The server of one port.
struct Running {
    accepting: AbortOnDropHandle<()>,
    /// The socket is kept for the successor.
    socket: Option<OwnedFd>,
    gateway: Option<Gateway>,
}

/// What lets a Gateway's port change its rules, or close its own connections.
struct Gateway {
    rules: watch::Sender<GatewayPort>,
    connections: Connections,
}

impl Jobs {
    pub(super) fn new(settings: &Settings) -> io::Result<Self> {
        let mirror = Mirror::new()?;
        let connections = Connections::default();
        let domain = &settings.cluster_domain;

        let resolver = Resolver::new(
            mirror.services.clone(),
            domain,
            settings.resolv_conf.as_deref(),
        );
        let trusted = settings
            .trusted_proxies
            .iter()
            .filter_map(|range| Network::parse(range));
        let ingresses = Ingresses::new(
            mirror.table.subscribe(),
            mirror.passwords.subscribe(),
            TrustedProxies(trusted.collect()),
            domain,
        );
        let rules = Rules::Ingresses(Box::new(ingresses));

        Ok(Self {
            ingress: Proxy::new(rules, mirror.services.clone(), connections.clone()),
            resolver: Arc::new(resolver),
            running: BTreeMap::new(),
            retired: CancellationToken::new(),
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
        job: &Job,
        socket: Option<OwnedFd>,
    ) -> io::Result<()> {
        let listener = || TcpListener::from_std(duplicate(socket.as_ref())?.into());
        let mut gateway = None;

        let accepting: BoxFuture<'static, ()> = match job {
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
                server::serve(listener()?, tls, self.ingress.clone()).boxed()
            }
            Job::Gateway { number, listeners } => {
                let rules = GatewayPort::new(*number, listeners.clone());
                // Open connections get the new rules, unless they have the wrong protocol for them.
                if let Some(old) = self.gateway_at(&port)
                    && old.is_encrypted() == rules.is_encrypted()
                {
                    old.rules.send_replace(rules);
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
    pub(super) fn close_all_but_dns(&mut self) {
        self.running
            .retain(|port, _| matches!(port, Port::DnsOverUdp(_) | Port::DnsOverTcp(_)));
        self.connections.draining.cancel();
    }

    /// Stops accepting, and waits for the requests that are under way.
    pub(super) async fn drain(mut self) {
        self.running.clear();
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
        let proxy = Proxy::new(rules, mirror.services.clone(), self.connections.clone());
        server::serve(listener, tls, proxy).boxed()
    }
}

fn duplicate(socket: Option<&OwnedFd>) -> io::Result<OwnedFd> {
    socket
        .expect("invariant: a listening job comes with its socket")
        .try_clone()
}

async fn keep_announcing(address: IpAddr) {
    loop {
        let Err(error) = announce(address).await;
        tracing::warn!(%error, %address, "cannot answer ARP for a load balancer, retrying");
        tokio::time::sleep(SERVICE_RULES_RETRY).await;
    }
}
