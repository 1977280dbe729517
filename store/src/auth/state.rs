//! The replicated auth state: users, roles, whether authentication is enabled, and a revision that
//! counts changes.
//!
//! Copy-on-write: readers keep the version they started with while apply changes the next one.
//! [`Effects`] lists what a command changed, for the storage and the token table.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use kontiki_api::authpb::permission::Type as Access;
use kontiki_api::{authpb, etcdserverpb as pb};

use super::grants::{self, Grants, Span, Union};
use super::{Caller, ROOT};
use crate::command::auth::{AssignToken, AuthAnswer, AuthCommand};
use crate::error::auth::AuthError;
use crate::ids::LogIndex;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct User {
    /// The bcrypt hash; empty for users without a password.
    pub(crate) hash: String,
    pub(crate) roles: BTreeSet<String>,
    pub(crate) no_password: bool,
}

/// The permissions of a role, keyed by key and range end.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Role {
    pub(crate) permissions: BTreeMap<(Bytes, Bytes), Access>,
}

/// One version of the state. A new store starts at revision 1 with authentication disabled.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AuthState {
    pub(super) enabled: bool,
    pub(super) revision: u64,
    pub(super) users: BTreeMap<String, Arc<User>>,
    pub(super) roles: BTreeMap<String, Arc<Role>>,
    /// The grants of each user, which are derived from `users` and `roles`.
    pub(super) grants: BTreeMap<String, Arc<Grants>>,
}

impl Default for AuthState {
    fn default() -> Self {
        Self {
            enabled: false,
            revision: 1,
            users: BTreeMap::new(),
            roles: BTreeMap::new(),
            grants: BTreeMap::new(),
        }
    }
}

/// What a command changed: the users and roles to store again, and the simple tokens affected.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Effects {
    pub users: BTreeSet<String>,
    pub roles: BTreeSet<String>,
    pub token: Option<TokenChange>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TokenChange {
    Assigned { token: String, user: String },
    ForgetUser(String),
    ForgetAll,
}

impl AuthState {
    pub fn is_enabled(&self) -> bool {
        self.enabled
    }

    pub fn revision(&self) -> u64 {
        self.revision
    }

    pub fn user(&self, name: &str) -> Option<&User> {
        self.users.get(name).map(Arc::as_ref)
    }

    pub fn role(&self, name: &str) -> Option<&Role> {
        self.roles.get(name).map(Arc::as_ref)
    }

    /// The names of all users, sorted.
    pub fn user_names(&self) -> Vec<String> {
        self.users.keys().cloned().collect()
    }

    /// The names of all roles, sorted.
    pub fn role_names(&self) -> Vec<String> {
        self.roles.keys().cloned().collect()
    }

    /// The roles of a user, sorted.
    ///
    /// # Errors
    /// `UserNotFound`.
    pub fn roles_of(&self, user: &str) -> Result<Vec<String>, AuthError> {
        let user = self.user(user).ok_or(AuthError::UserNotFound)?;
        Ok(user.roles.iter().cloned().collect())
    }

    /// The permissions of a role, sorted. The root role always has all permissions.
    ///
    /// # Errors
    /// `RoleNotFound`.
    pub fn permissions_of(&self, name: &str) -> Result<Vec<authpb::Permission>, AuthError> {
        let role = self.role(name).ok_or(AuthError::RoleNotFound)?;
        if name == ROOT {
            let everything = authpb::Permission {
                perm_type: Access::Readwrite.into(),
                key: Bytes::new(),
                range_end: Bytes::from_static(&[0]),
            };
            return Ok(vec![everything]);
        }

        let permission =
            |((key, range_end), access): (&(Bytes, Bytes), &Access)| authpb::Permission {
                perm_type: (*access).into(),
                key: key.clone(),
                range_end: range_end.clone(),
            };
        Ok(role.permissions.iter().map(permission).collect())
    }

    /// The bcrypt hash to verify a password against.
    ///
    /// # Errors
    /// `NotEnabled`, `Failed` for an unknown user, `NoPasswordUser`.
    pub fn password_hash(&self, name: &str) -> Result<&str, AuthError> {
        if !self.enabled {
            return Err(AuthError::NotEnabled);
        }
        let user = self.user(name).ok_or(AuthError::Failed)?;
        if user.no_password {
            Err(AuthError::NoPasswordUser)
        } else {
            Ok(&user.hash)
        }
    }

    /// Restores a stored user; call [`AuthState::restored`] after the last one.
    pub(crate) fn restore_user(&mut self, name: String, user: User) {
        self.users.insert(name, Arc::new(user));
    }

    pub(crate) fn restore_role(&mut self, name: String, role: Role) {
        self.roles.insert(name, Arc::new(role));
    }

    pub(crate) fn restored(&mut self, enabled: bool, revision: u64) {
        self.enabled = enabled;
        self.revision = revision;
        self.rebuild_grants(&self.users.keys().cloned().collect());
    }

