//! Keeps the loads from filling a store's quota, which would stop the writes of all its clients.
//!
//! Asking for the store's size would not be enough: a thousand large values can be under way before
//! the answer arrives. So each write first claims its space from an allowance, which is renewed
//! from the size that the members report.

use std::sync::{Arc, Weak};
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use futures::future::join_all;
use kontiki_api::etcdserverpb as pb;
use kontiki_api::etcdserverpb::maintenance_client::MaintenanceClient;
use parking_lot::Mutex;
use tokio::time::{sleep, timeout};
use tonic::Status;

use crate::access::Access;
use crate::connection::Connection;
use crate::scrape::Scrape;
use crate::servers::Server;
use crate::units::{grouped, quantity};

/// The loads leave the rest of the quota to other clients, and to the records of the clean-up.
pub(crate) const QUOTA_SHARE_MAX: f64 = 0.8;
/// A store that does not tell its quota is taken to have etcd's default.
const QUOTA_BYTES_DEFAULT: u64 = 2 << 30;
/// etcd before 3.6 has its quota only in its metrics.
const QUOTA_METRIC: &str = "etcd_server_quota_backend_bytes";
/// A record takes its value, and at most this much for its key and its revisions.
const RECORD_OVERHEAD_BYTES: u64 = 256;
/// etcd's pages can be half empty.
const PAGE_WASTE_FACTOR: u64 = 2;
/// A write shows in the size that etcd reports after its next commit, within 100 ms.
const RENEWAL_INTERVAL: Duration = Duration::from_millis(500);
const STATUS_TIMEOUT: Duration = Duration::from_secs(5);

/// The space that one run may take in a store. Clones share it.
#[derive(Clone)]
pub(crate) struct Space(Arc<Mutex<Account>>);

/// The space of a write that is under way. Drop it when the write has ended.
pub(crate) struct Claim {
    space: Space,
    bytes: u64,
}

/// The sums only grow.
struct Account {
    fullest: Fullness,
    /// The sum up to which claims are granted.
    allowed_bytes: u64,
    claimed_bytes: u64,
    /// The sum of the claims whose writes have ended.
    settled_bytes: u64,
    has_refused: bool,
}

#[derive(Clone, Copy)]
struct Fullness {
    size_bytes: u64,
    quota_bytes: u64,
}

/// A member whose size is followed.
struct Gauge {
    connection: Connection,
    quota_bytes: u64,
}

impl Space {
    pub(crate) async fn of(server: &Server) -> Result<Self> {
        let members = 0..server.description().endpoints.len();
        let open = |member| timeout(STATUS_TIMEOUT, Gauge::open(server, member));
        let opened = join_all(members.map(open))
            .await
            .into_iter()
            .flatten()
            .flatten();
        let (gauges, readings): (Vec<Gauge>, Vec<Fullness>) = opened.unzip();

        let fullest = readings.into_iter().min_by_key(Fullness::room_bytes);
        let fullest =
            fullest.with_context(|| format!("no member answers: {}", server.description()))?;
        let account = Arc::new(Mutex::new(Account {
            fullest,
            allowed_bytes: fullest.room_bytes(),
            claimed_bytes: 0,
            settled_bytes: 0,
            has_refused: false,
        }));

        tokio::spawn(renew(Arc::downgrade(&account), gauges));
        Ok(Self(account))
    }

    /// Fails unless there is room for so many new keys, and for the records of their deletion.
    pub(crate) fn ensure_room(&self, keys: u32, value_bytes: usize) -> Result<()> {
        let each = (value_bytes as u64).saturating_add(2 * RECORD_OVERHEAD_BYTES);
        let needed = each.saturating_mul(keys.into());
        let fullest = self.0.lock().fullest;
        ensure!(
            needed <= fullest.room_bytes(),
            "{}",
            fullest.refusal(&format!("{} keys", grouped(keys.into())))
        );
        Ok(())
    }

