//! The store's records of issued kubeconfigs and of revocations, for API servers and
//! `kontiki kubeconfig`.

use bytes::Bytes;
use kontiki_auth::authentication::certificate::{Certificate, Mark};
use kontiki_auth::authentication::lineage::Lineage;
use kontiki_auth::authentication::revoked::{Record, Revoked, Target, next_epoch};
use kontiki_auth::limits::{CA_LIFETIME, CERTIFICATE_BACKDATING_MAX};
use serde::{Deserialize, Serialize};

use crate::storage::{Precondition, Storage, StoreFailure, Stored, Written};
use crate::{clock, limits};

pub(super) const REVOKED: &str = "/kontiki/revoked/";
const ISSUED: &str = "/kontiki/kubeconfigs/";
pub(super) const JOINS: &str = "/kontiki/joins/";

/// A [`Certificate`] as it is stored.
#[derive(Serialize, Deserialize)]
struct Issued {
    id: String,
    user: String,
    groups: Vec<String>,
    expires_s: u64,
    epoch: Option<u64>,
    #[serde(default)]
    user_epoch: u64,
}

/// Adds a kubeconfig's certificate to those that [`issued`] returns.
pub async fn register(storage: &Storage, certificate: &Certificate) -> Result<(), StoreFailure> {
    let Certificate {
        id,
        user,
        groups,
        expires_s,
        mark,
        lineage,
    } = certificate.clone();
    let epoch = match mark {
        Some(Mark::Epoch(epoch)) => Some(epoch),
        _ => None,
    };

    let key = format!("{ISSUED}{id}");
    let value = encode(&Issued {
        user_epoch: lineage.epoch_of(&user),
        id,
        user,
        groups,
        expires_s,
        epoch,
    });
    storage.create(key, value, &[], 0).await.map(drop)
}

/// The certificates of all registered kubeconfigs, including revoked ones.
pub async fn issued(storage: &Storage) -> Result<Vec<Certificate>, StoreFailure> {
    let (all, _) = all(storage, ISSUED).await?;
    let read = |stored: &Stored| {
        let Issued {
            id,
            user,
            groups,
            expires_s,
            epoch,
            user_epoch,
        } = serde_json::from_slice(&stored.value).ok()?;
        Some(Certificate {
            lineage: Lineage::NONE.with_user(&user, user_epoch),
            id,
            user,
            groups,
            expires_s,
            mark: epoch.map(Mark::Epoch),
        })
    };
    Ok(all.iter().filter_map(read).collect())
}

/// All revocations, and the revision at which they were read.
pub async fn revoked(storage: &Storage) -> Result<(Revoked, i64), StoreFailure> {
    let (all, revision) = all(storage, REVOKED).await?;
    let mut revoked = Revoked::default();
    all.iter()
        .for_each(|stored| apply(&mut revoked, &stored.key, Some(&stored.value)));
    Ok((revoked, revision))
}

/// Applies the put or the deletion of a key.
pub(super) fn apply(revoked: &mut Revoked, key: &[u8], value: Option<&[u8]>) {
    revoked.set(
        &String::from_utf8_lossy(&key[REVOKED.len()..]),
        value.map(decode),
    );
}

/// Revokes a single certificate, unless it is revoked already.
pub async fn revoke(storage: &Storage, certificate: &Certificate) -> Result<(), StoreFailure> {
    let record = Record {
        epoch: 0,
        expires_s: certificate.expires_s,
    };
    let key = key(&Target::Certificate(certificate.id.clone()));
    storage.create(key, encode(&record), &[], 0).await.map(drop)
}

/// Revokes the `admin.kubeconfig`s that a removed member's server has written. The store never
/// forgets such a member, so neither does the record.
pub async fn revoke_member(storage: &Storage, id: u64) -> Result<(), StoreFailure> {
    let record = Record {
        epoch: 0,
        expires_s: u64::MAX,
    };
    storage
        .create(key(&Target::Member(id)), encode(&record), &[], 0)
        .await
        .map(drop)
}

/// Undoes [`revoke_member`]. A cluster that is restored on the machine of a removed member may give
/// it the same ID.
pub async fn readmit_member(storage: &Storage, id: u64) -> Result<(), StoreFailure> {
    if let (Some(stored), _) = storage.get(key(&Target::Member(id))).await? {
        storage.delete(stored.key, stored.mod_revision).await?;
    }
    Ok(())
}

