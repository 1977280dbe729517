//! Quotas on devices, which ResourceClaims request by class and pods as extended resources.
//!
//! If a class provides an extended resource, its claims count for that resource too. The scheduler
//! turns a pod's request into a claim, which must not count again. So a namespace uses
//!
//! ```text
//! ordinary claims + max(requests of pods, claims for the requests of pods)
//! ```
//!
//! Upstream pairs each such claim with its pod instead, which running sums cannot do. Forging the
//! annotation of these claims does not pay: all claims together never exceed the limit.

use std::sync::Arc;

use kontiki_rules::devices::{CLASS_RESOURCE_PREFIX, EXTENDED_RESOURCE_ANNOTATION};
use kontiki_rules::quantity::Quantity;
use kontiki_schema::status::ApiError;
use kontiki_schema::typed::{self, core_v1, resource_v1};
use serde_json::Value;

use super::scopes::Scopes;
use super::usage::{count, of_object};
use super::{Totals, hard, quotas};
use crate::admission::{Attributes, Operation, View};
use crate::catalog::pod_resources::{Amounts, add};
use crate::catalog::{Kind, kind};
use crate::limits::CLAIM_DEVICES_MAX;

const PODS: (&str, &str) = ("", "pods");
pub(super) const CLAIMS: (&str, &str) = ("resource.k8s.io", "resourceclaims");
const CLASSES: (&str, &str) = ("resource.k8s.io", "deviceclasses");
/// What [`check`] decides on.
pub const READS: &[(&str, &str)] = &[PODS, CLAIMS, CLASSES];

/// This suffix after the name of a class stands for the class's devices in all claims.
const BY_CLASS: &str = ".deviceclass.resource.k8s.io/devices";
/// The same for the claims that stand for requests of pods. No quota can name it.
const FOR_PODS: &str = " for pods";

/// Whether the write may compete with both pods and claims, and so needs [`check`].
pub fn applies(write: &Attributes<'_>, object: &Value, view: &dyn View) -> bool {
    let kind = (write.kind.group.as_str(), write.kind.resource.as_str());
    let has_extended_request = || {
        let mut containers = core_v1::Pod::of(object).spec().all_containers();
        containers.any(|it| {
            it.resources()
                .requests()
                .keys()
                .any(|name| name.contains('/'))
        })
    };

    write.operation == Operation::Create
        && (kind == CLAIMS || (kind == PODS && has_extended_request()))
        && quotas(write, view)
            .iter()
            .any(|quota| !shared_limits(quota).is_empty())
}

/// Checks a new pod or claim against the limits that both kinds share. `present` tells what the
/// objects of a kind use in the namespace.
///
/// # Errors
/// 403 if it exceeds a quota.
pub fn check(
    write: &Attributes<'_>,
    object: &Value,
    view: &dyn View,
    present: impl Fn(&Arc<Kind>) -> Totals,
) -> Result<(), ApiError> {
    let classes = view.list_shared(CLASSES.0, CLASSES.1, None);
    let totals = [PODS, CLAIMS].map(|(group, resource)| present(kind(group, resource)));
    let new = of_object(&write.kind.group, &write.kind.resource, object);

    for quota in quotas(write, view) {
        let mut before = Amounts::new();
        for sum in totals.iter().flat_map(|totals| totals.within(&quota)) {
            add(&mut before, sum);
        }
        let mut after = before.clone();
        add(&mut after, &new);

        for (name, limit) in shared_limits(&quota) {
            let used = combined(&name, &before, &classes);
            let needed = combined(&name, &after, &classes);
            if needed.nanos > used.nanos.max(limit.nanos) {
                let requested = Quantity {
                    nanos: needed.nanos - used.nanos,
                    ..needed
                };
                return Err(write.forbidden(&format!(
                    "exceeded quota: {}, requested: {name}={requested}, used: {name}={used}, \
                     limited: {name}={limit}",
                    typed::metadata(&quota).name()
                )));
            }
        }
    }
    Ok(())
}

