//! Forwards TCP connections to the first healthy API server.
//!
//! TLS passes through, so clients keep their own credentials and the proxy grants nothing. It
//! follows that a request in flight fails with its server; clients retry reads and watches by
//! themselves. The servers are those of the kubeconfig, plus those that the cluster lists in
//! `endpoints/kubernetes`.

use std::cell::{Cell, RefCell};
use std::io;
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use futures::StreamExt as _;
use futures::future::join_all;
use futures::stream::FuturesUnordered;
use http::{Request, Uri};
use kontiki_auth::pki::API_SERVER_NAME;
use kontiki_schema::typed::core_v1;
use kube::config::{KubeConfigOptions, Kubeconfig};
use serde_json::Value;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Notify, watch};
use tokio::time::{sleep, timeout};

use crate::{net, retries};

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Added to that interval while no client is connected and all servers are healthy.
const IDLE_PAUSE: Duration = Duration::from_secs(4);
/// Interval at which the list of servers is read while all are healthy.
const LIST_INTERVAL: Duration = Duration::from_secs(5);
/// Timeout of a health check, and of connecting to a server.
const TIMEOUT: Duration = Duration::from_secs(2);
/// Connections to a server are closed once it has been unhealthy for this long, if another one is
/// healthy.
const UNHEALTHY_MAX: Duration = Duration::from_secs(8);
/// A client's further data waits until a server has answered.
const HELLO_BYTES_MAX: usize = 64 << 10;

pub struct Failover {
    listener: TcpListener,
    address: SocketAddr,
    config: kube::Config,
    /// `host:port` of the servers in the kubeconfig, which are never forgotten.
    configured: Vec<String>,
    servers: RefCell<Vec<Rc<Server>>>,
    has_clients: watch::Sender<bool>,
}

struct Server {
    address: String,
    client: kube::Client,
    unhealthy_since: Cell<Option<Instant>>,
    /// Sends the connections that this server has not answered yet to the next server.
    reroute: Notify,
    disconnect: Notify,
}

impl Failover {
    pub async fn bind(listen: SocketAddr, file: Kubeconfig) -> Result<Self> {
        let listener = TcpListener::bind(listen)
            .await
            .map_err(|error| net::cannot_listen(listen, error))?;
        let address = listener.local_addr()?;

        let mut configured = servers_of(&file).context("the kubeconfig has no current cluster")?;
        // The kubeconfig may already point here, and the proxy must not forward to itself.
        configured.retain(|server| {
            ![address.to_string(), format!("localhost:{}", address.port())].contains(server)
        });
        ensure!(
            !configured.is_empty(),
            "the kubeconfig names no server other than this proxy"
        );

        let config = kontiki_kubeconfig::direct(file, &KubeConfigOptions::default()).await;
        let mut config = config.context("invalid kubeconfig")?;
        config.tls_server_name = Some(API_SERVER_NAME.to_owned());
        let servers = configured
            .iter()
            .map(|address| Server::new(address, &config))
            .collect::<Result<_>>()?;
        Ok(Self {
            listener,
            address,
            config,
            configured,
            servers: RefCell::new(servers),
            has_clients: watch::Sender::new(false),
        })
    }

    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Never returns.
    pub async fn serve(self) {
        tokio::join!(self.accept(), self.check_servers());
    }

    async fn accept(&self) {
        let mut connections = FuturesUnordered::new();
        loop {
            self.has_clients.send_replace(!connections.is_empty());
            tokio::select! {
                accepted = self.listener.accept() => match accepted {
                    Ok((client, _)) => connections.push(self.forward(client)),
                    Err(error) => {
                        // Probably out of file descriptors. Retry when a connection has ended.
                        tracing::warn!(%error, "cannot accept a connection");
                        if connections.next().await.is_none() {
                            sleep(CHECK_INTERVAL).await;
                        }
                    }
                },
                Some(()) = connections.next() => {}
            }
        }
    }

    async fn forward(&self, mut client: TcpStream) {
        let mut servers = self.servers.borrow().clone();
        servers.sort_by_key(|server| !server.is_healthy());

        let mut hello = Vec::new();
        for server in servers {
            let Ok(Ok(mut upstream)) = timeout(TIMEOUT, TcpStream::connect(&server.address)).await
            else {
                continue;
            };
            let _ = (client.set_nodelay(true), upstream.set_nodelay(true));
            tokio::select! {
                relayed = relay(&mut client, &mut upstream, &mut hello, &server.reroute) => if relayed.is_ok() { return },
                () = server.disconnect.notified() => return,
            }
        }
        tracing::warn!("no API server accepts connections");
    }

