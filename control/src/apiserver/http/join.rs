//! `/kontiki/v1/`: machines join the cluster, and node agents renew their certificates and discover API servers.
//!
//! A joining server receives all keys of the cluster. Until it expires, a token for servers is therefore as powerful as
//! the administrator's certificate.

#![allow(clippy::disallowed_methods, reason = "reads the clock")]

use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;

use axum::body::Body;
use http::{Method, StatusCode};
use k8s_openapi::jiff::Timestamp;
use kontiki_api::etcdserverpb as pb;
use kontiki_kinds::catalog::User;
use kontiki_rules::names;
use kontiki_schema::status::ApiError;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::{HandlerResult, HttpServer, respond};
use crate::apiserver::api::{ObjectKey, core_kind};
use crate::apiserver::bootstrap::SERVERS;
use crate::auth::authentication::user;
use crate::join::client::messages::{AgentGrant, JoinRequest, Machine, RenewRequest, ServerGrant, Servers};
use crate::join::members::{self, Member, Step};
use crate::join::{Role, token};
use crate::limits::JOINING_NODE_NAME_MAX;
use crate::pki::{ClusterPki, PkiError, ServerKeys};

/// Keys that a server needs to admit other machines.
pub(crate) struct JoinConfig {
    pub pki: Arc<ClusterPki>,
    /// Folder with the keys for joining servers. `None` if the store is run separately.
    pub server_keys: Option<PathBuf>,
    /// Addresses at which clients expect an API server, and that belong to no machine, such as a load balancer's.
    pub shared_addresses: Vec<IpAddr>,
}

impl HttpServer {
    /// Handles a request below [`crate::join::client::messages::PATH_PREFIX`]; `what` is the rest of its path.
    pub(super) async fn kontiki_api(
        &self,
        method: &Method,
        what: &str,
        (user, source): (&User, IpAddr),
        body: &[u8],
    ) -> HandlerResult {
        match (method, what) {
            (&Method::POST, "join") => {
                let JoinRequest { token, machine } = read(body)?;
                match machine {
                    Machine::Agent { node_name, request } => self.join_agent(&token.0, &node_name, &request).await,
                    Machine::Server { member_name, peer_urls } => {
                        self.join_server(&token.0, &member_name, &peer_urls).await
                    }
                }
            }
            (&Method::POST, "renew") => {
                let node_name = node_name(user)?;
                let RenewRequest { request, address } = read(body)?;
                let shared = &self.inner.access.join.shared_addresses;
                let address = address.filter(|address| is_proven(*address, source, shared));
                tracing::info!(node = node_name, "renewed a node's certificate");
                self.grant(node_name, address.as_slice(), &request).await
            }
            (&Method::GET, "servers") => {
                node_name(user)?;
                Ok(json(&Servers { servers: self.servers().await? }))
            }
            _ => Err(ApiError::unknown_resource()),
        }
    }

    async fn join_agent(&self, bootstrap: &str, node_name: &str, request: &str) -> HandlerResult {
        self.admit(bootstrap, Role::Agent, node_name).await?;
        if node_name.len() > JOINING_NODE_NAME_MAX || names::dns1123_subdomain(node_name).is_some() {
            let why = format!(
                "invalid node name {node_name:?}: use up to {JOINING_NODE_NAME_MAX} lower-case letters, digits, \
                 '-' and '.' (--node-name)"
            );
            return Err(ApiError::new(422, "Invalid", why));
        }
        if self.is_ready(node_name).await? {
            let why = format!(
                "a node named {node_name} is already running: choose another name with --node-name, or stop the \
                 other and wait until `kubectl get nodes` shows it as NotReady"
            );
            return Err(ApiError::new(409, "AlreadyExists", why));
        }
        let answer = self.grant(node_name, &[], request).await?;
        tracing::info!(node = node_name, "admitted a node agent");
        Ok(answer)
    }

    async fn join_server(&self, bootstrap: &str, member_name: &str, peer_urls: &[String]) -> HandlerResult {
        self.admit(bootstrap, Role::Server, member_name).await?;
        let keys = self.inner.access.join.server_keys.as_deref();
        let keys = keys.map(ServerKeys::read).transpose().map_err(ApiError::internal)?.flatten();
        let keys = keys.ok_or_else(|| {
            let why =
                "this API server runs without a store member, so no server can join here: use one of `kontiki server`";
            ApiError::new(501, "NotImplemented", why)
        })?;
        if member_name.is_empty() || peer_urls.is_empty() {
            return Err(ApiError::bad_request("a joining server needs a name and peer URLs"));
        }
        let initial_cluster = self.add_member(member_name, peer_urls).await?;
        tracing::info!(member = member_name, urls = peer_urls.join(","), "admitted a server");
        Ok(json(&ServerGrant { keys, initial_cluster }))
    }

