//! TaintNodesByCondition: no pod is scheduled to a new node before it is ready.

use kontiki_rules::keywords::{Keyword, TaintEffect};
use kontiki_schema::status::ApiError;
use kontiki_schema::typed::core_v1;
use serde_json::{Value, json};

use super::{Attributes, Plugin, View};

const NOT_READY: &str = "node.kubernetes.io/not-ready";

#[derive(Debug)]
pub struct TaintNodesByCondition;

impl Plugin for TaintNodesByCondition {
    fn name(&self) -> &'static str {
        "TaintNodesByCondition"
    }

    fn mutate(
        &self,
        write: &Attributes<'_>,
        object: &mut Value,
        _view: &dyn View,
    ) -> Result<(), ApiError> {
        let is_not_ready = |taint: core_v1::Taint<'_>| {
            taint.key() == NOT_READY && TaintEffect::NoSchedule.is(taint.effect())
        };
        let taints = core_v1::Node::of(object).spec().taints();
        if !write.creates("", "nodes") || taints.iter().any(is_not_ready) {
            return Ok(());
        }

        let taint = json!({"key": NOT_READY, "effect": TaintEffect::NoSchedule.name()});
        core_v1::Node::edit(object)
            .spec()
            .create()
            .taints()
            .push(taint);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use expect_test::expect;

    use super::TaintNodesByCondition;
    use crate::admission::test_cluster::{Cluster, admitted};

    #[test]
    fn new_nodes_are_tainted() {
        let tainted = admitted(
            &TaintNodesByCondition,
            &Cluster::default(),
            "nodes",
            "{metadata: {name: n1}}",
        );
        expect![[r#"
            metadata:
              name: n1
            spec:
              taints:
              - key: node.kubernetes.io/not-ready
                effect: NoSchedule
        "#]]
        .assert_eq(&tainted);
        assert_eq!(
            admitted(
                &TaintNodesByCondition,
                &Cluster::default(),
                "nodes",
                &tainted
            ),
            tainted
        );
    }
}
