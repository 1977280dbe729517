//! RBAC's own admission: nobody grants rights that they do not have, unless a rule allows them to
//! `escalate` a role or to `bind` it.

use k8s_openapi::api::rbac::v1::PolicyRule;
use kontiki_kinds::admission::{Attributes, Operation, Plugin, View};
use kontiki_kinds::catalog::User;
use kontiki_kinds::catalog::json_fields::is_set;
use kontiki_schema::status::ApiError;
use kontiki_schema::typed::rbac_v1;
use serde::Deserialize as _;
use serde_json::Value;

use super::rbac::{RoleKind, Roles as _, allows, includes, roles_in};
use super::roles::BUILT_IN;
use super::{Attributes as Request, ResourceRequest};
use crate::authentication::user::{APISERVER, MASTERS, is_in};
use crate::limits::GRANTS_MAX;

const GROUP: &str = "rbac.authorization.k8s.io";

/// Checks writes of roles and bindings.
#[derive(Debug)]
pub struct RoleEscalation;

impl Plugin for RoleEscalation {
    fn name(&self) -> &'static str {
        "RoleEscalation"
    }

    fn reads(&self) -> &'static [(&'static str, &'static str)] {
        &[
            (GROUP, "clusterroles"),
            (GROUP, "roles"),
            (GROUP, "clusterrolebindings"),
            (GROUP, "rolebindings"),
        ]
    }

    fn validate(
        &self,
        write: &Attributes<'_>,
        object: &Value,
        view: &dyn View,
    ) -> Result<(), ApiError> {
        if is_exempt(write) || !changes_grants(write, object) {
            return Ok(());
        }

        let policy = roles_in(view);
        let namespace = write.namespace.unwrap_or_default();
        let roles = [
            BUILT_IN.rules(write.user, namespace),
            policy.rules(write.user, namespace),
        ]
        .concat();
        let held: Vec<&PolicyRule> = roles.iter().flat_map(|rules| rules.iter()).collect();

        let waiver = waiver(write, object);
        if held
            .iter()
            .any(|rule| allows(rule, &Request::Resource(waiver)))
        {
            return Ok(());
        }

        let granted = if is_role(write) {
            rules_of(write, object)?
        } else {
            rules_of(write, &bound_role(namespace, object, view)?)?
        };

        require_held(write, &held, &granted, waiver.verb)?;
        check_aggregation(write, &held, object)
    }
}

fn is_exempt(write: &Attributes<'_>) -> bool {
    write.kind.group != GROUP
        || write.operation == Operation::Delete
        || write.user.name == APISERVER
        || is_in(write.user, MASTERS)
}

fn is_role(write: &Attributes<'_>) -> bool {
    write.kind.resource.ends_with("roles")
}

fn changes_grants(write: &Attributes<'_>, object: &Value) -> bool {
    // By its labels, a role adds its rules to others. A binding's `roleRef` is immutable.
    let fields: &[&str] = if is_role(write) {
        &["/rules", "/aggregationRule", "/metadata/labels"]
    } else {
        &["/subjects"]
    };
    let differs = |old: &Value| {
        fields
            .iter()
            .any(|it| old.pointer(it) != object.pointer(it))
    };
    write.old.is_none_or(differs)
}

/// The permission that waives the checks: to `escalate` this role, or to `bind` that of a binding.
fn waiver<'a>(write: &Attributes<'a>, object: &'a Value) -> ResourceRequest<'a> {
    let role = rbac_v1::RoleBinding::of(object).role_ref();
    let (verb, resource, name) = if is_role(write) {
        ("escalate", write.kind.resource.as_str(), write.name)
    } else {
        ("bind", RoleKind::parse(role.kind()).resource(), role.name())
    };

    ResourceRequest {
        verb,
        group: GROUP,
        resource,
        namespace: write.namespace.unwrap_or_default(),
        name,
        ..ResourceRequest::default()
    }
}

/// A missing role is an error: whoever creates it later would decide what the binding grants.
fn bound_role(namespace: &str, binding: &Value, view: &dyn View) -> Result<Value, ApiError> {
    let role = rbac_v1::RoleBinding::of(binding).role_ref();
    let kind = RoleKind::parse(role.kind());

    view.get(
        GROUP,
        kind.resource(),
        kind.namespace(Some(namespace)),
        role.name(),
    )
    .ok_or_else(|| ApiError::not_found(GROUP, kind.resource(), role.name()))
}

