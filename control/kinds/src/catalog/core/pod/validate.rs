//! Validation of pods, pod templates and pod updates.

use std::collections::HashSet;
use std::net::IpAddr;

use kontiki_rules::keywords::{Keyword, ResizeRestart, RestartPolicy};
use kontiki_rules::names;
use kontiki_schema::status::FieldError;
use kontiki_schema::typed::core_v1;
use serde_json::{Value, json};

use super::types::{DnsPolicy, is_sidecar};
use crate::catalog::field_rules::{IP_RULE, enumerated, labels};
use crate::catalog::scheduling::priority_class::PREEMPTION_POLICIES;
use crate::catalog::{checks, json_fields};

mod certificates;
mod claims;
mod containers;
mod dns;
mod environment;
mod gated;
mod neighbours;
mod new_pods;
mod operating_system;
mod placement;
mod probes;
mod resources;
mod security;
mod volume_plugins;
mod volumes;

pub(crate) use claims::claim_statuses;
pub(crate) use new_pods::new_pod_spec;
pub(crate) use placement::{node_selector, tolerations};
pub(crate) use volume_plugins::persistent_iscsi;
pub(crate) use volumes::{relative_path, volume_source};

const UPDATE_RULE: &str = "pod updates may not change fields other than `spec.containers[*].image`,\
    `spec.initContainers[*].image`,`spec.activeDeadlineSeconds`,`spec.tolerations` (only additions to existing tolerations),\
    `spec.terminationGracePeriodSeconds` (allow it to be set to 1 if it was previously negative)";

/// Validates a new pod.
pub(crate) fn pod(pod: core_v1::Pod<'_>) -> Vec<FieldError> {
    let mut errors = Vec::new();
    let spec = pod.spec();
    volumes::claim_names(pod, &mut errors);
    pod_spec(spec, "spec", &mut errors);

    if spec.service_account_name().is_empty() {
        for (volume, index) in spec.volumes().iter().zip(0..) {
            for (source, part) in volume.projected().sources().iter().zip(0..) {
                if source.service_account_token().is_present() {
                    let path = format!(
                        "spec.volumes[{index}].projected.sources[{part}].serviceAccountToken"
                    );
                    let detail = "must not be specified when serviceAccountName is not set";
                    errors.push(FieldError::forbidden(path, detail));
                }
            }
        }
    }
    errors
}

