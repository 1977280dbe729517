//! Validation of what refers to the entries of a pod's `spec.resourceClaims`.

use std::collections::{HashMap, HashSet};

use kontiki_rules::names;
use kontiki_schema::status::FieldError;
use kontiki_schema::typed::core_v1;
use serde_json::{Value, json};

use crate::catalog::checks;

/// Validates `resources.claims` in the containers of the pod spec at `path`.
pub(super) fn of_containers(spec: core_v1::PodSpec<'_>, path: &str, errors: &mut Vec<FieldError>) {
    let entries = entry_names(spec);
    for (list, containers) in [
        ("containers", spec.containers()),
        ("initContainers", spec.init_containers()),
    ] {
        for (index, container) in containers.iter().enumerate() {
            let mut used: HashMap<&str, HashSet<&str>> = HashMap::new();
            for (at, claim) in container.resources().claims().iter().enumerate() {
                let path = format!("{path}.{list}[{index}].resources.claims[{at}]");
                let request = claim.request();
                if !request.is_empty() {
                    checks::named(
                        names::dns1123_label,
                        request,
                        format!("{path}.request"),
                        errors,
                    );
                }

                // An empty request stands for all.
                let requests = used.entry(claim.name()).or_default();
                if !requests.insert(request) || (requests.len() > 1 && requests.contains("")) {
                    errors.push(FieldError::duplicate(&path, &json!(claim.name())));
                }

                if !entries.contains(claim.name()) {
                    let mut error = FieldError::not_found(path, &json!(claim.name()));
                    error.message += ": must be one of the names in pod.spec.resourceClaims";
                    errors.push(error);
                }
            }
        }
    }
}

/// Validates the names of the claims that were generated for a pod.
pub(crate) fn claim_statuses(pod: &Value) -> Vec<FieldError> {
    let pod = core_v1::Pod::of(pod);
    let entries = entry_names(pod.spec());
    let mut errors = Vec::new();

    let mut seen = HashSet::new();
    for (index, status) in pod.status().resource_claim_statuses().iter().enumerate() {
        let at = |field| format!("status.resourceClaimStatuses[{index}].{field}");
        if !entries.contains(status.name()) {
            let detail = "must match the name of an entry in `spec.resourceClaims`";
            errors.push(FieldError::invalid(
                at("name"),
                &json!(status.name()),
                detail,
            ));
        }
        if !seen.insert(status.name()) {
            errors.push(FieldError::duplicate(at("name"), &json!(status.name())));
        }
        if let Some(name) = status.resource_claim_name() {
            checks::named(
                names::dns1123_subdomain,
                name,
                at("resourceClaimName"),
                &mut errors,
            );
        }
    }

    if let Some(status) = pod.status().extended_resource_claim_status().present() {
        let path = "status.extendedResourceClaimStatus.resourceClaimName";
        checks::required_name(
            names::dns1123_subdomain,
            status.resource_claim_name(),
            path,
            &mut errors,
        );
    }
    errors
}

fn entry_names(spec: core_v1::PodSpec<'_>) -> HashSet<&str> {
    spec.resource_claims().iter().map(|it| it.name()).collect()
}

#[cfg(test)]
mod tests {
    use expect_test::expect;

    use crate::catalog::kind;
    use crate::catalog::testing::{context, invalid, invalid_status_update, object};

    const GENERATED: &str =
        "{status: {resourceClaimStatuses: [{name: a, resourceClaimName: p-a}]}}";

    #[test]
    fn a_container_uses_each_request_of_its_pods_claims_once() {
        let pod = "{spec: {resourceClaims: [{name: a, resourceClaimName: a}], containers: [{name: c, image: i,
            resources: {requests: {deviceclass.resource.kubernetes.io/gpu: 1},
                        claims: [{name: a, request: r}, {name: a, request: s}, {name: a}, {name: b}]}}]}}";
        expect![[r#"
            spec.containers[0].resources.claims[2]: Duplicate value: "a"
            spec.containers[0].resources.claims[3]: Not found: "b": must be one of the names in pod.spec.resourceClaims"#]]
        .assert_eq(&invalid(kind("", "pods"), pod));
    }

    #[test]
    fn a_generated_claim_belongs_to_an_entry() {
        let errors = invalid_status_update(kind("", "pods"), GENERATED, "{}");
        assert!(
            errors.contains("must match the name of an entry"),
            "{errors}"
        );
    }

    #[test]
    fn a_status_without_the_generated_claims_keeps_them() {
        let mut new = object("{status: {phase: Running}}");
        let strategy = &kind("", "pods").strategy;
        strategy.prepare_for_status_update(&mut new, &object(GENERATED), &context());
        assert_eq!(new["status"]["resourceClaimStatuses"][0]["name"], "a");
    }
}
