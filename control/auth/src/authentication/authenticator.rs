//! Authenticates requests by client certificate or ServiceAccount token.

use std::borrow::Borrow;
use std::sync::Arc;

use http::HeaderMap;
use http::header::AUTHORIZATION;
use k8s_openapi::jiff::Timestamp;
use kontiki_kinds::catalog::User;
use kontiki_kinds::catalog::json_fields::meta;
use kontiki_schema::status::ApiError;
use kontiki_schema::typed::core_v1;
use rustls_pki_types::CertificateDer;
use serde_json::Value;

use super::certificate::Certificate;
use super::lineage::Lineage;
use super::token::{BoundKind, Claims, Issuer, RequiredObject, SigningKey, legacy};
use super::user::{ANONYMOUS, AUTHENTICATED, UNAUTHENTICATED, service_account};
use crate::limits;

/// Maps credentials to identities.
#[derive(Clone, Debug)]
pub struct Authenticator {
    signing_key: Arc<SigningKey>,
}

/// The identity in a request's credentials. Signature and expiry are verified;
/// [`Credentials::user`] then checks that a token's account and bound object still exist.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Credentials {
    pub name: String,
    pub groups: Vec<String>,
    /// The claims, if the credential is a token.
    pub token: Option<Claims>,
    /// It includes the holder, and passes to the credentials that the holder requests.
    pub lineage: Lineage,
}

impl Credentials {
    /// CN is the user name, each O a group. 401 for a certificate that could not be parsed, or
    /// names no user.
    pub fn of_certificate(certificate: Option<&Certificate>) -> Result<Self, ApiError> {
        let named = certificate.filter(|certificate| !certificate.user.is_empty());
        let Certificate {
            user,
            groups,
            lineage,
            ..
        } = named.ok_or_else(ApiError::unauthorized)?;

        let groups = groups
            .iter()
            .cloned()
            .chain([AUTHENTICATED.to_owned()])
            .collect();
        Ok(Self {
            name: user.clone(),
            groups,
            token: None,
            lineage: lineage.clone(),
        })
    }

    /// The user; `None` if the token's account or bound object was deleted or replaced. `find`
    /// looks up an object by resource, namespace (empty for cluster scope) and name.
    pub fn user<V: Borrow<Value>>(
        &self,
        now_s: u64,
        find: impl Fn(&str, &str, &str) -> Option<V>,
    ) -> Option<User> {
        let mut user = User::new(&self.name, self.groups.clone());
        let Some(claims) = &self.token else {
            return Some(user);
        };

        user.uid.clone_from(&claims.service_account_uid);
        let mut add = |key: &str, value: &str| {
            if !value.is_empty() {
                user.extra.insert(
                    format!("authentication.kubernetes.io/{key}"),
                    vec![value.to_owned()],
                );
            }
        };
        if !claims.id.is_empty() {
            add("credential-id", &format!("JTI={}", claims.id));
        }
        add("node-uid", &claims.node_uid);

        for required in claims.objects() {
            let RequiredObject {
                resource,
                namespace,
                name,
                uid,
            } = required;
            let kind = BoundKind::of_resource(resource);

            // Another server's clock set the end of the pod's grace period.
            let skew_s = if kind == Some(BoundKind::Pod) {
                limits::TOKEN_CLOCK_SKEW_S
            } else {
                0
            };
            let found = find(resource, namespace, name)?;
            let object: &Value = found.borrow();
            if !legacy::identifies(uid, object) || is_deleted(object, now_s, skew_s) {
                return None;
            }

            match kind {
                Some(BoundKind::Pod) => {
                    add("pod-name", name);
                    add("pod-uid", uid);
                    add("node-name", core_v1::Pod::of(object).spec().node_name());
                }
                Some(BoundKind::Node) => add("node-name", name),
                Some(BoundKind::Secret) | None => {}
            }
        }

        Some(user)
    }
}

impl Authenticator {
    pub fn new(signing_key: Arc<SigningKey>) -> Self {
        Self { signing_key }
    }

    pub fn issuer(&self) -> &Issuer {
        self.signing_key.issuer()
    }

