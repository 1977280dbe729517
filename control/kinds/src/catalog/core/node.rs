//! Node: a machine that runs pods, as reported by its agent.

use std::borrow::Cow;
use std::collections::{BTreeSet, HashSet};

use kontiki_rules::keywords::{ConditionStatus, Keyword, NodeConditionType, TaintEffect};
use kontiki_rules::names;
use kontiki_rules::network::Network;
use kontiki_rules::owners::{Name, Owners};
use kontiki_rules::quantity;
use kontiki_schema::status::{ApiError, FieldError};
use kontiki_schema::typed::{Items, core_v1};
use serde_json::{Value, json};

use crate::catalog::json_fields::or_none;
use crate::catalog::{
    AGE_COLUMN, Claim, Column, Context, NAME_COLUMN, Ranges, Strategy, Taken, age_cell, checks,
    field_rules, json_fields, name_cell,
};

const ROLE_PREFIX: &str = "node-role.kubernetes.io/";

pub(super) const CIDR_RULE: &str =
    "must be a valid CIDR value, (e.g. 10.9.8.0/24 or 2001:db8::/64)";

static COLUMNS: [Column; 10] = [
    NAME_COLUMN,
    Column::text("Status", "The status of the node"),
    Column::text("Roles", "The roles of the node"),
    AGE_COLUMN,
    Column::text("Version", "Kubelet Version reported by the node."),
    Column::wide("Internal-IP", "The internal IP address of the node."),
    Column::wide("External-IP", "The external IP address of the node."),
    Column::wide("OS-Image", "OS Image reported by the node."),
    Column::wide("Kernel-Version", "Kernel Version reported by the node."),
    Column::wide(
        "Container-Runtime",
        "Container runtime and its version reported by the node.",
    ),
];

#[derive(Debug)]
pub(crate) struct Node;

impl Strategy for Node {
    fn default(&self, object: &mut Value) {
        let mut node = core_v1::Node::edit(object);
        pair_blocks(node.spec());

        let mut status = node.status();
        let given = status.view();
        if given.allocatable().is_empty() && given.capacity().is_present() {
            let capacity = given.capacity().json().clone();
            status.allocatable().set_json(capacity);
        }
        quantity::canonicalise_list(status.capacity().json_mut());
        quantity::canonicalise_list(status.allocatable().json_mut());
    }

    /// Agents register their node together with its status.
    fn prepare_for_create(&self, _object: &mut Value, _ctx: &Context) {}

    fn has_generation(&self) -> bool {
        false
    }

    fn validate(&self, object: &Value) -> Vec<FieldError> {
        let node = core_v1::Node::of(object);
        let mut errors = Vec::new();
        taints(node.spec().taints(), &mut errors);
        for (list, amounts) in [
            ("capacity", node.status().capacity()),
            ("allocatable", node.status().allocatable()),
        ] {
            for (name, value) in amounts.iter() {
                field_rules::resource_amount(
                    name,
                    value,
                    &format!("status.{list}[{name}]"),
                    &mut errors,
                );
            }
        }
        pod_blocks(node.spec(), &mut errors);

        let mut seen = HashSet::new();
        for (index, address) in node.status().addresses().iter().enumerate() {
            if !seen.insert(address.json()) {
                errors.push(FieldError::duplicate(
                    format!("status.addresses[{index}]"),
                    address.json(),
                ));
            }
        }
        errors
    }

    fn validate_update(&self, new: &Value, old: &Value) -> Vec<FieldError> {
        let new = core_v1::Node::of(new).spec();
        let old = core_v1::Node::of(old).spec();
        let is_changed = |new: &str, old: &str| !old.is_empty() && new != old;
        // A node may still gain a range of the other family.
        let loses_range = is_changed(new.pod_cidr(), old.pod_cidr())
            || !new
                .pod_cidrs()
                .as_slice()
                .starts_with(old.pod_cidrs().as_slice());

        let fixed = [
            ("podCIDR", "spec.podCIDRs", loses_range),
            (
                "providerID",
                "spec.providerID",
                is_changed(new.provider_id(), old.provider_id()),
            ),
        ];
        fixed
            .into_iter()
            .filter(|(.., is_refused)| *is_refused)
            .map(|(field, path, ..)| {
                let detail =
                    format!("node updates may not change {field} except from \"\" to valid");
                FieldError::forbidden(path, &detail)
            })
            .collect()
    }