/// Unreadable rules are an error: an empty list would pass every check.
fn rules_of(write: &Attributes<'_>, role: &Value) -> Result<Vec<PolicyRule>, ApiError> {
    let rules = Option::<Vec<PolicyRule>>::deserialize(rbac_v1::Role::of(role).rules().json())
        .map_err(|error| forbidden(write, &format!("the role's rules cannot be read: {error}")))?;
    Ok(rules.unwrap_or_default())
}

/// Refuses permissions that the user does not hold. `verb` is that of the [`waiver`].
fn require_held(
    write: &Attributes<'_>,
    held: &[&PolicyRule],
    granted: &[PolicyRule],
    verb: &str,
) -> Result<(), ApiError> {
    // Counted before splitting: a small rule can have a huge product.
    let counts = granted.iter().map(permission_count);
    if counts.fold(0, usize::saturating_add) > GRANTS_MAX {
        let why = format!(
            "granting more than {GRANTS_MAX} permissions at once requires the verb {verb:?}"
        );
        return Err(forbidden(write, &why));
    }

    let missing: Vec<String> = granted
        .iter()
        .flat_map(split_rule)
        .filter(|rule| !held.iter().any(|own| covers(own, rule)))
        .map(format_rule)
        .collect();
    if missing.is_empty() {
        return Ok(());
    }

    let User { name, groups, .. } = write.user;
    let why = format!(
        "user {name:?} (groups={groups:?}) is attempting to grant RBAC permissions not currently held:\n{}",
        missing.join("\n")
    );
    Err(forbidden(write, &why))
}

/// An aggregation rule can select any role, so it takes every permission.
fn check_aggregation(
    write: &Attributes<'_>,
    held: &[&PolicyRule],
    role: &Value,
) -> Result<(), ApiError> {
    let aggregates = |role: &Value| is_set(role, "/aggregationRule/clusterRoleSelectors");
    let is_held = |rule: &PolicyRule| held.iter().any(|own| covers(own, rule));

    if (aggregates(role) || write.old.is_some_and(aggregates))
        && !full_authority().iter().all(is_held)
    {
        let why = "must have cluster-admin privileges to use the aggregationRule";
        return Err(forbidden(write, why));
    }
    Ok(())
}

fn full_authority() -> [PolicyRule; 2] {
    let any = || vec!["*".to_owned()];
    [
        PolicyRule {
            verbs: any(),
            api_groups: Some(any()),
            resources: Some(any()),
            ..PolicyRule::default()
        },
        PolicyRule {
            verbs: any(),
            non_resource_urls: Some(any()),
            ..PolicyRule::default()
        },
    ]
}

fn forbidden(write: &Attributes<'_>, why: &str) -> ApiError {
    ApiError::forbidden(GROUP, &write.kind.resource, write.name, why)
}

/// The size of what [`split_rule`] makes of a rule: the product of its lists.
fn permission_count(rule: &PolicyRule) -> usize {
    let count = |list: &Option<Vec<String>>| list.as_ref().map_or(0, Vec::len);
    let resources = [
        count(&rule.api_groups),
        count(&rule.resources),
        count(&rule.resource_names).max(1),
    ];

    let targets = resources
        .into_iter()
        .fold(1, usize::saturating_mul)
        .saturating_add(count(&rule.non_resource_urls));
    targets.saturating_mul(rule.verbs.len())
}

/// Splits a rule into rules of one verb and one resource or URL each.
fn split_rule(rule: &PolicyRule) -> Vec<PolicyRule> {
    let mut single = Vec::new();
    for verb in &rule.verbs {
        let verbs = vec![verb.clone()];
        for url in rule.non_resource_urls.iter().flatten() {
            let non_resource_urls = Some(vec![url.clone()]);
            single.push(PolicyRule {
                verbs: verbs.clone(),
                non_resource_urls,
                ..PolicyRule::default()
            });
        }

        for group in rule.api_groups.iter().flatten() {
            for resource in rule.resources.iter().flatten() {
                single.push(PolicyRule {
                    verbs: verbs.clone(),
                    api_groups: Some(vec![group.clone()]),
                    resources: Some(vec![resource.clone()]),
                    resource_names: rule.resource_names.clone(),
                    non_resource_urls: None,
                });
            }
        }
    }
    single
}

