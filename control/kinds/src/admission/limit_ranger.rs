//! LimitRanger: applies the LimitRanges of a namespace to its pods and claims.

use std::collections::{BTreeMap, HashSet};

use kontiki_rules::keywords::Keyword;
use kontiki_rules::quantity::Quantity;
use kontiki_schema::status::ApiError;
use kontiki_schema::typed::{self, core_v1};
use serde_json::{Map, Value};

use super::{Attributes, Operation, Plugin, View};
use crate::catalog::core::limit_range::LimitType;
use crate::catalog::json_fields::{items_mut, object_mut};
use crate::catalog::pod_resources::{Amounts, Requirement, amounts, of_pod};

const ANNOTATION: &str = "kubernetes.io/limit-ranger";

#[derive(Debug)]
pub struct LimitRanger;

impl Plugin for LimitRanger {
    fn name(&self) -> &'static str {
        "LimitRanger"
    }

    fn reads(&self) -> &'static [(&'static str, &'static str)] {
        &[("", "limitranges")]
    }

    fn mutate(
        &self,
        write: &Attributes<'_>,
        object: &mut Value,
        view: &dyn View,
    ) -> Result<(), ApiError> {
        if write.creates("", "pods") || write.resizes_pod() {
            for range in view.list_shared("", "limitranges", write.namespace) {
                set_defaults(object, core_v1::LimitRange::of(&range));
            }
        }
        Ok(())
    }

    fn validate(
        &self,
        write: &Attributes<'_>,
        object: &Value,
        view: &dyn View,
    ) -> Result<(), ApiError> {
        let is_claim =
            write.is("", "persistentvolumeclaims") && write.operation != Operation::Delete;
        if !write.creates("", "pods") && !write.resizes_pod() && !is_claim {
            return Ok(());
        }
        // A newer limit must not block the removal of a finalizer.
        if write
            .old
            .is_some_and(|old| typed::metadata(old).deletion_timestamp().is_some())
        {
            return Ok(());
        }

        for range in view.list_shared("", "limitranges", write.namespace) {
            let range = core_v1::LimitRange::of(&range);
            let errors = if is_claim {
                let old = write.old.map(core_v1::PersistentVolumeClaim::of);
                claim_errors(core_v1::PersistentVolumeClaim::of(object), old, range)
            } else {
                let old = write.old.map(core_v1::Pod::of);
                pod_errors(core_v1::Pod::of(object), old, range)
            };
            if !errors.is_empty() {
                return Err(write.forbidden(&aggregate(&errors)));
            }
        }
        Ok(())
    }
}

fn set_defaults(pod: &mut Value, range: core_v1::LimitRange<'_>) {
    let mut requests = Map::new();
    let mut limits = Map::new();
    for limit in range
        .spec()
        .limits()
        .iter()
        .filter(|limit| LimitType::Container.is(limit.type_()))
    {
        for (defaults, given) in [
            (&mut requests, limit.default_request()),
            (&mut limits, limit.default()),
        ] {
            defaults.extend(
                given
                    .iter()
                    .map(|(name, amount)| (name.to_owned(), amount.clone())),
            );
        }
    }

    let mut done = Vec::new();
    let Some(spec) = object_mut(pod, "spec") else {
        return;
    };
    for (list, what) in [
        ("containers", "container"),
        ("initContainers", "init container"),
    ] {
        for container in items_mut(spec, list) {
            let name = core_v1::Container::of(container).name().to_owned();
            let Some(resources) = object_mut(container, "resources") else {
                continue;
            };
            for (field, defaults) in [("requests", &requests), ("limits", &limits)] {
                let set = fill(resources, field, defaults);
                if !set.is_empty() {
                    done.push(format!(
                        "{} {} for {what} {name}",
                        set.join(", "),
                        field.trim_end_matches('s')
                    ));
                }
            }
        }
    }

    if !done.is_empty()
        && let Some(annotations) =
            object_mut(pod, "metadata").and_then(|metadata| object_mut(metadata, "annotations"))
    {
        annotations[ANNOTATION] = format!("LimitRanger plugin set: {}", done.join("; ")).into();
    }
}

