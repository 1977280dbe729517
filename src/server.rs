//! `kontiki server`: a store member with the control plane embedded.
//!
//! The member runs on its own thread, so that encoding a large list never delays a heartbeat. The control plane calls
//! it through the same gRPC services as remote clients, but in process.

mod membership;
mod settings;
mod welcome;

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result};
use kontiki_control::apiserver::etcd::Storage;
use kontiki_control::join::client::API_PORT;
use kontiki_control::server::{ControlConfig, Running};
use kontiki_store::config::logs::LogSettings;
use kontiki_store::config::notice::Notice;
use kontiki_store::config::values::Values;
use kontiki_store::config::{self, StoreConfig, StoreSettings};
use kontiki_store::edge::{self, EdgeConfig};
use kontiki_store::limits::EMBEDDED_CACHE_BYTES;
use kontiki_store::member::Member;
use tokio::sync::{oneshot, watch};
use tokio_util::sync::CancellationToken;

use crate::joining::Join;
use crate::{control, etcd, local, logging, machine, net, signals, store};
use membership::Membership;
pub use settings::DATA_DIR;

/// Attempts to join while other servers join at the same time.
const JOIN_ATTEMPTS: u32 = 5;
const JOIN_RETRY_INTERVAL: Duration = Duration::from_secs(1);

#[derive(clap::Args, Clone, Debug)]
#[group(skip)]
pub struct Arguments {
    #[command(flatten)]
    join: Join,
    /// Address at which other machines reach this one [default: source address of connections to --join, or of the
    /// default route].
    #[arg(long, value_name = "IP")]
    address: Option<IpAddr>,
    /// Comma-separated names and addresses to add to the API server's certificate.
    #[arg(long, value_name = "NAME", value_delimiter = ',')]
    tls_san: Vec<String>,
    #[command(flatten)]
    store: store::Flags,
    #[command(flatten)]
    control: control::Settings,
}

pub fn run(arguments: &Arguments) -> Result<()> {
    let mut notices = Vec::new();
    let mut values = gather(arguments.store.0.clone(), &mut notices)?;
    match ["log-format", "log-outputs"].iter().any(|flag| values.is_given(flag)) {
        true => logging::etcd(&LogSettings::from_values(&values)?)?,
        false => logging::text(values.text("log-level"))?,
    }
    if let Some(dir) = membership::find_format_1_directory(&values) {
        tracing::warn!(
            "using the data of an earlier release in {dir}: set --data-dir, whose default is now {DATA_DIR}"
        );
        settings::default(&mut values, "data-dir", &dir);
    }
    if arguments.control.end_with_parent {
        signals::end_with_parent()?;
    }
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .enable_all()
        .build()
        .context("cannot start the async runtime")?;
    runtime.block_on(arguments.serve(values, notices))
}

/// A running member.
struct Started {
    membership: Membership,
    /// Advertised client URLs.
    endpoints: Vec<String>,
    edge: EdgeConfig,
    member: Member,
    thread: std::thread::JoinHandle<()>,
}

/// etcd's settings from flags, environment variables and the configuration file.
fn gather(values: Values, notices: &mut Vec<Notice>) -> Result<Values> {
    let text = |word: std::ffi::OsString| word.to_string_lossy().into_owned();
    let variables: Vec<(String, String)> = std::env::vars_os().map(|(name, value)| (text(name), text(value))).collect();
    let read = |path: &Path| std::fs::read(path).and_then(kontiki_encodings::text::decode);
    Ok(config::gather(values, &variables, read, notices)?)
}

impl Arguments {
    async fn serve(&self, values: Values, notices: Vec<Notice>) -> Result<()> {
        let shutdown = signals::shutdown()?;
        let (host_name, address) = (net::host_name()?, self.address()?);
        let stop_store = CancellationToken::new();
        let started = self.start_member(values, notices, (&host_name, address), &stop_store, &shutdown).await?;
        let Some(Started { membership, endpoints, edge, member, thread }) = started else { return Ok(()) };
        tokio::select! {
            () = member.ready() => {}
            () = shutdown.cancelled() => {}
        }
        let storage = Storage::new(edge::embedded(member.clone(), edge));
        let (leaving, shutdown_too) = (member.clone(), shutdown.clone());
        tokio::spawn(async move {
            // The control plane cannot run without its member.
            leaving.removed().await;
            shutdown_too.cancel();
        });
        let api = self.api(&membership, host_name, address);
        let served = match self.control.start(api, storage, leads(&member), &shutdown).await {
            Ok(Some(control)) => self.run_control_plane(&membership, &endpoints, &control, &shutdown).await,
            Ok(None) => Ok(()),
            Err(error) => Err(error),
        };
        stop_store.cancel();
        tokio::task::spawn_blocking(move || thread.join())
            .await
            .context("cannot join the store's thread")?
            .map_err(|_| anyhow::anyhow!("the store's thread panicked"))?;
        served
    }