/// Whether a rule grants everything that one from [`split_rule`] does.
fn covers(own: &PolicyRule, wanted: &PolicyRule) -> bool {
    if !includes(&own.verbs, &wanted.verbs[0]) {
        return false;
    }

    if let Some(url) = wanted
        .non_resource_urls
        .as_ref()
        .and_then(|urls| urls.first())
    {
        let is_below = |entry: &String| {
            entry
                .strip_suffix('*')
                .is_some_and(|prefix| url.starts_with(prefix))
        };
        return own
            .non_resource_urls
            .iter()
            .flatten()
            .any(|entry| entry == url || is_below(entry));
    }

    let first = |list: &Option<Vec<String>>| {
        list.as_ref()
            .and_then(|list| list.first())
            .cloned()
            .unwrap_or_default()
    };
    let group = first(&wanted.api_groups);
    let resource = first(&wanted.resources);
    // A rule for `*/scale` covers that subresource of every resource.
    let subresource = resource
        .split_once('/')
        .map(|(_, subresource)| format!("*/{subresource}"));
    let resources = own.resources.as_deref().unwrap_or_default();
    let names = own.resource_names.as_deref().unwrap_or_default();
    let wanted_names = wanted.resource_names.as_deref().unwrap_or_default();

    // No names means all names, which a rule that lists some cannot cover.
    includes(own.api_groups.as_deref().unwrap_or_default(), &group)
        && (includes(resources, &resource)
            || subresource.is_some_and(|any| resources.contains(&any)))
        && (names.is_empty()
            || (!wanted_names.is_empty() && wanted_names.iter().all(|name| names.contains(name))))
}

/// `{APIGroups:["apps"], Resources:["deployments"], Verbs:["get"]}`.
fn format_rule(rule: PolicyRule) -> String {
    let parts = [
        ("APIGroups", rule.api_groups),
        ("Resources", rule.resources),
        ("ResourceNames", rule.resource_names),
        ("NonResourceURLs", rule.non_resource_urls),
        ("Verbs", Some(rule.verbs)),
    ];
    let parts = parts.into_iter().filter_map(|(name, list)| {
        list.filter(|list| !list.is_empty())
            .map(|list| format!("{name}:{}", serde_json::json!(list)))
    });
    format!("{{{}}}", parts.collect::<Vec<_>>().join(", "))
}

#[cfg(test)]
pub(super) mod testing {
    //! A cluster with the default roles and nothing else.

    use kontiki_kinds::admission::View;
    use serde_json::Value;

    use crate::authorization::defaults;

    pub(crate) struct Defaults;

    impl View for Defaults {
        fn get(
            &self,
            _group: &str,
            resource: &str,
            _namespace: Option<&str>,
            name: &str,
        ) -> Option<Value> {
            self.list("", resource, None)
                .into_iter()
                .find(|object| kontiki_schema::typed::metadata(object).name() == name)
        }

        fn list(&self, _group: &str, resource: &str, _namespace: Option<&str>) -> Vec<Value> {
            let all = defaults::objects().into_iter();
            all.filter(|each| each.resource == resource)
                .map(|each| each.object)
                .collect()
        }
    }
}

#[cfg(test)]
mod tests {
    use kontiki_kinds::admission::Warnings;
    use kontiki_kinds::catalog::kind;
    use serde_json::json;

    use super::*;

    /// Lets a member of the group create `object`, and returns the error's message.
    fn attempt(group: &str, resource: &str, object: &Value) -> Option<String> {
        attempt_update(group, resource, None, object)
    }

    fn attempt_update(
        group: &str,
        resource: &str,
        old: Option<&Value>,
        object: &Value,
    ) -> Option<String> {
        attempt_in(&testing::Defaults, group, resource, old, object)
    }

