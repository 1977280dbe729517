//! Authentication and authorization: users, roles, tokens and permission checks.
//!
//! Pure code. [`state`] is replicated (users, roles, the auth revision) and changes only through an
//! [`AuthCommand`] in the log. [`permit`] checks permissions against it: for writes in apply, for
//! reads at the edge. [`caller`] identifies the sender of a request within a log entry. Tokens are
//! not replicated state: [`tokens`] is each member's table of simple tokens, [`jwt`] signs and
//! verifies JSON web tokens.

pub mod caller;
mod cost;
pub(crate) mod der;
pub mod grants;
pub mod jwt;
pub mod options;
pub mod permit;
mod shared_map;
pub mod state;
#[cfg(test)]
mod tests;
pub mod tokens;

pub use self::caller::Caller;
pub use self::options::{AuthOptions, AuthOptionsError, TokenProvider};
pub use self::state::AuthState;
pub use crate::command::auth::{AuthAnswer, AuthCommand};
pub use crate::error::auth::AuthError;

/// The user that must exist before authentication can be enabled, and the role with all
/// permissions.
pub const ROOT: &str = "root";
