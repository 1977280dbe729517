//! The Auth service: users, roles, permissions and tokens.
//!
//! Changes are authorized in apply, because the caller is part of the log entry. Queries read this
//! member's state after a read barrier, which is as current as going through the log. They are
//! rare and their answers can be long, so these are built off the store's thread.

use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use kontiki_api::etcdserverpb as pb;
use kontiki_api::etcdserverpb::auth_server::Auth;
use tonic::{Request, Response, Status};

use super::access::{Sender, split};
use super::offloading::{Unbounded, respond};
use super::{Edge, response};
use crate::auth::{AuthAnswer, AuthCommand, AuthError, AuthState, Caller};
use crate::command::Command;
use crate::error::StoreError;
use crate::io::offload::offload;
use crate::mvcc::cost::{Budget, Heavy};

impl Edge {
    /// Applies a change on behalf of `sender`.
    async fn change(
        &self,
        sender: &Sender,
        command: AuthCommand,
    ) -> Result<Option<pb::ResponseHeader>, Status> {
        let caller = self.caller(sender).await?;
        self.change_as(&caller, command).await
    }

    async fn change_as(
        &self,
        caller: &Caller,
        command: AuthCommand,
    ) -> Result<Option<pb::ResponseHeader>, Status> {
        let answer = response!(
            self.member.propose_as(caller, Command::Auth(command)).await,
            Auth
        );
        assert_eq!(
            answer,
            AuthAnswer::Done,
            "only Authenticate returns a token"
        );
        Ok(Some(self.header_now()))
    }

    /// The current state, if `may` permits the query.
    async fn ask(
        &self,
        sender: &Sender,
        may: impl FnOnce(&AuthState, &Caller) -> Result<(), AuthError>,
    ) -> Result<Arc<AuthState>, StoreError> {
        self.member.read_barrier().await?;
        let caller = self.caller(sender).await?;
        let state = self.member.reader().auth();
        if state.is_enabled() && caller != Caller::Internal {
            may(&state, &caller)?;
        }
        Ok(state)
    }

    /// Returns the caller if it may manage users. Checked before a password is hashed, which is
    /// expensive.
    async fn administrator(&self, sender: &Sender) -> Result<Caller, StoreError> {
        let caller = self.caller(sender).await?;
        if self.require_root(&caller).is_err() {
            // This member may not have applied the grant of the role yet.
            self.member.read_barrier().await?;
            let caller = self.caller(sender).await?;
            self.require_root(&caller)?;
            return Ok(caller);
        }
        Ok(caller)
    }
}

#[tonic::async_trait]
impl Auth for Edge {
    async fn auth_enable(
        &self,
        request: Request<pb::AuthEnableRequest>,
    ) -> Result<Response<pb::AuthEnableResponse>, Status> {
        let (sender, _) = split(request);
        let header = self.change(&sender, AuthCommand::Enable).await?;
        Ok(Response::new(pb::AuthEnableResponse { header }))
    }

    async fn auth_disable(
        &self,
        request: Request<pb::AuthDisableRequest>,
    ) -> Result<Response<pb::AuthDisableResponse>, Status> {
        let (sender, _) = split(request);
        let header = self.change(&sender, AuthCommand::Disable).await?;
        Ok(Response::new(pb::AuthDisableResponse { header }))
    }

    /// Open to everybody, so that clients can find out whether they need a token. An invalid token
    /// is still an error.
    async fn auth_status(
        &self,
        request: Request<pb::AuthStatusRequest>,
    ) -> Result<Response<pb::AuthStatusResponse>, Status> {
        let (sender, _) = split(request);
        let state = self.ask(&sender, |_, _| Ok(())).await?;
        let header = Some(self.header_now());
        let enabled = state.is_enabled();
        let auth_revision = state.revision();
        Ok(Response::new(pb::AuthStatusResponse {
            header,
            enabled,
            auth_revision,
        }))
    }

