//! Validation of containers: names, images, ports, mounts and resources.

use std::collections::HashSet;

use kontiki_rules::names;
use kontiki_schema::status::FieldError;
use serde_json::{Value, json};

use super::{environment, probes, resources, security, volumes};
use crate::catalog::field_rules::{enumerated, port_error, required};
use crate::catalog::{checks, json_fields};
use crate::limits;

/// Validates all containers of the pod spec at `path`.
pub(super) fn containers(
    spec: &Value,
    path: &str,
    volume_names: &HashSet<&str>,
    errors: &mut Vec<FieldError>,
) {
    let init = json_fields::items(spec, "/initContainers");
    let main = json_fields::items(spec, "/containers");
    let mut seen = HashSet::new();
    if main.is_empty() {
        errors.push(FieldError::required(format!("{path}.containers"), ""));
    }
    for (list, items) in [("containers", main), ("initContainers", init)] {
        for (index, item) in items.iter().enumerate() {
            let path = format!("{path}.{list}[{index}]");
            container(item, &path, volume_names, errors);
            probes::hooks(spec, item, &path, errors);
            security::proc_mount(spec, item, &path, errors);
            resources::resize_policies(spec, item, &path, errors);
            let name = json_fields::text(item, "/name");
            if !name.is_empty() && !seen.insert(name) {
                errors.push(FieldError::duplicate(format!("{path}.name"), &json!(name)));
            }
            restart_rules(item, &path, errors);
            if list == "initContainers" {
                init_rules(item, &path, errors);
            }
        }
    }
    let targets = seen.clone();
    for (index, item) in json_fields::items(spec, "/ephemeralContainers")
        .iter()
        .enumerate()
    {
        let path = format!("{path}.ephemeralContainers[{index}]");
        container(item, &path, volume_names, errors);
        let target = json_fields::text(item, "/targetContainerName");
        if !target.is_empty() && !targets.contains(target) {
            errors.push(FieldError::not_found(
                format!("{path}.targetContainerName"),
                &json!(target),
            ));
        }
        let name = json_fields::text(item, "/name");
        if !name.is_empty() && !seen.insert(name) {
            errors.push(FieldError::duplicate(format!("{path}.name"), &json!(name)));
        }
        ephemeral_rules(item, &path, errors);
    }
    host_ports(spec, path, errors);
}

/// The pod must not depend on an ephemeral container.
fn ephemeral_rules(container: &Value, path: &str, errors: &mut Vec<FieldError>) {
    let detail = "cannot be set for an Ephemeral Container";
    let fields = [
        "ports",
        "resources",
        "resizePolicy",
        "restartPolicy",
        "restartPolicyRules",
        "livenessProbe",
        "readinessProbe",
        "startupProbe",
        "lifecycle",
    ];
    for field in fields
        .into_iter()
        .filter(|field| json_fields::is_set(container, &format!("/{field}")))
    {
        errors.push(FieldError::forbidden(format!("{path}.{field}"), detail));
    }
    for (index, mount) in json_fields::items(container, "/volumeMounts")
        .iter()
        .enumerate()
    {
        for field in ["subPath", "subPathExpr"] {
            if !json_fields::text(mount, &format!("/{field}")).is_empty() {
                errors.push(FieldError::forbidden(
                    format!("{path}.volumeMounts[{index}].{field}"),
                    detail,
                ));
            }
        }
    }
}

fn container(
    container: &Value,
    path: &str,
    volume_names: &HashSet<&str>,
    errors: &mut Vec<FieldError>,
) {
    let name = json_fields::text(container, "/name");
    if name.is_empty() {
        errors.push(FieldError::required(format!("{path}.name"), ""));
    } else if let Some(message) = names::dns1123_label(name) {
        errors.push(FieldError::invalid(
            format!("{path}.name"),
            &json!(name),
            &message,
        ));
    }
    let image = json_fields::text(container, "/image");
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
        container,
        path,
        "terminationMessagePolicy",
        &["File", "FallbackToLogsOnError"],
        errors,
    );
    enumerated(
        container,
        path,
        "imagePullPolicy",
        &["Always", "IfNotPresent", "Never"],
        errors,
    );
    ports(
        json_fields::items(container, "/ports"),
        &format!("{path}.ports"),
        errors,
    );
    environment::variables(
        json_fields::items(container, "/env"),
        &format!("{path}.env"),
        errors,
    );
    environment::sources(
        json_fields::items(container, "/envFrom"),
        &format!("{path}.envFrom"),
        errors,
    );
    mounts(
        container,
        &format!("{path}.volumeMounts"),
        volume_names,
        errors,
    );
    resources::requirements(
        &container["resources"],
        &format!("{path}.resources"),
        errors,
    );
    security::container(
        &container["securityContext"],
        &format!("{path}.securityContext"),
        errors,
    );
    for probe in ["livenessProbe", "readinessProbe", "startupProbe"] {
        probes::probe(&container[probe], probe, &format!("{path}.{probe}"), errors);
    }
}

fn restart_rules(container: &Value, path: &str, errors: &mut Vec<FieldError>) {
    checks::optional_one_of(
        container,
        "restartPolicy",
        &["Always", "Never", "OnFailure"],
        path,
        errors,
    );
    let rules = json_fields::items(container, "/restartPolicyRules");
    if !rules.is_empty() && container["restartPolicy"].is_null() {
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
            json_fields::text(rule, "/action"),
            &["Restart", "RestartAllContainers"],
            format!("{path}.action"),
            errors,
        );
        checks::one_of(
            json_fields::text(rule, "/exitCodes/operator"),
            &["In", "NotIn"],
            format!("{path}.exitCodes.operator"),
            errors,
        );
    }
}

