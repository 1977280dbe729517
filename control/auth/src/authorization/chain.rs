//! The order of authorizers, and the protocol of authorization webhooks.
//!
//! The configuration is the file that kube-apiserver reads. Authorizers are asked in order until
//! one has an opinion. Only webhooks can deny; the built-in ones allow or pass.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use k8s_openapi::jiff::SignedDuration;
use kontiki_encodings::invalid::Invalid;
use kontiki_encodings::{duration, yaml};
use kontiki_kinds::catalog::User;
use kontiki_schema::cel;
use kontiki_schema::cel::{Budget, Place, Program, Type};
use kontiki_schema::typed::authorization_v1;
use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::{Value, json};

use super::{Attributes, Decision};
use crate::{apiserver_config, limits};

/// One link of the chain. `W` is the settings of a webhook, or its client.
#[derive(Clone, Debug)]
pub enum Authorizer<W = Webhook> {
    Node,
    Rbac,
    Webhook(Box<W>),
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct Configuration {
    api_version: String,
    kind: String,
    authorizers: Vec<Entry>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Entry {
    r#type: AuthorizerType,
    name: String,
    webhook: Option<Webhook>,
}

// Unknown values of the next enums parse, so that the checks can say what is allowed.

#[derive(Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(from = "String")]
enum AuthorizerType {
    Node,
    Rbac,
    Webhook,
    Unknown,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(from = "String")]
enum ReviewVersion {
    V1,
    Unknown,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(from = "String")]
enum ConnectionType {
    KubeConfigFile,
    Unknown,
}

#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Webhook {
    #[serde(skip)]
    pub name: String,
    pub timeout: Span,
    pub connection_info: Connection,
    #[serde(rename = "authorizedTTL")]
    authorized_ttl: Option<Span>,
    #[serde(rename = "unauthorizedTTL")]
    unauthorized_ttl: Option<Span>,
    cache_authorized_requests: Option<bool>,
    cache_unauthorized_requests: Option<bool>,
    subject_access_review_version: ReviewVersion,
    match_condition_subject_access_review_version: Option<ReviewVersion>,
    failure_policy: FailurePolicy,
    #[serde(default)]
    match_conditions: Vec<Condition>,
}

#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Connection {
    r#type: ConnectionType,
    pub kube_config_file: PathBuf,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
enum FailurePolicy {
    NoOpinion,
    Deny,
}

#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Condition {
    #[serde(deserialize_with = "compile")]
    expression: Program,
}

/// A duration such as `3s` or `1m30s`.
#[derive(Clone, Copy, Debug, Deserialize)]
#[serde(try_from = "String")]
pub struct Span(pub Duration);

/// The spec of a SubjectAccessReview.
#[derive(Serialize)]
struct ReviewSpec<'a> {
    user: &'a str,
    groups: &'a [String],
    uid: &'a str,
    extra: &'a BTreeMap<String, Vec<String>>,
    #[serde(flatten)]
    attributes: ReviewAttributes<'a>,
}

#[derive(Serialize)]
enum ReviewAttributes<'a> {
    #[serde(rename = "resourceAttributes")]
    Resource {
        namespace: &'a str,
        verb: &'a str,
        group: &'a str,
        version: &'a str,
        resource: &'a str,
        subresource: &'a str,
        name: &'a str,
    },
    #[serde(rename = "nonResourceAttributes")]
    Path { path: &'a str, verb: &'a str },
}

/// The chain without a configuration file.
pub fn built_in() -> Vec<Authorizer> {
    vec![Authorizer::Node, Authorizer::Rbac]
}

