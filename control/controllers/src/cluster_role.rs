//! Fills the rules of ClusterRoles with an `aggregationRule` with those of the roles that it
//! selects.

use k8s_openapi::api::rbac::v1::{ClusterRole, PolicyRule};
use k8s_openapi::jiff::Timestamp;
use kontiki_informers::object;
use kontiki_informers::object::Object;
use kontiki_informers::resource::{Key, Resource};
use kontiki_kinds::catalog::selector::LabelSelector;
use serde_json::json;

use super::cluster::{Changed, Cluster};
use super::controller::Controller;
use super::plan::{Attempt, Plan};

#[derive(Debug)]
pub(crate) struct AggregatedRoles;

impl Controller for AggregatedRoles {
    fn name(&self) -> &'static str {
        "clusterrole-aggregation-controller"
    }

    /// Any role may be selected by any other, and there are few that select.
    fn affected(&self, cluster: &Cluster, changed: &Changed, keys: &mut Vec<Key>) {
        if let Changed::ClusterRole(_) = changed {
            keys.extend(
                cluster
                    .cluster_roles
                    .iter()
                    .filter(|r| r.aggregation_rule.is_some())
                    .map(|r| r.key()),
            );
        }
    }

    fn reconcile(&self, cluster: &Cluster, key: &Key, _attempt: &Attempt, _now: Timestamp) -> Plan {
        let Some(role) = cluster
            .cluster_roles
            .get(key)
            .filter(|role| role.aggregation_rule.is_some())
        else {
            return Plan::nothing();
        };

        let rules = gather(cluster, role);
        if rules == normalized(role) {
            return Plan::nothing();
        }

        let patch = json!({"rules": rules});
        Plan::one(object::patch(
            &Resource::CLUSTER_ROLE,
            role.as_ref(),
            None,
            patch,
        ))
    }
}

/// The rules of the selected roles: by selector, then by name, each rule once.
fn gather(cluster: &Cluster, role: &ClusterRole) -> Vec<PolicyRule> {
    let selectors = role
        .aggregation_rule
        .iter()
        .flat_map(|rule| rule.cluster_role_selectors.iter().flatten());
    let mut rules = Vec::new();
    for selector in selectors.filter_map(LabelSelector::of_object) {
        let selected = cluster
            .cluster_roles
            .iter()
            .filter(|r| r.name() != role.name());
        for rule in selected
            .filter(|r| selector.matches(|key| r.label(key)))
            .flat_map(|r| normalized(r))
        {
            if !rules.contains(&rule) {
                rules.push(rule);
            }
        }
    }
    rules
}

/// The role's rules without empty lists, which mean the same as absent ones.
fn normalized(role: &ClusterRole) -> Vec<PolicyRule> {
    let some = |list: &Option<Vec<String>>| list.clone().filter(|list| !list.is_empty());
    let rule = |rule: &PolicyRule| PolicyRule {
        api_groups: some(&rule.api_groups),
        non_resource_urls: some(&rule.non_resource_urls),
        resource_names: some(&rule.resource_names),
        resources: some(&rule.resources),
        verbs: rule.verbs.clone(),
    };
    role.rules.iter().flatten().map(rule).collect()
}

#[cfg(test)]
mod tests {
    use kontiki_auth::authorization::defaults;
    use serde_json::Value;

    use super::*;
    use crate::simulation::Simulation;

    fn role(name: &str, labels: &Value, verbs: &[&str]) -> Value {
        let rule = |verb: &&str| json!({"verbs": [verb], "apiGroups": [""], "resources": ["pods"], "resourceNames": []});
        json!({
            "kind": "ClusterRole", "metadata": {"name": name, "labels": labels},
            "rules": verbs.iter().map(rule).collect::<Vec<_>>(),
        })
    }

    fn aggregated(name: &str, selectors: &Value) -> Value {
        json!({
            "kind": "ClusterRole", "metadata": {"name": name, "labels": {"a": "1"}},
            "aggregationRule": {"clusterRoleSelectors": selectors}, "rules": [{"verbs": ["old"]}],
        })
    }

    fn verbs(simulation: &Simulation, name: &str) -> Vec<String> {
        let role = simulation
            .cluster
            .cluster_roles
            .get(&Key::cluster(name))
            .unwrap();
        role.rules
            .iter()
            .flatten()
            .flat_map(|rule| rule.verbs.clone())
            .collect()
    }

    #[test]
    fn rules_are_gathered_by_selector_and_name_without_duplicates() {
        let selectors = json!([{"matchLabels": {"b": "1"}}, {"matchLabels": {"a": "1"}}]);
        let mut simulation = Simulation::new([
            role("z", &json!({"a": "1"}), &["get", "list"]),
            role("y", &json!({"a": "1"}), &["watch", "get"]),
            role("x", &json!({"b": "1"}), &["list"]),
            role("other", &json!({}), &["delete"]),
            aggregated("all", &selectors),
        ]);

        assert_eq!(
            simulation.settle(&AggregatedRoles, &Key::cluster("all")),
            ["patch ClusterRole all"]
        );
        assert_eq!(verbs(&simulation, "all"), ["list", "watch", "get"]);
        assert!(
            simulation
                .settle(&AggregatedRoles, &Key::cluster("z"))
                .is_empty()
        );
    }

    #[test]
    fn a_role_that_nothing_selects_loses_its_rules() {
        let mut simulation =
            Simulation::new([aggregated("all", &json!([{"matchLabels": {"b": "1"}}]))]);
        simulation.settle(&AggregatedRoles, &Key::cluster("all"));
        assert!(verbs(&simulation, "all").is_empty());
    }

    #[test]
    fn the_default_roles_include_those_of_custom_resources() {
        let defaults = defaults::objects()
            .into_iter()
            .filter(|each| each.resource == "clusterroles");
        let label = json!({"rbac.authorization.k8s.io/aggregate-to-edit": "true"});
        let widgets = role("widgets", &label, &["polish"]);
        let mut simulation = Simulation::new(defaults.map(|each| each.object).chain([widgets]));
        for name in ["view", "edit", "admin"] {
            simulation.settle(&AggregatedRoles, &Key::cluster(name));
        }
        let has =
            |name: &str, verb: &str| verbs(&simulation, name).iter().any(|found| found == verb);

        assert!(has("edit", "polish") && has("admin", "polish") && !has("view", "polish"));
        assert!(has("admin", "impersonate") && has("view", "watch") && !has("view", "create"));
    }
}
