//! Role and ClusterRole: permissions in a namespace or in the whole cluster.

use kontiki_rules::names;
use kontiki_schema::status::FieldError;
use kontiki_schema::typed::rbac_v1;
use serde_json::Value;

use crate::catalog::{CREATED_AT_COLUMNS, Column, Strategy, created_at_cells, label_selector};

#[derive(Debug)]
pub(crate) struct Role {
    pub is_cluster_role: bool,
}

impl Strategy for Role {
    fn has_generation(&self) -> bool {
        false
    }

    fn allows_create_on_update(&self) -> bool {
        true
    }

    fn validate_name(&self, name: &str) -> Option<String> {
        names::path_segment(name)
    }

    fn validate(&self, object: &Value) -> Vec<FieldError> {
        // A Role has the same fields, but for `aggregationRule`.
        let role = rbac_v1::ClusterRole::of(object);
        let mut errors = Vec::new();
        for (index, rule) in role.rules().iter().enumerate() {
            self.rule(rule, &format!("rules[{index}]"), &mut errors);
        }

        if role.aggregation_rule().is_present() && self.is_cluster_role {
            let path = "aggregationRule.clusterRoleSelectors";
            let selectors = role.aggregation_rule().cluster_role_selectors();
            if selectors.is_empty() {
                let detail =
                    "at least one clusterRoleSelector required if aggregationRule is non-nil";
                errors.push(FieldError::required(path, detail));
            }
            for (index, selector) in selectors.iter().enumerate() {
                errors.extend(label_selector::errors(
                    selector.json(),
                    &format!("{path}[{index}]"),
                ));
            }
        }
        errors
    }

    fn columns(&self) -> &[Column] {
        &CREATED_AT_COLUMNS
    }

    fn cells(&self, object: &Value, _now: &str) -> Vec<Value> {
        created_at_cells(object)
    }
}

impl Role {
    fn rule(&self, rule: rbac_v1::PolicyRule<'_>, path: &str, errors: &mut Vec<FieldError>) {
        if rule.verbs().is_empty() {
            errors.push(FieldError::required(format!("{path}.verbs"), ""));
        }

        if !rule.non_resource_urls().is_empty() {
            let mut invalid = |detail: &str| {
                errors.push(FieldError::invalid(
                    format!("{path}.nonResourceURLs"),
                    rule.non_resource_urls().json(),
                    detail,
                ));
            };
            if !self.is_cluster_role {
                invalid("namespaced rules cannot apply to non-resource URLs");
            }
            if [rule.api_groups(), rule.resources(), rule.resource_names()]
                .iter()
                .any(|list| !list.is_empty())
            {
                invalid("rules cannot apply to both regular resources and non-resource URLs");
            }
            return;
        }

        if rule.api_groups().is_empty() {
            let detail = "resource rules must supply at least one api group";
            errors.push(FieldError::required(format!("{path}.apiGroups"), detail));
        }
        if rule.resources().is_empty() {
            let detail = "resource rules must supply at least one resource";
            errors.push(FieldError::required(format!("{path}.resources"), detail));
        }
    }
}

#[cfg(test)]
mod tests {
    use expect_test::expect;

    use crate::catalog::kind;
    use crate::catalog::testing::{invalid, row};

    const GROUP: &str = "rbac.authorization.k8s.io";

    #[test]
    fn rules_are_validated() {
        expect![[r#"
            rules[0].verbs: Required value
            rules[0].apiGroups: Required value: resource rules must supply at least one api group
            rules[0].resources: Required value: resource rules must supply at least one resource
            rules[1].nonResourceURLs: Invalid value: ["/healthz"]: namespaced rules cannot apply to non-resource URLs"#]]
        .assert_eq(&invalid(kind(GROUP, "roles"), "{rules: [{}, {verbs: [get], nonResourceURLs: [/healthz]}]}"));

        let mixed = "{rules: [{verbs: [get], nonResourceURLs: [/healthz], resources: [pods]}], aggregationRule: {}}";
        expect![[r#"
            rules[0].nonResourceURLs: Invalid value: ["/healthz"]: rules cannot apply to both regular resources and non-resource URLs
            aggregationRule.clusterRoleSelectors: Required value: at least one clusterRoleSelector required if aggregationRule is non-nil"#]]
        .assert_eq(&invalid(kind(GROUP, "clusterroles"), mixed));

        let core = "{rules: [{verbs: [get], apiGroups: [''], resources: [pods]}]}";
        assert_eq!(invalid(kind(GROUP, "roles"), core), "");
    }

    #[test]
    fn names_may_contain_colons_but_no_slashes() {
        let strategy = &kind(GROUP, "clusterroles").strategy;
        assert_eq!(strategy.validate_name("system:node"), None);
        assert_eq!(
            strategy.validate_name("a/b").as_deref(),
            Some("may not contain '/'")
        );
    }

    #[test]
    fn the_row_shows_the_creation_time() {
        let role = "{metadata: {name: a, creationTimestamp: '2026-01-01T00:00:00Z'}}";
        assert_eq!(row(kind(GROUP, "roles"), role), "a | 2026-01-01T00:00:00Z");
    }
}
