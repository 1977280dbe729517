//! Requests as data, and responses as text without IDs and Raft terms.

use kontiki_api::etcdserverpb as pb;
use kontiki_api::etcdserverpb::auth_client::AuthClient;
use kontiki_api::etcdserverpb::kv_client::KvClient;
use kontiki_api::etcdserverpb::lease_client::LeaseClient;
use kontiki_api::etcdserverpb::maintenance_client::MaintenanceClient;
use tonic::transport::{Channel, Endpoint};
use tonic::{Response, Status};

/// A request to either server.
#[derive(Clone, Debug)]
pub enum Call {
    Range(pb::RangeRequest),
    /// The parts of the response are merged.
    RangeStream(pb::RangeRequest),
    Put(pb::PutRequest),
    DeleteRange(pb::DeleteRangeRequest),
    Txn(pb::TxnRequest),
    Compact(pb::CompactionRequest),
    LeaseGrant(pb::LeaseGrantRequest),
    LeaseRevoke(pb::LeaseRevokeRequest),
    LeaseTimeToLive(pb::LeaseTimeToLiveRequest),
    LeaseLeases,
    LeaseKeepAlive(pb::LeaseKeepAliveRequest),
    /// Compares only success and revision, since hashes depend on the implementation.
    HashKv(pb::HashKvRequest),
    Alarms,
    MoveLeader(pb::MoveLeaderRequest),
    RoleGet(pb::AuthRoleGetRequest),
    RoleAdd(pb::AuthRoleAddRequest),
    RoleList,
    RoleDelete(pb::AuthRoleDeleteRequest),
    RoleGrant(pb::AuthRoleGrantPermissionRequest),
    RoleRevoke(pb::AuthRoleRevokePermissionRequest),
    UserAdd(pb::AuthUserAddRequest),
    UserGet(pb::AuthUserGetRequest),
    UserList,
    UserDelete(pb::AuthUserDeleteRequest),
    UserGrant(pb::AuthUserGrantRoleRequest),
    UserRevoke(pb::AuthUserRevokeRoleRequest),
    UserChangePassword(pb::AuthUserChangePasswordRequest),
    AuthEnable,
    Authenticate(pb::AuthenticateRequest),
}

pub struct Server {
    pub name: &'static str,
    channel: Channel,
}

/// Formats a response, with only the revision in its header.
macro_rules! text {
    ($answer:expr) => {
        match $answer.map(Response::into_inner) {
            Ok(mut answer) => {
                strip(&mut answer.header);
                format!("{answer:?}")
            }
            Err(status) => refusal(&status),
        }
    };
}

impl Server {
    pub fn new(name: &'static str, url: &str) -> Self {
        let endpoint = Endpoint::from_shared(url.to_owned()).unwrap();
        Self {
            name,
            channel: endpoint
                .timeout(super::TIMEOUT)
                .tcp_nodelay(true)
                .connect_lazy(),
        }
    }

    pub fn channel(&self) -> Channel {
        self.channel.clone()
    }

    pub async fn answer(&self, call: &Call) -> String {
        match call.clone() {
            Call::Range(request) => {
                let answer = KvClient::new(self.channel()).range(request.clone()).await;
                text!(answer.map(|mut answer| {
                    clear_leases(&request, answer.get_mut());
                    answer
                }))
            }
            Call::RangeStream(request) => text!(self.range_stream(request).await),
            Call::Put(request) => text!(KvClient::new(self.channel()).put(request).await),
            Call::DeleteRange(request) => {
                text!(KvClient::new(self.channel()).delete_range(request).await)
            }
            Call::Txn(request) => self.txn(request).await,
            Call::Compact(request) => text!(KvClient::new(self.channel()).compact(request).await),
            Call::LeaseGrant(request) => {
                text!(LeaseClient::new(self.channel()).lease_grant(request).await)
            }
            Call::LeaseRevoke(request) => {
                text!(LeaseClient::new(self.channel()).lease_revoke(request).await)
            }
            Call::LeaseTimeToLive(request) => self.time_to_live(request).await,
            Call::LeaseLeases => self.leases().await,
            Call::LeaseKeepAlive(request) => self.keep_alive(request).await,
            Call::HashKv(request) => self.hash_kv(request).await,
            Call::Alarms => self.alarms().await,
            Call::MoveLeader(request) => text!(
                MaintenanceClient::new(self.channel())
                    .move_leader(request)
                    .await
            ),
            other => self.auth(other).await,
        }
    }

    pub async fn version(&self) -> String {
        MaintenanceClient::new(self.channel())
            .status(pb::StatusRequest {})
            .await
            .unwrap()
            .into_inner()
            .version
    }

    /// Merges the parts of a streamed range. Only the last one has a header and counts.
    async fn range_stream(
        &self,
        request: pb::RangeRequest,
    ) -> Result<Response<pb::RangeResponse>, Status> {
        let mut parts = KvClient::new(self.channel())
            .range_stream(request)
            .await?
            .into_inner();
        let mut whole = pb::RangeResponse::default();
        while let Some(part) = parts.message().await? {
            let part = part.range_response.unwrap_or_default();
            assert_eq!(
                whole.header, None,
                "{}: unexpected part after the last one",
                self.name
            );
            let kvs = [std::mem::take(&mut whole.kvs), part.kvs.clone()].concat();
            whole = pb::RangeResponse { kvs, ..part };
        }
        Ok(Response::new(whole))
    }

