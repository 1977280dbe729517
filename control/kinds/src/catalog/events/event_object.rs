//! Event in `events.k8s.io/v1`: the same stored objects as in `v1`, with other names for some
//! fields and stricter rules.

use std::borrow::Cow;

use kontiki_schema::status::FieldError;
use kontiki_schema::typed::events_v1;
use serde_json::{Value, json};

use crate::catalog::core;
use crate::catalog::json_fields::{is_set, remove, set};
use crate::catalog::{Column, Strategy, checks};

/// Names in this version and in `v1`, which is the stored one.
const RENAMED: [(&str, &str); 7] = [
    ("regarding", "involvedObject"),
    ("note", "message"),
    ("reportingController", "reportingComponent"),
    ("deprecatedSource", "source"),
    ("deprecatedFirstTimestamp", "firstTimestamp"),
    ("deprecatedLastTimestamp", "lastTimestamp"),
    ("deprecatedCount", "count"),
];
/// Upstream reports the names of its internal type, which are mostly those of `v1`.
const IMMUTABLE: [(&str, &str); 13] = [
    ("regarding", "involvedObject"),
    ("reason", "reason"),
    ("note", "message"),
    ("deprecatedSource", "source"),
    ("deprecatedFirstTimestamp", "firstTimestamp"),
    ("deprecatedLastTimestamp", "lastTimestamp"),
    ("deprecatedCount", "count"),
    ("type", "type"),
    ("eventTime", "eventTime"),
    ("action", "action"),
    ("related", "related"),
    ("reportingController", "reportingController"),
    ("reportingInstance", "reportingInstance"),
];

#[derive(Debug)]
pub(crate) struct EventObject;

impl EventObject {
    fn stored(object: &Value) -> Value {
        let mut stored = object.clone();
        Self.convert_to_storage(&mut stored);
        stored
    }
}

impl Strategy for EventObject {
    fn default(&self, object: &mut Value) {
        events_v1::Event::edit(object).deprecated_source().create();
    }

    fn has_generation(&self) -> bool {
        false
    }

    fn allows_create_on_update(&self) -> bool {
        true
    }

    fn propagates_deletion(&self) -> bool {
        false
    }

    fn storage_ttl_s(&self) -> Option<i64> {
        core::event_object::EventObject.storage_ttl_s()
    }

    fn is_converted(&self) -> bool {
        true
    }

    fn convert_from_storage(&self, object: &mut Value) {
        for (here, stored) in RENAMED {
            if let Some(value) = remove(object, stored) {
                set(object, "", here, value);
            }
        }
        set(object, "", "apiVersion", "events.k8s.io/v1");
    }

    fn convert_to_storage(&self, object: &mut Value) {
        for (here, stored) in RENAMED {
            if let Some(value) = remove(object, here) {
                set(object, "", stored, value);
            }
        }
        set(object, "", "apiVersion", "v1");
    }

    fn validate(&self, object: &Value) -> Vec<FieldError> {
        let mut errors = core::event_object::EventObject.validate(&Self::stored(object));
        for error in errors
            .iter_mut()
            .filter(|error| error.field == "reportingComponent")
        {
            error.field = "reportingController".to_owned();
        }
        errors
    }

    fn validate_create(&self, object: &Value) -> Vec<FieldError> {
        let event = events_v1::Event::of(object);
        let mut errors = series(event);
        if event.event_time().is_none() {
            errors.push(FieldError::required("eventTime", ""));
        }
        let kind = event.type_();
        if !matches!(kind, "Normal" | "Warning") {
            errors.push(FieldError::invalid(
                "type",
                &json!(""),
                &format!("has invalid value: {kind}"),
            ));
        }

        for (here, field) in RENAMED
            .into_iter()
            .filter(|(here, _)| here.starts_with("deprecated"))
        {
            let is_zero = object
                .get(here)
                .is_some_and(|value| value.as_i64() == Some(0));
            if is_set(object, &format!("/{here}")) && !is_zero {
                // Upstream reports the field under its name in `v1`.
                errors.push(FieldError::invalid(field, &json!(""), "needs to be unset"));
            }
        }
        errors
    }

