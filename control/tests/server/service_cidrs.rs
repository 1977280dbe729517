//! Further ranges for Services, and the IPAddresses that list what is taken.

use kontiki_control::server::{ControlConfig, ControlPlane};
use kontiki_eventually::eventually;
use kontiki_harness::{Kubectl, await_eq, text};
use serde_json::{Value, json};

use crate::support::Cluster;
use crate::support::world::{World, call};

const CREATE: [&str; 3] = ["create", "-f", "-"];
const READY: &str = ".status.conditions[0].status";
const REASON: &str = ".status.conditions[0].reason";

#[test]
fn a_further_range_serves_until_its_last_service_is_gone() {
    // `kubernetes` and `kube-dns` fill the range of IPv4.
    let cluster = Cluster::configured(|config| {
        config.run_controllers = true;
        config.ranges.services = "10.96.0.0/30,fd00:96::/112".parse().unwrap();
    });
    let kubectl = cluster.kubectl();
    let status = json!({"addresses": [{"type": "InternalIP", "address": "10.192.0.7"}]});
    let node =
        json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": "n"}, "status": status});
    kubectl.file("create", &node.to_string());
    await_addresses(&kubectl, "10.96.0.1=kubernetes 10.96.0.2=kube-dns");

    ranges_of_others_add_nothing(&kubectl);
    a_range_adds_addresses(&kubectl);
    a_deleted_range_waits_for_its_services(&kubectl);
    the_default_range_comes_back(&kubectl);
}

fn ranges_of_others_add_nothing(kubectl: &Kubectl) {
    for (name, block, why) in [
        ("pods", "10.244.8.0/24", "overlaps the pod network"),
        ("nodes", "10.192.0.0/16", "the address of a node"),
    ] {
        let created = kubectl.input(&cidr(name, &[block])).output(&CREATE);
        assert!(text(&created.stderr).contains(why), "{created:?}");
        assert_refused(kubectl, json!({}), "range is full");
        kubectl.await_field(&format!("servicecidr/{name}"), REASON, "Conflict");
    }
}

fn a_range_adds_addresses(kubectl: &Kubectl) {
    let reservation = json!({
        "apiVersion": "networking.k8s.io/v1", "kind": "IPAddress", "metadata": {"name": "10.97.0.1"},
        "spec": {"parentRef": {"resource": "printers", "name": "mine"}},
    });
    kubectl.file("create", &reservation.to_string());
    kubectl.file("create", &cidr("more", &["10.97.0.0/29", "fd00:97::/64"]));
    let spec = json!({"clusterIP": "fd00:97::7", "ipFamilies": ["IPv6", "IPv4"], "ipFamilyPolicy": "RequireDualStack"});
    // Only the built-in Services of this user are held to the default range.
    let as_server = [
        "create",
        "-f",
        "-",
        "--as=system:apiserver",
        "--as-group=system:masters",
    ];
    kubectl.input(&service("web", spec)).run(&as_server);
    kubectl.await_field("servicecidr/more", READY, "True");

    let all = "10.96.0.1=kubernetes 10.96.0.2=kube-dns 10.97.0.1=mine 10.97.0.2=web fd00:97::7=web";
    await_addresses(kubectl, all);
    let selector = "--selector=ipaddress.kubernetes.io/ip-family=IPv6";
    assert!(
        kubectl
            .run(&["get", "ipaddresses", selector])
            .contains("services/default/web")
    );

    kubectl.run(&["delete", "ipaddress/10.97.0.2", "--wait=false"]);
    assert_refused(
        kubectl,
        json!({"clusterIP": "10.97.0.2"}),
        "already allocated",
    );
    assert_refused(
        kubectl,
        json!({"externalIPs": ["10.97.0.5"]}),
        "range for pods or Services",
    );
    await_addresses(kubectl, all);
}