/// Adds the missing resources and returns their names, sorted.
fn fill(resources: &mut Value, field: &str, defaults: &Map<String, Value>) -> Vec<String> {
    if defaults.is_empty() {
        return Vec::new();
    }
    let Some(Value::Object(list)) = object_mut(resources, field) else {
        return Vec::new();
    };

    let mut missing: Vec<String> = defaults
        .keys()
        .filter(|name| !list.contains_key(*name))
        .cloned()
        .collect();
    missing.sort();
    for name in &missing {
        list.insert(name.clone(), defaults[name].clone());
    }
    missing
}

/// What one limit allows for one container, pod or claim.
struct Check {
    kind: LimitType,
    requests: Amounts,
    limits: Amounts,
}

/// Only changed values are judged, so that a newer limit does not freeze an older pod.
fn pod_errors(
    pod: core_v1::Pod<'_>,
    old: Option<core_v1::Pod<'_>>,
    range: core_v1::LimitRange<'_>,
) -> Vec<String> {
    let mut errors = Vec::new();
    for limit in range.spec().limits() {
        let before = old.map(|old| pod_checks(old, limit.type_()));

        for (name, check) in pod_checks(pod, limit.type_()) {
            let old = before.iter().flatten().find(|(other, _)| *other == name);
            let changed = |bounds| {
                let mut bounds = amounts(bounds);
                bounds.retain(|name, _| old.is_none_or(|(_, old)| check.differs(old, name)));
                bounds
            };

            for (name, min) in &changed(limit.min()) {
                errors.extend(check.below(name, *min));
            }
            for (name, max) in &changed(limit.max()) {
                errors.extend(check.above(name, *max));
            }
            for (name, ratio) in &changed(limit.max_limit_request_ratio()) {
                errors.extend(check.ratio_above(name, *ratio));
            }
        }
    }
    errors
}

/// Returns what a limit of this kind applies to, by the name of the container or pod.
fn pod_checks<'a>(pod: core_v1::Pod<'a>, kind: &str) -> Vec<(&'a str, Check)> {
    let spec = pod.spec();
    match LimitType::parse(kind) {
        Some(kind @ LimitType::Container) => {
            let containers = spec.containers().iter().chain(spec.init_containers());
            let of = |container: core_v1::Container<'a>| {
                let check = Check {
                    kind,
                    requests: amounts(container.resources().requests()),
                    limits: amounts(container.resources().limits()),
                };
                (container.name(), check)
            };
            containers.map(of).collect()
        }
        Some(kind @ LimitType::Pod) => {
            let check = Check {
                kind,
                requests: of_pod(spec, Requirement::Requests),
                limits: of_pod(spec, Requirement::Limits),
            };
            vec![(pod.metadata().name(), check)]
        }
        Some(LimitType::PersistentVolumeClaim) | None => Vec::new(),
    }
}

/// A stored request is valid as it is, so only a changed or missing one is judged.
fn claim_errors(
    claim: core_v1::PersistentVolumeClaim<'_>,
    old: Option<core_v1::PersistentVolumeClaim<'_>>,
    range: core_v1::LimitRange<'_>,
) -> Vec<String> {
    let kind = LimitType::PersistentVolumeClaim;
    let of = |claim: core_v1::PersistentVolumeClaim<'_>| Check {
        kind,
        requests: amounts(claim.spec().resources().requests()),
        limits: BTreeMap::new(),
    };
    let check = of(claim);
    let old = old.map(of);

    let is_kept = |name: &str| {
        check.requests.contains_key(name)
            && old.as_ref().is_some_and(|old| !check.differs(old, name))
    };
    let changed = |bounds| {
        let mut bounds = amounts(bounds);
        bounds.retain(|name, _| !is_kept(name));
        bounds
    };

    let mut errors = Vec::new();
    for limit in range
        .spec()
        .limits()
        .iter()
        .filter(|limit| kind.is(limit.type_()))
    {
        for (name, min) in &changed(limit.min()) {
            errors.extend(check.below(name, *min));
        }
        for (name, max) in &changed(limit.max()) {
            errors.extend(check.request_above(name, *max));
        }
    }
    errors
}

impl Check {
    /// Each bound reads both the request and the limit, so a change of either counts.
    fn differs(&self, old: &Check, name: &str) -> bool {
        let nanos = |amounts: &Amounts| amounts.get(name).map(|amount| amount.nanos);
        nanos(&self.requests) != nanos(&old.requests) || nanos(&self.limits) != nanos(&old.limits)
    }

