//! Validation of requests and limits.

use std::collections::HashSet;

use kontiki_rules::keywords::{Keyword, ResizeRestart, RestartPolicy};
use kontiki_rules::names;
use kontiki_rules::quantity::Quantity;
use kontiki_schema::status::FieldError;
use kontiki_schema::typed::{Items, core_v1};
use serde_json::json;

use crate::catalog::core::resource_names;
use crate::catalog::pod_resources::{Requirement, amounts, of_containers};

/// Validates the `resources` of a container.
pub(super) fn requirements(
    resources: core_v1::ResourceRequirements<'_>,
    path: &str,
    errors: &mut Vec<FieldError>,
) {
    for (list, amounts) in [
        ("limits", resources.limits()),
        ("requests", resources.requests()),
    ] {
        for (name, value) in amounts.iter() {
            let path = format!("{path}.{list}[{name}]");
            resource_names::container(name, &path, errors);
            resource_names::amount(name, value, &path, errors);
        }
    }

    for (name, value) in resources.requests().iter() {
        let limit = resources.limits().get(name);
        // Devices cannot be shared.
        let is_native = !name.contains('/') || name.contains("kubernetes.io/");
        let is_exclusive = !is_native || is_huge_pages(name);
        if limit.is_none() && is_exclusive {
            let detail = "Limit must be set for non overcommitable resources";
            errors.push(FieldError::required(format!("{path}.limits"), detail));
        }

        let (Ok(request), Some(Ok(limit))) =
            (Quantity::from_json(value), limit.map(Quantity::from_json))
        else {
            continue;
        };
        if request.nanos > limit.nanos || (is_exclusive && request.nanos < limit.nanos) {
            let or_less = if is_exclusive { "" } else { "less than or " };
            let detail = format!("must be {or_less}equal to {name} limit of {limit}");
            errors.push(FieldError::invalid(
                format!("{path}.requests"),
                &json!(request.to_string()),
                &detail,
            ));
        }
    }
}

/// Validates the `resources` of the pod spec at `path`, which must cover those of its containers.
pub(super) fn of_pod(spec: core_v1::PodSpec<'_>, path: &str, errors: &mut Vec<FieldError>) {
    let Some(resources) = spec.resources().present() else {
        return;
    };

    let path = format!("{path}.resources");
    requirements(resources, &path, errors);
    if !resources.claims().is_empty() {
        errors.push(FieldError::forbidden(
            format!("{path}.claims"),
            "claims may not be set for Resources at pod-level",
        ));
    }

    let requests = amounts(resources.requests());
    let limits = amounts(resources.limits());
    for (list, declared) in [("limits", &limits), ("requests", &requests)] {
        for name in declared
            .keys()
            .filter(|name| !matches!(name.as_str(), "cpu" | "memory") && !is_huge_pages(name))
        {
            errors.push(FieldError::not_supported(
                format!("{path}.{list}[{name}]"),
                name,
                &["cpu", "memory"],
            ));
        }
    }

    for (name, needed) in of_containers(spec, Requirement::Requests) {
        if let Some(request) = requests
            .get(&name)
            .filter(|request| request.nanos < needed.nanos)
        {
            let detail = format!(
                "must be greater than or equal to aggregate container requests of {needed}"
            );
            errors.push(FieldError::invalid(
                format!("{path}.requests[{name}]"),
                &json!(request.to_string()),
                &detail,
            ));
        }
    }

    // Huge pages are never overcommitted, so the limits of the containers add up.
    for (name, needed) in of_containers(spec, Requirement::Limits) {
        let exceeded = limits.get(&name).filter(|limit| limit.nanos < needed.nanos);
        if let Some(limit) = exceeded.filter(|_| is_huge_pages(&name)) {
            errors.push(FieldError::invalid(
                format!("{path}.limits[{name}]"),
                &json!(limit.to_string()),
                &format!("must be greater than or equal to aggregate container limits of {needed}"),
            ));
        }
    }

    for (list, containers) in [
        ("initContainers", spec.init_containers()),
        ("containers", spec.containers()),
    ] {
        for (index, container) in containers.iter().enumerate() {
            for (name, own) in amounts(container.resources().limits()) {
                if let Some(limit) = limits.get(&name).filter(|limit| limit.nanos < own.nanos) {
                    let detail = format!("must be less than or equal to pod limits of {limit}");
                    errors.push(FieldError::invalid(
                        format!("{path}.{list}[{index}][{name}].limits"),
                        &json!(own.to_string()),
                        &detail,
                    ));
                }
            }
        }
    }
}

