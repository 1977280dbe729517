//! Join tokens: Kubernetes' bootstrap tokens, prefixed with the fingerprint of the cluster's CA
//! certificate.
//!
//! A token is stored as the Secret `kube-system/bootstrap-token-ID`, so `kubectl` can list and
//! revoke it. Its secret has 82 bits, which rules out guessing, and failed attempts are logged.

use std::fmt;
use std::str::FromStr;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use k8s_openapi::jiff::Timestamp;
use kontiki_schema::typed::{self, core_v1};
use rand::RngExt;
use serde::Serialize;
use serde_json::{Value, json};
use subtle::ConstantTimeEq as _;

use crate::authentication::Credentials;
use crate::authentication::lineage::Lineage;
use crate::authentication::user::{AUTHENTICATED, BOOTSTRAP_PREFIX, BOOTSTRAPPERS};
pub use crate::pki::pem::{Fingerprint, fingerprint, fingerprint_of_pem};

pub const NAMESPACE: &str = "kube-system";
pub const SECRET_TYPE: &str = "bootstrap.kubernetes.io/token";
const SECRET_PREFIX: &str = "bootstrap-token-";
/// Group of tokens that also admit servers. Kubernetes prescribes the prefix.
const SERVER_GROUP: &str = "system:bootstrappers:kontiki:servers";
const AGENT_GROUP: &str = "system:bootstrappers:kontiki:agents";

const VERSION: &str = "K1";
const ID_LENGTH: usize = 6;
const SECRET_LENGTH: usize = 16;
const ALPHABET: &[u8] = b"0123456789abcdefghijklmnopqrstuvwxyz";

/// The machines that a token admits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    Agent,
    /// Servers and node agents.
    Server,
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Agent => "agent",
            Self::Server => "server",
        })
    }
}

/// `K1<fingerprint>.<id>.<secret>`, as passed from machine to machine. `authority` is the
/// fingerprint of the CA certificate.
#[derive(Clone, PartialEq, Eq)]
pub struct JoinToken {
    pub authority: Fingerprint,
    pub id: String,
    secret: String,
}

/// Omits the secret. [`JoinToken::reveal`] includes it.
impl fmt::Debug for JoinToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("JoinToken")
            .field("id", &self.id)
            .finish_non_exhaustive()
    }
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "a join token has the form K1<64 hexadecimal digits>.<6 characters>.<16 characters>, as printed by \
     `kontiki token create`"
)]
pub struct Malformed;

/// The `stringData` of a token's Secret.
#[derive(Serialize)]
#[serde(rename_all = "kebab-case")]
struct SecretData<'a> {
    token_id: &'a str,
    token_secret: &'a str,
    usage_bootstrap_authentication: &'static str,
    auth_extra_groups: &'static str,
    #[serde(skip_serializing_if = "Option::is_none")]
    expiration: Option<String>,
    #[serde(skip_serializing_if = "str::is_empty")]
    description: &'a str,
}

impl JoinToken {
    /// Creates a token for the cluster with this CA fingerprint.
    pub fn create(authority: Fingerprint, random: &mut impl RngExt) -> Self {
        let mut letters = |count: usize| {
            (0..count)
                .map(|_| char::from(ALPHABET[random.random_range(0..ALPHABET.len())]))
                .collect()
        };
        Self {
            authority,
            id: letters(ID_LENGTH),
            secret: letters(SECRET_LENGTH),
        }
    }

    /// The full text, including the secret.
    pub fn reveal(&self) -> String {
        let digits: String = self
            .authority
            .iter()
            .map(|byte| format!("{byte:02x}"))
            .collect();
        format!("{VERSION}{digits}.{}", self.bootstrap())
    }

    /// The bootstrap token without the fingerprint, as sent to the server.
    pub fn bootstrap(&self) -> String {
        format!("{}.{}", self.id, self.secret)
    }

    /// The Secret that stores and activates the token.
    pub fn object(&self, role: Role, expires: Option<Timestamp>, description: &str) -> Value {
        let group = match role {
            Role::Agent => AGENT_GROUP,
            Role::Server => SERVER_GROUP,
        };
        let data = SecretData {
            token_id: &self.id,
            token_secret: &self.secret,
            usage_bootstrap_authentication: "true",
            auth_extra_groups: group,
            expiration: expires.map(kontiki_kinds::time::format),
            description,
        };

        json!({
            "apiVersion": "v1",
            "kind": "Secret",
            "metadata": {"name": object_name(&self.id), "namespace": NAMESPACE},
            "type": SECRET_TYPE,
            "stringData": data,
        })
    }
}

impl FromStr for JoinToken {
    type Err = Malformed;

