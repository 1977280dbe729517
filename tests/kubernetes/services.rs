//! Pods that find each other and the API server by name, on a whole cluster.
//!
//! xtask: root

use std::path::PathBuf;

use crate::support::Kubectl;
use crate::support::dev::{Dev, TIMEOUT};
use crate::support::images::libraries_of;
use crate::support::wait_for;
use serde_json::json;

#[test]
fn pods_reach_services_by_name() {
    let mut dev = Dev::start(3, 2);
    let kubectl = dev.kubectl();
    kubectl.file("apply", SHOP);
    from_another_node(&kubectl);
    through_its_own_service(&kubectl);
    the_api_server(&kubectl);
    metrics_by_address(&kubectl);
    without_endpoints(&kubectl);
    from_the_node(&kubectl);
    at_the_port_of_a_deleted_service(&kubectl);
    with_manual_endpoints(&kubectl);
    in_the_same_zone(&kubectl);
    behind_a_policy(&kubectl);
    dev.stop();
}

/// Runs a shell command once in a pod on a node, and returns its output.
fn output(kubectl: &Kubectl, name: &str, node: &str, line: &str) -> String {
    // The image has no C library, which kubectl may need.
    let libraries = libraries_of(&kubectl.program)
        .into_iter()
        .map(|path| (PathBuf::from(&path), path));
    let (mut volumes, mut mounts) = (Vec::new(), Vec::new());
    for (number, (file, place)) in libraries
        .chain([(kubectl.program.clone(), "/kubectl".to_owned())])
        .enumerate()
    {
        let name = format!("file-{number}");
        volumes.push(json!({"name": name, "hostPath": {"path": file.canonicalize().unwrap(), "type": "File"}}));
        mounts.push(json!({"name": name, "mountPath": place, "readOnly": true}));
    }
    let pod = json!({
        "apiVersion": "v1", "kind": "Pod", "metadata": {"name": name, "labels": {"app": name}},
        "spec": {
            "nodeName": node, "restartPolicy": "Never", "serviceAccountName": "reader", "volumes": volumes,
            "containers": [{"name": "c", "image": "busybox", "command": ["sh", "-c", line], "volumeMounts": mounts}],
        },
    });
    kubectl.file("apply", &pod.to_string());
    kubectl.await_field(&format!("pod/{name}"), ".status.phase", "Succeeded");
    kubectl.run(&["logs", name])
}

fn from_another_node(kubectl: &Kubectl) {
    // The endpoint may still be starting.
    let line = "until wget -q -O - http://web 2>/dev/null; do sleep 0.1; done; \
        wget -q -O - http://web-0.pods.default.svc.cluster.local:8080";
    assert_eq!(output(kubectl, "client", "node-2", line), "hello\nhello\n");
}

fn through_its_own_service(kubectl: &Kubectl) {
    // There is only one endpoint, so the pod reaches itself.
    assert_eq!(
        kubectl.run(&["exec", "web-0", "--", "wget", "-q", "-O", "-", "http://web"]),
        "hello\n"
    );
}

fn the_api_server(kubectl: &Kubectl) {
    // The first one finds everything by itself, like any program with a Kubernetes client.
    let line = "/kubectl get service web -o name; cd /var/run/secrets/kubernetes.io/serviceaccount; \
        /kubectl --server https://kubernetes.default.svc --certificate-authority ca.crt --token $(cat token) \
        -n $(cat namespace) get secrets 2>&1; true";
    let text = output(kubectl, "api-client", "node-1", line);
    assert!(text.starts_with("service/web\n"), "{text}");
    assert!(
        text.contains(
            "User \"system:serviceaccount:default:reader\" cannot list resource \"secrets\""
        ),
        "{text}"
    );
    let addresses = "jsonpath={.items[*].endpoints[*].addresses[*]}";
    let slices = [
        "get",
        "endpointslices",
        "-l",
        "kubernetes.io/service-name=kubernetes",
        "-o",
        addresses,
    ];
    let wanted = [kubectl
        .field("node/node-1", ".status.addresses[0].address")
        .as_str(); 3]
        .join(" ");
    wait_for("an endpoint for each server", TIMEOUT, || {
        (kubectl.run(&slices) == wanted).then_some(())
    });
}