fn a_deleted_range_waits_for_its_services(kubectl: &Kubectl) {
    kubectl.run(&[
        "delete",
        "servicecidr",
        "more",
        "nodes",
        "pods",
        "--wait=false",
    ]);
    kubectl.await_field("servicecidr/more", REASON, "Terminating");
    kubectl.await_field("servicecidrs", ".items[*].metadata.name", "kubernetes more");

    assert_refused(kubectl, json!({}), "range is full");
    assert_refused(
        kubectl,
        json!({"clusterIP": "10.97.0.3"}),
        "not in the valid range",
    );
    assert_refused(
        kubectl,
        json!({"externalIPs": ["10.97.0.2"]}),
        "range for pods or Services",
    );
    kubectl.run(&[
        "patch",
        "service/web",
        "-p",
        r#"{"spec": {"type": "LoadBalancer"}}"#,
    ]);
    let status = r#"{"status": {"loadBalancer": {"ingress": [{"hostname": "example.org"}]}}}"#;
    kubectl.run(&["patch", "service/web", "--subresource=status", "-p", status]);

    kubectl.run(&["delete", "service/web"]);
    kubectl.await_field("servicecidrs", ".items[*].metadata.name", "kubernetes");
    await_addresses(
        kubectl,
        "10.96.0.1=kubernetes 10.96.0.2=kube-dns 10.97.0.1=mine",
    );
}

fn the_default_range_comes_back(kubectl: &Kubectl) {
    kubectl.run(&["delete", "servicecidr/kubernetes", "--wait=false"]);
    kubectl.await_field("servicecidr/kubernetes", REASON, "Terminating");

    kubectl.file("create", &cidr("wider", &["10.96.0.0/24"]));
    kubectl.await_field("servicecidrs", &format!(".items[*]{READY}"), "True True");
}

fn cidr(name: &str, blocks: &[&str]) -> String {
    json!({"apiVersion": "networking.k8s.io/v1", "kind": "ServiceCIDR", "metadata": {"name": name}, "spec": {"cidrs": blocks}}).to_string()
}

fn service(name: &str, mut spec: Value) -> String {
    spec["ports"] = json!([{"port": 80}]);
    spec["selector"] = json!({"app": name});
    json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": name}, "spec": spec})
        .to_string()
}

#[track_caller]
fn assert_refused(kubectl: &Kubectl, spec: Value, why: &str) {
    let refusal = kubectl.input(&service("other", spec)).refused(&CREATE);
    assert!(refusal.contains(why), "{refusal}");
}

#[track_caller]
fn await_addresses(kubectl: &Kubectl, expected: &str) {
    let format = "-o=jsonpath={range .items[*]}{.metadata.name}={.spec.parentRef.name} {end}";
    await_eq(
        || {
            kubectl
                .run(&["get", "ipaddresses", format])
                .trim()
                .to_owned()
        },
        expected,
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_server_without_controllers_adds_its_second_family_to_the_default_range() {
    let mut world = World::single().await;
    let admin = &world.admin(0).await;
    let path = "/apis/networking.k8s.io/v1/servicecidrs/kubernetes";
    let cidrs = async || call(admin, "GET", path, Value::Null).await.1["spec"]["cidrs"].take();
    eventually("the default range", async || cidrs().await.is_array()).await;

    let folder = tempfile::tempdir().unwrap();
    let mut config = ControlConfig::new(([127, 0, 0, 1], 0).into(), folder.path().join("dual"));
    config.run_controllers = false;
    config.ranges.services = "10.96.0.0/16,fd00:96::/112".parse().unwrap();
    let (_leadership, leads) = tokio::sync::watch::channel(false);
    let server = ControlPlane::start(config, world.storage(), leads).await;
    world.servers.push(server.unwrap());

    eventually("the second family", async || {
        cidrs().await[1] == "fd00:96::/112"
    })
    .await;
    world.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_service_kubernetes_comes_back_after_its_deletion() {
    let world = World::single().await;
    let admin = &world.admin(0).await;
    let path = "/api/v1/namespaces/default/services/kubernetes";

    for (what, method) in [("its deletion", "DELETE"), ("its return", "GET")] {
        eventually(what, async || {
            call(admin, method, path, Value::Null).await.0 == 200
        })
        .await;
    }
    world.stop().await;
}