/// Only sidecars run long enough for probes and hooks.
fn init_rules(container: &Value, path: &str, errors: &mut Vec<FieldError>) {
    if container["restartPolicy"] == "Always" {
        return;
    }
    let detail = "may not be set for init containers without restartPolicy=Always";
    for field in [
        "lifecycle",
        "livenessProbe",
        "readinessProbe",
        "startupProbe",
    ] {
        if json_fields::is_set(container, &format!("/{field}")) {
            errors.push(FieldError::forbidden(format!("{path}.{field}"), detail));
        }
    }
}

fn ports(ports: &[Value], path: &str, errors: &mut Vec<FieldError>) {
    let mut seen = HashSet::new();
    for (index, port) in ports.iter().enumerate() {
        let path = format!("{path}[{index}]");
        let name = json_fields::text(port, "/name");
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
        match json_fields::integer(port, "/containerPort").unwrap_or(0) {
            0 => errors.push(FieldError::required(format!("{path}.containerPort"), "")),
            number => errors.extend(port_error(&format!("{path}.containerPort"), number)),
        }
        let host_port = json_fields::integer(port, "/hostPort").unwrap_or(0);
        if host_port != 0 {
            errors.extend(port_error(&format!("{path}.hostPort"), host_port));
        }
        enumerated(port, &path, "protocol", &["SCTP", "TCP", "UDP"], errors);
    }
}

/// Host ports must be unique in a pod; on the host's network, every container port is a host port.
fn host_ports(spec: &Value, path: &str, errors: &mut Vec<FieldError>) {
    let host_network = json_fields::flag(spec, "/hostNetwork");
    let mut seen = HashSet::new();
    for (container_index, container) in json_fields::items(spec, "/containers").iter().enumerate() {
        for (index, port) in json_fields::items(container, "/ports").iter().enumerate() {
            let path = format!("{path}.containers[{container_index}].ports[{index}]");
            let host_port = json_fields::integer(port, "/hostPort").unwrap_or(0);
            let container_port = json_fields::integer(port, "/containerPort").unwrap_or(0);
            // Templates leave it to the pod's defaults.
            if host_network && host_port != 0 && host_port != container_port {
                let detail = "must match `containerPort` when `hostNetwork` is true";
                errors.push(FieldError::invalid(
                    format!("{path}.hostPort"),
                    &json!(host_port),
                    detail,
                ));
            }
            let (protocol, ip) = (
                json_fields::text(port, "/protocol"),
                json_fields::text(port, "/hostIP"),
            );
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
    container: &Value,
    path: &str,
    volume_names: &HashSet<&str>,
    errors: &mut Vec<FieldError>,
) {
    let mut seen = HashSet::new();
    for (index, mount) in json_fields::items(container, "/volumeMounts")
        .iter()
        .enumerate()
    {
        let path = format!("{path}[{index}]");
        required(mount, "name", &path, errors);
        let name = json_fields::text(mount, "/name");
        if !volume_names.contains(name) {
            errors.push(FieldError::not_found(format!("{path}.name"), &json!(name)));
        }
        required(mount, "mountPath", &path, errors);
        let mount_path = json_fields::text(mount, "/mountPath");
        if !mount_path.is_empty() && !seen.insert(mount_path) {
            errors.push(FieldError::invalid(
                format!("{path}.mountPath"),
                &json!(mount_path),
                "must be unique",
            ));
        }
        volumes::relative_path(mount, "subPath", &path, errors);
        if json_fields::is_set(mount, "/subPath") && json_fields::is_set(mount, "/subPathExpr") {
            let detail = "subPathExpr and subPath are mutually exclusive";
            errors.push(FieldError::invalid(
                format!("{path}.subPathExpr"),
                &mount["subPathExpr"],
                detail,
            ));
        }
        volumes::relative_path(mount, "subPathExpr", &path, errors);
        submounts(container, mount, &path, errors);
    }
}

/// Validates what happens to the mounts below a volume.
fn submounts(container: &Value, mount: &Value, path: &str, errors: &mut Vec<FieldError>) {
    checks::optional_one_of(
        mount,
        "mountPropagation",
        &["Bidirectional", "HostToContainer", "None"],
        path,
        errors,
    );
    let propagation = mount["mountPropagation"].as_str().unwrap_or("None");
    if propagation == "Bidirectional"
        && !json_fields::flag(container, "/securityContext/privileged")
    {
        let detail = "Bidirectional mount propagation is available only to privileged containers";
        errors.push(FieldError::forbidden(
            format!("{path}.mountPropagation"),
            detail,
        ));
    }
    checks::optional_one_of(
        mount,
        "recursiveReadOnly",
        &["Disabled", "Enabled", "IfPossible"],
        path,
        errors,
    );
    if !matches!(
        json_fields::text(mount, "/recursiveReadOnly"),
        "Enabled" | "IfPossible"
    ) {
        return;
    }
    let path = format!("{path}.recursiveReadOnly");
    if !json_fields::flag(mount, "/readOnly") {
        errors.push(FieldError::forbidden(
            &path,
            "may only be specified when readOnly is true",
        ));
    }
    if propagation != "None" {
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
