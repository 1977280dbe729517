//! Event: a report about an object, for people to read. Expires after an hour.

use std::borrow::Cow;

use kontiki_rules::names;
use kontiki_schema::status::FieldError;
use serde_json::{Value, json};

use crate::catalog::json_fields::{first_set, integer, is_set, text};
use crate::catalog::{Column, Strategy, age, checks, name_cell};
use crate::limits::EVENT_TTL_S;

const FIELD_LENGTH_MAX: usize = 128;
const MESSAGE_LENGTH_MAX: usize = 1024;

static COLUMNS: [Column; 10] = [
    Column::text(
        "Last Seen",
        "The time at which the most recent occurrence of this event was recorded.",
    ),
    Column::text(
        "Type",
        "Type of this event (Normal, Warning), new types could be added in the future",
    ),
    Column::text(
        "Reason",
        "The reason for the transition into the object's current status.",
    ),
    Column::text("Object", "The object that this event is about."),
    Column::wide(
        "Subobject",
        "The field of the object that this event is about.",
    ),
    Column::wide("Source", "The component reporting this event."),
    Column::text(
        "Message",
        "A human-readable description of the status of this operation.",
    ),
    Column::wide(
        "First Seen",
        "The time at which the event was first recorded.",
    ),
    Column::wide("Count", "The number of times this event has occurred."),
    Column {
        name: Cow::Borrowed("Name"),
        kind: Cow::Borrowed("string"),
        format: Cow::Borrowed("name"),
        description: Cow::Borrowed("Name of the event."),
        priority: 1,
    },
];

#[derive(Debug)]
pub(crate) struct EventObject;

impl Strategy for EventObject {
    fn has_generation(&self) -> bool {
        false
    }

    /// Upstream does not check these names.
    fn validate_name(&self, name: &str) -> Option<String> {
        names::path_segment(name)
    }

    fn allows_create_on_update(&self) -> bool {
        true
    }

    fn propagates_deletion(&self) -> bool {
        false
    }

    fn storage_ttl_s(&self) -> Option<i64> {
        Some(EVENT_TTL_S)
    }

    /// Events about cluster-scoped objects must be in the namespace `default`. Those with an
    /// `eventTime` come from newer clients, which have to say more.
    fn validate(&self, object: &Value) -> Vec<FieldError> {
        let about = text(object, "/involvedObject/namespace");
        let own = text(object, "/metadata/namespace");
        let mut errors = Vec::new();
        let is_new = is_set(object, "/eventTime");
        let agrees = match (about.is_empty(), is_new) {
            (true, false) => matches!(own, "" | "default"),
            (true, true) => matches!(own, "default" | "kube-system"),
            (false, false) => about == own,
            (false, true) => true,
        };
        if !agrees {
            errors.push(FieldError::invalid(
                "involvedObject.namespace",
                &json!(about),
                "does not match event.namespace",
            ));
        }
        if is_new {
            reporter(object, &mut errors);
        }
        errors
    }

    fn columns(&self) -> &'static [Column] {
        &COLUMNS
    }

    fn cells(&self, object: &Value, now: &str) -> Vec<Value> {
        let first_time = first_set(text(object, "/firstTimestamp"), text(object, "/eventTime"));
        let series = &object["series"];
        let (last_time, count) = if series.is_object() {
            (
                text(series, "/lastObservedTime"),
                integer(series, "/count").unwrap_or(0),
            )
        } else {
            let count = integer(object, "/count").filter(|count| *count != 0);
            (
                first_set(text(object, "/lastTimestamp"), first_time),
                count.unwrap_or(1),
            )
        };
        let kind = text(object, "/involvedObject/kind").to_lowercase();
        let target = match text(object, "/involvedObject/name") {
            "" => kind,
            name => format!("{kind}/{name}"),
        };
        vec![
            age::since(last_time, now).into(),
            text(object, "/type").into(),
            text(object, "/reason").into(),
            target.into(),
            text(object, "/involvedObject/fieldPath").into(),
            source(object).into(),
            text(object, "/message").trim().into(),
            age::since(first_time, now).into(),
            count.into(),
            name_cell(object),
        ]
    }

    fn selectable_fields(&self, object: &Value) -> Vec<(Cow<'static, str>, String)> {
        let field = |pointer: &str| text(object, pointer).to_owned();
        let component = first_set(
            text(object, "/source/component"),
            text(object, "/reportingComponent"),
        );
        vec![
            ("involvedObject.kind".into(), field("/involvedObject/kind")),
            (
                "involvedObject.namespace".into(),
                field("/involvedObject/namespace"),
            ),
            ("involvedObject.name".into(), field("/involvedObject/name")),
            ("involvedObject.uid".into(), field("/involvedObject/uid")),
            (
                "involvedObject.apiVersion".into(),
                field("/involvedObject/apiVersion"),
            ),
            (
                "involvedObject.resourceVersion".into(),
                field("/involvedObject/resourceVersion"),
            ),
            (
                "involvedObject.fieldPath".into(),
                field("/involvedObject/fieldPath"),
            ),
            ("reason".into(), field("/reason")),
            ("reportingComponent".into(), field("/reportingComponent")),
            ("source".into(), component.to_owned()),
            ("type".into(), field("/type")),
        ]
    }

    fn default(&self, object: &mut Value) {
        // Upstream always returns these fields, and Go clients rely on them.
        for field in ["reportingComponent", "reportingInstance"] {
            crate::catalog::json_fields::set_default(object, field, "");
        }
        if !is_set(object, "/source")
            && let Some(map) = object.as_object_mut()
        {
            map.insert("source".to_owned(), json!({}));
        }
    }
}