    /// Applies a command from the log at `index`. Permissions have been checked before. A failed
    /// command changes nothing.
    ///
    /// # Errors
    /// The command's own.
    pub(crate) fn apply(
        &mut self,
        index: LogIndex,
        command: &AuthCommand,
    ) -> Result<(AuthAnswer, Effects), AuthError> {
        let effects = match command {
            AuthCommand::Enable => self.enable()?,
            AuthCommand::Disable => self.disable(),
            AuthCommand::UserAdd(request) => self.user_add(request)?,
            AuthCommand::UserDelete(request) => self.user_delete(&request.name)?,
            AuthCommand::UserChangePassword(request) => self.user_change_password(request)?,
            AuthCommand::UserGrantRole(request) => {
                self.user_grant_role(&request.user, &request.role)?
            }
            AuthCommand::UserRevokeRole(request) => {
                self.user_revoke_role(&request.name, &request.role)?
            }
            AuthCommand::RoleAdd(request) => self.role_add(&request.name)?,
            AuthCommand::RoleDelete(request) => self.role_delete(&request.role)?,
            AuthCommand::RoleGrantPermission(request) => {
                self.role_grant(&request.name, request.perm.as_ref())?
            }
            AuthCommand::RoleRevokePermission(request) => self.role_revoke(request)?,
            // The only command with an answer of its own.
            AuthCommand::AssignToken(request) => return self.assign_token(index, request),
        };
        Ok((AuthAnswer::Done, effects))
    }

    fn enable(&mut self) -> Result<Effects, AuthError> {
        if !self.enabled {
            let root = self.user(ROOT).ok_or(AuthError::RootUserMissing)?;
            if !root.roles.contains(ROOT) {
                return Err(AuthError::RootRoleMissing);
            }
            // As in etcd, disabling increments the revision and enabling does not.
            self.enabled = true;
        }
        Ok(Effects::default())
    }

    fn disable(&mut self) -> Effects {
        if !self.enabled {
            return Effects::default();
        }
        self.enabled = false;
        self.revision += 1;
        Effects {
            token: Some(TokenChange::ForgetAll),
            ..Effects::default()
        }
    }

    fn user_add(&mut self, request: &pb::AuthUserAddRequest) -> Result<Effects, AuthError> {
        if request.name.is_empty() {
            return Err(AuthError::UserEmpty);
        }
        if self.users.contains_key(&request.name) {
            return Err(AuthError::UserExists);
        }

        let no_password = request.options.is_some_and(|options| options.no_password);
        let hash = if no_password {
            String::new()
        } else {
            request.hashed_password.clone()
        };
        let user = User {
            hash,
            no_password,
            roles: BTreeSet::new(),
        };
        self.users.insert(request.name.clone(), Arc::new(user));
        Ok(self.users_changed([request.name.clone()].into()))
    }

    fn user_delete(&mut self, name: &str) -> Result<Effects, AuthError> {
        if self.enabled && name == ROOT {
            return Err(AuthError::InvalidManagement);
        }
        self.users.remove(name).ok_or(AuthError::UserNotFound)?;
        let effects = self.users_changed([name.to_owned()].into());
        Ok(Effects {
            token: Some(TokenChange::ForgetUser(name.to_owned())),
            ..effects
        })
    }

    fn user_change_password(
        &mut self,
        request: &pb::AuthUserChangePasswordRequest,
    ) -> Result<Effects, AuthError> {
        let user = self.user_mut(&request.name)?;
        if !user.no_password {
            user.hash.clone_from(&request.hashed_password);
        }
        let effects = self.users_changed([request.name.clone()].into());
        Ok(Effects {
            token: Some(TokenChange::ForgetUser(request.name.clone())),
            ..effects
        })
    }

    fn user_grant_role(&mut self, name: &str, role: &str) -> Result<Effects, AuthError> {
        // The root role can be granted without having been added.
        let known = role == ROOT || self.roles.contains_key(role);
        let user = self.user_mut(name)?;
        if !known {
            return Err(AuthError::RoleNotFound);
        }
        if !user.roles.insert(role.to_owned()) {
            return Ok(Effects::default());
        }
        Ok(self.users_changed([name.to_owned()].into()))
    }

    fn user_revoke_role(&mut self, name: &str, role: &str) -> Result<Effects, AuthError> {
        if self.enabled && name == ROOT && role == ROOT {
            return Err(AuthError::InvalidManagement);
        }
        if !self.user_mut(name)?.roles.remove(role) {
            return Err(AuthError::RoleNotGranted);
        }
        Ok(self.users_changed([name.to_owned()].into()))
    }

    fn role_add(&mut self, name: &str) -> Result<Effects, AuthError> {
        if name.is_empty() {
            return Err(AuthError::RoleEmpty);
        }
        if self.roles.contains_key(name) {
            return Err(AuthError::RoleExists);
        }
        self.roles.insert(name.to_owned(), Arc::default());
        Ok(self.role_changed(name))
    }