/// Adds the claims to the extended resources in a quota's status, which has the pods so far.
pub(super) fn include_claims(
    quota: &Value,
    used: &mut Amounts,
    objects: &dyn Fn(&str, &str) -> Vec<Value>,
) {
    let mut sums = used.clone();
    sums.retain(|name, _| extended_resource(name).is_some());
    if sums.is_empty() || !Scopes::Other.match_all(quota) {
        return;
    }

    for claim in objects(CLAIMS.0, CLAIMS.1) {
        add(&mut sums, &of_claim(&claim));
    }
    let classes: Vec<_> = objects(CLASSES.0, CLASSES.1)
        .into_iter()
        .map(Arc::new)
        .collect();
    for (name, amount) in used {
        if extended_resource(name).is_some() {
            *amount = combined(name, &sums, &classes);
        }
    }
}

/// Whether claims can use the resource of a quota.
pub(super) fn concerns(name: &str) -> bool {
    name.ends_with(BY_CLASS) || extended_resource(name).is_some()
}

/// The most devices of each class that the claim can get.
pub(super) fn of_claim(claim: &Value) -> Amounts {
    let claim = resource_v1::ResourceClaim::of(claim);
    let is_for_pod = claim
        .metadata()
        .annotations()
        .get(EXTENDED_RESOURCE_ANNOTATION)
        == Some("true");
    let suffixes: &[&str] = if is_for_pod {
        &[BY_CLASS, FOR_PODS]
    } else {
        &[BY_CLASS]
    };

    let mut usage = Amounts::new();
    for request in claim.spec().devices().requests() {
        let exactly = resource_v1::DeviceSubRequest::of(request.exactly().json()).present();

        // Only one of the alternatives is allocated.
        let mut largest = Amounts::new();
        for alternative in request.first_available().iter().chain(exactly) {
            let devices = count(match alternative.allocation_mode() {
                "All" => CLAIM_DEVICES_MAX,
                _ => usize::try_from(alternative.count()).unwrap_or(0),
            });
            for suffix in suffixes {
                let name = format!("{}{suffix}", alternative.device_class_name());
                let known = largest.entry(name).or_insert(devices);
                known.nanos = known.nanos.max(devices.nanos);
            }
        }
        add(&mut usage, &largest);
    }
    usage
}

/// The limits on extended resources. A quota with scopes does not count claims.
fn shared_limits(quota: &Value) -> Amounts {
    let counts_claims = Scopes::Other.match_all(quota);
    let mut limits = hard(core_v1::ResourceQuota::of(quota));
    limits.retain(|name, _| counts_claims && extended_resource(name).is_some());
    limits
}

fn extended_resource(name: &str) -> Option<&str> {
    let resource = name.strip_prefix("requests.")?;
    (resource.contains('/') && !name.ends_with(BY_CLASS)).then_some(resource)
}

