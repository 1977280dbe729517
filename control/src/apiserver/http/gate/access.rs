//! Authenticates and authorizes requests, using the watch caches for the state of the cluster.
//!
//! A cache may lag behind the store. A positive decision stands, but a denial because of a missing
//! object is rechecked once the cache has caught up. A node agent can therefore read the secret of
//! a pod that was bound a millisecond ago, while valid requests rarely wait for the store.

use std::sync::Arc;

use http::HeaderMap;
use kontiki_auth::authentication::certificate::Certificate;
use kontiki_auth::authentication::lineage::Lineage;
use kontiki_auth::authentication::{Credentials, bearer_token, user};
use kontiki_auth::authorization::chain::Authorizer;
use kontiki_auth::authorization::node::NoPods;
use kontiki_auth::authorization::{Attributes, Decision, ResourceRequest, authorize, denial};
use kontiki_auth::join_token;
use kontiki_kinds::catalog::{User, kind};
use kontiki_schema::status::ApiError;
use serde_json::Value;

use super::Gate;
use super::ingress_secrets::secret_of;
use crate::apiserver::api::{ObjectKey, cache_key, core_kind};
use crate::apiserver::authorizers::Opinion;
use crate::apiserver::http::{Peer, websocket};
use crate::apiserver::watch_cache::WatchCache;
use crate::clock;
use crate::join::client::messages::PATH_PREFIX;

impl Gate {
    /// Authenticates a request from the network. Returns its user and its credentials.
    pub(crate) async fn authenticate(
        &self,
        headers: &mut HeaderMap,
        path: &str,
        peer: &Peer,
    ) -> Result<(User, Credentials), ApiError> {
        // A malformed token is reported only to a client without a certificate.
        let adopted = websocket::adopt_token(headers);
        let headers = &*headers;

        // The certificate has been parsed with the connection.
        if let Peer::Tls {
            certificates, leaf, ..
        } = peer
            && !certificates.is_empty()
        {
            self.check_certificate(peer)?;
            let credentials = Credentials::of_certificate(leaf.as_deref())?;
            let mut user = User::new(&credentials.name, credentials.groups.clone());
            user.extra
                .extend(leaf.as_deref().and_then(Certificate::epoch_extra));
            return Ok((user, credentials));
        }

        adopted?;
        let token = bearer_token(headers)?.unwrap_or_default();
        let credentials = match self.outside_user(token).await {
            Ok(Some(user)) => return self.with_credentials(user, token),
            Ok(None) => self
                .authenticator
                .authenticate(headers, &[], clock::unix_s()),
            Err(refused) => Err(refused),
        };
        let credentials = match credentials {
            Ok(credentials) => credentials,
            Err(refused) => return self.authenticate_by_webhook(token).await.ok_or(refused),
        };

        if credentials.name == user::ANONYMOUS && !self.admits_anonymous(path) {
            return Err(ApiError::unauthorized());
        }

        let user = self
            .user_of(&credentials)
            .await?
            .ok_or_else(ApiError::unauthorized)?;
        Ok((user, credentials))
    }

    /// A machine that joins has its token in the body.
    fn admits_anonymous(&self, path: &str) -> bool {
        path.strip_prefix(PATH_PREFIX) == Some("join")
            || self.anonymous.as_ref().is_none_or(|it| it.admits(path))
    }

    /// The identity in a token that is not a ServiceAccount's: a bootstrap token, or that of a
    /// provider.
    pub(crate) async fn outside_user(&self, token: &str) -> Result<Option<User>, ApiError> {
        let Some((id, secret)) = join_token::parts(token) else {
            return self.foreign_user(token).await;
        };

        let credentials = self.bootstrap_credentials(id, secret).await?;
        let Credentials { name, groups, .. } = credentials.ok_or_else(ApiError::unauthorized)?;
        Ok(Some(User::new(name, groups)))
    }