/// Reads an `AuthorizationConfiguration`.
///
/// # Errors
/// What is wrong with it.
pub fn read(text: &str) -> Result<Vec<Authorizer>, String> {
    let Configuration {
        api_version,
        kind,
        authorizers,
    } = yaml::from_slice(text.as_bytes()).map_err(|error| error.to_string())?;
    apiserver_config::check_type(&api_version, &kind, "AuthorizationConfiguration")?;

    for (required, name) in [
        (AuthorizerType::Node, "Node"),
        (AuthorizerType::Rbac, "RBAC"),
    ] {
        let entries = authorizers.iter().filter(|entry| entry.r#type == required);
        if entries.count() != 1 {
            return Err(format!("authorizers: must have exactly one of type {name}"));
        }
    }

    let parse = |(index, entry): (usize, Entry)| {
        entry
            .parse()
            .map_err(|invalid| invalid.within_item("authorizers", index).into())
    };
    authorizers.into_iter().enumerate().map(parse).collect()
}

impl Entry {
    fn parse(self) -> Result<Authorizer, Invalid> {
        match (self.r#type, self.webhook) {
            (AuthorizerType::Node, None) => Ok(Authorizer::Node),
            (AuthorizerType::Rbac, None) => Ok(Authorizer::Rbac),
            (AuthorizerType::Webhook, Some(webhook)) => {
                webhook.check()?;
                Ok(Authorizer::Webhook(Box::new(Webhook {
                    name: self.name,
                    ..webhook
                })))
            }
            (AuthorizerType::Node | AuthorizerType::Rbac | AuthorizerType::Webhook, _) => Err(
                Invalid::at("webhook", "must be set for type Webhook, and only for that"),
            ),
            (AuthorizerType::Unknown, _) => {
                Err(Invalid::at("type", "must be Node, RBAC or Webhook"))
            }
        }
    }
}

impl Webhook {
    fn check(&self) -> Result<(), Invalid> {
        if self.timeout.0.is_zero() || self.timeout.0 > limits::AUTHORIZER_TIMEOUT_MAX {
            return Err(Invalid::at(
                "webhook.timeout",
                "must be above 0s and at most 30s",
            ));
        }
        if self.subject_access_review_version != ReviewVersion::V1 {
            return Err(Invalid::at(
                "webhook.subjectAccessReviewVersion",
                "must be v1",
            ));
        }
        if self
            .match_condition_subject_access_review_version
            .is_some_and(|version| version != ReviewVersion::V1)
        {
            return Err(Invalid::at(
                "webhook.matchConditionSubjectAccessReviewVersion",
                "must be v1",
            ));
        }
        if self.connection_info.r#type != ConnectionType::KubeConfigFile {
            return Err(Invalid::at(
                "webhook.connectionInfo.type",
                "must be KubeConfigFile",
            ));
        }
        Ok(())
    }

    /// Whether all `matchConditions` hold for a SubjectAccessReview.
    ///
    /// # Errors
    /// Why a condition has no value, if none of the others is false.
    pub fn matches(&self, review: &Value) -> Result<bool, String> {
        let request = authorization_v1::SubjectAccessReview::of(review)
            .spec()
            .json();

        let mut outcome = Ok(true);
        for Condition { expression } in &self.match_conditions {
            let value = expression.run(&[("request", request.into())], &mut Budget::default());
            match value.and_then(|value| value.to_json()) {
                Ok(Value::Bool(true)) => {}
                Ok(Value::Bool(false)) => return Ok(false),
                Ok(other) => outcome = Err(format!("matchConditions: {other} is not a bool")),
                Err(error) => outcome = Err(format!("matchConditions: {error}")),
            }
        }
        outcome
    }

    /// How long a verdict may be cached. The defaults are upstream's.
    pub fn ttl(&self, verdict: Option<&Decision>) -> Duration {
        let (is_cached, ttl, default_s) = match verdict {
            Some(Decision::Allowed) => (self.cache_authorized_requests, self.authorized_ttl, 300),
            _ => (self.cache_unauthorized_requests, self.unauthorized_ttl, 30),
        };
        if is_cached == Some(false) {
            Duration::ZERO
        } else {
            ttl.map_or(Duration::from_secs(default_s), |ttl| ttl.0)
        }
    }

    /// The verdict when the webhook cannot be asked.
    pub fn on_failure(&self) -> Option<Decision> {
        let denies = self.failure_policy == FailurePolicy::Deny;
        denies.then(|| Decision::Denied(format!("authorization webhook {:?} failed", self.name)))
    }
}

/// The SubjectAccessReview for a request.
pub fn review(user: &User, request: &Attributes<'_>) -> Value {
    let attributes = match *request {
        Attributes::Path { verb, path } => ReviewAttributes::Path { path, verb },
        Attributes::Resource(request) => ReviewAttributes::Resource {
            namespace: request.namespace,
            verb: request.verb,
            group: request.group,
            version: request.version,
            resource: request.resource,
            subresource: request.subresource,
            name: request.name,
        },
    };
    let spec = ReviewSpec {
        user: &user.name,
        groups: &user.groups,
        uid: &user.uid,
        extra: &user.extra,
        attributes,
    };

    json!({"apiVersion": "authorization.k8s.io/v1", "kind": "SubjectAccessReview", "spec": spec})
}