/// The formula above, for the quota's resource `name`. `sums` has both pods and claims.
fn combined(name: &str, sums: &Amounts, classes: &[Arc<Value>]) -> Quantity {
    let resource = extended_resource(name).unwrap_or_default();
    // As upstream, even the name with the prefix counts claims only if the class has its own too.
    let provides = |class: &resource_v1::DeviceClass<'_>| {
        let is_named =
            resource.strip_prefix(CLASS_RESOURCE_PREFIX) == Some(class.metadata().name());
        class
            .spec()
            .extended_resource_name()
            .is_some_and(|own| own == resource || is_named)
    };
    let claimed = |suffix: &str| -> i128 {
        let classes = classes.iter().map(|it| resource_v1::DeviceClass::of(it));
        classes
            .filter(provides)
            .filter_map(|class| sums.get(&format!("{}{suffix}", class.metadata().name())))
            .map(|amount| amount.nanos)
            .sum()
    };

    let mut used = sums.get(name).copied().unwrap_or(count(0));
    let for_pods = claimed(FOR_PODS);
    used.nanos = used
        .nanos
        .max(for_pods)
        .saturating_add(claimed(BY_CLASS) - for_pods);
    used
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::super::{ResourceQuota, status};
    use super::*;
    use crate::admission::test_cluster::{Cluster, admitted};

    const POD: &str = "{metadata: {name: p, namespace: team},
        spec: {containers: [{name: c, resources: {requests: {example.com/gpu: 2}}}]}}";

    fn claim(devices: u8, is_for_pod: bool) -> String {
        let annotations = json!({EXTENDED_RESOURCE_ANNOTATION: is_for_pod.to_string()});
        let request = json!({"exactly": {"deviceClassName": "gpu", "count": devices}});
        let metadata = json!({"name": "c", "namespace": "team", "annotations": annotations});
        json!({"metadata": metadata, "spec": {"devices": {"requests": [request]}}}).to_string()
    }

    fn limited(resource: &str) -> Cluster {
        let quota = json!({"metadata": {"name": "q", "namespace": "team"}, "spec": {"hard": {resource: 3}}});
        let class = "{metadata: {name: gpu}, spec: {extendedResourceName: example.com/gpu}}";
        Cluster::with("resourcequotas", &quota.to_string()).and("deviceclasses", class)
    }

    fn exceeds(cluster: &Cluster, resource: &str, new: &str) -> bool {
        admitted(&ResourceQuota, cluster, resource, new).contains("exceeded quota: q")
    }

    #[test]
    fn a_claim_is_charged_for_the_most_that_it_can_get() {
        let of = |class, count| json!({"deviceClassName": class, "count": count});
        let all = json!({"deviceClassName": "b", "allocationMode": "All"});
        let requests =
            json!([{"exactly": of("a", 1)}, {"firstAvailable": [of("a", 4), of("a", 2), all]}]);

        let usage = of_claim(&json!({"spec": {"devices": {"requests": requests}}}));

        assert_eq!(
            usage.into_values().collect::<Vec<_>>(),
            [count(5), count(32)]
        );
    }

    #[test]
    fn each_name_of_a_class_limits_its_claims() {
        for name in [
            "gpu.deviceclass.resource.k8s.io/devices",
            "requests.deviceclass.resource.kubernetes.io/gpu",
            "requests.example.com/gpu",
        ] {
            let cluster = limited(name).and("resourceclaims", &claim(2, false));
            assert!(
                !exceeds(&cluster, "resourceclaims", &claim(1, false)),
                "{name}"
            );
            assert!(
                exceeds(&cluster, "resourceclaims", &claim(2, false)),
                "{name}"
            );
        }
    }

    #[test]
    fn pods_and_claims_share_a_limit() {
        let with =
            |resource, object: &str| limited("requests.example.com/gpu").and(resource, object);
        assert!(exceeds(
            &with("pods", POD),
            "resourceclaims",
            &claim(2, false)
        ));
        assert!(exceeds(
            &with("resourceclaims", &claim(2, false)),
            "pods",
            POD
        ));
    }

    #[test]
    fn only_one_claim_for_the_request_of_a_pod_is_free() {
        let cluster = limited("requests.example.com/gpu")
            .and("pods", POD)
            .and("resourceclaims", &claim(1, false));
        assert!(!exceeds(&cluster, "resourceclaims", &claim(2, true)));

        let cluster = cluster.and("resourceclaims", &claim(2, true));
        assert!(exceeds(&cluster, "resourceclaims", &claim(1, true)));
        let list = |group: &str, resource: &str| cluster.list(group, resource, None);
        let shown = status(&list("", "resourcequotas")[0], [PODS, CLAIMS], list);
        assert_eq!(shown["used"], json!({"requests.example.com/gpu": "3"}));
    }
}
