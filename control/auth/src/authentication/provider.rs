//! Identities from the tokens of OpenID Connect providers.
//!
//! [`configuration`] builds the providers. The order of the steps is kube-apiserver's.

use kontiki_kinds::catalog::User;
use kontiki_schema::cel::{Budget, Program};
use serde::Deserialize;
use serde_json::{Value, json};

use super::configuration;
use super::jose::ClaimsSet;
use super::user::AUTHENTICATED;
use crate::limits;

/// The variables of expressions.
pub(super) const CLAIMS: &str = "claims";
pub(super) const USER: &str = "user";

const CREDENTIAL_ID: &str = "authentication.kubernetes.io/credential-id";

/// A provider, and which users its tokens stand for.
#[derive(Clone, Debug, Deserialize)]
#[serde(try_from = "configuration::Jwt")]
pub struct Provider {
    pub issuer: Issuer,
    pub(super) claim_rules: Vec<Rule>,
    pub(super) username: Mapping,
    pub(super) groups: Option<Mapping>,
    pub(super) uid: Option<Mapping>,
    pub(super) extra: Vec<ExtraMapping>,
    pub(super) user_rules: Vec<Check>,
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
    pub(super) audiences: Vec<String>,
    pub(super) audience_match_policy: Option<AudienceMatchPolicy>,
    /// Without an egress selector, both values mean a direct connection, as in kube-apiserver.
    pub egress_selector_type: Option<String>,
}

/// An unknown policy parses, so that the check of the issuer can say what is allowed.
#[derive(Clone, Copy, Debug, Default, Deserialize)]
#[serde(from = "String")]
pub(super) enum AudienceMatchPolicy {
    #[default]
    Unset,
    MatchAny,
    Unknown,
}

impl From<String> for AudienceMatchPolicy {
    fn from(text: String) -> Self {
        match text.as_str() {
            "" => Self::Unset,
            "MatchAny" => Self::MatchAny,
            _ => Self::Unknown,
        }
    }
}

#[derive(Clone, Debug)]
pub(super) enum Rule {
    Claim { name: String, value: String },
    Expression(Check),
}

/// An expression that must be true.
#[derive(Clone, Debug)]
pub(super) struct Check {
    pub program: Program,
    pub message: String,
}

#[derive(Clone, Debug)]
pub(super) enum Mapping {
    Claim { name: String, prefix: String },
    Expression(Program),
}

/// Computes one of a user's extra attributes.
#[derive(Clone, Debug)]
pub(super) struct ExtraMapping {
    pub key: String,
    pub program: Program,
}

/// Why a token stands for no user.
#[derive(Debug, thiserror::Error)]
enum Refusal {
    #[error("the issuer is another one")]
    Issuer,
    #[error("the token is expired or not valid yet")]
    Lifetime,
    #[error("the token is for another audience")]
    Audience,
    #[error("the claim {name} is not {required:?}")]
    WrongClaim { name: String, required: String },
    #[error("the token has no claim {0}")]
    MissingClaim(String),
    #[error("the claim {0} is no string or list of strings")]
    ClaimType(String),
    #[error("the username is empty")]
    EmptyUsername,
    #[error("the email address is not verified")]
    UnverifiedEmail,
    /// A [`Check`] is not true. The text is its message from the configuration.
    #[error("{0}")]
    Check(String),
    #[error("an expression has failed: {0}")]
    Expression(String),
    #[error("an expression for the username or uid returns no string")]
    NoString,
    #[error("an expression for groups or extra returns no string or list of strings")]
    NoStrings,
}

/// Reads only the providers of a configuration file.
///
/// # Errors
/// What is wrong with it.
pub fn read(text: &str) -> Result<Vec<Provider>, String> {
    configuration::read(text).map(|configuration| configuration.providers)
}

impl Provider {
    /// The user that a token stands for, given its verified claims.
    ///
    /// # Errors
    /// Why the token is refused.
    pub fn user(&self, claims: &Value, now_s: u64) -> Result<User, String> {
        self.authenticate(claims, now_s)
            .map_err(|refusal| refusal.to_string())
    }

    fn authenticate(&self, claims: &Value, now_s: u64) -> Result<User, Refusal> {
        self.check_validity(ClaimsSet(claims), now_s)?;
        for rule in &self.claim_rules {
            rule.check(claims)?;
        }

        let mut user = self.map(claims)?;
        if !self.user_rules.is_empty() {
            let info = json!({"username": user.name, "uid": user.uid, "groups": user.groups, "extra": user.extra});
            self.user_rules
                .iter()
                .try_for_each(|rule| rule.run(USER, &info))?;
        }

        // The group is added last, so that a rule against groups with `system:` does not refuse
        // everybody.
        user.groups.push(AUTHENTICATED.to_owned());
        Ok(user)
    }

