//! Access control: a table of what each RPC requires, and the middleware that enforces it in front
//! of every service.
//!
//! The middleware decides what depends only on the RPC's name. Checks that depend on the request
//! happen where it is read, with the caller from [`Edge::caller`]: in apply for writes, after the
//! read barrier for reads. With authentication enabled, RPCs missing from the table are refused.
//! With authentication disabled, a request costs a few atomic loads here.
//!
//! Add a new service to `grpc` in `edge` through `authorized(&edge, …)`, and its RPCs to [`needs`];
//! a test fails for each one that is missing.

use std::convert::Infallible;
use std::future::{Future, Ready, ready};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use futures::future::{Either, FutureExt, TryFutureExt as _};
use kontiki_api::etcdserverpb::alarm_request::AlarmAction;
use kontiki_connections::strangers::Account;
use tonic::body::Body;
use tonic::metadata::MetadataMap;
use tonic::server::NamedService;
use tonic::{Extensions, Request, Status};
use tower::util::BoxCloneSyncService;
use tower::{Layer as _, Service, ServiceExt};

use super::surface::KV_PATH;
use super::{Edge, EdgeConfig};
use crate::auth::{AuthError, AuthState, Caller};
use crate::error::{StoreError, WriteError};
use crate::member::{GroupCommit, Member};
use crate::tls::OverTls;

/// What an RPC requires before its request is read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Needs {
    /// Nothing. Credentials are ignored, even invalid ones.
    Nothing,
    /// Any user.
    User,
    /// A user with the root role.
    Root,
    /// Depends on the request; the service decides.
    Request,
}

/// The access table. `path` is the HTTP path: `/package.Service/Method`.
pub fn needs(path: &str) -> Option<Needs> {
    let (service, method) = path.strip_prefix('/')?.split_once('/')?;
    Some(match (service, method) {
        ("etcdserverpb.KV", "Range" | "RangeStream" | "Put" | "DeleteRange" | "Txn") => {
            Needs::Request
        }
        ("etcdserverpb.KV", "Compact") => Needs::Root,
        // A watcher is refused individually, on a stream that stays open.
        ("etcdserverpb.Watch", "Watch") => Needs::Request,
        ("etcdserverpb.Lease", "LeaseGrant" | "LeaseRevoke") => Needs::User,
        ("etcdserverpb.Lease", "LeaseKeepAlive" | "LeaseTimeToLive" | "LeaseLeases") => {
            Needs::Request
        }
        // As in etcd, every user may list the members, because clients discover their endpoints
        // this way.
        ("etcdserverpb.Cluster", "MemberList") => Needs::User,
        (
            "etcdserverpb.Cluster",
            "MemberAdd" | "MemberRemove" | "MemberUpdate" | "MemberPromote",
        ) => Needs::Root,
        ("etcdserverpb.Maintenance", "Status") => Needs::User,
        // Every user may list alarms; changing them requires root.
        ("etcdserverpb.Maintenance", "Alarm") => Needs::Request,
        ("etcdserverpb.Maintenance", "Defragment" | "Hash" | "HashKV" | "Snapshot") => Needs::Root,
        ("etcdserverpb.Maintenance", "MoveLeader" | "Downgrade") => Needs::Root,
        ("etcdserverpb.Auth", "Authenticate") => Needs::Nothing,
        ("etcdserverpb.Auth", "AuthStatus" | "UserGet" | "RoleGet") => Needs::Request,
        // Checked in apply or after the barrier, because this member may not know a new
        // administrator yet.
        (
            "etcdserverpb.Auth",
            "AuthEnable" | "AuthDisable" | "UserAdd" | "UserList" | "UserDelete",
        ) => Needs::Request,
        ("etcdserverpb.Auth", "UserChangePassword" | "UserGrantRole" | "UserRevokeRole") => {
            Needs::Request
        }
        ("etcdserverpb.Auth", "RoleAdd" | "RoleList" | "RoleDelete") => Needs::Request,
        ("etcdserverpb.Auth", "RoleGrantPermission" | "RoleRevokePermission") => Needs::Request,
        // Implemented with transactions, ranges, watches and leases of the same caller.
        ("v3lockpb.Lock", "Lock" | "Unlock") => Needs::Request,
        ("v3electionpb.Election", "Campaign" | "Proclaim" | "Leader" | "Observe" | "Resign") => {
            Needs::Request
        }
        ("grpc.health.v1.Health", "Check" | "List" | "Watch") => Needs::Nothing,
        _ => return None,
    })
}

/// All calls do, but those with which operators find out why a member has none.
fn needs_data(path: &str) -> bool {
    !matches!(
        path,
        "/etcdserverpb.Maintenance/Status" | "/etcdserverpb.Cluster/MemberList"
    ) && !path.starts_with("/grpc.health.v1.Health/")
}

/// Marks requests from inside this process. Private, so that requests from the network can never
/// carry it.
#[derive(Clone, Debug)]
struct Embedded(Option<GroupCommit>);