    async fn authenticate(
        &self,
        request: Request<pb::AuthenticateRequest>,
    ) -> Result<Response<pb::AuthenticateResponse>, Status> {
        let pb::AuthenticateRequest { name, password } = request.into_inner();
        let token = self.member.authenticate(&name, &password).await?;
        Ok(Response::new(pb::AuthenticateResponse {
            header: Some(self.header_now()),
            token,
        }))
    }

    async fn user_add(
        &self,
        request: Request<pb::AuthUserAddRequest>,
    ) -> Result<Response<pb::AuthUserAddResponse>, Status> {
        let (sender, mut request) = split(request);
        let caller = self.administrator(&sender).await?;

        // Taken out, because the request goes into the log.
        let password = std::mem::take(&mut request.password);
        request.hashed_password = match request.options {
            Some(options) if options.no_password => String::new(),
            _ => self.member.hash_password(password).await?,
        };

        let header = self
            .change_as(&caller, AuthCommand::UserAdd(request))
            .await?;
        Ok(Response::new(pb::AuthUserAddResponse { header }))
    }

    async fn user_get(
        &self,
        request: Request<pb::AuthUserGetRequest>,
    ) -> Result<Response<pb::AuthUserGetResponse>, Status> {
        let (sender, request) = split(request);
        let state = self
            .ask(&sender, |state, caller| {
                state.may_see_user(caller, &request.name)
            })
            .await?;
        let roles = offload(async move { state.roles_of(&request.name) }).await?;
        let header = Some(self.header_now());
        Ok(respond(pb::AuthUserGetResponse { header, roles }, None))
    }

    async fn user_list(
        &self,
        request: Request<pb::AuthUserListRequest>,
    ) -> Result<Response<pb::AuthUserListResponse>, Status> {
        let (sender, _) = split(request);
        let state = self.ask(&sender, AuthState::require_root).await?;
        let users = offload(async move { state.user_names() }).await;
        let header = Some(self.header_now());
        Ok(respond(pb::AuthUserListResponse { header, users }, None))
    }

    async fn user_delete(
        &self,
        request: Request<pb::AuthUserDeleteRequest>,
    ) -> Result<Response<pb::AuthUserDeleteResponse>, Status> {
        let (sender, request) = split(request);
        let header = self
            .change(&sender, AuthCommand::UserDelete(request))
            .await?;
        Ok(Response::new(pb::AuthUserDeleteResponse { header }))
    }

    async fn user_change_password(
        &self,
        request: Request<pb::AuthUserChangePasswordRequest>,
    ) -> Result<Response<pb::AuthUserChangePasswordResponse>, Status> {
        let (sender, mut request) = split(request);
        let caller = self.administrator(&sender).await?;

        let password = std::mem::take(&mut request.password);
        request.hashed_password = if password.is_empty() {
            // The client may send a hash instead.
            given_hash(&request.hashed_password)?
        } else {
            self.member.hash_password(password).await?
        };

        let header = self
            .change_as(&caller, AuthCommand::UserChangePassword(request))
            .await?;
        Ok(Response::new(pb::AuthUserChangePasswordResponse { header }))
    }

    async fn user_grant_role(
        &self,
        request: Request<pb::AuthUserGrantRoleRequest>,
    ) -> Result<Response<pb::AuthUserGrantRoleResponse>, Status> {
        let (sender, request) = split(request);
        let header = self
            .change(&sender, AuthCommand::UserGrantRole(request))
            .await?;
        Ok(Response::new(pb::AuthUserGrantRoleResponse { header }))
    }

    async fn user_revoke_role(
        &self,
        request: Request<pb::AuthUserRevokeRoleRequest>,
    ) -> Result<Response<pb::AuthUserRevokeRoleResponse>, Status> {
        let (sender, request) = split(request);
        let header = self
            .change(&sender, AuthCommand::UserRevokeRole(request))
            .await?;
        Ok(Response::new(pb::AuthUserRevokeRoleResponse { header }))
    }