    fn allocates(&self, object: &Value) -> bool {
        core_v1::Node::of(object).spec().pod_cidr().is_empty()
    }

    fn claims(&self, object: &Value) -> Vec<Claim> {
        let node = core_v1::Node::of(object);
        let ranges = node
            .spec()
            .pod_cidrs()
            .iter()
            .chain([node.spec().pod_cidr()]);
        let addresses = node
            .status()
            .addresses()
            .iter()
            .filter_map(|entry| entry.address().parse().ok());

        let mut claims: BTreeSet<Claim> = ranges
            .filter_map(Network::parse)
            .map(Claim::PodRange)
            .chain(addresses.map(Claim::NodeAddress))
            .collect();

        let runtime = node.status().node_info().container_runtime_version();
        let owners = Owners::of(runtime, |key| node.metadata().annotations().get(key));
        for (port, _) in owners.tenants_ports() {
            claims.insert(Claim::ExternalPort(port.number.into()));
        }
        for (name, _) in owners.names() {
            match name {
                Name::Address(address) => claims.extend([Claim::ExternalAddress(*address)]),
                Name::Host(host) => claims.extend(Claim::of_host(host)),
            }
        }
        claims.into_iter().collect()
    }

    fn allocation_warning(&self, object: &Value, ranges: &Ranges) -> Option<String> {
        if !self.allocates(object) {
            return None;
        }

        let networks = ranges.pods?.0;
        let networks: Vec<_> = networks.iter().map(|network| network.to_string()).collect();
        let networks = networks.join(",");
        Some(format!(
            "the pod network {networks} has no free range, so the node gets no spec.podCIDR and cannot start pods: \
             delete unused Nodes, or choose a larger --pod-network"
        ))
    }

    fn allocate_around(
        &self,
        object: &mut Value,
        taken: Taken<'_>,
        ranges: &Ranges,
        _ctx: &Context,
    ) -> Result<(), ApiError> {
        // Without a range, the node still joins, and its agent reports what is missing.
        let Some(free) = ranges.pods.and_then(|network| network.free_around(taken)) else {
            return Ok(());
        };

        let mut node = core_v1::Node::edit(object);
        let mut spec = node.spec().create();
        spec.pod_cidrs().set_json(json!(free));
        spec.pod_cidr().set_json(json!(free[0]));
        Ok(())
    }

    fn columns(&self) -> &'static [Column] {
        &COLUMNS
    }

    fn cells(&self, object: &Value, now: &str) -> Vec<Value> {
        let node = core_v1::Node::of(object);
        let info = node.status().node_info();
        let or_unknown = |text| Value::from(json_fields::first_set(text, "<unknown>"));
        vec![
            name_cell(object),
            status(node).into(),
            roles(node).into(),
            age_cell(object, now),
            info.kubelet_version().into(),
            address(node, "InternalIP").into(),
            address(node, "ExternalIP").into(),
            or_unknown(info.os_image()),
            or_unknown(info.kernel_version()),
            or_unknown(info.container_runtime_version()),
        ]
    }

    fn selectable_fields(&self, object: &Value) -> Vec<(Cow<'static, str>, String)> {
        vec![(
            "spec.unschedulable".into(),
            core_v1::Node::of(object).spec().unschedulable().to_string(),
        )]
    }
}

/// Clients that do not know the list only set the first block.
fn pair_blocks(mut spec: core_v1::NodeSpecSetter<'_>) {
    let given = spec.view();
    match (given.pod_cidr(), given.pod_cidrs().first()) {
        ("", Some(first)) => {
            let first = first.to_owned();
            spec.pod_cidr().set(first);
        }
        ("", None) => {}
        (block, first) if first != Some(block) => {
            let block = block.to_owned();
            spec.pod_cidrs().set_items([block]);
        }
        _ => {}
    }
}