/// Validates the pod spec at `path`, such as `spec.template.spec`.
pub(crate) fn pod_spec(spec: core_v1::PodSpec<'_>, path: &str, errors: &mut Vec<FieldError>) {
    let volume_names = volumes::volumes(spec.volumes(), &format!("{path}.volumes"), errors);
    containers::containers(spec, path, &volume_names, errors);
    enumerated(
        spec.restart_policy(),
        RestartPolicy::NAMES,
        format_args!("{path}.restartPolicy"),
        errors,
    );
    enumerated(
        spec.dns_policy(),
        DnsPolicy::NAMES,
        format_args!("{path}.dnsPolicy"),
        errors,
    );
    labels(
        spec.node_selector(),
        &format!("{path}.nodeSelector"),
        errors,
    );

    let subdomain: fn(&str) -> Option<String> = names::dns1123_subdomain;
    for (field, name, rule) in [
        ("serviceAccountName", spec.service_account_name(), subdomain),
        ("nodeName", spec.node_name(), subdomain),
        ("priorityClassName", spec.priority_class_name(), subdomain),
        ("hostname", spec.hostname(), names::dns1123_label),
        ("subdomain", spec.subdomain(), names::dns1123_label),
    ] {
        if !name.is_empty() {
            checks::named(rule, name, format_args!("{path}.{field}"), errors);
        }
    }

    if let Some(seconds) = spec.active_deadline_seconds()
        && !(1..=i64::from(i32::MAX)).contains(&seconds)
    {
        let detail = "must be between 1 and 2147483647, inclusive";
        errors.push(FieldError::invalid(
            format!("{path}.activeDeadlineSeconds"),
            &json!(seconds),
            detail,
        ));
    }

    security::pod(spec, &format!("{path}.securityContext"), errors);
    if spec.share_process_namespace() == Some(true) && spec.host_pid() {
        let detail = "ShareProcessNamespace and HostPID cannot both be enabled";
        errors.push(FieldError::invalid(
            format!("{path}.shareProcessNamespace"),
            &json!(true),
            detail,
        ));
    }

    dns::resolution(spec, path, errors);
    for (index, gate) in spec.readiness_gates().iter().enumerate() {
        let path = format!("{path}.readinessGates[{index}].conditionType");
        checks::named(
            names::qualified_name_errors,
            gate.condition_type(),
            path,
            errors,
        );
    }

    placement::tolerations(spec.tolerations(), &format!("{path}.tolerations"), errors);
    placement::affinity(spec.affinity(), &format!("{path}.affinity"), errors);
    for (field, affinity) in spec.affinity().to_pods() {
        neighbours::pod_affinity(affinity, &format!("{path}.affinity.{field}"), errors);
    }
    let spread = spec.topology_spread_constraints();
    neighbours::spreading(spread, &format!("{path}.topologySpreadConstraints"), errors);

    resources::of_pod(spec, path, errors);
    resources::claims(
        spec.resource_claims(),
        &format!("{path}.resourceClaims"),
        errors,
    );
    claims::of_containers(spec, path, errors);
    if let Some(class) = spec.runtime_class_name() {
        checks::named(
            names::dns1123_subdomain,
            class,
            format!("{path}.runtimeClassName"),
            errors,
        );
    }

    if let Some(policy) = spec.preemption_policy() {
        enumerated(
            policy,
            &PREEMPTION_POLICIES,
            format_args!("{path}.preemptionPolicy"),
            errors,
        );
    }
    operating_system::pod(spec, path, errors);
}

/// Validates what only has to hold for new pods.
pub(crate) fn pod_create(pod: core_v1::Pod<'_>) -> Vec<FieldError> {
    let mut errors = new_pod_spec(pod.spec(), "spec");
    errors.extend(super::annotations::new_pod(pod));

    if !pod.spec().node_name().is_empty() && !pod.spec().scheduling_gates().is_empty() {
        let detail = "cannot be set until all schedulingGates have been cleared";
        errors.push(FieldError::forbidden("spec.nodeName", detail));
    }
    if !pod.spec().ephemeral_containers().is_empty() {
        errors.push(FieldError::forbidden(
            "spec.ephemeralContainers",
            "cannot be set on create",
        ));
    }

    let init = pod.spec().init_containers().iter().enumerate();
    for (container, spec) in init.filter(|(_, spec)| !is_sidecar(*spec)) {
        for (index, policy) in spec.resize_policy().iter().enumerate() {
            if ResizeRestart::RestartContainer.is(policy.restart_policy()) {
                let path =
                    format!("spec.initContainers[{container}].resizePolicy[{index}].restartPolicy");
                let detail = "must not be set to 'RestartContainer' for non-sidecar initContainers";
                errors.push(FieldError::invalid(
                    path,
                    &json!(policy.restart_policy()),
                    detail,
                ));
            }
        }
    }
    errors
}

/// Validates the status of a pod.
pub(crate) fn pod_status(status: core_v1::PodStatus<'_>) -> Vec<FieldError> {
    let mut errors = Vec::new();
    for (index, condition) in status.conditions().iter().enumerate() {
        let kind = condition.type_();
        // The capital in `Type` is upstream's.
        checks::named(
            names::qualified_name_errors,
            kind,
            format!("status.conditions[{index}].Type"),
            &mut errors,
        );
    }

    let first = status.pod_ip();
    let all = status.pod_ips();
    let mut addresses: Vec<&str> = all.iter().map(|address| address.ip()).collect();
    // Clients that do not know the list only change the first address.
    if !first.is_empty() && addresses.first() != Some(&first) {
        addresses = vec![first];
    }
    for (index, address) in addresses
        .iter()
        .enumerate()
        .filter(|(_, address)| address.parse::<IpAddr>().is_err())
    {
        errors.push(FieldError::invalid(
            format!("status.podIPs[{index}]"),
            &json!(address),
            IP_RULE,
        ));
    }

    let is_v4: Vec<bool> = addresses
        .iter()
        .filter_map(|address| Some(address.parse::<IpAddr>().ok()?.is_ipv4()))
        .collect();
    if is_v4.len() > 2 || is_v4.len() == 2 && is_v4[0] == is_v4[1] {
        let detail = "may specify no more than one IP for each IP family";
        errors.push(FieldError::invalid(
            "status.podIPs",
            status.pod_ips().json(),
            detail,
        ));
    }
    errors
}

