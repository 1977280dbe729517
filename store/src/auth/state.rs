//! The replicated auth state: users, roles, whether authentication is enabled, and a revision that
//! counts changes.
//!
//! Copy-on-write: readers keep the version they started with while apply changes the next one,
//! which shares all other users and roles with it.
//! [`Effects`] lists what a command changed, for the storage and the token table.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use kontiki_api::authpb::permission::Type as Access;
use kontiki_api::{authpb, etcdserverpb as pb};

use super::grants::{self, Grants, Span, Union};
use super::shared_map::SharedMap;
use super::{Caller, ROOT};
use crate::command::auth::{AssignToken, AuthAnswer, AuthCommand};
use crate::error::auth::AuthError;
use crate::ids::LogIndex;
use crate::mvcc::steps;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct User {
    /// The bcrypt hash; empty for users without a password.
    pub(crate) hash: String,
    pub(crate) roles: BTreeSet<String>,
    pub(crate) no_password: bool,
}

/// Keyed by key and range end.
type Permissions = BTreeMap<(Bytes, Bytes), Access>;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Role {
    pub(crate) permissions: Permissions,
    /// Derived from `permissions`.
    pub(super) grants: Grants,
}

impl Role {
    pub(crate) fn new(permissions: Permissions) -> Self {
        let without = |excluded: Access| {
            let ranges = permissions
                .iter()
                .filter(|(_, access)| **access != excluded);
            let spans = ranges.map(|((key, range_end), _)| Span::of(key, range_end));
            Union::of(spans.collect())
        };
        let grants = Grants {
            read: without(Access::Write),
            write: without(Access::Read),
        };
        Self {
            permissions,
            grants,
        }
    }
}

/// One version of the state. A new store starts at revision 1 with authentication disabled.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AuthState {
    pub(super) enabled: bool,
    pub(super) revision: u64,
    pub(super) users: SharedMap<Arc<User>>,
    pub(super) roles: SharedMap<Arc<Role>>,
    /// The users of each role that has any; derived from `users`.
    holders: SharedMap<SharedMap<()>>,
}

