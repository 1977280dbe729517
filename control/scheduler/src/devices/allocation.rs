//! Turns the picks of a search into a claim's `status.allocation`.

use k8s_openapi::api::core::v1::{NodeSelector, NodeSelectorRequirement, NodeSelectorTerm};
use k8s_openapi::api::resource::v1::{
    AllocationResult, DeviceAllocationConfiguration, DeviceAllocationResult,
    DeviceRequestAllocationResult, ResourceClaim,
};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use kontiki_informers::object::Object;

use super::requests::{self, Alternative, Request};
use super::search::Pick;

/// Makes the allocation of one claim. `picks` may be for other claims too, and `share_id` gives a
/// new UUID.
pub(super) fn of(
    claim: &ResourceClaim,
    requests: &[&Request<'_>],
    picks: &[Pick<'_>],
    node: &str,
    share_id: fn() -> String,
) -> AllocationResult {
    let key = claim.key();
    let own: Vec<&Pick<'_>> = picks
        .iter()
        .filter(|pick| requests[pick.choice.request].claim == key)
        .collect();
    let alternative =
        |pick: &Pick<'_>| &requests[pick.choice.request].alternatives[pick.choice.alternative];

    let mut chosen: Vec<&Alternative<'_>> = own.iter().map(|pick| alternative(pick)).collect();
    chosen.dedup_by_key(|alternative| &alternative.name);
    let results = own
        .iter()
        .map(|pick| result(alternative(pick), pick, share_id));

    AllocationResult {
        allocation_timestamp: None,
        devices: Some(DeviceAllocationResult {
            config: unless_empty(configuration(claim, &chosen)),
            results: unless_empty(results.collect()),
        }),
        node_selector: node_selector(&own, node),
    }
}

fn result(
    wanted: &Alternative<'_>,
    pick: &Pick<'_>,
    share_id: fn() -> String,
) -> DeviceRequestAllocationResult {
    let Pick { offer, .. } = pick;
    let amounts = pick
        .consumption
        .iter()
        .map(|amount| Quantity(amount.to_string()));
    let capacities = offer
        .device
        .capacity
        .as_ref()
        .filter(|_| offer.is_shareable());

    DeviceRequestAllocationResult {
        request: wanted.name.clone(),
        driver: offer.spec().driver.clone(),
        pool: offer.spec().pool.name.clone(),
        device: offer.device.name.clone(),
        admin_access: wanted.is_admin.then_some(true),
        tolerations: wanted.tolerations.map(<[_]>::to_vec),
        share_id: offer.is_shareable().then(share_id),
        consumed_capacity: capacities.map(|all| all.keys().cloned().zip(amounts).collect()),
        binding_conditions: offer.device.binding_conditions.clone(),
        binding_failure_conditions: offer.device.binding_failure_conditions.clone(),
        skip_node_operations: None,
    }
}

/// Lists the configuration of each class once. That of the claim follows, so that the claim has the
/// last word.
fn configuration(
    claim: &ResourceClaim,
    chosen: &[&Alternative<'_>],
) -> Vec<DeviceAllocationConfiguration> {
    let entry = |source: &str, names: Option<Vec<String>>, opaque| DeviceAllocationConfiguration {
        source: source.to_owned(),
        requests: names.filter(|names| !chosen.iter().all(|one| one.is_among(Some(names)))),
        opaque,
    };
    let mut entries = Vec::new();

    for alternative in chosen {
        let class = alternative.class;
        let users: Vec<String> = chosen
            .iter()
            .filter(|other| other.class.name() == class.name())
            .map(|other| other.name.clone())
            .collect();
        // The first user of a class adds the configuration for all of them.
        if users[0] != alternative.name {
            continue;
        }

        let configs = class.spec.iter().flat_map(|spec| &spec.config).flatten();
        for config in configs {
            let opaque = config.opaque.clone();
            entries.push(entry("FromClass", Some(users.clone()), opaque));
        }
    }

    let configs = requests::spec(claim).and_then(|spec| spec.config.as_deref());
    for config in configs.unwrap_or_default() {
        let names = config.requests.as_deref();
        if chosen.is_empty() || chosen.iter().any(|one| one.is_among(names)) {
            let opaque = config.opaque.clone();
            entries.push(entry("FromClaim", config.requests.clone(), opaque));
        }
    }
    entries
}

/// Selects the nodes that reach all of the devices.
fn node_selector(picks: &[&Pick<'_>], node: &str) -> Option<NodeSelector> {
    let mut fields = Vec::new();
    let mut labels = Vec::new();

    for Pick { offer, .. } in picks {
        let reach = offer.reach();
        if reach.node.is_some() || offer.device.binds_to_node == Some(true) {
            labels.clear();
            fields = vec![NodeSelectorRequirement {
                key: "metadata.name".into(),
                operator: "In".into(),
                values: Some(vec![node.to_owned()]),
            }];
            break;
        }

        // The API allows a selector only one term, so the requirements can simply be joined.
        if let Some(selector) = reach.selector {
            for term in &selector.node_selector_terms {
                add_missing(&mut fields, term.match_fields.as_deref());
                add_missing(&mut labels, term.match_expressions.as_deref());
            }
        }
    }

    let term = NodeSelectorTerm {
        match_expressions: unless_empty(labels),
        match_fields: unless_empty(fields),
    };
    (term != NodeSelectorTerm::default()).then(|| NodeSelector {
        node_selector_terms: vec![term],
    })
}

fn add_missing(all: &mut Vec<NodeSelectorRequirement>, more: Option<&[NodeSelectorRequirement]>) {
    for requirement in more.unwrap_or_default() {
        if !all.contains(requirement) {
            all.push(requirement.clone());
        }
    }
}

fn unless_empty<T>(items: Vec<T>) -> Option<Vec<T>> {
    (!items.is_empty()).then_some(items)
}
