//! Determines this member's id, cluster and peers: from its data, else from the cluster that it
//! joins, else from the flags.

use futures::StreamExt;
use futures::stream::FuturesUnordered;

use super::member_list::{decode_answer, load_peers, peers, save_peers};
use super::{MemberConfig, StartError, default_quota};
use crate::cluster::join::{Addresses, JoinError, MemberList, find, host_names};
use crate::ids::{ClusterId, MemberId};
use crate::io::disk::disk;
use crate::io::network::resolve;
use crate::io::offload::blocking;
use crate::io::time::{Instant, sleep, timeout_at};
use crate::limits::{
    JOIN_PAUSE, JOIN_RESOLVE_PAUSE, JOIN_RESOLVE_TIME, JOIN_TIMEOUT, PEER_CONNECT_TIMEOUT,
};
use crate::transport::client::call_url;
use crate::transport::dial::Dialer;
use crate::transport::{JOINER, Kind};
use crate::wal;

/// How a member with an empty log starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum StartMode {
    /// Creates a cluster with the other members of `--initial-cluster`.
    NewCluster,
    /// Waits for the leader to send the log.
    Join,
}

/// Sets `config.id`, `config.cluster_id` and `config.peers`.
pub(super) async fn identify(
    config: &mut MemberConfig,
    dialer: &Dialer,
) -> Result<StartMode, StartError> {
    let dir = config.log_dir();
    let at = dir.clone();
    let owner = blocking(move || wal::owner(&*disk(), &at)).await;
    let owner = owner.map_err(|error| StartError::Data {
        dir,
        reason: error.to_string(),
    })?;

    if let Some(owner) = owner {
        let id = MemberId(owner.member);
        let cluster = ClusterId(owner.cluster);
        let as_configured = (id, cluster) == (config.id, config.cluster_id) && !config.existing;
        // The flags may be those of the first start: the data takes precedence.
        config.id = id;
        config.cluster_id = cluster;
        if let Some(peers) = load_peers(config).await {
            config.peers = peers;
        }
        return Ok(if as_configured {
            StartMode::NewCluster
        } else {
            StartMode::Join
        });
    }

    if !config.existing {
        return Ok(StartMode::NewCluster);
    }

    let (list, lowered_quota_bytes) = fetch_member_list(config, dialer).await?;
    let listed: Vec<Vec<String>> = config
        .peers
        .values()
        .map(|peer| peer.peer_urls.clone())
        .collect();
    let own = config
        .peers
        .get(&config.id)
        .map(|peer| peer.peer_urls.clone())
        .unwrap_or_default();
    config.id = find_resolving(&list, &listed, &own)
        .await
        .map_err(|error| {
            StartError::Config(format!("joining cluster {}: {error}", list.cluster))
        })?;
    config.cluster_id = list.cluster;

    if !planted!(JoinerForgetsMembers) {
        // Before the log exists: a restart with a log does not ask again, and could not verify the
        // leader without it.
        save_peers(config, list.clone()).await?;
    }

    default_quota::save(config, lowered_quota_bytes)?;

    config.peers = peers(list);
    tracing::info!(member_id = %config.id, cluster_id = %config.cluster_id, "joining an existing cluster");
    Ok(StartMode::Join)
}

/// [`find`] with host names resolved as needed.
async fn find_resolving(
    list: &MemberList,
    initial_cluster: &[Vec<String>],
    own: &[String],
) -> Result<MemberId, JoinError> {
    let deadline = Instant::now() + JOIN_RESOLVE_TIME;
    let mut names = host_names(list, initial_cluster);
    let mut known = Addresses::new();
    loop {
        let mismatch = match find(list, initial_cluster, own, &known) {
            Err(mismatch @ JoinError::Unmatched(..)) if !names.is_empty() => mismatch,
            found => return found,
        };

        let mut reasons = Vec::new();
        for name in std::mem::take(&mut names) {
            let reason = match timeout_at(deadline, resolve(&name)).await {
                Ok(Ok(addresses)) => {
                    known.insert(name, addresses);
                    continue;
                }
                Ok(Err(error)) => error.to_string(),
                Err(elapsed) => elapsed.to_string(),
            };
            reasons.push(format!("{name} ({reason})"));
            names.insert(name);
        }

        // All names are resolved, so the next comparison is final.
        if names.is_empty() {
            continue;
        }
        if Instant::now() >= deadline {
            return Err(JoinError::Unresolved(Box::new(mismatch), reasons));
        }

        tracing::warn!(
            names = reasons.join(", "),
            "cannot resolve host names of peer URLs, retrying"
        );
        sleep(JOIN_RESOLVE_PAUSE).await;
    }
}

/// Fetches the member list and the lowered default quota from any other member.
async fn fetch_member_list(
    config: &MemberConfig,
    dialer: &Dialer,
) -> Result<(MemberList, Option<u64>), StartError> {
    let others = config.peers.iter().filter(|(id, _)| **id != config.id);
    let urls: Vec<&String> = others.flat_map(|(_, peer)| &peer.peer_urls).collect();
    let deadline = Instant::now() + JOIN_TIMEOUT;
    loop {
        let mut reason = "--initial-cluster names no other member".to_owned();
        // Concurrently, because a dead member takes the whole timeout.
        let fetch = |url| async move {
            (
                url,
                call_url(dialer, JOINER, url, Kind::MemberList, PEER_CONNECT_TIMEOUT).await,
            )
        };
        let mut answers: FuturesUnordered<_> = urls.iter().map(|url| fetch(url.as_str())).collect();

        while let Some((url, answer)) = answers.next().await {
            let answer = answer.map_err(|error| error.to_string());
            match answer
                .and_then(|answer| decode_answer(&answer).map_err(|error| error.to_string()))
            {
                Ok(answer) => return Ok(answer),
                Err(error) => reason = format!("{url}: {error}"),
            }
        }

        if urls.is_empty() || Instant::now() >= deadline {
            return Err(StartError::Config(format!(
                "cannot fetch cluster info from peer urls: {reason}"
            )));
        }
        sleep(JOIN_PAUSE).await;
    }
}