    fn below(&self, name: &str, min: Quantity) -> Option<String> {
        let rule = format!("minimum {name} usage per {} is {min}", self.kind.name());
        let Some(request) = self.requests.get(name) else {
            return Some(format!("{rule}.  No request is specified"));
        };
        if request.nanos < min.nanos {
            return Some(format!("{rule}, but request is {request}"));
        }
        let limit = self
            .limits
            .get(name)
            .filter(|limit| limit.nanos < min.nanos)?;
        Some(format!("{rule}, but limit is {limit}"))
    }

    fn above(&self, name: &str, max: Quantity) -> Option<String> {
        let rule = format!("maximum {name} usage per {} is {max}", self.kind.name());
        let Some(limit) = self.limits.get(name) else {
            return Some(format!("{rule}.  No limit is specified"));
        };
        if limit.nanos > max.nanos {
            return Some(format!("{rule}, but limit is {limit}"));
        }
        let request = self
            .requests
            .get(name)
            .filter(|request| request.nanos > max.nanos)?;
        Some(format!("{rule}, but request is {request}"))
    }

    fn request_above(&self, name: &str, max: Quantity) -> Option<String> {
        let rule = format!("maximum {name} usage per {} is {max}", self.kind.name());
        match self.requests.get(name) {
            None => Some(format!("{rule}.  No request is specified")),
            Some(request) => {
                (request.nanos > max.nanos).then(|| format!("{rule}, but request is {request}"))
            }
        }
    }

    fn ratio_above(&self, name: &str, max: Quantity) -> Option<String> {
        let rule = format!(
            "{name} max limit to request ratio per {} is {max}",
            self.kind.name()
        );
        let positive = |list: &Amounts| {
            list.get(name)
                .map(|amount| amount.nanos)
                .filter(|nanos| *nanos > 0)
        };

        let Some(request) = positive(&self.requests) else {
            return Some(format!(
                "{rule}, but no request is specified or request is 0"
            ));
        };
        let Some(limit) = positive(&self.limits) else {
            return Some(format!("{rule}, but no limit is specified or limit is 0"));
        };

        #[expect(
            clippy::cast_precision_loss,
            reason = "only the displayed ratio is inexact"
        )]
        let ratio = limit as f64 / request as f64;
        // Cross-multiplied to stay exact. `max.nanos` is the ratio times 10⁹.
        let is_above = limit.saturating_mul(1_000_000_000) > request.saturating_mul(max.nanos);
        is_above.then(|| format!("{rule}, but provided ratio is {ratio:.6}"))
    }
}

/// Joins errors as upstream does.
fn aggregate(errors: &[String]) -> String {
    let mut seen = HashSet::new();
    let distinct: Vec<&str> = errors
        .iter()
        .map(String::as_str)
        .filter(|error| seen.insert(*error))
        .collect();
    if let [one] = distinct.as_slice() {
        (*one).to_owned()
    } else {
        format!("[{}]", distinct.join(", "))
    }
}

#[cfg(test)]
mod tests {
    use expect_test::expect;

    use super::LimitRanger;
    use crate::admission::test_cluster::{Cluster, admitted, resized, updated};

    fn cluster(limits: &str) -> Cluster {
        Cluster::with(
            "limitranges",
            &format!("{{metadata: {{name: l, namespace: team}}, spec: {{limits: [{limits}]}}}}"),
        )
    }

