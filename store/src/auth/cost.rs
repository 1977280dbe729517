//! What auth commands and permission checks cost in the current state; see [`crate::mvcc::cost`].
//!
//! A user or a role is stored as one record, so a change rewrites all its roles or permissions.

use super::{AuthCommand, AuthState, Caller};
use crate::mvcc::cost::{Budget, Heavy};

impl AuthState {
    /// Charges applying `command`.
    pub(crate) fn charge(&self, command: &AuthCommand, budget: &mut Budget) -> Result<(), Heavy> {
        budget.spend(1, 0)?;
        match command {
            AuthCommand::Enable
            | AuthCommand::Disable
            | AuthCommand::UserAdd(_)
            | AuthCommand::RoleAdd(_)
            | AuthCommand::AssignToken(_) => Ok(()),
            AuthCommand::UserDelete(request) => self.charge_user(&request.name, budget),
            AuthCommand::UserChangePassword(request) => self.charge_user(&request.name, budget),
            AuthCommand::UserGrantRole(request) => self.charge_user(&request.user, budget),
            AuthCommand::UserRevokeRole(request) => self.charge_user(&request.name, budget),
            AuthCommand::RoleGrantPermission(request) => self.charge_role(&request.name, budget),
            AuthCommand::RoleRevokePermission(request) => self.charge_role(&request.role, budget),
            AuthCommand::RoleDelete(request) => {
                self.charge_role(&request.role, budget)?;
                self.users_with(&request.role)
                    .try_for_each(|user| self.charge_user(user, budget))
            }
        }
    }

    /// The number of roles that a check of `caller` may search; 0 if none is needed.
    pub(crate) fn roles_checked(&self, caller: &Caller) -> usize {
        match caller {
            Caller::User { name, .. } if self.require_root(caller).is_err() => {
                self.user(name).map_or(0, |user| user.roles.len())
            }
            Caller::User { .. } | Caller::Anonymous | Caller::Internal => 0,
        }
    }

    /// The most checks that `caller` needs for a lease with this many keys: one for each
    /// permission that has some of them.
    pub(crate) fn lease_checks(&self, caller: &Caller, keys: usize) -> usize {
        match caller {
            Caller::User { name, .. } if keys > 0 && self.require_root(caller).is_err() => {
                let roles = self.user(name).into_iter().flat_map(|user| &user.roles);
                let roles = roles.filter_map(|role| self.role(role));
                keys.min(roles.map(|role| role.permissions.len()).sum())
            }
            Caller::User { .. } | Caller::Anonymous | Caller::Internal => 0,
        }
    }

    fn charge_user(&self, name: &str, budget: &mut Budget) -> Result<(), Heavy> {
        let Some(user) = self.user(name) else {
            return Ok(());
        };
        budget.spend(1, name.len() + user.hash.len())?;
        let mut roles = user.roles.iter();
        roles.try_for_each(|role| budget.spend(1, role.len()))
    }

    fn charge_role(&self, name: &str, budget: &mut Budget) -> Result<(), Heavy> {
        let Some(role) = self.role(name) else {
            return Ok(());
        };
        let mut ranges = role.permissions.keys();
        ranges.try_for_each(|(key, range_end)| budget.spend(1, key.len() + range_end.len()))
    }
}
