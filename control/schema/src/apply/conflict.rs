//! Conflicts of an applied configuration with other managers.

use serde_json::{Value, json};

use super::managed::Entry;
use super::set::FieldSet;
use super::versions::Changes;
use crate::status::ApiError;

/// Fields of one manager that the configuration would change.
pub(super) struct Conflict<'a> {
    /// `"helm" using apps/v1`.
    manager: String,
    pub(super) fields: FieldSet<'a>,
}

/// What the managers would lose, sorted by manager.
pub(super) fn find<'a>(entries: &[Entry<'a>], changes: &Changes<'_>) -> Vec<Conflict<'a>> {
    let conflicts = entries.iter().map(|entry| {
        let changed = &changes.in_version(entry.api_version).changed;
        (entry, entry.fields.intersection(changed))
    });
    let mut conflicts: Vec<_> = conflicts.filter(|(_, fields)| !fields.is_empty()).collect();
    conflicts.sort_unstable_by_key(|(entry, _)| entry.identity());
    conflicts
        .into_iter()
        .map(|(entry, fields)| Conflict {
            manager: shown(entry),
            fields,
        })
        .collect()
}

fn shown(entry: &Entry<'_>) -> String {
    let mut shown = format!("{:?}", entry.manager);
    if !entry.subresource.is_empty() {
        shown.push_str(&format!(" with subresource {:?}", entry.subresource));
    }
    if !entry.is_apply {
        shown.push_str(&format!(" using {}", entry.api_version));
    }
    shown
}

impl Conflict<'_> {
    /// 409 with a cause for each field.
    pub(super) fn error(conflicts: &[Self]) -> ApiError {
        let mut causes = Vec::new();
        let mut lines = Vec::new();
        for Conflict { manager, fields } in conflicts {
            lines.push(format!("conflicts with {manager}:"));
            for path in fields.paths() {
                let message = format!("conflict with {manager}");
                lines.push(format!("- {path}"));
                causes.push(
                    json!({"reason": "FieldManagerConflict", "message": message, "field": path}),
                );
            }
        }

        let message = match causes.as_slice() {
            [one] => {
                let text = |name: &str| one[name].as_str().unwrap_or_default().to_owned();
                format!(
                    "Apply failed with 1 conflict: {}: {}",
                    text("message"),
                    text("field")
                )
            }
            _ => format!(
                "Apply failed with {} conflicts: {}",
                causes.len(),
                lines.join("\n")
            ),
        };
        let mut error = ApiError::new(409, "Conflict", message);
        error.details = Some(json!({"causes": Value::Array(causes)}));
        error
    }
}
