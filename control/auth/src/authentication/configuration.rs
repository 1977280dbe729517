//! Reads an `AuthenticationConfiguration`, the file that kube-apiserver reads.
//!
//! The file's fields are checked and compiled here, so that a [`Provider`] cannot be inconsistent.

use std::collections::BTreeSet;

use kontiki_encodings::invalid::Invalid;
use kontiki_encodings::yaml;
use kontiki_rules::names;
use kontiki_schema::cel::{self, Place, Program, Type};
use kontiki_tls::Roots;
use serde::Deserialize;

use super::provider::{
    AudienceMatchPolicy, CLAIMS, Check, ExtraMapping, Issuer, Mapping, Provider, Rule, USER,
};
use super::token::ISSUER;
use crate::apiserver_config;

/// The default is that of a server without the file.
#[derive(Clone, Debug, Default)]
pub struct Configuration {
    pub providers: Vec<Provider>,
    /// `None` admits anonymous requests everywhere.
    pub anonymous: Option<Anonymous>,
}

/// Where requests without credentials count as `system:anonymous`. Elsewhere they get 401.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Anonymous {
    enabled: bool,
    /// Without any conditions, anonymous requests may use all paths.
    conditions: Vec<Condition>,
}

#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Condition {
    path: String,
}

impl Anonymous {
    pub fn admits(&self, path: &str) -> bool {
        let is_listed = self.conditions.iter().any(|listed| listed.path == path);
        self.enabled && (is_listed || self.conditions.is_empty())
    }
}

// As in Go, an empty string is the same as an absent field, and so is `null`.

