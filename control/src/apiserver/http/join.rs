//! `/kontiki/v1/`: machines join the cluster, and node agents renew their certificates and discover
//! API servers.
//!
//! A joining server receives all keys of the cluster. Until it expires, a token for servers is
//! therefore as powerful as the administrator's certificate.

#![allow(clippy::disallowed_methods)]

use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Instant;

use axum::body::Body;
use http::{Method, StatusCode};
use k8s_openapi::jiff::Timestamp;
use kontiki_api::etcdserverpb as pb;
use kontiki_auth::authentication::revoked::Target;
use kontiki_auth::authentication::user;
use kontiki_auth::join_token;
use kontiki_auth::pki::{ClusterPki, PkiError, ServerKeys, fingerprints, pem};
use kontiki_kinds::catalog::User;
use kontiki_rules::keywords::NodeConditionType;
use kontiki_rules::names;
use kontiki_schema::status::ApiError;
use parking_lot::Mutex;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::gate::Gate;
use super::{HandlerResult, respond};
use crate::apiserver::api::{Api, ObjectKey};
use crate::apiserver::bootstrap::SERVERS;
use crate::apiserver::conditions::has_condition;
use crate::apiserver::revocation::records;
use crate::cluster_settings::{self, CLUSTER_DOMAIN, DISABLE, Flags, conflict_of_joiner};
use crate::join::client::messages::{
    AgentGrant, Authorities, JoinRequest, Machine, RenewRequest, ServerGrant, Servers,
};
use crate::join::members::{self, Member, Step, Unstarted};
use crate::join::{Role, record_node};
use crate::limits::{JOINING_NODE_NAME_MAX, UNSTARTED_MEMBER_TIMEOUT};
use crate::storage::encryption;
use crate::storage::encryption::FORMAT;

/// Keys that a server needs to admit other machines.
pub(crate) struct JoinConfig {
    pub pki: Arc<ClusterPki>,
    /// Folder with the keys for joining servers. `None` if the store is run separately.
    pub server_keys: Option<PathBuf>,
    /// Addresses at which clients expect an API server, and that belong to no machine, such as a
    /// load balancer's.
    pub shared_addresses: Vec<IpAddr>,
    /// The [`encryption::digest`] of this server.
    pub encryption: String,
    pub unstarted: Mutex<Unstarted>,
}

pub(super) struct Joins {
    pub api: Api,
    pub gate: Arc<Gate>,
    pub config: JoinConfig,
}

/// What a machine asks for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum MachineCall {
    Join,
    Renew,
    CompareAuthorities,
    ReviewCertificate,
    /// The value of one of the cluster's settings, by its flag.
    Setting(&'static str),
    Servers,
}

impl MachineCall {
    /// `path` follows [`crate::join::client::messages::PATH_PREFIX`].
    pub(super) fn parse(method: &Method, path: &str) -> Option<Self> {
        match (method, path) {
            (&Method::POST, "join") => Some(Self::Join),
            (&Method::POST, "renew") => Some(Self::Renew),
            (&Method::POST, "authority") => Some(Self::CompareAuthorities),
            (&Method::POST, "review") => Some(Self::ReviewCertificate),
            (&Method::GET, "disabled") => Some(Self::Setting(DISABLE)),
            (&Method::GET, "cluster-domain") => Some(Self::Setting(CLUSTER_DOMAIN)),
            (&Method::GET, "servers") => Some(Self::Servers),
            _ => None,
        }
    }
}

impl Joins {
    /// Answers `user`, whose connection comes from the address `source`. A join is admitted by its
    /// token, a review by the gate, and all other calls are for nodes only.
    pub(super) async fn answer(
        &self,
        call: MachineCall,
        user: &User,
        source: IpAddr,
        body: &[u8],
    ) -> HandlerResult {
        match call {
            MachineCall::Join => self.join(read(body)?).await,
            MachineCall::Renew => self.renew(node_name(user)?, source, read(body)?).await,
            MachineCall::CompareAuthorities => {
                self.compare_authorities(node_name(user)?, read(body)?)
                    .await
            }
            MachineCall::ReviewCertificate => self.gate.review_certificate(user, body),
            MachineCall::Setting(flag) => {
                node_name(user)?;
                // From the store, because this server may not have restarted since a change.
                let settings = cluster_settings::current(self.api.storage()).await?;
                Ok(json(&settings.get(flag).cloned().unwrap_or_default()))
            }
            MachineCall::Servers => {
                node_name(user)?;
                let servers = self.servers().await?;
                Ok(json(&Servers { servers }))
            }
        }
    }