    async fn role_add(
        &self,
        request: Request<pb::AuthRoleAddRequest>,
    ) -> Result<Response<pb::AuthRoleAddResponse>, Status> {
        let (sender, request) = split(request);
        let header = self.change(&sender, AuthCommand::RoleAdd(request)).await?;
        Ok(Response::new(pb::AuthRoleAddResponse { header }))
    }

    async fn role_get(
        &self,
        request: Request<pb::AuthRoleGetRequest>,
    ) -> Result<Response<pb::AuthRoleGetResponse>, Status> {
        let (sender, request) = split(request);
        let state = self
            .ask(&sender, |state, caller| {
                state.may_see_role(caller, &request.role)
            })
            .await?;
        let perm = offload(async move { state.permissions_of(&request.role) }).await?;
        let header = Some(self.header_now());
        Ok(respond(pb::AuthRoleGetResponse { header, perm }, None))
    }

    async fn role_list(
        &self,
        request: Request<pb::AuthRoleListRequest>,
    ) -> Result<Response<pb::AuthRoleListResponse>, Status> {
        let (sender, _) = split(request);
        let state = self.ask(&sender, AuthState::require_root).await?;
        let roles = offload(async move { state.role_names() }).await;
        let header = Some(self.header_now());
        Ok(respond(pb::AuthRoleListResponse { header, roles }, None))
    }

    async fn role_delete(
        &self,
        request: Request<pb::AuthRoleDeleteRequest>,
    ) -> Result<Response<pb::AuthRoleDeleteResponse>, Status> {
        let (sender, request) = split(request);
        let header = self
            .change(&sender, AuthCommand::RoleDelete(request))
            .await?;
        Ok(Response::new(pb::AuthRoleDeleteResponse { header }))
    }

    async fn role_grant_permission(
        &self,
        request: Request<pb::AuthRoleGrantPermissionRequest>,
    ) -> Result<Response<pb::AuthRoleGrantPermissionResponse>, Status> {
        let (sender, request) = split(request);
        let header = self
            .change(&sender, AuthCommand::RoleGrantPermission(request))
            .await?;
        Ok(Response::new(pb::AuthRoleGrantPermissionResponse {
            header,
        }))
    }

    async fn role_revoke_permission(
        &self,
        request: Request<pb::AuthRoleRevokePermissionRequest>,
    ) -> Result<Response<pb::AuthRoleRevokePermissionResponse>, Status> {
        let (sender, request) = split(request);
        let header = self
            .change(&sender, AuthCommand::RoleRevokePermission(request))
            .await?;
        Ok(Response::new(pb::AuthRoleRevokePermissionResponse {
            header,
        }))
    }
}

impl Unbounded for pb::AuthUserGetResponse {
    fn charge(&self, budget: &mut Budget) -> Result<(), Heavy> {
        budget.spend(self.roles.len(), 0)
    }
}

impl Unbounded for pb::AuthUserListResponse {
    fn charge(&self, budget: &mut Budget) -> Result<(), Heavy> {
        budget.spend(self.users.len(), 0)
    }
}

impl Unbounded for pb::AuthRoleGetResponse {
    fn charge(&self, budget: &mut Budget) -> Result<(), Heavy> {
        budget.spend(self.perm.len(), 0)
    }
}

impl Unbounded for pb::AuthRoleListResponse {
    fn charge(&self, budget: &mut Budget) -> Result<(), Heavy> {
        budget.spend(self.roles.len(), 0)
    }
}

/// Decodes a base64 bcrypt hash from the client, with etcd's error if it is invalid.
fn given_hash(encoded: &str) -> Result<String, AuthError> {
    let bytes = STANDARD
        .decode(encoded)
        .map_err(|_| AuthError::NoPasswordUser)?;
    String::from_utf8(bytes).map_err(|_| AuthError::NoPasswordUser)
}
