//! Which servers would ignore the revocation of a user, for `kontiki kubeconfig revoke`.
//!
//! A server that knows [lineages](kontiki_auth::authentication::lineage) writes a mark in the
//! transaction that registers its address. An entry without a mark of the same revision is therefore
//! that of an older release, also after a rollback. The mark outlives the entry and names the
//! server's member, so it speaks for a server that is down.

use std::net::SocketAddr;

use bytes::Bytes;
use kontiki_api::etcdserverpb as pb;

use super::SERVERS;
use crate::storage::{Precondition, Storage, StoreFailure, Stored};

const MARKS: &str = "/kontiki/lineage-servers/";

/// The addresses of such servers that run, and the names of those that have never run a newer
/// release.
pub async fn outdated_servers(storage: &Storage) -> Result<Vec<String>, StoreFailure> {
    let (entries, marks) = read(storage).await?;
    let request = pb::MemberListRequest { linearizable: true };
    let members = storage.cluster().member_list(request).await?;
    Ok(outdated(&entries, &marks, &members.into_inner().members))
}

pub(super) fn mark(address: SocketAddr, member: Option<u64>) -> Precondition {
    Precondition::Put {
        key: format!("{MARKS}{address}").into(),
        value: member_text(member),
    }
}

/// Gives the mark another revision than an entry that stays, since the next program on this machine
/// may be older, and would keep that entry alive.
pub(super) async fn unmark(
    storage: &Storage,
    address: SocketAddr,
    member: Option<u64>,
) -> Result<(), StoreFailure> {
    let mark = (format!("{MARKS}{address}"), member_text(member));
    storage.put_all(&[], vec![mark]).await
}

/// Deletes the marks that speak for nobody: those without an entry or a member.
pub(super) async fn collect(storage: &Storage) -> Result<(), StoreFailure> {
    let (entries, marks) = read(storage).await?;
    for mark in marks {
        if mark.value.is_empty() && !entries.iter().any(|entry| is_marked_by(entry, &mark)) {
            storage.delete(mark.key, mark.mod_revision).await?;
        }
    }
    Ok(())
}

/// The entries and the marks, at one revision.
async fn read(storage: &Storage) -> Result<(Vec<Stored>, Vec<Stored>), StoreFailure> {
    let entries = storage.range(SERVERS, SERVERS, 0, 0).await?;
    let marks = storage.range(MARKS, MARKS, 0, entries.revision).await?;
    Ok((entries.items, marks.items))
}

fn outdated(entries: &[Stored], marks: &[Stored], members: &[pb::Member]) -> Vec<String> {
    let running = entries
        .iter()
        .filter(|entry| !marks.iter().any(|mark| is_marked_by(entry, mark)))
        // A server that has a name registers that as well.
        .filter_map(|entry| {
            str::from_utf8(&entry.value)
                .ok()?
                .parse::<SocketAddr>()
                .ok()
        })
        .map(|address| address.to_string());

    let is_marked = |member: &pb::Member| {
        let id = member_text(Some(member.id));
        marks.iter().any(|mark| mark.value == id)
    };
    // The members of a separate store are no servers, and one without a name has never started.
    let are_servers = members.iter().any(is_marked);
    let never_upgraded = members
        .iter()
        .filter(|member| are_servers && !member.name.is_empty() && !is_marked(member))
        .map(|member| member.name.clone());

    never_upgraded.chain(running).collect()
}

fn is_marked_by(entry: &Stored, mark: &Stored) -> bool {
    entry.mod_revision == mark.mod_revision
}

fn member_text(member: Option<u64>) -> Bytes {
    member
        .map(|id| format!("{id:x}"))
        .unwrap_or_default()
        .into()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn stored(value: &'static str, mod_revision: i64) -> Stored {
        Stored {
            key: Bytes::new(),
            value: value.into(),
            mod_revision,
        }
    }

    fn member(id: u64, name: &str) -> pb::Member {
        pb::Member {
            id,
            name: name.to_owned(),
            ..Default::default()
        }
    }

    #[test]
    fn a_server_is_outdated_after_a_rollback_and_before_its_upgrade() {
        let entries = [
            stored("10.0.0.1:6443", 5),
            stored("current:6443", 6),
            stored("10.0.0.2:6443", 9),
        ];
        let marks = [stored("1", 5), stored("2", 7), stored("3", 8)];
        let members = [
            member(1, "current"),
            member(2, "rolled-back"),
            member(3, "current-but-down"),
            member(4, "old-and-down"),
            member(5, ""),
        ];

        assert_eq!(
            outdated(&entries, &marks, &members),
            ["old-and-down", "10.0.0.2:6443"]
        );
    }

    #[test]
    fn the_members_of_a_separate_store_need_no_mark() {
        let entries = [stored("10.0.0.1:6443", 5)];
        assert!(outdated(&entries, &[stored("", 5)], &[member(1, "etcd")]).is_empty());
    }
}
