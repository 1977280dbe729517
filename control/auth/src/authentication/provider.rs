//! Identities from the tokens of OpenID Connect providers.
//!
//! The configuration is the file that kube-apiserver reads, without expressions.

use std::collections::BTreeMap;

use kontiki_encodings::yaml;
use kontiki_kinds::catalog::User;
use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject as _;
use serde::Deserialize;
use serde_json::Value;

use super::token::ISSUER;
use super::user::AUTHENTICATED;
use crate::limits;

/// An `AuthenticationConfiguration`.
#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct Configuration {
    api_version: String,
    kind: String,
    jwt: Vec<Provider>,
}

/// A provider, and which users its tokens stand for.
#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Provider {
    pub issuer: Issuer,
    #[serde(default)]
    claim_validation_rules: Vec<RequiredClaim>,
    claim_mappings: Mappings,
}

#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Issuer {
    pub url: String,
    /// Where its configuration is, if not below `url`.
    #[serde(rename = "discoveryURL")]
    pub discovery_url: Option<String>,
    /// PEM bundle; the system's authorities by default.
    #[serde(default)]
    pub certificate_authority: String,
    audiences: Vec<String>,
    audience_match_policy: Option<String>,
}

#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct RequiredClaim {
    claim: String,
    required_value: String,
}

#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Mappings {
    username: Mapping,
    groups: Option<Mapping>,
}

#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Mapping {
    claim: String,
    prefix: String,
}

/// Reads the configuration file.
///
/// # Errors
/// What is wrong with it.
pub fn read(text: &str) -> Result<Vec<Provider>, String> {
    let Configuration {
        api_version,
        kind,
        jwt,
    } = yaml::from_slice(text.as_bytes()).map_err(|error| error.to_string())?;
    let versions = [
        "apiserver.config.k8s.io/v1",
        "apiserver.config.k8s.io/v1beta1",
    ];
    if kind != "AuthenticationConfiguration" || !versions.contains(&api_version.as_str()) {
        return Err(format!(
            "{api_version} {kind} is not an AuthenticationConfiguration of apiserver.config.k8s.io/v1"
        ));
    }
    let mut seen = BTreeMap::new();
    for (
        index,
        Provider {
            issuer,
            claim_mappings,
            ..
        },
    ) in jwt.iter().enumerate()
    {
        let wrong = |field: &str, why: &str| Err(format!("jwt[{index}].{field}: {why}"));
        if !issuer.url.starts_with("https://") {
            return wrong("issuer.url", "must start with https://");
        }
        if issuer
            .discovery_url
            .as_ref()
            .is_some_and(|url| !url.starts_with("https://"))
        {
            return wrong("issuer.discoveryURL", "must start with https://");
        }
        if issuer.url == ISSUER {
            return wrong("issuer.url", "is that of the cluster's own ServiceAccounts");
        }
        let authority = &issuer.certificate_authority;
        if !authority.is_empty() && CertificateDer::from_pem_slice(authority.as_bytes()).is_err() {
            return wrong(
                "issuer.certificateAuthority",
                "must be certificates as PEM, not a path",
            );
        }
        if let Some(other) = seen.insert(&issuer.url, index) {
            return wrong("issuer.url", &format!("is also that of jwt[{other}]"));
        }
        if issuer.audiences.is_empty() {
            return wrong("issuer.audiences", "must not be empty");
        }
        match issuer.audience_match_policy.as_deref() {
            Some("MatchAny") => {}
            None | Some("") if issuer.audiences.len() == 1 => {}
            _ => {
                return wrong(
                    "issuer.audienceMatchPolicy",
                    "must be MatchAny for several audiences",
                );
            }
        }
        if claim_mappings.username.claim.is_empty() {
            return wrong("claimMappings.username.claim", "must not be empty");
        }
    }
    Ok(jwt)
}

