//! Which objects the rules depend on, and what their changes cost.

use super::*;

#[test]
fn a_new_pod_elsewhere_is_one_element() {
    let spec = json!({"podSelector": app("web"), "ingress": [{"from": [{"podSelector": {}}], "ports": [{"port": 80}]}]});
    let mut table = table(1, &[("shop", spec)]);
    let new = Pod {
        addresses: vec![IpAddr::from([10, 2, 0, 9])],
        ..pod(&PODS[2])
    };
    table.set_pod("new", new.clone(), false);
    let changes = table.update();
    assert!(
        matches!(changes.added[..], [Element::Member(_, address)] if address == new.addresses[0]),
        "{changes:?}"
    );
    assert!(
        changes.new_chains.is_empty()
            && changes.removed.is_empty()
            && changes.old_chains.is_empty()
    );

    table.set_pod("new", new, false);
    assert!(table.update().is_empty());
    table.remove_pod("new");
    assert_eq!(table.update().removed, changes.added);
    assert!(table.update().is_empty());
}

#[test]
fn changes_lead_to_the_same_rules_as_a_new_start() {
    let deny = json!({"podSelector": {}});
    let money = json!([{"namespaceSelector": team("money")}]);
    let allow = json!({"podSelector": app("web"), "ingress": [{"from": money, "ports": [{"port": "http"}]}]});
    let mut kernel = table(1, &[]);
    let (mut chains, mut elements) = (Vec::new(), Vec::new());
    let mut follow = |table: &mut Table| {
        let changes = table.update();
        for chain in &changes.old_chains {
            chains.remove(
                chains
                    .iter()
                    .position(|known| known == chain)
                    .expect("only known chains are deleted"),
            );
        }
        for element in &changes.removed {
            elements.remove(
                elements
                    .iter()
                    .position(|known| known == element)
                    .expect("only known elements are removed"),
            );
        }
        chains.extend(changes.new_chains);
        elements.extend(changes.added);
        chains.sort_unstable();
        elements.sort_unstable();
        assert_eq!(
            (&chains, &elements),
            (&table.contents().new_chains, &table.contents().added)
        );
    };
    let same = |kernel: &Table, policies: &[(&str, Value)]| {
        assert_eq!(kernel.contents(), table(1, policies).contents())
    };
    kernel.set_policy("shop/0", Some(policy("shop", &deny)));
    follow(&mut kernel);
    same(&kernel, &[("shop", deny.clone())]);
    kernel.set_policy("shop/1", Some(policy("shop", &allow)));
    follow(&mut kernel);
    same(&kernel, &[("shop", deny), ("shop", allow.clone())]);
    kernel.set_policy("shop/0", None);
    follow(&mut kernel);
    same(&kernel, &[("shop", allow)]);
    kernel.set_namespace("bank", None);
    follow(&mut kernel);
    assert!(
        !kernel
            .contents()
            .added
            .iter()
            .any(|element| matches!(element, Element::Member(..)))
    );

    kernel.set_policy("shop/1", None);
    follow(&mut kernel);
    assert!(kernel.is_empty() && kernel.contents().is_empty());
}

#[test]
fn other_pods_and_namespaces_are_needed_only_by_rules_that_name_them() {
    let needs = |spec: Value| table(1, &[("shop", spec)]).needs();
    let [none, pods, all] =
        [(false, false), (true, false), (true, true)].map(|(other_pods, namespaces)| Needs {
            other_pods,
            namespaces,
        });
    let from = |peer: Value| json!({"podSelector": app("web"), "ingress": [{"from": [peer]}]});

    assert_eq!(needs(json!({"podSelector": {}})), none);
    assert_eq!(
        needs(json!({"podSelector": {}, "ingress": [{"ports": [{"port": "http"}]}]})),
        none
    );
    assert_eq!(
        needs(json!({"podSelector": {}, "egress": [{"ports": [{"port": "http"}]}]})),
        pods
    );
    assert_eq!(needs(from(json!({"podSelector": {}}))), pods);
    assert_eq!(needs(from(json!({"namespaceSelector": {}}))), all);
    assert_eq!(
        needs(json!({"podSelector": app("db"), "ingress": [{"from": [{"podSelector": {}}]}]})),
        none,
        "on node 2"
    );
}

#[test]
fn only_pods_with_an_address_of_their_own_are_peers() {
    let address = |change: Value| {
        let mut pod =
            json!({"metadata": {}, "spec": {"containers": []}, "status": {"podIP": "10.1.0.2"}});
        change
            .as_object()
            .unwrap()
            .iter()
            .for_each(|(pointer, value)| *pod.pointer_mut(pointer).unwrap() = value.clone());
        Pod::elsewhere(&serde_json::from_value(pod).unwrap()).map(|pod| pod.addresses[0])
    };

    assert_eq!(address(json!({})), Some(IpAddr::from([10, 1, 0, 2])));
    assert_eq!(
        address(json!({"/spec": {"containers": [], "hostNetwork": true}})),
        None
    );
    assert_eq!(
        address(json!({"/status": {"podIP": "10.1.0.2", "phase": "Succeeded"}})),
        None
    );
    assert_eq!(address(json!({"/status": {}})), None);
}