fn taints(taints: Items<'_, core_v1::Taint<'_>>, errors: &mut Vec<FieldError>) {
    let mut seen = HashSet::new();
    for (index, taint) in taints.iter().enumerate() {
        let path = format!("spec.taints[{index}]");
        let key = taint.key();
        let value = taint.value();
        let effect = taint.effect();
        for message in names::qualified_name_errors(key) {
            errors.push(FieldError::invalid(
                format!("{path}.key"),
                &json!(key),
                &message,
            ));
        }
        checks::named(
            names::label_value,
            value,
            format_args!("{path}.value"),
            errors,
        );

        if effect.is_empty() {
            errors.push(FieldError::required(format!("{path}.effect"), ""));
        } else if TaintEffect::parse(effect).is_none() {
            errors.push(FieldError::not_supported(
                format!("{path}.effect"),
                effect,
                TaintEffect::NAMES,
            ));
        }
        if !seen.insert((key, effect)) {
            let mut error = FieldError::duplicate(path, taint.json());
            error
                .message
                .push_str(": taints must be unique by key and effect pair");
            errors.push(error);
        }
    }
}

fn pod_blocks(spec: core_v1::NodeSpec<'_>, errors: &mut Vec<FieldError>) {
    let blocks = spec.pod_cidrs().to_vec();
    for (index, block) in blocks
        .iter()
        .enumerate()
        .filter(|(_, block)| !is_cidr(block))
    {
        errors.push(FieldError::invalid(
            format!("spec.podCIDRs[{index}]"),
            &json!(block),
            CIDR_RULE,
        ));
    }

    let is_v6 = |block: &&str| block.contains(':');
    if blocks.len() > 2 || blocks.len() == 2 && is_v6(&blocks[0]) == is_v6(&blocks[1]) {
        let detail = "may specify no more than one CIDR for each IP family";
        errors.push(FieldError::invalid("spec.podCIDRs", &json!(blocks), detail));
    }
}

/// Whether the text is an address block, whose address may have more bits than the prefix.
pub(crate) fn is_cidr(text: &str) -> bool {
    let Some((address, length)) = text.split_once('/') else {
        return false;
    };
    let bits = match address.parse::<std::net::IpAddr>() {
        Ok(std::net::IpAddr::V4(_)) => 32,
        Ok(std::net::IpAddr::V6(_)) => 128,
        Err(_) => return false,
    };
    length.parse::<u8>().is_ok_and(|length| length <= bits)
}

/// `Ready`, `NotReady` or `Unknown`, with `SchedulingDisabled` when cordoned.
fn status(node: core_v1::Node<'_>) -> String {
    let ready = node
        .status()
        .conditions()
        .iter()
        .find(|condition| NodeConditionType::Ready.is(condition.type_()));
    let state = match ready.map(|condition| ConditionStatus::True.is(condition.status())) {
        Some(true) => "Ready",
        Some(false) => "NotReady",
        None => "Unknown",
    };
    let cordoned = if node.spec().unschedulable() {
        ",SchedulingDisabled"
    } else {
        ""
    };
    format!("{state}{cordoned}")
}

fn roles(node: core_v1::Node<'_>) -> String {
    let role = |(key, value): (&str, &str)| match key.strip_prefix(ROLE_PREFIX) {
        Some(role) => Some(role.to_owned()),
        None if key == "kubernetes.io/role" => Some(value.to_owned()),
        None => None,
    };
    let roles: BTreeSet<String> = node
        .metadata()
        .labels()
        .iter()
        .filter_map(role)
        .filter(|role| !role.is_empty())
        .collect();
    or_none(&roles.into_iter().collect::<Vec<_>>().join(",")).to_owned()
}

fn address<'a>(node: core_v1::Node<'a>, kind: &str) -> &'a str {
    let found = node
        .status()
        .addresses()
        .iter()
        .find(|address| address.type_() == kind);
    or_none(found.map_or("", |address| address.address()))
}