    fn attempt_in(
        view: &dyn View,
        group: &str,
        resource: &str,
        old: Option<&Value>,
        object: &Value,
    ) -> Option<String> {
        let user = User::new("ann", vec![group.to_owned()]);
        let write = Attributes {
            operation: if old.is_some() {
                Operation::Update
            } else {
                Operation::Create
            },
            kind: kind(GROUP, resource),
            subresource: "",
            namespace: (!resource.starts_with("cluster")).then_some("team"),
            name: "new",
            user: &user,
            old,
            dry_run: false,
            options: &Value::Null,
            warnings: &Warnings::default(),
            audit: &Default::default(),
        };
        RoleEscalation
            .validate(&write, object, view)
            .err()
            .map(|error| error.message)
    }

    #[test]
    fn rights_that_one_has_can_be_granted() {
        let role =
            |verb: &str| json!({"rules": [{"verbs": [verb], "nonResourceURLs": ["/api/v1"]}]});
        assert_eq!(
            attempt("system:authenticated", "clusterroles", &role("get")),
            None
        );
        let refused = attempt("system:authenticated", "clusterroles", &role("post")).unwrap();
        assert!(
            refused.ends_with("{NonResourceURLs:[\"/api/v1\"], Verbs:[\"post\"]}"),
            "{refused}"
        );
    }

    #[test]
    fn binding_a_role_requires_its_rights() {
        let binding =
            |role: &str| json!({"roleRef": {"kind": "ClusterRole", "name": role}, "subjects": []});

        assert_eq!(
            attempt(
                "system:authenticated",
                "rolebindings",
                &binding("system:discovery")
            ),
            None
        );
        assert!(
            attempt(
                "system:authenticated",
                "rolebindings",
                &binding("system:aggregate-to-view")
            )
            .is_some()
        );
        assert_eq!(
            attempt(MASTERS, "clusterrolebindings", &binding("cluster-admin")),
            None
        );
    }

    #[test]
    fn only_administrators_aggregate_roles() {
        let aggregated = json!({"aggregationRule": {"clusterRoleSelectors": [{}]}, "rules": []});
        let refused = attempt("system:authenticated", "clusterroles", &aggregated).unwrap();
        assert!(
            refused.ends_with("must have cluster-admin privileges to use the aggregationRule"),
            "{refused}"
        );
        assert_eq!(attempt(MASTERS, "clusterroles", &aggregated), None);
    }

    #[test]
    fn labels_that_add_rules_to_other_roles_require_these_rules() {
        let rules = json!([{"verbs": ["get"], "apiGroups": [""], "resources": ["secrets"]}]);
        let old = json!({"metadata": {"finalizers": ["a/b"]}, "rules": rules});
        let new = json!({"metadata": {"labels": {"aggregate": "true"}}, "rules": rules});
        let update = |new| attempt_update("system:authenticated", "clusterroles", Some(&old), new);
        assert!(update(&new).is_some());
        assert_eq!(update(&json!({"metadata": {}, "rules": rules})), None);
    }

    #[test]
    fn the_product_of_a_rules_lists_is_never_built() {
        let many = Vec::from_iter((0..100).map(|number| number.to_string()));
        let role = json!({"rules": [{"verbs": many, "apiGroups": many, "resources": many}]});
        let refused = attempt("system:authenticated", "roles", &role).unwrap();
        assert!(
            refused
                .ends_with("more than 100000 permissions at once requires the verb \"escalate\""),
            "{refused}"
        );
    }

    #[test]
    fn unreadable_rules_are_refused() {
        let role = json!({"rules": [{"verbs": ["*", 1], "apiGroups": ["*"], "resources": ["*"]}]});
        let refused = attempt("dev", "roles", &role).unwrap();
        assert!(refused.contains("rules cannot be read"), "{refused}");

        assert_eq!(attempt("dev", "roles", &json!({})), None);
    }

    #[test]
    fn a_role_that_appears_during_the_check_is_not_taken_for_empty() {
        /// Has the roles only after the policy has been read.
        struct Late;

        impl View for Late {
            fn get(&self, _: &str, resource: &str, _: Option<&str>, name: &str) -> Option<Value> {
                testing::Defaults.get(GROUP, resource, None, name)
            }

            fn list(&self, _: &str, _: &str, _: Option<&str>) -> Vec<Value> {
                Vec::new()
            }
        }

        let binding = json!({"roleRef": {"kind": "ClusterRole", "name": "cluster-admin"}});
        let refused = attempt_in(&Late, "dev", "rolebindings", None, &binding).unwrap();
        assert!(refused.contains("not currently held"), "{refused}");
    }
}
