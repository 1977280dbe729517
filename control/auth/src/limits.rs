//! Limits of authentication, authorization and certificates, each with the effect of reaching it.

use std::time::Duration;

/// Combinations of verb, group, resource and name that a user without `escalate` or `bind` may
/// grant at once. More get 403.
pub const GRANTS_MAX: usize = 100_000;
/// Shortest lifetime of a ServiceAccount token. Shorter requests get 422.
pub const TOKEN_EXPIRATION_S_MIN: u64 = 600;
/// Lifetime of a ServiceAccount token if the request names none.
pub const TOKEN_EXPIRATION_S_DEFAULT: u64 = 3600;
/// Longest lifetime of a ServiceAccount token. Longer requests are capped.
pub const TOKEN_EXPIRATION_S_MAX: u64 = 1 << 32;
/// The lifetime that the token of every pod asks for. Its odd value marks it as one to extend.
pub(crate) const POD_TOKEN_EXPIRATION_S: u64 = 3607;
/// How long such a token stays valid, unless its pod ends.
pub(crate) const POD_TOKEN_EXTENDED_S: u64 = 365 * 24 * 60 * 60;
/// Accepted clock skew between servers when one verifies another's fresh token.
pub const TOKEN_CLOCK_SKEW_S: u64 = 60;
/// Users and ServiceAccounts behind a token, each of which has requested the next one's credential.
/// A request that would exceed it gets 403.
pub const LINEAGE_USERS_MAX: usize = 16;
/// Certificates whose revocation ends a credential: the first of its lineage, and the latest.
pub const LINEAGE_CERTIFICATES_MAX: usize = 8;
/// Longest timeout that an authorization webhook may be given. Upstream's value.
pub const AUTHORIZER_TIMEOUT_MAX: Duration = Duration::from_secs(30);
/// Tokens per key whose signatures are known to be valid. When there are more, all are verified
/// again.
pub const VERIFIED_TOKENS_MAX: usize = 16_384;
/// Lifetime of issued certificates. They are renewed after two thirds of it.
pub const CERTIFICATE_LIFETIME: Duration = Duration::from_secs(365 * 24 * 60 * 60);
/// Lifetime of the cluster's CA certificates, which are not renewed.
pub const CA_LIFETIME: Duration = Duration::from_secs(10 * 365 * 24 * 60 * 60);
/// How far certificates are backdated, for machines whose clocks are behind.
pub const CERTIFICATE_BACKDATING_MAX: Duration = Duration::from_secs(24 * 60 * 60);
/// Retired CAs whose clients can still verify the servers. Clients of older ones need the current
/// CA.
pub const FORMER_CAS_MAX: usize = 4;
/// Size of a refusal that repeats what a client without credentials has sent. A longer one is cut.
pub(crate) const STRANGER_MESSAGE_SIZE_MAX: usize = 1024;
