//! The Lease service.

use std::pin::Pin;

use bytes::Bytes;
use futures::Stream;
use kontiki_api::etcdserverpb as pb;
use kontiki_api::etcdserverpb::lease_server::Lease;
use tonic::{Request, Response, Status};

use super::access::{Sender, split};
use super::offloading::respond;
use super::{Edge, keep_alive, response};
use crate::auth::Caller;
use crate::auth::permit::Use;
use crate::command::Command;
use crate::error::StoreError;
use crate::ids::LeaseId;
use crate::io::offload::offload_if;
use crate::io::random::{Random, SystemRandom};
use crate::limits;
use crate::state::Reader;

impl Edge {
    pub(super) async fn identify_user(&self, sender: &Sender) -> Result<(), StoreError> {
        let caller = self.caller(sender).await?;
        Ok(self.member.reader().auth().require_user(&caller)?)
    }
}

/// The keys attached to a lease, if the caller may read all of them.
fn keys(reader: &Reader, caller: &Caller, lease: LeaseId) -> Result<Vec<Bytes>, StoreError> {
    let Some((_, keys)) = reader.lease_keys(lease) else {
        return Ok(Vec::new());
    };
    if reader.auth_enabled() {
        // Load the permissions after the keys: a key attached after access was revoked stays
        // hidden.
        reader
            .auth()
            .may_read_keys(caller, keys.iter().map(|key| &**key))?;
    }
    Ok(keys)
}

/// All leases, if the caller may read every key attached to them.
fn leases(reader: &Reader, caller: &Caller) -> Result<Vec<pb::LeaseStatus>, StoreError> {
    let leases = reader.leases();
    if reader.auth_enabled() {
        reader.auth().require_user(caller)?;
        leases
            .iter()
            .try_for_each(|(lease, _)| reader.may_use_keys(caller, Use::Read, *lease))?;
    }
    Ok(leases
        .into_iter()
        .map(|(id, _)| pb::LeaseStatus { id: id.0 })
        .collect())
}

type KeepAlives = Pin<Box<dyn Stream<Item = Result<pb::LeaseKeepAliveResponse, Status>> + Send>>;

#[tonic::async_trait]
impl Lease for Edge {
    async fn lease_grant(
        &self,
        request: Request<pb::LeaseGrantRequest>,
    ) -> Result<Response<pb::LeaseGrantResponse>, Status> {
        self.refuse_limited()?;
        let (sender, mut request) = split(request);
        if request.ttl > limits::LEASE_TTL_MAX_S {
            return Err(StoreError::LeaseTtlTooLarge.into());
        }

        // Settled before the proposal, so that all members apply the same TTL and id.
        request.ttl = request.ttl.max(self.config.lease_ttl_min_s);
        while request.id == 0 {
            // Clients expect positive ids.
            request.id = i64::try_from(SystemRandom.next_u64() >> 1).expect("63 bits fit");
        }

        let caller = self.caller(&sender).await?;
        let command = Command::LeaseGrant(request);
        let mut answer = response!(self.member.propose_as(&caller, command).await, LeaseGrant);
        answer.header = self.complete(answer.header);
        Ok(Response::new(answer))
    }

    async fn lease_revoke(
        &self,
        request: Request<pb::LeaseRevokeRequest>,
    ) -> Result<Response<pb::LeaseRevokeResponse>, Status> {
        self.refuse_limited()?;
        let (sender, request) = split(request);

        let caller = self.caller(&sender).await?;
        let command = Command::LeaseRevoke(request);
        let mut answer = response!(self.member.propose_as(&caller, command).await, LeaseRevoke);
        answer.header = self.complete(answer.header);
        Ok(Response::new(answer))
    }

    type LeaseKeepAliveStream = KeepAlives;

    async fn lease_keep_alive(
        &self,
        request: Request<tonic::Streaming<pb::LeaseKeepAliveRequest>>,
    ) -> Result<Response<KeepAlives>, Status> {
        self.refuse_limited()?;
        let (sender, requests) = split(request);
        let answers = keep_alive::answers(self.clone(), sender, requests);
        Ok(Response::new(Box::pin(answers)))
    }

    async fn lease_time_to_live(
        &self,
        request: Request<pb::LeaseTimeToLiveRequest>,
    ) -> Result<Response<pb::LeaseTimeToLiveResponse>, Status> {
        self.refuse_limited()?;
        let (sender, request) = split(request);
        self.identify_user(&sender).await?;

        let times = self.member.time_to_live(LeaseId(request.id)).await?;
        let mut answer = pb::LeaseTimeToLiveResponse {
            header: Some(self.header_now()),
            id: request.id,
            ttl: times.map_or(-1, |times| times.remaining_s),
            granted_ttl: times.map_or(0, |times| times.granted_s),
            keys: Vec::new(),
        };

        if request.keys && times.is_some() {
            // The times came from the leader, but the keys are read here.
            self.member.read_barrier().await?;
            let caller = self.caller(&sender).await?;
            let reader = self.member.reader().clone();
            let lease = LeaseId(request.id);
            answer.keys = offload_if(reader.is_heavy_lease(lease), async move {
                keys(&reader, &caller, lease)
            })
            .await?;
        }
        Ok(respond(answer, None))
    }

    async fn lease_leases(
        &self,
        request: Request<pb::LeaseLeasesRequest>,
    ) -> Result<Response<pb::LeaseLeasesResponse>, Status> {
        self.refuse_limited()?;
        let (sender, _) = split(request);
        // As in etcd, the list takes no quorum, and the leader's has every lease that was granted.
        self.member.await_followers().await;

        let caller = self.caller(&sender).await?;
        let reader = self.member.reader().clone();
        // With authentication, the keys of every lease are checked.
        let is_heavy = reader.has_many_leases() || reader.auth_enabled();
        let leases = offload_if(is_heavy, async move { leases(&reader, &caller) }).await?;

        Ok(respond(
            pb::LeaseLeasesResponse {
                header: Some(self.header_now()),
                leases,
            },
            None,
        ))
    }
}