/// The gRPC services for components in the same process, exempt from permission checks.
pub fn embedded(
    member: Member,
    config: EdgeConfig,
) -> impl Service<http::Request<Body>, Response = http::Response<Body>, Error = Infallible, Future: Send>
+ Clone
+ Send
+ Sync {
    in_process(member, config, Embedded(None))
}

/// [`embedded`], with group commit for the transactions.
pub fn embedded_with_group_commit(
    member: Member,
    config: EdgeConfig,
    group_commit: GroupCommit,
) -> impl Service<http::Request<Body>, Response = http::Response<Body>, Error = Infallible, Future: Send>
+ Clone
+ Send
+ Sync {
    in_process(member, config, Embedded(Some(group_commit)))
}

/// A request as [`embedded_with_group_commit`] hands it to a service.
pub(super) fn embedded_request<T>(message: T, group_commit: GroupCommit) -> Request<T> {
    let mut request = Request::new(message);
    request
        .extensions_mut()
        .insert(Embedded(Some(group_commit)));
    request
}

fn in_process(
    member: Member,
    config: EdgeConfig,
    mark: Embedded,
) -> BoxCloneSyncService<http::Request<Body>, http::Response<Body>, Infallible> {
    let edge = Edge::new(member, config);
    let kv = edge.counting().layer(edge.kv());
    let rest = edge.grpc();
    let service = tower::service_fn(move |mut request: http::Request<Body>| {
        request.extensions_mut().insert(mark.clone());
        // As in `Surface`, the frequent calls bypass the router.
        if request.uri().path().starts_with(KV_PATH) {
            Either::Left(
                kv.clone()
                    .oneshot(request)
                    .map_ok(|response| response.map(Body::new)),
            )
        } else {
            Either::Right(rest.clone().oneshot(request))
        }
    });

    // Boxed, so that it is compiled in this crate, which is optimised for speed.
    BoxCloneSyncService::new(service)
}

/// A request's metadata and extensions, evaluated only when needed.
#[derive(Clone, Debug)]
pub(crate) struct Sender {
    metadata: MetadataMap,
    extensions: Extensions,
}

/// Separates the sender from the message.
pub(crate) fn split<T>(request: Request<T>) -> (Sender, T) {
    let (metadata, extensions, message) = request.into_parts();
    (
        Sender {
            metadata,
            extensions,
        },
        message,
    )
}

impl Sender {
    pub(super) fn is_embedded(&self) -> bool {
        self.extensions.get::<Embedded>().is_some()
    }

    pub(super) fn group_commit(&self) -> Option<&GroupCommit> {
        self.extensions.get::<Embedded>()?.0.as_ref()
    }

    /// Builds another request from the same sender.
    pub(super) fn request<T>(&self, message: T) -> Request<T> {
        Request::from_parts(self.metadata.clone(), self.extensions.clone(), message)
    }

    /// The sender may use the store, so its connection is no longer a stranger's.
    fn trust(&self) {
        if let Some(account) = self.extensions.get::<Arc<Account>>() {
            account.trust();
        }
    }

    fn token(&self) -> Option<&str> {
        let value = self
            .metadata
            .get("token")
            .or_else(|| self.metadata.get("authorization"))?;
        // Metadata that is not text is an empty token.
        let value = value.to_str().unwrap_or_default();
        Some(value.strip_prefix("Bearer ").unwrap_or(value))
    }

    fn common_name(&self) -> Option<&str> {
        // As in etcd, the certificate of a gateway client does not identify a user.
        if self.metadata.contains_key("grpcgateway-accept") {
            return None;
        }
        // Set by the TLS layer, never by the client.
        self.extensions
            .get::<OverTls>()?
            .common_name
            .as_deref()
            .filter(|name| !name.is_empty())
    }
}

impl Edge {
    /// Identifies the sender of a request.
    ///
    /// # Errors
    /// `InvalidToken`.
    pub(crate) async fn caller(&self, sender: &Sender) -> Result<Caller, StoreError> {
        if sender.is_embedded() {
            return Ok(Caller::Internal);
        }

        // A follower may have answered a change of permissions that this leader has not applied.
        if self.member.is_auth_changing() {
            self.member.await_followers().boxed().await;
        }

        let reader = self.member.reader();
        if !reader.auth_enabled() {
            sender.trust();
            return Ok(Caller::Anonymous);
        }

        // A token takes precedence over the certificate.
        if let Some(token) = sender.token() {
            let caller = self.member.identify(token).await?;
            if matches!(caller, Caller::User { .. }) {
                sender.trust();
            }
            return Ok(caller);
        }

        let revision = reader.auth().revision();
        let named = sender.common_name().map(|name| Caller::User {
            name: name.into(),
            revision,
        });
        Ok(named.unwrap_or(Caller::Anonymous))
    }

