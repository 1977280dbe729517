//! Notes which member of a store leads when, for the chart of a round.

use std::sync::Arc;
use std::time::{Duration, Instant};

use kontiki_api::etcdserverpb as pb;
use kontiki_api::etcdserverpb::maintenance_client::MaintenanceClient;
use parking_lot::Mutex;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::access::Access;
use crate::connection;
use crate::timeline::Leadership;

const POLL_INTERVAL: Duration = Duration::from_millis(100);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);

pub(super) struct Leaders {
    seen: Arc<Mutex<Vec<Leadership>>>,
    /// They end on drop.
    _observers: JoinSet<()>,
}

impl Leaders {
    /// Times count from `epoch`.
    pub(super) fn observe(endpoints: &[String], access: &Access, epoch: Instant) -> Self {
        let seen: Arc<Mutex<Vec<Leadership>>> = Arc::default();
        let mut observers = JoinSet::new();
        for (member, endpoint) in endpoints.iter().cloned().enumerate() {
            let seen = seen.clone();
            let access = access.clone();
            observers.spawn(async move {
                loop {
                    poll(member, &endpoint, &access, epoch, &seen).await;
                    sleep(POLL_INTERVAL).await;
                }
            });
        }
        Self {
            seen,
            _observers: observers,
        }
    }

    pub(super) fn stop(self) -> Vec<Leadership> {
        std::mem::take(&mut *self.seen.lock())
    }
}

/// Asks the member until it fails to answer.
async fn poll(
    member: usize,
    endpoint: &str,
    access: &Access,
    epoch: Instant,
    seen: &Mutex<Vec<Leadership>>,
) -> Option<()> {
    let connected = timeout(REQUEST_TIMEOUT, connection::connect(access, endpoint)).await;
    let mut client = MaintenanceClient::new(connected.ok()?.ok()?);

    let mut term: Option<usize> = None;
    loop {
        let status = timeout(REQUEST_TIMEOUT, client.status(pb::StatusRequest {})).await;
        let status = status.ok()?.ok()?.into_inner();
        let now = epoch.elapsed();

        if status.header?.member_id != status.leader {
            term = None;
        } else if let Some(index) = term {
            seen.lock().get_mut(index)?.until = now;
        } else {
            let mut seen = seen.lock();
            term = Some(seen.len());
            seen.push(Leadership {
                member,
                from: now,
                until: now,
            });
        }
        sleep(POLL_INTERVAL).await;
    }
}