    async fn join(&self, request: JoinRequest) -> HandlerResult {
        let bootstrap = &request.token.0;
        match request.machine {
            Machine::Agent { node_name, request } => {
                self.join_agent(bootstrap, &node_name, &request).await
            }
            Machine::Server {
                member_name,
                peer_urls,
                settings,
            } => {
                self.check_format(bootstrap, request.format_max).await?;
                self.join_server(bootstrap, &member_name, &peer_urls, &settings)
                    .await
            }
        }
    }

    async fn renew(&self, node_name: &str, source: IpAddr, renewal: RenewRequest) -> HandlerResult {
        let RenewRequest { request, address } = renewal;
        let shared = &self.config.shared_addresses;
        let address = address.filter(|address| is_proven(*address, source, shared));

        tracing::info!(node = node_name, "renewed a node's certificate");
        let epoch = records::epoch(self.api.storage(), &Target::Node(node_name.to_owned())).await?;
        self.grant(node_name, address.as_slice(), epoch, &request)
            .await
    }

    async fn join_agent(&self, bootstrap: &str, node_name: &str, request: &str) -> HandlerResult {
        self.admit(bootstrap, Role::Agent, node_name).await?;

        if node_name.len() > JOINING_NODE_NAME_MAX || names::dns1123_subdomain(node_name).is_some()
        {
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

        let (token_id, _) = join_token::parts(bootstrap).unwrap_or_default();
        let epoch = self.gate.admit_node(token_id, node_name).await?;
        let answer = self.grant(node_name, &[], epoch, request).await?;
        tracing::info!(node = node_name, "admitted a node agent");
        Ok(answer)
    }

    async fn join_server(
        &self,
        bootstrap: &str,
        member_name: &str,
        peer_urls: &[String],
        settings: &Flags,
    ) -> HandlerResult {
        self.admit(bootstrap, Role::Server, member_name).await?;

        let keys = self.config.server_keys.as_deref();
        let keys = keys
            .map(ServerKeys::read)
            .transpose()
            .map_err(ApiError::internal)?
            .flatten();
        let keys = keys.ok_or_else(|| {
            let why =
                "this API server runs without a store member, so no server can join here: use one of `kontiki server`";
            ApiError::new(501, "NotImplemented", why)
        })?;

        if member_name.is_empty() || peer_urls.is_empty() {
            return Err(ApiError::bad_request(
                "a joining server needs a name and peer URLs",
            ));
        }
        self.check_encryption(settings)?;
        if let Some(conflict) = conflict_of_joiner(self.api.storage(), settings).await? {
            return Err(ApiError::new(409, "Conflict", conflict.to_string()));
        }

        // After all checks, because a new member changes the quorum.
        let initial_cluster = self.add_member(member_name, peer_urls).await?;
        tracing::info!(
            member = member_name,
            urls = peer_urls.join(","),
            "admitted a server"
        );
        Ok(json(&ServerGrant {
            keys,
            initial_cluster,
        }))
    }

    /// With other keys, a server could not read what the others write, or would store it as plain
    /// text.
    fn check_encryption(&self, settings: &Flags) -> Result<(), ApiError> {
        let own = &self.config.encryption;
        // Release 0.2.0 does not say.
        let Some(given) = settings.get(encryption::FLAG).filter(|given| *given != own) else {
            return Ok(());
        };

        let why = match (own.is_empty(), given.is_empty()) {
            (true, _) => {
                "the cluster's servers run without --encryption-provider-config: leave the flag out"
            }
            (_, true) => {
                "the cluster encrypts with keys of its operator: give this server the same --encryption-provider-config"
            }
            _ => {
                "--encryption-provider-config has other keys or resources than the cluster's: give this server the same file"
            }
        };
        Err(ApiError::new(409, "Conflict", why))
    }

    /// Refuses a server that could not read encrypted values, before it becomes a member.
    async fn check_format(&self, bootstrap: &str, format_max: u16) -> Result<(), ApiError> {
        if format_max >= FORMAT || !self.api.storage().encryption().has_keys() {
            return Ok(());
        }

        // Only the holder of a valid token learns why.
        self.admit(bootstrap, Role::Server, "").await?;
        let why = format!(
            "this cluster encrypts Secrets, which needs data format {FORMAT}: upgrade Kontiki on the joining server"
        );
        Err(ApiError::new(409, "Conflict", why))
    }

    /// A rotation of the CA waits until all nodes are current.
    async fn compare_authorities(&self, node_name: &str, own: Authorities) -> HandlerResult {
        let trusted = self.config.pki.ca_pem();
        let all = fingerprints(trusted);
        let is_current = own.trusted == all && own.issuer.as_ref() == all.first();
        if is_current && all.len() > 1 {
            record_node(self.api.storage(), node_name, pem::id(trusted)).await?;
        }
        Ok(json(&is_current))
    }

    /// Checks a join token. Rejections are logged, as they may be attempts to guess one.
    ///
    /// # Errors
    /// 403 if the token does not admit a machine of this role.
    async fn admit(&self, bootstrap: &str, role: Role, name: &str) -> Result<(), ApiError> {
        let (id, secret) = join_token::parts(bootstrap).unwrap_or_default();
        let object = self.gate.token_secret(id).await?;

        join_token::admit(object.as_ref(), secret, role, Timestamp::now()).map_err(|refusal| {
            tracing::warn!(token = id, %role, name, %refusal, "rejected a join token");
            ApiError::new(403, "Forbidden", refusal.to_string())
        })
    }

    async fn grant(
        &self,
        node_name: &str,
        addresses: &[IpAddr],
        epoch: u64,
        request: &str,
    ) -> HandlerResult {
        let pki = &self.config.pki;
        let certificate = pki
            .grant_node(node_name, addresses, epoch, request)
            .map_err(|error| match error {
                PkiError::Certificate(error) => {
                    ApiError::bad_request(format!("invalid signing request: {error}"))
                }
                PkiError::NodeName(_) => ApiError::new(422, "Invalid", error.to_string()),
                error => ApiError::internal(error),
            })?;

        let authority = pki.ca_pem().to_owned();
        Ok(json(&AgentGrant {
            certificate,
            authority,
            servers: self.servers().await?,
        }))
    }

    async fn is_ready(&self, node_name: &str) -> Result<bool, ApiError> {
        let key = ObjectKey::core("nodes", None, node_name);

        match self.api.get(key).await {
            Ok(node) => Ok(has_condition(&node, NodeConditionType::Ready)),
            Err(error) if error.code == 404 => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// URLs of the running API servers.
    async fn servers(&self) -> Result<Vec<String>, ApiError> {
        let page = self.api.storage().range(SERVERS, SERVERS, 0, 0).await?;
        let addresses = page
            .items
            .iter()
            .filter_map(|stored| std::str::from_utf8(&stored.value).ok());
        Ok(addresses
            .map(|address| format!("https://{address}"))
            .collect())
    }

    /// Adds a member to the store's cluster. Returns its `--initial-cluster`.
    async fn add_member(&self, name: &str, peer_urls: &[String]) -> Result<String, ApiError> {
        let mut cluster = self.api.storage().cluster();
        let listed = cluster
            .member_list(pb::MemberListRequest { linearizable: true })
            .await
            .map_err(store_failure)?;
        let mut all = members(listed.into_inner().members);

        let refuse =
            |refusal: members::Refusal| ApiError::new(409, "AlreadyExists", refusal.to_string());
        if members::step(&all, name, peer_urls).map_err(refuse)? == Step::Add {
            let request = pb::MemberAddRequest {
                peer_ur_ls: peer_urls.to_vec(),
                is_learner: false,
            };
            match cluster.member_add(request).await {
                Ok(added) => all = members(added.into_inner().members),
                Err(status) => {
                    self.remove_abandoned(&all).await;
                    return Err(store_failure(status));
                }
            }
        }
        Ok(members::initial_cluster(&all, name, peer_urls))
    }

    /// The store adds no member while too many have never started, as after joins that failed half
    /// way.
    async fn remove_abandoned(&self, all: &[Member]) {
        let mut silent = Vec::new();
        for member in all.iter().filter(|member| member.name.is_empty()) {
            // One that listens is catching up, which takes long in a large cluster.
            if !futures::future::join_all(member.peer_urls.iter().map(|url| listens(url)))
                .await
                .contains(&true)
            {
                silent.push(member.clone());
            }
        }

        let abandoned = self
            .config
            .unstarted
            .lock()
            .abandoned(&silent, Instant::now());
        for id in abandoned {
            let mut cluster = self.api.storage().cluster();
            let removed = cluster.member_remove(pb::MemberRemoveRequest { id }).await;
            // After a failure, the next attempt to join tries again.
            if removed.is_ok() {
                tracing::warn!(
                    member = format!("{id:x}"),
                    "removed a server that never finished joining"
                );
            }
        }
    }
}

async fn listens(peer_url: &str) -> bool {
    let Some(authority) = peer_url
        .parse::<http::Uri>()
        .ok()
        .and_then(|url| url.into_parts().authority)
    else {
        return false;
    };

    let connecting = tokio::net::TcpStream::connect(authority.as_str());
    matches!(
        tokio::time::timeout(UNSTARTED_MEMBER_TIMEOUT, connecting).await,
        Ok(Ok(_))
    )
}

/// Whether a node may have a certificate for the address that it claims. With one for another
/// machine, it could pass for an API server there. A request through a proxy comes from loopback or
/// from a `shared` address.
fn is_proven(claimed: IpAddr, source: IpAddr, shared: &[IpAddr]) -> bool {
    claimed == source && !claimed.is_loopback() && !shared.contains(&claimed)
}

/// Apart from invalid requests, failures are temporary: another change is in progress, or there is
/// no leader.
fn store_failure(status: tonic::Status) -> ApiError {
    if status.code() == tonic::Code::InvalidArgument {
        return ApiError::bad_request(format!(
            "the store rejects this member: {}",
            status.message()
        ));
    }
    ApiError::unavailable(
        format!(
            "the store cannot add a member now: {}; see `kontiki status`",
            status.message()
        ),
        1,
    )
}

fn members(listed: Vec<pb::Member>) -> Vec<Member> {
    let member = |member: pb::Member| Member {
        id: member.id,
        name: member.name,
        peer_urls: member.peer_ur_ls,
    };
    listed.into_iter().map(member).collect()
}

/// The node whose agent sent the request.
fn node_name(user: &User) -> Result<&str, ApiError> {
    user::node_name(user).ok_or_else(ApiError::unauthorized)
}

fn read<T: DeserializeOwned>(body: &[u8]) -> Result<T, ApiError> {
    serde_json::from_slice(body)
        .map_err(|error| ApiError::bad_request(format!("invalid request body: {error}")))
}

fn json(answer: &impl Serialize) -> http::Response<Body> {
    respond::json(
        StatusCode::OK,
        &serde_json::to_value(answer).expect("messages serialize to JSON"),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_is_certified_only_for_the_address_that_it_calls_from() {
        let [own, other, balancer, loopback] = [
            [192, 0, 2, 1],
            [192, 0, 2, 2],
            [192, 0, 2, 9],
            [127, 0, 0, 1],
        ]
        .map(IpAddr::from);
        let claims = [
            (own, own),
            (other, own),
            (balancer, balancer),
            (loopback, loopback),
        ];
        assert_eq!(
            claims.map(|(claimed, source)| is_proven(claimed, source, &[balancer])),
            [true, false, false, false]
        );
    }
}
