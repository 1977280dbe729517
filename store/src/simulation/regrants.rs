//! A client that chooses its lease's id, and replaces the lease at the instant of its expiry. That
//! expiry must not end the new lease.
//!
//! The history cannot hold this, because it expects no id to be granted twice.

use std::rc::Rc;
use std::time::Duration;

use futures::future::join;
use kontiki_api::etcdserverpb as pb;

use super::cluster::{Cluster, POLL};
use super::executor::{between, now};
use super::stories::MOMENT;
use super::time::{sleep, timeout};
use super::timeline::{count, fail};
use crate::command::Command;
use crate::error::StoreError;
use crate::ids::LeaseId;
use crate::member::Member;

/// Far above the ids of other clients.
const FIRST_LEASE: i64 = 1 << 45;
const OLD_TTL_S: i64 = 2;
/// Longer than any run.
const NEW_TTL_S: i64 = 3600;

pub(super) async fn run(cluster: Rc<Cluster>) {
    let commit_time = 2 * cluster.plan.latency + cluster.plan.sync_time;
    for id in FIRST_LEASE..i64::MAX {
        sleep(POLL).await;
        let early = between(Duration::ZERO, commit_time);
        let attempt = cluster.leader().and_then(|leader| {
            leader.call(async move |serving| survives(&serving.member, LeaseId(id), early).await)
        });
        let Some(attempt) = attempt else { continue };

        match timeout(5 * MOMENT, attempt).await {
            Ok(Ok(Some(true))) => count("lease replaced at its expiry"),
            Ok(Ok(Some(false))) => fail(format!("lease {id} ended with its predecessor")),
            _ => {}
        }
    }
}

/// Replaces a lease `early` before its deadline. `None` if a fault has spoilt the attempt.
async fn survives(member: &Member, lease: LeaseId, early: Duration) -> Option<bool> {
    let grant = |ttl| Command::LeaseGrant(pb::LeaseGrantRequest { id: lease.0, ttl });
    member.propose(grant(OLD_TTL_S)).await.ok()?;
    sleep(Duration::from_secs(OLD_TTL_S.cast_unsigned()) - early).await;

    let mut leadership = member.leadership();
    let leads = leadership.borrow_and_update().is_self;
    let sent = now();
    let revoke = Command::LeaseRevoke(pb::LeaseRevokeRequest { id: lease.0 });
    let (revoked, granted) = join(member.propose(revoke), member.propose(grant(NEW_TTL_S))).await;

    // Retries could have put the revoke behind the grant.
    let is_in_order = leads && leadership.has_changed().is_ok_and(|changed| !changed);
    let is_revoked = matches!(revoked, Ok(_) | Err(StoreError::LeaseNotFound));
    if !is_in_order || !is_revoked || granted.is_err() {
        return None;
    }

    // Until an expiry behind the grant has been applied too.
    sleep(now() - sent).await;
    Some(member.keep_alive(lease).await.ok()? == NEW_TTL_S)
}
