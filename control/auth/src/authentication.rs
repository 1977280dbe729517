//! Authentication: maps client certificates and tokens to [`kontiki_kinds::catalog::User`]s.
//!
//! Pure functions. `pki` provides keys and TLS, the API server the watch caches in which a
//! ServiceAccount must still exist and the keys of OpenID Connect providers.

mod authenticator;
pub mod certificate;
pub mod configuration;
mod jose;
pub mod jwks;
pub mod lineage;
pub mod provider;
pub mod revoked;
pub mod token;
pub mod token_request;
pub mod token_review;
pub mod user;
mod verified;
pub mod webhook;

pub use self::authenticator::{Authenticator, Credentials, bearer_token};
