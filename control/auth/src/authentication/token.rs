//! ServiceAccount tokens: JWTs that carry the claims of Kubernetes' bound tokens.
//!
//! The keys of a new cluster sign with ES256. An imported one keeps those of kube-apiserver, and
//! its [`legacy`] tokens.

mod key_pair;
pub mod legacy;

use std::fmt;
use std::sync::{LazyLock, OnceLock};

use kontiki_encodings::jwt;
use kontiki_schema::status::ApiError;
use parking_lot::RwLock;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use self::key_pair::Pair;
use super::jose::{ClaimsSet, KubernetesClaim, ObjectClaim};
use super::lineage::Lineage;
use crate::limits;

/// The default issuer of tokens, and the API server's default audience.
pub const ISSUER: &str = "https://kubernetes.default.svc.cluster.local";

/// kube-apiserver's `--service-account-issuer` and `--api-audiences`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Issuer {
    /// Never empty. New tokens name the first.
    urls: Vec<String>,
    /// Never empty.
    audiences: Vec<String>,
}

impl Issuer {
    /// As upstream, the audiences default to the URLs.
    pub fn new(mut urls: Vec<String>, mut audiences: Vec<String>) -> Self {
        if urls.is_empty() {
            urls.push(ISSUER.to_owned());
        }
        if audiences.is_empty() {
            audiences.clone_from(&urls);
        }
        Self { urls, audiences }
    }

    /// Returns the audiences of the API server, of which a token needs one.
    pub fn audiences(&self) -> &[String] {
        &self.audiences
    }

    fn openid_configuration(&self, algorithms: &[&str]) -> Value {
        let url = &self.urls[0];
        json!(ProviderMetadata {
            issuer: url,
            jwks_uri: format!("{}/openid/v1/jwks", url.trim_end_matches('/')),
            response_types_supported: &["id_token"],
            subject_types_supported: &["public"],
            id_token_signing_alg_values_supported: algorithms,
        })
    }
}

impl Default for Issuer {
    fn default() -> Self {
        Self::new(Vec::new(), Vec::new())
    }
}

/// OpenID Connect Discovery 1.0, section 3.
#[derive(Serialize)]
struct ProviderMetadata<'a> {
    issuer: &'a str,
    jwks_uri: String,
    response_types_supported: &'a [&'a str],
    subject_types_supported: &'a [&'a str],
    id_token_signing_alg_values_supported: &'a [&'a str],
}

/// [`SigningKey::openid_configuration`] of a new cluster.
pub fn openid_configuration() -> Value {
    Issuer::default().openid_configuration(&["ES256"])
}

/// The text has no private key, or one of an unsupported kind.
#[derive(Debug, thiserror::Error)]
#[error("the ServiceAccount signing key is not a private RSA or ECDSA key in PEM")]
pub struct KeyError;

/// The key pair that signs and verifies ServiceAccount tokens. Around a rotation, further ones only
/// verify.
pub struct SigningKey {
    /// Never empty.
    pairs: RwLock<Vec<Pair>>,
    issuer: OnceLock<Issuer>,
}

impl fmt::Debug for SigningKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SigningKey")
            .field("id", &self.pairs.read()[0].id)
            .finish_non_exhaustive()
    }
}

/// An object whose deletion invalidates the token. `kind` is lower-case: `pod`, `secret` or `node`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BoundObject {
    pub kind: String,
    pub name: String,
    pub uid: String,
}

/// The kinds to which a token can be bound.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum BoundKind {
    Pod,
    Secret,
    Node,
}

impl BoundKind {
    /// The order matters: a pod's token also names its node, but is not bound to it.
    const ALL: [Self; 3] = [Self::Pod, Self::Secret, Self::Node];

    /// Reads the `kind` of a TokenRequest's `boundObjectRef`.
    pub(crate) fn of_reference(kind: &str) -> Option<Self> {
        match kind {
            "Pod" => Some(Self::Pod),
            "Secret" => Some(Self::Secret),
            "Node" => Some(Self::Node),
            _ => None,
        }
    }

    pub(super) fn of_resource(resource: &str) -> Option<Self> {
        Self::ALL
            .into_iter()
            .find(|kind| kind.resource() == resource)
    }

    fn of_claim(claim: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|kind| kind.claim() == claim)
    }

    fn resource(self) -> &'static str {
        match self {
            Self::Pod => "pods",
            Self::Secret => "secrets",
            Self::Node => "nodes",
        }
    }

    /// Its name within the claim `kubernetes.io`.
    fn claim(self) -> &'static str {
        match self {
            Self::Pod => "pod",
            Self::Secret => "secret",
            Self::Node => "node",
        }
    }
}