/// Reads a webhook's response. `None` if it has no opinion.
pub fn verdict(response: &Value) -> Option<Decision> {
    let status = authorization_v1::SubjectAccessReview::of(response).status();
    // A denial wins if the response sets both.
    if status.denied() {
        return Some(Decision::Denied(status.reason().to_owned()));
    }
    status.allowed().then_some(Decision::Allowed)
}

fn compile<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Program, D::Error> {
    let text = String::deserialize(deserializer)?;
    let compiled = Program::compile(&text, &[("request", Type::Dyn)], Place::Validation)
        .map_err(D::Error::custom)?;
    let is_bool = cel::can_be(&compiled.result, &Type::Bool);
    if is_bool {
        Ok(compiled.program)
    } else {
        Err(D::Error::custom("expression: must evaluate to bool"))
    }
}

impl From<String> for AuthorizerType {
    fn from(text: String) -> Self {
        match text.as_str() {
            "Node" => Self::Node,
            "RBAC" => Self::Rbac,
            "Webhook" => Self::Webhook,
            _ => Self::Unknown,
        }
    }
}

impl From<String> for ReviewVersion {
    fn from(text: String) -> Self {
        match text.as_str() {
            "v1" => Self::V1,
            _ => Self::Unknown,
        }
    }
}

impl From<String> for ConnectionType {
    fn from(text: String) -> Self {
        match text.as_str() {
            "KubeConfigFile" => Self::KubeConfigFile,
            _ => Self::Unknown,
        }
    }
}

impl TryFrom<String> for Span {
    type Error = String;

    /// Takes Go's forms, and others such as `2 min`.
    fn try_from(text: String) -> Result<Self, String> {
        let parsed = duration::parse(&text)
            .ok()
            .or_else(|| text.parse::<SignedDuration>().ok()?.try_into().ok());
        parsed
            .map(Self)
            .ok_or_else(|| format!("{text:?} is not a duration such as 30s"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::authorization::testing::{on, path, user};

    const FILE: &str = "
apiVersion: apiserver.config.k8s.io/v1
kind: AuthorizationConfiguration
authorizers:
- type: Webhook
  name: guard
  webhook:
    timeout: 3s
    authorizedTTL: 1.25m15s
    subjectAccessReviewVersion: v1
    failurePolicy: Deny
    connectionInfo: {type: KubeConfigFile, kubeConfigFile: /guard}
    matchConditions:
    - expression: request.resourceAttributes.namespace == 'prod'
    - expression: has(request.resourceAttributes)
- {type: Node, name: node}
- {type: RBAC, name: rbac}
";

    #[test]
    fn the_versions_of_upstream_are_read() {
        let of = |version: &str| read(&FILE.replace("k8s.io/v1", &format!("k8s.io/{version}")));

        assert!(
            ["v1", "v1beta1", "v1alpha1"]
                .iter()
                .all(|it| of(it).is_ok())
        );
        assert!(of("v2").is_err());
    }

    #[test]
    fn a_false_condition_outweighs_a_failing_one() {
        let Authorizer::Webhook(webhook) = read(FILE).unwrap().remove(0) else {
            panic!("not a webhook")
        };
        let matches = |request| {
            webhook
                .matches(&review(&user("ann", &[]), &request))
                .unwrap()
        };

        assert!(matches(on("get", ":prod:pods:p")));
        assert!(!matches(on("get", "::nodes:n")));
        assert!(!matches(path("get", "/api")));
        assert_eq!(
            [Some(&Decision::Allowed), None].map(|verdict| webhook.ttl(verdict).as_secs()),
            [90, 30]
        );
    }

    #[test]
    fn a_response_that_allows_and_denies_is_a_denial() {
        let both = json!({"status": {"allowed": true, "denied": true, "reason": "no"}});
        assert_eq!(verdict(&both), Some(Decision::Denied("no".to_owned())));
        assert_eq!(verdict(&json!({"status": {"allowed": false}})), None);
    }

    #[test]
    fn mistakes_name_the_field() {
        for (right, wrong, expected) in [
            ("3s", "31s", "authorizers[0].webhook.timeout"),
            ("3s", "soon", "not a duration"),
            ("type: RBAC", "type: ABAC", "type RBAC"),
            (
                "has(request.resourceAttributes)",
                "1 + 1",
                "must evaluate to bool",
            ),
        ] {
            let error = read(&FILE.replace(right, wrong)).unwrap_err();
            assert!(error.contains(expected), "{error}");
        }
    }
}