    /// Checks a join token. Rejections are logged, as they may be attempts to guess one.
    ///
    /// # Errors
    /// 403 if the token does not admit a machine of this role.
    async fn admit(&self, bootstrap: &str, role: Role, name: &str) -> Result<(), ApiError> {
        let kind = core_kind("secrets");
        let (id, secret) = token::parts(bootstrap).unwrap_or_default();
        let object_name = token::object_name(id);
        let key = ObjectKey { kind, namespace: Some(token::NAMESPACE), name: &object_name };
        // Read from the store, so that revocation takes effect at once on all servers.
        let object = match self.inner.api.get(key, false).await {
            Ok(object) => Some(object),
            Err(error) if error.code == 404 => None,
            Err(error) => return Err(error),
        };
        token::admit(object.as_ref(), secret, role, Timestamp::now()).map_err(|refusal| {
            tracing::warn!(token = id, %role, name, %refusal, "rejected a join token");
            ApiError::new(403, "Forbidden", refusal.to_string())
        })
    }

    async fn grant(&self, node_name: &str, addresses: &[IpAddr], request: &str) -> HandlerResult {
        let pki = &self.inner.access.join.pki;
        let certificate = pki.grant_agent_at(node_name, addresses, request).map_err(|error| match error {
            PkiError::Certificate(error) => ApiError::bad_request(format!("invalid signing request: {error}")),
            error => ApiError::internal(error),
        })?;
        let authority = pki.ca_pem().to_owned();
        Ok(json(&AgentGrant { certificate, authority, servers: self.servers().await? }))
    }

    async fn is_ready(&self, node_name: &str) -> Result<bool, ApiError> {
        match self.inner.api.get(ObjectKey { kind: core_kind("nodes"), namespace: None, name: node_name }, false).await
        {
            Ok(node) => {
                let conditions = node["status"]["conditions"].as_array();
                Ok(conditions.into_iter().flatten().any(|one| one["type"] == "Ready" && one["status"] == "True"))
            }
            Err(error) if error.code == 404 => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// URLs of the running API servers.
    async fn servers(&self) -> Result<Vec<String>, ApiError> {
        let page = self.inner.api.storage().range(SERVERS, SERVERS, 0, 0).await?;
        let addresses = page.items.iter().filter_map(|stored| std::str::from_utf8(&stored.value).ok());
        Ok(addresses.map(|address| format!("https://{address}")).collect())
    }

    /// Adds a member to the store's cluster. Returns its `--initial-cluster`.
    async fn add_member(&self, name: &str, peer_urls: &[String]) -> Result<String, ApiError> {
        let mut cluster = self.inner.api.storage().cluster();
        let listed = cluster.member_list(pb::MemberListRequest { linearizable: true }).await.map_err(store_failure)?;
        let mut all = members(listed.into_inner().members);
        let refuse = |refusal: members::Refusal| ApiError::new(409, "AlreadyExists", refusal.to_string());
        if members::step(&all, name, peer_urls).map_err(refuse)? == Step::Add {
            let request = pb::MemberAddRequest { peer_ur_ls: peer_urls.to_vec(), is_learner: false };
            all = members(cluster.member_add(request).await.map_err(store_failure)?.into_inner().members);
        }
        Ok(members::initial_cluster(&all, name, peer_urls))
    }
}

/// Whether a node may have a certificate for the address that it claims. With one for another machine, it could pass for
/// an API server there. A request through a proxy comes from loopback or from a `shared` address.
fn is_proven(claimed: IpAddr, source: IpAddr, shared: &[IpAddr]) -> bool {
    claimed == source && !claimed.is_loopback() && !shared.contains(&claimed)
}

/// Apart from invalid requests, failures are temporary: another change is in progress, or there is no leader.
fn store_failure(status: tonic::Status) -> ApiError {
    if status.code() == tonic::Code::InvalidArgument {
        return ApiError::bad_request(format!("the store rejects this member: {}", status.message()));
    }
    ApiError::unavailable(format!("the store cannot add a member now: {}", status.message()), 1)
}

fn members(listed: Vec<pb::Member>) -> Vec<Member> {
    let member = |member: pb::Member| Member { id: member.id, name: member.name, peer_urls: member.peer_ur_ls };
    listed.into_iter().map(member).collect()
}

/// The node whose agent sent the request.
fn node_name(user: &User) -> Result<&str, ApiError> {
    user::node_name(user).ok_or_else(ApiError::unauthorized)
}

fn read<T: DeserializeOwned>(body: &[u8]) -> Result<T, ApiError> {
    serde_json::from_slice(body).map_err(|error| ApiError::bad_request(format!("invalid request body: {error}")))
}

fn json(answer: &impl Serialize) -> http::Response<Body> {
    respond::json(StatusCode::OK, &serde_json::to_value(answer).expect("messages serialize to JSON"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_is_certified_only_for_the_address_that_it_calls_from() {
        let [own, other, balancer, loopback] =
            [[192, 0, 2, 1], [192, 0, 2, 2], [192, 0, 2, 9], [127, 0, 0, 1]].map(IpAddr::from);
        let claims = [(own, own), (other, own), (balancer, balancer), (loopback, loopback)];
        assert_eq!(
            claims.map(|(claimed, source)| is_proven(claimed, source, &[balancer])),
            [true, false, false, false]
        );
    }
}