    /// Checks the token's issuer, lifetime and audience.
    fn check_validity(&self, claims: ClaimsSet<'_>, now_s: u64) -> Result<(), Refusal> {
        // Some providers quote the times.
        let seconds = |claim: &Value| match claim {
            Value::String(text) => text.parse().ok().filter(|it: &f64| it.is_finite()),
            // Without `exp` a token has expired; without `nbf` it is valid at once.
            Value::Null => Some(0.0),
            number => number.as_f64(),
        };
        #[expect(
            clippy::cast_precision_loss,
            reason = "a double has whole seconds for millions of years"
        )]
        let (now, skew) = (now_s as f64, limits::TOKEN_CLOCK_SKEW_S as f64);

        if claims.issuer() != Some(&self.issuer.url) {
            return Err(Refusal::Issuer);
        }
        if seconds(claims.expiration()).is_none_or(|end| end <= now)
            || seconds(claims.not_before()).is_none_or(|start| start > now + skew)
        {
            return Err(Refusal::Lifetime);
        }
        if !texts(claims.audience())
            .any(|audience| self.issuer.audiences.iter().any(|ours| ours == audience))
        {
            return Err(Refusal::Audience);
        }
        Ok(())
    }

    /// Applies the `claimMappings`.
    fn map(&self, claims: &Value) -> Result<User, Refusal> {
        let name = self.username.text(claims)?;
        if name.is_empty() {
            return Err(Refusal::EmptyUsername);
        }
        // As upstream, a token without `email_verified` passes.
        if matches!(&self.username, Mapping::Claim { name, .. } if name == "email")
            && claims
                .get("email_verified")
                .is_some_and(|verified| verified != true)
        {
            return Err(Refusal::UnverifiedEmail);
        }

        let mut user = User::new(name, Vec::new());
        if let Some(groups) = &self.groups {
            user.groups = groups.list(claims)?;
        }
        if let Some(uid) = &self.uid {
            user.uid = uid.text(claims)?;
        }

        let id = ClaimsSet(claims).id();
        if !id.is_empty() {
            user.extra
                .insert(CREDENTIAL_ID.to_owned(), vec![format!("JTI={id}")]);
        }
        for ExtraMapping { key, program } in &self.extra {
            let values = list_of(program, claims)?;
            if !values.is_empty() {
                user.extra.insert(key.clone(), values);
            }
        }
        Ok(user)
    }
}

impl Rule {
    fn check(&self, claims: &Value) -> Result<(), Refusal> {
        match self {
            Self::Claim { name, value } if claims[name] == **value => Ok(()),
            Self::Claim { name, value } => Err(Refusal::WrongClaim {
                name: name.clone(),
                required: value.clone(),
            }),
            Self::Expression(check) => check.run(CLAIMS, claims),
        }
    }
}

impl Mapping {
    fn text(&self, claims: &Value) -> Result<String, Refusal> {
        match self {
            Self::Claim { name, prefix } => {
                let value = claims[name].as_str().filter(|value| !value.is_empty());
                let value = value.ok_or_else(|| Refusal::MissingClaim(name.clone()))?;
                Ok(format!("{prefix}{value}"))
            }
            Self::Expression(program) => match run(program, CLAIMS, claims)? {
                Value::String(text) => Ok(text),
                _ => Err(Refusal::NoString),
            },
        }
    }

    fn list(&self, claims: &Value) -> Result<Vec<String>, Refusal> {
        match self {
            Self::Claim { name, .. } if !has_only_strings(&claims[name]) => {
                Err(Refusal::ClaimType(name.clone()))
            }
            Self::Claim { name, prefix } => Ok(texts(&claims[name])
                .map(|value| format!("{prefix}{value}"))
                .collect()),
            Self::Expression(program) => list_of(program, claims),
        }
    }
}

impl Check {
    fn run(&self, variable: &str, value: &Value) -> Result<(), Refusal> {
        match run(&self.program, variable, value)? {
            Value::Bool(true) => Ok(()),
            _ => Err(Refusal::Check(self.message.clone())),
        }
    }
}

fn run(program: &Program, variable: &str, value: &Value) -> Result<Value, Refusal> {
    let result = program.run(&[(variable, value.into())], &mut Budget::default());
    result
        .and_then(|result| result.to_json())
        .map_err(|error| Refusal::Expression(error.to_string()))
}

