//! Stores users and roles in the database: one record each, encoded as in etcd, and one for the
//! enabled flag and the revision.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use kontiki_api::authpb;
use kontiki_api::authpb::permission::Type as Access;
use prost::Message;

use super::OpenError;
use crate::auth::AuthState;
use crate::auth::state::{Effects, Role, User};
use crate::engine::{Batch, Engine, Family, Step};

const META: &[u8] = b"m";
const USER: u8 = b'u';
const ROLE: u8 = b'r';

/// All records, as a snapshot carries them. The default means that auth was never configured.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct AuthRecords {
    pub enabled: bool,
    pub revision: u64,
    pub roles: Vec<authpb::Role>,
    pub users: Vec<authpb::User>,
}

impl AuthRecords {
    pub(crate) fn read(engine: &Engine) -> Result<Self, OpenError> {
        let damaged =
            |error: prost::DecodeError| OpenError::Damaged(format!("user or role: {error}"));
        let mut records = Self::default();
        engine.scan(Family::Auth, b"", &mut |key, mut value| {
            match key {
                // One byte for the flag, and eight for the revision.
                META if value.len() == 9 => {
                    records.enabled = value.get_u8() != 0;
                    records.revision = value.get_u64();
                }
                [USER, ..] => records
                    .users
                    .push(authpb::User::decode(value).map_err(damaged)?),
                [ROLE, ..] => records
                    .roles
                    .push(authpb::Role::decode(value).map_err(damaged)?),
                _ => return Err(OpenError::Damaged("unknown auth record".to_owned())),
            }
            Ok(Step::Next)
        })?;
        Ok(records)
    }

    /// # Errors
    /// When a name is not UTF-8, because the state could not be loaded again.
    pub(crate) fn put(&self, batch: &mut Batch) -> Result<(), OpenError> {
        if *self == Self::default() {
            return Ok(());
        }

        for user in &self.users {
            batch.put(
                Family::Auth,
                &key(USER, &text(&user.name)?),
                &user.encode_to_vec(),
            );
        }
        for role in &self.roles {
            batch.put(
                Family::Auth,
                &key(ROLE, &text(&role.name)?),
                &role.encode_to_vec(),
            );
        }

        batch.put(
            Family::Auth,
            META,
            &encode_meta(self.enabled, self.revision.max(1)),
        );
        Ok(())
    }
}

pub(super) fn load(engine: &Engine) -> Result<AuthState, OpenError> {
    let AuthRecords {
        enabled,
        revision,
        roles,
        users,
    } = AuthRecords::read(engine)?;

    let mut state = AuthState::default();
    for user in users {
        state.restore_user(&text(&user.name)?, decode_user(user)?);
    }
    for role in roles {
        state.restore_role(&text(&role.name)?, decode_role(role));
    }
    // Without a record, the revision reads as 0.
    state.restored(enabled, revision.max(state.revision()));
    Ok(state)
}

/// Stores the users and roles that a command changed.
pub(super) fn put_changed(batch: &mut Batch, state: &AuthState, effects: &Effects) {
    let mut store = |key: &[u8], value: Option<Vec<u8>>| match value {
        Some(value) => batch.put(Family::Auth, key, &value),
        None => batch.delete(Family::Auth, key),
    };

    for name in &effects.users {
        store(
            &key(USER, name),
            state.user(name).map(|user| encode_user(name, user)),
        );
    }
    for name in &effects.roles {
        store(
            &key(ROLE, name),
            state.role(name).map(|role| encode_role(name, role)),
        );
    }

    store(
        META,
        Some(encode_meta(state.is_enabled(), state.revision())),
    );
}

fn key(kind: u8, name: &str) -> Vec<u8> {
    let mut key = vec![kind];
    key.extend_from_slice(name.as_bytes());
    key
}

fn encode_meta(enabled: bool, revision: u64) -> Vec<u8> {
    let mut meta = BytesMut::with_capacity(9);
    meta.put_u8(enabled.into());
    meta.put_u64(revision);
    meta.to_vec()
}

fn encode_user(name: &str, user: &User) -> Vec<u8> {
    let User {
        hash,
        roles,
        no_password,
    } = user;
    let user = authpb::User {
        name: Bytes::copy_from_slice(name.as_bytes()),
        password: Bytes::copy_from_slice(hash.as_bytes()),
        roles: roles.iter().cloned().collect(),
        options: Some(authpb::UserAddOptions {
            no_password: *no_password,
        }),
    };
    user.encode_to_vec()
}

fn encode_role(name: &str, role: &Role) -> Vec<u8> {
    let permissions = &role.permissions;
    let permission = |((key, range_end), access): (&(Bytes, Bytes), &Access)| authpb::Permission {
        perm_type: (*access).into(),
        key: key.clone(),
        range_end: range_end.clone(),
    };
    let role = authpb::Role {
        name: Bytes::copy_from_slice(name.as_bytes()),
        key_permission: permissions.iter().map(permission).collect(),
    };
    role.encode_to_vec()
}

fn text(bytes: &[u8]) -> Result<String, OpenError> {
    String::from_utf8(bytes.to_vec())
        .map_err(|error| OpenError::Damaged(format!("user or role: {error}")))
}

fn decode_user(user: authpb::User) -> Result<User, OpenError> {
    Ok(User {
        hash: text(&user.password)?,
        roles: user.roles.into_iter().collect(),
        no_password: user.options.is_some_and(|options| options.no_password),
    })
}

fn decode_role(role: authpb::Role) -> Role {
    let permissions = role.key_permission.into_iter().map(|permission| {
        let access = permission.perm_type();
        ((permission.key, permission.range_end), access)
    });
    Role::new(permissions.collect())
}
