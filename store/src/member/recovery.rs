//! Recovery at startup: opens the log and the state. A corrupt state is replaced with another
//! member's.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::member_list::fetch_peers;
use super::{MemberConfig, Peer, StartError};
use crate::cluster::Address;
use crate::consensus::fetch::fetch;
use crate::consensus::log_store::drop_superseded;
use crate::consensus::state_machine::Mark;
use crate::ids::MemberId;
use crate::io::checkpoint::Checkpoints;
use crate::io::disk::disk;
use crate::io::disk_full::exit_if_full;
use crate::io::offload::blocking;
use crate::io::random::SystemRandom;
use crate::io::time::sleep;
use crate::limits::REBUILD_PAUSE;
use crate::metrics::{Metrics, WalMetrics};
use crate::state::{OpenError, State, StateOptions};
use crate::transport::Lane;
use crate::transport::client::Clients;
use crate::wal::{Wal, WalOptions};
use crate::wal_format::segment::Owner;
use crate::{engine, wal};

/// Opens the log and the state. If the state is corrupt, retries until another member has sent its
/// own.
pub(super) async fn recover(
    config: &MemberConfig,
    others: &Others,
    metrics: &Metrics,
) -> Result<Recovered, StartError> {
    let mut logged = None;
    loop {
        let (reason, checkpoints) = match open(config, metrics).await? {
            Opened::Whole(recovered) => return Ok(*recovered),
            Opened::Damaged {
                reason,
                checkpoints,
            } => (reason, checkpoints),
        };

        if logged.replace(reason.clone()).as_ref() != Some(&reason) {
            tracing::error!(reason, "the state is corrupt; fetching another member's");
        }
        match fetch_from_any(config, others, &checkpoints, metrics).await {
            Ok(()) => tracing::info!("fetched the state from another member"),
            // Nobody sends its state to a removed member, so retries would never end.
            Err(_) if others.clients.removed().is_cancelled() => {
                return Err(StartError::Removed(config.id));
            }
            Err(error) => {
                tracing::warn!(
                    error,
                    "cannot fetch the state from any member yet, retrying"
                );
                sleep(REBUILD_PAUSE).await;
            }
        }
    }
}

/// The other members, as far as they are known at startup.
pub(super) struct Others {
    /// Peer URLs from `--initial-cluster`.
    pub(super) seeds: Vec<String>,
    pub(super) clients: Arc<Clients>,
}

impl Others {
    /// The current member list from any of them, or else the saved one.
    async fn members(&self, config: &MemberConfig) -> BTreeMap<MemberId, Peer> {
        let saved = config
            .peers
            .iter()
            .filter(|(id, _)| **id != config.id)
            .flat_map(|(_, peer)| &peer.peer_urls);
        let urls = saved.chain(&self.seeds).collect();
        let found = fetch_peers(config, urls, &self.clients).await;
        found.unwrap_or_else(|| config.peers.clone())
    }
}

/// Fetches the state from the leader or, without one, from any member: each has only committed
/// entries.
async fn fetch_from_any(
    config: &MemberConfig,
    others: &Others,
    checkpoints: &Checkpoints,
    metrics: &Metrics,
) -> Result<(), String> {
    let members = others.members(config).await;
    let mut failures = Vec::new();
    for only_leader in [true, false] {
        for (id, peer) in members.iter().filter(|(id, _)| **id != config.id) {
            let client = others.clients.get(
                *id,
                &Address {
                    peer_urls: peer.peer_urls.clone(),
                },
                Lane::Bulk,
            );
            match fetch(&client, checkpoints, &metrics.snapshots, only_leader).await {
                Ok((dir, applied)) => {
                    tracing::info!(member = %id, %applied, "received a copy of the state");
                    let state_dir = config.data_dir.join("member").join("state");
                    return adopt(&state_dir, dir.path())
                        .await
                        .map_err(|error| error.to_string());
                }
                Err(error) => failures.push(format!("{}: {error}", peer.name)),
            }
        }
    }
    Err(failures.join("; "))
}

async fn adopt(state_dir: &Path, copy: &Path) -> std::io::Result<()> {
    let state_dir = state_dir.to_owned();
    let copy = copy.to_owned();
    blocking(move || engine::adopt(&state_dir, &copy)).await
}