impl BoundObject {
    pub(super) fn new(kind: BoundKind, name: &str, uid: &str) -> Self {
        Self {
            kind: kind.claim().to_owned(),
            name: name.to_owned(),
            uid: uid.to_owned(),
        }
    }

    /// Any other object counts as a Node.
    fn kind(&self) -> BoundKind {
        BoundKind::of_claim(&self.kind).unwrap_or(BoundKind::Node)
    }
}

/// The contents of a token to be minted.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TokenRequest {
    pub namespace: String,
    pub service_account: String,
    pub service_account_uid: String,
    /// Empty: the API server.
    pub audiences: Vec<String>,
    pub expiration_s: u64,
    pub bound: Option<BoundObject>,
    /// The node of a bound pod. Its deletion does not invalidate the token.
    pub node: Option<BoundObject>,
    pub lineage: Lineage,
}

impl TokenRequest {
    /// Whether it is the token that every pod gets. Some programs read that only once, so it stays
    /// valid after the agent has replaced it. Only this server notices that a pod has ended, so a
    /// token for any other audience is never extended.
    fn is_extended(&self, issuer: &Issuer) -> bool {
        self.expiration_s == limits::POD_TOKEN_EXPIRATION_S
            && self
                .bound
                .as_ref()
                .is_some_and(|bound| bound.kind() == BoundKind::Pod)
            && self
                .audiences
                .iter()
                .all(|audience| issuer.audiences.contains(audience))
    }
}

/// The audit annotation for a verified token that is only valid because it was extended.
pub fn staleness(token: &str, now_s: u64) -> Option<String> {
    let claims = jwt::unverified_claims(token)?;
    let claims = ClaimsSet(&claims);

    let late_s = now_s.checked_sub(claims.kubernetes().warn_after().as_u64()?)?;
    let subject = claims.subject()?;
    Some(format!(
        "subject: {subject}, seconds after warning threshold: {late_s}"
    ))
}

/// A verified token. The caller checks that its ServiceAccount and bound object still exist.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Claims {
    pub namespace: String,
    pub service_account: String,
    pub service_account_uid: String,
    pub audiences: Vec<String>,
    pub expires_s: u64,
    pub bound: Option<BoundObject>,
    /// The `jti`.
    pub id: String,
    /// The uid of the bound node, or of the bound pod's node. It is empty if unknown.
    pub node_uid: String,
    pub lineage: Lineage,
}

/// An object that must exist for a token to be valid.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RequiredObject<'a> {
    pub resource: &'static str,
    /// Empty for cluster scope.
    pub namespace: &'a str,
    pub name: &'a str,
    pub uid: &'a str,
}

impl Claims {
    /// The account and the bound object.
    pub fn objects(&self) -> impl Iterator<Item = RequiredObject<'_>> {
        let namespace = self.namespace.as_str();
        let account = RequiredObject {
            resource: "serviceaccounts",
            namespace,
            name: &self.service_account,
            uid: &self.service_account_uid,
        };

        let bound = self.bound.iter().map(move |bound| RequiredObject {
            resource: bound.kind().resource(),
            namespace: match bound.kind() {
                BoundKind::Pod | BoundKind::Secret => namespace,
                BoundKind::Node => "",
            },
            name: &bound.name,
            uid: &bound.uid,
        });

        std::iter::once(account).chain(bound)
    }
}

#[derive(Deserialize, Serialize)]
struct Payload {
    aud: Vec<String>,
    exp: u64,
    iat: u64,
    iss: String,
    /// Absent before Kubernetes 1.30.
    #[serde(default)]
    jti: String,
    #[serde(
        rename = "kontiki/lineage",
        default,
        skip_serializing_if = "Lineage::is_empty"
    )]
    lineage: Lineage,
    #[serde(rename = "kubernetes.io")]
    kubernetes: Value,
    nbf: u64,
    sub: String,
}

impl SigningKey {
    /// Reads PEM. The first key signs.
    pub fn from_pem(pem: &str) -> Result<Self, KeyError> {
        Ok(Self {
            pairs: RwLock::new(Pair::all_in(pem)?),
            issuer: OnceLock::new(),
        })
    }

    /// Replaces the default, before the first token is minted or verified. Later calls do nothing.
    pub fn set_issuer(&self, issuer: Issuer) {
        self.issuer.get_or_init(|| issuer);
    }

    pub fn issuer(&self) -> &Issuer {
        static DEFAULT: LazyLock<Issuer> = LazyLock::new(Issuer::default);
        self.issuer.get().unwrap_or(&DEFAULT)
    }

    /// The discovery document through which other programs find the keys that verify tokens.
    pub fn openid_configuration(&self) -> Value {
        let mut algorithms: Vec<&str> = self.pairs.read().iter().map(Pair::algorithm).collect();
        algorithms.sort_unstable();
        algorithms.dedup();
        self.issuer().openid_configuration(&algorithms)
    }

