//! What a real API server tells of its own health and load.

use crate::support::Cluster;
use crate::support::client::Client;

#[test]
fn the_server_reports_its_health_and_counts_requests() {
    let cluster = Cluster::start(false);
    let client = Client::of(&cluster);
    cluster.wait("the server to be ready", || client.get("/readyz").0 == 200);
    named_checks(&cluster, &client);
    component_statuses(&cluster, &client);
    metrics(&client);
}

fn named_checks(cluster: &Cluster, client: &Client) {
    for path in [
        "/livez",
        "/healthz",
        "/livez/etcd",
        "/readyz/poststarthook/rbac/bootstrap-roles",
        // Only `/readyz` has this check.
        "/%72eadyz/shutdown",
    ] {
        assert_eq!(client.get(path), (200, "ok".to_owned()), "{path}");
    }
    let start = "[+]ping ok\n[+]log ok\n[+]etcd excluded: ok\n[+]informer-sync ok\n";
    let end = "[+]controllers ok\n[+]shutdown ok\nreadyz check passed\n";
    // The server is not ready while a watch cache that has just been opened loads.
    cluster.wait("all checks by name", || {
        let (code, text) = client.get("/readyz?verbose&exclude=etcd");
        code == 200
            && text.starts_with(start)
            && text.ends_with(end)
            && text.contains("[+]autoregister-completion ok\n")
    });
    assert_eq!(client.get("/livez/shutdown").0, 404);
}

fn component_statuses(cluster: &Cluster, client: &Client) {
    let table = cluster
        .kubectl()
        .output(&["get", "componentstatuses"])
        .stdout;
    let words = String::from_utf8(table)
        .unwrap()
        .split_whitespace()
        .collect::<Vec<_>>()
        .join(" ");
    assert_eq!(
        words,
        "NAME STATUS MESSAGE ERROR controller-manager Healthy ok etcd-0 Healthy ok scheduler Healthy ok"
    );
    assert_eq!(
        client.json("/api/v1/componentstatuses/etcd-0")["conditions"][0]["status"],
        "True"
    );
    let selected = client.json("/api/v1/componentstatuses?fieldSelector=metadata.name%3Dscheduler");
    assert_eq!(selected["items"].as_array().unwrap().len(), 1);
    assert_eq!(client.get("/api/v1/componentstatuses/none").0, 404);
}

fn metrics(client: &Client) {
    (0..3).for_each(|_| {
        assert_eq!(
            client.get("/api/v1/namespaces/default/podtemplates/none").0,
            404
        )
    });
    let (code, text) = client.get("/metrics");
    assert_eq!(code, 200);
    let labels = r#"group="",resource="podtemplates",scope="resource",subresource="",verb="GET",version="v1""#;
    let value = |start: &str, labels: &str| {
        let line = text
            .lines()
            .find(|line| line.starts_with(start) && line.contains(labels));
        line.unwrap_or_else(|| panic!("no {start} in {text}"))
            .rsplit(' ')
            .next()
            .unwrap()
            .parse::<f64>()
            .unwrap() as u64
    };
    assert_eq!(value("apiserver_request_total{code=\"404\"", labels), 3);
    assert_eq!(value("apiserver_request_duration_seconds_count", labels), 3);
    assert_eq!(
        value("apiserver_storage_objects", "resource=\"namespaces\""),
        4
    );
    assert!(value("apiserver_storage_size_bytes", "") > 0);
    assert!(value("process_resident_memory_bytes", "") > 0);
}
