//! Validation of text that ends up in a pod's files or in other programs' output, and of the number
//! of host ports.
//!
//! Stored pods and templates may break these rules, and must stay writable. So they are errors only
//! for a new pod, whose fields cannot change later, and warnings for a template.

use std::collections::HashSet;

use kontiki_rules::names;
use kontiki_rules::network::limits::HELD_PORTS_MAX;
use kontiki_rules::text::is_plain;
use kontiki_schema::status::FieldError;
use kontiki_schema::typed::core_v1;
use serde_json::json;

use crate::catalog::checks;

/// The kernel's limit.
const HOSTNAME_SIZE_MAX: usize = 64;

/// Validates the pod spec at `path`.
pub(crate) fn new_pod_spec(spec: core_v1::PodSpec<'_>, path: &str) -> Vec<FieldError> {
    let mut errors = Vec::new();
    hostname_override(spec, &format!("{path}.hostnameOverride"), &mut errors);

    for (index, option) in spec.dns_config().options().iter().enumerate() {
        let fields = [
            ("name", option.name()),
            ("value", option.value().unwrap_or_default()),
        ];
        for (field, text) in fields.into_iter().filter(|(_, text)| !is_plain(text)) {
            let path = format!("{path}.dnsConfig.options[{index}].{field}");
            errors.push(FieldError::invalid(
                path,
                &json!(text),
                "must not contain control characters",
            ));
        }
    }

    let mut seen = HashSet::new();
    for (index, gate) in spec.scheduling_gates().iter().enumerate() {
        let name = gate.name();
        let path = format!("{path}.schedulingGates[{index}]");
        checks::named(
            names::qualified_name_errors,
            name,
            path.clone(),
            &mut errors,
        );
        if !seen.insert(name) {
            errors.push(FieldError::duplicate(path, &json!(name)));
        }
    }

    // On the host network, the pod's programs open the ports themselves.
    if !spec.host_network() {
        let containers = spec.init_containers().iter().chain(spec.containers());
        let ports = containers.flat_map(|container| container.ports());
        let count = ports.filter(|port| port.host_port() > 0).count();
        errors.extend(checks::at_most(
            count,
            HELD_PORTS_MAX,
            "host ports",
            &format!("{path}.containers"),
        ));
    }
    errors
}

fn hostname_override(spec: core_v1::PodSpec<'_>, path: &str, errors: &mut Vec<FieldError>) {
    let name = spec.hostname_override().unwrap_or_default();
    if name.is_empty() {
        return;
    }

    let others = [
        (
            "setHostnameAsFQDN",
            spec.set_hostname_as_fqdn() == Some(true),
        ),
        ("hostNetwork", spec.host_network()),
    ];
    for (other, _) in others.into_iter().filter(|(_, is_true)| *is_true) {
        errors.push(FieldError::forbidden(
            path,
            &format!("may not be specified when {other} is true"),
        ));
    }

    if name.len() > HOSTNAME_SIZE_MAX {
        errors.push(FieldError::too_long(path, HOSTNAME_SIZE_MAX));
    }
    checks::named(names::dns1123_subdomain, name, path, errors);
}

#[cfg(test)]
mod tests {
    use crate::catalog::testing::{created_value, invalid};
    use crate::catalog::{Target, kind};

    #[test]
    fn new_pods_are_refused_while_stored_ones_stay_writable_and_templates_warn() {
        let ports = Vec::from_iter(
            (1..=1001).map(|port| format!("{{containerPort: 1, hostPort: {port}}}")),
        )
        .join(", ");
        for (fields, expected) in [
            (
                r#"hostnameOverride: "a\n192.0.2.9 b""#,
                "spec.hostnameOverride: Invalid value",
            ),
            (
                &format!("hostnameOverride: {}.a", "a".repeat(63)),
                "spec.hostnameOverride: Too long",
            ),
            (
                "hostnameOverride: a, hostNetwork: true",
                "spec.hostnameOverride: Forbidden",
            ),
            (
                r#"dnsConfig: {options: [{name: a, value: "1\nsearch b"}]}"#,
                "spec.dnsConfig.options[0].value: Invalid",
            ),
            (
                r#"schedulingGates: [{name: "a\nb"}]"#,
                "spec.schedulingGates[0]: Invalid value",
            ),
            (
                "schedulingGates: [{name: a}, {name: a}]",
                "spec.schedulingGates[1]: Duplicate value",
            ),
            (
                &format!("initContainers: [{{name: i, image: i, ports: [{ports}]}}]"),
                "spec.containers: Too many: 1001",
            ),
        ] {
            let (pods, pod) = (
                kind("", "pods"),
                format!("{{spec: {{{fields}, containers: [{{name: c, image: i}}]}}}}"),
            );
            assert!(
                invalid(pods, &pod).starts_with(expected),
                "{expected}: {}",
                invalid(pods, &pod)
            );
            let stored = created_value(pods, &pod);
            assert_eq!(
                pods.strategy
                    .validate_change(&stored, &stored, Target::Main),
                []
            );
            let templates = kind("", "podtemplates");
            let warnings = templates
                .strategy
                .warnings(&created_value(templates, &format!("{{template: {pod}}}")));
            assert!(
                warnings.iter().any(|warning| warning.contains(expected)),
                "{expected}: {warnings:?}"
            );
        }
    }
}