    /// Uses the client certificate, which TLS has verified against the cluster CA, or else the
    /// bearer token, or else returns `system:anonymous`. 401 for an invalid or expired token.
    /// `now_s` is Unix time.
    pub fn authenticate(
        &self,
        headers: &HeaderMap,
        peer_certs: &[CertificateDer<'_>],
        now_s: u64,
    ) -> Result<Credentials, ApiError> {
        match (peer_certs.first(), bearer_token(headers)?) {
            (Some(leaf), _) => Credentials::of_certificate(Certificate::from_der(leaf).as_ref()),
            (None, Some(token)) => {
                let credentials = self.read_token(token, now_s)?;
                let mut audiences = credentials
                    .token
                    .iter()
                    .flat_map(|claims| &claims.audiences);
                // A token made for another service must not work here: that service could replay
                // it.
                if audiences.any(|audience| self.issuer().audiences().contains(audience)) {
                    Ok(credentials)
                } else {
                    Err(ApiError::unauthorized())
                }
            }
            (None, None) => Ok(Credentials {
                name: ANONYMOUS.to_owned(),
                groups: vec![UNAUTHENTICATED.to_owned()],
                token: None,
                lineage: Lineage::NONE,
            }),
        }
    }

    /// Verifies a ServiceAccount token and ignores its audience. 401 as above.
    pub fn read_token(&self, token: &str, now_s: u64) -> Result<Credentials, ApiError> {
        let claims = self.signing_key.verify(token, now_s)?;
        let User { name, groups, .. } = service_account(&claims.namespace, &claims.service_account);
        Ok(Credentials {
            lineage: claims.lineage.clone().with_user(&name, 0),
            name,
            groups,
            token: Some(claims),
        })
    }
}

/// Whether `deletionTimestamp` (for a pod: the end of its grace period) has passed.
fn is_deleted(object: &Value, now_s: u64, skew_s: u64) -> bool {
    let Ok(deleted) = meta(object, "deletionTimestamp").parse::<Timestamp>() else {
        return false;
    };
    u64::try_from(deleted.as_second()).unwrap_or(0) + skew_s <= now_s
}

/// The token in `Authorization: Bearer …`. As upstream, other schemes are ignored. 401 if the
/// header is not text.
pub fn bearer_token(headers: &HeaderMap) -> Result<Option<&str>, ApiError> {
    let Some(header) = headers.get(AUTHORIZATION) else {
        return Ok(None);
    };
    let text = header.to_str().map_err(|_| ApiError::unauthorized())?;

    let bearer = text
        .trim()
        .split_once(' ')
        .filter(|(scheme, _)| scheme.eq_ignore_ascii_case("bearer"));
    Ok(bearer.map(|(_, token)| token.trim()))
}

#[cfg(test)]
mod tests {
    use http::HeaderValue;
    use rcgen::{CertificateParams, DistinguishedName, DnType, KeyPair};
    use serde_json::json;

    use super::*;
    use crate::authentication::token::{BoundObject, TokenRequest};
    use crate::authentication::user::MASTERS;

    fn authenticator() -> Authenticator {
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)
            .unwrap()
            .serialize_pem();
        Authenticator::new(Arc::new(SigningKey::from_pem(&key).unwrap()))
    }

