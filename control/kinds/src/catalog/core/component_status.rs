//! ComponentStatus: the health of a part of the control plane. It is not stored, but checked for
//! each request.

use kontiki_rules::keywords::{ConditionStatus, Keyword};
use kontiki_schema::typed::core_v1;
use serde_json::{Value, json};

use crate::catalog::{Column, NAME_COLUMN, Strategy, name_cell};

static COLUMNS: [Column; 4] = [
    NAME_COLUMN,
    Column::text("Status", "Whether the component is healthy."),
    Column::text(
        "Message",
        "What the health check of the component has answered.",
    ),
    Column::text("Error", "Why the health check of the component has failed."),
];

/// The status of a component, from the outcome of its health check.
pub fn of(name: &str, health: &Result<(), String>) -> Value {
    let condition = match health {
        Ok(()) => json!({"type": "Healthy", "status": "True", "message": "ok"}),
        Err(why) => json!({"type": "Healthy", "status": "False", "error": why}),
    };
    json!({"kind": "ComponentStatus", "apiVersion": "v1", "metadata": {"name": name}, "conditions": [condition]})
}

#[derive(Debug)]
pub struct ComponentStatus;

impl Strategy for ComponentStatus {
    fn columns(&self) -> &[Column] {
        &COLUMNS
    }

    fn cells(&self, object: &Value, _now: &str) -> Vec<Value> {
        let condition = core_v1::ComponentCondition::of(
            &core_v1::ComponentStatus::of(object).conditions().json()[0],
        );
        let status = if ConditionStatus::True.is(condition.status()) {
            "Healthy"
        } else {
            "Unhealthy"
        };
        vec![
            name_cell(object),
            status.into(),
            condition.message().into(),
            condition.error().into(),
        ]
    }
}