pub(super) struct Recovered {
    pub(super) wal: Wal,
    pub(super) state: State,
    pub(super) checkpoints: Checkpoints,
}

enum Opened {
    Whole(Box<Recovered>),
    /// The state is corrupt, but other members have one.
    Damaged {
        reason: String,
        checkpoints: Checkpoints,
    },
}

async fn open(config: &MemberConfig, metrics: &Metrics) -> Result<Opened, StartError> {
    let wal_options = WalOptions {
        dir: config.log_dir(),
        owner: Owner {
            cluster: config.cluster_id.0,
            member: config.id.0,
        },
        segment_bytes: config.tuning.segment_bytes,
        cache_bytes: config.tuning.log_cache_bytes,
        fsync: config.fsync,
    };

    let state_options = StateOptions {
        metrics: metrics.state.clone(),
        compaction_pace: config.maintenance.compaction_pace,
        value_cache_bytes: config.tuning.cache_bytes,
        watch_ring_bytes: config
            .tuning
            .cache_bytes
            .min(crate::limits::WATCH_RING_BYTES),
        write_buffer_bytes: config.tuning.write_buffer_bytes,
        ..StateOptions::default()
    };

    let files = Files {
        dir: config.data_dir.join("member"),
        has_others: config.peers.len() > 1,
        wal_options,
        wal_metrics: metrics.wal.clone(),
    };
    blocking(move || files.open(state_options)).await
}

/// A member's log and state before they are opened.
struct Files {
    dir: PathBuf,
    /// Whether there are members from which a damaged state could be fetched.
    has_others: bool,
    wal_options: WalOptions,
    wal_metrics: WalMetrics,
}

impl Files {
    fn open(&self, state_options: StateOptions) -> Result<Opened, StartError> {
        // Open the state first: its lock also protects the log from a second process.
        let state_dir = self.dir.join("state");

        // A single member has nobody to fetch from, and so tries its state despite the marker.
        if self.has_others
            && let Some(reason) = engine::damage(&state_dir)
        {
            return self.damaged(reason);
        }
        let state = match State::open(&state_dir, state_options) {
            Ok(state) => state,
            Err(error) if self.has_others && error.is_damage() => {
                return self.damaged(error.to_string());
            }
            Err(error) => {
                if let OpenError::Io(error) = &error {
                    exit_if_full(error, &state_dir, "the state database");
                }
                return Err(unusable(&state_dir, &error));
            }
        };

        let wal = self.open_wal()?;

        // Entries between the state and the log are gone, so no replay can bring the state up to
        // date.
        let (purged, _) = wal.reader().bounds();
        if self.has_others
            && let Some(purged) = purged
            && purged.index > state.applied().index.0
        {
            return self.damaged(format!(
                "the state ends at entry {}, but the log begins after {}",
                state.applied().index,
                purged.index
            ));
        }

        let mark = Mark::decode(state.applied()).map_err(|error| unusable(&state_dir, &error))?;
        if let Some(applied) = mark.last {
            drop_superseded(&wal, applied);
        }

        Ok(Opened::Whole(Box::new(Recovered {
            checkpoints: self.open_checkpoints()?,
            wal,
            state,
        })))
    }

    fn open_wal(&self) -> Result<Wal, StartError> {
        let options = &self.wal_options;
        let wal = Wal::open_measured(
            disk(),
            &SystemRandom,
            options.clone(),
            self.wal_metrics.clone(),
        );

        wal.map_err(|error| {
            if let wal::OpenError::Io(error) = &error {
                exit_if_full(error, &options.dir, "the log");
            }
            unusable(&options.dir, &error)
        })
    }

    fn open_checkpoints(&self) -> Result<Checkpoints, StartError> {
        Checkpoints::open(self.dir.join("snapshots")).map_err(|error| unusable(&self.dir, &error))
    }

    fn damaged(&self, reason: String) -> Result<Opened, StartError> {
        Ok(Opened::Damaged {
            reason,
            checkpoints: self.open_checkpoints()?,
        })
    }
}

fn unusable(dir: &Path, error: &dyn Display) -> StartError {
    StartError::Data {
        dir: dir.to_owned(),
        reason: error.to_string(),
    }
}