fn is_huge_pages(resource: &str) -> bool {
    resource.starts_with("hugepages-")
}

/// Validates what a resize of a container does.
pub(super) fn resize_policies(
    spec: core_v1::PodSpec<'_>,
    container: core_v1::Container<'_>,
    path: &str,
    errors: &mut Vec<FieldError>,
) {
    let path = format!("{path}.resizePolicy");
    let never_restarts = RestartPolicy::Never.is(spec.restart_policy());
    let mut seen = HashSet::new();
    for (index, policy) in container.resize_policy().iter().enumerate() {
        let resource = policy.resource_name();
        if !seen.insert(resource) {
            errors.push(FieldError::duplicate(
                format!("{path}[{index}]"),
                &json!(resource),
            ));
        }

        let restart = policy.restart_policy();
        for (value, known) in [
            (resource, ["cpu", "memory"].as_slice()),
            (restart, ResizeRestart::NAMES),
        ] {
            if value.is_empty() {
                errors.push(FieldError::required(path.as_str(), ""));
            } else if !known.contains(&value) {
                errors.push(FieldError::not_supported(path.as_str(), value, known));
            }
        }
        if never_restarts && !ResizeRestart::NotRequired.is(restart) {
            let detail = "must be 'NotRequired' when pod `restartPolicy` is 'Never'";
            errors.push(FieldError::invalid(path.as_str(), &json!(restart), detail));
        }
    }
}