    /// Founds or joins a cluster, and starts this server's member in it. `None` when `shutdown` comes first.
    async fn start_member(
        &self,
        given: Values,
        notices: Vec<Notice>,
        (host_name, address): (&str, IpAddr),
        stop: &CancellationToken,
        shutdown: &CancellationToken,
    ) -> Result<Option<Started>> {
        for attempt in 1.. {
            let (mut values, mut notices) = (given.clone(), notices.clone());
            settings::complete(&mut values, host_name, address);
            let lifetime = self.control.certificate_lifetime();
            let membership = tokio::select! {
                membership = membership::establish(&mut values, &self.join, host_name, address, lifetime) => membership?,
                () = shutdown.cancelled() => return Ok(None),
            };
            let settings = StoreSettings::from_values(values, &mut notices)?;
            store::log_notices(&notices);
            let edge = StoreConfig::new(&settings)?.edge;
            let endpoints = settings.advertise_client_urls.iter().map(ToString::to_string).collect();
            match start_store(settings, stop.clone(), shutdown.clone()).await {
                Ok((member, thread)) => return Ok(Some(Started { membership, endpoints, edge, member, thread })),
                // Another server joined meanwhile, so the member list was stale.
                Err(error) if membership.is_joining && attempt < JOIN_ATTEMPTS => {
                    tracing::warn!("cannot join yet, retrying: {error:#}");
                    tokio::time::sleep(JOIN_RETRY_INTERVAL).await;
                }
                Err(error) => return Err(error),
            }
        }
        unreachable!("the last attempt returns")
    }

    fn address(&self) -> Result<IpAddr> {
        match (self.address, self.join.url()) {
            (Some(address), _) => Ok(address),
            (None, Some(url)) => machine::address_towards(url).context("--join"),
            (None, None) => Ok(machine::primary_address()),
        }
    }

    fn api(&self, membership: &Membership, host_name: String, address: IpAddr) -> ControlConfig {
        let everywhere = SocketAddr::new(Ipv4Addr::UNSPECIFIED.into(), API_PORT);
        let mut config = self.control.config(everywhere, &membership.data_dir);
        config.address = address;
        config.names = [vec![host_name], self.tls_san.clone()].concat();
        config.admits_servers = membership.admits_servers;
        config
    }

    /// Writes the administrator's files and renews their certificates until `shutdown`.
    async fn run_control_plane(
        &self,
        membership: &Membership,
        endpoints: &[String],
        control: &Running,
        shutdown: &CancellationToken,
    ) -> Result<()> {
        let kubeconfig: PathBuf = match &self.control.kubeconfig {
            Some(path) => path.clone(),
            None => std::path::absolute(membership.data_dir.join("admin.kubeconfig")).context("--data-dir")?,
        };
        let due = control::write_kubeconfig(control, &kubeconfig)?;
        let files = membership.store.as_ref().map(membership::StoreCertificates::files);
        etcd::write_environment(&membership.data_dir.join(local::ETCDCTL_ENV), endpoints, files.as_ref())?;
        let welcome = async {
            if membership.has_founded
                && let Err(error) = welcome::print(control, &kubeconfig).await
            {
                tracing::error!("cannot print how other machines join: {error:#}");
            }
        };
        let store = async {
            if let Some(store) = &membership.store {
                store.keep_renewed().await;
            }
        };
        let keeping = async { tokio::join!(welcome, store, control::keep_kubeconfig(control, &kubeconfig, due)) };
        control::serve(control, shutdown, keeping).await
    }
}

/// Starts the member on its own thread; returns once it has replayed its log and listens. From then on,
/// the end of the thread cancels `shutdown`.
async fn start_store(
    settings: StoreSettings,
    stop: CancellationToken,
    shutdown: CancellationToken,
) -> Result<(Member, std::thread::JoinHandle<()>)> {
    let (started, starting) = oneshot::channel();
    let thread = std::thread::Builder::new()
        .name("store".into())
        .spawn(move || {
            let run = async {
                match store::Running::start(&settings, EMBEDDED_CACHE_BYTES).await {
                    Ok(running) => {
                        let _ends_the_server = shutdown.drop_guard();
                        // Cannot fail: the receiver waits below.
                        let _ = started.send(Ok(running.member.clone()));
                        running.until(stop).await;
                    }
                    Err(error) => {
                        let _ = started.send(Err(error));
                    }
                }
            };
            match net::current_thread() {
                Ok(runtime) => runtime.block_on(run),
                Err(error) => tracing::error!("{error:#}"),
            }
        })
        .context("cannot start the store's thread")?;
    let member = starting.await.context("the store's thread ended during startup")??;
    Ok((member, thread))
}

/// Follows whether this member is the leader.
fn leads(member: &Member) -> watch::Receiver<bool> {
    let mut leadership = member.leadership();
    let (sender, receiver) = watch::channel(leadership.borrow().is_self);
    tokio::spawn(async move {
        while leadership.changed().await.is_ok() {
            let is_self = leadership.borrow_and_update().is_self;
            sender.send_if_modified(|now| std::mem::replace(now, is_self) != is_self);
        }
    });
    receiver
}
