//! Reads the conditions of Nodes.

use kontiki_rules::keywords::{ConditionStatus, Keyword, NodeConditionType};
use kontiki_schema::typed::core_v1;
use serde_json::Value;

pub(super) fn has_condition(node: &Value, condition: NodeConditionType) -> bool {
    let mut conditions = core_v1::Node::of(node).status().conditions().iter();
    conditions.any(|it| condition.is(it.type_()) && ConditionStatus::True.is(it.status()))
}
