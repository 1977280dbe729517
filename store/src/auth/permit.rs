//! Permission checks as functions of the auth state.
//!
//! In apply, [`AuthState::permit`] checks a command against the state at its entry, so that all
//! members decide alike. The edge uses the finer checks for reads. Every check passes while
//! authentication is disabled.

use bytes::Bytes;
use kontiki_api::etcdserverpb as pb;
use pb::request_op::Request;

use super::grants::{self, Union};
use super::state::{AuthState, User};
use super::{Caller, ROOT};
use crate::command::Command;
use crate::command::auth::AuthCommand;
use crate::error::auth::AuthError;
use crate::ids::LeaseId;
use crate::lease::table::LeaseTable;

type Permitted = Result<(), AuthError>;

#[derive(Clone, Copy, Debug)]
pub(crate) enum Use {
    Read,
    Write,
}

impl AuthState {
    /// Whether `caller` may run `command`. Every new command must be listed here.
    ///
    /// # Errors
    /// `UserEmpty`, `PermissionDenied`, `OldRevision`, or `UserNotFound` for a deleted
    /// administrator.
    pub fn permit(&self, caller: &Caller, command: &Command, leases: &LeaseTable) -> Permitted {
        if !self.enabled || *caller == Caller::Internal {
            return Ok(());
        }

        match command {
            Command::Put(request) => self.may_put(caller, request, leases),
            Command::DeleteRange(request) => self.may_delete_range(caller, request),
            Command::Txn(request) => self.may_txn(caller, request, leases),
            Command::LeaseGrant(_) => self.require_user(caller),
            Command::LeaseRevoke(request) => {
                self.may_use_lease(caller, LeaseId(request.id), leases)
            }
            Command::Compact(_) => self.require_root(caller),
            Command::MemberAdd(_) | Command::MemberRemove(_) | Command::MemberChange(_) => {
                self.require_root(caller)
            }
            Command::Alarm(_) | Command::SetDowngrade(_) => self.require_root(caller),
            // Proposed only by members themselves.
            Command::Auth(AuthCommand::AssignToken(_))
            | Command::PublishMember(_)
            | Command::SetClusterVersion(_)
            | Command::LeaseCheckpoint(_)
            | Command::Quarantine(_) => Err(AuthError::PermissionDenied),
            Command::Auth(_) => self.require_root(caller),
        }
    }

    /// Requires any authenticated user.
    ///
    /// # Errors
    /// `UserEmpty`.
    pub fn require_user(&self, caller: &Caller) -> Permitted {
        match caller {
            Caller::Anonymous if self.enabled => Err(AuthError::UserEmpty),
            _ => Ok(()),
        }
    }

    /// Requires the root role, judged by the current state: the caller's auth revision is ignored.
    ///
    /// # Errors
    /// `UserEmpty`, `UserNotFound`, `PermissionDenied`.
    pub fn require_root(&self, caller: &Caller) -> Permitted {
        self.require_user(caller)?;
        match caller {
            Caller::User { name, .. } if self.enabled => match self.user(name) {
                None => Err(AuthError::UserNotFound),
                Some(user) if user.roles.contains(ROOT) => Ok(()),
                Some(_) => Err(AuthError::PermissionDenied),
            },
            _ => Ok(()),
        }
    }

    /// Whether `caller` may read the whole range.
    ///
    /// # Errors
    /// `UserEmpty`, `OldRevision`, `PermissionDenied`.
    pub fn may_read(&self, caller: &Caller, key: &[u8], range_end: &[u8]) -> Permitted {
        self.granted(caller, |user| {
            grants::cover(self.unions(user, Use::Read), key, range_end)
        })
    }

    fn may_write(&self, caller: &Caller, key: &[u8], range_end: &[u8]) -> Permitted {
        self.granted(caller, |user| {
            grants::cover(self.unions(user, Use::Write), key, range_end)
        })
    }

    /// The keys that each role of `user` may use in this way.
    fn unions(&self, user: &User, usage: Use) -> impl Iterator<Item = &Union> + Clone {
        let roles = user.roles.iter().filter_map(|role| self.role(role));
        roles.map(move |role| match usage {
            Use::Read => &role.grants.read,
            Use::Write => &role.grants.write,
        })
    }

