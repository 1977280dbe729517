//! Validation of containers: names, images, ports, mounts and resources.

use std::collections::HashSet;

use kontiki_rules::keywords;
use kontiki_rules::keywords::Keyword;
use kontiki_rules::names;
use kontiki_schema::status::FieldError;
use kontiki_schema::typed::{Items, core_v1};
use serde_json::json;

use super::probes::ProbeKind;
use super::{environment, probes, resources, security, volumes};
use crate::catalog::checks;
use crate::catalog::core::pod::types::{ContainerList, is_sidecar};
use crate::catalog::field_rules::{enumerated, port_error, required};
use crate::limits;

keywords! {
    /// In which directions the mounts below a volume are passed on.
    enum MountPropagation {
        Bidirectional,
        HostToContainer,
        None,
    }
}

/// Validates all containers of the pod spec at `path`.
pub(super) fn containers(
    spec: core_v1::PodSpec<'_>,
    path: &str,
    volume_names: &HashSet<&str>,
    errors: &mut Vec<FieldError>,
) {
    let mut seen = HashSet::new();
    if spec.containers().is_empty() {
        errors.push(FieldError::required(format!("{path}.containers"), ""));
    }

    for &list in ContainerList::ALL {
        for (index, item) in list.of(spec).iter().enumerate() {
            let path = format!("{path}.{}[{index}]", list.name());
            container(item, &path, volume_names, errors);
            probes::hooks(spec, item, &path, errors);
            security::proc_mount(spec, item, &path, errors);
            resources::resize_policies(spec, item, &path, errors);

            let name = item.name();
            if !name.is_empty() && !seen.insert(name) {
                errors.push(FieldError::duplicate(format!("{path}.name"), &json!(name)));
            }
            restart_rules(item, &path, errors);
            if list == ContainerList::Init {
                init_rules(item, &path, errors);
            }
        }
    }

    // An ephemeral container cannot target another one.
    let targets = seen.clone();
    for (index, item) in spec.ephemeral_containers().iter().enumerate() {
        let path = format!("{path}.ephemeralContainers[{index}]");
        container(item.common(), &path, volume_names, errors);
        security::proc_mount(spec, item.common(), &path, errors);
        let target = item.target_container_name();
        if !target.is_empty() && !targets.contains(target) {
            errors.push(FieldError::not_found(
                format!("{path}.targetContainerName"),
                &json!(target),
            ));
        }

        let name = item.name();
        if !name.is_empty() && !seen.insert(name) {
            errors.push(FieldError::duplicate(format!("{path}.name"), &json!(name)));
        }
        ephemeral_rules(item, &path, errors);
    }

    host_ports(spec, path, errors);
}

/// The pod must not depend on an ephemeral container.
fn ephemeral_rules(
    container: core_v1::EphemeralContainer<'_>,
    path: &str,
    errors: &mut Vec<FieldError>,
) {
    let detail = "cannot be set for an Ephemeral Container";
    let fields = [
        ("ports", !container.ports().is_empty()),
        ("resources", container.resources().is_set()),
        ("resizePolicy", !container.resize_policy().is_empty()),
        (
            "restartPolicy",
            container
                .restart_policy()
                .is_some_and(|policy| !policy.is_empty()),
        ),
        (
            "restartPolicyRules",
            !container.restart_policy_rules().is_empty(),
        ),
        ("livenessProbe", container.liveness_probe().is_set()),
        ("readinessProbe", container.readiness_probe().is_set()),
        ("startupProbe", container.startup_probe().is_set()),
        ("lifecycle", container.lifecycle().is_set()),
    ];
    for (field, _) in fields.into_iter().filter(|(_, is_set)| *is_set) {
        errors.push(FieldError::forbidden(format!("{path}.{field}"), detail));
    }

    for (index, mount) in container.volume_mounts().iter().enumerate() {
        for (field, sub_path) in [
            ("subPath", mount.sub_path()),
            ("subPathExpr", mount.sub_path_expr()),
        ] {
            if !sub_path.is_empty() {
                errors.push(FieldError::forbidden(
                    format!("{path}.volumeMounts[{index}].{field}"),
                    detail,
                ));
            }
        }
    }
}

