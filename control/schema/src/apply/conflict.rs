//! Conflicts of an applied configuration with other managers.

use serde::Serialize;
use serde_json::json;

use super::managed::{Entry, Operation};
use super::set::FieldSet;
use super::versions::Changes;
use crate::status::ApiError;

/// Fields of one manager that the configuration would change.
pub(super) struct Conflict<'a> {
    /// `"helm" using apps/v1`.
    manager: String,
    pub(super) fields: FieldSet<'a>,
}

/// One field of a conflict, in the details of a Status.
#[derive(Serialize)]
struct Cause {
    reason: &'static str,
    message: String,
    field: String,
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
    if entry.operation == Operation::Update {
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
                lines.push(format!("- {path}"));
                causes.push(Cause {
                    reason: "FieldManagerConflict",
                    message: format!("conflict with {manager}"),
                    field: path,
                });
            }
        }

        let message = match causes.as_slice() {
            [one] => format!(
                "Apply failed with 1 conflict: {}: {}",
                one.message, one.field
            ),
            _ => format!(
                "Apply failed with {} conflicts: {}",
                causes.len(),
                lines.join("\n")
            ),
        };
        let mut error = ApiError::new(409, "Conflict", message);
        error.details = Some(json!({"causes": causes}));
        error
    }
}
