//! Validation of probes and lifecycle hooks.

use kontiki_rules::names;
use kontiki_schema::status::FieldError;
use serde_json::{Value, json};

use crate::catalog::field_rules::{enumerated, port_error, required};
use crate::catalog::{checks, json_fields};

/// Validates a probe, if there is one.
pub(super) fn probe(probe: &Value, kind: &str, path: &str, errors: &mut Vec<FieldError>) {
    if !probe.is_object() {
        return;
    }
    handler(
        probe,
        &["exec", "httpGet", "tcpSocket", "grpc"],
        path,
        errors,
    );
    for field in [
        "initialDelaySeconds",
        "timeoutSeconds",
        "periodSeconds",
        "successThreshold",
        "failureThreshold",
    ] {
        if let Some(number) = probe.get(field).and_then(Value::as_i64)
            && number < 0
        {
            let detail = "must be greater than or equal to 0";
            errors.push(FieldError::invalid(
                format!("{path}.{field}"),
                &json!(number),
                detail,
            ));
        }
    }
    if kind != "readinessProbe"
        && let Some(number) = json_fields::integer(probe, "/successThreshold")
        && number != 1
    {
        errors.push(FieldError::invalid(
            format!("{path}.successThreshold"),
            &json!(number),
            "must be 1",
        ));
    }
}

/// Validates the lifecycle hooks of a container in the pod `spec`.
pub(super) fn hooks(spec: &Value, container: &Value, path: &str, errors: &mut Vec<FieldError>) {
    let grace_period_s = json_fields::integer(spec, "/terminationGracePeriodSeconds");
    for name in ["postStart", "preStop"] {
        let (hook, path) = (
            &container["lifecycle"][name],
            format!("{path}.lifecycle.{name}"),
        );
        if hook.is_object() {
            handler(
                hook,
                &["exec", "httpGet", "tcpSocket", "sleep"],
                &path,
                errors,
            );
        }
        if let (Some(seconds), Some(most)) =
            (json_fields::integer(hook, "/sleep/seconds"), grace_period_s)
            && !(0..=most).contains(&seconds)
        {
            let detail = format!(
                "must be non-negative and less than terminationGracePeriodSeconds ({most})"
            );
            errors.push(FieldError::invalid(
                format!("{path}.sleep"),
                &json!(seconds),
                &detail,
            ));
        }
    }
}

/// There must be exactly one handler.
fn handler(object: &Value, kinds: &[&str], path: &str, errors: &mut Vec<FieldError>) {
    let given = kinds
        .iter()
        .filter(|kind| object.get(**kind).is_some_and(Value::is_object));
    let mut count = 0;
    for kind in given {
        let (action, path) = (&object[*kind], format!("{path}.{kind}"));
        count += 1;
        if count > 1 {
            errors.push(FieldError::forbidden(
                path,
                "may not specify more than 1 handler type",
            ));
            continue;
        }
        match *kind {
            "exec" if json_fields::items(action, "/command").is_empty() => {
                errors.push(FieldError::required(format!("{path}.command"), ""));
            }
            "httpGet" => {
                required(action, "path", &path, errors);
                enumerated(action, &path, "scheme", &["HTTP", "HTTPS"], errors);
                port(action, &path, errors);
            }
            "tcpSocket" | "grpc" => port(action, &path, errors),
            _ => {}
        }
    }
    if count == 0 {
        errors.push(FieldError::required(path, "must specify a handler type"));
    }
}

/// The port is a number or the name of a container port.
fn port(action: &Value, path: &str, errors: &mut Vec<FieldError>) {
    let path = format!("{path}.port");
    match &action["port"] {
        Value::String(name) => checks::named(names::port_name_errors, name, path, errors),
        number => errors.extend(port_error(&path, number.as_i64().unwrap_or(0))),
    }
}

#[cfg(test)]
mod tests {
    use expect_test::expect;

    use crate::catalog::kind;
    use crate::catalog::testing::invalid;

    #[test]
    fn a_probe_needs_exactly_one_handler() {
        expect![[r#"
            spec.containers[0].livenessProbe.httpGet.port: Invalid value: 0: must be between 1 and 65535, inclusive
            spec.containers[0].livenessProbe.successThreshold: Invalid value: 2: must be 1
            spec.containers[0].readinessProbe: Required value: must specify a handler type
            spec.containers[0].startupProbe.exec.command: Required value
            spec.containers[0].startupProbe.tcpSocket: Forbidden: may not specify more than 1 handler type
            spec.containers[0].startupProbe.periodSeconds: Invalid value: -1: must be greater than or equal to 0
            spec.containers[0].lifecycle.preStop: Required value: must specify a handler type"#]]
        .assert_eq(&invalid(
            kind("", "pods"),
            "{spec: {containers: [{name: a, image: b, livenessProbe: {successThreshold: 2, httpGet: {port: 0}},
              readinessProbe: {}, startupProbe: {exec: {}, tcpSocket: {port: web}, periodSeconds: -1},
              lifecycle: {preStop: {}}}]}}",
        ));
    }
}