    async fn check_servers(&self) {
        let mut listed_at: Option<Instant> = None;
        loop {
            let servers = self.servers.borrow().clone();
            join_all(servers.iter().map(|server| server.check())).await;
            let (healthy, unhealthy): (Vec<_>, Vec<_>) =
                servers.iter().partition(|server| server.is_healthy());

            if let Some(healthy) = healthy.first() {
                unhealthy.iter().for_each(|server| server.drain());

                let is_list_due = listed_at.is_none_or(|at| at.elapsed() >= LIST_INTERVAL);
                if is_list_due || !unhealthy.is_empty() {
                    listed_at = Some(Instant::now());
                    // Credentials that may not read the list leave only the configured servers.
                    if let Ok(listed) = healthy.listed_servers().await {
                        self.follow(&listed);
                    }
                }
            }

            sleep(CHECK_INTERVAL).await;
            if unhealthy.is_empty() {
                // Each check wakes all servers, and is most of what an idle one does.
                let mut has_clients = self.has_clients.subscribe();
                let _ = timeout(IDLE_PAUSE, has_clients.wait_for(|has| *has)).await;
            }
        }
    }

    /// Adds new servers, and forgets those that have left.
    fn follow(&self, listed: &[String]) {
        let mut servers = self.servers.borrow_mut();
        servers.retain(|server| {
            !server.is_lost()
                || listed.contains(&server.address)
                || self.configured.contains(&server.address)
        });

        for address in listed {
            if servers.iter().all(|server| server.address != *address) {
                tracing::info!(address, "found another API server");
                servers.extend(Server::new(address, &self.config).ok());
            }
        }
    }
}

/// Copies data until the connection ends. Fails only before the server has sent anything: if it
/// closes the connection, as a dying one does, or on `reroute`. `hello` then has what the client
/// has sent, for the next server.
async fn relay(
    client: &mut TcpStream,
    upstream: &mut TcpStream,
    hello: &mut Vec<u8>,
    reroute: &Notify,
) -> io::Result<()> {
    let mut sent = 0;
    let mut first_byte = [0];
    loop {
        upstream.write_all(&hello[sent..]).await?;
        sent = hello.len();
        tokio::select! {
            answered = upstream.peek(&mut first_byte) => match answered? {
                0 => return Err(io::ErrorKind::UnexpectedEof.into()),
                _ => break,
            },
            () = reroute.notified() => return Err(io::ErrorKind::TimedOut.into()),
            read = client.read_buf(hello), if sent < HELLO_BYTES_MAX => if !matches!(read, Ok(1..)) { return Ok(()) },
        }
    }

    // The server has answered, so a later failure cannot be retried on another one.
    let _ = tokio::io::copy_bidirectional(client, upstream).await;
    Ok(())
}

impl Server {
    fn new(address: &str, config: &kube::Config) -> Result<Rc<Self>> {
        let mut config = config.clone();
        config.cluster_url = format!("https://{address}").parse()?;
        let client = retries::client(config)?;
        Ok(Rc::new(Self {
            address: address.to_owned(),
            client,
            unhealthy_since: Cell::new(None),
            reroute: Notify::new(),
            disconnect: Notify::new(),
        }))
    }

    fn is_healthy(&self) -> bool {
        self.unhealthy_since.get().is_none()
    }

    fn is_lost(&self) -> bool {
        self.unhealthy_since
            .get()
            .is_some_and(|since| since.elapsed() >= UNHEALTHY_MAX)
    }

    /// Moves clients away from this unhealthy server. The caller knows a healthy one.
    fn drain(&self) {
        self.reroute.notify_waiters();
        if self.is_lost() {
            self.disconnect.notify_waiters();
        }
    }

    async fn check(&self) {
        match (self.get("/readyz").await, self.is_healthy()) {
            (Ok(_), false) => {
                tracing::info!(address = self.address, "an API server is healthy again");
                self.unhealthy_since.set(None);
            }
            (Err(error), true) => {
                tracing::warn!(address = self.address, %error, "an API server is unhealthy");
                self.unhealthy_since.set(Some(Instant::now()));
            }
            (Ok(_), true) | (Err(_), false) => {}
        }
    }