/// Validates which ResourceClaims the pod uses.
pub(super) fn claims(
    claims: Items<'_, core_v1::PodResourceClaim<'_>>,
    path: &str,
    errors: &mut Vec<FieldError>,
) {
    let mut seen = HashSet::new();
    for (index, claim) in claims.iter().enumerate() {
        let name = claim.name();
        let path = format!("{path}[{index}]");
        if name.is_empty() {
            errors.push(FieldError::required(format!("{path}.name"), ""));
        } else if !seen.insert(name) {
            errors.push(FieldError::duplicate(format!("{path}.name"), &json!(name)));
        } else if let Some(message) = names::dns1123_label(name) {
            errors.push(FieldError::invalid(
                format!("{path}.name"),
                &json!(name),
                &message,
            ));
        }

        let sources = [
            ("resourceClaimName", claim.resource_claim_name()),
            (
                "resourceClaimTemplateName",
                claim.resource_claim_template_name(),
            ),
        ];
        let detail = match sources.iter().filter(|(_, name)| name.is_some()).count() {
            0 => "must specify one of: `resourceClaimName`, `resourceClaimTemplateName`",
            1 => "",
            _ => {
                "at most one of `resourceClaimName` or `resourceClaimTemplateName` may be specified"
            }
        };
        if !detail.is_empty() {
            errors.push(FieldError::invalid(path.as_str(), claim.json(), detail));
        }

        for (field, name) in sources {
            if let Some(message) = name.and_then(names::dns1123_subdomain) {
                errors.push(FieldError::invalid(
                    format!("{path}.{field}"),
                    &json!(name),
                    &message,
                ));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use expect_test::expect;

    use crate::catalog::kind;
    use crate::catalog::testing::invalid;

    #[test]
    fn a_pod_may_have_as_many_huge_pages_as_its_containers_together() {
        let errors = |total: &str| {
            let own = "image: i, resources: {limits: {cpu: 1, hugepages-2Mi: 2Mi}}";
            let pod = format!(
                "spec: {{resources: {{limits: {{cpu: 2, hugepages-2Mi: {total}}}}},
                  containers: [{{name: a, {own}}}, {{name: b, {own}}}]}}"
            );
            invalid(kind("", "pods"), &pod)
        };

        assert_eq!(errors("4Mi"), "");
        assert!(errors("2Mi").ends_with("aggregate container limits of 4Mi"));
    }

    #[test]
    fn requests_and_limits_are_validated() {
        expect![[r#"
            spec.containers[0].resources.limits[memory]: Invalid value: "-1Gi": must be greater than or equal to 0
            spec.containers[0].resources.limits[example.com/gpu]: Invalid value: "500m": must be an integer
            spec.containers[0].resources.requests[memory]: Invalid value: "lots": quantities must match the regular expression '^([+-]?[0-9.]+)([eEinumkKMGTP]*[-+]?[0-9]*)$'
            spec.containers[0].resources.requests[example.com/gpu]: Invalid value: "500m": must be an integer
            spec.containers[0].resources.requests: Invalid value: "1500m": must be less than or equal to cpu limit of 1"#]].assert_eq(&invalid(
            kind("", "pods"),
            "{spec: {containers: [{name: a, image: b, resources: {limits: {cpu: 1, memory: -1Gi, example.com/gpu: 0.5},
              requests: {cpu: 1500m, memory: lots}}}]}}",
        ));
    }

    #[test]
    fn resize_policies_are_validated() {
        expect![[r#"
            spec.containers[0].resizePolicy: Required value
            spec.containers[0].resizePolicy: Required value
            spec.containers[0].resizePolicy: Invalid value: "": must be 'NotRequired' when pod `restartPolicy` is 'Never'
            spec.containers[0].resizePolicy[2]: Duplicate value: "cpu"
            spec.containers[0].resizePolicy: Invalid value: "RestartContainer": must be 'NotRequired' when pod `restartPolicy` is 'Never'
            spec.containers[0].resizePolicy: Unsupported value: "storage": supported values: "cpu", "memory"
            spec.containers[0].resizePolicy: Unsupported value: "Sometimes": supported values: "NotRequired", "RestartContainer"
            spec.containers[0].resizePolicy: Invalid value: "Sometimes": must be 'NotRequired' when pod `restartPolicy` is 'Never'"#]].assert_eq(&invalid(
            kind("", "pods"),
            "{spec: {restartPolicy: Never, containers: [{name: a, image: b, resizePolicy: [{},
              {resourceName: cpu, restartPolicy: NotRequired}, {resourceName: cpu, restartPolicy: RestartContainer},
              {resourceName: storage, restartPolicy: Sometimes}]}]}}",
        ));
    }

    #[test]
    fn resource_claims_are_validated() {
        expect![[r#"
            spec.resourceClaims[0].name: Required value
            spec.resourceClaims[0]: Invalid value: {}: must specify one of: `resourceClaimName`, `resourceClaimTemplateName`
            spec.resourceClaims[2].name: Duplicate value: "a""#]]
        .assert_eq(&invalid(
            kind("", "pods"),
            "{spec: {containers: [{name: a, image: b}], resourceClaims: [{}, {name: a, resourceClaimName: x},
              {name: a, resourceClaimTemplateName: x}]}}",
        ));
    }

    #[test]
    fn the_resources_of_a_pod_cover_those_of_its_containers() {
        let errors = invalid(
            kind("", "pods"),
            "{spec: {resources: {requests: {cpu: 1, ephemeral-storage: 1}, limits: {cpu: 2}},
              containers: [{name: a, image: b, resources: {requests: {cpu: 2}, limits: {cpu: 3}}}]}}",
        );
        let fields = Vec::from_iter(
            errors
                .lines()
                .filter_map(|line| line.strip_prefix("spec.resources.")?.split(':').next()),
        );
        assert_eq!(
            fields,
            [
                "requests[ephemeral-storage]",
                "requests[cpu]",
                "containers[0][cpu].limits"
            ]
        );
    }
}