    #[test]
    fn containers_get_default_requests_and_limits() {
        let cluster = cluster(
            "{type: Container, default: {cpu: 500m}, defaultRequest: {cpu: 100m, memory: 1Mi}}",
        );
        let pod = "{metadata: {name: p}, spec: {containers: [{name: a}, {name: b, resources: {requests: {cpu: 1}, limits: {cpu: 1}}}]}}";
        expect![[r#"
            metadata:
              name: p
              annotations:
                kubernetes.io/limit-ranger: "LimitRanger plugin set: cpu, memory request for container a; cpu limit for container a; memory request for container b"
            spec:
              containers:
              - name: a
                resources:
                  requests:
                    cpu: 100m
                    memory: 1Mi
                  limits:
                    cpu: 500m
              - name: b
                resources:
                  requests:
                    cpu: 1
                    memory: 1Mi
                  limits:
                    cpu: 1
        "#]].assert_eq(&admitted(&LimitRanger, &cluster, "pods", pod));
    }

    #[test]
    fn pods_must_respect_the_limits() {
        let pod = "{metadata: {name: p}, spec: {containers: [{name: a, resources: {requests: {cpu: 100m}, limits: {cpu: 2}}}]}}";
        for (limit, expected) in [
            ("{type: Container, max: {cpu: 2}, min: {cpu: 100m}}", ""),
            (
                "{type: Container, max: {cpu: 1}}",
                "maximum cpu usage per Container is 1, but limit is 2",
            ),
            (
                "{type: Pod, min: {cpu: 1}}",
                "minimum cpu usage per Pod is 1, but request is 100m",
            ),
            (
                "{type: Pod, max: {memory: 1Gi}}",
                "maximum memory usage per Pod is 1Gi.  No limit is specified",
            ),
            (
                "{type: Container, maxLimitRequestRatio: {cpu: 10}}",
                "cpu max limit to request ratio per Container is 10, but provided ratio is 20.000000",
            ),
        ] {
            let result = admitted(&LimitRanger, &cluster(limit), "pods", pod);
            match expected {
                "" => assert!(result.starts_with("metadata:"), "{result}"),
                _ => assert_eq!(result, format!("403 pods \"p\" is forbidden: {expected}")),
            }
        }
    }

    #[test]
    fn a_resize_is_judged_only_by_the_resources_that_it_changes() {
        let pod = |cpu: u32, memory: &str| {
            let both = format!("{{cpu: {cpu}, memory: {memory}}}");
            let container = format!("{{name: a, resources: {{requests: {both}, limits: {both}}}}}");
            format!("{{metadata: {{name: p}}, spec: {{containers: [{container}]}}}}")
        };

        for kind in ["Container", "Pod"] {
            let cluster = cluster(&format!("{{type: {kind}, max: {{cpu: 2, memory: 1Gi}}}}"));
            let resize = |new: String| resized(&LimitRanger, &cluster, &pod(1, "4Gi"), &new);

            assert!(!resize(pod(2, "4096Mi")).starts_with("403"), "{kind}");
            assert!(resize(pod(3, "4Gi")).contains("maximum cpu"), "{kind}");
            assert!(resize(pod(1, "3Gi")).contains("maximum memory"), "{kind}");
        }
    }

    #[test]
    fn an_older_claim_takes_updates_that_keep_its_size() {
        let claim = |size: &str| {
            format!(
                "{{metadata: {{name: c}}, spec: {{resources: {{requests: {{storage: {size}}}}}}}}}"
            )
        };
        let cluster = cluster("{type: PersistentVolumeClaim, max: {storage: 2Gi}}");
        let update = |size: &str| {
            let claims = "persistentvolumeclaims";
            updated(&LimitRanger, &cluster, claims, &claim("5Gi"), &claim(size))
        };

        assert!(!update("5Gi").starts_with("403"));
        assert!(update("6Gi").contains("maximum storage"));
    }

    #[test]
    fn claims_must_respect_the_limits() {
        let claim = "{metadata: {name: c}, spec: {resources: {requests: {storage: 5Gi}}}}";
        let limit = "{type: PersistentVolumeClaim, max: {storage: 2Gi}}";
        assert_eq!(
            admitted(
                &LimitRanger,
                &cluster(limit),
                "persistentvolumeclaims",
                claim
            ),
            "403 persistentvolumeclaims \"c\" is forbidden: maximum storage usage per PersistentVolumeClaim is 2Gi, but request is 5Gi"
        );
    }

    #[test]
    fn the_huge_pages_of_a_whole_pod_count() {
        let cluster = cluster("{type: Pod, max: {hugepages-2Mi: 4Mi}}");
        let pod = "spec: {resources: {limits: {hugepages-2Mi: 8Mi}},
                   containers: [{name: a, resources: {limits: {hugepages-2Mi: 2Mi}}}]}";
        assert!(admitted(&LimitRanger, &cluster, "pods", pod).ends_with("but limit is 8Mi"));
    }
}