impl Default for AuthState {
    fn default() -> Self {
        Self {
            enabled: false,
            revision: 1,
            users: SharedMap::default(),
            roles: SharedMap::default(),
            holders: SharedMap::default(),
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
        self.users.names().map(str::to_owned).collect()
    }

    /// The names of all roles, sorted.
    pub fn role_names(&self) -> Vec<String> {
        self.roles.names().map(str::to_owned).collect()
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

    pub(crate) fn restore_user(&mut self, name: &str, user: User) {
        for role in &user.roles {
            self.add_holder(role, name);
        }
        self.users.insert(name, Arc::new(user));
    }

    pub(crate) fn restore_role(&mut self, name: &str, role: Role) {
        self.roles.insert(name, Arc::new(role));
    }

    pub(crate) fn restored(&mut self, enabled: bool, revision: u64) {
        self.enabled = enabled;
        self.revision = revision;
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
        if self.user(&request.name).is_some() {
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
        Ok(self.store_user(&request.name, user))
    }

    fn user_delete(&mut self, name: &str) -> Result<Effects, AuthError> {
        if self.enabled && name == ROOT {
            return Err(AuthError::InvalidManagement);
        }
        let user = self.users.get(name).ok_or(AuthError::UserNotFound)?.clone();

        for role in &user.roles {
            self.remove_holder(role, name);
        }
        self.users.remove(name);
        Ok(Effects {
            token: Some(TokenChange::ForgetUser(name.to_owned())),
            ..self.user_changed(name)
        })
    }

    fn user_change_password(
        &mut self,
        request: &pb::AuthUserChangePasswordRequest,
    ) -> Result<Effects, AuthError> {
        let mut user = self.copy_of_user(&request.name)?;
        if !user.no_password {
            user.hash.clone_from(&request.hashed_password);
        }
        Ok(Effects {
            token: Some(TokenChange::ForgetUser(request.name.clone())),
            ..self.store_user(&request.name, user)
        })
    }

    fn user_grant_role(&mut self, name: &str, role: &str) -> Result<Effects, AuthError> {
        let mut user = self.copy_of_user(name)?;
        // The root role can be granted without having been added.
        if role != ROOT && self.role(role).is_none() {
            return Err(AuthError::RoleNotFound);
        }
        if !user.roles.insert(role.to_owned()) {
            return Ok(Effects::default());
        }

        self.add_holder(role, name);
        Ok(self.store_user(name, user))
    }

    fn user_revoke_role(&mut self, name: &str, role: &str) -> Result<Effects, AuthError> {
        if self.enabled && name == ROOT && role == ROOT {
            return Err(AuthError::InvalidManagement);
        }
        let mut user = self.copy_of_user(name)?;
        if !user.roles.remove(role) {
            return Err(AuthError::RoleNotGranted);
        }

        self.remove_holder(role, name);
        Ok(self.store_user(name, user))
    }

    fn role_add(&mut self, name: &str) -> Result<Effects, AuthError> {
        if name.is_empty() {
            return Err(AuthError::RoleEmpty);
        }
        if self.role(name).is_some() {
            return Err(AuthError::RoleExists);
        }
        Ok(self.store_role(name, Permissions::new()))
    }

    fn role_delete(&mut self, name: &str) -> Result<Effects, AuthError> {
        if self.enabled && name == ROOT {
            return Err(AuthError::InvalidManagement);
        }
        self.role(name).ok_or(AuthError::RoleNotFound)?;

        let holders: BTreeSet<String> = self.users_with(name).map(str::to_owned).collect();
        for holder in &holders {
            let mut user = self.copy_of_user(holder).expect("a holder is a user");
            user.roles.remove(name);
            self.users.insert(holder, Arc::new(user));
        }
        self.holders.remove(name);
        self.roles.remove(name);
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
        let mut permissions = self.copy_of_permissions(name)?;
        permissions.insert(range, access);
        Ok(self.store_role(name, permissions))
    }

    fn role_revoke(
        &mut self,
        request: &pb::AuthRoleRevokePermissionRequest,
    ) -> Result<Effects, AuthError> {
        let range = (request.key.clone(), request.range_end.clone());
        let mut permissions = self.copy_of_permissions(&request.role)?;
        if permissions.remove(&range).is_none() {
            return Err(AuthError::PermissionNotGranted);
        }
        Ok(self.store_role(&request.role, permissions))
    }

    /// Issues a token after the proposing member verified the password at the request's revision.
    ///
    /// # Errors
    /// `OldRevision` if the state has changed since, and those of [`AuthState::password_hash`].
    fn assign_token(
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

    fn copy_of_user(&self, name: &str) -> Result<User, AuthError> {
        steps::note();
        self.user(name).cloned().ok_or(AuthError::UserNotFound)
    }

    fn copy_of_permissions(&self, role: &str) -> Result<Permissions, AuthError> {
        let role = self.role(role).ok_or(AuthError::RoleNotFound)?;
        Ok(role.permissions.clone())
    }

    fn store_user(&mut self, name: &str, user: User) -> Effects {
        self.users.insert(name, Arc::new(user));
        self.user_changed(name)
    }

    fn store_role(&mut self, name: &str, permissions: Permissions) -> Effects {
        self.roles.insert(name, Arc::new(Role::new(permissions)));
        self.role_changed(name)
    }

    fn user_changed(&mut self, user: &str) -> Effects {
        self.revision += 1;
        Effects {
            users: [user.to_owned()].into(),
            ..Effects::default()
        }
    }

    fn role_changed(&mut self, role: &str) -> Effects {
        self.revision += 1;
        Effects {
            roles: [role.to_owned()].into(),
            ..Effects::default()
        }
    }

    pub(super) fn users_with(&self, role: &str) -> impl Iterator<Item = &str> {
        let holders = self.holders.get(role).into_iter();
        holders.flat_map(|holders| holders.names())
    }

    fn add_holder(&mut self, role: &str, user: &str) {
        let mut holders = self.holders.get(role).cloned().unwrap_or_default();
        holders.insert(user, ());
        self.holders.insert(role, holders);
    }

    fn remove_holder(&mut self, role: &str, user: &str) {
        let mut holders = self.holders.get(role).cloned().unwrap_or_default();
        holders.remove(user);
        if holders.is_empty() {
            self.holders.remove(role);
        } else {
            self.holders.insert(role, holders);
        }
    }

    /// Whether `caller` was identified at another auth revision than the current one.
    pub fn is_stale(&self, caller: &Caller) -> bool {
        matches!(caller, Caller::User { revision, .. } if *revision != self.revision)
    }
}
