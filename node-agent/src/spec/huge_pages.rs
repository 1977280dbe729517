//! The huge pages that a pod asks for: its limits, and the page sizes of its volumes.
//!
//! Only limits are read, because the API requires requests to equal them.

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::api::core::v1::{Container, PodSpec, ResourceRequirements, Volume};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;

use super::{containers_of, quantity, resources};
use crate::runtime::plan::HugePages;

const RESOURCE_PREFIX: &str = "hugepages-";
const MEDIUM: &str = "HugePages";

/// The bytes that a node has, by the bytes of a page.
pub(crate) type Pools = BTreeMap<u64, u64>;

/// The messages are in the words of a kubelet.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum MediumError {
    #[error(
        "medium {0}: hugePages storage requested, but there is no resource request for huge pages"
    )]
    NotRequested(String),
    #[error("medium: HugePages can't be used if container requests multiple huge page sizes")]
    Ambiguous,
}

/// Lists the capacity for the Node's status.
pub(crate) fn capacity(pools: &Pools) -> impl Iterator<Item = (String, Quantity)> {
    pools
        .iter()
        .map(|(page, total)| (resource(*page), Quantity(quantity::binary(*total))))
}

/// A limit for each pool, which is 0 unless the pod asks for more.
pub(crate) fn pod_limits(spec: &PodSpec, pools: &Pools) -> Vec<HugePages> {
    limits(pools, |name| pod_total(spec, name))
}

/// A container without a limit has that in `spec.resources`, or else 0.
pub(crate) fn container_limits(
    spec: &PodSpec,
    container: &Container,
    pools: &Pools,
) -> Vec<HugePages> {
    limits(pools, |name| {
        let own = limit(container.resources.as_ref(), name);
        own.or(limit(spec.resources.as_ref(), name)).unwrap_or(0)
    })
}

/// The bytes that the pod asks for, by the name of the resource.
pub(crate) fn requests(spec: &PodSpec) -> impl Iterator<Item = (&String, u64)> {
    let names: BTreeSet<_> = entries(spec).map(|(name, _)| name).collect();
    names.into_iter().map(|name| (name, pod_total(spec, name)))
}

/// The volume's medium, if that is `HugePages` or `HugePages-SIZE`.
pub(crate) fn medium(volume: &Volume) -> Option<&str> {
    let medium = volume.empty_dir.as_ref()?.medium.as_deref()?;
    (medium.split('-').next() == Some(MEDIUM)).then_some(medium)
}

/// The bytes of a page of this medium. The pod must ask for such pages.
pub(crate) fn page_size(spec: &PodSpec, medium: &str) -> Result<u64, MediumError> {
    let size_in = |name: &str| u64::try_from(quantity::units(name.split_once('-')?.1)?).ok();
    let named = size_in(medium);
    let mut sizes = entries(spec).filter_map(|(name, _)| size_in(name));

    let size = sizes.find(|size| medium == MEDIUM || named == Some(*size));
    let size = size.ok_or_else(|| MediumError::NotRequested(medium.to_owned()))?;
    if medium == MEDIUM && sizes.any(|other| other != size) {
        return Err(MediumError::Ambiguous);
    }
    Ok(size)
}

fn limits(pools: &Pools, of_resource: impl Fn(&str) -> u64) -> Vec<HugePages> {
    let limit = |&page_bytes| HugePages {
        page_bytes,
        total_bytes: of_resource(&resource(page_bytes)),
    };
    pools.keys().map(limit).collect()
}

fn pod_total(spec: &PodSpec, name: &str) -> u64 {
    let sum = || resources::total(spec, |container| limit(container.resources.as_ref(), name));
    let overhead = spec.overhead.as_ref().and_then(|all| bytes(all.get(name)?));
    limit(spec.resources.as_ref(), name)
        .unwrap_or_else(sum)
        .saturating_add(overhead.unwrap_or(0))
}

/// The limits on huge pages of the pod and all its containers.
fn entries(spec: &PodSpec) -> impl Iterator<Item = (&String, &Quantity)> {
    containers_of(spec)
        .flat_map(|(_, container)| &container.resources)
        .chain(&spec.resources)
        .flat_map(|resources| resources.limits.iter().flatten())
        .filter(|(name, _)| name.starts_with(RESOURCE_PREFIX))
}

pub(crate) fn resource(page_bytes: u64) -> String {
    format!("{RESOURCE_PREFIX}{}", quantity::binary(page_bytes))
}

fn limit(resources: Option<&ResourceRequirements>, name: &str) -> Option<u64> {
    bytes(resources?.limits.as_ref()?.get(name)?)
}

fn bytes(amount: &Quantity) -> Option<u64> {
    u64::try_from(quantity::units(&amount.0)?).ok()
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::core::v1::Pod;
    use serde_json::{Value, from_value, json};

    use super::*;
    use crate::spec::spec_of;

    const POOLS: [(u64, u64); 1] = [(2 << 20, 8 << 20)];

    fn pod(limits: Value) -> Pod {
        let containers = json!([{"name": "a", "resources": {"limits": limits}}, {"name": "b"}]);
        from_value(json!({"metadata": {}, "spec": {"containers": containers}})).unwrap()
    }

    #[test]
    fn a_container_without_a_limit_has_that_of_the_pod_or_no_pages() {
        let mebibytes = |spec: &PodSpec| {
            let pools = POOLS.into();
            let of = |index| container_limits(spec, &spec.containers[index], &pools);
            [pod_limits(spec, &pools), of(0), of(1)].map(|limits| limits[0].total_bytes >> 20)
        };
        let mut spec = pod(json!({"hugepages-2Mi": "4Mi"})).spec.unwrap();
        assert_eq!(mebibytes(&spec), [4, 4, 0]);

        spec.resources = from_value(json!({"limits": {"hugepages-2Mi": "6Mi"}})).unwrap();
        assert_eq!(mebibytes(&spec), [6, 4, 6]);
    }

    #[test]
    fn a_volume_has_a_page_size_that_the_pod_asks_for() {
        let one = pod(json!({"hugepages-2Mi": "4Mi"}));
        assert_eq!(page_size(spec_of(&one), "HugePages"), Ok(2 << 20));
        let missing = MediumError::NotRequested("HugePages-1Gi".to_owned());
        assert_eq!(page_size(spec_of(&one), "HugePages-1Gi"), Err(missing));

        let two = pod(json!({"hugepages-2Mi": "4Mi", "hugepages-1Gi": "1Gi"}));
        assert_eq!(page_size(spec_of(&two), "HugePages-1Gi"), Ok(1 << 30));
        assert_eq!(
            page_size(spec_of(&two), "HugePages"),
            Err(MediumError::Ambiguous)
        );
    }
}
