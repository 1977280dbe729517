//! Starts a store member and its listeners, and drains them on shutdown.

use std::path::Path;
use std::sync::Arc;

use anyhow::{Context, Result};
use kontiki_admin::net;
use kontiki_connections::Shutdown;
use kontiki_store::config::listen::{Listener, Serves};
use kontiki_store::config::{StoreConfig, StoreSettings, dump};
use kontiki_store::edge::serve::{ServeOptions, serve_until};
use kontiki_store::io::network::Socket;
use kontiki_store::io::threads::IoThreads;
use kontiki_store::member::Member;
use kontiki_store::tls::{Acceptor, Certificates};
use kontiki_store::url::Address;
use kontiki_store::{edge, tls};
use tokio_util::sync::CancellationToken;

use super::data_dir;
use crate::version::VERSION;

/// Poll interval while waiting for this member's name to be published.
const PUBLISHED_POLL_INTERVAL: std::time::Duration = std::time::Duration::from_millis(10);

/// A running member with its listeners.
pub struct Running {
    pub member: Member,
    /// Cancelled once the member serves reads.
    pub ready: CancellationToken,
    name: String,
    serving: Vec<tokio::task::JoinHandle<()>>,
    stop: Shutdown,
    /// The threads outlive the connections, because a cancelled call may still be cleaning up.
    _threads: IoThreads,
}

impl Running {
    pub async fn start(settings: &StoreSettings, cache_bytes: usize) -> Result<Self> {
        let mut config = StoreConfig::new(settings)?;
        config.member.tuning.cache_bytes = cache_bytes;
        let initialised = data_dir::prepare(&settings.data_dir, settings.wal_dir.as_deref())?;
        let fields = serde_json::Value::Object(dump::fields(settings, &config.member, initialised));
        tracing::info!(json = fields.to_string(), "starting an etcd server");

        let certificates = certificates(&config, &settings.data_dir)?;
        let mut sockets = Vec::new();
        for listener in config.listeners {
            let socket = listen(&listener.address, settings.socket_reuse_port)?;
            sockets.push((listener, socket));
        }

        let threads =
            IoThreads::start(settings.io_threads).context("cannot start the I/O threads")?;

        let attributes = (
            config.member.name.clone(),
            config.member.client_urls.clone(),
        );
        let name = attributes.0.clone();
        let member = Member::start(config.member)
            .await
            .with_context(|| format!("member {name}"))?;
        let is_optimised = !cfg!(debug_assertions);
        member.metrics().set_build(VERSION, is_optimised);

        let status = member.status();
        tracing::info!(
            name,
            "local-member-id" = %status.id,
            "cluster-id" = %status.cluster_id,
            "local-server-version" = edge::ETCD_VERSION,
            "started the member"
        );

        let stop = Shutdown::default();
        let mut serving = Vec::new();
        let mut addresses = Vec::new();
        for (listener, socket) in sockets {
            log_listener(&listener);
            addresses.push(listener.address.to_string());
            let options = ServeOptions {
                http2_only: listener.serves == Serves::Grpc,
                ..config.serve
            };
            let acceptor = Acceptor {
                plaintext: listener.plaintext,
                tls: if listener.tls {
                    certificates.clone()
                } else {
                    None
                },
            };
            let member = member.clone();
            let edge = config.edge.clone();
            let stop = stop.clone();
            let threads = threads.clone();
            serving.push(tokio::spawn(async move {
                // Connections wait in the backlog until then, so that no client reads stale data.
                member.ready().await;
                match listener.serves {
                    Serves::GrpcAndHttp => {
                        edge::surface(member, edge)
                            .serve_until(threads, socket, acceptor, options, stop)
                            .await
                    }
                    Serves::Grpc => {
                        edge::grpc_surface(member, edge)
                            .serve_until(threads, socket, acceptor, options, stop)
                            .await
                    }
                    Serves::Http => {
                        let router = edge::http_router(member, edge);
                        serve_until(threads, socket, acceptor, router, options, stop).await
                    }
                    Serves::Metrics => {
                        let router = edge::metrics_router(member, edge);
                        serve_until(threads, socket, acceptor, router, options, stop).await
                    }
                }
            }));
        }

        let ready = CancellationToken::new();
        tokio::spawn(log_ready(
            member.clone(),
            attributes,
            addresses,
            ready.clone(),
        ));
        Ok(Self {
            member,
            ready,
            name,
            serving,
            stop,
            _threads: threads,
        })
    }

