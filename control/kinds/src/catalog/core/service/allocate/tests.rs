use expect_test::expect;

use super::*;
use crate::catalog::json_fields::{items, text};
use crate::catalog::kind;
use crate::catalog::testing::{context, object, yaml};

fn allocate(
    service: &mut Value,
    others: &[&Value],
    ranges: &Ranges,
    ctx: &Context,
) -> Result<(), ApiError> {
    kind("", "services")
        .strategy
        .allocate(service, others, ranges, ctx)
}

/// The spec after allocation, or the error.
fn allocated(spec: &str, others: &[&str]) -> String {
    let mut service = object(&format!(
        "{{metadata: {{name: s, uid: mine}}, spec: {spec}}}"
    ));
    let others: Vec<Value> = others.iter().map(|other| object(other)).collect();
    let others: Vec<&Value> = others.iter().collect();
    match allocate(&mut service, &others, &Ranges::default(), &context()) {
        Ok(()) => yaml(&service["spec"]),
        Err(error) => format!("{} {}", error.code, error.message),
    }
}

const OTHER: &str =
    "{metadata: {uid: other}, spec: {clusterIP: 10.96.0.10, ports: [{port: 1, nodePort: 30080}]}}";

#[test]
fn an_address_and_node_ports_are_chosen() {
    expect![[r#"
        type: NodePort
        ports:
        - port: 80
          nodePort: 30407
        - port: 81
          nodePort: 31000
        clusterIPs:
        - "10.96.98.5"
        clusterIP: "10.96.98.5"
    "#]]
    .assert_eq(&allocated(
        "{type: NodePort, ports: [{port: 80}, {port: 81, nodePort: 31000}]}",
        &[OTHER],
    ));
}

#[test]
fn the_static_band_of_node_ports_is_used_last() {
    // The sizes of the bands are those of upstream's allocator.
    for (last, band) in [(30_015, 0), (30_016, 16), (32_767, 86), (40_000, 128)] {
        let ranges = Ranges {
            node_ports: 30_000..=last,
            ..Ranges::default()
        };

        let mut ports: Vec<u64> = candidates(&ranges, "uid").collect();

        let dynamic = ports.len() - band;
        ports[..dynamic].sort_unstable();
        ports[dynamic..].sort_unstable();
        ports.rotate_left(dynamic);
        assert!(ports.into_iter().eq(30_000..=u64::from(last)), "{last}");
    }
}

#[test]
fn values_of_other_services_are_rejected() {
    expect![[r#"422 Service "s" is invalid: spec.clusterIPs: Invalid value: ["10.96.0.10"]: failed to allocate IP 10.96.0.10: provided IP is already allocated"#]].assert_eq(&allocated("{type: ClusterIP, clusterIP: 10.96.0.10}", &[OTHER]));
    expect![[r#"422 Service "s" is invalid: spec.clusterIPs: Invalid value: ["10.97.0.10"]: failed to allocate IP 10.97.0.10: the provided IP (10.97.0.10) is not in the valid range. The range of valid IPs is 10.96.0.0/16"#]].assert_eq(&allocated("{type: ClusterIP, clusterIP: 10.97.0.10}", &[OTHER]));
    expect![[r#"422 Service "s" is invalid: spec.ports[0].nodePort: Invalid value: 30080: provided port is already allocated"#]].assert_eq(&allocated("{type: NodePort, clusterIP: 10.96.0.11, ports: [{nodePort: 30080}]}", &[OTHER]));
    expect![[r#"422 Service "s" is invalid: spec.ports[0].nodePort: Invalid value: 80: provided port is not in the valid range. The range of valid ports is 30000-32767"#]].assert_eq(&allocated("{type: NodePort, clusterIP: 10.96.0.11, ports: [{nodePort: 80}]}", &[OTHER]));
}

#[test]
fn a_service_can_keep_its_own_values() {
    let own = "{metadata: {uid: mine}, spec: {clusterIP: 10.96.0.10, ports: [{port: 1, nodePort: 30080}]}}";
    assert!(
        allocated(
            "{type: NodePort, clusterIP: 10.96.0.10, ports: [{nodePort: 30080}]}",
            &[own]
        )
        .starts_with("type")
    );
}

#[test]
fn headless_and_external_services_get_none() {
    assert_eq!(
        allocated("{type: ClusterIP, clusterIP: None}", &[]),
        "type: ClusterIP\nclusterIP: None\n"
    );
    assert_eq!(
        allocated("{type: ExternalName}", &[]),
        "type: ExternalName\n"
    );
}

#[test]
fn the_whole_range_can_be_allocated() {
    let ranges = Ranges {
        services: "10.96.0.0/29".parse().unwrap(),
        ..Ranges::default()
    };
    let mut taken: Vec<Value> = Vec::new();
    for _ in 0..6 {
        let mut service = object("{metadata: {name: s}, spec: {type: ClusterIP}}");
        allocate(
            &mut service,
            &taken.iter().collect::<Vec<_>>(),
            &ranges,
            &context(),
        )
        .unwrap();
        taken.push(service);
    }
    let mut addresses: Vec<&str> = taken
        .iter()
        .map(|service| text(service, "/spec/clusterIP"))
        .collect();
    addresses.sort_unstable();
    assert_eq!(
        addresses,
        (1..7).map(|n| format!("10.96.0.{n}")).collect::<Vec<_>>()
    );

    let mut service = object("{metadata: {name: s}, spec: {type: ClusterIP}}");
    let error = allocate(
        &mut service,
        &taken.iter().collect::<Vec<_>>(),
        &ranges,
        &context(),
    )
    .unwrap_err();
    assert_eq!(error.code, 500);
}

#[test]
fn an_update_keeps_allocated_values() {
    let old = object(
        "{type: NodePort, clusterIP: 10.96.0.9, clusterIPs: [10.96.0.9], ports: [{port: 1, protocol: TCP, nodePort: 30001}]}",
    );
    let mut new = object("{type: NodePort, ports: [{port: 1, protocol: TCP}]}");
    keep_allocated(&mut new, core_v1::ServiceSpec::of(&old));
    assert_eq!(new, old);

    let mut new = object("{type: ClusterIP, ports: [{port: 1, protocol: TCP, nodePort: 30001}]}");
    keep_allocated(&mut new, core_v1::ServiceSpec::of(&old));
    expect![[r#"
        type: ClusterIP
        ports:
        - port: 1
          protocol: TCP
        clusterIP: "10.96.0.9"
        clusterIPs:
        - "10.96.0.9"
    "#]]
    .assert_eq(&yaml(&new));
}

#[test]
fn a_service_that_is_no_longer_balanced_loses_what_only_load_balancers_have() {
    let old = object(
        "{type: LoadBalancer, externalTrafficPolicy: Local, healthCheckNodePort: 30002, allocateLoadBalancerNodePorts: true}",
    );
    let mut new = old.clone();
    new["type"] = "NodePort".into();
    keep_allocated(&mut new, core_v1::ServiceSpec::of(&old));
    assert_eq!(
        new,
        object("{type: NodePort, externalTrafficPolicy: Local}")
    );
}

#[test]
fn the_policy_and_the_cluster_decide_about_address_families() {
    let (single, dual) = ("10.96.0.0/16", "10.96.0.0/16,fd00::/112");
    for (services, spec, expected) in [
        (dual, "ipFamilies: [IPv6]", "fd00::6205"),
        (
            dual,
            "ipFamilies: [IPv6], ipFamilyPolicy: PreferDualStack",
            "fd00::6205 10.96.98.5",
        ),
        (
            dual,
            "clusterIP: 10.96.0.9, ipFamilyPolicy: RequireDualStack",
            "10.96.0.9 fd00::6205",
        ),
        (
            dual,
            "ipFamilies: [IPv4, IPv6]",
            "when multiple IP families are specified",
        ),
        (single, "ipFamilyPolicy: PreferDualStack", "10.96.98.5"),
        (
            single,
            "ipFamilyPolicy: RequireDualStack",
            "not configured for dual-stack services",
        ),
        (
            single,
            "ipFamilies: [IPv6]",
            "not configured on this cluster",
        ),
    ] {
        let ranges = Ranges {
            services: services.parse().unwrap(),
            ..Ranges::default()
        };
        let mut service = object(&format!("{{spec: {{type: ClusterIP, {spec}}}}}"));
        match allocate(&mut service, &[], &ranges, &context()) {
            Ok(()) => assert_eq!(
                core_v1::Service::of(&service)
                    .spec()
                    .cluster_ips()
                    .to_vec()
                    .join(" "),
                expected
            ),
            Err(error) => assert!(
                error.message.ends_with(expected),
                "{spec}: {}",
                error.message
            ),
        }
    }
}

#[test]
fn the_protocols_of_a_port_share_its_node_port_if_they_can() {
    let node_ports = |ports: &str| -> Vec<Value> {
        let spec = object(&allocated(
            &format!("{{type: NodePort, ports: [{ports}]}}"),
            &[],
        ));
        items(&spec, "/ports")
            .iter()
            .map(|port| port["nodePort"].clone())
            .collect()
    };
    assert_eq!(
        node_ports("{port: 53, protocol: TCP}, {port: 53, protocol: UDP}"),
        [30407, 30407]
    );

    let dns = "{port: 53, protocol: TCP}, {port: 53, protocol: UDP, nodePort: 30053}";
    assert_eq!(node_ports(dns), [30053, 30053]);
    assert_eq!(
        node_ports(&format!(
            "{dns}, {{port: 80, protocol: TCP, nodePort: 30053}}"
        )),
        [30407, 30053, 30053]
    );
}

#[test]
fn a_load_balancer_without_automatic_node_ports_can_release_them() {
    let old = object("{type: LoadBalancer, ports: [{port: 1, nodePort: 30001}]}");
    let mut new =
        object("{type: LoadBalancer, allocateLoadBalancerNodePorts: false, ports: [{port: 1}]}");

    keep_allocated(&mut new, core_v1::ServiceSpec::of(&old));
    assert_eq!(new["ports"], object("[{port: 1}]"));
}

#[test]
fn an_external_name_has_no_internal_traffic_policy() {
    let mut service = object("{spec: {type: ExternalName, internalTrafficPolicy: Cluster}}");

    kind("", "services").strategy.default(&mut service);
    assert_eq!(service["spec"].get("internalTrafficPolicy"), None);
}
