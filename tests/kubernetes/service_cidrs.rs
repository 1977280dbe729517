//! Services in a further range, on a whole cluster.
//!
//! xtask: user-namespaces

use std::process::Command;

use serde_json::json;

use crate::support::dev::{Dev, TIMEOUT};
use crate::support::{KONTIKI, text, wait_for};

const WEB: &str = r#"
apiVersion: networking.k8s.io/v1
kind: ServiceCIDR
metadata: {name: more}
spec: {cidrs: [10.97.0.0/29, "fd00:97::/64"]}
---
apiVersion: v1
kind: Service
metadata: {name: web}
spec:
  clusterIP: 10.97.0.2
  clusterIPs: [10.97.0.2, "fd00:97::7"]
  ipFamilies: [IPv4, IPv6]
  ipFamilyPolicy: RequireDualStack
  selector: {app: web}
  ports: [{port: 80}]
"#;

#[test]
fn all_nodes_serve_a_further_range() {
    let flags = [
        "--pod-network=10.244.0.0/16,fd00:244::/56",
        "--service-network=10.96.0.0/16,fd00:96::/112",
    ];
    let mut dev = Dev::start_by(Command::new(KONTIKI), 1, 2, &flags);
    let kubectl = dev.kubectl();
    kubectl.file("create", WEB);

    for (node, app) in [("node-1", "web"), ("node-2", "client")] {
        let script = "mkdir /www; echo hello > /www/index.html; httpd -f -h /www";
        let container = json!({"name": "c", "image": "busybox", "command": ["sh", "-c", script]});
        let pod = json!({
            "apiVersion": "v1", "kind": "Pod", "metadata": {"name": app, "labels": {"app": app}},
            "spec": {"nodeName": node, "containers": [container]},
        });
        kubectl.file("create", &pod.to_string());

        for (line, expected) in [
            ("wget -qO- http://10.97.0.2", "hello"),
            ("wget -qO- http://[fd00:97::7]", "hello"),
            ("nslookup 10.97.0.2", "web.default.svc"),
        ] {
            wait_for(line, TIMEOUT, || {
                let output = kubectl
                    .line(&format!("exec {app} -- timeout 3 {line}"))
                    .output();
                text(&output.unwrap().stdout)
                    .contains(expected)
                    .then_some(())
            });
        }
    }
    dev.stop();
}