    fn role_delete(&mut self, name: &str) -> Result<Effects, AuthError> {
        if self.enabled && name == ROOT {
            return Err(AuthError::InvalidManagement);
        }
        self.roles.remove(name).ok_or(AuthError::RoleNotFound)?;

        let holders = self.users_with(name);
        for user in &holders {
            self.user_mut(user)?.roles.remove(name);
        }
        self.rebuild_grants(&holders);
        Ok(Effects {
            users: holders,
            ..self.role_changed(name)
        })
    }

    fn role_grant(
        &mut self,
        name: &str,
        permission: Option<&authpb::Permission>,
    ) -> Result<Effects, AuthError> {
        let permission = permission.ok_or(AuthError::PermissionNotGiven)?;
        let access =
            Access::try_from(permission.perm_type).map_err(|_| AuthError::InvalidManagement)?;
        if !grants::is_valid(&permission.key, &permission.range_end) {
            return Err(AuthError::InvalidManagement);
        }

        // Copied, because the request's bytes would keep its larger buffer alive.
        let own = |bytes: &Bytes| Bytes::copy_from_slice(bytes);
        let range = (own(&permission.key), own(&permission.range_end));
        self.role_mut(name)?.permissions.insert(range, access);
        Ok(self.role_changed(name))
    }

    fn role_revoke(
        &mut self,
        request: &pb::AuthRoleRevokePermissionRequest,
    ) -> Result<Effects, AuthError> {
        let range = (request.key.clone(), request.range_end.clone());
        if self
            .role_mut(&request.role)?
            .permissions
            .remove(&range)
            .is_none()
        {
            return Err(AuthError::PermissionNotGranted);
        }
        Ok(self.role_changed(&request.role))
    }

    /// Issues a token after the proposing member verified the password at the request's revision.
    ///
    /// # Errors
    /// `OldRevision` if the state has changed since, and those of [`AuthState::password_hash`].
    pub(crate) fn assign_token(
        &self,
        index: LogIndex,
        request: &AssignToken,
    ) -> Result<(AuthAnswer, Effects), AuthError> {
        // Called for its errors only.
        self.password_hash(&request.name)?;
        if request.revision != self.revision {
            return Err(AuthError::OldRevision);
        }

        let token = format!("{}.{index}", request.prefix);
        let change = TokenChange::Assigned {
            token: token.clone(),
            user: request.name.clone(),
        };
        Ok((
            AuthAnswer::Token(token),
            Effects {
                token: Some(change),
                ..Effects::default()
            },
        ))
    }

    fn user_mut(&mut self, name: &str) -> Result<&mut User, AuthError> {
        self.users
            .get_mut(name)
            .map(Arc::make_mut)
            .ok_or(AuthError::UserNotFound)
    }

    fn role_mut(&mut self, name: &str) -> Result<&mut Role, AuthError> {
        self.roles
            .get_mut(name)
            .map(Arc::make_mut)
            .ok_or(AuthError::RoleNotFound)
    }

    fn users_with(&self, role: &str) -> BTreeSet<String> {
        self.users
            .iter()
            .filter(|(_, user)| user.roles.contains(role))
            .map(|(name, _)| name.clone())
            .collect()
    }

    fn users_changed(&mut self, users: BTreeSet<String>) -> Effects {
        self.revision += 1;
        self.rebuild_grants(&users);
        Effects {
            users,
            ..Effects::default()
        }
    }

    fn role_changed(&mut self, role: &str) -> Effects {
        self.revision += 1;
        self.rebuild_grants(&self.users_with(role));
        Effects {
            roles: [role.to_owned()].into(),
            ..Effects::default()
        }
    }

    /// Recomputes the grants of these users.
    fn rebuild_grants(&mut self, users: &BTreeSet<String>) {
        for name in users {
            let Some(user) = self.users.get(name) else {
                self.grants.remove(name);
                continue;
            };
            let mut read = Vec::new();
            let mut write = Vec::new();
            let roles = user.roles.iter().filter_map(|role| self.roles.get(role));
            for ((key, range_end), access) in roles.flat_map(|role| &role.permissions) {
                let span = Span::of(key, range_end);
                match access {
                    Access::Read => read.push(span),
                    Access::Write => write.push(span),
                    Access::Readwrite => {
                        read.push(span.clone());
                        write.push(span);
                    }
                }
            }

            // Merged, because adjacent ranges of several roles may cover a request together.
            let grants = Grants {
                read: Union::of(read),
                write: Union::of(write),
            };
            self.grants.insert(name.clone(), Arc::new(grants));
        }
    }

    /// Whether `caller` was identified at another auth revision than the current one.
    pub fn is_stale(&self, caller: &Caller) -> bool {
        matches!(caller, Caller::User { revision, .. } if *revision != self.revision)
    }
}