    /// Who a kubelet is while it asks for its first certificate with a join token. `None` if the
    /// token is not valid.
    pub(crate) async fn bootstrap_credentials(
        &self,
        id: &str,
        secret: &str,
    ) -> Result<Option<Credentials>, ApiError> {
        let object = self.token_secret(id).await?;
        Ok(object.and_then(|object| join_token::credentials(&object, secret, clock::timestamp())))
    }

    /// Reads from the store, so that revocation takes effect at once on all servers.
    pub(crate) async fn token_secret(&self, id: &str) -> Result<Option<Value>, ApiError> {
        let name = join_token::object_name(id);
        let key = ObjectKey::core("secrets", Some(join_token::NAMESPACE), &name);

        match self.api.get(key).await {
            Ok(object) => Ok(Some(object)),
            Err(error) if error.code == 404 => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// The webhook comes last, so its failure affects no other credentials.
    async fn authenticate_by_webhook(&self, token: &str) -> Option<(User, Credentials)> {
        let webhook = self.token_webhook.as_ref()?;
        // Never send it a valid token of this cluster for another audience: it could use that.
        if token.is_empty()
            || self
                .authenticator
                .read_token(token, clock::unix_s())
                .is_ok()
        {
            return None;
        }

        let audiences = self.authenticator.issuer().audiences();
        let audiences: Vec<&str> = audiences.iter().map(String::as_str).collect();
        let user = webhook.ask(token, &audiences).await.ok()??.user;
        self.with_credentials(user, token).ok()
    }

    /// Makes the credentials for a user whose token is not a ServiceAccount's.
    ///
    /// # Errors
    /// 401 if the user has been revoked since the token was issued.
    pub(super) fn with_credentials(
        &self,
        user: User,
        token: &str,
    ) -> Result<(User, Credentials), ApiError> {
        // The nodes of a join token do not end with it.
        let lineage = if user.name.starts_with(user::BOOTSTRAP_PREFIX) {
            Lineage::NONE
        } else {
            self.revocations.check_foreign_token(&user.name, token)?
        };

        let credentials = Credentials {
            name: user.name.clone(),
            groups: user.groups.clone(),
            token: None,
            lineage,
        };
        Ok((user, credentials))
    }

    /// The lineage of a new token for an account. In-process clients have no credentials.
    pub(crate) fn token_lineage(
        &self,
        requester: Option<&Credentials>,
        namespace: &str,
        account: &str,
    ) -> Lineage {
        let holder = user::service_account(namespace, account).name;
        let inherited = requester.map(|credentials| credentials.lineage.clone());
        inherited
            .unwrap_or_default()
            .issued_to(&holder, self.revocations.user_epoch(&holder))
    }

    /// The user of these credentials; `None` if they are revoked, or the token's account or bound
    /// object was deleted.
    pub(crate) async fn user_of(
        &self,
        credentials: &Credentials,
    ) -> Result<Option<User>, ApiError> {
        if let Some(user) = self.cached_user(credentials) {
            return Ok(Some(user));
        }

        for required in credentials.token.iter().flat_map(|claims| claims.objects()) {
            self.api
                .cache(core_kind(required.resource))
                .wait_for_latest()
                .await?;
        }
        Ok(self.cached_user(credentials))
    }

    /// Works like [`Self::user_of`], but only checks the current state of the caches.
    pub(crate) fn cached_user(&self, credentials: &Credentials) -> Option<User> {
        self.revocations.check_lineage(&credentials.lineage).ok()?;
        credentials.user(clock::unix_s(), |resource, namespace, name| {
            let cache = self.api.cache(core_kind(resource));
            cache
                .get(&cache_key(namespace, name))
                .map(|entry| cache.parsed(&entry))
        })
    }

    /// # Errors
    /// 403 if the user is not authorized.
    pub(crate) async fn authorize(
        &self,
        user: &User,
        request: &Attributes<'_>,
    ) -> Result<(), ApiError> {
        match self.decide(user, request).await? {
            Decision::Allowed => Ok(()),
            Decision::Denied(why) | Decision::Unrelated(why) => Err(denial(user, request, &why)),
        }
    }

    /// # Errors
    /// 503 or 504 if the decision depends on an unavailable store.
    pub(crate) async fn decide(
        &self,
        user: &User,
        request: &Attributes<'_>,
    ) -> Result<Decision, ApiError> {
        Ok(self.explain(user, request).await?.0)
    }

    /// [`Self::decide`], with the reason that a webhook has given for allowing the request.
    pub(super) async fn explain(
        &self,
        user: &User,
        request: &Attributes<'_>,
    ) -> Result<(Decision, Option<String>), ApiError> {
        let mut decision = Decision::Denied(String::new());
        // Of the webhooks that have no opinion.
        let mut reasons = Vec::new();
        let is_node = user::node_name(user).is_some();

        for authorizer in self.authorizers.iter() {
            match authorizer {
                // For a node, `decide_built_in` consults the roles too.
                Authorizer::Node if is_node => {
                    decision = self.decide_built_in(user, request).await?
                }
                Authorizer::Rbac if !is_node => {
                    decision = self.decide_built_in(user, request).await?
                }
                // No webhook can lock administrators out.
                Authorizer::Webhook(webhook) if !user::is_in(user, user::MASTERS) => {
                    let Opinion { verdict, reason } = webhook.ask(user, request).await;
                    match verdict {
                        Some(verdict) => return Ok((verdict, reason)),
                        None => reasons.extend(reason),
                    }
                }
                Authorizer::Node | Authorizer::Rbac | Authorizer::Webhook(_) => {}
            }
            if decision == Decision::Allowed {
                break;
            }
        }

        if let Decision::Denied(why) = &mut decision
            && why.is_empty()
        {
            *why = reasons.join("\n");
        }
        Ok((decision, None))
    }

    /// Decides by roles and, for node agents, by the pods on their node.
    async fn decide_built_in(
        &self,
        user: &User,
        request: &Attributes<'_>,
    ) -> Result<Decision, ApiError> {
        let policy = self.api.admission().policy();
        let decide = || match user::node_name(user) {
            Some(_) if lists_peers(request) && self.network_policies().object_count() > 0 => {
                Decision::Allowed
            }
            Some(node) => match authorize(user, request, policy, &*self.bound_pods) {
                Decision::Allowed => Decision::Allowed,
                _ if self.reads_ingress_secret(request)
                    || self.reads_own_storage(node, request) =>
                {
                    Decision::Allowed
                }
                denied => denied,
            },
            None => authorize(user, request, policy, &NoPods),
        };

        match decide() {
            Decision::Allowed => Ok(Decision::Allowed),
            // A role, a binding or a pod may be missing in the caches.
            Decision::Denied(_) | Decision::Unrelated(_) => {
                self.api.caches().wait_for_policy().await?;
                if user::node_name(user).is_some() {
                    self.wait_for_storage(request).await?;
                    if secret_of(request).is_some() {
                        self.wait_for_ingresses().await?;
                    }
                    if lists_peers(request) {
                        self.network_policies().wait_for_latest().await?;
                    }
                }
                Ok(decide())
            }
        }
    }

    fn network_policies(&self) -> Arc<WatchCache> {
        self.api.cache(kind("networking.k8s.io", "networkpolicies"))
    }
}

/// Whether the request is for all pods or namespaces. NetworkPolicies refer to them by their
/// labels, so agents may make it while there is a policy, and only then.
fn lists_peers(request: &Attributes<'_>) -> bool {
    let Attributes::Resource(resource) = request else {
        return false;
    };
    let ResourceRequest {
        verb,
        group,
        resource,
        subresource,
        namespace,
        name,
        ..
    } = *resource;
    let is_all =
        group.is_empty() && subresource.is_empty() && namespace.is_empty() && name.is_empty();
    is_all && matches!(verb, "list" | "watch") && matches!(resource, "pods" | "namespaces")
}