    /// Reads for `sender` if `check` permits it. Fails if the permissions change during the read.
    /// Call it after the read barrier, if there is one.
    pub(crate) async fn read_as<T>(
        &self,
        sender: &Sender,
        check: impl FnOnce(&AuthState, &Caller) -> Result<(), AuthError>,
        read: impl Future<Output = Result<T, StoreError>>,
    ) -> Result<T, StoreError> {
        let caller = self.caller(sender).await?;
        let reader = self.member.reader();
        if caller == Caller::Internal {
            return read.await;
        }

        if !reader.auth_enabled() {
            let answer = read.await?;
            // Authentication is published before the data that was written under it.
            return if reader.auth_enabled() {
                Err(AuthError::UserEmpty.into())
            } else {
                Ok(answer)
            };
        }

        check(&reader.auth(), &caller)?;
        let answer = read.await?;
        if reader.auth().is_stale(&caller) {
            Err(AuthError::OldRevision.into())
        } else {
            Ok(answer)
        }
    }

    /// Fails unless the caller has the root role in this member's current state.
    pub(crate) fn require_root(&self, caller: &Caller) -> Result<(), AuthError> {
        if self.member.reader().auth_enabled() {
            self.member.reader().auth().require_root(caller)
        } else {
            Ok(())
        }
    }

    /// Listing alarms requires any user, changing them root.
    pub(crate) async fn may_alarm(
        &self,
        sender: &Sender,
        action: AlarmAction,
    ) -> Result<(), StoreError> {
        let needs = if action == AlarmAction::Get {
            Needs::User
        } else {
            Needs::Root
        };
        self.admit(needs, sender).await
    }

    async fn admit(&self, needs: Needs, sender: &Sender) -> Result<(), StoreError> {
        let caller = self.caller(sender).await?;
        let auth = self.member.reader().auth();
        match needs {
            Needs::User => auth.require_user(&caller)?,
            Needs::Root => auth.require_root(&caller)?,
            Needs::Nothing | Needs::Request => {}
        }
        Ok(())
    }
}

/// A service that receives only requests which the access table permits. Requests that require a
/// leader wait for one.
#[derive(Clone)]
pub struct Authorized<S> {
    edge: Edge,
    service: S,
}

pub(super) fn authorized<S>(edge: &Edge, service: S) -> Authorized<S> {
    Authorized {
        edge: edge.clone(),
        service,
    }
}

impl<S: NamedService> NamedService for Authorized<S> {
    const NAME: &'static str = S::NAME;
}

type Answer = Result<http::Response<Body>, Infallible>;
type Guarded<F> = Either<F, Either<Ready<Answer>, Pin<Box<dyn Future<Output = Answer> + Send>>>>;

impl<S, B> Service<http::Request<B>> for Authorized<S>
where
    S: Service<http::Request<B>, Response = http::Response<Body>, Error = Infallible>
        + Clone
        + Send
        + 'static,
    S::Future: Send,
    B: Send + 'static,
{
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = Guarded<S::Future>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        self.service.poll_ready(context)
    }

    fn call(&mut self, request: http::Request<B>) -> Self::Future {
        let lacks_leader = self.edge.lacks_leader(request.headers());
        let lacks_data = self.edge.member.lacks_data() && needs_data(request.uri().path());
        if lacks_leader || lacks_data {
            let mut this = self.clone();
            // Call the instance that was polled for readiness, not the clone.
            std::mem::swap(&mut this.service, &mut self.service);
            let later = async move {
                let awaited = if lacks_leader {
                    // etcd's clients give up a watch if there is no leader, which is normal during
                    // an election.
                    this.edge.member.await_leader().await
                } else {
                    this.edge.member.await_data().await
                };
                match awaited {
                    Ok(()) => this.call(request).await,
                    Err(error) => Ok(refusal(error)),
                }
            };
            return Either::Right(Either::Right(later.boxed()));
        }

        // In this order, because a change ends only after it has been published.
        let member = &self.edge.member;
        let may_be_enabled = member.is_auth_changing() || member.reader().auth_enabled();
        if !may_be_enabled || request.extensions().get::<Embedded>().is_some() {
            return Either::Left(self.service.call(request));
        }

        let needs = match needs(request.uri().path()) {
            None => {
                return Either::Right(Either::Left(ready(Ok(refusal(
                    AuthError::PermissionDenied.into(),
                )))));
            }
            Some(Needs::Nothing | Needs::Request) => {
                return Either::Left(self.service.call(request));
            }
            Some(needs) => needs,
        };

        // Call the instance that was polled for readiness, not the clone.
        let mut service = self.service.clone();
        std::mem::swap(&mut service, &mut self.service);
        let edge = self.edge.clone();
        let admitted = async move {
            let sender = Sender {
                metadata: MetadataMap::from_headers(request.headers().clone()),
                extensions: request.extensions().clone(),
            };
            match edge.admit(needs, &sender).await {
                Ok(()) => service.call(request).await,
                Err(error) => Ok(refusal(error)),
            }
        };
        Either::Right(Either::Right(admitted.boxed()))
    }
}

fn refusal(error: StoreError) -> http::Response<Body> {
    Status::from(WriteError::NotApplied(error)).into_http()
}

impl From<AuthError> for Status {
    fn from(error: AuthError) -> Self {
        Status::new(error.code(), error.to_string())
    }
}

#[cfg(test)]
mod tests;
