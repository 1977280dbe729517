//! NetworkPolicy: which peers the selected pods may talk to.

use kontiki_rules::names;
use kontiki_rules::network::limits::{POLICY_ENTRIES_MAX, POLICY_RULES_MAX};
use kontiki_schema::status::FieldError;
use kontiki_schema::typed::{Items, networking_v1};
use serde_json::{Value, json};

use crate::catalog::addresses::Block;
use crate::catalog::{
    Column, Strategy, age_cell, checks, field_rules, label_selector, name_cell, published,
};

const PROTOCOLS: [&str; 3] = ["TCP", "UDP", "SCTP"];
const TYPES: [&str; 2] = ["Ingress", "Egress"];

#[derive(Debug)]
pub(crate) struct NetworkPolicy;

impl Strategy for NetworkPolicy {
    fn default(&self, object: &mut Value) {
        let mut policy = networking_v1::NetworkPolicy::edit(object);
        let mut spec = policy.spec().create();
        spec.pod_selector().create();

        let default_port = |mut port: networking_v1::NetworkPolicyPortSetter<'_>| {
            port.protocol().set_default("TCP");
        };
        for mut rule in spec.ingress().iter_mut() {
            rule.ports().iter_mut().for_each(default_port);
        }
        for mut rule in spec.egress().iter_mut() {
            rule.ports().iter_mut().for_each(default_port);
        }

        // Every policy restricts ingress by default, but egress only if it has such rules.
        if spec.view().policy_types().is_empty() {
            let count = if spec.view().egress().is_empty() {
                1
            } else {
                2
            };
            spec.policy_types().set_items(TYPES.into_iter().take(count));
        }
    }

    fn validate(&self, object: &Value) -> Vec<FieldError> {
        let mut errors = Vec::new();
        let spec = networking_v1::NetworkPolicy::of(object).spec();
        errors.extend(label_selector::errors(
            spec.pod_selector().json(),
            "spec.podSelector",
        ));

        for (index, rule) in spec.ingress().iter().enumerate() {
            let path = format!("spec.ingress[{index}]");
            ports(rule.ports(), &path, &mut errors);
            peers(rule.from(), &format!("{path}.from"), &mut errors);
        }
        for (index, rule) in spec.egress().iter().enumerate() {
            let path = format!("spec.egress[{index}]");
            ports(rule.ports(), &path, &mut errors);
            peers(rule.to(), &format!("{path}.to"), &mut errors);
        }

        let types = spec.policy_types().to_vec();
        if types.len() > TYPES.len() {
            let detail = "may not specify more than two policyTypes";
            errors.push(FieldError::invalid(
                "spec.policyTypes",
                &json!(types),
                detail,
            ));
            return errors;
        }
        for (index, name) in types.into_iter().enumerate() {
            checks::one_of(
                name,
                &TYPES,
                format!("spec.policyTypes[{index}]"),
                &mut errors,
            );
        }
        errors
    }

    fn validate_create(&self, object: &Value) -> Vec<FieldError> {
        size(object)
    }

    fn validate_update(&self, new: &Value, old: &Value) -> Vec<FieldError> {
        checks::introduced(size, new, old)
    }

    fn columns(&self) -> &[Column] {
        published("NetworkPolicy")
    }

    fn cells(&self, object: &Value, now: &str) -> Vec<Value> {
        vec![
            name_cell(object),
            label_selector::shown(
                networking_v1::NetworkPolicy::of(object)
                    .spec()
                    .pod_selector()
                    .json(),
            )
            .into(),
            age_cell(object, now),
        ]
    }
}

