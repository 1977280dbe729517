//! Startup: listens, recovers the data, starts Raft and the background tasks, and initialises a new
//! cluster.
//!
//! Every member of a new cluster writes the same initial configuration, which Raft permits; the
//! handshake rejects members with another one. A member that joins an existing cluster waits for
//! the leader instead, and one with a log resumes from it.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::authenticator::Keys;
use super::force_new_cluster::append_configuration;
use super::identity::{StartMode, identify};
use super::links::Links;
use super::lost_log::{self, Origin};
use super::parts::{Parts, Prepared};
use super::peer_service::PeerService;
use super::recovery::{self, Others, Recovered};
use super::replica::Replica;
use super::{Leadership, MemberConfig, StartError, default_quota, rollback};
use crate::cluster::Address;
use crate::cluster::versions::Versions;
use crate::consensus::StateMachine;
use crate::consensus::raft::{Raft, RaftOptions};
use crate::consensus::requests::Requests;
use crate::consensus::state_machine::Machine;
use crate::ids::MemberId;
use crate::io::essential;
use crate::io::network::{Listener, Network as PeerNetwork, TcpFrom};
use crate::io::offload::blocking;
use crate::io::random::{Random, SystemRandom};
use crate::io::task::Tasks;
use crate::io::time::Instant;
use crate::metrics::Metrics;
use crate::tls::{Certificates, SecureTcp};
use crate::transport::admission::Admission;
use crate::transport::client::Clients;
use crate::transport::dial::Dialer;
use crate::transport::keys::Keyring;
use crate::transport::{Identity, server};
use crate::url::Address as ListenAddress;
use crate::{gates, tls};

pub(super) async fn start(config: MemberConfig) -> Result<Arc<Parts>, StartError> {
    check(&config)?;
    let versions = open_format(&config).await?;
    let network = peer_network(&config)?;
    start_on(config, versions, network).await
}

pub(super) async fn start_on(
    mut config: MemberConfig,
    versions: Versions,
    network: Arc<dyn PeerNetwork>,
) -> Result<Arc<Parts>, StartError> {
    let keys = Keys::new(&config.auth).map_err(|error| StartError::Config(error.to_string()))?;
    let seeds = seeds(&config);

    // Listen first: other members call back to verify this member's key.
    let listeners = listen(&config, &*network).await?;
    let dialer = Dialer::new(network, keyring(&config).await?).with_versions(versions);
    let admission = Admission::new(dialer.clone());
    let stop = CancellationToken::new();
    let tasks = Tasks::on_this_thread();
    // From here on, an early return must close the ports again.
    let stop_on_failure = stop.clone().drop_guard();
    for listener in listeners {
        tasks.spawn(essential::task(
            "peer port",
            server::serve(listener, admission.clone(), stop.clone()),
        ));
    }

    let mode = identify(&mut config, &dialer).await?;
    let origin = Origin::examine(&config).await?;
    let is_rolled_back = rollback::is_marked(&config)
        .await
        .map_err(|error| data(&config.data_dir, &error))?;

    let metrics = Arc::new(Metrics::new());
    for (name, stage, _) in gates::KNOWN {
        metrics
            .server
            .features
            .with_label_values(&[name, stage])
            .set(config.gates.is_enabled(name).into());
    }

    let me = Identity {
        cluster: config.cluster_id,
        member: config.id,
    };
    let clients = Clients::measured(dialer, me, metrics.peers.clone());
    let others = Others {
        seeds,
        clients: clients.clone(),
    };
    let Recovered {
        wal,
        state,
        checkpoints,
    } = recovery::recover(&config, &others, &metrics).await?;

    // Request ids start at random, so that replayed entries of an earlier run answer no new
    // request.
    let requests = Requests::new(config.id, SystemRandom.next_u64());
    let reader = state.reader();
    let storage = StateMachine::storage(&state);
    let log = wal.reader();

    let is_log_empty = log.bounds().1.is_none() && log.vote().is_empty();
    if config.force_new_cluster && !is_log_empty {
        append_configuration(&wal, state.applied(), &config)
            .await
            .map_err(|error| data(&config.data_dir, &error))?;
    }
    // By its disk alone, a member that has lost its log looks like a founder. Only peers can tell.
    if origin.is_unconfirmed() && mode == StartMode::NewCluster {
        lost_log::refuse_if_known(&config, &clients).await?;
    }

    // These touch one small file, and nothing is served yet.
    if is_log_empty && mode == StartMode::NewCluster && state.applied().index.0 == 0 {
        default_quota::found(&config)?;
    }
    let lowered_quota_bytes = default_quota::apply(&mut config)?;

    let machine = Machine::new(state, checkpoints.clone(), requests.clone())
        .map_err(|error| data(&config.data_dir, &error))?;
    let machine = machine.measured(
        metrics.apply.clone(),
        metrics.snapshots.clone(),
        config.warn_apply,
    );
    let progress = machine.progress();
    let rebuilder = machine.rebuilder();
    let raft = Raft::start(&raft_options(&config), clients.clone(), wal, machine).await?;

    let (leadership_sender, leadership) = watch::channel(Leadership::default());
    let replica = Replica {
        config,
        lowered_quota_bytes,
        metrics,
        raft,
        log,
        reader,
        storage,
        progress,
        clients,
        links: Links::default(),
        leadership,
        started: Instant::now(),
        stopping: AtomicBool::new(false),
        stop,
        tasks,
    };
    let prepared = Prepared {
        keys,
        origin,
        is_rolled_back,
        requests,
        checkpoints,
        rebuilder,
    };
    let parts = Arc::new(Parts::new(replica, prepared));

    // Weak, because the parts own the tasks that hold this service.
    admission.open(
        parts.replica.clients.me(),
        Arc::new(PeerService(Arc::downgrade(&parts))),
    );
    parts.run_tasks(leadership_sender);
    bootstrap(&parts.replica, is_log_empty, mode).await?;

    stop_on_failure.disarm();
    Ok(parts)
}