    /// The SubjectPublicKeyInfo of each key.
    pub(crate) fn public_keys(&self) -> Vec<Vec<u8>> {
        self.pairs.read().iter().map(Pair::public_der).collect()
    }

    pub fn replace(&self, pem: &str) -> Result<(), KeyError> {
        *self.pairs.write() = Pair::all_in(pem)?;
        Ok(())
    }

    /// The public keys as a JSON Web Key Set.
    pub fn key_set(&self) -> Value {
        let keys: Vec<Value> = self.pairs.read().iter().map(Pair::web_key).collect();
        json!({"keys": keys})
    }

    /// Returns a signed JWT and its expiry as Unix time. `id` becomes the `jti`, a fresh UUID.
    /// For an extended token, it is the expiry that was asked for, by which agents renew it.
    pub fn mint(
        &self,
        request: &TokenRequest,
        now_s: u64,
        id: &str,
    ) -> Result<(String, u64), ApiError> {
        let TokenRequest {
            namespace,
            service_account,
            service_account_uid,
            audiences,
            expiration_s,
            bound,
            node,
            lineage,
        } = request;

        let mut kubernetes = json!({
            "namespace": namespace,
            "serviceaccount": {"name": service_account, "uid": service_account_uid},
        });
        for BoundObject { kind, name, uid } in bound.iter().chain(node) {
            kubernetes[kind.as_str()] = json!({"name": name, "uid": uid});
        }

        let expires_s = now_s.saturating_add((*expiration_s).min(limits::TOKEN_EXPIRATION_S_MAX));
        let issuer = self.issuer();
        let valid_until_s = if request.is_extended(issuer) {
            kubernetes["warnafter"] = expires_s.into();
            now_s.saturating_add(limits::POD_TOKEN_EXTENDED_S)
        } else {
            expires_s
        };

        let payload = Payload {
            aud: if audiences.is_empty() {
                issuer.audiences.clone()
            } else {
                audiences.clone()
            },
            exp: valid_until_s,
            iat: now_s,
            iss: issuer.urls[0].clone(),
            jti: id.to_owned(),
            lineage: lineage.clone(),
            kubernetes,
            nbf: now_s,
            sub: format!("system:serviceaccount:{namespace}:{service_account}"),
        };

        let token = self
            .sign(&payload)
            .ok_or_else(|| ApiError::internal("cannot sign a token"))?;
        Ok((token, expires_s))
    }

    fn sign(&self, payload: &impl Serialize) -> Option<String> {
        self.pairs.read()[0].sign(payload)
    }

    /// The same claims under the signing key, for a token of a key that only verifies. `None` for
    /// any other.
    pub fn reissue(&self, token: &str) -> Option<String> {
        let payload = self.pairs.read()[1..]
            .iter()
            .find_map(|pair| pair.verified_payload(token))?;
        self.sign(&payload)
    }

    /// Verifies signature, issuer and validity at `now_s`. 401 otherwise.
    pub fn verify(&self, token: &str, now_s: u64) -> Result<Claims, ApiError> {
        let payload = self
            .verified_payload(token)
            .ok_or_else(ApiError::unauthorized)?;
        if legacy::is_legacy(&payload) {
            let claims = legacy::claims(&payload, token, self.issuer());
            return claims.ok_or_else(ApiError::unauthorized);
        }

        let payload = Payload::deserialize(payload).map_err(|_| ApiError::unauthorized())?;
        // The server that minted the token may have a clock that is ahead of ours.
        let is_current = payload.nbf <= now_s + limits::TOKEN_CLOCK_SKEW_S && now_s < payload.exp;
        if !self.issuer().urls.contains(&payload.iss) || !is_current {
            return Err(ApiError::unauthorized());
        }

        let about = KubernetesClaim(&payload.kubernetes);
        let bound = BoundKind::ALL.into_iter().find_map(|kind| {
            let object = ObjectClaim(about.0.get(kind.claim())?);
            Some(BoundObject::new(kind, object.name(), object.uid()))
        });
        let claims = Claims {
            namespace: about.namespace().to_owned(),
            service_account: about.service_account().name().to_owned(),
            service_account_uid: about.service_account().uid().to_owned(),
            audiences: payload.aud,
            expires_s: payload.exp,
            bound,
            id: payload.jti,
            node_uid: about.node().uid().to_owned(),
            lineage: payload.lineage,
        };

        let names_account = !claims.namespace.is_empty() && !claims.service_account.is_empty();
        if names_account {
            Ok(claims)
        } else {
            Err(ApiError::unauthorized())
        }
    }

    fn verified_payload(&self, token: &str) -> Option<Value> {
        self.pairs
            .read()
            .iter()
            .find_map(|pair| pair.verified_payload(token))
    }
}

