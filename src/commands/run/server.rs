//! `kontiki server`: a store member with the control plane embedded.
//!
//! The member runs on its own thread, so that encoding a large list never delays a heartbeat. The
//! control plane calls it through the same gRPC services as remote clients, but in process.

mod api_address;
mod encryption;
mod etcd_flags;
pub mod founding;
mod manifests;
mod member_hooks;
mod member_thread;
mod membership;
mod place;
pub mod quota;
mod readiness;
mod settings;
mod steadiness;

use std::fs::File;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result};
use futures::FutureExt as _;
use kontiki_admin::layout::SERVER_DIR;
use kontiki_admin::{ballast, etcd, local, net};
use kontiki_auth::pki::pem::fingerprint_of_pem;
use kontiki_control::join::client::API_PORT;
use kontiki_control::limits::{OBJECT_JSON_SIZE_MAX, OBJECT_SIZE_MAX};
use kontiki_control::server::{ControlConfig, Running};
use kontiki_control::storage::Storage;
use kontiki_store::config::logs::LogSettings;
use kontiki_store::config::notice::Notice;
use kontiki_store::config::values::Values;
use kontiki_store::config::{self, StoreConfig, StoreSettings};
use kontiki_store::edge::{self, EdgeConfig};
use kontiki_store::member::{GroupCommit, Member};
use tokio_util::sync::CancellationToken;

use self::member_thread::{leads, start_store};
use self::membership::{Joining, Membership};
use self::place::AdvertisedAddress;
pub use self::settings::default_text;
use super::joining::Join;
use super::welcome::{Invitation, Welcome};
use super::{control, store};
use crate::commands::inspect::status;
use crate::commands::inspect::status::note::Findings;
use crate::process::{config_file, logging, notify, program_text, signals};

/// Attempts to join while other servers join at the same time.
const JOIN_ATTEMPTS: u32 = 5;
const JOIN_RETRY_INTERVAL: Duration = Duration::from_secs(1);

#[derive(clap::Args, Clone, Debug)]
#[group(skip)]
pub struct Arguments {
    #[command(flatten)]
    join: Join,
    #[command(flatten)]
    place: place::Flags,
    /// Comma-separated names and addresses to add to the API server's certificate.
    #[arg(long, value_name = "NAME", value_delimiter = ',')]
    tls_san: Vec<String>,
    /// Directory whose manifests are applied at the start and whenever they change.
    #[arg(long, value_name = "DIR", default_value = manifests::DEFAULT_DIR)]
    manifests: PathBuf,
    /// Leave it to `kontiki up` to print the join commands.
    #[arg(long, hide = true)]
    part_of_up: bool,
    #[command(flatten)]
    file: config_file::Flags,
    #[command(flatten)]
    upgrade: crate::upgrade::endpoint::Flags,
    #[command(flatten)]
    backup: kontiki_backup::Schedule,
    #[command(flatten)]
    store: self::etcd_flags::Flags,
    #[command(flatten)]
    control: control::Settings,
}

pub fn run(arguments: &Arguments) -> Result<()> {
    let mut notices = Vec::new();
    let mut values = gather(arguments.store.0.clone(), &mut notices)?;
    match ["log-format", "log-outputs"]
        .iter()
        .any(|flag| values.is_given(flag))
    {
        true => logging::etcd(&LogSettings::from_values(&values)?)?,
        false => logging::text(values.text("log-level"))?,
    }

    if let Some(dir) = membership::find_format_1_directory(&values) {
        tracing::warn!(
            "using the data of an earlier release in {dir}: set --data-dir, whose default is now {SERVER_DIR}"
        );
        settings::default(&mut values, "data-dir", &dir);
    }

    if arguments.control.end_with_parent {
        signals::end_with_parent()?;
    }

    let group_commit = GroupCommit::default();
    let held = group_commit.clone();
    let runtime = tokio::runtime::Builder::new_multi_thread()
        // With a single worker, one long task would delay every request.
        .worker_threads(
            std::thread::available_parallelism()
                .map_or(1, usize::from)
                .max(2),
        )
        // Any worker that parks has found no queued task, so a long request holds up no write.
        .on_thread_park(move || held.release())
        .enable_all()
        .build()
        .context("cannot start the async runtime")?;
    runtime.block_on(arguments.serve(values, notices, group_commit))
}

/// `--max-request-bytes` limits clients. The API server has its own limit on objects.
fn for_api_server(edge: &EdgeConfig) -> EdgeConfig {
    let object_with_its_transaction = OBJECT_JSON_SIZE_MAX + OBJECT_SIZE_MAX;

    EdgeConfig {
        max_request_bytes: edge.max_request_bytes.max(object_with_its_transaction),
        ..edge.clone()
    }
}

/// A running member.
struct Started {
    membership: Membership,
    /// Advertised client URLs.
    endpoints: Vec<String>,
    /// Advertised peer URLs.
    peer_urls: Vec<String>,
    edge: EdgeConfig,
    member: Member,
    thread: std::thread::JoinHandle<()>,
}

