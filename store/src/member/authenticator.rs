//! Checks passwords and tokens, and issues tokens.
//!
//! A simple token is assigned by a log entry, so that it works on every member. It contains the
//! entry's index: a member that has not applied that entry yet waits for it. A JWT needs no log
//! entry. Passwords are checked by the member that gets the request, never in apply.

use std::sync::Arc;

use super::credentials;
use super::credentials::PasswordWork;
use super::propose::Proposer;
use super::read_index::Reads;
use super::replica::Replica;
use crate::auth::jwt::Jwt;
use crate::auth::{
    AuthAnswer, AuthCommand, AuthError, AuthOptions, AuthOptionsError, Caller, TokenProvider,
    tokens,
};
use crate::command::auth::AssignToken;
use crate::command::{Command, Response};
use crate::error::StoreError;
use crate::io::clock::unix_seconds;
use crate::io::random::SystemRandom;
use crate::io::time::{Instant, timeout_at};
use crate::limits::{AUTH_TOKEN_AHEAD_MAX, AUTH_TOKEN_WAIT, AUTHENTICATE_RETRIES};

/// The keys and the bcrypt pool behind authentication.
pub(super) struct Keys {
    /// `None` for simple tokens.
    jwt: Option<Jwt>,
    passwords: PasswordWork,
}

impl Keys {
    /// # Errors
    /// When the JWT keys cannot be read.
    pub(super) fn new(options: &AuthOptions) -> Result<Self, AuthOptionsError> {
        let jwt = match &options.token {
            TokenProvider::Simple => None,
            TokenProvider::Jwt(options) => Some(credentials::load(options)?),
        };
        Ok(Self {
            jwt,
            passwords: PasswordWork::new(options.bcrypt_cost),
        })
    }
}

pub(super) struct Authenticator {
    replica: Arc<Replica>,
    reads: Arc<Reads>,
    proposer: Arc<Proposer>,
    keys: Keys,
}

impl Authenticator {
    pub(super) fn new(
        replica: &Arc<Replica>,
        reads: &Arc<Reads>,
        proposer: &Arc<Proposer>,
        keys: Keys,
    ) -> Self {
        Self {
            replica: replica.clone(),
            reads: reads.clone(),
            proposer: proposer.clone(),
            keys,
        }
    }

    pub(super) async fn identify(&self, token: &str) -> Result<Caller, StoreError> {
        if let Some(jwt) = &self.keys.jwt {
            let (name, revision) = jwt.verify(token, unix_seconds())?;
            return Ok(Caller::User {
                name: name.into(),
                revision,
            });
        }

        if let Some(caller) = self.token_user(token) {
            return Ok(caller);
        }

        // The token may come from a member that is ahead of this one.
        let index = tokens::index_of(token).ok_or(AuthError::InvalidToken)?;
        let mut progress = self.replica.progress.clone();
        let next = progress.borrow().next;
        if (next..=next.saturating_add(AUTH_TOKEN_AHEAD_MAX)).contains(&index) {
            let deadline = Instant::now() + AUTH_TOKEN_WAIT;
            // After a timeout, the lookup below fails.
            let _ = timeout_at(
                deadline,
                progress.wait_for(|progress| progress.next > index),
            )
            .await;
        }

        Ok(self.token_user(token).ok_or(AuthError::InvalidToken)?)
    }

    fn token_user(&self, token: &str) -> Option<Caller> {
        // Read the revision first: if the token is revoked after that, apply rejects the old
        // revision.
        let revision = self.replica.reader.auth().revision();
        let name = self
            .replica
            .reader
            .token_user(token, self.replica.config.auth.token_ttl)?;
        Some(Caller::User { name, revision })
    }

    pub(super) async fn authenticate(
        &self,
        user: &str,
        password: &str,
    ) -> Result<String, StoreError> {
        // A lagging member must not accept a password that has been changed.
        self.reads.barrier().await?;

        for _ in 0..AUTHENTICATE_RETRIES {
            let state = self.replica.reader.auth();
            let hash = state.password_hash(user)?.to_owned();
            if !self
                .keys
                .passwords
                .verify(password.to_owned(), hash)
                .await?
            {
                tracing::info!(user, "authentication failed: wrong password");
                return Err(AuthError::Failed.into());
            }

            let revision = state.revision();
            if let Some(jwt) = &self.keys.jwt {
                return Ok(jwt.sign(user, revision, unix_seconds())?);
            }

            let prefix = credentials::token_letters(&SystemRandom);
            let command = AuthCommand::AssignToken(AssignToken {
                name: user.to_owned(),
                prefix,
                revision,
            });
            match self.proposer.propose(&Command::Auth(command)).await {
                Ok(Response::Auth(AuthAnswer::Token(token))) => return Ok(token),
                Ok(other) => unreachable!("assigning a token returned {other:?}"),
                // Users or roles have changed since the check, perhaps this very password.
                Err(StoreError::Auth(AuthError::OldRevision)) => self.reads.barrier().await?,
                Err(error) => return Err(error),
            }
        }

        Err(AuthError::OldRevision.into())
    }

    pub(super) async fn hash_password(&self, password: String) -> Result<String, StoreError> {
        self.keys.passwords.hash(password).await
    }
}