fn container(
    container: core_v1::Container<'_>,
    path: &str,
    volume_names: &HashSet<&str>,
    errors: &mut Vec<FieldError>,
) {
    let name = container.name();
    checks::required_name(names::dns1123_label, name, format!("{path}.name"), errors);

    let image = container.image();
    if image.trim().is_empty() {
        errors.push(FieldError::required(format!("{path}.image"), ""));
    } else if image.trim() != image {
        let detail = "must not have leading or trailing whitespace";
        errors.push(FieldError::invalid(
            format!("{path}.image"),
            &json!(image),
            detail,
        ));
    }

    enumerated(
        container.termination_message_policy(),
        &["File", "FallbackToLogsOnError"],
        format_args!("{path}.terminationMessagePolicy"),
        errors,
    );
    enumerated(
        container.image_pull_policy(),
        &["Always", "IfNotPresent", "Never"],
        format_args!("{path}.imagePullPolicy"),
        errors,
    );

    ports(container.ports(), &format!("{path}.ports"), errors);
    environment::variables(container.env(), &format!("{path}.env"), errors);
    environment::sources(container.env_from(), &format!("{path}.envFrom"), errors);
    mounts(
        container,
        &format!("{path}.volumeMounts"),
        volume_names,
        errors,
    );
    resources::requirements(container.resources(), &format!("{path}.resources"), errors);
    security::container(
        container.security_context(),
        &format!("{path}.securityContext"),
        errors,
    );

    for (kind, probe) in [
        (ProbeKind::Liveness, container.liveness_probe()),
        (ProbeKind::Readiness, container.readiness_probe()),
        (ProbeKind::Startup, container.startup_probe()),
    ] {
        probes::probe(probe, kind, &format!("{path}.{}", kind.name()), errors);
    }
}

fn restart_rules(container: core_v1::Container<'_>, path: &str, errors: &mut Vec<FieldError>) {
    checks::optional_one_of(
        container.restart_policy(),
        &["Always", "Never", "OnFailure"],
        format_args!("{path}.restartPolicy"),
        errors,
    );

    let rules = container.restart_policy_rules();
    if !rules.is_empty() && container.restart_policy().is_none() {
        let detail = "must specify restartPolicy when restart rules are used";
        errors.push(FieldError::required(
            format!("{path}.restartPolicy"),
            detail,
        ));
    }
    if rules.len() > limits::RESTART_RULES_MAX {
        return errors.push(FieldError::too_many(
            format!("{path}.restartPolicyRules"),
            rules.len(),
            limits::RESTART_RULES_MAX,
        ));
    }

    for (index, rule) in rules.iter().enumerate() {
        let path = format!("{path}.restartPolicyRules[{index}]");
        checks::one_of(
            rule.action(),
            &["Restart", "RestartAllContainers"],
            format!("{path}.action"),
            errors,
        );
        checks::one_of(
            rule.exit_codes().operator(),
            &["In", "NotIn"],
            format!("{path}.exitCodes.operator"),
            errors,
        );
    }
}

/// Only sidecars run long enough for probes and hooks.
fn init_rules(container: core_v1::Container<'_>, path: &str, errors: &mut Vec<FieldError>) {
    if is_sidecar(container) {
        return;
    }

    let detail = "may not be set for init containers without restartPolicy=Always";
    for (field, is_set) in [
        ("lifecycle", container.lifecycle().is_set()),
        ("livenessProbe", container.liveness_probe().is_set()),
        ("readinessProbe", container.readiness_probe().is_set()),
        ("startupProbe", container.startup_probe().is_set()),
    ] {
        if is_set {
            errors.push(FieldError::forbidden(format!("{path}.{field}"), detail));
        }
    }
}

fn ports(ports: Items<'_, core_v1::ContainerPort<'_>>, path: &str, errors: &mut Vec<FieldError>) {
    let mut seen = HashSet::new();
    for (index, port) in ports.iter().enumerate() {
        let path = format!("{path}[{index}]");
        let name = port.name();
        if !name.is_empty() {
            if names::port_name(name).is_some() {
                checks::named(
                    names::port_name_errors,
                    name,
                    format!("{path}.name"),
                    errors,
                );
            } else if !seen.insert(name) {
                errors.push(FieldError::duplicate(format!("{path}.name"), &json!(name)));
            }
        }

        match port.container_port() {
            0 => errors.push(FieldError::required(format!("{path}.containerPort"), "")),
            number => errors.extend(port_error(&format!("{path}.containerPort"), number)),
        }
        let host_port = port.host_port();
        if host_port != 0 {
            errors.extend(port_error(&format!("{path}.hostPort"), host_port));
        }
        enumerated(
            port.protocol(),
            &["SCTP", "TCP", "UDP"],
            format_args!("{path}.protocol"),
            errors,
        );
    }
}

