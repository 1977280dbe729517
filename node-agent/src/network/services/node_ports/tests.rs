use std::net::TcpListener;

use super::*;

#[test]
fn a_service_gets_only_free_ports_of_this_node() {
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let free = kontiki_eventually::free_port();
    let taken_port = taken.local_addr().unwrap().port();
    let origin = crate::network::services::Origin::Outside;
    let frontend = |address, port| Frontend {
        origin,
        address,
        protocol: Protocol::Tcp,
        port,
    };
    let elsewhere = IpAddr::from([192, 0, 2, 77]);
    let frontends = [
        (IpAddr::from([127, 0, 0, 1]), taken_port),
        (IpAddr::from([127, 0, 0, 1]), free),
        (elsewhere, 80),
    ];
    let route = Route {
        owner: Owner::Node,
        ..Route::default()
    };
    let all: BTreeMap<Frontend, Route> = frontends
        .into_iter()
        .map(|(address, port)| (frontend(address, port), route.clone()))
        .collect();
    let name = ServiceName {
        namespace: "n".to_owned(),
        name: "s".to_owned(),
    };
    let mut ports = NodePorts::new(1024);

    // The second time, the agent itself has the port.
    for _ in 0..2 {
        let mut routes = all.clone();
        let problem = ports.claim(&service(&name), &mut routes).unwrap();
        assert!(
            problem
                .message
                .starts_with(&format!("127.0.0.1:{taken_port}/TCP is not served: ")),
            "{problem:?}"
        );
        assert_eq!(
            routes.keys().collect::<Vec<_>>(),
            [&frontend(IpAddr::from([127, 0, 0, 1]), free)]
        );
        let error = TcpListener::bind(("127.0.0.1", free)).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::AddrInUse);
    }
    ports.release(&name, &BTreeMap::new());
    assert!(TcpListener::bind(("127.0.0.1", free)).is_ok());
}

#[test]
fn a_program_on_one_address_leaves_its_port_on_the_nodes_address() {
    let node = IpAddr::from([127, 0, 0, 1]);
    let resolver = TcpListener::bind(("127.0.0.53", kontiki_eventually::free_port())).unwrap();
    let on = |address| Frontend {
        origin: crate::network::services::Origin::Outside,
        address,
        protocol: Protocol::Tcp,
        port: resolver.local_addr().unwrap().port(),
    };
    let route = Route {
        owner: Owner::Node,
        ..Route::default()
    };
    let wanted = BTreeMap::from([(on(Family::V4.unspecified()), route)]);
    let mut ports = NodePorts::for_this_process(Siblings::default(), Some(node), Arc::default());
    let mut served = |owner| {
        let mut routes = wanted.clone();
        ports.release(&name(owner), &routes);
        ports.claim(&service(&name(owner)), &mut routes);
        Vec::from_iter(routes.into_keys())
    };

    assert_eq!(served("first"), [on(node)]);
    assert_eq!(served("second"), []);
    assert_eq!(served("first"), [on(node)]);
}

fn service(name: &ServiceName) -> Claimant {
    Claimant {
        name: name.clone(),
        owner: owners::Owner::Namespace(name.namespace.clone()),
    }
}

fn name(name: &str) -> ServiceName {
    ServiceName {
        namespace: "n".to_owned(),
        name: name.to_owned(),
    }
}

/// Returns the wanted ports of an `externalIP` that are served.
fn claim(
    ports: &mut NodePorts,
    owner: &str,
    address: [u8; 4],
    protocol: Protocol,
    wanted: &[u16],
) -> Vec<u16> {
    let origin = crate::network::services::Origin::Outside;
    let route = Route {
        owner: Owner::Unknown,
        ..Route::default()
    };
    let claim = |&port: &u16| {
        (
            Frontend {
                origin,
                address: address.into(),
                protocol,
                port,
            },
            route.clone(),
        )
    };
    let mut routes = wanted.iter().map(claim).collect();
    let problem = ports.claim(&service(&name(owner)), &mut routes);
    assert_eq!(problem.is_some(), routes.len() < wanted.len());
    routes.keys().map(|frontend| frontend.port).collect()
}

#[test]
fn an_external_ip_of_this_machine_gets_no_taken_or_reserved_port() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let (wanted, mut ports) = (
        [1, listener.local_addr().unwrap().port()],
        NodePorts::new(1024),
    );
    ports.owners.edit(|owners| owners.reserve([1]));
    assert!(claim(&mut ports, "a", [127, 0, 0, 1], Protocol::Tcp, &wanted).is_empty());
    assert_eq!(
        claim(&mut ports, "a", [192, 0, 2, 77], Protocol::Tcp, &wanted),
        wanted
    );
}

#[test]
fn one_owner_cannot_take_all_descriptors() {
    let mut ports = NodePorts::new(8);
    // These are counted, but need no socket.
    let mut count = |owner| {
        claim(
            &mut ports,
            owner,
            [127, 0, 0, 1],
            Protocol::Sctp,
            &[2, 3, 4],
        )
        .len()
    };
    assert_eq!(["a", "a", "b", "c"].map(&mut count), [2, 2, 2, 0]);

    ports.release(&name("a"), &BTreeMap::new());
    assert_eq!(
        claim(&mut ports, "c", [127, 0, 0, 1], Protocol::Sctp, &[2]),
        [2]
    );
}

#[test]
fn of_a_node_port_and_another_namespaces_port_the_earlier_stays() {
    let routes = |address: [u8; 4], owner| {
        let frontend = Frontend {
            origin: crate::network::services::Origin::Outside,
            address: address.into(),
            protocol: Protocol::Sctp,
            port: 30_080,
        };
        BTreeMap::from([(
            frontend,
            Route {
                owner,
                ..Route::default()
            },
        )])
    };
    let node_port = ("shop", routes([0; 4], Owner::Others));
    let external = ("other", routes([127, 0, 0, 1], Owner::Unknown));
    let outcome_of_second = |both: [&(&str, BTreeMap<Frontend, Route>); 2]| {
        let mut ports = NodePorts::new(1024);
        let [_, second] = both.map(|(namespace, routes)| {
            let name = ServiceName {
                namespace: (*namespace).to_owned(),
                name: "s".to_owned(),
            };
            let mut routes = routes.clone();
            ports.release(&name, &routes);
            let problem = ports.claim(&service(&name), &mut routes);
            (routes.len(), problem.map(|problem| problem.message))
        });
        (second.0, second.1.unwrap())
    };

    let (served, why) = outcome_of_second([&node_port, &external]);
    assert_eq!(served, 0);
    assert!(why.ends_with("a node port of another namespace"), "{why}");
    let (_, why) = outcome_of_second([&external, &node_port]);
    assert!(
        why.starts_with("another namespace has the node port"),
        "{why}"
    );
}
