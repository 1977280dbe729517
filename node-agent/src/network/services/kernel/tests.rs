use std::net::IpAddr;

use super::*;

#[test]
fn keys_have_a_register_for_each_field() {
    let address = IpAddr::from([10, 96, 0, 7]);
    let frontend = Frontend {
        origin: Origin::Outside,
        address,
        protocol: Protocol::Udp,
        port: 53,
    };
    assert_eq!(
        frontend_key(&frontend),
        [10, 96, 0, 7, 17, 0, 0, 0, 0, 53, 0, 0]
    );

    let entry = entry(&Element::Choice(
        frontend,
        1,
        Backend {
            address,
            port: 5353,
        },
    ))
    .unwrap();
    assert_eq!((entry.set, entry.key.len()), (CHOICES, 16));
    assert_eq!(entry.key[12..], (FIRST_OUTSIDE + 1).to_ne_bytes());
}

#[test]
fn chains_are_named_after_what_they_do() {
    let balance = Balance {
        origin: Origin::Inside,
        is_node_port: false,
        backends: 3,
        affinity_s: None,
        hides_client: false,
    };
    assert_eq!(chain_name(&balance), "inside-3");

    let other = Balance {
        is_node_port: true,
        affinity_s: Some(60),
        hides_client: true,
        ..balance
    };
    assert_eq!(chain_name(&other), "inside-3-port-hidden");
}
