use super::*;
use crate::network::services::Protocol;

fn name(name: &str) -> ServiceName {
    ServiceName {
        namespace: "n".to_owned(),
        name: name.to_owned(),
    }
}

fn frontend(port: u16) -> Frontend {
    let address = IpAddr::from([10, 96, 0, 7]);
    Frontend {
        origin: Origin::Inside,
        address,
        protocol: Protocol::Tcp,
        port,
    }
}

/// One frontend with these backends on this node.
fn routes(port: u16, backends: &[u8]) -> BTreeMap<Frontend, Route> {
    let backend = |last: &u8| Backend {
        address: IpAddr::from([10, 1, 0, *last]),
        port: 80,
    };
    let backends: BTreeSet<Backend> = backends.iter().map(backend).collect();
    let route = Route {
        local: backends.clone(),
        backends,
        owner: Owner::Service,
        ..Route::default()
    };
    BTreeMap::from([(frontend(port), route)])
}

#[test]
fn changes_are_small() {
    let mut table = Table::default();
    let first = table.update([(name("a"), routes(80, &[2, 3]))]);
    // The frontend, two backends, the Service's address, and two pods that may reach themselves.
    assert_eq!((first.added.len(), first.removed.len()), (6, 0));
    assert!(table.update([(name("a"), routes(80, &[2, 3]))]).is_empty());
    let replaced = table.update([(name("a"), routes(80, &[2, 4]))]);
    assert_eq!(
        (replaced.added.len(), replaced.removed.len()),
        (2, 2),
        "{replaced:?}"
    );
}

#[test]
fn shared_elements_stay_until_the_last_use_ends() {
    let mut table = Table::default();
    let pod = Element::OwnPod(IpAddr::from([10, 1, 0, 2]));
    table.update([(name("a"), routes(80, &[2])), (name("b"), routes(81, &[2]))]);
    let one = table.update([(name("a"), BTreeMap::new())]);
    assert!(!one.removed.contains(&pod), "{one:?}");
    let both = table.update([(name("b"), BTreeMap::new())]);
    assert!(both.removed.contains(&pod), "{both:?}");
    assert_eq!(table.elements(), []);
}

#[test]
fn the_first_service_has_an_address_that_several_claim() {
    let mut table = Table::default();
    table.update([(name("b"), routes(80, &[3]))]);
    let choice = |last| {
        Element::Choice(
            frontend(80),
            0,
            Backend {
                address: IpAddr::from([10, 1, 0, last]),
                port: 80,
            },
        )
    };
    let taken = table.update([(name("a"), routes(80, &[2]))]);
    assert!(
        taken.added.contains(&choice(2)) && taken.removed.contains(&choice(3)),
        "{taken:?}"
    );

    let returned = table.update([(name("a"), BTreeMap::new())]);
    assert!(
        returned.added.contains(&choice(3)) && returned.removed.contains(&choice(2)),
        "{returned:?}"
    );
}

#[test]
fn a_cluster_ip_beats_an_external_ip_and_an_old_service_a_young_one() {
    let claim = |owner, second| {
        let created = k8s_openapi::jiff::Timestamp::from_second(second).ok();
        BTreeMap::from([(
            frontend(80),
            Route {
                owner,
                created,
                ..Route::default()
            },
        )])
    };
    for (a, b) in [
        ((Owner::Unknown, 1), (Owner::Service, 2)),
        ((Owner::Unknown, 2), (Owner::Unknown, 1)),
    ] {
        let mut table = Table::default();
        table.update([(name("a"), claim(a.0, a.1)), (name("b"), claim(b.0, b.1))]);
        assert_eq!(
            ["a", "b"].map(|each| table.lost_by(&name(each))),
            [Some((frontend(80), &name("b"))), None]
        );
    }
}
