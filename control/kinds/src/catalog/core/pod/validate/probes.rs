//! Validation of probes and lifecycle hooks.

use kontiki_rules::keywords;
use kontiki_rules::names;
use kontiki_schema::status::FieldError;
use kontiki_schema::typed::core_v1;
use serde_json::{Value, json};

use crate::catalog::checks;
use crate::catalog::field_rules::{enumerated, none_negative, port_error, required};

keywords! {
    /// The probes of a container, by their fields.
    pub(super) enum ProbeKind {
        Liveness = "livenessProbe",
        Readiness = "readinessProbe",
        Startup = "startupProbe",
    }
}

/// Validates a probe, if there is one.
pub(super) fn probe(
    probe: core_v1::Probe<'_>,
    kind: ProbeKind,
    path: &str,
    errors: &mut Vec<FieldError>,
) {
    if !probe.is_present() {
        return;
    }

    handler(
        probe,
        &["exec", "httpGet", "tcpSocket", "grpc"],
        path,
        errors,
    );

    let numbers = [
        ("initialDelaySeconds", probe.initial_delay_seconds()),
        ("timeoutSeconds", probe.timeout_seconds()),
        ("periodSeconds", probe.period_seconds()),
        ("successThreshold", probe.success_threshold()),
        ("failureThreshold", probe.failure_threshold()),
    ];
    none_negative(numbers, path, errors);

    let number = probe.success_threshold();
    if kind != ProbeKind::Readiness && number != 1 {
        errors.push(FieldError::invalid(
            format!("{path}.successThreshold"),
            &json!(number),
            "must be 1",
        ));
    }
}

/// Validates the lifecycle hooks of a container in the pod `spec`.
pub(super) fn hooks(
    spec: core_v1::PodSpec<'_>,
    container: core_v1::Container<'_>,
    path: &str,
    errors: &mut Vec<FieldError>,
) {
    let grace_period_s = spec.termination_grace_period_seconds();
    for (name, hook) in [
        ("postStart", container.lifecycle().post_start()),
        ("preStop", container.lifecycle().pre_stop()),
    ] {
        let path = format!("{path}.lifecycle.{name}");
        if hook.is_present() {
            // The actions that `handler` looks into are the same in hooks and probes.
            handler(
                core_v1::Probe::of(hook.json()),
                &["exec", "httpGet", "tcpSocket", "sleep"],
                &path,
                errors,
            );
        }

        if let (Some(seconds), Some(most)) = (
            hook.sleep().present().map(|sleep| sleep.seconds()),
            grace_period_s,
        ) && !(0..=most).contains(&seconds)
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
fn handler(object: core_v1::Probe<'_>, kinds: &[&str], path: &str, errors: &mut Vec<FieldError>) {
    let given = kinds
        .iter()
        .filter(|kind| object.json().get(**kind).is_some_and(Value::is_object));
    let mut count = 0;
    for kind in given {
        let path = format!("{path}.{kind}");
        count += 1;
        if count > 1 {
            errors.push(FieldError::forbidden(
                path,
                "may not specify more than 1 handler type",
            ));
            continue;
        }

        match *kind {
            "exec" if object.exec().command().is_empty() => {
                errors.push(FieldError::required(format!("{path}.command"), ""));
            }
            "httpGet" => {
                let action = object.http_get();
                required(action.path(), format_args!("{path}.path"), errors);
                enumerated(
                    action.scheme(),
                    &["HTTP", "HTTPS"],
                    format_args!("{path}.scheme"),
                    errors,
                );
                port(action.port(), &path, errors);
            }
            "tcpSocket" => port(object.tcp_socket().port(), &path, errors),
            "grpc" => port(&object.grpc().port().into(), &path, errors),
            _ => {}
        }
    }

    if count == 0 {
        errors.push(FieldError::required(path, "must specify a handler type"));
    }
}

/// The port is a number or the name of a container port.
fn port(port: &Value, path: &str, errors: &mut Vec<FieldError>) {
    let path = format!("{path}.port");
    match port {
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