    /// Only the series may grow.
    fn validate_update(&self, new: &Value, old: &Value) -> Vec<FieldError> {
        let new = events_v1::Event::of(new);
        let old = events_v1::Event::of(old);
        let mut errors = if new.series() == old.series() {
            Vec::new()
        } else {
            series(new)
        };

        for (here, field) in IMMUTABLE {
            errors.extend(
                checks::immutable(new.json(), old.json(), &[here])
                    .into_iter()
                    .map(|mut error| {
                        error.field = field.to_owned();
                        error
                    }),
            );
        }
        errors
    }

    fn columns(&self) -> &[Column] {
        core::event_object::EventObject.columns()
    }

    fn cells(&self, object: &Value, now: &str) -> Vec<Value> {
        core::event_object::EventObject.cells(&Self::stored(object), now)
    }

    /// Returns the fields by the names of both versions.
    fn selectable_fields(&self, object: &Value) -> Vec<(Cow<'static, str>, String)> {
        let mut fields = core::event_object::EventObject.selectable_fields(&Self::stored(object));
        let renamed = |(name, value): &(Cow<'static, str>, String)| match name
            .strip_prefix("involvedObject.")
        {
            Some(field) => Some((format!("regarding.{field}").into(), value.clone())),
            None => (name == "reportingComponent")
                .then(|| ("reportingController".into(), value.clone())),
        };
        fields.extend(fields.iter().filter_map(renamed).collect::<Vec<_>>());
        fields
    }
}

fn series(event: events_v1::Event<'_>) -> Vec<FieldError> {
    let mut errors = Vec::new();
    let series = event.series();
    if series.is_present() {
        if series.count() < 2 {
            errors.push(FieldError::invalid(
                "series.count",
                &json!(""),
                "should be at least 2",
            ));
        }
        if series.last_observed_time().is_none() {
            errors.push(FieldError::required("series.lastObservedTime", ""));
        }
    }
    errors
}

#[cfg(test)]
mod tests {
    use expect_test::expect;

    use crate::catalog::kind;
    use crate::catalog::testing::{lines, object, row};

    const EVENT: &str = "{kind: Event, apiVersion: events.k8s.io/v1, metadata: {name: a, namespace: n1}, regarding: {kind: Pod, name: p},
      note: hello, reason: Started, type: Normal, eventTime: '2026-01-01T00:04:00.000000Z', action: Start,
      reportingController: a.b/c, reportingInstance: c-1}";

    #[test]
    fn both_versions_show_the_same_event() {
        let strategy = &kind("events.k8s.io", "events").strategy;
        let mut event = object(EVENT);
        strategy.convert_to_storage(&mut event);
        assert_eq!(
            (&event["apiVersion"], &event["message"]),
            (&"v1".into(), &"hello".into())
        );
        assert_eq!(
            row(kind("", "events"), &event.to_string()),
            row(kind("events.k8s.io", "events"), EVENT)
        );

        strategy.convert_from_storage(&mut event);
        assert_eq!(event, object(EVENT));
    }

    #[test]
    fn events_are_selected_by_the_fields_of_this_version() {
        let fields = kind("events.k8s.io", "events")
            .strategy
            .selectable_fields(&object(EVENT));
        for (name, value) in [
            ("regarding.name", "p"),
            ("reportingController", "a.b/c"),
            ("reason", "Started"),
        ] {
            assert!(fields.contains(&(name.into(), value.to_owned())), "{name}");
        }
    }

    #[test]
    fn deprecated_fields_are_refused() {
        let strategy = &kind("events.k8s.io", "events").strategy;
        assert_eq!(lines(&strategy.validate_create(&object(EVENT))), "");
        expect![[r#"
            series.count: Invalid value: "": should be at least 2
            series.lastObservedTime: Required value
            eventTime: Required value
            type: Invalid value: "": has invalid value: 
            count: Invalid value: "": needs to be unset"#]]
        .assert_eq(&lines(
            &strategy.validate_create(&object("{deprecatedCount: 1, series: {}}")),
        ));
    }

    #[test]
    fn only_the_series_can_change() {
        let strategy = &kind("events.k8s.io", "events").strategy;
        let changed = object(&EVENT.replace("hello", "bye"));
        assert_eq!(
            lines(&strategy.validate_update(&changed, &object(EVENT))),
            "message: Invalid value: \"bye\": field is immutable"
        );
    }
}
