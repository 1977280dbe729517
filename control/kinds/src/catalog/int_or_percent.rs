//! Fields that hold a number of pods or a percentage of them, such as `maxUnavailable`.

use kontiki_schema::status::FieldError;
use serde_json::Value;

/// Validates that the value is a percentage or at least 0.
pub(crate) fn validate(value: &Value, path: &str, errors: &mut Vec<FieldError>) {
    let detail = match value {
        Value::String(text) if percent(text).is_none() => {
            "a valid percent string must be a numeric string followed by an ending '%' (e.g. '1%',  or '93%', regex \
             used for validation is '[0-9]+%')"
        }
        Value::Number(number) if number.as_i64().is_none_or(|number| number < 0) => {
            "must be greater than or equal to 0"
        }
        _ => return,
    };
    errors.push(FieldError::invalid(path, value, detail));
}

/// Validates that a percentage is at most 100%.
pub(crate) fn at_most_all(value: &Value, path: &str, errors: &mut Vec<FieldError>) {
    if value
        .as_str()
        .and_then(percent)
        .is_some_and(|percent| percent > 100)
    {
        errors.push(FieldError::invalid(
            path,
            value,
            "must not be greater than 100%",
        ));
    }
}

/// Whether the value is 0, `0%` or not a number.
pub(crate) fn is_zero(value: &Value) -> bool {
    match value {
        Value::String(text) => percent(text).or_else(|| text.parse().ok()).unwrap_or(0) == 0,
        other => other.as_i64().unwrap_or(0) == 0,
    }
}

/// The value as shown in a table cell, or `absent`.
pub(crate) fn shown(value: &Value, absent: &str) -> String {
    match value {
        Value::String(text) => text.clone(),
        Value::Number(number) => number.to_string(),
        _ => absent.to_owned(),
    }
}

fn percent(text: &str) -> Option<u64> {
    let digits = text
        .strip_suffix('%')
        .filter(|digits| digits.bytes().all(|b| b.is_ascii_digit()))?;
    // More than fits is still more than 100%.
    (!digits.is_empty()).then(|| digits.parse().unwrap_or(u64::MAX))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn numbers_and_percentages_are_validated() {
        for (value, valid, zero) in [
            (json!(0), true, true),
            (json!(3), true, false),
            (json!(-1), false, false),
            (json!("0%"), true, true),
            (json!("25%"), true, false),
            (json!("%"), false, true),
            (json!("101%"), false, false),
            (json!("5"), false, false),
        ] {
            let mut errors = Vec::new();
            validate(&value, "f", &mut errors);
            at_most_all(&value, "f", &mut errors);
            assert_eq!(
                (errors.is_empty(), is_zero(&value)),
                (valid, zero),
                "{value}"
            );
        }
    }
}