#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct File {
    api_version: String,
    kind: String,
    jwt: Option<Vec<Jwt>>,
    anonymous: Option<Anonymous>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(super) struct Jwt {
    issuer: Issuer,
    claim_validation_rules: Option<Vec<ClaimRule>>,
    claim_mappings: Mappings,
    user_validation_rules: Option<Vec<UserRule>>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
struct ClaimRule {
    claim: String,
    required_value: String,
    expression: String,
    message: String,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct UserRule {
    expression: String,
    message: String,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Mappings {
    username: Source,
    groups: Option<Source>,
    uid: Option<Source>,
    extra: Option<Vec<Extra>>,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Source {
    claim: String,
    prefix: Option<String>,
    expression: String,
}

/// Whether a [`Source`] that names a claim has a prefix.
#[derive(Clone, Copy, PartialEq)]
enum Prefix {
    Required,
    Forbidden,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct Extra {
    key: String,
    value_expression: String,
}

/// # Errors
/// What is wrong with the file, and in which field.
pub fn read(text: &str) -> Result<Configuration, String> {
    let file: File = yaml::from_slice(text.as_bytes()).map_err(|error| error.to_string())?;
    apiserver_config::check_type(&file.api_version, &file.kind, "AuthenticationConfiguration")?;

    compile_file(file).map_err(|invalid| invalid.to_string())
}

fn compile_file(File { jwt, anonymous, .. }: File) -> Result<Configuration, Invalid> {
    if anonymous
        .as_ref()
        .is_some_and(|it| !it.enabled && !it.conditions.is_empty())
    {
        return Err(Invalid::at("anonymous.conditions", "require enabled: true"));
    }

    let mut urls = BTreeSet::new();
    let providers = each("jwt", jwt, |jwt| {
        if !urls.insert(jwt.issuer.url.clone()) {
            return Err(Invalid::at("issuer.url", "is that of an earlier entry"));
        }
        Provider::try_from(jwt)
    })?;

    Ok(Configuration {
        providers,
        anonymous,
    })
}

impl TryFrom<Jwt> for Provider {
    type Error = Invalid;

    fn try_from(jwt: Jwt) -> Result<Self, Invalid> {
        check_issuer(&jwt.issuer).map_err(|invalid| invalid.within("issuer"))?;

        let Mappings {
            username,
            groups,
            uid,
            extra,
        } = jwt.claim_mappings;
        let mapping = |field: &str, source: Option<Source>, prefix| {
            let compiled = source.unwrap_or_default().compile(prefix);
            compiled.map_err(|invalid| invalid.within(&format!("claimMappings.{field}")))
        };
        let no_username =
            || Invalid::at("claimMappings.username", "needs a claim or an expression");

        let mut keys = BTreeSet::new();
        let provider = Self {
            issuer: jwt.issuer,
            claim_rules: each(
                "claimValidationRules",
                jwt.claim_validation_rules,
                ClaimRule::compile,
            )?,
            username: mapping("username", Some(username), Prefix::Required)?
                .ok_or_else(no_username)?,
            groups: mapping("groups", groups, Prefix::Required)?,
            uid: mapping("uid", uid, Prefix::Forbidden)?,
            extra: each("claimMappings.extra", extra, |extra| {
                extra.compile(&mut keys)
            })?,
            user_rules: each("userValidationRules", jwt.user_validation_rules, |rule| {
                check(&rule.expression, USER, rule.message)
            })?,
        };

        if trusts_unverified_email(&provider) {
            return Err(Invalid::at(
                "claimMappings.username.expression",
                "uses claims.email, so it, an extra mapping or a claim validation rule must use \
                 claims.email_verified",
            ));
        }
        Ok(provider)
    }
}

fn check_issuer(issuer: &Issuer) -> Result<(), Invalid> {
    let is_https = |url: &String| url.starts_with("https://");
    let authority = issuer.certificate_authority.as_bytes();
    let has_valid_policy = match issuer.audience_match_policy.unwrap_or_default() {
        AudienceMatchPolicy::MatchAny => true,
        AudienceMatchPolicy::Unset => issuer.audiences.len() == 1,
        AudienceMatchPolicy::Unknown => false,
    };
    let selector = issuer.egress_selector_type.as_deref().unwrap_or_default();

    let (field, why) = if !is_https(&issuer.url) {
        ("url", "must start with https://")
    } else if !issuer.discovery_url.iter().all(is_https) {
        ("discoveryURL", "must start with https://")
    } else if issuer.url == ISSUER {
        ("url", "is that of the cluster's own ServiceAccounts")
    } else if !authority.is_empty() && Roots::from_pem(authority).is_err() {
        (
            "certificateAuthority",
            "must be certificates as PEM, not a path",
        )
    } else if issuer.audiences.is_empty() {
        ("audiences", "must not be empty")
    } else if !has_valid_policy {
        (
            "audienceMatchPolicy",
            "must be MatchAny for several audiences",
        )
    } else if !["", "controlplane", "cluster"].contains(&selector) {
        ("egressSelectorType", "must be controlplane or cluster")
    } else {
        return Ok(());
    };
    Err(Invalid::at(field, why))
}

impl ClaimRule {
    fn compile(self) -> Result<Rule, Invalid> {
        match (self.claim.is_empty(), self.expression.is_empty()) {
            (true, true) => Err(Invalid::at("claim", "is required without an expression")),
            (false, false) => Err(Invalid::at(
                "claim",
                "cannot be combined with an expression",
            )),
            (false, true) if !self.message.is_empty() => {
                Err(Invalid::at("message", "requires an expression"))
            }
            (true, false) if !self.required_value.is_empty() => {
                Err(Invalid::at("requiredValue", "requires a claim"))
            }
            (false, true) => Ok(Rule::Claim {
                name: self.claim,
                value: self.required_value,
            }),
            (true, false) => check(&self.expression, CLAIMS, self.message).map(Rule::Expression),
        }
    }
}

impl Source {
    /// `None` if it is empty.
    fn compile(self, prefix: Prefix) -> Result<Option<Mapping>, Invalid> {
        let is_claim = !self.claim.is_empty();
        let is_expression = !self.expression.is_empty();
        if is_claim && is_expression {
            return Err(Invalid::at(
                "claim",
                "cannot be combined with an expression",
            ));
        }
        if self.prefix.is_some() && (is_expression || prefix == Prefix::Forbidden) {
            return Err(Invalid::at(
                "prefix",
                "applies only to a claim of the username or groups",
            ));
        }
        if self.prefix.is_none() && is_claim && prefix == Prefix::Required {
            return Err(Invalid::at(
                "prefix",
                "is required with a claim, and may be empty",
            ));
        }

        if is_expression {
            let compiled = compile("expression", &self.expression, CLAIMS, &Type::Dyn)?;
            return Ok(Some(Mapping::Expression(compiled)));
        }
        Ok(is_claim.then(|| Mapping::Claim {
            name: self.claim,
            prefix: self.prefix.unwrap_or_default(),
        }))
    }
}

impl Extra {
    fn compile(self, keys: &mut BTreeSet<String>) -> Result<ExtraMapping, Invalid> {
        let Self {
            key,
            value_expression,
        } = self;
        let (domain, path) = key.split_once('/').unwrap_or_default();
        // Authorization trusts these keys, as for the pod that a token is bound to.
        let is_reserved = |reserved| format!(".{domain}").ends_with(reserved);

        let why = if path.is_empty() || names::dns1123_subdomain(domain).is_some() {
            "must be a domain and a path, such as example.org/team"
        } else if key != key.to_lowercase() {
            "must be lowercase"
        } else if [".k8s.io", ".kubernetes.io"].into_iter().any(is_reserved) {
            "k8s.io, kubernetes.io and their subdomains are reserved"
        } else if !keys.insert(key.clone()) {
            "is that of an earlier entry"
        } else {
            let program = compile("valueExpression", &value_expression, CLAIMS, &Type::Dyn)?;
            return Ok(ExtraMapping { key, program });
        };
        Err(Invalid::at("key", why))
    }
}

fn trusts_unverified_email(provider: &Provider) -> bool {
    let Mapping::Expression(username) = &provider.username else {
        return false;
    };

    let rules = provider.claim_rules.iter().filter_map(|rule| match rule {
        Rule::Expression(check) => Some(&check.program),
        Rule::Claim { .. } => None,
    });
    let extra = provider.extra.iter().map(|extra| &extra.program);
    let mut programs = rules.chain(extra).chain([username]);
    username.selects(CLAIMS, "email") && !programs.any(|it| it.selects(CLAIMS, "email_verified"))
}

fn check(expression: &str, variable: &str, message: String) -> Result<Check, Invalid> {
    let program = compile("expression", expression, variable, &Type::Bool)?;
    let message = if message.is_empty() {
        format!("{expression:?} is false")
    } else {
        message
    };
    Ok(Check { program, message })
}

fn compile(field: &str, text: &str, variable: &str, result: &Type<'_>) -> Result<Program, Invalid> {
    let compiled = Program::compile(text, &[(variable, Type::Dyn)], Place::Validation)
        .map_err(|error| Invalid::at(field, error.to_string()))?;

    if !cel::can_be(&compiled.result, result) {
        return Err(Invalid::at(field, format!("must evaluate to {result}")));
    }
    Ok(compiled.program)
}

/// Converts the items of a list. An error names the item.
fn each<T, U>(
    field: &str,
    items: Option<Vec<T>>,
    mut convert: impl FnMut(T) -> Result<U, Invalid>,
) -> Result<Vec<U>, Invalid> {
    let items = items.into_iter().flatten().enumerate();
    items
        .map(|(index, item)| convert(item).map_err(|it| it.within_item(field, index)))
        .collect()
}
