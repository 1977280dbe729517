//! Access reviews: parses SubjectAccessReviews and lists a user's rules. The edge answers them with
//! the same authorizer as requests.

use k8s_openapi::api::rbac::v1::PolicyRule;
use kontiki_kinds::catalog::User;
use kontiki_kinds::catalog::selector::FieldSelector;
use kontiki_schema::status::{ApiError, FieldError};
use kontiki_schema::typed::{authorization_v1, meta_v1};
use serde::Serialize;
use serde_json::{Value, json};

use super::rbac::Roles;
use super::roles::BUILT_IN;
use super::{Attributes, ResourceRequest};
use crate::authentication::user;
use crate::authentication::user::MASTERS;

/// The request that an access review asks about.
#[derive(Debug)]
pub struct AccessReview<'a> {
    spec: &'a Value,
    fields: FieldSelector,
}

/// The status of a SelfSubjectRulesReview.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct RulesStatus<'a> {
    resource_rules: Vec<&'a PolicyRule>,
    non_resource_rules: Vec<&'a PolicyRule>,
    incomplete: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    evaluation_error: Option<&'static str>,
}

impl<'a> AccessReview<'a> {
    pub fn new(spec: &'a Value) -> Self {
        Self {
            spec,
            fields: selector(
                authorization_v1::SubjectAccessReviewSpec::of(spec)
                    .resource_attributes()
                    .field_selector(),
            ),
        }
    }

    pub fn attributes(&self) -> Attributes<'_> {
        let spec = authorization_v1::SubjectAccessReviewSpec::of(self.spec);
        let resource = spec.resource_attributes();
        if !resource.is_present() {
            let path = spec.non_resource_attributes();
            return Attributes::Path {
                verb: path.verb(),
                path: path.path(),
            };
        }

        Attributes::Resource(ResourceRequest {
            verb: resource.verb(),
            group: resource.group(),
            version: resource.version(),
            resource: resource.resource(),
            subresource: resource.subresource(),
            namespace: resource.namespace(),
            name: resource.name(),
            fields: Some(&self.fields),
        })
    }
}

/// The equalities of a review's field selector. Dropping other requirements is safe: they only
/// narrow the selection.
fn selector(selector: authorization_v1::FieldSelectorAttributes<'_>) -> FieldSelector {
    let escaped = |value: &str| {
        value
            .replace('\\', "\\\\")
            .replace(',', "\\,")
            .replace('=', "\\=")
    };
    let equality = |requirement: meta_v1::FieldSelectorRequirement<'_>| match (
        requirement.operator(),
        &requirement.values().to_vec()[..],
    ) {
        ("In", [value]) => Some(format!("{}={}", requirement.key(), escaped(value))),
        _ => None,
    };

    let terms: Vec<String> = selector
        .requirements()
        .iter()
        .filter_map(equality)
        .collect();
    let written = if terms.is_empty() {
        selector.raw_selector().to_owned()
    } else {
        terms.join(",")
    };
    // An invalid selector counts as none, which asks about more objects and so allows no more.
    FieldSelector::parse(&written).unwrap_or_default()
}

/// Checks that a review asks one question, and in a namespace only about that.
///
/// # Errors
/// 422 if not.
pub fn check(spec: &Value, namespace: Option<&str>) -> Result<(), ApiError> {
    let spec = authorization_v1::SubjectAccessReviewSpec::of(spec);
    let resource = spec.resource_attributes();
    let path = spec.non_resource_attributes();
    if resource.is_present() == path.is_present() {
        let detail = "exactly one of nonResourceAttributes or resourceAttributes must be specified";
        return Err(invalid(&FieldError::invalid("spec", path.json(), detail)));
    }

    match namespace {
        Some(namespace) if resource.namespace() != namespace => Err(invalid(&FieldError::invalid(
            "spec.resourceAttributes.namespace",
            &resource.namespace().into(),
            "must match metadata.namespace",
        ))),
        _ => Ok(()),
    }
}

/// Upstream does not name the kind.
fn invalid(error: &FieldError) -> ApiError {
    let mut invalid =
        ApiError::invalid("authorization.k8s.io", "", "", std::slice::from_ref(error));
    if let Some(Value::Object(details)) = &mut invalid.details {
        details.shift_remove("kind");
    }
    invalid
}

