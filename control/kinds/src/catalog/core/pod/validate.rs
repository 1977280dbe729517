//! Validation of pods, pod templates and pod updates.

use std::collections::HashSet;
use std::net::IpAddr;

use kontiki_rules::names;
use kontiki_schema::status::FieldError;
use serde_json::{Value, json};

use crate::catalog::field_rules::{IP_RULE, enumerated, labels};
use crate::catalog::scheduling::priority_class::PREEMPTION_POLICIES;
use crate::catalog::{checks, json_fields};

mod certificates;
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
mod volumes;

pub(crate) use new_pods::new_pod_spec;
pub(crate) use placement::{node_selector, tolerations};
pub(crate) use volumes::volume_source;

const UPDATE_RULE: &str = "pod updates may not change fields other than `spec.containers[*].image`,\
    `spec.initContainers[*].image`,`spec.activeDeadlineSeconds`,`spec.tolerations` (only additions to existing tolerations),\
    `spec.terminationGracePeriodSeconds` (allow it to be set to 1 if it was previously negative)";

/// Validates a new pod.
#[must_use]
pub(crate) fn pod(pod: &Value) -> Vec<FieldError> {
    let mut errors = Vec::new();
    let spec = &pod["spec"];
    volumes::claim_names(pod, &mut errors);
    pod_spec(spec, "spec", &mut errors);
    if !json_fields::is_set(spec, "/serviceAccountName") {
        for (volume, index) in json_fields::items(spec, "/volumes").iter().zip(0..) {
            for (source, part) in json_fields::items(volume, "/projected/sources")
                .iter()
                .zip(0..)
            {
                if source["serviceAccountToken"].is_object() {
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
pub(crate) fn pod_spec(spec: &Value, path: &str, errors: &mut Vec<FieldError>) {
    let volume_names = volumes::volumes(
        json_fields::items(spec, "/volumes"),
        &format!("{path}.volumes"),
        errors,
    );
    containers::containers(spec, path, &volume_names, errors);
    enumerated(
        spec,
        path,
        "restartPolicy",
        &["Always", "OnFailure", "Never"],
        errors,
    );
    enumerated(
        spec,
        path,
        "dnsPolicy",
        &["ClusterFirstWithHostNet", "ClusterFirst", "Default", "None"],
        errors,
    );
    labels(
        spec.get("nodeSelector"),
        &format!("{path}.nodeSelector"),
        errors,
    );
    for (field, rule) in [
        (
            "serviceAccountName",
            names::dns1123_subdomain as fn(&str) -> Option<String>,
        ),
        ("nodeName", names::dns1123_subdomain),
        ("priorityClassName", names::dns1123_subdomain),
        ("hostname", names::dns1123_label),
        ("subdomain", names::dns1123_label),
    ] {
        let value = &spec[field];
        if let Some(message) = value
            .as_str()
            .filter(|text| !text.is_empty())
            .and_then(rule)
        {
            errors.push(FieldError::invalid(
                format!("{path}.{field}"),
                value,
                &message,
            ));
        }
    }
    if let Some(seconds) = json_fields::integer(spec, "/activeDeadlineSeconds")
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
    if spec["shareProcessNamespace"] == true && spec["hostPID"] == true {
        let detail = "ShareProcessNamespace and HostPID cannot both be enabled";
        errors.push(FieldError::invalid(
            format!("{path}.shareProcessNamespace"),
            &json!(true),
            detail,
        ));
    }
    dns::resolution(spec, path, errors);
    for (index, gate) in json_fields::items(spec, "/readinessGates")
        .iter()
        .enumerate()
    {
        let path = format!("{path}.readinessGates[{index}].conditionType");
        checks::named(
            names::qualified_name_errors,
            json_fields::text(gate, "/conditionType"),
            path,
            errors,
        );
    }
    placement::tolerations(
        json_fields::items(spec, "/tolerations"),
        &format!("{path}.tolerations"),
        errors,
    );
    placement::affinity(&spec["affinity"], &format!("{path}.affinity"), errors);
    for field in ["podAffinity", "podAntiAffinity"] {
        neighbours::pod_affinity(
            &spec["affinity"][field],
            &format!("{path}.affinity.{field}"),
            errors,
        );
    }
    let spread = json_fields::items(spec, "/topologySpreadConstraints");
    neighbours::spreading(spread, &format!("{path}.topologySpreadConstraints"), errors);
    resources::of_pod(spec, path, errors);
    resources::claims(
        json_fields::items(spec, "/resourceClaims"),
        &format!("{path}.resourceClaims"),
        errors,
    );
    if let Some(class) = spec["runtimeClassName"].as_str() {
        checks::named(
            names::dns1123_subdomain,
            class,
            format!("{path}.runtimeClassName"),
            errors,
        );
    }
    if spec["preemptionPolicy"].is_string() {
        enumerated(spec, path, "preemptionPolicy", &PREEMPTION_POLICIES, errors);
    }
    operating_system::pod(spec, path, errors);
}

/// Validates what only has to hold for new pods.
#[must_use]
pub(crate) fn pod_create(pod: &Value) -> Vec<FieldError> {
    let mut errors = new_pod_spec(&pod["spec"], "spec");
    if json_fields::is_set(pod, "/spec/ephemeralContainers") {
        errors.push(FieldError::forbidden(
            "spec.ephemeralContainers",
            "cannot be set on create",
        ));
    }
    let init = json_fields::items(pod, "/spec/initContainers")
        .iter()
        .enumerate();
    for (container, spec) in init.filter(|(_, spec)| spec["restartPolicy"] != "Always") {
        for (index, policy) in json_fields::items(spec, "/resizePolicy").iter().enumerate() {
            if policy["restartPolicy"] == "RestartContainer" {
                let path =
                    format!("spec.initContainers[{container}].resizePolicy[{index}].restartPolicy");
                let detail = "must not be set to 'RestartContainer' for non-sidecar initContainers";
                errors.push(FieldError::invalid(path, &policy["restartPolicy"], detail));
            }
        }
    }
    errors
}

/// Validates the status of a pod.
#[must_use]
pub(crate) fn pod_status(status: &Value) -> Vec<FieldError> {
    let mut errors = Vec::new();
    for (index, condition) in json_fields::items(status, "/conditions").iter().enumerate() {
        let kind = json_fields::text(condition, "/type");
        checks::named(
            names::qualified_name_errors,
            kind,
            format!("status.conditions[{index}].Type"),
            &mut errors,
        );
    }
    let (first, all) = (
        json_fields::text(status, "/podIP"),
        json_fields::items(status, "/podIPs"),
    );
    let mut addresses: Vec<&str> = all
        .iter()
        .map(|address| json_fields::text(address, "/ip"))
        .collect();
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
            &status["podIPs"],
            detail,
        ));
    }
    errors
}

/// Validates an update of a pod.
#[must_use]
pub(crate) fn pod_update(new: &Value, old: &Value) -> Vec<FieldError> {
    let mut errors = Vec::new();
    let (new_spec, old_spec) = (&new["spec"], &old["spec"]);
    for list in ["containers", "initContainers"] {
        if json_fields::items(new_spec, &format!("/{list}")).len()
            != json_fields::items(old_spec, &format!("/{list}")).len()
        {
            let detail = "pod updates may not add or remove containers";
            errors.push(FieldError::forbidden(format!("spec.{list}"), detail));
        }
    }
    if !errors.is_empty() {
        return errors;
    }
    deadline_change(new_spec, old_spec, &mut errors);
    if !errors.is_empty() && json_fields::is_set(new_spec, "/activeDeadlineSeconds") {
        return errors;
    }
    toleration_change(new_spec, old_spec, &mut errors);
    gate_change(new_spec, old_spec, &mut errors);
    if kontiki_schema::json::equal(new_spec, old_spec) {
        return errors;
    }
    let mut allowed = with_allowed_changes(new_spec, old_spec);
    if json_fields::is_set(old_spec, "/schedulingGates") {
        gated::narrow(&mut allowed, new_spec, &mut errors);
    }
    let diff = difference(&allowed, new_spec, "");
    if !diff.is_empty() {
        errors.push(FieldError::forbidden(
            "spec",
            &format!("{UPDATE_RULE}\n{diff}"),
        ));
    }
    errors
}

/// The old spec, with all permitted changes applied.
fn with_allowed_changes(new: &Value, old: &Value) -> Value {
    let mut allowed = old.clone();
    for list in ["containers", "initContainers"] {
        let images = json_fields::items(new, &format!("/{list}"))
            .iter()
            .map(|container| container.get("image"));
        for (container, image) in json_fields::items_mut(&mut allowed, list).zip(images) {
            if let Some(image) = image {
                container["image"] = image.clone();
            }
        }
    }
    let mut free = vec!["activeDeadlineSeconds", "tolerations", "schedulingGates"];
    if json_fields::integer(old, "/terminationGracePeriodSeconds") < Some(0)
        && json_fields::integer(new, "/terminationGracePeriodSeconds") == Some(1)
    {
        free.push("terminationGracePeriodSeconds");
    }
    for field in free {
        crate::catalog::json_fields::keep_field(&mut allowed, new, field);
    }
    allowed
}

fn deadline_change(new: &Value, old: &Value, errors: &mut Vec<FieldError>) {
    let field = "spec.activeDeadlineSeconds";
    match (
        json_fields::integer(old, "/activeDeadlineSeconds"),
        json_fields::integer(new, "/activeDeadlineSeconds"),
    ) {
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

fn toleration_change(new: &Value, old: &Value, errors: &mut Vec<FieldError>) {
    let without_time = |toleration: &Value| {
        let mut toleration = toleration.clone();
        json_fields::remove(&mut toleration, "tolerationSeconds");
        toleration
    };
    let kept: HashSet<Value> = json_fields::items(new, "/tolerations")
        .iter()
        .map(without_time)
        .collect();
    if json_fields::items(old, "/tolerations")
        .iter()
        .any(|toleration| !kept.contains(&without_time(toleration)))
    {
        let detail = "existing toleration can not be modified except its tolerationSeconds";
        errors.push(FieldError::forbidden("spec.tolerations", detail));
    }
}

fn gate_change(new: &Value, old: &Value, errors: &mut Vec<FieldError>) {
    let before: HashSet<&Value> = json_fields::items(old, "/schedulingGates").iter().collect();
    for (index, gate) in json_fields::items(new, "/schedulingGates")
        .iter()
        .enumerate()
    {
        if !before.contains(gate) {
            let name = json_fields::text(gate, "/name");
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
#[must_use]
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
}
