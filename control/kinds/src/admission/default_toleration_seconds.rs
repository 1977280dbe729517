//! DefaultTolerationSeconds: pods stay on nodes that fail for a while.
//!
//! A shorter toleration makes a node fence a pod of a StatefulSet, but only one that has it from
//! its start. A later change may never reach the node. Such a pod is marked, or it would be
//! replaced while it still runs.

use kontiki_rules::annotations::UNFENCED;
use kontiki_rules::fencing;
use kontiki_rules::keywords::{Keyword, KindName, TaintEffect, TolerationOperator};
pub use kontiki_rules::taints::DEFAULT_TOLERATION_S;
use kontiki_rules::taints::{NOT_READY, UNREACHABLE};
use kontiki_schema::status::ApiError;
use kontiki_schema::typed::{self, core_v1};
use serde::Deserialize as _;
use serde_json::{Value, json};

use super::{Attributes, Operation, Plugin, View};

#[derive(Debug)]
pub struct DefaultTolerationSeconds;

impl Plugin for DefaultTolerationSeconds {
    fn name(&self) -> &'static str {
        "DefaultTolerationSeconds"
    }

    fn mutate(
        &self,
        write: &Attributes<'_>,
        object: &mut Value,
        _view: &dyn View,
    ) -> Result<(), ApiError> {
        if !write.is("", "pods") || write.operation == Operation::Delete {
            return Ok(());
        }
        let mut pod = core_v1::Pod::edit(object);
        let mut spec = pod.spec().create();
        if !spec.json().is_object() {
            return Ok(());
        }

        for key in [NOT_READY, UNREACHABLE] {
            // An empty effect or key matches all.
            let covers = |toleration: core_v1::Toleration<'_>| {
                (TaintEffect::NoExecute.is(toleration.effect()) || toleration.effect().is_empty())
                    && (toleration.key() == key || toleration.key().is_empty())
            };
            if spec.view().tolerations().iter().any(covers) {
                continue;
            }

            spec.tolerations().push(json!({
                "key": key,
                "operator": TolerationOperator::Exists.name(),
                "effect": TaintEffect::NoExecute.name(),
                "tolerationSeconds": DEFAULT_TOLERATION_S,
            }));
        }

        if write.old.is_some_and(|old| {
            asks_for_fencing_late(core_v1::Pod::of(old), core_v1::Pod::of(object))
        }) {
            let mut metadata = typed::edit_metadata(object).create();
            metadata.annotations().create().entry(UNFENCED).set("true");
            write.warnings.add(
                "a pod is fenced only as it asked at its start: if its node goes silent, this one is not replaced until \
                 the node returns. Set the toleration in the StatefulSet's template",
            );
        }
        Ok(())
    }
}

fn asks_for_fencing_late(old: core_v1::Pod<'_>, new: core_v1::Pod<'_>) -> bool {
    let delay = |pod: core_v1::Pod<'_>| {
        let owners = pod.metadata().owner_references();
        owners
            .iter()
            .find(|owner| KindName::StatefulSet.is(owner.kind()))?;

        // Only these fields are converted, which spares this crate a parser of whole pods.
        let mut typed = fencing::Pod::default();
        let unfenced = pod.metadata().annotations().get(UNFENCED);
        if let Some(value) = unfenced {
            let annotations = typed.metadata.annotations.get_or_insert_default();
            annotations.insert(UNFENCED.to_owned(), value.to_owned());
        }
        typed.metadata.owner_references = Option::deserialize(owners.json()).ok()?;
        typed.spec.get_or_insert_default().tolerations =
            Option::deserialize(pod.spec().tolerations().json()).ok()?;

        fencing::delay(&typed)
    };

    !old.spec().node_name().is_empty()
        && delay(new).is_some_and(|new| delay(old).is_none_or(|old| new < old))
}

#[cfg(test)]
mod tests {
    use expect_test::expect;

    use super::DefaultTolerationSeconds;
    use crate::admission::test_cluster::{Cluster, admitted, updated};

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
        .assert_eq(&pod(
            "{key: node.kubernetes.io/not-ready, effect: NoExecute, tolerationSeconds: 5}",
        ));
        assert_eq!(pod("{operator: Exists}").matches("operator").count(), 1);
    }

    #[test]
    fn a_pod_that_asks_for_fencing_after_its_start_is_marked() {
        let pod = |kind: &str, node: &str, seconds: i64, annotations: &str| {
            format!(
                "{{metadata: {{name: p, {annotations} ownerReferences: [{{apiVersion: apps/v1, kind: {kind}, name: s, \
                 uid: s, controller: true}}]}}, spec: {{nodeName: '{node}', tolerations: [{{operator: Exists, \
                 effect: NoExecute, tolerationSeconds: {seconds}}}]}}}}"
            )
        };
        let db = |seconds| pod("StatefulSet", "n", seconds, "");
        let table = [
            (db(300), db(5), true),
            (db(60), db(5), true),
            (db(5), db(5), false),
            (db(5), db(60), false),
            (
                pod("StatefulSet", "", 300, ""),
                pod("StatefulSet", "", 5, ""),
                false,
            ),
            (pod("Job", "n", 300, ""), pod("Job", "n", 5, ""), false),
            (pod("Job", "n", 5, ""), db(5), true),
            (
                pod(
                    "StatefulSet",
                    "n",
                    5,
                    "annotations: {kontiki/unfenced: 'true'},",
                ),
                db(5),
                true,
            ),
        ];
        for (old, new, is_marked) in table {
            let result = updated(
                &DefaultTolerationSeconds,
                &Cluster::default(),
                "pods",
                &old,
                &new,
            );
            let found = [
                result.contains("kontiki/unfenced"),
                result.contains("fenced only as it asked"),
            ];
            assert_eq!(found, [is_marked; 2], "{old} to {result}");
        }
    }
}
