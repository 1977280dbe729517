//! `--disable`: a part that is turned off touches nothing.
//!
//! xtask: slow

use std::net::TcpStream;
use std::process::Command;

use crate::support::KONTIKI;
use crate::support::dev::Dev;

const OBJECTS: &str = "
apiVersion: v1
kind: Service
metadata: {name: web}
spec: {type: LoadBalancer, selector: {app: web}, ports: [{port: 8080}]}
---
apiVersion: networking.k8s.io/v1
kind: IngressClass
metadata: {name: own}
spec: {controller: CONTROLLER}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: web}
spec: {ingressClassName: own, defaultBackend: {service: {name: web, port: {number: 8080}}}}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: closed}
spec: {podSelector: {}, policyTypes: [Ingress, Egress]}
---
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata: {name: local}
provisioner: kontiki/local-path
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: data}
spec: {storageClassName: local, accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Mi}}}
";

/// Starts a cluster with [`OBJECTS`], and the pods `web` and `client`.
fn cluster(disabled: &str) -> Dev {
    let dev = Dev::start_by(Command::new(KONTIKI), 1, 1, &["--disable", disabled]);
    let kubectl = dev.kubectl();
    kubectl.file(
        "apply",
        &OBJECTS.replace("CONTROLLER", kontiki_rules::ingress::CONTROLLER),
    );

    let serve = "echo hi > index.html; httpd -p 8080; sleep 999";
    for name in ["web", "client"] {
        let label = format!("--labels=app={name}");
        kubectl.run(&[
            "run",
            name,
            &label,
            "--image=busybox",
            "--",
            "sh",
            "-c",
            serve,
        ]);
        let ready = ".status.conditions[?(@.type==\"Ready\")].status";
        kubectl.await_field(&format!("pod/{name}"), ready, "True");
    }
    dev
}

/// What the pod `client` gets at an address; empty if nothing.
fn fetch(dev: &Dev, address: &str, attempts: usize) -> String {
    let script = format!(
        "for _ in $(seq {attempts}); do timeout 2 wget -qO- {address}:8080 && break; sleep 0.2; done 2>&-; true"
    );
    dev.kubectl()
        .run(&["exec", "client", "--", "sh", "-c", &script])
}

#[test]
fn disabled_parts_leave_their_objects_to_other_programs() {
    let mut dev = cluster("load-balancer,ingress,dns,local-storage,metrics,network-policy");
    let kubectl = dev.kubectl();

    // Another balancer's address stays and is routed, whatever the NetworkPolicy says.
    let address = r#"{"status": {"loadBalancer": {"ingress": [{"ip": "192.0.2.240"}]}}}"#;
    kubectl.run(&[
        "patch",
        "service/web",
        "--subresource=status",
        "-p",
        address,
    ]);
    assert_eq!(fetch(&dev, "192.0.2.240", 30), "hi\n");
    let addresses = |object| kubectl.field(object, ".status.loadBalancer.ingress[*].ip");
    assert_eq!(addresses("service/web"), "192.0.2.240");

    assert_eq!(addresses("ingress/web"), "");
    let ingress = dev.ready["ingress"]["http"].as_str().unwrap();
    let error = TcpStream::connect(ingress.trim_start_matches("http://").trim_end_matches('/'))
        .unwrap_err();
    assert_eq!(error.kind(), std::io::ErrorKind::ConnectionRefused);

    crate::support::await_eq(
        || {
            kubectl.run(&[
                "get",
                "events",
                "--field-selector=involvedObject.name=data",
                "-o=jsonpath={.items[0:].message}",
            ])
        },
        "the provisioner of StorageClass \"local\" is turned off by --disable local-storage",
    );
    assert!(
        kubectl
            .refused(&["get", "storageclass/local-path"])
            .contains("NotFound")
    );
    assert!(
        kubectl
            .refused(&["get", "-n=kube-system", "service/kube-dns"])
            .contains("NotFound")
    );
    assert!(!kubectl.run(&["api-versions"]).contains("metrics"));
    dev.stop();
}

#[test]
fn without_the_service_proxy_only_cluster_dns_has_rules() {
    let mut dev = cluster("service-proxy,network-policy");
    let kubectl = dev.kubectl();
    let cluster_ip = kubectl.field("service/web", ".spec.clusterIP");

    let lookup = "until nslookup -type=a web.default.svc.cluster.local; do sleep 0.2; done";
    let found = kubectl.run(&["exec", "client", "--", "timeout", "30", "sh", "-c", lookup]);
    assert!(found.contains(&cluster_ip), "{found}");

    assert_eq!(
        fetch(&dev, &kubectl.field("pod/web", ".status.podIP"), 30),
        "hi\n"
    );
    assert_eq!(fetch(&dev, &cluster_ip, 2), "");
    dev.stop();
}