    fn from_str(text: &str) -> Result<Self, Malformed> {
        let (digits, bootstrap) = text
            .trim()
            .strip_prefix(VERSION)
            .and_then(|rest| rest.split_once('.'))
            .ok_or(Malformed)?;
        let (id, secret) = parts(bootstrap).ok_or(Malformed)?;

        let mut authority = Fingerprint::default();
        // Slicing below would panic inside a multi-byte character.
        if digits.len() != 2 * authority.len() || !digits.is_ascii() {
            return Err(Malformed);
        }
        for (at, byte) in authority.iter_mut().enumerate() {
            *byte = u8::from_str_radix(&digits[2 * at..2 * at + 2], 16).map_err(|_| Malformed)?;
        }

        Ok(Self {
            authority,
            id: id.to_owned(),
            secret: secret.to_owned(),
        })
    }
}

/// Splits a bootstrap token into id and secret.
pub fn parts(bootstrap: &str) -> Option<(&str, &str)> {
    let (id, secret) = bootstrap.split_once('.')?;
    let is_made_of = |part: &str, length| {
        part.len() == length && part.bytes().all(|byte| ALPHABET.contains(&byte))
    };
    (is_made_of(id, ID_LENGTH) && is_made_of(secret, SECRET_LENGTH)).then_some((id, secret))
}

/// The name of a token's Secret.
pub fn object_name(id: &str) -> String {
    format!("{SECRET_PREFIX}{id}")
}

/// A token as stored in the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoredToken {
    pub id: String,
    pub role: Role,
    /// `None` if it never expires.
    pub expires: Option<Timestamp>,
    pub description: String,
}

impl StoredToken {
    /// `None` for a Secret that is not a valid join token.
    pub fn read(object: &Value) -> Option<Self> {
        let id = field(object, "token-id")
            .filter(|id| typed::metadata(object).name() == object_name(id))?;
        if core_v1::Secret::of(object).type_() != SECRET_TYPE
            || field(object, "usage-bootstrap-authentication")? != "true"
        {
            return None;
        }
        // A finalizer must not keep a deleted token valid.
        if typed::metadata(object).deletion_timestamp().is_some() {
            return None;
        }

        // An invalid time counts as expired, so that a typo does not make a token permanent.
        let expires =
            field(object, "expiration").map(|text| text.parse().unwrap_or(Timestamp::MIN));
        let groups = field(object, "auth-extra-groups").unwrap_or_default();
        let is_servers = groups.split(',').any(|group| group.trim() == SERVER_GROUP);
        let role = if is_servers {
            Role::Server
        } else {
            Role::Agent
        };

        Some(Self {
            id,
            role,
            expires,
            description: field(object, "description").unwrap_or_default(),
        })
    }

    pub fn has_expired(&self, now: Timestamp) -> bool {
        self.expires.is_some_and(|expires| expires <= now)
    }
}

/// Why a token is rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    /// One message for all cases, so that it does not reveal whether an id exists.
    #[error(
        "invalid token: it was mistyped or revoked, expired long ago, or ended with a deleted Node that had joined \
         with it; create another with `kontiki token create`"
    )]
    Unknown,
    #[error("the token has expired; create another with `kontiki token create`")]
    Expired,
    #[error(
        "the token admits node agents only; create one for servers with `kontiki token create --role server`"
    )]
    AgentsOnly,
}

/// Checks `secret` against the stored Secret `object`, and that the token admits this role at this
/// time.
///
/// # Errors
/// The reason for rejection.
pub fn admit(
    object: Option<&Value>,
    secret: &str,
    wanted: Role,
    now: Timestamp,
) -> Result<(), Refusal> {
    let stored = object
        .and_then(|object| Some((StoredToken::read(object)?, field(object, "token-secret")?)));
    let (stored, expected) = stored.ok_or(Refusal::Unknown)?;
    if !bool::from(expected.as_bytes().ct_eq(secret.as_bytes())) {
        return Err(Refusal::Unknown);
    }

    // Only those who know the secret learn that the token has expired, or what its role is.
    if stored.has_expired(now) {
        return Err(Refusal::Expired);
    }
    match (wanted, stored.role) {
        (Role::Server, Role::Agent) => Err(Refusal::AgentsOnly),
        _ => Ok(()),
    }
}

/// Who the holder of a token is to the Kubernetes API. `None` unless it could join an agent.
pub fn credentials(object: &Value, secret: &str, now: Timestamp) -> Option<Credentials> {
    admit(Some(object), secret, Role::Agent, now).ok()?;

    let extra = field(object, "auth-extra-groups").unwrap_or_default();
    let extra = extra
        .split(',')
        .map(str::trim)
        .filter(|group| !group.is_empty());
    // Otherwise the right to write this Secret would be the right to join any group.
    if !extra.clone().all(|group| {
        group
            .strip_prefix(BOOTSTRAPPERS)
            .is_some_and(|rest| rest.starts_with(':'))
    }) {
        return None;
    }

    let groups = [BOOTSTRAPPERS]
        .into_iter()
        .chain(extra)
        .chain([AUTHENTICATED])
        .map(str::to_owned)
        .collect();
    Some(Credentials {
        name: format!("{BOOTSTRAP_PREFIX}{}", field(object, "token-id")?),
        groups,
        token: None,
        lineage: Lineage::NONE,
    })
}