/// Host ports must be unique in a pod; on the host's network, every container port is a host port.
fn host_ports(spec: core_v1::PodSpec<'_>, path: &str, errors: &mut Vec<FieldError>) {
    let host_network = spec.host_network();
    let mut seen = HashSet::new();
    for (container_index, container) in spec.containers().iter().enumerate() {
        for (index, port) in container.ports().iter().enumerate() {
            let path = format!("{path}.containers[{container_index}].ports[{index}]");
            let host_port = port.host_port();
            let container_port = port.container_port();
            // Templates leave it to the pod's defaults.
            if host_network && host_port != 0 && host_port != container_port {
                let detail = "must match `containerPort` when `hostNetwork` is true";
                errors.push(FieldError::invalid(
                    format!("{path}.hostPort"),
                    &json!(host_port),
                    detail,
                ));
            }

            let protocol = port.protocol();
            let ip = port.host_ip();
            let taken = format!("{protocol}/{ip}/{host_port}");
            if host_port != 0 && !seen.insert(taken.clone()) {
                errors.push(FieldError::duplicate(
                    format!("{path}.hostPort"),
                    &json!(taken),
                ));
            }
        }
    }
}

fn mounts(
    container: core_v1::Container<'_>,
    path: &str,
    volume_names: &HashSet<&str>,
    errors: &mut Vec<FieldError>,
) {
    let mut seen = HashSet::new();
    for (index, mount) in container.volume_mounts().iter().enumerate() {
        let path = format!("{path}[{index}]");
        required(mount.name(), format_args!("{path}.name"), errors);
        let name = mount.name();
        if !volume_names.contains(name) {
            errors.push(FieldError::not_found(format!("{path}.name"), &json!(name)));
        }

        required(mount.mount_path(), format_args!("{path}.mountPath"), errors);
        let mount_path = mount.mount_path();
        if !mount_path.is_empty() && !seen.insert(mount_path) {
            errors.push(FieldError::invalid(
                format!("{path}.mountPath"),
                &json!(mount_path),
                "must be unique",
            ));
        }

        volumes::relative_path(mount.sub_path(), format_args!("{path}.subPath"), errors);
        if !mount.sub_path().is_empty() && !mount.sub_path_expr().is_empty() {
            let detail = "subPathExpr and subPath are mutually exclusive";
            errors.push(FieldError::invalid(
                format!("{path}.subPathExpr"),
                &json!(mount.sub_path_expr()),
                detail,
            ));
        }
        volumes::relative_path(
            mount.sub_path_expr(),
            format_args!("{path}.subPathExpr"),
            errors,
        );
        submounts(container, mount, &path, errors);
    }
}

/// Validates what happens to the mounts below a volume.
fn submounts(
    container: core_v1::Container<'_>,
    mount: core_v1::VolumeMount<'_>,
    path: &str,
    errors: &mut Vec<FieldError>,
) {
    checks::optional_one_of(
        mount.mount_propagation(),
        MountPropagation::NAMES,
        format_args!("{path}.mountPropagation"),
        errors,
    );
    let propagation = mount.mount_propagation();
    if MountPropagation::Bidirectional.is(propagation)
        && !container.security_context().privileged().unwrap_or(false)
    {
        let detail = "Bidirectional mount propagation is available only to privileged containers";
        errors.push(FieldError::forbidden(
            format!("{path}.mountPropagation"),
            detail,
        ));
    }

    checks::optional_one_of(
        mount.recursive_read_only(),
        &["Disabled", "Enabled", "IfPossible"],
        format_args!("{path}.recursiveReadOnly"),
        errors,
    );
    if !matches!(
        mount.recursive_read_only().unwrap_or_default(),
        "Enabled" | "IfPossible"
    ) {
        return;
    }

    let path = format!("{path}.recursiveReadOnly");
    if !mount.read_only() {
        errors.push(FieldError::forbidden(
            &path,
            "may only be specified when readOnly is true",
        ));
    }
    if propagation.is_some_and(|given| !MountPropagation::None.is(given)) {
        errors.push(FieldError::forbidden(
            path,
            "may only be specified when mountPropagation is None or not specified",
        ));
    }
}

#[cfg(test)]
mod tests {
    use expect_test::expect;

    use crate::catalog::kind;
    use crate::catalog::testing::invalid;