/// Validates an update of a pod.
pub(crate) fn pod_update(new: core_v1::Pod<'_>, old: core_v1::Pod<'_>) -> Vec<FieldError> {
    let mut errors = Vec::new();
    let new_spec = new.spec();
    let old_spec = old.spec();
    for (list, new, old) in [
        ("containers", new_spec.containers(), old_spec.containers()),
        (
            "initContainers",
            new_spec.init_containers(),
            old_spec.init_containers(),
        ),
    ] {
        if new.len() != old.len() {
            let detail = "pod updates may not add or remove containers";
            errors.push(FieldError::forbidden(format!("spec.{list}"), detail));
        }
    }
    // The checks below pair the containers by position.
    if !errors.is_empty() {
        return errors;
    }

    deadline_change(new_spec, old_spec, &mut errors);
    if !errors.is_empty() && new_spec.active_deadline_seconds().is_some() {
        return errors;
    }

    toleration_change(new_spec, old_spec, &mut errors);
    gate_change(new_spec, old_spec, &mut errors);
    if kontiki_schema::json::equal(new_spec.json(), old_spec.json()) {
        return errors;
    }

    let mut allowed = with_allowed_changes(new_spec, old_spec);
    if !old_spec.scheduling_gates().is_empty() {
        gated::narrow(&mut allowed, new_spec, &mut errors);
    }
    let diff = difference(&allowed, new_spec.json(), "");
    if !diff.is_empty() {
        errors.push(FieldError::forbidden(
            "spec",
            &format!("{UPDATE_RULE}\n{diff}"),
        ));
    }
    errors
}

/// The old spec, with all permitted changes applied.
fn with_allowed_changes(new: core_v1::PodSpec<'_>, old: core_v1::PodSpec<'_>) -> Value {
    let mut allowed = old.json().clone();
    for (list, changed) in [
        ("containers", new.containers()),
        ("initContainers", new.init_containers()),
    ] {
        for (container, changed) in json_fields::items_mut(&mut allowed, list).zip(changed) {
            json_fields::keep_field(container, changed.json(), "image");
        }
    }

    let mut free = vec!["activeDeadlineSeconds", "tolerations", "schedulingGates"];
    // Defaulting turns a stored negative value into 1, which must not count as a change.
    if old.termination_grace_period_seconds() < Some(0)
        && new.termination_grace_period_seconds() == Some(1)
    {
        free.push("terminationGracePeriodSeconds");
    }
    for field in free {
        crate::catalog::json_fields::keep_field(&mut allowed, new.json(), field);
    }
    allowed
}

fn deadline_change(
    new: core_v1::PodSpec<'_>,
    old: core_v1::PodSpec<'_>,
    errors: &mut Vec<FieldError>,
) {
    let field = "spec.activeDeadlineSeconds";
    match (old.active_deadline_seconds(), new.active_deadline_seconds()) {
        (Some(_), None) => {
            let detail = "must not update from a positive integer to nil value";
            errors.push(FieldError::invalid(field, &Value::Null, detail));
        }
        (Some(old), Some(new)) if new > old => {
            errors.push(FieldError::invalid(
                field,
                &json!(new),
                "must be less than or equal to previous value",
            ));
        }
        _ => {}
    }
}

