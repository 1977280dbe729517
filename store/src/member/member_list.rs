//! The member list without the state: saved on disk, and fetched from other members.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use futures::StreamExt;
use futures::stream::FuturesUnordered;

use super::read_index::Reads;
use super::replica::Replica;
use super::{MemberConfig, Peer, StartError, member_file};
use crate::cluster::join::{ListedMember, MemberList};
use crate::codec::{self, CodecError};
use crate::ids::MemberId;
use crate::io::offload::blocking;
use crate::io::time::{sleep, timeout};
use crate::limits::{IS_KNOWN_TIMEOUT, MEMBER_LIST_RETRY, PEER_CONNECT_TIMEOUT};
use crate::transport::Kind;
use crate::transport::client::{Clients, call_url};

pub(super) fn peers(list: MemberList) -> BTreeMap<MemberId, Peer> {
    let peer = |ListedMember {
                    id,
                    name,
                    peer_urls,
                }| (id, Peer { name, peer_urls });
    list.members.into_iter().map(peer).collect()
}

/// The saved members of this cluster, if there are any.
pub(super) async fn load_peers(config: &MemberConfig) -> Option<BTreeMap<MemberId, Peer>> {
    let dir = directory(config);
    let loaded = blocking(move || member_file::load(&dir)).await;
    let list = loaded.unwrap_or_else(|error| {
        tracing::warn!(%error, "cannot load the saved member list; using --initial-cluster");
        None
    });
    list.filter(|list| list.cluster == config.cluster_id)
        .map(peers)
}

pub(super) async fn save_peers(config: &MemberConfig, list: MemberList) -> Result<(), StartError> {
    let dir = directory(config);
    blocking(move || {
        member_file::save(&dir, &list).map_err(|error| StartError::Data {
            dir,
            reason: error.to_string(),
        })
    })
    .await
}

/// Fetches the members of this cluster from `urls`, concurrently, because some may be long dead.
pub(super) async fn fetch_peers(
    config: &MemberConfig,
    urls: BTreeSet<&String>,
    clients: &Clients,
) -> Option<BTreeMap<MemberId, Peer>> {
    let calls = urls.into_iter().map(|url| {
        call_url(
            clients.dialer(),
            clients.me(),
            url,
            Kind::MemberList,
            PEER_CONNECT_TIMEOUT,
        )
    });

    let mut answers: FuturesUnordered<_> = calls.collect();
    while let Some(answer) = answers.next().await {
        let list = answer
            .ok()
            .and_then(|answer| codec::decode::<MemberList>(&answer).ok());
        // A former member's address may belong to another cluster by now.
        if let Some(list) =
            list.filter(|list| list.cluster == config.cluster_id && !list.members.is_empty())
        {
            return Some(peers(list));
        }
    }
    None
}

fn directory(config: &MemberConfig) -> PathBuf {
    config.data_dir.join("member")
}

/// The applied member table.
pub(super) fn applied(replica: &Replica) -> MemberList {
    let table = replica.reader.members();
    let members = table.iter().map(|(id, member)| ListedMember {
        id,
        name: member.name.clone(),
        peer_urls: member.peer_ur_ls.clone(),
    });
    MemberList {
        cluster: replica.config.cluster_id,
        members: members.collect(),
    }
}

/// The answer to [`Kind::MemberList`]. A [lowered default quota](super::default_quota) follows the
/// list, where older releases ignore it.
pub(super) async fn answer(replica: &Replica, reads: &Arc<Reads>) -> Bytes {
    let mut answer = codec::encode(&current(replica, reads).await);
    if let Some(bytes) = replica.lowered_quota_bytes {
        answer.extend(codec::encode(&bytes));
    }
    answer.into()
}

pub(super) fn decode_answer(answer: &[u8]) -> Result<(MemberList, Option<u64>), CodecError> {
    match codec::decode(answer) {
        Ok((list, quota_bytes)) => Ok((list, Some(quota_bytes))),
        Err(_) => Ok((codec::decode(answer)?, None)),
    }
}

/// The member list after a read barrier, because a joining member was added only just now.
pub(super) async fn current(replica: &Replica, reads: &Arc<Reads>) -> MemberList {
    // Without a leader, an old list is better than none.
    let _ = timeout(replica.links.stretch(IS_KNOWN_TIMEOUT), reads.barrier()).await;
    applied(replica)
}

/// The peer URLs of `member`: from the member table and Raft's configuration, or from other
/// members if this one lags behind. Without `member`, those of all members.
pub(super) async fn peer_urls(
    replica: &Replica,
    reads: &Arc<Reads>,
    member: Option<MemberId>,
) -> Vec<String> {
    let Some(member) = member else {
        return current(replica, reads)
            .await
            .members
            .into_iter()
            .flat_map(|member| member.peer_urls)
            .collect();
    };

    let table = replica
        .reader
        .members()
        .get(member)
        .map(|member| member.peer_ur_ls.clone());
    let urls: BTreeSet<String> = table
        .into_iter()
        .chain(replica.address(member).map(|address| address.peer_urls))
        .flatten()
        .collect();
    if !urls.is_empty() {
        return urls.into_iter().collect();
    }

    // It may have been added by an entry that this member has not applied yet.
    let known = applied(replica)
        .members
        .into_iter()
        .filter(|known| known.id != replica.config.id);
    let known: Vec<String> = known.flat_map(|known| known.peer_urls).collect();
    let found = fetch_peers(&replica.config, known.iter().collect(), &replica.clients).await;
    found
        .and_then(|mut members| members.remove(&member))
        .map_or_else(Vec::new, |peer| peer.peer_urls)
}

/// Saves the member list and pins the members' keys after every change.
pub(super) async fn save_changes(replica: &Replica) {
    let mut table = replica.reader.members_version();
    let mut last_saved = None;
    loop {
        table.borrow_and_update();
        let list = applied(replica);
        let mut has_failed = false;
        // A joiner's table is empty at first, and must not replace the list that it has saved.
        if !list.members.is_empty() && last_saved.as_ref() != Some(&list) {
            let dir = directory(&replica.config);
            let saved = list.clone();
            let keys = replica.clients.dialer().keys().clone();
            let save = move || {
                // A member has no name until it has started and published one.
                let joined = saved
                    .members
                    .iter()
                    .filter(|member| !member.name.is_empty());
                keys.pin(&joined.map(|member| member.id).collect::<Vec<_>>())?;
                member_file::save(&dir, &saved)
            };
            match blocking(save).await {
                Ok(()) => last_saved = Some(list),
                Err(error) => {
                    tracing::warn!(%error, "cannot save the member list, retrying");
                    has_failed = true;
                }
            }
        }

        tokio::select! {
            biased;
            () = replica.stop.cancelled() => return,
            () = sleep(MEMBER_LIST_RETRY), if has_failed => {}
            changed = table.changed() => if changed.is_err() { return },
        }
    }
}