    #[test]
    fn names_images_and_policies_are_validated() {
        expect![[r#"
            spec.containers[0].name: Required value
            spec.containers[0].image: Required value
            spec.containers[1].name: Invalid value: "A": a lowercase RFC 1123 label must consist of lower case alphanumeric characters or '-', and must start and end with an alphanumeric character (e.g. 'my-name',  or '123-abc', regex used for validation is '[a-z0-9]([-a-z0-9]*[a-z0-9])?')
            spec.containers[1].image: Invalid value: " b": must not have leading or trailing whitespace
            spec.containers[2].imagePullPolicy: Unsupported value: "Maybe": supported values: "Always", "IfNotPresent", "Never"
            spec.containers[3].name: Duplicate value: "c"
            spec.containers[3].restartPolicy: Unsupported value: "Often": supported values: "Always", "Never", "OnFailure"
            spec.initContainers[0].name: Duplicate value: "c"
            spec.initContainers[0].readinessProbe: Forbidden: may not be set for init containers without restartPolicy=Always"#]].assert_eq(&invalid(
            kind("", "pods"),
            "{spec: {containers: [{}, {name: A, image: ' b'}, {name: c, image: b, imagePullPolicy: Maybe},
              {name: c, image: b, restartPolicy: Often}], initContainers: [{name: c, image: b, readinessProbe: {exec: {command: [a]}}}]}}",
        ));
    }

    #[test]
    fn ports_are_validated() {
        expect![[r#"
            spec.containers[0].ports[0].containerPort: Required value
            spec.containers[0].ports[1].containerPort: Invalid value: 70000: must be between 1 and 65535, inclusive
            spec.containers[0].ports[2].name: Invalid value: "a--b": must not contain consecutive hyphens
            spec.containers[0].ports[3].protocol: Unsupported value: "ICMP": supported values: "SCTP", "TCP", "UDP"
            spec.containers[0].ports[4].name: Duplicate value: "web"
            spec.containers[0].ports[4].hostPort: Invalid value: -1: must be between 1 and 65535, inclusive
            spec.containers[1].ports[1].hostPort: Duplicate value: "TCP//81""#]].assert_eq(&invalid(
            kind("", "pods"),
            "{spec: {containers: [{name: a, image: b, ports: [{}, {containerPort: 70000}, {containerPort: 1, name: a--b},
              {containerPort: 1, name: web, hostPort: 80, protocol: ICMP}, {containerPort: 2, name: web, hostPort: -1}]},
              {name: c, image: b, ports: [{containerPort: 3, hostPort: 81}, {containerPort: 4, hostPort: 81}]}]}}",
        ));
    }

    #[test]
    fn mounts_need_a_volume_and_a_unique_path() {
        expect![[r#"
            spec.containers[0].volumeMounts[0].name: Not found: "w"
            spec.containers[0].volumeMounts[1].mountPath: Invalid value: "/x": must be unique
            spec.containers[0].volumeMounts[1].subPath: Invalid value: "../y": must not contain '..'
            spec.containers[0].volumeMounts[2].mountPath: Required value"#]]
        .assert_eq(&invalid(
            kind("", "pods"),
            "{spec: {volumes: [{name: v}], containers: [{name: a, image: b, volumeMounts: [{name: w, mountPath: /x},
              {name: v, mountPath: /x, subPath: ../y}, {name: v}]}]}}",
        ));
    }

    #[test]
    fn the_options_of_a_mount_must_fit_together() {
        expect![[r#"
            spec.containers[0].volumeMounts[0].subPathExpr: Invalid value: "b": subPathExpr and subPath are mutually exclusive
            spec.containers[0].volumeMounts[1].mountPropagation: Forbidden: Bidirectional mount propagation is available only to privileged containers
            spec.containers[0].volumeMounts[1].recursiveReadOnly: Forbidden: may only be specified when readOnly is true
            spec.containers[0].volumeMounts[1].recursiveReadOnly: Forbidden: may only be specified when mountPropagation is None or not specified"#]]
        .assert_eq(&invalid(
            kind("", "pods"),
            "{spec: {volumes: [{name: v}], containers: [{name: a, image: b, volumeMounts: [
              {name: v, mountPath: /x, subPath: a, subPathExpr: b},
              {name: v, mountPath: /y, mountPropagation: Bidirectional, recursiveReadOnly: Enabled},
              {name: v, mountPath: /z, readOnly: true, recursiveReadOnly: Enabled}]}]}}",
        ));
    }
}