fn toleration_change(
    new: core_v1::PodSpec<'_>,
    old: core_v1::PodSpec<'_>,
    errors: &mut Vec<FieldError>,
) {
    if new.tolerations().as_slice() == old.tolerations().as_slice() {
        return;
    }

    let without_time = |toleration: &Value| {
        let mut toleration = toleration.clone();
        json_fields::remove(&mut toleration, "tolerationSeconds");
        toleration
    };
    let kept: HashSet<Value> = new
        .tolerations()
        .iter()
        .map(|item| without_time(item.json()))
        .collect();

    if old
        .tolerations()
        .iter()
        .any(|toleration| !kept.contains(&without_time(toleration.json())))
    {
        let detail = "existing toleration can not be modified except its tolerationSeconds";
        errors.push(FieldError::forbidden("spec.tolerations", detail));
    }
}

fn gate_change(new: core_v1::PodSpec<'_>, old: core_v1::PodSpec<'_>, errors: &mut Vec<FieldError>) {
    let before: HashSet<&Value> = old.scheduling_gates().as_slice().iter().collect();
    for (index, gate) in new.scheduling_gates().iter().enumerate() {
        if !before.contains(gate.json()) {
            let name = gate.name();
            let detail =
                format!("only deletion is allowed, but found new scheduling gate '{name}'");
            errors.push(FieldError::forbidden(
                format!("spec.schedulingGates[{index}].name"),
                &detail,
            ));
        }
    }
}

/// One line for each removed and each added value. Absent and empty values are equal, as in Go.
pub(crate) fn difference(old: &Value, new: &Value, path: &str) -> String {
    let blank = |value: &Value| !json_fields::is_set(value, "");
    match (old, new) {
        _ if old == new || (blank(old) && blank(new)) => String::new(),
        (Value::Object(before), Value::Object(after)) => {
            let added = after.keys().filter(|key| !before.contains_key(*key));
            let at = |key: &String| {
                if path.is_empty() {
                    key.clone()
                } else {
                    format!("{path}.{key}")
                }
            };
            before
                .keys()
                .chain(added)
                .map(|key| difference(&old[key], &new[key], &at(key)))
                .collect()
        }
        (Value::Array(before), Value::Array(after)) if before.len() == after.len() => {
            let pairs = before.iter().zip(after).enumerate();
            pairs
                .map(|(index, (a, b))| difference(a, b, &format!("{path}[{index}]")))
                .collect()
        }
        (Value::Null, _) => format!("+ {path}: {new}\n"),
        (_, Value::Null) => format!("- {path}: {old}\n"),
        _ => format!("- {path}: {old}\n+ {path}: {new}\n"),
    }
}

#[cfg(test)]
mod tests {
    use expect_test::expect;

    use crate::catalog::kind;
    use crate::catalog::testing::{invalid, invalid_update};

    #[test]
    fn a_pod_needs_a_container() {
        assert_eq!(
            invalid(kind("", "pods"), "{spec: {}}"),
            "spec.containers: Required value"
        );
    }