fn size(policy: &Value) -> Vec<FieldError> {
    let policy = networking_v1::NetworkPolicy::of(policy);
    let ingress = policy
        .spec()
        .ingress()
        .iter()
        .map(|rule| (rule.from(), rule.ports()));
    let egress = policy
        .spec()
        .egress()
        .iter()
        .map(|rule| (rule.to(), rule.ports()));
    let rules = ingress.chain(egress);

    let peers = rules.clone().flat_map(|(peers, _)| peers);
    let entries = peers.map(|peer| 1 + peer.ip_block().except().len());
    let entries = entries
        .chain(rules.clone().map(|(_, ports)| ports.len()))
        .sum();

    let errors = [
        checks::at_most(rules.count(), POLICY_RULES_MAX, "rules", "spec"),
        checks::at_most(
            entries,
            POLICY_ENTRIES_MAX,
            "peers, ports and exceptions",
            "spec",
        ),
    ];
    errors.into_iter().flatten().collect()
}

fn ports(
    ports: Items<'_, networking_v1::NetworkPolicyPort<'_>>,
    path: &str,
    errors: &mut Vec<FieldError>,
) {
    for (index, item) in ports.iter().enumerate() {
        port(item, &format!("{path}.ports[{index}]"), errors);
    }
}

fn peers(
    peers: Items<'_, networking_v1::NetworkPolicyPeer<'_>>,
    path: &str,
    errors: &mut Vec<FieldError>,
) {
    for (index, item) in peers.iter().enumerate() {
        peer(item, &format!("{path}[{index}]"), errors);
    }
}

fn port(port: networking_v1::NetworkPolicyPort<'_>, path: &str, errors: &mut Vec<FieldError>) {
    checks::optional_one_of(
        port.protocol(),
        &PROTOCOLS,
        format_args!("{path}.protocol"),
        errors,
    );

    let end = port.end_port();
    let mut invalid_end = |end: i64, detail: &str| {
        errors.push(FieldError::invalid(
            format!("{path}.endPort"),
            &json!(end),
            detail,
        ));
    };
    match (port.port(), end) {
        (Value::Number(number), end) => {
            let number = number.as_i64().unwrap_or(0);
            if let Some(end) = end.filter(|end| *end < number) {
                invalid_end(end, "must be greater than or equal to `port`");
            }
            errors.extend(field_rules::port_error(&format!("{path}.port"), number));
            errors.extend(
                end.and_then(|end| field_rules::port_error(&format!("{path}.endPort"), end)),
            );
        }
        (Value::String(name), end) => {
            if let Some(end) = end {
                invalid_end(end, "may not be specified when `port` is non-numeric");
            }
            checks::named(
                names::port_name_errors,
                name,
                format!("{path}.port"),
                errors,
            );
        }
        (_, Some(end)) => invalid_end(end, "may not be specified when `port` is not specified"),
        (_, None) => {}
    }
}

fn peer(peer: networking_v1::NetworkPolicyPeer<'_>, path: &str, errors: &mut Vec<FieldError>) {
    let mut selectors = 0;
    for (name, selector) in [
        ("podSelector", peer.pod_selector()),
        ("namespaceSelector", peer.namespace_selector()),
    ] {
        if selector.is_present() {
            selectors += 1;
            errors.extend(label_selector::errors(
                selector.json(),
                &format!("{path}.{name}"),
            ));
        }
    }

    match peer.ip_block().present() {
        Some(block) => {
            ip_block(block, &format!("{path}.ipBlock"), errors);
            if selectors > 0 {
                errors.push(FieldError::forbidden(
                    path,
                    "may not specify both ipBlock and another peer",
                ));
            }
        }
        None if selectors == 0 => errors.push(FieldError::required(path, "must specify a peer")),
        None => {}
    }
}

fn ip_block(block: networking_v1::IPBlock<'_>, path: &str, errors: &mut Vec<FieldError>) {
    let cidr = block.cidr();
    if cidr.is_empty() {
        errors.push(FieldError::required(format!("{path}.cidr"), ""));
        return;
    }

    let whole = Block::parse(cidr);
    errors.extend(
        whole
            .err()
            .map(|why| FieldError::invalid(format!("{path}.cidr"), &json!(cidr), why)),
    );

    for (index, except) in block.except().iter().enumerate() {
        let why = match (whole, Block::parse(except)) {
            (_, Err(why)) => why,
            (Ok(whole), Ok(except)) if !whole.strictly_contains(except) => {
                "must be a strict subset of `cidr`"
            }
            _ => continue,
        };
        errors.push(FieldError::invalid(
            format!("{path}.except[{index}]"),
            &json!(except),
            why,
        ));
    }
}

