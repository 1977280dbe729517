use super::*;
use crate::ingress::{HostOwners, SOCKETS_ANNOTATION};
use crate::network::limits::{PUBLISHED_HOSTS_MAX, PUBLISHED_OWNERS_MAX};

fn tcp(address: &str, number: u16) -> Port {
    Port {
        protocol: Protocol::Tcp,
        number,
        address: address.parse().unwrap(),
    }
}

fn services(namespace: &str) -> Owner {
    Owner::Namespace(namespace.to_owned())
}

fn pods(namespace: &str) -> Owner {
    Owner::Pods(namespace.to_owned())
}

fn host(name: &str, namespace: &str, is_evident: bool) -> Use {
    Use {
        name: Name::Host(name.to_owned()),
        namespace: namespace.to_owned(),
        is_evident,
    }
}

fn restarted(owners: &Owners) -> Owners {
    let text = owners.annotation();
    Owners::of("kontiki://0.7.0", |key| {
        (key == OWNERS_ANNOTATION).then_some(&text)
    })
}

fn wait(owners: &mut Owners, minutes: u32) {
    (0..minutes).for_each(|_| owners.age());
}

#[test]
fn an_idle_port_is_kept_from_others_for_the_grace_period() {
    let port = tcp("0.0.0.0", 80);
    for (owner, claimant, is_kept) in [
        (pods("shop"), services("other"), true),
        (services("shop"), services("other"), true),
        (services("shop"), pods("other"), true),
        (services("shop"), Owner::Proxy, true),
        (Owner::Machine, services("other"), true),
        (Owner::Machine, Owner::Proxy, true),
        (Owner::Machine, pods("other"), false),
        (pods("shop"), pods("other"), false),
        (pods("shop"), services("shop"), false),
    ] {
        let mut owners = Owners::default();
        owners.take(port, owner.clone());
        wait(&mut owners, 3 * OWNER_GRACE_MINUTES);
        owners.release(port);
        wait(&mut owners, OWNER_GRACE_MINUTES);

        let expected = is_kept.then_some(&owner);
        assert_eq!(owners.rival(port, &claimant), expected, "{claimant:?}");
        assert_eq!(restarted(&owners).rival(port, &claimant), expected);
        owners.age();
        assert!(owners.is_free(port), "{owner:?}");
    }
}

#[test]
fn a_port_of_all_addresses_overlaps_with_that_of_each() {
    let mut owners = Owners::default();
    owners.take(tcp("192.0.2.1", 80), services("shop"));
    owners.take(tcp("::", 81), services("shop"));

    let udp = Port {
        protocol: Protocol::Udp,
        ..tcp("192.0.2.1", 80)
    };
    for (port, is_free) in [
        (tcp("0.0.0.0", 80), false),
        (tcp("192.0.2.2", 80), true),
        (tcp("192.0.2.2", 81), false),
        (udp, true),
    ] {
        assert_eq!(restarted(&owners).is_free(port), is_free, "{port}");
    }
}

#[test]
fn the_proxy_keeps_its_ports_until_it_is_retired_or_an_administrator_acts() {
    let port = tcp("192.0.2.1", 80);
    let mut owners = Owners::of("kontiki://0.6.0", |key| {
        (key == SOCKETS_ANNOTATION).then_some("192.0.2.1:80")
    });
    wait(&mut owners, 3 * OWNER_GRACE_MINUTES);
    assert_eq!(owners.rival(port, &pods("shop")), Some(&Owner::Proxy));

    let mut retired = owners.clone();
    owners.proxy_ports().for_each(|port| retired.forget(port));
    owners.forget_idle();
    assert!(retired.is_free(port) && owners.is_free(port));
}