    fn certificate(name: &str, group: &str) -> CertificateDer<'static> {
        let mut params = CertificateParams::default();
        params.distinguished_name = DistinguishedName::new();
        params.distinguished_name.push(DnType::CommonName, name);
        params
            .distinguished_name
            .push(DnType::OrganizationName, group);
        params
            .self_signed(&KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap())
            .unwrap()
            .der()
            .clone()
    }

    fn headers(pairs: &[(&'static str, &str)]) -> HeaderMap {
        pairs
            .iter()
            .map(|(name, value)| {
                (
                    name.parse().unwrap(),
                    HeaderValue::from_bytes(value.as_bytes()).unwrap(),
                )
            })
            .collect()
    }

    #[test]
    fn certificate_subjects_become_users_and_groups() {
        let admin = certificate("kubernetes-admin", MASTERS);
        let user = authenticator()
            .authenticate(&HeaderMap::new(), &[admin], 0)
            .unwrap();
        assert_eq!(user.name, "kubernetes-admin");
        assert_eq!(user.groups, [MASTERS, AUTHENTICATED]);
    }

    #[test]
    fn service_account_tokens_are_valid_until_expiry_and_for_their_audience() {
        let authenticator = authenticator();
        let request = TokenRequest {
            namespace: "default".to_owned(),
            service_account: "robot".to_owned(),
            service_account_uid: "u".to_owned(),
            expiration_s: 600,
            ..TokenRequest::default()
        };
        let (token, _) = authenticator
            .signing_key
            .mint(&request, 1000, "id")
            .unwrap();
        let bearer = headers(&[("authorization", &format!("Bearer {token}"))]);
        let user = authenticator.authenticate(&bearer, &[], 1001).unwrap();
        assert_eq!(user.name, "system:serviceaccount:default:robot");
        assert_eq!(
            user.groups,
            [
                "system:serviceaccounts",
                "system:serviceaccounts:default",
                AUTHENTICATED
            ]
        );
        assert_eq!(
            authenticator
                .authenticate(&bearer, &[], 1601)
                .unwrap_err()
                .code,
            401,
            "expired"
        );

        let elsewhere = TokenRequest {
            audiences: vec!["vault".to_owned()],
            ..request
        };
        let (token, _) = authenticator
            .signing_key
            .mint(&elsewhere, 1000, "id")
            .unwrap();
        let bearer = headers(&[("authorization", &format!("Bearer {token}"))]);
        assert_eq!(
            authenticator
                .authenticate(&bearer, &[], 1001)
                .unwrap_err()
                .code,
            401,
            "for another audience"
        );
    }

    #[test]
    fn missing_credentials_are_anonymous_and_invalid_ones_rejected() {
        let authenticator = authenticator();
        assert_eq!(
            authenticator
                .authenticate(&HeaderMap::new(), &[], 0)
                .unwrap()
                .name,
            ANONYMOUS
        );

        for header in ["Basic YTpi", "Bearer", "Bearer "] {
            let ignored =
                authenticator.authenticate(&headers(&[("authorization", header)]), &[], 0);
            assert_eq!(ignored.unwrap().name, ANONYMOUS, "{header}");
        }
        for header in ["Bearer nonsense", "Bearer a.b.c"] {
            let refused =
                authenticator.authenticate(&headers(&[("authorization", header)]), &[], 0);
            assert_eq!(refused.unwrap_err().code, 401, "{header}");
        }
    }

    /// Whether a token for an account and a pod is valid while these objects exist.
    fn is_good(objects: &[(&str, Value)]) -> bool {
        let claims = Claims {
            namespace: "team".to_owned(),
            service_account: "robot".to_owned(),
            service_account_uid: "sa-1".to_owned(),
            audiences: Vec::new(),
            expires_s: u64::MAX,
            bound: Some(BoundObject {
                kind: "pod".to_owned(),
                name: "p".to_owned(),
                uid: "pod-1".to_owned(),
            }),
            id: "7".to_owned(),
            node_uid: "node-1".to_owned(),
            lineage: Lineage::NONE,
        };
        let credentials = Credentials {
            name: "robot".to_owned(),
            groups: Vec::new(),
            token: Some(claims),
            lineage: Lineage::NONE,
        };
        // 2026-01-01T00:10:00Z
        let user = credentials.user(1_767_226_200, |resource, namespace, name| {
            let key = format!("{resource}:{namespace}:{name}");
            objects
                .iter()
                .find(|(k, _)| *k == key)
                .map(|(_, metadata)| json!({"metadata": metadata}))
        });
        let extra =
            |user: &User, key| user.extra[&format!("authentication.kubernetes.io/{key}")].concat();
        user.inspect(|user| {
            assert_eq!(
                [extra(user, "credential-id"), extra(user, "node-uid")],
                ["JTI=7", "node-1"]
            )
        })
        .is_some()
    }

    #[test]
    fn tokens_are_invalid_once_their_account_or_pod_is_gone() {
        let account = |uid: &str| ("serviceaccounts:team:robot", json!({"uid": uid}));
        let pod = |uid: &str| ("pods:team:p", json!({"uid": uid}));
        assert!(is_good(&[account("sa-1"), pod("pod-1")]));
        assert!(!is_good(&[pod("pod-1")]), "the account is gone");
        assert!(
            !is_good(&[account("sa-2"), pod("pod-1")]),
            "a new account of the same name"
        );
        assert!(!is_good(&[account("sa-1")]), "the pod is gone");
        assert!(
            !is_good(&[account("sa-1"), pod("pod-2")]),
            "a new pod of the same name"
        );

        let deleted =
            |key, uid: &str, time: &str| (key, json!({"uid": uid, "deletionTimestamp": time}));
        let gone = deleted("serviceaccounts:team:robot", "sa-1", "2026-01-01T00:10:00Z");
        assert!(
            !is_good(&[gone, pod("pod-1")]),
            "finalizers do not prolong tokens"
        );

        let stopping = deleted("pods:team:p", "pod-1", "2026-01-01T00:10:30Z");
        assert!(
            is_good(&[account("sa-1"), stopping]),
            "valid during the grace period"
        );

        let stopped = deleted("pods:team:p", "pod-1", "2026-01-01T00:09:00Z");
        assert!(!is_good(&[account("sa-1"), stopped]));
    }
}