#[cfg(test)]
mod tests {
    use expect_test::expect;

    use crate::catalog::kind;
    use crate::catalog::testing::{created, invalid, invalid_update, row};

    #[test]
    fn allocatable_defaults_to_capacity() {
        expect![[r#"
            metadata:
              name: node-1
            status:
              capacity:
                cpu: "2"
                memory: 2Gi
              allocatable:
                cpu: "2"
                memory: 2Gi
        "#]]
        .assert_eq(&created(
            kind("", "nodes"),
            "{metadata: {name: node-1}, status: {capacity: {cpu: '2', memory: 2048Mi}}}",
        ));
    }

    #[test]
    fn taints_are_validated() {
        expect![[r#"
            spec.taints[1]: Duplicate value: {"key":"a","effect":"NoSchedule","value":"x"}: taints must be unique by key and effect pair
            spec.taints[2].effect: Required value
            spec.taints[3].key: Invalid value: "": name part must be non-empty
            spec.taints[3].key: Invalid value: "": name part must consist of alphanumeric characters, '-', '_' or '.', and must start and end with an alphanumeric character (e.g. 'MyName',  or 'my.name',  or '123-abc', regex used for validation is '([A-Za-z0-9][-A-Za-z0-9_.]*)?[A-Za-z0-9]')
            spec.taints[3].effect: Unsupported value: "Never": supported values: "NoSchedule", "PreferNoSchedule", "NoExecute"
            spec.podCIDRs[0]: Invalid value: "10.1.0.0": must be a valid CIDR value, (e.g. 10.9.8.0/24 or 2001:db8::/64)"#]].assert_eq(&invalid(
            kind("", "nodes"),
            "{spec: {podCIDR: 10.1.0.0, taints: [{key: a, effect: NoSchedule}, {key: a, effect: NoSchedule, value: x},
              {key: b}, {key: '', effect: Never}]}}",
        ));
    }

    #[test]
    fn the_pod_cidr_is_immutable() {
        let old = "{spec: {podCIDR: 10.1.0.0/24}}";
        assert_eq!(invalid_update(kind("", "nodes"), old, "{spec: {}}"), "");
        assert_eq!(
            invalid_update(kind("", "nodes"), "{spec: {podCIDR: 10.1.1.0/24}}", old),
            "spec.podCIDRs: Forbidden: node updates may not change podCIDR except from \"\" to valid"
        );
    }

    #[test]
    fn the_row_shows_readiness_and_roles() {
        expect![
            "n1 | Ready,SchedulingDisabled | edge,worker | 5m | v1.33.0 | 10.0.0.1 | <none> | Debian | 6.1 | <unknown>"
        ]
        .assert_eq(&row(
            kind("", "nodes"),
            "{metadata: {name: n1, labels: {node-role.kubernetes.io/worker: '', node-role.kubernetes.io/edge: ''},
              creationTimestamp: '2026-01-01T00:00:00Z'}, spec: {unschedulable: true}, status: {
              conditions: [{type: Ready, status: 'True'}], addresses: [{type: InternalIP, address: 10.0.0.1}],
              nodeInfo: {kubeletVersion: v1.33.0, osImage: Debian, kernelVersion: '6.1'}}}",
        ));
        assert_eq!(
            row(kind("", "nodes"), "{metadata: {name: node-1}}")
                .split(" | ")
                .nth(1),
            Some("Unknown")
        );

        let unknown =
            "{metadata: {name: node-1}, status: {conditions: [{type: Ready, status: Unknown}]}}";
        assert_eq!(
            row(kind("", "nodes"), unknown).split(" | ").nth(1),
            Some("NotReady")
        );
    }

    #[test]
    fn the_second_pod_range_is_immutable_too() {
        let node = |range| format!("spec: {{podCIDRs: [10.0.0.0/24, '{range}']}}");
        let errors = invalid_update(
            kind("", "nodes"),
            &node("fd00:1::/64"),
            &node("fd00:2::/64"),
        );
        assert!(errors.contains("may not change podCIDR"), "{errors}");
    }
}