fn reporter(event: &Value, errors: &mut Vec<FieldError>) {
    let controller = text(event, "/reportingComponent");
    if controller.is_empty() {
        errors.push(FieldError::required("reportingComponent", ""));
    }
    checks::named(
        names::qualified_name_errors,
        controller,
        "reportingComponent",
        errors,
    );
    for field in ["reportingInstance", "action", "reason"] {
        let value = text(event, &format!("/{field}"));
        if value.is_empty() {
            errors.push(FieldError::required(field, ""));
        }
        too_long(value, FIELD_LENGTH_MAX, field, errors);
    }
    too_long(
        text(event, "/message"),
        MESSAGE_LENGTH_MAX,
        "message",
        errors,
    );
}

fn too_long(value: &str, max: usize, field: &str, errors: &mut Vec<FieldError>) {
    if value.len() > max {
        errors.push(FieldError::invalid(
            field,
            &json!(""),
            &format!("can have at most {max} characters"),
        ));
    }
}

fn source(event: &Value) -> String {
    let component = first_set(
        text(event, "/source/component"),
        text(event, "/reportingComponent"),
    );
    match first_set(
        text(event, "/source/host"),
        text(event, "/reportingInstance"),
    ) {
        "" => component.to_owned(),
        host => format!("{component}, {host}"),
    }
}

#[cfg(test)]
mod tests {
    use expect_test::expect;

    use crate::catalog::kind;
    use crate::catalog::testing::{invalid, row};

    #[test]
    fn the_row_shows_what_happened_and_when() {
        expect!["60s | Warning | BackOff | pod/p | spec.containers{a} | kubelet, n1 | Back-off restarting | 5m | 3 | p.1"].assert_eq(&row(
            kind("", "events"),
            "{metadata: {name: p.1}, firstTimestamp: '2026-01-01T00:00:00Z', lastTimestamp: '2026-01-01T00:04:00Z', count: 3,
              type: Warning, reason: BackOff, message: 'Back-off restarting ', involvedObject: {kind: Pod, name: p,
              fieldPath: 'spec.containers{a}'}, source: {component: kubelet, host: n1}}",
        ));
        expect!["2m | Normal | Scheduled | pod/p |  | default-scheduler |  | 4m | 2 | p.2"].assert_eq(&row(
            kind("", "events"),
            "{metadata: {name: p.2}, eventTime: '2026-01-01T00:01:00.000000Z', type: Normal, reason: Scheduled,
              reportingComponent: default-scheduler, involvedObject: {kind: Pod, name: p},
              series: {count: 2, lastObservedTime: '2026-01-01T00:03:00.000000Z'}}",
        ));
    }

    #[test]
    fn an_event_is_in_the_namespace_of_its_object() {
        let misplaced = "{metadata: {namespace: a}, involvedObject: {namespace: b}}";
        expect![[
            r#"involvedObject.namespace: Invalid value: "b": does not match event.namespace"#
        ]]
        .assert_eq(&invalid(kind("", "events"), misplaced));
        assert_eq!(
            invalid(
                kind("", "events"),
                "{metadata: {namespace: default}, involvedObject: {kind: Node}}"
            ),
            ""
        );
        assert_eq!(
            invalid(
                kind("", "events"),
                "{metadata: {namespace: a}, involvedObject: {namespace: a}}"
            ),
            ""
        );
    }
}