/// Revokes all that was issued to a user or requested by it so far.
pub async fn revoke_user(storage: &Storage, name: &str) -> Result<(), StoreFailure> {
    let target = Target::User(name.to_owned());
    loop {
        let (previous, mod_revision) = epoch_and_revision(storage, &target).await?;
        // A token may be valid for a century.
        let value = encode(&Record {
            epoch: next_epoch(previous, clock::unix_ms()),
            expires_s: u64::MAX,
        });

        let written = storage.update(key(&target), value, mod_revision, &[], 0);
        if let Written::Done(_) = written.await? {
            return Ok(());
        }
    }
}

/// The epoch for a new certificate of a node or a user.
pub async fn epoch(storage: &Storage, target: &Target) -> Result<u64, StoreFailure> {
    Ok(epoch_and_revision(storage, target).await?.0)
}

/// The current epoch, and the revision at which it began. Both are 0 before the first lock-out.
pub(super) async fn epoch_and_revision(
    storage: &Storage,
    target: &Target,
) -> Result<(u64, i64), StoreFailure> {
    let (stored, _) = storage.get(key(target)).await?;
    Ok(stored.map_or((0, 0), |stored| {
        (decode(&stored.value).epoch, stored.mod_revision)
    }))
}

/// The write that starts the next epoch of a node, for the transaction that deletes its Node.
pub(crate) async fn end_epoch(
    storage: &Storage,
    node_name: &str,
) -> Result<Precondition, StoreFailure> {
    let target = Target::Node(node_name.to_owned());
    let (previous, mod_revision) = epoch_and_revision(storage, &target).await?;

    // Nobody knows the lifetimes of the node's certificates, but none outlives the CA.
    let expires_s = clock::unix_s() + CA_LIFETIME.as_secs();
    let value = encode(&Record {
        epoch: next_epoch(previous, clock::unix_ms()),
        expires_s,
    });
    Ok(Precondition::Replace {
        key: key(&target),
        mod_revision,
        value,
    })
}

/// The revocations that cover one certificate, as the store has them now.
pub(crate) async fn covering(
    storage: &Storage,
    certificate: &Certificate,
) -> Result<Revoked, StoreFailure> {
    let node = certificate
        .node_name()
        .map(|name| Target::Node(name.to_owned()));

    let mut revoked = Revoked::default();
    for target in node
        .into_iter()
        .chain([Target::Certificate(certificate.id.clone())])
    {
        let (stored, _) = storage.get(key(&target)).await?;
        revoked.set(&target.key(), stored.map(|stored| decode(&stored.value)));
    }
    Ok(revoked)
}

/// Deletes the records of certificates and join tokens that have expired for every server whose
/// clock is roughly right. Revocations stay for the lifetime of a CA beyond that: if a clock that is
/// ahead deleted one, its certificate would work again.
pub async fn collect(storage: &Storage, now_s: u64) -> Result<usize, StoreFailure> {
    let mut count = 0;
    for (prefix, margin) in [
        (ISSUED, CERTIFICATE_BACKDATING_MAX),
        (JOINS, CERTIFICATE_BACKDATING_MAX),
        (REVOKED, CA_LIFETIME),
    ] {
        let limit_s = now_s.saturating_sub(margin.as_secs());
        for stored in all(storage, prefix).await?.0 {
            if expiry(&stored.value).is_some_and(|expires_s| expires_s < limit_s) {
                let written = storage.delete(stored.key, stored.mod_revision).await?;
                count += usize::from(matches!(written, Written::Done(_)));
            }
        }
    }
    Ok(count)
}

pub(super) fn expiry(value: &[u8]) -> Option<u64> {
    serde_json::from_slice::<serde_json::Value>(value).ok()?["expires_s"].as_u64()
}

pub(super) async fn all(
    storage: &Storage,
    prefix: &str,
) -> Result<(Vec<Stored>, i64), StoreFailure> {
    let first = storage.range(prefix, prefix, limits::STORE_PAGE, 0).await?;
    let mut all = first.items;
    let mut remaining = first.remaining;
    while remaining > 0
        && let Some(last) = all.last()
    {
        let start = format!("{}\0", String::from_utf8_lossy(&last.key));
        let page = storage
            .range(prefix, &start, limits::STORE_PAGE, first.revision)
            .await?;
        all.extend(page.items);
        remaining = page.remaining;
    }
    Ok((all, first.revision))
}

fn key(target: &Target) -> Bytes {
    format!("{REVOKED}{}", target.key()).into()
}

fn encode(record: &impl Serialize) -> Bytes {
    serde_json::to_vec(record)
        .expect("records serialize to JSON")
        .into()
}

/// A record that cannot be read must not take a node's pods away, so it has the first epoch.
fn decode(value: &[u8]) -> Record {
    serde_json::from_slice(value).unwrap_or_default()
}