/// As Prometheus does: with the pod's token, and verifying the certificate.
fn metrics_by_address(kubectl: &Kubectl) {
    kubectl.run(&[
        "create",
        "clusterrole",
        "scrape",
        "--verb=get",
        "--resource=nodes/metrics",
        "--non-resource-url=/metrics",
    ]);
    kubectl.run(&[
        "create",
        "clusterrolebinding",
        "scrape",
        "--clusterrole=scrape",
        "--serviceaccount=default:reader",
    ]);
    let node = [".status.addresses[0].address", "..kubeletEndpoint.Port"]
        .map(|path| kubectl.field("node/node-2", path));
    let server = [".endpoints[0].addresses[0]", ".ports[0].port"]
        .map(|path| kubectl.field("endpointslice/kubernetes", path));
    let line = format!(
        "cd /var/run/secrets/kubernetes.io/serviceaccount; for target in {} {}; do until /kubectl get --raw /metrics \
         --server https://$target --certificate-authority ca.crt --token $(cat token); do sleep 0.1; done; done",
        node.join(":"),
        server.join(":"),
    );
    let metrics = output(kubectl, "scraper", "node-1", &line);
    assert!(
        metrics.contains("kubelet_running_pods") && metrics.contains("apiserver_request_total"),
        "{metrics}"
    );
}

fn without_endpoints(kubectl: &Kubectl) {
    let text = output(
        kubectl,
        "lost",
        "node-2",
        "wget -O - http://nobody 2>&1; wget -O - http://nothing 2>&1; true",
    );
    assert!(
        text.contains("Connection refused") && text.contains("bad address 'nothing'"),
        "{text}"
    );
}

fn from_the_node(kubectl: &Kubectl) {
    let address = kubectl.field("service/web", ".spec.clusterIP");
    let port = kubectl.field("service/web", ".spec.ports[0].nodePort");
    for url in [
        format!("http://{address}"),
        format!("http://127.0.0.1:{port}"),
    ] {
        let output = crate::support::succeed(
            std::process::Command::new("/bin/busybox").args(["wget", "-q", "-O", "-", &url]),
        );
        assert_eq!(crate::support::text(&output.stdout), "hello\n", "{url}");
    }
}

/// The status of the first Service has a condition without a time, as Go clients write it.
fn at_the_port_of_a_deleted_service(kubectl: &Kubectl) {
    let create = |name: &str, app: &str| {
        let port = json!({"port": 80, "targetPort": 8080, "nodePort": 30_080});
        let spec = json!({"type": "NodePort", "selector": {"app": app}, "ports": [port]});
        let service = json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": name}, "spec": spec});
        kubectl.file("create", &service.to_string());
    };
    let condition = json!({"type": "Seen", "status": "True", "reason": "Test", "message": ""});
    let status = json!({"status": {"conditions": [condition]}}).to_string();

    create("first", "nobody");
    kubectl.run(&[
        "patch",
        "service/first",
        "--subresource=status",
        "-p",
        &status,
    ]);
    kubectl.run(&["delete", "service/first"]);
    create("second", "web");

    wait_for("the node port to answer", TIMEOUT, || {
        let mut wget = std::process::Command::new("/bin/busybox");
        let output = wget
            .args(["wget", "-q", "-O", "-", "http://127.0.0.1:30080"])
            .output();
        (output.unwrap().stdout == b"hello\n").then_some(())
    });
    kubectl.run(&["delete", "service/second"]);
}

