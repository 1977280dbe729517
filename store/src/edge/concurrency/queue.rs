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

    let create = put(&key, value.clone().unwrap_or_default(), lease);
    let repeat = value.map_or_else(|| touch(&key), |value| put(&key, value, lease));
    let and_read = |write| {
        let reads = [get(&key), by_creation(&prefix)].map(Request::RequestRange);
        [write].into_iter().chain(reads).collect()
    };
    let claimed = session
        .txn(if_created_at(&key, 0, and_read(create), and_read(repeat)))
        .await?;

    let own = first_of_range(&claimed, 1).expect("a transaction reads its own writes");
    let claim = Claim {
        key,
        create_revision: own.create_revision,
        mod_revision: own.mod_revision,
    };
    let is_head = first_of_range(&claimed, 2).is_some_and(|head| head.key == claim.key);

    let mut won = claimed.header;
    if !is_head {
        let withdrawal = Withdrawal::new(session, &claim);
        await_predecessors(session, &prefix, claim.create_revision).await?;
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

/// Waits until no key under `prefix` remains that was created before `revision`.
async fn await_predecessors(
    session: &Session,
    prefix: &Bytes,
    revision: i64,
) -> Result<(), Status> {
    loop {
        // Each waiter watches only the one before it, so that a release wakes one and not all.
        let last = pb::RangeRequest {
            max_create_revision: revision - 1,
            sort_order: SortOrder::Descend.into(),
            ..by_creation(prefix)
        };
        let found = session.range(last).await?;
        let Some(before) = found.kvs.into_iter().next() else {
            return Ok(());
        };

        let revision = found.header.map_or(0, |header| header.revision);
        let mut events = session.watch(before.key, Bytes::new(), revision + 1);
        while events.next().await?.r#type() != EventType::Delete {}
    }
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

/// The first key that the `n`th operation has returned, if that is a range.
fn first_of_range(answer: &pb::TxnResponse, n: usize) -> Option<&KeyValue> {
    match answer.responses.get(n)?.response.as_ref()? {
        pb::response_op::Response::ResponseRange(range) => range.kvs.first(),
        _ => None,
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