/// Peer URLs of the other members in `--initial-cluster`; `config.peers` is replaced later.
fn seeds(config: &MemberConfig) -> Vec<String> {
    let others = config.peers.iter().filter(|(id, _)| **id != config.id);
    others
        .flat_map(|(_, peer)| peer.peer_urls.clone())
        .collect()
}

fn check(config: &MemberConfig) -> Result<(), StartError> {
    refuse_etcd_data(&config.data_dir)?;
    if !config.peers.contains_key(&config.id) {
        return Err(StartError::Config(format!(
            "member {} is not in the initial cluster",
            config.id
        )));
    }

    for (id, peer) in &config.peers {
        let is_known = |url: &String| {
            ["http://", "https://", "unix://"]
                .iter()
                .any(|scheme| url.starts_with(scheme))
        };
        let known = peer.peer_urls.iter().all(is_known);
        if peer.peer_urls.is_empty() || !known {
            return Err(StartError::Config(format!(
                "member {id} ({}) needs peer URLs that start with http://, https:// or unix://",
                peer.name
            )));
        }
    }
    Ok(())
}

/// Checks and records the format of the data directory, before anything else is written to it.
async fn open_format(config: &MemberConfig) -> Result<Versions, StartError> {
    let dir = config.data_dir.clone();
    let format_max = config.format_max;
    let opened = blocking(move || kontiki_data_dir::format::open_up_to(&dir, format_max));
    Ok(Versions {
        format: opened.await?,
        format_max,
        ..Versions::CURRENT
    })
}

/// Plain TCP or TLS. With `--peer-auto-tls`, generates the certificate first.
fn peer_network(config: &MemberConfig) -> Result<Arc<dyn PeerNetwork>, StartError> {
    let tcp = peer_source(config);
    let Some(settings) = &config.peer_tls else {
        return Ok(Arc::new(tcp));
    };

    let host = |address: &ListenAddress| match address {
        ListenAddress::Tcp(address) => Some(address.ip().to_string()),
        ListenAddress::Unix(_) => None,
    };
    let hosts: Vec<String> = config.peer_listen.iter().filter_map(host).collect();
    let settings = tls::self_signed(settings, &config.data_dir.join("fixtures/peer"), &hosts)?;
    Ok(SecureTcp::over(tcp, Certificates::load(settings)?))
}

fn peer_source(config: &MemberConfig) -> TcpFrom {
    if !config.gates.is_enabled("SetMemberLocalAddr") {
        return TcpFrom(None);
    }

    let tcp = TcpFrom::advertised(&config.peers[&config.id].peer_urls);
    match tcp.0 {
        Some(address) => tracing::info!(%address, "setting member local address"),
        None => tracing::warn!(
            "SetMemberLocalAddr has no effect: no advertised peer URL has a routable IP address"
        ),
    }
    tcp
}

async fn listen(
    config: &MemberConfig,
    network: &dyn PeerNetwork,
) -> Result<Vec<Box<dyn Listener>>, StartError> {
    let mut listeners = Vec::new();
    for address in &config.peer_listen {
        let listener = network.listen(address).await;
        listeners.push(listener.map_err(|source| StartError::Listen {
            address: address.clone(),
            source,
        })?);
    }
    Ok(listeners)
}

async fn keyring(config: &MemberConfig) -> Result<Arc<Keyring>, StartError> {
    let dir = config.data_dir.join("member");
    let at = dir.clone();
    let opened = blocking(move || Keyring::open(&at)).await;
    opened.map(Arc::new).map_err(|error| data(&dir, &error))
}

/// Rejects a data directory of etcd, with instructions for a migration.
fn refuse_etcd_data(dir: &Path) -> Result<(), StartError> {
    let database = dir.join("member/snap/db");
    if !database.exists() && !dir.join("member/wal").exists() {
        return Ok(());
    }

    let reason = format!(
        "it was created by etcd or etcdutl. To migrate its data, stop etcd, run `kontiki snapshot restore {} \
         --skip-hash-check --data-dir NEW` on every member with its --name, --initial-cluster and \
         --initial-advertise-peer-urls (all from the same file), and start with --data-dir NEW",
        database.display()
    );
    Err(StartError::Data {
        dir: dir.to_owned(),
        reason,
    })
}

fn data(dir: &Path, error: &io::Error) -> StartError {
    StartError::Data {
        dir: dir.to_owned(),
        reason: error.to_string(),
    }
}

fn raft_options(config: &MemberConfig) -> RaftOptions {
    RaftOptions {
        member: config.id,
        cluster: config.cluster_id,
        heartbeat: config.timing.heartbeat,
        election_min: config.timing.election_min,
        election_max: config.timing.election_max,
        pre_vote: config.tuning.pre_vote,
        keep_entries: config.tuning.keep_entries,
    }
}

async fn bootstrap(
    replica: &Replica,
    is_log_empty: bool,
    mode: StartMode,
) -> Result<(), StartError> {
    if !is_log_empty {
        let membership = replica.raft.state().membership;
        if membership.voter_ids().eq([replica.config.id]) {
            // The only voter need not wait for an election timeout.
            replica.raft.campaign(false).await?;
        }
        return Ok(());
    }

    if mode == StartMode::Join {
        return Ok(());
    }

    let members: BTreeMap<MemberId, Address> = replica
        .config
        .peers
        .iter()
        .map(|(id, peer)| {
            (
                *id,
                Address {
                    peer_urls: peer.peer_urls.clone(),
                },
            )
        })
        .collect();
    Ok(replica.raft.initialize(members).await?)
}
