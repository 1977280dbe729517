//! Clients that contend for one name through the Lock and Election services, which exclude each
//! other. [`exclusion`](super::exclusion) judges what they are told.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use kontiki_api::etcdserverpb as pb;
use kontiki_api::etcdserverpb::lease_client::LeaseClient;
use kontiki_api::v3electionpb::CampaignRequest;
use kontiki_api::v3electionpb::election_client::ElectionClient;
use kontiki_api::v3lockpb::LockRequest;
use kontiki_api::v3lockpb::lock_client::LockClient;
use kontiki_history::LeaseId;
use tonic::Status;
use tonic::service::Routes;

use super::clients::TIMEOUT_MAX;
use super::cluster::{Cluster, Machine};
use super::exclusion::Bid;
use super::executor::{between, millis, now, one_in};
use super::task::spawn_local;
use super::time::{sleep, timeout};
use super::timeline::count;

const CONTENDERS: usize = 3;
pub(super) const NAME: Bytes = Bytes::from_static(b"contended");
const TTL: Duration = Duration::from_secs(2);
/// Far above the ids of other clients.
const FIRST_LEASE: LeaseId = 1 << 40;

pub(super) type Bids = Rc<RefCell<Vec<Bid>>>;

#[derive(Clone, Copy, Debug)]
pub(super) enum Service {
    Lock,
    Election,
}

impl Service {
    /// Returns once the holder of `lease` is told that it has won.
    pub(super) async fn acquire(self, routes: Routes, lease: LeaseId) -> Result<(), Status> {
        match self {
            Self::Lock => {
                let request = LockRequest { name: NAME, lease };
                LockClient::new(routes).lock(request).await.map(drop)
            }
            Self::Election => {
                let request = CampaignRequest {
                    name: NAME,
                    lease,
                    value: Bytes::new(),
                };
                let mut client = ElectionClient::new(routes);
                client.campaign(request).await.map(drop)
            }
        }
    }
}

pub(super) fn start(cluster: &Rc<Cluster>, bids: &Bids) {
    for first in (FIRST_LEASE..).take(CONTENDERS) {
        let cluster = cluster.clone();
        let bids = bids.clone();
        spawn_local(async move {
            for lease in (first..).step_by(CONTENDERS) {
                sleep(millis(10, 500)).await;
                if let Some(contender) = Contender::grant(&cluster, &bids, lease).await {
                    contender.contend().await;
                }
            }
        });
    }
}

/// One bid, with a lease of its own.
#[derive(Clone)]
struct Contender {
    cluster: Rc<Cluster>,
    bids: Bids,
    index: usize,
    lease: LeaseId,
}

impl Contender {
    async fn grant(cluster: &Rc<Cluster>, bids: &Bids, lease: LeaseId) -> Option<Self> {
        let sent = now();
        let request = pb::LeaseGrantRequest {
            id: lease,
            ttl: TTL.as_secs().cast_signed(),
        };
        let grant = async move |routes| LeaseClient::new(routes).lease_grant(request).await;
        call(&cluster.any(), TTL, grant).await?;

        let index = bids.borrow().len();
        bids.borrow_mut().push(Bid::new(lease, now(), sent + TTL));
        Some(Self {
            cluster: cluster.clone(),
            bids: bids.clone(),
            index,
            lease,
        })
    }

    async fn contend(self) {
        let renewals = spawn_local(self.clone().keep_alive());
        if one_in(4) {
            // The lease ends while its holder waits, or while it holds the lock.
            let contender = self.clone();
            spawn_local(async move {
                sleep(millis(10, 2000)).await;
                contender.revoke().await;
            });
        }

        let service = if one_in(2) {
            Service::Lock
        } else {
            Service::Election
        };
        let lease = self.lease;
        let acquire = async move |routes| service.acquire(routes, lease).await;
        let ask = async |patience| call(&self.cluster.any(), patience, acquire).await.is_some();

        // An impatient client asks again with the same lease, most often on another member.
        let has_won =
            (one_in(2) && ask(millis(10, 1500)).await) || ask(between(TTL, TIMEOUT_MAX)).await;
        if has_won {
            count("locks and elections won");
            self.note(|bid| bid.won = Some(now()));
            sleep(millis(100, 5000)).await;
        }

        renewals.abort();
        self.revoke().await;
    }

    async fn keep_alive(self) {
        loop {
            let is_neglected = one_in(12);
            sleep(if is_neglected {
                between(TTL / 2, 2 * TTL)
            } else {
                millis(100, 600)
            })
            .await;

            let sent = now();
            let request = pb::LeaseKeepAliveRequest { id: self.lease };
            let renew = async move |routes| {
                let requests = futures::stream::iter([request]);
                let call = LeaseClient::new(routes).lease_keep_alive(requests).await?;
                call.into_inner().message().await
            };
            match call(&self.cluster.any(), TTL / 2, renew).await.flatten() {
                Some(answer) if answer.ttl == 0 => return self.note(|bid| bid.note_gone(now())),
                Some(_) => self.note(|bid| bid.promised = sent + TTL),
                None => {}
            }
        }
    }

    async fn revoke(&self) {
        self.note(|bid| bid.note_released(now()));

        let request = pb::LeaseRevokeRequest { id: self.lease };
        let revoke = async move |routes| LeaseClient::new(routes).lease_revoke(request).await;
        if call(&self.cluster.any(), TTL, revoke).await.is_some() {
            self.note(|bid| bid.note_gone(now()));
        }
    }

    fn note(&self, change: impl FnOnce(&mut Bid)) {
        change(&mut self.bids.borrow_mut()[self.index]);
    }
}

/// `None` unless the call succeeds in time. A late one is cancelled.
async fn call<T: 'static>(
    machine: &Machine,
    time_limit: Duration,
    request: impl AsyncFnOnce(Routes) -> Result<T, Status> + 'static,
) -> Option<T> {
    let mut call = machine.call(async move |serving| request(serving.routes).await)?;
    let answer = timeout(time_limit, &mut call).await;
    call.abort();
    answer.ok()?.ok()?.ok()
}