fn with_manual_endpoints(kubectl: &Kubectl) {
    let subsets = json!([{"addresses": [{"ip": kubectl.field("pod/web-0", ".status.podIP")}], "ports": [{"port": 8080}]}]);
    let endpoints = json!({"apiVersion": "v1", "kind": "Endpoints", "metadata": {"name": "manual"}, "subsets": subsets});
    kubectl.file(
        "apply",
        "apiVersion: v1\nkind: Service\nmetadata: {name: manual}\nspec: {ports: [{port: 80}]}",
    );
    // Endpoints are deprecated, so there is a warning.
    crate::support::succeed(
        kubectl
            .command(&["create", "-f"])
            .arg(kubectl.manifest(&endpoints.to_string()).path()),
    );
    let line = "until wget -q -O - http://manual 2>/dev/null; do sleep 0.1; done";
    assert_eq!(output(kubectl, "manual-client", "node-2", line), "hello\n");
}

/// Only the endpoint in the client's zone accepts connections.
fn in_the_same_zone(kubectl: &Kubectl) {
    let spec = "{trafficDistribution: PreferSameZone, ports: [{port: 80}]}";
    kubectl.file(
        "apply",
        &format!("apiVersion: v1\nkind: Service\nmetadata: {{name: near}}\nspec: {spec}"),
    );
    for (zone, port) in [("east", 8080), ("west", 1)] {
        let slice = json!({
            "apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice", "addressType": "IPv4",
            "metadata": {"name": zone, "labels": {"kubernetes.io/service-name": "near"}},
            "endpoints": [{"addresses": [kubectl.field("pod/web-0", ".status.podIP")], "zone": zone}],
            "ports": [{"port": port}],
        });
        kubectl.file("apply", &slice.to_string());
    }
    kubectl.run(&[
        "label",
        "node",
        "node-2",
        "topology.kubernetes.io/zone=east",
    ]);
    let line = "until (for i in $(seq 30); do wget -q -O /dev/null http://near || exit; done); do sleep 0.1; done";
    output(kubectl, "near-client", "node-2", line);
}

fn behind_a_policy(kubectl: &Kubectl) {
    kubectl.file("apply", POLICY);
    for node in ["node-1", "node-2"] {
        let line = "while timeout 2 wget -q -O - http://web >/dev/null 2>&1; do sleep 0.1; done; echo cut off";
        assert_eq!(
            output(kubectl, &format!("stranger-{node}"), node, line),
            "cut off\n"
        );
    }
    let line = "until timeout 5 wget -q -O - http://web 2>/dev/null; do sleep 0.1; done";
    assert_eq!(output(kubectl, "friend", "node-2", line), "hello\n");
    from_the_node(kubectl);
}

const POLICY: &str = r#"apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: web}
spec:
  podSelector: {matchLabels: {app: web}}
  ingress:
  - from: [{namespaceSelector: {}, podSelector: {matchLabels: {app: friend}}}]
    ports: [{port: 8080}]
"#;

const SHOP: &str = r#"apiVersion: v1
kind: Pod
metadata: {name: web-0, labels: {app: web}}
spec:
  nodeName: node-1
  hostname: web-0
  subdomain: pods
  containers:
  - name: web
    image: busybox
    command: [sh, -c, "echo hello > /tmp/index.html; exec httpd -f -p 8080 -h /tmp"]
  terminationGracePeriodSeconds: 0
---
apiVersion: v1
kind: Service
metadata: {name: web}
spec: {type: NodePort, selector: {app: web}, ports: [{port: 80, targetPort: 8080}]}
---
apiVersion: v1
kind: Service
metadata: {name: pods}
spec: {clusterIP: None, selector: {app: web}, ports: [{port: 8080}]}
---
apiVersion: v1
kind: Service
metadata: {name: nobody}
spec: {selector: {app: nobody}, ports: [{port: 80}]}
---
apiVersion: v1
kind: ServiceAccount
metadata: {name: reader}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {name: reader}
rules: [{apiGroups: [""], resources: [services], verbs: [get]}]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {name: reader}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: reader}
subjects: [{kind: ServiceAccount, name: reader}]
"#;
