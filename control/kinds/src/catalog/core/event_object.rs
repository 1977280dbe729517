//! Event: a report about an object, for people to read. Expires after an hour.

use std::borrow::Cow;

use kontiki_rules::names;
use kontiki_schema::status::FieldError;
use kontiki_schema::typed::core_v1;
use serde_json::{Value, json};

use crate::catalog::json_fields::first_set;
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
        let event = core_v1::Event::of(object);
        let about = event.involved_object().namespace();
        let own = event.metadata().namespace();
        let mut errors = Vec::new();
        let is_new = event.event_time().is_some();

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
            reporter(event, &mut errors);
        }
        errors
    }

    fn columns(&self) -> &'static [Column] {
        &COLUMNS
    }

    fn cells(&self, object: &Value, now: &str) -> Vec<Value> {
        let event = core_v1::Event::of(object);
        let first_time = first_set(
            event.first_timestamp().unwrap_or_default(),
            event.event_time().unwrap_or_default(),
        );
        let series = event.series();
        let (last_time, count) = if series.is_present() {
            (
                series.last_observed_time().unwrap_or_default(),
                series.count(),
            )
        } else {
            // A single event of the newer API has no count.
            let count = Some(event.count()).filter(|count| *count != 0);
            (
                first_set(event.last_timestamp().unwrap_or_default(), first_time),
                count.unwrap_or(1),
            )
        };

        let kind = event.involved_object().kind().to_lowercase();
        let target = match event.involved_object().name() {
            "" => kind,
            name => format!("{kind}/{name}"),
        };

        vec![
            age::since(last_time, now).into(),
            event.type_().into(),
            event.reason().into(),
            target.into(),
            event.involved_object().field_path().into(),
            source(event).into(),
            event.message().trim().into(),
            age::since(first_time, now).into(),
            count.into(),
            name_cell(object),
        ]
    }

    fn selectable_fields(&self, object: &Value) -> Vec<(Cow<'static, str>, String)> {
        let event = core_v1::Event::of(object);
        let about = event.involved_object();
        let component = first_set(event.source().component(), event.reporting_component());
        let fields = [
            ("involvedObject.kind", about.kind()),
            ("involvedObject.namespace", about.namespace()),
            ("involvedObject.name", about.name()),
            ("involvedObject.uid", about.uid()),
            ("involvedObject.apiVersion", about.api_version()),
            ("involvedObject.resourceVersion", about.resource_version()),
            ("involvedObject.fieldPath", about.field_path()),
            ("reason", event.reason()),
            ("reportingComponent", event.reporting_component()),
            ("source", component),
            ("type", event.type_()),
        ];
        fields
            .map(|(name, value)| (name.into(), value.to_owned()))
            .into()
    }

    fn default(&self, object: &mut Value) {
        // Upstream always returns these fields, and Go clients rely on them.
        let mut event = core_v1::Event::edit(object);
        event.reporting_component().set_default("");
        event.reporting_instance().set_default("");
        event.source().create();
    }
}

fn reporter(event: core_v1::Event<'_>, errors: &mut Vec<FieldError>) {
    let controller = event.reporting_component();
    if controller.is_empty() {
        errors.push(FieldError::required("reportingComponent", ""));
    }
    checks::named(
        names::qualified_name_errors,
        controller,
        "reportingComponent",
        errors,
    );

    for (field, value) in [
        ("reportingInstance", event.reporting_instance()),
        ("action", event.action()),
        ("reason", event.reason()),
    ] {
        if value.is_empty() {
            errors.push(FieldError::required(field, ""));
        }
        too_long(value, FIELD_LENGTH_MAX, field, errors);
    }
    too_long(event.message(), MESSAGE_LENGTH_MAX, "message", errors);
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

fn source(event: core_v1::Event<'_>) -> String {
    let component = first_set(event.source().component(), event.reporting_component());
    match first_set(event.source().host(), event.reporting_instance()) {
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
