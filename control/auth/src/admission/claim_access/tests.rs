//! Patches by a driver's service account on the node `n1`.

use kontiki_kinds::catalog::kind;

use super::*;
use crate::authentication::user::{AUTHENTICATED, service_account};

/// Gives everybody one rule, in the namespace `team` or in the whole cluster.
struct Cluster {
    rule: Value,
    is_cluster_wide: bool,
    admin_label: &'static str,
}

impl View for Cluster {
    fn get(&self, _: &str, _: &str, _: Option<&str>, _: &str) -> Option<Value> {
        Some(json!({"metadata": {"labels": {ADMIN_LABEL: self.admin_label}}}))
    }

    fn list(&self, _: &str, resource: &str, _: Option<&str>) -> Vec<Value> {
        let binding = |metadata| {
            let role = json!({"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": "r"});
            json!({"metadata": metadata, "roleRef": role, "subjects": [{"kind": "Group", "name": AUTHENTICATED}]})
        };
        match resource {
            "clusterroles" => vec![json!({"metadata": {"name": "r"}, "rules": [self.rule]})],
            "rolebindings" => vec![binding(json!({"name": "r", "namespace": "team"}))],
            "clusterrolebindings" if self.is_cluster_wide => vec![binding(json!({"name": "r"}))],
            _ => Vec::new(),
        }
    }
}

impl Cluster {
    fn allowing(verb: &str, resource: &str, names: &[&str], is_cluster_wide: bool) -> Self {
        let rule = json!({"verbs": [verb], "apiGroups": [GROUP], "resources": [resource], "resourceNames": names});
        Self {
            rule,
            is_cluster_wide,
            admin_label: "",
        }
    }

    /// Whether the write passes. If not, the error must mention `needed`.
    fn admits(&self, resource: &str, old: Option<&Value>, new: &Value, needed: &str) -> bool {
        let mut user = service_account("team", "driver");
        user.extra.insert(NODE_OF_TOKEN.into(), vec!["n1".into()]);
        let write = Attributes {
            operation: old.map_or(Operation::Create, |_| Operation::Update),
            kind: kind(GROUP, resource),
            subresource: old.map_or("", |_| "status"),
            namespace: Some("team"),
            name: "c",
            user: &user,
            old,
            dry_run: false,
            options: &Value::Null,
            warnings: &Default::default(),
            audit: &Default::default(),
        };

        let result = ClaimAccess { verb: "patch" }.validate(&write, new, self);
        result
            .inspect_err(|error| assert!(error.message.contains(needed), "{error:?}"))
            .is_ok()
    }
}

fn allocated_on(nodes: &[&str]) -> Value {
    let term =
        json!({"matchFields": [{"key": "metadata.name", "operator": "In", "values": nodes}]});
    json!({"status": {"allocation": {"nodeSelector": {"nodeSelectorTerms": [term]}}}})
}

#[test]
fn allocating_and_reserving_take_the_verb_on_binding_in_the_whole_cluster() {
    let binding = "resourceclaims/binding";
    let pending = json!({});
    let allocated = json!({"status": {"allocation": {}, "devices": [{"driver": "d"}]}});
    let mut reserved = allocated.clone();
    reserved["status"]["reservedFor"] = json!([{"uid": "u"}]);

    for (old, new) in [
        (&pending, &allocated_on(&["n1"])),
        (&allocated, &reserved),
        (&allocated, &pending),
    ] {
        let admits = |verb, is_cluster_wide| {
            Cluster::allowing(verb, binding, &[], is_cluster_wide).admits(
                "resourceclaims",
                Some(old),
                new,
                binding,
            )
        };
        assert!(admits("patch", true));
        assert!(!admits("patch", false));
        assert!(!admits("update", true));
    }
}

#[test]
fn a_driver_reports_only_its_own_devices() {
    let resource = "resourceclaims/driver";
    for (verb, driver, nodes, expected) in [
        ("associated-node:patch", "own", &["n1"][..], true),
        ("associated-node:patch", "own", &["n2"], false),
        ("associated-node:patch", "own", &["n1", "n2"], false),
        ("associated-node:patch", "other", &["n1"], false),
        ("arbitrary-node:patch", "own", &["n1"], true),
        ("arbitrary-node:patch", "own", &["n2"], true),
        ("arbitrary-node:update", "own", &["n1"], false),
        ("patch", "own", &["n1"], false),
    ] {
        let cluster = Cluster::allowing(verb, resource, &["own"], false);
        let mut without = allocated_on(nodes);
        let mut with = without.clone();
        without["status"]["devices"] = json!([{"driver": "third"}]);
        with["status"]["devices"] =
            json!([{"driver": driver}, {"driver": "third", "conditions": null}]);

        for (old, new) in [(&without, &with), (&with, &without)] {
            let is_admitted = cluster.admits("resourceclaims", Some(old), new, resource);
            assert_eq!(is_admitted, expected, "{verb} {driver} {nodes:?}");
        }
    }
}

#[test]
fn admin_access_takes_the_label_until_it_is_granted() {
    let claim = json!({"spec": {"devices": {"requests": [{"exactly": {"adminAccess": true}}]}}});
    let granted =
        json!({"status": {"allocation": {"devices": {"results": [{"adminAccess": true}]}}}});

    for (admin_label, expected) in [("true", true), ("True", false), ("", false)] {
        let cluster = Cluster {
            admin_label,
            ..Cluster::allowing("*", "*", &[], true)
        };
        let admits = |resource, old, new: &Value| cluster.admits(resource, old, new, ADMIN_LABEL);
        assert_eq!(admits("resourceclaims", None, &claim), expected);
        assert_eq!(
            admits("resourceclaimtemplates", None, &json!({"spec": claim})),
            expected
        );
        assert_eq!(admits("resourceclaims", Some(&claim), &granted), expected);
        assert!(admits("resourceclaims", Some(&granted), &granted));
    }
}