impl Provider {
    /// The user that a token stands for, given its verified claims.
    ///
    /// # Errors
    /// Why the token is refused.
    pub fn user(&self, claims: &Value, now_s: u64) -> Result<User, String> {
        let seconds = |claim: &str| claims[claim].as_f64().unwrap_or_default();
        #[expect(
            clippy::cast_precision_loss,
            reason = "a double has whole seconds for millions of years"
        )]
        let (now, skew) = (now_s as f64, limits::TOKEN_CLOCK_SKEW_S as f64);
        if claims["iss"] != *self.issuer.url {
            return Err("the issuer is another one".to_owned());
        }
        if seconds("exp") <= now || seconds("nbf") > now + skew {
            return Err("the token is expired or not valid yet".to_owned());
        }
        if !texts(&claims["aud"])
            .any(|audience| self.issuer.audiences.iter().any(|ours| ours == audience))
        {
            return Err("the token is for another audience".to_owned());
        }
        for RequiredClaim {
            claim,
            required_value,
        } in &self.claim_validation_rules
        {
            if claims[claim.as_str()] != **required_value {
                return Err(format!("the claim {claim} is not {required_value:?}"));
            }
        }
        let Mappings { username, groups } = &self.claim_mappings;
        let name = claims[username.claim.as_str()]
            .as_str()
            .filter(|name| !name.is_empty());
        let name = name.ok_or_else(|| format!("the token has no claim {}", username.claim))?;
        if username.claim == "email"
            && claims
                .get("email_verified")
                .is_some_and(|verified| verified != true)
        {
            return Err("the email address is not verified".to_owned());
        }
        let prefixed = |mapping: &Mapping, value: &str| format!("{}{value}", mapping.prefix);
        let mut all: Vec<String> = groups
            .iter()
            .flat_map(|mapping| {
                texts(&claims[mapping.claim.as_str()]).map(move |group| prefixed(mapping, group))
            })
            .collect();
        all.push(AUTHENTICATED.to_owned());
        Ok(User::new(prefixed(username, name), all))
    }
}

/// A claim may be a text or a list.
fn texts(claim: &Value) -> impl Iterator<Item = &str> {
    let list = claim.as_array().into_iter().flatten();
    list.chain(claim.is_string().then_some(claim))
        .filter_map(Value::as_str)
}

#[cfg(test)]
mod tests {
    use expect_test::expect;
    use serde_json::json;

    use super::*;

    const CONFIGURATION: &str = "
        apiVersion: apiserver.config.k8s.io/v1
        kind: AuthenticationConfiguration
        jwt:
        - issuer: {url: https://id.example.com, audiences: [kubernetes]}
          claimValidationRules: [{claim: hd, requiredValue: example.com}]
          claimMappings:
            username: {claim: email, prefix: 'oidc:'}
            groups: {claim: roles, prefix: ''}
        ";

    #[test]
    fn claims_become_a_user() {
        let provider = read(CONFIGURATION).unwrap().remove(0);
        let good = json!({
            "iss": "https://id.example.com", "aud": ["kubernetes", "other"], "exp": 1000, "hd": "example.com",
            "email": "ann@example.com", "roles": ["dev", "ops"],
        });
        let user = provider.user(&good, 999).unwrap();
        assert_eq!(user.name, "oidc:ann@example.com");
        assert_eq!(user.groups, ["dev", "ops", AUTHENTICATED]);
        let refusals = [
            ("iss", json!("https://evil.example.com")),
            ("aud", json!("other")),
            ("exp", json!(999)),
            ("nbf", json!(2000)),
            ("hd", json!("example.org")),
            ("email", json!(null)),
            ("email_verified", json!(false)),
        ];
        let refusal = |(claim, value): (&str, Value)| {
            let mut claims = good.clone();
            claims[claim] = value;
            provider.user(&claims, 999).unwrap_err()
        };
        expect![[r#"
            the issuer is another one
            the token is for another audience
            the token is expired or not valid yet
            the token is expired or not valid yet
            the claim hd is not "example.com"
            the token has no claim email
            the email address is not verified"#]]
        .assert_eq(&refusals.map(refusal).join("\n"));
    }

    #[test]
    fn a_wrong_configuration_is_explained() {
        let error = |from: &str, to: &str| {
            let error = read(&CONFIGURATION.replace(from, to)).unwrap_err();
            error.lines().next().unwrap_or_default().to_owned()
        };
        assert_eq!(
            error("https", "http"),
            "jwt[0].issuer.url: must start with https://"
        );
        assert_eq!(
            error("https://id.example.com", ISSUER),
            "jwt[0].issuer.url: is that of the cluster's own ServiceAccounts"
        );
        assert_eq!(
            error(
                "audiences:",
                "certificateAuthority: /etc/ca.crt, audiences:"
            ),
            "jwt[0].issuer.certificateAuthority: must be certificates as PEM, not a path"
        );
        assert_eq!(
            error("[kubernetes]", "[]"),
            "jwt[0].issuer.audiences: must not be empty"
        );
        assert_eq!(
            error("[kubernetes]", "[a, b]"),
            "jwt[0].issuer.audienceMatchPolicy: must be MatchAny for several audiences"
        );
        assert!(error("claim: roles", "expression: claims.roles").contains("unknown field"));
        assert!(
            error("io/v1", "io/v2")
                .starts_with("apiserver.config.k8s.io/v2 AuthenticationConfiguration is not")
        );
    }
}