    /// Claims the space for so many values. After one refusal, all claims are refused.
    pub(crate) fn claim(&self, values: u32, value_bytes: usize) -> Result<Claim, Status> {
        let each = PAGE_WASTE_FACTOR * (value_bytes as u64 + RECORD_OVERHEAD_BYTES);
        let bytes = each * u64::from(values);

        let mut account = self.0.lock();
        account.has_refused |= account.claimed_bytes + bytes > account.allowed_bytes;
        if account.has_refused {
            return Err(Status::resource_exhausted("the store is too full"));
        }

        account.claimed_bytes += bytes;
        let space = self.clone();
        Ok(Claim { space, bytes })
    }

    /// Fails if a claim was refused, because the run has then ended early.
    pub(crate) fn verdict(&self) -> Result<()> {
        let account = self.0.lock();
        if account.has_refused {
            bail!("stopped: {}", account.fullest.refusal("further writes"));
        }
        Ok(())
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        self.space.0.lock().settled_bytes += self.bytes;
    }
}

impl Fullness {
    fn room_bytes(&self) -> u64 {
        let limit = (self.quota_bytes as f64 * QUOTA_SHARE_MAX) as u64;
        limit.saturating_sub(self.size_bytes)
    }

    fn refusal(&self, writes: &str) -> String {
        format!(
            "{writes} could take the store beyond {:.0} % of its quota of {}; write less \
             (--value-size, --keys, --duration), or compact the store's history",
            QUOTA_SHARE_MAX * 100.0,
            quantity(self.quota_bytes as f64, "B")
        )
    }
}

/// The quota of the member at `endpoint`, which has answered with this status.
pub(crate) async fn bytes(status: &pb::StatusResponse, endpoint: &str, access: &Access) -> u64 {
    let told = match status.db_size_quota {
        0 => {
            let metrics = access.metrics(endpoint).await.ok();
            metrics.and_then(|text| Scrape::parse(&text).value(QUOTA_METRIC))
        }
        bytes => Some(bytes as f64),
    };

    match told {
        Some(bytes) if bytes > 0.0 => bytes as u64,
        // A negative quota is turned off.
        Some(bytes) if bytes < 0.0 => u64::MAX,
        _ => QUOTA_BYTES_DEFAULT,
    }
}

/// Renews the allowance for as long as the account exists.
async fn renew(account: Weak<Mutex<Account>>, gauges: Vec<Gauge>) -> Option<()> {
    loop {
        // The size will include these writes. Later ones count twice at worst.
        let settled_bytes = account.upgrade()?.lock().settled_bytes;
        sleep(RENEWAL_INTERVAL).await;

        let read = |gauge| timeout(STATUS_TIMEOUT, Gauge::read(gauge));
        let readings = join_all(gauges.iter().map(read))
            .await
            .into_iter()
            .flatten()
            .flatten();
        if let Some(fullest) = readings.min_by_key(Fullness::room_bytes) {
            let account = account.upgrade()?;
            let mut account = account.lock();
            account.fullest = fullest;
            account.allowed_bytes = settled_bytes.saturating_add(fullest.room_bytes());
        }
    }
}

impl Gauge {
    /// Returns the gauge with its first reading.
    async fn open(server: &Server, member: usize) -> Result<(Self, Fullness)> {
        let connection = server.connect_to(member).await?;
        let status = status(&connection).await?;

        let quota_bytes = bytes(&status, server.endpoint(member), server.access()).await;

        let gauge = Self {
            connection,
            quota_bytes,
        };
        let fullness = gauge.fullness(&status);
        Ok((gauge, fullness))
    }

    async fn read(&self) -> Result<Fullness, Status> {
        Ok(self.fullness(&status(&self.connection).await?))
    }

    fn fullness(&self, status: &pb::StatusResponse) -> Fullness {
        Fullness {
            size_bytes: status.db_size.unsigned_abs(),
            quota_bytes: self.quota_bytes,
        }
    }
}

async fn status(connection: &Connection) -> Result<pb::StatusResponse, Status> {
    let mut client = MaintenanceClient::new(connection.clone());
    Ok(client.status(pb::StatusRequest {}).await?.into_inner())
}
