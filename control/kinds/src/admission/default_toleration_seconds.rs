//! DefaultTolerationSeconds: pods stay on nodes that fail for a while.

use kontiki_schema::status::ApiError;
use serde_json::{Value, json};

use super::{Attributes, Operation, Plugin, View};
use crate::catalog::json_fields::{items, object_mut, set_default, text};

/// Toleration of nodes that are not ready or unreachable, added to pods that do not set their own.
pub const DEFAULT_TOLERATION_S: i64 = 300;

#[derive(Debug)]
pub struct DefaultTolerationSeconds;

impl Plugin for DefaultTolerationSeconds {
    fn name(&self) -> &'static str {
        "DefaultTolerationSeconds"
    }

    fn mutate(&self, write: &Attributes<'_>, object: &mut Value, _view: &dyn View) -> Result<(), ApiError> {
        if !write.is("", "pods") || write.operation == Operation::Delete {
            return Ok(());
        }
        let Some(spec) = object_mut(object, "spec") else { return Ok(()) };
        for key in ["node.kubernetes.io/not-ready", "node.kubernetes.io/unreachable"] {
            let covers = |toleration: &Value| {
                matches!(text(toleration, "/effect"), "NoExecute" | "")
                    && (text(toleration, "/key") == key || text(toleration, "/key").is_empty())
            };
            if items(spec, "/tolerations").iter().any(covers) {
                continue;
            }
            set_default(spec, "tolerations", Value::Array(Vec::new()));
            if let Some(tolerations) = spec["tolerations"].as_array_mut() {
                tolerations.push(json!({
                    "key": key, "operator": "Exists", "effect": "NoExecute", "tolerationSeconds": DEFAULT_TOLERATION_S,
                }));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use expect_test::expect;

    use super::DefaultTolerationSeconds;
    use crate::admission::test_cluster::{Cluster, admitted};

    #[test]
    fn pods_tolerate_failed_nodes_for_five_minutes() {
        let pod = |tolerations: &str| {
            let pod = format!("{{metadata: {{name: p}}, spec: {{tolerations: [{tolerations}]}}}}");
            admitted(&DefaultTolerationSeconds, &Cluster::default(), "pods", &pod)
        };
        expect![[r#"
            metadata:
              name: p
            spec:
              tolerations:
              - key: node.kubernetes.io/not-ready
                effect: NoExecute
                tolerationSeconds: 5
              - key: node.kubernetes.io/unreachable
                operator: Exists
                effect: NoExecute
                tolerationSeconds: 300
        "#]]
        .assert_eq(&pod("{key: node.kubernetes.io/not-ready, effect: NoExecute, tolerationSeconds: 5}"));
        assert_eq!(pod("{operator: Exists}").matches("operator").count(), 1);
    }
}