    fn granted(&self, caller: &Caller, covers: impl FnOnce(&User) -> bool) -> Permitted {
        let Caller::User { name, revision } = caller else {
            return self.require_user(caller);
        };
        if !self.enabled {
            return Ok(());
        }
        // The user may have been replaced, or its password changed, since it was verified.
        if *revision < self.revision {
            return Err(AuthError::OldRevision);
        }

        let user = self.user(name).ok_or(AuthError::PermissionDenied)?;
        if user.roles.contains(ROOT) || covers(user) {
            Ok(())
        } else {
            Err(AuthError::PermissionDenied)
        }
    }

    fn may_put(&self, caller: &Caller, request: &pb::PutRequest, leases: &LeaseTable) -> Permitted {
        self.may_write(caller, &request.key, &[])?;
        if request.lease != 0 {
            // Attaching a key also permits revoking the lease, which deletes all of its keys.
            self.may_use_lease(caller, LeaseId(request.lease), leases)?;
        }
        // The previous value is a read.
        if request.prev_kv {
            self.may_read(caller, &request.key, &[])
        } else {
            Ok(())
        }
    }

    fn may_delete_range(&self, caller: &Caller, request: &pb::DeleteRangeRequest) -> Permitted {
        self.may_write(caller, &request.key, &request.range_end)?;
        if request.prev_kv {
            self.may_read(caller, &request.key, &request.range_end)
        } else {
            Ok(())
        }
    }

    /// Checks every comparison and both branches, nested ones included, regardless of which branch
    /// will run.
    ///
    /// # Errors
    /// As [`AuthState::may_read`].
    pub fn may_txn(
        &self,
        caller: &Caller,
        request: &pb::TxnRequest,
        leases: &LeaseTable,
    ) -> Permitted {
        self.require_user(caller)?;
        for compare in &request.compare {
            self.may_read(caller, &compare.key, &compare.range_end)?;
        }

        for op in request.success.iter().chain(&request.failure) {
            match &op.request {
                Some(Request::RequestRange(body)) => {
                    self.may_read(caller, &body.key, &body.range_end)?
                }
                Some(Request::RequestPut(body)) => self.may_put(caller, body, leases)?,
                Some(Request::RequestDeleteRange(body)) => self.may_delete_range(caller, body)?,
                Some(Request::RequestTxn(body)) => self.may_txn(caller, body, leases)?,
                None => {}
            }
        }
        Ok(())
    }

    /// Whether `caller` may write every key attached to a lease: required to revoke or renew it, or
    /// to attach another key.
    ///
    /// # Errors
    /// As [`AuthState::may_read`].
    pub fn may_use_lease(&self, caller: &Caller, lease: LeaseId, leases: &LeaseTable) -> Permitted {
        self.may_use_keys(caller, Use::Write, |from| leases.first_key(lease, from))
    }

    /// Whether `caller` may use every key of a set, of which `first_from` returns the first key
    /// that is not less than its argument.
    pub(crate) fn may_use_keys(
        &self,
        caller: &Caller,
        usage: Use,
        first_from: impl Fn(&[u8]) -> Option<Bytes>,
    ) -> Permitted {
        self.require_user(caller)?;
        // As in etcd, an outdated caller is refused only if there is a key to check.
        if self.require_root(caller).is_ok() || first_from(&[]).is_none() {
            return Ok(());
        }
        self.granted(caller, |user| {
            grants::cover_set(self.unions(user, usage), first_from)
        })
    }

    /// Whether `caller` may read each of these keys.
    ///
    /// # Errors
    /// As [`AuthState::may_read`].
    pub fn may_read_keys<'a>(
        &self,
        caller: &Caller,
        keys: impl IntoIterator<Item = &'a [u8]>,
    ) -> Permitted {
        self.require_user(caller)?;
        if self.require_root(caller).is_ok() {
            return Ok(());
        }
        keys.into_iter()
            .try_for_each(|key| self.may_read(caller, key, &[]))
    }

    /// Whether `caller` may view a user: administrators, and the user itself.
    ///
    /// # Errors
    /// As [`AuthState::require_root`].
    pub fn may_see_user(&self, caller: &Caller, user: &str) -> Permitted {
        match caller {
            Caller::User { name, .. } if &**name == user => Ok(()),
            _ => self.require_root(caller),
        }
    }

    /// Whether `caller` may view a role: administrators, and users who have it.
    ///
    /// # Errors
    /// As [`AuthState::require_root`].
    pub fn may_see_role(&self, caller: &Caller, role: &str) -> Permitted {
        let own = match caller {
            Caller::User { name, .. } => self
                .user(name)
                .is_some_and(|user| user.roles.contains(role)),
            Caller::Anonymous | Caller::Internal => false,
        };
        if own {
            Ok(())
        } else {
            self.require_root(caller)
        }
    }
}