/// etcd's settings from flags, environment variables and the configuration file.
fn gather(values: Values, notices: &mut Vec<Notice>) -> Result<Values> {
    let text = |word: std::ffi::OsString| word.to_string_lossy().into_owned();
    let variables: Vec<(String, String)> = std::env::vars_os()
        .map(|(name, value)| (text(name), text(value)))
        .collect();
    let read = |path: &Path| std::fs::read(path).and_then(kontiki_encodings::text::decode);
    let values = config::gather(values, &variables, read, notices)?;

    // Keys of `--config-file` that etcd lacks, and that `config_file` has read.
    let own = |key: &str| {
        let server = <Arguments as clap::Args>::augment_args(clap::Command::new("server"));
        config::flags::find(key).is_none()
            && server
                .get_arguments()
                .any(|flag| flag.get_long() == Some(key))
    };
    notices.retain(|notice| {
        !notice
            .fields
            .iter()
            .any(|(field, key)| *field == "key" && own(key))
    });
    Ok(values)
}

impl Arguments {
    /// Checks the flags that all servers share against each other.
    pub fn check_settings(&self) -> Result<()> {
        self.control.check_shared()
    }

    async fn serve(
        &self,
        values: Values,
        notices: Vec<Notice>,
        group_commit: GroupCommit,
    ) -> Result<()> {
        let shutdown = signals::shutdown()?;
        let data_dir = PathBuf::from(if values.is_given("data-dir") {
            values.text("data-dir")
        } else {
            SERVER_DIR
        });
        let upgrades = self
            .upgrade
            .endpoint(&data_dir, self.control.end_with_parent, &shutdown)?;
        let host_name = net::host_name()?;
        let place = AdvertisedAddress::find(&self.place, self.join.url(), &data_dir, &shutdown)?;
        self.backup.check(&data_dir)?;

        let stop_store = CancellationToken::new();
        // A new directory is created, and locked, only once the server has been admitted.
        let mut lock = if data_dir.is_dir() {
            Some(local::lock_to_run(&data_dir).await?)
        } else {
            None
        };

        ballast::release_if_full(&data_dir);
        let started = self.start_member(
            values,
            notices,
            (&host_name, &place),
            &mut lock,
            (&stop_store, &shutdown),
        );
        let Some(Started {
            mut membership,
            endpoints,
            peer_urls,
            edge,
            member,
            thread,
        }) = started.await?
        else {
            return Ok(());
        };

        let files = membership
            .store
            .as_ref()
            .map(membership::StoreCertificates::files);
        etcd::write_environment(
            &data_dir.join(local::ETCDCTL_ENV),
            &endpoints,
            files.as_ref(),
        )?;

        // From now on: with certificates from a wrong clock, the member never becomes ready.
        if let Some(certificates) = membership.store.take() {
            tokio::spawn(certificates.keep_renewed());
        }

        tokio::spawn(place.clone().settle(member.clone(), peer_urls));
        let waiting = tokio::spawn(readiness::report_waiting(member.clone()));
        let limits = for_api_server(&edge);
        let txn = edge::typed_txn(member.clone(), limits.clone(), group_commit.clone());
        let services = edge::embedded_with_group_commit(member.clone(), limits, group_commit);
        let storage = Storage::with_typed_txn(services, txn);
        let findings = Findings {
            encryption: self.encryption_digest(),
            ..Findings::default()
        };
        tokio::spawn(status::note::keep(
            member.clone(),
            storage.clone(),
            data_dir.clone(),
            findings.clone(),
        ));
        founding::mark_mounts(&data_dir);
        tokio::spawn(ballast::keep(data_dir));
        tokio::spawn(quota::relieve(member.clone(), storage.clone()));

        tokio::select! {
            () = member.ready() => {}
            () = shutdown.cancelled() => {}
        }
        shutdown
            .run_until_cancelled(crate::commands::operate::recover::record_forcing(
                &member,
                &membership.data_dir,
            ))
            .await;

        let _backups = self.backup.start(&member, &membership.data_dir);
        tokio::spawn(member_hooks::lock_out_removed(
            member.clone(),
            storage.clone(),
        ));
        let removal = tokio::spawn(readiness::end_on_removal(member.clone(), shutdown.clone()));

        let mut api = self.api(&membership, host_name, &place);
        api.member = Some(std::sync::Arc::new(encryption::Embedded::new(
            member.clone(),
        )));

        let served = match self
            .control
            .start(api, storage, leads(&member), &shutdown)
            .await
        {
            Ok(Some(control)) => {
                member_hooks::serve_metrics(&control, &member, &edge);
                member_hooks::serve_status(&control, &membership.data_dir);
                control.set_upgrade_handler(upgrades.handler());
                waiting.abort();
                let holding =
                    api_address::hold_while_leading(control.api_address(), leads(&member));
                let holding = shutdown.run_until_cancelled(holding);
                let running = self.run_control_plane(&membership, &control, findings, &shutdown);
                tokio::join!(running.inspect(|_| shutdown.cancel()), holding).0
            }
            Ok(None) => Ok(()),
            Err(error) => Err(error),
        };

        // The store has a token of its own, so that it outlives the control plane that uses it.
        shutdown.cancel();
        removal.await?;
        stop_store.cancel();
        tokio::task::spawn_blocking(move || thread.join())
            .await
            .context("cannot join the store's thread")?
            .map_err(|_| anyhow::anyhow!("the store's thread panicked"))?;
        served
    }