#[test]
fn a_socket_of_the_machine_displaces_no_owner() {
    let [ssh, held, closing, random] = [22, 80, 81, 40_000].map(|number| tcp("0.0.0.0", number));
    let mut owners = Owners::default();
    owners.take(held, services("shop"));
    owners.take(closing, services("shop"));
    owners.release(closing);

    owners.observe(&[ssh, held, closing, random].into(), |port| *port != random);

    assert_eq!(
        owners.annotation(),
        r#"{"machine":["0.0.0.0:22/TCP"],"namespace/shop":["0.0.0.0:80/TCP","0.0.0.0:81/TCP"]}"#
    );
}

#[test]
fn a_host_stays_with_its_owner_through_a_gap() {
    let mut owners = Owners::default();
    let kept = r#"{"namespace/shop":["shop.org"]}"#;

    // Admission must know the owner before the Ingress is deleted.
    owners.set_hosts(&[host("shop.org", "shop", true)]);
    assert_eq!(owners.annotation(), kept);

    owners.set_hosts(&[host("shop.org", "other", true)]);
    assert_eq!(owners.annotation(), kept);

    owners.set_hosts(&[
        host("shop.org", "other", true),
        host("shop.org", "shop", false),
    ]);
    wait(&mut owners, 3 * OWNER_GRACE_MINUTES);
    assert_eq!(owners.annotation(), kept);
}

#[test]
fn a_new_node_adopts_only_the_hosts_that_no_ingress_names() {
    let mut old = Owners::default();
    old.set_hosts(&[
        host("gone.org", "shop", true),
        host("named.org", "shop", true),
    ]);
    let mut new = Owners::default();
    new.set_hosts(&[host("named.org", "other", true)]);

    new.adopt_hosts(&restarted(&old).hosts());

    assert_eq!(
        new.annotation(),
        r#"{"namespace/other":["named.org"],"namespace/shop":["gone.org"]}"#
    );
}

#[test]
fn hosts_that_only_other_nodes_know_are_reserved_but_not_passed_on() {
    let mut owners = Owners::default();
    owners.set_hosts(&[host("named.org", "other", true)]);
    let elsewhere = ["gone.org", "named.org"].map(|host| (host.to_owned(), "shop".to_owned()));

    let reserved = HostOwners::new(&owners.placeholders_beside(&elsewhere.into()), []);

    assert_eq!(reserved.owner("gone.org"), Some("shop"));
    assert_eq!(reserved.owner("named.org"), None);
    assert_eq!(owners.annotation(), r#"{"namespace/other":["named.org"]}"#);
}

#[test]
fn a_table_does_not_count_after_a_rollback_to_an_agent_that_keeps_none() {
    let table = r#"{"namespace/shop":["192.0.2.1:8080/TCP"]}"#;
    let is_free = |runtime| {
        let owners = Owners::of(runtime, |key| (key == OWNERS_ANNOTATION).then_some(table));
        owners.is_free(tcp("192.0.2.1", 8080))
    };

    assert!(is_free("kontiki://0.6.0"));
    assert!(!is_free("kontiki://0.7.0"));
}

#[test]
fn hosts_in_use_do_not_crowd_out_an_idle_one() {
    let mut owners = Owners::default();
    owners.set_hosts(&[host("zzz.org", "shop", true)]);
    let many = (0..5000).map(|number| host(&format!("{number}.org"), "shop", true));
    owners.set_hosts(&many.collect::<Vec<_>>());

    assert!(owners.annotation().len() <= PUBLISHED_HOSTS_MAX);
    assert!(owners.annotation().contains("zzz.org"));
}

#[test]
fn an_owner_with_many_entries_crowds_out_only_its_own() {
    let mut owners = Owners::default();
    for number in 1..20_000 {
        owners.take(tcp("192.0.2.1", number), services("greedy"));
    }
    let last = tcp("192.0.2.1", 60_000);
    owners.take(last, services("shop"));

    assert!(owners.annotation().len() <= PUBLISHED_OWNERS_MAX);
    assert!(!restarted(&owners).is_free(last));
}