    async fn listed_servers(&self) -> Result<Vec<String>> {
        let endpoints = self
            .get("/api/v1/namespaces/default/endpoints/kubernetes?resourceVersion=0")
            .await?;
        let endpoints: Value = serde_json::from_str(&endpoints)?;

        let mut listed = Vec::new();
        for subset in core_v1::Endpoints::of(&endpoints).subsets() {
            let port = subset
                .ports()
                .first()
                .context("the endpoints have no port")?;
            let port = u16::try_from(port.port())?;
            for address in subset.addresses() {
                listed.push(SocketAddr::new(address.ip().parse()?, port).to_string());
            }
        }
        Ok(listed)
    }

    async fn get(&self, path: &str) -> Result<String> {
        Ok(timeout(
            TIMEOUT,
            self.client
                .request_text(Request::get(path).body(Vec::new())?),
        )
        .await??)
    }
}

/// `host:port` of the current cluster, and of all entries with the same certificate authority.
pub fn servers_of(file: &Kubeconfig) -> Option<Vec<String>> {
    let context = file
        .contexts
        .iter()
        .find(|context| Some(&context.name) == file.current_context.as_ref())?;
    let name = &context.context.as_ref()?.cluster;
    let current = file
        .clusters
        .iter()
        .find(|entry| entry.name == *name)?
        .cluster
        .as_ref()?;

    let servers = file.clusters.iter().filter_map(|entry| {
        let cluster = entry.cluster.as_ref()?;
        let authority = &cluster.certificate_authority_data;
        let is_same = entry.name == *name
            || (authority.is_some() && *authority == current.certificate_authority_data);
        if !is_same {
            return None;
        }

        let url: Uri = cluster.server.as_ref()?.parse().ok()?;
        Some(format!("{}:{}", url.host()?, url.port_u16().unwrap_or(443)))
    });
    Some(servers.collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn pair() -> (TcpStream, TcpStream) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        (
            TcpStream::connect(listener.local_addr().unwrap())
                .await
                .unwrap(),
            listener.accept().await.unwrap().0,
        )
    }

    /// Relays `hello` to a server that answers, and checks that each side gets the other's byte.
    async fn assert_next_server_serves(
        mut user: TcpStream,
        mut client: TcpStream,
        mut hello: Vec<u8>,
    ) {
        let (mut upstream, mut server) = pair().await;
        let never = Notify::new();

        let (relayed, ()) = tokio::join!(
            relay(&mut client, &mut upstream, &mut hello, &never),
            async move {
                assert_eq!(server.read_u8().await.unwrap(), 1);
                server.write_u8(2).await.unwrap();
                assert_eq!(user.read_u8().await.unwrap(), 2);
            }
        );

        relayed.unwrap();
    }

    #[tokio::test]
    async fn the_next_server_gets_what_a_dying_one_has_swallowed() {
        let ((mut user, mut client), (mut upstream, mut dying)) = tokio::join!(pair(), pair());
        let mut hello = Vec::new();
        let never = Notify::new();
        user.write_u8(1).await.unwrap();

        let (relayed, _) = tokio::join!(
            relay(&mut client, &mut upstream, &mut hello, &never),
            async move { dying.read_u8().await }
        );

        assert_eq!(relayed.unwrap_err().kind(), io::ErrorKind::UnexpectedEof);
        assert_next_server_serves(user, client, hello).await;
    }

    #[tokio::test]
    async fn a_client_of_a_frozen_server_moves_on_once_that_is_found_unhealthy() {
        let ((mut user, mut client), (mut upstream, mut frozen)) = tokio::join!(pair(), pair());
        let mut hello = Vec::new();
        let reroute = Notify::new();
        user.write_u8(1).await.unwrap();

        let (relayed, ()) = tokio::join!(
            relay(&mut client, &mut upstream, &mut hello, &reroute),
            async {
                frozen.read_u8().await.unwrap();
                reroute.notify_waiters();
            }
        );

        assert_eq!(relayed.unwrap_err().kind(), io::ErrorKind::TimedOut);
        assert_next_server_serves(user, client, hello).await;
    }
}
