//! The queue of a lock or an election: keys under a prefix, each tied to a lease. The oldest wins.
//!
//! The algorithm is that of etcd's client library, so locks taken here and by clients exclude each
//! other. It differs where calls share a lease, and so a key, as when a client retries on another
//! member. A call that is cancelled withdraws the key, perhaps much later, and must not take it
//! from a call that has won. So a withdrawal is valid for one version of the key. Every call writes
//! a version of its own, and a winner writes another if its own is no longer the newest.

use bytes::Bytes;
use kontiki_api::etcdserverpb as pb;
use kontiki_api::mvccpb::KeyValue;
use kontiki_api::mvccpb::event::EventType;
use pb::compare::{CompareTarget, TargetUnion};
use pb::range_request::SortOrder;
use pb::request_op::Request;
use tonic::Status;

use super::{Session, by_creation, delete, if_created_at, prefix_of, put};
use crate::io::task::spawn;

/// The head of a queue.
pub(in crate::edge) struct Turn {
    pub key: Bytes,
    pub create_revision: i64,
    /// The header of the write that has queued the call.
    pub claimed: Option<pb::ResponseHeader>,
    /// The header of the request that has found it at the head.
    pub won: Option<pb::ResponseHeader>,
}

/// A call's place in the queue.
struct Claim {
    key: Bytes,
    create_revision: i64,
    /// The revision at which this call has written the key.
    mod_revision: i64,
}

/// Waits until the key of `lease` is the oldest of `name`; `None` if it has gone meanwhile. A
/// repeated call keeps its place, and without a `value` also the key's value.
pub(in crate::edge) async fn acquire(
    session: &Session,
    name: &Bytes,
    lease: i64,
    value: Option<Bytes>,
) -> Result<Option<Turn>, Status> {
    let prefix = prefix_of(name);
    let key = Bytes::from([&prefix[..], format!("{lease:x}").as_bytes()].concat());

    let claimed = session.txn(joining(&prefix, &key, lease, value)).await?;

    let own = keys_of_range(&claimed, 1).first();
    let own = own.expect("a transaction reads its own writes");
    let claim = Claim {
        key,
        create_revision: own.create_revision,
        mod_revision: own.mod_revision,
    };

    let mut won = claimed.header;
    if let Some(ahead) = key_ahead(&claimed, &claim.key) {
        // A repeated call has found the head instead.
        let predecessor = claimed.succeeded.then_some(ahead);
        let withdrawal = Withdrawal::new(session, &claim);
        await_predecessors(session, &prefix, claim.create_revision, predecessor).await?;
        won = confirm(session, &claim).await?;
        if won.is_none() {
            return Ok(None);
        }
        withdrawal.cancel();
    }

    Ok(Some(Turn {
        key: claim.key,
        create_revision: claim.create_revision,
        claimed: claimed.header,
        won,
    }))
}

/// Writes the key, and reads it and the keys that tell whether it must wait.
fn joining(prefix: &Bytes, key: &Bytes, lease: i64, value: Option<Bytes>) -> pb::TxnRequest {
    let create = put(key, value.clone().unwrap_or_default(), lease);
    let repeat = value.map_or_else(|| touch(key), |value| put(key, value, lease));
    let and_read = |write, others| {
        let reads = [get(key), others].map(Request::RequestRange);
        [write].into_iter().chain(reads).collect()
    };

    // A new key is the last of its queue, where the index finds the one before it without a walk.
    let last_two = pb::RangeRequest {
        limit: 2,
        sort_order: SortOrder::Descend.into(),
        ..by_creation(prefix)
    };
    let head = by_creation(prefix);
    if_created_at(key, 0, and_read(create, last_two), and_read(repeat, head))
}

/// Another key that [`joining`] has found, unless `own` is the head of the queue.
fn key_ahead<'a>(joined: &'a pb::TxnResponse, own: &Bytes) -> Option<&'a Bytes> {
    let mut keys = keys_of_range(joined, 2).iter().map(|kv| &kv.key);
    keys.find(|key| *key != own)
}

/// Waits until no key under `prefix` remains that was created before `revision`.
async fn await_predecessors(
    session: &Session,
    prefix: &Bytes,
    revision: i64,
    predecessor: Option<&Bytes>,
) -> Result<(), Status> {
    // Each waiter watches only the one before it, so that a release wakes one and not all.
    let last_of = |keys| pb::RangeRequest {
        max_create_revision: revision - 1,
        sort_order: SortOrder::Descend.into(),
        ..keys
    };

    if let Some(key) = predecessor {
        await_deletion(session, last_of(get(key))).await?;
    }
    while await_deletion(session, last_of(by_creation(prefix))).await? {}
    Ok(())
}