fn field(object: &Value, name: &str) -> Option<String> {
    let encoded = core_v1::Secret::of(object).data().get(name)?;
    let bytes = STANDARD.decode(encoded).ok()?;
    String::from_utf8(bytes).ok()
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng as _;

    use super::*;

    fn token() -> JoinToken {
        JoinToken::create([0xa5; 32], &mut rand::rngs::StdRng::seed_from_u64(1))
    }

    fn at(text: &str) -> Timestamp {
        text.parse().unwrap()
    }

    /// The Secret as the API server returns it.
    fn kept(token: &JoinToken, role: Role, expires: Option<&str>) -> Value {
        let mut object = token.object(role, expires.map(at), "for a test");
        let data = object["stringData"].take();
        let encoded = data.as_object().unwrap().iter().map(|(key, value)| {
            (
                key.clone(),
                Value::from(STANDARD.encode(value.as_str().unwrap())),
            )
        });
        object["data"] = Value::Object(encoded.collect());
        object
    }

    #[test]
    fn tokens_survive_a_round_trip_through_text() {
        let text = token().reveal();
        assert_eq!(text.len(), 2 + 64 + 1 + 6 + 1 + 16);
        assert_eq!(format!(" {text}\n").parse(), Ok(token()));
        assert!(!format!("{:?}", token()).contains(&token().secret));

        let without_end = &text[..text.len() - 1];
        let other_letters = text.replace(&token().id, "ABCDEF");
        let kubeadms = token().bootstrap();
        for wrong in [
            "",
            "K1",
            without_end,
            &other_letters,
            &kubeadms,
            &text.replace("K1", "K2"),
            &text.replace("a5a5", "ä5a"),
        ] {
            assert_eq!(wrong.parse::<JoinToken>(), Err(Malformed), "{wrong}");
        }
    }

    #[test]
    fn tokens_admit_their_role_until_they_expire() {
        let (token, now) = (token(), at("2026-01-01T12:00:00Z"));
        let secret = token.secret.as_str();
        let tomorrow = "2026-01-02T12:00:00Z";
        let servers = kept(&token, Role::Server, Some(tomorrow));
        let agents = kept(&token, Role::Agent, None);

        assert_eq!(admit(Some(&servers), secret, Role::Server, now), Ok(()));
        assert_eq!(admit(Some(&servers), secret, Role::Agent, now), Ok(()));
        assert_eq!(admit(Some(&agents), secret, Role::Agent, now), Ok(()));
        assert_eq!(
            admit(Some(&agents), secret, Role::Server, now),
            Err(Refusal::AgentsOnly)
        );
        assert_eq!(
            admit(Some(&servers), secret, Role::Server, at(tomorrow)),
            Err(Refusal::Expired)
        );
        assert_eq!(admit(None, secret, Role::Agent, now), Err(Refusal::Unknown));
    }

    #[test]
    fn a_wrong_secret_reveals_nothing_about_the_token() {
        let now = at("2026-01-01T12:00:00Z");
        let expired = kept(&token(), Role::Agent, Some("2025-01-01T12:00:00Z"));
        for wrong in ["", "0123456789abcdef", &token().secret[1..]] {
            assert_eq!(
                admit(Some(&expired), wrong, Role::Server, now),
                Err(Refusal::Unknown),
                "{wrong}"
            );
        }
    }

    #[test]
    fn other_secrets_are_not_tokens() {
        let good = kept(&token(), Role::Agent, None);
        assert_eq!(StoredToken::read(&good).unwrap().description, "for a test");
        for (pointer, value) in [
            ("/type", json!("Opaque")),
            ("/metadata/name", json!("bootstrap-token-000000")),
            (
                "/data/usage-bootstrap-authentication",
                json!(STANDARD.encode("false")),
            ),
        ] {
            let mut other = good.clone();
            *other.pointer_mut(pointer).unwrap() = value;
            assert_eq!(StoredToken::read(&other), None, "{pointer}");
        }
        let mut unreadable = good;
        unreadable["data"]["expiration"] = STANDARD.encode("tomorrow").into();
        assert!(
            StoredToken::read(&unreadable)
                .unwrap()
                .has_expired(at("2026-01-01T12:00:00Z"))
        );
    }
}