    /// Serves until `shutdown`, or until this member is removed from its cluster; then transfers
    /// leadership, disconnects the clients and closes the log.
    pub async fn until(self, shutdown: CancellationToken) {
        tokio::select! {
            () = shutdown.cancelled() => {}
            () = self.member.removed() => {}
        }

        tracing::info!(name = self.name, "closing etcd server");
        self.member.hand_over().await;

        // Send GOAWAY before ending streams, or clients reopen them on the same connection.
        self.stop.announce().await;
        self.member.dismiss_clients();
        for serving in self.serving {
            // Fails only for a task that panicked, which has been logged.
            let _ = serving.await;
        }

        self.member.shutdown().await;
        tracing::info!(name = self.name, "closed etcd server");
    }
}

/// The certificates of listeners with TLS, if there are any; generated first for `--auto-tls`.
fn certificates(config: &StoreConfig, data_dir: &Path) -> Result<Option<Arc<Certificates>>> {
    let secure: Vec<&Listener> = config
        .listeners
        .iter()
        .filter(|listener| listener.tls)
        .collect();
    if secure.is_empty() {
        return Ok(None);
    }

    let host = |listener: &&Listener| match &listener.address {
        Address::Tcp(address) => Some(address.ip().to_string()),
        Address::Unix(_) => None,
    };
    let mut hosts: Vec<String> = secure.iter().filter_map(host).collect();
    hosts.push("localhost".to_owned());
    let settings = tls::self_signed(
        &config.client_tls,
        &data_dir.join("fixtures/client"),
        &hosts,
    )?;
    Ok(Some(Certificates::load(settings)?))
}

fn listen(address: &Address, reuse_port: bool) -> Result<Socket> {
    match address {
        Address::Tcp(address) => {
            Socket::tcp(*address, reuse_port).map_err(|error| net::cannot_listen(*address, error))
        }
        Address::Unix(path) => {
            Socket::unix(path).with_context(|| format!("cannot listen on {}", path.display()))
        }
    }
}

fn log_listener(listener: &Listener) {
    let traffic = listener.serves.traffic();
    let address = &listener.address;
    if listener.serves == Serves::Metrics {
        tracing::info!(%address, "serving metrics");
        return;
    }
    if listener.plaintext {
        tracing::info!(traffic, %address, "serving client traffic insecurely; this is strongly discouraged!");
    }
    if listener.tls {
        tracing::info!(traffic, %address, "serving client traffic securely");
    }
}

/// Logs that the member is ready once its name is published and it serves reads. Tools for etcd
/// wait for these lines.
async fn log_ready(
    member: Member,
    attributes: (String, Vec<String>),
    addresses: Vec<String>,
    ready: CancellationToken,
) {
    let mut leadership = member.leadership();
    if leadership
        .wait_for(|now| now.leader.is_some())
        .await
        .is_err()
    {
        return;
    }

    let status = member.status();
    while member.reader().member_attributes(status.id).as_ref() != Some(&attributes)
        || member.read_barrier().await.is_err()
    {
        tokio::time::sleep(PUBLISHED_POLL_INTERVAL).await;
    }

    tracing::info!(
        "local-member-id" = %status.id,
        "cluster-id" = %status.cluster_id,
        name = attributes.0,
        "published local member to cluster through raft"
    );
    tracing::info!(
        addresses = addresses.join(","),
        "ready to serve client requests"
    );
    ready.cancel();
}