/// Waits until the first key that `request` finds is deleted; false if it finds none.
async fn await_deletion(session: &Session, request: pb::RangeRequest) -> Result<bool, Status> {
    let found = session.range(request).await?;
    let Some(first) = found.kvs.into_iter().next() else {
        return Ok(false);
    };

    let revision = found.header.map_or(0, |header| header.revision);
    let mut events = session.watch(first.key, Bytes::new(), revision + 1);
    while events.next().await?.r#type() != EventType::Delete {}
    Ok(true)
}

/// Checks that the key is still there, and that no other call can withdraw it. Returns the header
/// of the request that has shown this.
async fn confirm(session: &Session, claim: &Claim) -> Result<Option<pb::ResponseHeader>, Status> {
    let found = session.range(get(&claim.key)).await?;

    // A key of the same name that was created later has its own place in the queue.
    let is_own = |kv: &&KeyValue| kv.create_revision == claim.create_revision;
    let Some(own) = found.kvs.iter().find(is_own) else {
        return Ok(found.header.filter(|_| planted!(WinnerWithoutKey)));
    };
    if own.mod_revision == claim.mod_revision {
        return Ok(found.header);
    }

    let touch = vec![touch(&claim.key)];
    let touched = session
        .txn(if_created_at(
            &claim.key,
            claim.create_revision,
            touch,
            vec![],
        ))
        .await?;
    Ok(touched.header.filter(|_| touched.succeeded))
}

fn get(key: &Bytes) -> pb::RangeRequest {
    pb::RangeRequest {
        key: key.clone(),
        ..Default::default()
    }
}

/// Writes a new version of `key` with the same value and lease.
fn touch(key: &Bytes) -> Request {
    Request::RequestPut(pb::PutRequest {
        key: key.clone(),
        ignore_value: true,
        ignore_lease: true,
        ..Default::default()
    })
}

/// The keys that the `n`th operation has returned, if that is a range.
fn keys_of_range(answer: &pb::TxnResponse, n: usize) -> &[KeyValue] {
    match answer.responses.get(n).and_then(|op| op.response.as_ref()) {
        Some(pb::response_op::Response::ResponseRange(range)) => &range.kvs,
        _ => &[],
    }
}

/// Deletes a waiter's key when its call fails or is cancelled; otherwise it would block later
/// waiters.
struct Withdrawal {
    session: Session,
    deletion: Option<pb::TxnRequest>,
}

impl Withdrawal {
    fn new(session: &Session, claim: &Claim) -> Self {
        let key = &claim.key;
        let mut deletion = if_created_at(key, claim.create_revision, vec![delete(key)], vec![]);
        if !planted!(WithdrawalHitsLaterCall) {
            deletion.compare[0].target = CompareTarget::Mod.into();
            deletion.compare[0].target_union = Some(TargetUnion::ModRevision(claim.mod_revision));
        }

        Self {
            session: session.clone(),
            deletion: Some(deletion),
        }
    }

    fn cancel(mut self) {
        self.deletion = None;
    }
}

impl Drop for Withdrawal {
    fn drop(&mut self) {
        let Some(deletion) = self.deletion.take() else {
            return;
        };
        let session = self.session.clone();
        // The cancelled call cannot await the deletion.
        spawn(async move {
            if let Err(error) = session.txn(deletion).await {
                tracing::debug!(%error, "cannot delete the key of a cancelled waiter; it expires with its lease");
            }
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mvcc::steps;
    use crate::state::testing::Harness;

    #[test]
    fn a_new_waiter_learns_its_predecessor_without_a_walk() {
        const WAITERS: usize = 3000;
        let mut store = Harness::new();
        let prefix = Bytes::from("lock/");

        let mut last = None;
        for place in 0..WAITERS {
            // Leases arrive in no particular order.
            let key = Bytes::from(format!("lock/{:x}", place * 7919 % WAITERS));
            let steps = steps::of(|| {
                let joined = store.txn(joining(&prefix, &key, 0, None)).unwrap();
                assert_eq!(key_ahead(&joined, &key), last.as_ref());
            });
            assert!(steps <= 500, "{steps} steps for waiter {place}");
            last = Some(key);
        }

        let head = Bytes::from("lock/0");
        let repeated = store.txn(joining(&prefix, &head, 0, None)).unwrap();
        assert_eq!(key_ahead(&repeated, &head), None);
    }
}