/// Runs an expression that returns a string, a list of strings, or null. Empty strings are left out.
fn list_of(program: &Program, claims: &Value) -> Result<Vec<String>, Refusal> {
    let result = run(program, CLAIMS, claims)?;
    if !has_only_strings(&result) {
        return Err(Refusal::NoStrings);
    }

    let values = texts(&result).filter(|value| !value.is_empty());
    Ok(values.map(str::to_owned).collect())
}

fn has_only_strings(claim: &Value) -> bool {
    match claim {
        Value::Array(items) => items.iter().all(Value::is_string),
        other => other.is_string() || other.is_null(),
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
    use crate::authentication::token::ISSUER;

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
            ("roles", json!(["dev", 7])),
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
            the email address is not verified
            the claim roles is no string or list of strings"#]]
        .assert_eq(&refusals.map(refusal).join("\n"));
    }

    const EXPRESSIONS: &str = r#"
        apiVersion: apiserver.config.k8s.io/v1
        kind: AuthenticationConfiguration
        anonymous: {enabled: true, conditions: [{path: /livez}]}
        jwt:
        - issuer: {url: https://id.example.com, audiences: [kubernetes], egressSelectorType: cluster}
          claimValidationRules:
          - {expression: claims.?email_verified.orValue(true), message: unverified}
          - {claim: flag}
          claimMappings:
            username: {expression: 'claims.email + ":sso"'}
            groups: {expression: 'claims.roles.split(",")'}
            uid: {claim: sub}
            extra: [{key: example.com/team, valueExpression: 'claims.?team.orValue("")'}]
          userValidationRules:
          - {expression: 'user.groups.all(group, !group.startsWith("system:"))', message: reserved}
        "#;

    #[test]
    fn expressions_map_and_refuse_claims() {
        let provider = read(EXPRESSIONS).unwrap().remove(0);
        let user = |changes: Value| {
            let mut claims = json!({
                "iss": "https://id.example.com", "aud": "kubernetes", "exp": "1000", "flag": "",
                "sub": "7", "email": "ann@example.com", "roles": "dev,,ops",
            });
            claims
                .as_object_mut()
                .unwrap()
                .extend(changes.as_object().unwrap().clone());
            let user = provider.user(&claims, 999);
            user.map_or_else(|why| why, |user| json!(user.info()).to_string())
        };

        let results = [
            json!({}),
            json!({"team": ["a", "b"], "jti": "1"}),
            json!({"team": 1}),
            json!({"email_verified": false}),
            json!({"roles": "system:masters"}),
            json!({"flag": null}),
            json!({"exp": "inf"}),
        ];
        expect![[r#"
            {"username":"ann@example.com:sso","uid":"7","groups":["dev","ops","system:authenticated"]}
            {"username":"ann@example.com:sso","uid":"7","groups":["dev","ops","system:authenticated"],"extra":{"authentication.kubernetes.io/credential-id":["JTI=1"],"example.com/team":["a","b"]}}
            an expression for groups or extra returns no string or list of strings
            unverified
            reserved
            the claim flag is not ""
            the token is expired or not valid yet"#]]
        .assert_eq(&results.map(user).join("\n"));
    }

    #[test]
    fn anonymous_requests_are_admitted_only_on_the_listed_paths() {
        let anonymous = configuration::read(EXPRESSIONS).unwrap().anonymous.unwrap();
        let paths = ["/livez", "/livez/ping", "/version"];
        assert_eq!(
            paths.map(|path| anonymous.admits(path)),
            [true, false, false]
        );
    }

    #[test]
    fn inconsistent_expressions_are_refused() {
        for (from, to, field) in [
            (
                "claims.?email_verified.orValue(true)",
                "'true'",
                "claimMappings.username.expression",
            ),
            (
                "claims.?email_verified.orValue(true)",
                "'1'",
                "claimValidationRules[0].expression",
            ),
            (
                "claims.roles",
                "user.roles",
                "claimMappings.groups.expression",
            ),
            (
                "{claim: sub}",
                "{claim: sub, expression: claims.sub}",
                "claimMappings.uid.claim",
            ),
            (
                "example.com/team",
                "a.kubernetes.io/team",
                "claimMappings.extra[0].key",
            ),
            (
                "{claim: flag}",
                "{claim: flag, message: m}",
                "claimValidationRules[1].message",
            ),
        ] {
            let error = read(&EXPRESSIONS.replace(from, to)).unwrap_err();
            assert!(error.starts_with(&format!("jwt[0].{field}: ")), "{error}");
        }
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
        assert!(error("claim: roles", "clam: roles").contains("unknown field"));
        assert!(
            error("io/v1", "io/v2")
                .starts_with("apiserver.config.k8s.io/v2 AuthenticationConfiguration is not")
        );
    }
}