#[cfg(test)]
mod tests {
    use base64::Engine as _;
    use base64::engine::general_purpose::URL_SAFE_NO_PAD;

    use super::*;

    fn key() -> SigningKey {
        SigningKey::from_pem(
            &rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)
                .unwrap()
                .serialize_pem(),
        )
        .unwrap()
    }

    fn request() -> TokenRequest {
        TokenRequest {
            namespace: "team".to_owned(),
            service_account: "robot".to_owned(),
            service_account_uid: "sa-uid".to_owned(),
            audiences: Vec::new(),
            expiration_s: 3600,
            bound: Some(BoundObject {
                kind: "pod".to_owned(),
                name: "p".to_owned(),
                uid: "p-uid".to_owned(),
            }),
            node: Some(BoundObject {
                kind: "node".to_owned(),
                name: "n".to_owned(),
                uid: "n-uid".to_owned(),
            }),
            lineage: Lineage::NONE,
        }
    }

    #[test]
    fn minted_tokens_verify_until_they_expire() {
        let key = key();
        let (token, expires_s) = key.mint(&request(), 1_000, "id-1").unwrap();
        assert_eq!(expires_s, 4_600);

        let claims = key.verify(&token, 4_599).unwrap();
        assert_eq!(
            (claims.namespace.as_str(), claims.service_account.as_str()),
            ("team", "robot")
        );
        assert_eq!(
            (claims.service_account_uid.as_str(), claims.bound),
            ("sa-uid", request().bound)
        );
        assert_eq!(claims.audiences, [ISSUER]);
        assert_eq!(
            (claims.id.as_str(), claims.node_uid.as_str()),
            ("id-1", "n-uid")
        );
        assert_eq!(key.verify(&token, 4_600).unwrap_err().code, 401);
        assert_eq!(
            key.verify(&token, 500).unwrap_err().code,
            401,
            "not yet valid"
        );
    }

    #[test]
    fn a_token_names_the_first_issuer_and_any_of_them_is_accepted() {
        let pem = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)
            .unwrap()
            .serialize_pem();
        let with = |urls: &[&str]| {
            let key = SigningKey::from_pem(&pem).unwrap();
            let urls = urls.iter().map(|url| (*url).to_owned()).collect();
            key.set_issuer(Issuer::new(urls, Vec::new()));
            key
        };
        let (token, _) = with(&["old", "other"]).mint(&request(), 0, "id").unwrap();

        let claims = with(&["new", "old"]).verify(&token, 1).unwrap();
        assert_eq!(claims.audiences, ["old", "other"]);
        assert!(with(&["other"]).verify(&token, 1).is_err());
        assert!(with(&[]).verify(&token, 1).is_err());
    }

    #[test]
    fn the_payload_has_the_claims_of_kubernetes() {
        let (token, _) = key().mint(&request(), 1_000, "id-1").unwrap();
        let payload = URL_SAFE_NO_PAD
            .decode(token.split('.').nth(1).unwrap())
            .unwrap();
        let payload: Value = serde_json::from_slice(&payload).unwrap();
        let expected = json!({"aud": [ISSUER], "exp": 4600, "iat": 1000, "iss": ISSUER, "jti": "id-1", "nbf": 1000,
            "sub": "system:serviceaccount:team:robot", "kubernetes.io": {"namespace": "team",
            "serviceaccount": {"name": "robot", "uid": "sa-uid"}, "pod": {"name": "p", "uid": "p-uid"},
            "node": {"name": "n", "uid": "n-uid"}}});
        assert_eq!(payload, expected);
    }

    #[test]
    fn tokens_of_others_and_changed_tokens_are_refused() {
        let (ours, (theirs, _)) = (key(), key().mint(&request(), 1_000, "id").unwrap());
        assert_eq!(ours.verify(&theirs, 1_001).unwrap_err().code, 401);
        let (token, _) = ours.mint(&request(), 1_000, "id").unwrap();
        let (signed, signature) = token.rsplit_once('.').unwrap();
        let header = signed.split_once('.').unwrap().0;
        let (other, _) = ours
            .mint(
                &TokenRequest {
                    service_account: "root".to_owned(),
                    ..request()
                },
                1_000,
                "id",
            )
            .unwrap();
        let other_payload = other.split('.').nth(1).unwrap();
        let none = URL_SAFE_NO_PAD.encode(r#"{"alg":"none"}"#);
        for forged in [
            format!("{header}.{other_payload}.{signature}"),
            format!("{signed}."),
            format!("{none}.{other_payload}."),
            signed.to_owned(),
        ] {
            assert_eq!(
                ours.verify(&forged, 1_001).unwrap_err().code,
                401,
                "{forged}"
            );
        }
    }
}