#[cfg(test)]
mod tests {
    use expect_test::expect;

    use crate::catalog::kind;
    use crate::catalog::testing::{created, invalid, invalid_update, row};

    const GROUP: &str = "networking.k8s.io";

    #[test]
    fn the_types_follow_from_the_rules() {
        expect![[r#"
            metadata:
              name: a
            spec:
              egress:
              - ports:
                - port: 53
                  protocol: TCP
              podSelector: {}
              policyTypes:
              - Ingress
              - Egress
        "#]]
        .assert_eq(&created(
            kind(GROUP, "networkpolicies"),
            "{metadata: {name: a}, spec: {egress: [{ports: [{port: 53}]}]}}",
        ));
    }

    #[test]
    fn ports_and_peers_are_validated() {
        expect![[r#"
            spec.ingress[0].ports[0].endPort: Invalid value: 70: must be greater than or equal to `port`
            spec.ingress[0].ports[1].port: Invalid value: "a_b": must contain only alpha-numeric characters (a-z, 0-9), and hyphens (-)
            spec.ingress[0].ports[2].endPort: Invalid value: 1: may not be specified when `port` is not specified
            spec.ingress[0].from[0]: Required value: must specify a peer
            spec.ingress[0].from[1].ipBlock.except[1]: Invalid value: "11.0.0.0/16": must be a strict subset of `cidr`
            spec.ingress[0].from[1]: Forbidden: may not specify both ipBlock and another peer
            spec.ingress[0].from[2].ipBlock.cidr: Invalid value: "10.0.0.1/8": must not have bits set beyond the prefix length
            spec.policyTypes[0]: Unsupported value: "Sideways": supported values: "Ingress", "Egress""#]].assert_eq(&invalid(
            kind(GROUP, "networkpolicies"),
            "{spec: {policyTypes: [Sideways], ingress: [{ports: [{port: 80, endPort: 70}, {port: a_b}, {endPort: 1}], from: [{},
              {ipBlock: {cidr: 10.0.0.0/8, except: [10.1.0.0/16, 11.0.0.0/16]}, podSelector: {}}, {ipBlock: {cidr: 10.0.0.1/8}}]}]}}",
        ));
    }

    #[test]
    fn the_row_shows_the_selector() {
        let policy = "{metadata: {name: a}, spec: {podSelector: {matchLabels: {a: b}}}}";
        assert_eq!(
            row(kind(GROUP, "networkpolicies"), policy),
            "a | a=b | <unknown>"
        );
    }

    #[test]
    fn a_policy_cannot_grow_past_a_limit() {
        let policies = kind(GROUP, "networkpolicies");
        let rules = |count| {
            format!(
                "{{spec: {{ingress: [{{}}], egress: [{}]}}}}",
                vec!["{}"; count].join(",")
            )
        };
        assert_eq!(invalid(policies, &rules(499)), "");
        assert_eq!(
            invalid(policies, &rules(500)),
            "spec: Too many: 501: must have at most 500 rules"
        );
        assert_eq!(invalid_update(policies, &rules(500), &rules(500)), "");
        assert_ne!(invalid_update(policies, &rules(500), &rules(499)), "");

        let block = serde_json::json!({"ipBlock": {"except": vec![""; 19_999]}});
        let large = serde_json::json!({"spec": {"egress": [{"to": [block], "ports": [{}]}]}});
        let expected = "Too many: 20001: must have at most 20000 peers, ports and exceptions";
        assert_eq!(
            policies.strategy.validate_create(&large)[0].message,
            expected
        );
    }
}
