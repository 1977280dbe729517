//! Commands that change users, roles and tokens. Their kinds are 20 to 39.
//!
//! Passwords never reach the log: the proposing member hashes them into `hashed_password`. Random
//! values, too, are chosen before the proposal, because apply must be deterministic.

use bytes::Bytes;
use kontiki_api::etcdserverpb as pb;
use prost::Message;

use crate::command::{DecodeError, encode};

/// A replicated change of the auth state.
#[derive(Clone, Debug, PartialEq)]
pub enum AuthCommand {
    Enable,
    Disable,
    UserAdd(pb::AuthUserAddRequest),
    UserDelete(pb::AuthUserDeleteRequest),
    UserChangePassword(pb::AuthUserChangePasswordRequest),
    UserGrantRole(pb::AuthUserGrantRoleRequest),
    UserRevokeRole(pb::AuthUserRevokeRoleRequest),
    RoleAdd(pb::AuthRoleAddRequest),
    RoleDelete(pb::AuthRoleDeleteRequest),
    RoleGrantPermission(pb::AuthRoleGrantPermissionRequest),
    RoleRevokePermission(pb::AuthRoleRevokePermissionRequest),
    AssignToken(AssignToken),
}

/// Registers a simple token on every member. The user's password was verified at `revision`.
#[derive(Clone, PartialEq, prost::Message)]
pub struct AssignToken {
    #[prost(string, tag = "1")]
    pub name: String,
    /// The letters before the dot; the log index follows it.
    #[prost(string, tag = "2")]
    pub prefix: String,
    #[prost(uint64, tag = "3")]
    pub revision: u64,
}

/// The result of an applied [`AuthCommand`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AuthAnswer {
    Done,
    Token(String),
}

pub(crate) const FIRST_KIND: u8 = 20;
pub(crate) const LAST_KIND: u8 = 39;

const ENABLE: u8 = 20;
const DISABLE: u8 = 21;
const USER_ADD: u8 = 22;
const USER_DELETE: u8 = 23;
const USER_CHANGE_PASSWORD: u8 = 24;
const USER_GRANT_ROLE: u8 = 25;
const USER_REVOKE_ROLE: u8 = 26;
const ROLE_ADD: u8 = 27;
const ROLE_DELETE: u8 = 28;
const ROLE_GRANT_PERMISSION: u8 = 29;
const ROLE_REVOKE_PERMISSION: u8 = 30;
pub(super) const ASSIGN_TOKEN: u8 = 31;

impl AuthCommand {
    pub(crate) fn encode(&self) -> Bytes {
        match self {
            Self::Enable => encode(ENABLE, &pb::AuthEnableRequest {}),
            Self::Disable => encode(DISABLE, &pb::AuthDisableRequest {}),
            Self::UserAdd(body) => encode(USER_ADD, body),
            Self::UserDelete(body) => encode(USER_DELETE, body),
            Self::UserChangePassword(body) => encode(USER_CHANGE_PASSWORD, body),
            Self::UserGrantRole(body) => encode(USER_GRANT_ROLE, body),
            Self::UserRevokeRole(body) => encode(USER_REVOKE_ROLE, body),
            Self::RoleAdd(body) => encode(ROLE_ADD, body),
            Self::RoleDelete(body) => encode(ROLE_DELETE, body),
            Self::RoleGrantPermission(body) => encode(ROLE_GRANT_PERMISSION, body),
            Self::RoleRevokePermission(body) => encode(ROLE_REVOKE_PERMISSION, body),
            Self::AssignToken(body) => encode(ASSIGN_TOKEN, body),
        }
    }

    /// # Errors
    /// An unknown kind, or a body that does not decode.
    pub(crate) fn decode(kind: u8, body: Bytes) -> Result<Self, DecodeError> {
        Ok(match kind {
            ENABLE => Self::Enable,
            DISABLE => Self::Disable,
            USER_ADD => Self::UserAdd(Message::decode(body)?),
            USER_DELETE => Self::UserDelete(Message::decode(body)?),
            USER_CHANGE_PASSWORD => Self::UserChangePassword(Message::decode(body)?),
            USER_GRANT_ROLE => Self::UserGrantRole(Message::decode(body)?),
            USER_REVOKE_ROLE => Self::UserRevokeRole(Message::decode(body)?),
            ROLE_ADD => Self::RoleAdd(Message::decode(body)?),
            ROLE_DELETE => Self::RoleDelete(Message::decode(body)?),
            ROLE_GRANT_PERMISSION => Self::RoleGrantPermission(Message::decode(body)?),
            ROLE_REVOKE_PERMISSION => Self::RoleRevokePermission(Message::decode(body)?),
            ASSIGN_TOKEN => Self::AssignToken(Message::decode(body)?),
            other => return Err(DecodeError::UnknownKind(other)),
        })
    }
}