    async fn auth(&self, call: Call) -> String {
        let mut auth = AuthClient::new(self.channel());
        match call {
            Call::RoleGet(request) => text!(auth.role_get(request).await),
            Call::RoleAdd(request) => text!(auth.role_add(request).await),
            Call::RoleList => text!(auth.role_list(pb::AuthRoleListRequest {}).await),
            Call::RoleDelete(request) => text!(auth.role_delete(request).await),
            Call::RoleGrant(request) => text!(auth.role_grant_permission(request).await),
            Call::RoleRevoke(request) => text!(auth.role_revoke_permission(request).await),
            Call::UserAdd(request) => text!(auth.user_add(request).await),
            Call::UserGet(request) => text!(auth.user_get(request).await),
            Call::UserList => text!(auth.user_list(pb::AuthUserListRequest {}).await),
            Call::UserDelete(request) => text!(auth.user_delete(request).await),
            Call::UserGrant(request) => text!(auth.user_grant_role(request).await),
            Call::UserRevoke(request) => text!(auth.user_revoke_role(request).await),
            Call::UserChangePassword(request) => text!(auth.user_change_password(request).await),
            Call::AuthEnable => text!(auth.auth_enable(pb::AuthEnableRequest {}).await),
            Call::Authenticate(request) => text!(auth.authenticate(request).await),
            other => unreachable!("not a request of the Auth service: {other:?}"),
        }
    }

    /// Headers of nested responses are compared in full: etcd sets only the revision there.
    async fn txn(&self, request: pb::TxnRequest) -> String {
        let answer = KvClient::new(self.channel()).txn(request.clone()).await;
        text!(answer.map(|mut answer| {
            clear_nested_leases(&request, answer.get_mut());
            answer
        }))
    }

    /// Sorts the leases by ID. etcd orders them by remaining time, which depends on the clock.
    async fn leases(&self) -> String {
        let answer = LeaseClient::new(self.channel())
            .lease_leases(pb::LeaseLeasesRequest {})
            .await;
        let answer = answer.map(|response| {
            let mut body = response.into_inner();
            body.leases.sort_by_key(|lease| lease.id);
            Response::new(body)
        });
        text!(answer)
    }

    /// Sorts the keys, which etcd returns in random order, and ignores the exact remaining time.
    async fn time_to_live(&self, request: pb::LeaseTimeToLiveRequest) -> String {
        let answer = LeaseClient::new(self.channel())
            .lease_time_to_live(request)
            .await;
        let answer = answer.map(|response| {
            let mut body = response.into_inner();
            body.keys.sort();
            body.ttl = body.ttl.signum();
            Response::new(body)
        });
        text!(answer)
    }

    async fn keep_alive(&self, request: pb::LeaseKeepAliveRequest) -> String {
        let requests = tokio_stream::once(request);
        match LeaseClient::new(self.channel())
            .lease_keep_alive(requests)
            .await
        {
            Ok(stream) => text!(
                stream
                    .into_inner()
                    .message()
                    .await
                    .map(|answer| Response::new(answer.unwrap()))
            ),
            Err(status) => refusal(&status),
        }
    }

    /// Lists the alarms without the header, which 3.4 omits if there is no alarm.
    async fn alarms(&self) -> String {
        match MaintenanceClient::new(self.channel())
            .alarm(pb::AlarmRequest::default())
            .await
        {
            Ok(answer) => format!("{:?}", answer.into_inner().alarms),
            Err(status) => refusal(&status),
        }
    }

    async fn hash_kv(&self, request: pb::HashKvRequest) -> String {
        match MaintenanceClient::new(self.channel())
            .hash_kv(request)
            .await
        {
            Ok(answer) => {
                let mut answer = answer.into_inner();
                strip(&mut answer.header);
                // Without the hashed revision, which 3.4 does not return.
                format!("{:?} compacted {}", answer.header, answer.compact_revision)
            }
            Err(status) => refusal(&status),
        }
    }
}

/// With `keys_only`, Kontiki and etcd 3.4 return leases, and 3.7 does not.
fn clear_leases(request: &pb::RangeRequest, answer: &mut pb::RangeResponse) {
    if request.keys_only {
        answer.kvs.iter_mut().for_each(|kv| kv.lease = 0);
    }
}

fn clear_nested_leases(request: &pb::TxnRequest, answer: &mut pb::TxnResponse) {
    use pb::request_op::Request;
    use pb::response_op::Response;
    let requests = if answer.succeeded {
        &request.success
    } else {
        &request.failure
    };
    for (asked, answered) in requests.iter().zip(&mut answer.responses) {
        match (&asked.request, &mut answered.response) {
            (Some(Request::RequestRange(asked)), Some(Response::ResponseRange(answer))) => {
                clear_leases(asked, answer)
            }
            (Some(Request::RequestTxn(asked)), Some(Response::ResponseTxn(answer))) => {
                clear_nested_leases(asked, answer);
            }
            _ => {}
        }
    }
}

/// Keeps only the revision.
pub fn strip(header: &mut Option<pb::ResponseHeader>) {
    if let Some(header) = header {
        *header = pb::ResponseHeader {
            revision: header.revision,
            ..Default::default()
        };
    }
}

fn refusal(status: &Status) -> String {
    format!("{:?}: {}", status.code(), status.message())
}
