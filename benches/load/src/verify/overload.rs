//! The faults `throttle` and `burst`: large writes over a slow link.
//!
//! The writes go to the leader, and the link is slow in the direction of replication: out of the
//! leader, or into a follower. So they reach the store at once, and queue up inside it.
//!
//! Each is a transaction whose put is never carried out. It makes a large log entry, but no
//! revision, so the history and the databases stay as small as without it.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use bytes::Bytes;
use futures::future::join_all;
use kontiki_api::etcdserverpb as pb;
use kontiki_api::etcdserverpb::kv_client::KvClient;
use kontiki_api::etcdserverpb::maintenance_client::MaintenanceClient;
use tokio::time::{sleep, timeout};
use tonic::Status;

use super::episode::{Effect, FILLER_KEY};
use crate::connection::{self, Connection};
use crate::netns::throttle::{Packets, Rate, Throttle};
use crate::servers::Server;

/// A throttle without a burst gets one write at this interval, which takes the leader's link half
/// of that time.
const STEADY_INTERVAL: Duration = Duration::from_millis(250);
/// The leader's link needs this long for a burst. A request may take 7 seconds.
const BURST_TIME: Duration = Duration::from_secs(12);
/// With these, no value exceeds etcd's limit of 1.5 MiB at any rate of the schedule.
const BURST_WRITES: u32 = 24;
/// Longer than the store's own timeout.
const LARGE_WRITE_TIMEOUT: Duration = Duration::from_secs(10);
const TOO_MANY_REQUESTS: &str = "etcdserver: too many requests";

const RECOVERY_TIMEOUT: Duration = Duration::from_secs(30);
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(2);
const RETRY_PAUSE: Duration = Duration::from_millis(200);

pub(super) struct SlowLink<'a> {
    pub server: &'a Server,
    pub leader: usize,
    pub member: usize,
    pub rate: Rate,
}

impl SlowLink<'_> {
    /// Keeps the link busy for `length`, with writes that fit.
    pub(super) async fn throttle(&self, length: Duration) -> Result<Effect> {
        let connection = self.server.connect_to(self.leader).await?;
        let value = self.value(STEADY_INTERVAL / 2);
        let throttle = self.begin()?;

        let mut is_loaded = false;
        let end = Instant::now() + length;
        while Instant::now() < end {
            let write = offer(&connection, value.clone());
            is_loaded |= tokio::join!(write, sleep(STEADY_INTERVAL)).0;
        }

        let has_delayed = throttle.end()?;
        let recovered = self.await_recovery().await;
        recovered.with_context(|| format!("after member {} had {}", self.member, self.rate))?;
        Ok(Effect::hit_if(is_loaded && has_delayed))
    }

    /// Sends more than fits, all at once. The link stays slow until the cluster has recovered: a
    /// fast one would empty any queue.
    pub(super) async fn burst(&self) -> Result<Effect> {
        let connection = self.server.connect_to(self.leader).await?;
        let value = self.value(BURST_TIME / BURST_WRITES);
        let throttle = self.begin()?;

        let writes = (0..BURST_WRITES).map(|_| offer(&connection, value.clone()));
        let is_loaded = join_all(writes).await.contains(&true);
        let recovered = self.await_recovery().await;

        let has_delayed = throttle.end()?;
        recovered.with_context(|| {
            format!(
                "after a burst of {BURST_WRITES} writes of {} bytes, with {} for member {}",
                value.len(),
                self.rate,
                self.member
            )
        })?;
        Ok(Effect::hit_if(is_loaded && has_delayed))
    }

    fn begin(&self) -> Result<Throttle<'_>> {
        let packets = if self.member == self.leader {
            Packets::Sent
        } else {
            Packets::Received
        };
        Throttle::begin(self.server.link(self.member)?, packets, self.rate)
    }

    /// A value whose copies for all followers take `time` at this rate. It cannot be compressed.
    fn value(&self, time: Duration) -> Bytes {
        let mut value = vec![0; self.rate.bytes_in(time) / (self.server.members() - 1)];
        rand::fill(&mut value[..]);
        value.into()
    }

    /// Requires a small write, and that every member applies it. A write through each member could
    /// fail with no fault of the store: the other clients alone may fill a follower's link.
    async fn await_recovery(&self) -> Result<()> {
        let deadline = Instant::now() + RECOVERY_TIMEOUT;
        let members = self.server.members();

        let other = (self.member + 1) % members;
        let written = retry_until(deadline, async || {
            let connection = self.server.connect_to(other).await?;
            write(&connection, Bytes::new()).await?;
            applied_index(connection).await
        });
        let goal = written.await.context("the cluster takes no write")?;

        for member in 0..members {
            let caught_up = retry_until(deadline, async || {
                let applied = applied_index(self.server.connect_to(member).await?).await?;
                ensure!(
                    applied >= goal,
                    "it has applied {applied} of {goal} entries"
                );
                Ok(())
            });
            caught_up
                .await
                .with_context(|| format!("member {member} does not catch up"))?;
        }
        Ok(())
    }
}

/// Returns whether the write has loaded the store: it succeeded, or failed as under overload. One
/// that is too large for the store's flags has not.
async fn offer(connection: &Connection, value: Bytes) -> bool {
    match timeout(LARGE_WRITE_TIMEOUT, write(connection, value)).await {
        Ok(Ok(())) | Err(_) => true,
        Ok(Err(status)) => status.message() == TOO_MANY_REQUESTS || connection::is_outage(&status),
    }
}

async fn write(connection: &Connection, value: Bytes) -> Result<(), Status> {
    let exists = pb::Compare {
        key: FILLER_KEY.into(),
        target: pb::compare::CompareTarget::Version.into(),
        result: pb::compare::CompareResult::Greater.into(),
        target_union: Some(pb::compare::TargetUnion::Version(0)),
        ..Default::default()
    };
    let put = pb::request_op::Request::RequestPut(pb::PutRequest {
        key: FILLER_KEY.into(),
        value,
        ..Default::default()
    });
    let txn = pb::TxnRequest {
        compare: vec![exists],
        success: vec![pb::RequestOp { request: Some(put) }],
        failure: Vec::new(),
    };
    KvClient::new(connection.clone()).txn(txn).await.map(drop)
}

async fn applied_index(connection: Connection) -> Result<u64> {
    let mut client = MaintenanceClient::new(connection);
    let status = client.status(pb::StatusRequest {}).await?;
    Ok(status.into_inner().raft_applied_index)
}

/// Fails with the last attempt's error.
async fn retry_until<T>(deadline: Instant, attempt: impl AsyncFn() -> Result<T>) -> Result<T> {
    loop {
        let attempted = timeout(ATTEMPT_TIMEOUT, attempt()).await;
        match attempted.context("no response in time").flatten() {
            Err(_) if Instant::now() < deadline => sleep(RETRY_PAUSE).await,
            outcome => return outcome,
        }
    }
}
