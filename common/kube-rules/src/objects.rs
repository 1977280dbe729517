//! Reads what the API serves into the types of `k8s-openapi`.
//!
//! Those require the `lastTransitionTime` of a condition. Kubernetes does not for a Service or a
//! ServiceCIDR, and a Go client that sets none sends `null`.

use serde::de::DeserializeOwned;
use serde_json::Value;

/// Go's zero `time.Time`, which is what its clients read for `null`.
const ZERO_TIME: &str = "0001-01-01T00:00:00Z";

/// Parses an object or a list, also if one of its conditions has no time.
pub fn parse<K: DeserializeOwned>(json: &str) -> serde_json::Result<K> {
    serde_json::from_str(json).or_else(|_| {
        let mut object: Value = serde_json::from_str(json)?;
        complete_conditions(&mut object);
        // Through text, because reading a `Value` would compile a second parser.
        serde_json::from_str(&object.to_string())
    })
}

fn complete_conditions(value: &mut Value) {
    match value {
        Value::Array(items) => items.iter_mut().for_each(complete_conditions),
        Value::Object(fields) => {
            let conditions = fields.get_mut("conditions").and_then(Value::as_array_mut);
            for condition in conditions.into_iter().flatten() {
                if condition.is_object() && condition["lastTransitionTime"].is_null() {
                    condition["lastTransitionTime"] = ZERO_TIME.into();
                }
            }

            fields.values_mut().for_each(complete_conditions);
        }
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::core::v1::Service;
    use serde_json::json;

    use super::*;

    #[test]
    fn a_condition_without_a_time_gets_the_zero_time() {
        let time = "2026-01-01T00:00:00Z";
        let conditions = json!([{}, {"lastTransitionTime": null}, {"lastTransitionTime": time}]);
        let text = json!({"status": {"conditions": conditions}}).to_string();

        let service: Service = parse(&text).unwrap();

        let conditions = service.status.unwrap().conditions.unwrap();
        let times = conditions.iter().map(|it| json!(it.last_transition_time));
        assert_eq!(times.collect::<Vec<_>>(), [ZERO_TIME, ZERO_TIME, time]);
    }

    #[test]
    fn a_field_of_another_type_stays_an_error() {
        let error = parse::<Service>(r#"{"status": {"conditions": [1]}}"#).unwrap_err();
        assert!(error.to_string().starts_with("invalid type"), "{error}");
    }
}