    #[test]
    fn the_spec_is_validated() {
        expect![[r#"
            spec.restartPolicy: Unsupported value: "Sometimes": supported values: "Always", "OnFailure", "Never"
            spec.dnsPolicy: Unsupported value: "Host": supported values: "ClusterFirstWithHostNet", "ClusterFirst", "Default", "None"
            spec.nodeSelector: Invalid value: "a b": name part must consist of alphanumeric characters, '-', '_' or '.', and must start and end with an alphanumeric character (e.g. 'MyName',  or 'my.name',  or '123-abc', regex used for validation is '([A-Za-z0-9][-A-Za-z0-9_.]*)?[A-Za-z0-9]')
            spec.nodeName: Invalid value: "N_1": a lowercase RFC 1123 subdomain must consist of lower case alphanumeric characters, '-' or '.', and must start and end with an alphanumeric character (e.g. 'example.com', regex used for validation is '[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*')
            spec.hostname: Invalid value: "a.b": must not contain dots
            spec.activeDeadlineSeconds: Invalid value: 0: must be between 1 and 2147483647, inclusive"#]].assert_eq(&invalid(
            kind("", "pods"),
            "{spec: {containers: [{name: a, image: b}], restartPolicy: Sometimes, dnsPolicy: Host, nodeSelector: {'a b': c},
              nodeName: N_1, hostname: a.b, activeDeadlineSeconds: 0}}",
        ));
    }

    #[test]
    fn dns_policy_none_needs_nameservers() {
        assert_eq!(
            invalid(
                kind("", "pods"),
                "{spec: {dnsPolicy: None, dnsConfig: {}, containers: [{name: a, image: b}]}}"
            ),
            "spec.dnsConfig.nameservers: Required value: must provide at least one DNS nameserver when `dnsPolicy` is None"
        );
    }

    #[test]
    fn images_deadline_and_additional_tolerations_can_change() {
        let old = "{spec: {containers: [{name: a, image: 'b:1'}], activeDeadlineSeconds: 9, tolerations: [{key: k}]}}";
        let new = "{spec: {containers: [{name: a, image: 'b:2', env: []}], activeDeadlineSeconds: 8, tolerations: [{key: k}, {key: l}]}}";
        assert_eq!(invalid_update(kind("", "pods"), new, old), "");
    }

    #[test]
    fn other_changes_are_rejected_with_a_diff() {
        let old = "{spec: {containers: [{name: a, image: b:1, args: [x]}], activeDeadlineSeconds: 9, tolerations: [{key: k}]}}";
        let new = "{spec: {containers: [{name: a, image: b:1, args: [b], tty: true}]}}";
        expect![[r#"
            spec.activeDeadlineSeconds: Invalid value: null: must not update from a positive integer to nil value
            spec.tolerations: Forbidden: existing toleration can not be modified except its tolerationSeconds
            spec: Forbidden: pod updates may not change fields other than `spec.containers[*].image`,`spec.initContainers[*].image`,`spec.activeDeadlineSeconds`,`spec.tolerations` (only additions to existing tolerations),`spec.terminationGracePeriodSeconds` (allow it to be set to 1 if it was previously negative)
            - containers[0].args[0]: "x"
            + containers[0].args[0]: "b"
            + containers[0].tty: true
        "#]].assert_eq(&invalid_update(kind("", "pods"), new, old));
    }

    #[test]
    fn containers_cannot_be_added_or_removed() {
        let old = "{spec: {containers: [{name: a, image: b}]}}";
        let new = "{spec: {containers: [{name: a, image: b}, {name: c, image: b}]}}";
        assert_eq!(
            invalid_update(kind("", "pods"), new, old),
            "spec.containers: Forbidden: pod updates may not add or remove containers"
        );
    }

    #[test]
    fn gates_classes_and_shared_processes_are_validated() {
        let spec = "hostPID: true, shareProcessNamespace: true, readinessGates: [{conditionType: a b}], runtimeClassName: A";
        let errors = invalid(
            kind("", "pods"),
            &format!("{{spec: {{containers: [{{name: a, image: b}}], {spec}}}}}"),
        );
        let fields: Vec<&str> = errors
            .lines()
            .filter_map(|line| line.split(':').next())
            .collect();

        assert_eq!(
            fields,
            [
                "spec.shareProcessNamespace",
                "spec.readinessGates[0].conditionType",
                "spec.runtimeClassName"
            ]
        );
    }

    #[test]
    fn paths_and_lifetimes_have_bounds() {
        let seccomp = "securityContext: {seccompProfile: {type: Localhost, localhostProfile: @}}";
        let source = "volumes: [{name: v, projected: {sources: [{@}]}}]";
        let token = "serviceAccountToken: {expirationSeconds: 4294967297}";
        for (spec, value, expected) in [
            (seccomp, "/a", "must be a relative path"),
            (seccomp, "a/../../b", "must not contain '..'"),
            (source, "clusterTrustBundle: {path: ..a}", "start with '..'"),
            (source, "podCertificate: {keyPath: ..a}", "start with '..'"),
            (source, token, "larger than 2^32 seconds"),
        ] {
            let pod = format!("spec: {{{}}}", spec.replace('@', value));
            assert!(invalid(kind("", "pods"), &pod).contains(expected), "{pod}");
        }
    }
}