/// The user of a SubjectAccessReview.
///
/// # Errors
/// 422 without user and group.
pub fn subject(spec: &Value) -> Result<User, ApiError> {
    let spec = authorization_v1::SubjectAccessReviewSpec::of(spec);
    let groups = spec.groups().iter().map(str::to_owned).collect();
    let user = User {
        uid: spec.uid().to_owned(),
        extra: serde_json::from_value(spec.extra().json().clone()).unwrap_or_default(),
        ..User::new(spec.user(), groups)
    };

    if user.name.is_empty() && user.groups.is_empty() {
        let error = FieldError::invalid(
            "spec.user",
            &"".into(),
            "at least one of user or group must be specified",
        );
        return Err(invalid(&error));
    }
    Ok(user)
}

/// The status of a SelfSubjectRulesReview.
pub fn rules(user: &User, namespace: &str, policy: &dyn Roles) -> Value {
    let roles = [
        BUILT_IN.rules(user, namespace),
        policy.rules(user, namespace),
    ]
    .concat();
    let (paths, resources): (Vec<&PolicyRule>, Vec<&PolicyRule>) = roles
        .iter()
        .flat_map(|rules| rules.iter())
        .partition(|rule| rule.non_resource_urls.is_some());

    let incomplete = user::node_name(user).is_some() && !user::is_in(user, MASTERS);
    json!(RulesStatus {
        resource_rules: resources,
        non_resource_rules: paths,
        incomplete,
        evaluation_error: incomplete
            .then_some("node authorizer does not support user rule resolution"),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::authentication::user::{AUTHENTICATED, NODES};
    use crate::authorization::node::NoPods;
    use crate::authorization::rbac::Policy;
    use crate::authorization::testing::user;
    use crate::authorization::{Decision, authorize};

    #[test]
    fn reviews_are_decided_like_requests() {
        let agent = user("system:node:a", &[NODES, AUTHENTICATED]);
        let requirement = |operator: &str, values: &[&str]| json!({"requirements": [{"key": "spec.nodeName", "operator": operator, "values": values}]});
        for (selector, is_allowed) in [
            (requirement("In", &["a"]), true),
            (json!({"rawSelector": "spec.nodeName=a"}), true),
            (requirement("In", &["a", "b"]), false),
            (requirement("NotIn", &["a"]), false),
            (requirement("In", &["b"]), false),
            (requirement("In", &["=a"]), false),
            (Value::Null, false),
        ] {
            let spec = json!({"resourceAttributes": {"verb": "list", "resource": "pods", "fieldSelector": selector}});
            let decision = authorize(
                &agent,
                &AccessReview::new(&spec).attributes(),
                &Policy::default(),
                &NoPods,
            );
            assert_eq!(decision == Decision::Allowed, is_allowed, "{selector}");
        }
        let spec = json!({"nonResourceAttributes": {"verb": "get", "path": "/version"}});

        assert_eq!(
            AccessReview::new(&spec).attributes(),
            Attributes::Path {
                verb: "get",
                path: "/version"
            }
        );
    }

    #[test]
    fn subjects_need_a_user_or_a_group() {
        assert_eq!(
            subject(&json!({"user": "bob", "groups": ["dev"]})).unwrap(),
            user("bob", &["dev"])
        );
        assert_eq!(subject(&json!({})).unwrap_err().code, 422);
    }

    #[test]
    fn rules_are_listed_and_marked_incomplete_for_nodes() {
        let admin = rules(
            &user("root", &[MASTERS, AUTHENTICATED]),
            "default",
            &Policy::defaults(),
        );
        assert_eq!(
            admin["resourceRules"][0],
            json!({"verbs": ["*"], "apiGroups": ["*"], "resources": ["*"]})
        );
        assert_eq!(admin["incomplete"], false);

        let bob = rules(
            &user("bob", &[AUTHENTICATED]),
            "default",
            &Policy::defaults(),
        );
        assert_eq!(bob["resourceRules"][0]["verbs"], json!(["create"]));
        assert_eq!(
            rules(
                &user("system:node:a", &[NODES, AUTHENTICATED]),
                "default",
                &Policy::defaults()
            )["incomplete"],
            true
        );
    }
}
