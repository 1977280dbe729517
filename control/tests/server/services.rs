//! Calls of the API server to other servers: through Services that have no pods, and to one that
//! hangs. And claims to external addresses and hosts.

use std::net::{IpAddr, Ipv4Addr, UdpSocket};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};

use crate::support::Cluster;
use crate::support::client::Client;
use crate::support::https::Server;

const SERVICES: &str = "/api/v1/namespaces/default/services";

/// Endpoints may not be loopback addresses. Connecting a UDP socket only looks up the route.
fn own_address() -> IpAddr {
    let socket = UdpSocket::bind("0.0.0.0:0").unwrap();
    socket
        .connect("10.96.0.1:443")
        .expect("this machine has a route");
    socket.local_addr().unwrap().ip()
}

/// Starts a webhook that refuses ConfigMaps with the label `via: <service>`.
fn refuse_through(client: &Client, service: &'static str, server: Server, port: u16) {
    let webhook = json!({
        "name": "test.example.com",
        "clientConfig": {
            "service": {"namespace": "default", "name": service, "port": port},
            "caBundle": STANDARD.encode(&server.certificate),
        },
        "rules": [{"operations": ["CREATE"], "apiGroups": [""], "apiVersions": ["v1"], "resources": ["configmaps"]}],
        "objectSelector": {"matchLabels": {"via": service}},
        "sideEffects": "None",
        "admissionReviewVersions": ["v1"],
    });
    server.answer(move |_, body| {
        let review: Value = serde_json::from_slice(body).unwrap();
        let status = json!({"message": format!("reached {service}")});
        let response = json!({"uid": review["request"]["uid"], "allowed": false, "status": status});
        json!({"apiVersion": review["apiVersion"], "kind": review["kind"], "response": response})
    });
    let configuration = json!({"metadata": {"name": service}, "webhooks": [webhook]});
    client.create(
        "/apis/admissionregistration.k8s.io/v1/validatingwebhookconfigurations",
        &configuration,
    );
}

#[test]
fn webhooks_reach_external_names_and_addresses_but_proxies_do_not() {
    let cluster = Cluster::start(false);
    let client = Client::of(&cluster);

    let server = Server::start_as("named.default.svc", Ipv4Addr::LOCALHOST.into());
    let named_port = server.port;
    let spec = json!({"type": "ExternalName", "externalName": "localhost", "ports": [{"port": named_port}]});
    client.create(
        SERVICES,
        &json!({"metadata": {"name": "named"}, "spec": spec}),
    );
    refuse_through(&client, "named", server, named_port);

    let server = Server::start_as("listed.default.svc", own_address());
    client.create(
        SERVICES,
        &json!({"metadata": {"name": "listed"}, "spec": {"ports": [{"port": 443}]}}),
    );
    let slice = json!({
        "metadata": {"name": "listed", "labels": {"kubernetes.io/service-name": "listed"}},
        "addressType": "IPv4",
        "ports": [{"port": server.port}],
        "endpoints": [{"addresses": [own_address()]}],
    });
    client.create(
        "/apis/discovery.k8s.io/v1/namespaces/default/endpointslices",
        &slice,
    );
    refuse_through(&client, "listed", server, 443);

    for (service, port) in [("named", named_port), ("listed", 443)] {
        let map = json!({"metadata": {"name": "a", "labels": {"via": service}}}).to_string();
        cluster.wait(&format!("the webhook behind {service}"), || {
            let (_, answer) = client.send(
                "POST",
                "/api/v1/namespaces/default/configmaps?dryRun=All",
                &map,
            );
            answer.contains(&format!("reached {service}"))
        });
        let (code, answer) = client.get(&format!("{SERVICES}/https:{service}:{port}/proxy/"));
        assert!(
            code == 503 && answer.contains("no endpoints available"),
            "{code} {answer}"
        );
    }
}

#[test]
fn a_request_that_waits_for_a_hanging_webhook_ends_at_its_timeout() {
    let cluster = Cluster::start(false);
    let client = Client::of(&cluster);
    let hanging = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let webhook = json!({
        "name": "test.example.com",
        "clientConfig": {
            "url": format!("https://{}", hanging.local_addr().unwrap()),
            "caBundle": STANDARD.encode(Server::start().certificate),
        },
        "rules": [{"operations": ["CREATE"], "apiGroups": [""], "apiVersions": ["v1"], "resources": ["secrets"]}],
        "sideEffects": "None",
        "admissionReviewVersions": ["v1"],
    });
    let configuration = json!({"metadata": {"name": "hangs"}, "webhooks": [webhook]});
    client.create(
        "/apis/admissionregistration.k8s.io/v1/validatingwebhookconfigurations",
        &configuration,
    );
    let create = |timeout: &str| {
        let path = format!("/api/v1/namespaces/default/secrets?dryRun=All&timeout={timeout}");
        client
            .send("POST", &path, r#"{"metadata": {"name": "a"}}"#)
            .0
    };
    cluster.wait("the webhook to be called", || create("200ms") != 201);

    assert_eq!((create(".1s100ms"), create("soon")), (504, 400));
}

#[test]
fn of_concurrent_claims_to_a_host_or_an_address_one_wins() {
    let cluster = Cluster::start(false);
    let client = Client::of(&cluster);
    let namespaces = ["a", "b", "c", "d", "e", "f"];
    for name in namespaces {
        client.create("/api/v1/namespaces", &json!({"metadata": {"name": name}}));
    }
    let class = json!({"metadata": {"name": "own"}, "spec": {"controller": "kontiki/ingress"}});
    client.create("/apis/networking.k8s.io/v1/ingressclasses", &class);
    for (group, resource, spec) in [
        (
            "apis/networking.k8s.io",
            "ingresses",
            json!({"ingressClassName": "own", "rules": [{"host": "shop.org"}]}),
        ),
        (
            "api",
            "services",
            json!({"externalIPs": ["192.0.2.50"], "ports": [{"port": 80}]}),
        ),
    ] {
        let body = json!({"metadata": {"name": "claim"}, "spec": spec}).to_string();
        let mut codes = std::thread::scope(|scope| {
            let claim = |namespace| {
                let (client, body) = (Client::of(&cluster), &body);
                scope.spawn(move || {
                    client
                        .send(
                            "POST",
                            &format!("/{group}/v1/namespaces/{namespace}/{resource}"),
                            body,
                        )
                        .0
                })
            };
            namespaces.map(claim).map(|thread| thread.join().unwrap())
        });
        codes.sort_unstable();
        assert_eq!(codes, [201, 403, 403, 403, 403, 403], "{resource}");
    }
}

#[test]
fn the_range_of_cluster_ips_is_published() {
    let cluster = Cluster::start(false);
    let (client, path) = (
        Client::of(&cluster),
        "/apis/networking.k8s.io/v1/servicecidrs/kubernetes",
    );
    cluster.wait("the ServiceCIDR to be ready", || {
        client.get(path).1.contains("Ready")
    });
    assert_eq!(client.json(path)["spec"]["cidrs"], json!(["10.96.0.0/16"]));
}