    /// Founds or joins a cluster, and starts this server's member in it. `None` when `shutdown`
    /// comes first.
    async fn start_member(
        &self,
        given: Values,
        notices: Vec<Notice>,
        (host_name, place): (&str, &AdvertisedAddress),
        lock: &mut Option<File>,
        (stop, shutdown): (&CancellationToken, &CancellationToken),
    ) -> Result<Option<Started>> {
        for attempt in 1.. {
            let mut values = given.clone();
            let mut notices = notices.clone();
            settings::complete(&mut values, host_name, place);
            kontiki_backup::finish_restore(&values)?;
            crate::commands::operate::recover::force_only_once(&mut values)?;

            let lifetime = self.control.certificate_lifetime();
            let mut joining = Joining {
                join: &self.join,
                settings: self.control.shared.flags(),
            };
            joining.settings.insert(
                kontiki_control::storage::encryption::FLAG.to_owned(),
                self.encryption_digest(),
            );
            let establishing =
                membership::establish(&mut values, &joining, host_name, place.address, lifetime);
            let Some(membership) = shutdown
                .run_until_cancelled(establishing)
                .await
                .transpose()?
            else {
                return Ok(None);
            };

            if lock.is_none() {
                *lock = Some(local::lock(&membership.data_dir)?);
            }
            if membership.has_founded || membership.is_joining {
                let creates_key =
                    membership.has_founded && self.control.encryption_provider_config.is_none();
                encryption::prepare(&membership.data_dir, creates_key)?;
            }

            let settings = StoreSettings::from_values(values, &mut notices)?;
            store::log_notices(&notices);
            let edge = StoreConfig::new(&settings)?.edge;
            let endpoints = settings
                .advertise_client_urls
                .iter()
                .map(ToString::to_string)
                .collect();
            let peer_urls = settings
                .advertise_peer_urls
                .iter()
                .map(ToString::to_string)
                .collect();

            match start_store(settings, stop.clone(), shutdown.clone()).await {
                Ok((member, thread)) => {
                    return Ok(Some(Started {
                        membership,
                        endpoints,
                        peer_urls,
                        edge,
                        member,
                        thread,
                    }));
                }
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

    fn encryption_digest(&self) -> String {
        kontiki_control::storage::encryption::digest(
            self.control.encryption_provider_config.as_ref(),
        )
    }

    fn api(
        &self,
        membership: &Membership,
        host_name: String,
        place: &AdvertisedAddress,
    ) -> ControlConfig {
        let everywhere = SocketAddr::new(Ipv4Addr::UNSPECIFIED.into(), API_PORT);
        let mut config = self.control.config(everywhere, &membership.data_dir);
        config.address = place.address;
        config.advertise_name.clone_from(&place.name);
        config.names = [host_name]
            .into_iter()
            .chain(place.name.clone())
            .chain(self.tls_san.clone())
            .collect();
        config.admits_servers = membership.admits_servers;
        config
    }

    /// Writes and renews the administrator's kubeconfig, and applies manifests until
    /// `shutdown`.
    async fn run_control_plane(
        &self,
        membership: &Membership,
        control: &Running,
        findings: Findings,
        shutdown: &CancellationToken,
    ) -> Result<()> {
        let kubeconfig: PathBuf = match &self.control.kubeconfig {
            Some(path) => path.clone(),
            None => std::path::absolute(membership.data_dir.join("admin.kubeconfig"))
                .context("--data-dir")?,
        };
        let due = control::write_kubeconfig(control, &kubeconfig)?;

        // Before the server reports that it is ready.
        let is_left_to_up = membership.has_founded
            && self.part_of_up
            && notify::send_founding(&control.url()).is_ok();

        let manifests = async {
            readiness::report_ready(&control.client()).await;
            tokio::spawn(program_text::unmap_after_start());
            manifests::follow(
                control.client(),
                self.manifests.clone(),
                findings.manifest_errors.clone(),
            )
            .await;
        };
        let welcome = async {
            if membership.has_founded && !is_left_to_up {
                self.welcome(control, &kubeconfig).await;
            }
        };

        let admin = control::keep_kubeconfig(control, &kubeconfig, due);
        let keeping = async { tokio::join!(welcome, manifests, admin, findings.follow(control)) };
        control::serve(control, shutdown, keeping).await
    }

    async fn welcome(&self, control: &Running, kubeconfig: &Path) {
        let invitation = fingerprint_of_pem(control.pki().ca_pem()).map(|authority| Invitation {
            client: control.client(),
            authority,
            url: control.url(),
            servers_run_pods: self.part_of_up,
        });

        let welcome = Welcome {
            state: "The cluster is ready.",
            kubeconfig,
            invitation,
        };
        welcome.print().await;
    }
}
