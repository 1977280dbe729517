//! An application that clients outside of the cluster open by its Ingress, as most charts have one.
//!
//! xtask: slow, needs curl

use std::path::Path;
use std::process::Command;

use crate::support::dev::{Dev, TIMEOUT};
use crate::support::{client, text, wait_for};

const HOST: &str = "shop.example.com";

#[test]
fn a_charts_ingress_leads_to_its_application() {
    let mut dev = Dev::start(1, 2);
    let kubectl = dev.kubectl();
    let made = rcgen::generate_simple_self_signed([HOST.to_owned()]).unwrap();
    let (certificate, key) = (
        dev.dir.path().join("tls.crt"),
        dev.dir.path().join("tls.key"),
    );
    std::fs::write(&certificate, made.cert.pem()).unwrap();
    std::fs::write(&key, made.signing_key.serialize_pem()).unwrap();
    let secret = [
        "create",
        "secret",
        "tls",
        "shop-tls",
        "--cert",
        certificate.to_str().unwrap(),
        "--key",
    ];
    kubectl.run(&[&secret[..], &[key.to_str().unwrap()]].concat());
    kubectl.file("apply", SHOP);

    kubectl.await_field(
        "ingress/shop",
        ".status.loadBalancer.ingress[*].ip",
        "127.0.0.1",
    );
    let row = kubectl.run(&["get", "ingress", "shop", "--no-headers"]);
    let row: Vec<&str> = row.split_whitespace().take(5).collect();
    assert_eq!(row, ["shop", "kontiki", HOST, "127.0.0.1", "80,"]);
    let [http, https] =
        ["http", "https"].map(|scheme| dev.ready["ingress"][scheme].as_str().unwrap().to_owned());
    for url in [&http, &https] {
        // The pods may still be starting.
        let answer = wait_for("the application", TIMEOUT, || {
            get(url, "/", &certificate).filter(|text| text != "503")
        });
        assert_eq!(answer, "web\n200", "{url}");
        assert_eq!(
            get(url, "/api/", &certificate).unwrap(),
            "api\n200",
            "{url}"
        );
    }

    kubectl.file("apply", ANNOTATED);
    let ask = |path: &str, options: &[&str]| get_with(&https, path, &certificate, options).unwrap();
    // Until the agent knows an Ingress, the application says 404. Until it has the Secret, the
    // proxy says 503.
    for (path, status) in [("/private/", "401"), ("/members/", "302")] {
        wait_for(path, TIMEOUT, || (ask(path, &[]) == status).then_some(()));
    }
    let has_alias = || (ask("/private/", &["--user", "ann:sesame"]) != "503").then_some(());
    wait_for("the ExternalName", TIMEOUT, has_alias);
    for (path, options, expected) in [
        ("/private/api/", &["--user", "ann:sesame"][..], "api\n200"),
        ("/private/api/", &["--user", "ann:guess"], "401"),
        ("/api/../%70rivate/api/", &["--path-as-is"], "401"),
        ("/members/", &["--user", "bob:open"], "web\n200"),
        ("/members/", &["--user", "bob:guess"], "302"),
    ] {
        assert_eq!(ask(path, options), expected, "{path} with {options:?}");
    }
    assert_eq!(get(&http, "/private/", &certificate).unwrap(), "308");
    let is_told = || {
        kubectl
            .run(&["get", "events"])
            .contains("the user of line 2 cannot log in")
            .then_some(())
    };
    wait_for("an Event about the old hash", TIMEOUT, is_told);

    // Another namespace reaches the application only as far as its pods could.
    kubectl.file("apply", FOREIGN);
    let await_foreign = |expected: &str| {
        wait_for(expected, TIMEOUT, || {
            let answer = get_with(
                &http,
                "/",
                &certificate,
                &["--header", "Host: other.example"],
            );
            answer.filter(|answer| answer == expected)
        })
    };
    await_foreign("web\n200");
    let nodes = "{ipBlock: {cidr: 127.0.0.0/8}}";
    kubectl.file("apply", &POLICY.replace("PEER", nodes));
    await_foreign("503");
    assert_eq!(ask("/", &[]), "web\n200");
    let other = "{namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: other}}}";
    kubectl.file(
        "apply",
        &POLICY.replace("PEER", &format!("{nodes}, {other}")),
    );
    await_foreign("web\n200");
    kubectl.file("apply", &POLICY.replace("PEER", nodes));
    await_foreign("503");
    kubectl.run(&["delete", "networkpolicy", "shop"]);
    await_foreign("web\n200");
    kubectl.run(&["delete", "ingress", "--namespace", "other", "--all"]);

    // A load balancer on the proxy's port waits.
    let port = http.rsplit(':').next().unwrap();
    kubectl.run(&[
        "create",
        "service",
        "loadbalancer",
        "rival",
        &format!("--tcp={port}:8080"),
    ]);
    let is_told = || {
        kubectl
            .run(&["get", "events"])
            .contains("belongs to the Ingress proxy")
            .then_some(())
    };
    wait_for("an Event", TIMEOUT, is_told);
    assert_eq!(
        kubectl.field("service/rival", ".status.loadBalancer.ingress"),
        ""
    );
    kubectl.run(&["delete", "service", "rival"]);

    // Others may use the port when nobody needs it here.
    kubectl.run(&["delete", "ingress", "--all"]);
    wait_for("the port to be closed", TIMEOUT, || {
        get(&http, "/", &certificate).is_none().then_some(())
    });
    dev.stop();
}

/// The body and status of a response, or only the status if it is an error. `None` if the
/// connection fails.
fn get(url: &str, path: &str, authority: &Path) -> Option<String> {
    get_with(url, path, authority, &[])
}

fn get_with(url: &str, path: &str, authority: &Path, options: &[&str]) -> Option<String> {
    let (scheme, address) = url.split_once("://").unwrap();
    let port = address.split_once(':').unwrap().1;
    let output = Command::new(client("curl"))
        .args([
            "--silent",
            "--show-error",
            "--max-time",
            "30",
            "--write-out",
            "%{http_code}",
        ])
        .args(["--resolve", &format!("{HOST}:{port}:127.0.0.1")])
        .args(options)
        .arg("--cacert")
        .arg(authority)
        .arg(format!("{scheme}://{HOST}:{port}{path}"))
        .output()
        .unwrap();
    let answer = text(&output.stdout);
    match output.status.code() {
        Some(0) if answer.ends_with("200") => Some(answer),
        Some(0) => Some(answer[answer.len() - 3..].to_owned()),
        // Refused, or closed without an answer.
        Some(7 | 52 | 56) => None,
        other => panic!(
            "curl {url}{path} exits with {other:?}: {}",
            text(&output.stderr)
        ),
    }
}

const SHOP: &str = r#"apiVersion: apps/v1
kind: Deployment
metadata: {name: shop, labels: {app.kubernetes.io/name: shop}}
spec:
  replicas: 2
  selector: {matchLabels: {app.kubernetes.io/name: shop}}
  template:
    metadata: {labels: {app.kubernetes.io/name: shop}}
    spec:
      terminationGracePeriodSeconds: 0
      containers:
      - name: web
        image: busybox
        command: [sh, -c, "echo web > /tmp/index.html; exec httpd -f -p 8080 -h /tmp"]
        ports: [{name: http, containerPort: 8080}]
        readinessProbe: {httpGet: {path: /, port: http}}
      - name: api
        image: busybox
        command:
        - sh
        - -c
        - |
          mkdir /tmp/api /tmp/login; echo api | tee /tmp/api/index.html > /tmp/login/index.html
          echo /login:bob:open > /tmp/httpd.conf
          exec httpd -f -p 9090 -h /tmp -c /tmp/httpd.conf
        ports: [{name: api, containerPort: 9090}]
---
apiVersion: v1
kind: Service
metadata: {name: shop}
spec:
  selector: {app.kubernetes.io/name: shop}
  ports: [{name: http, port: 80, targetPort: http}, {name: api, port: 81, targetPort: api}]
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: shop}
spec:
  tls: [{hosts: [shop.example.com], secretName: shop-tls}]
  rules:
  - host: shop.example.com
    http:
      paths:
      - {path: /, pathType: ImplementationSpecific, backend: {service: {name: shop, port: {name: http}}}}
      - {path: /api, pathType: Prefix, backend: {service: {name: shop, port: {number: 81}}}}
"#;

/// The first one reaches its pods through an ExternalName. The second one has them authenticate its
/// clients.
const ANNOTATED: &str = r#"apiVersion: v1
kind: Secret
metadata: {name: users}
stringData:
  auth: |
    ann:$apr1$abcdefgh$GQVaHFsauSKl0cgw4bVFJ/
    des:abnqrLigH.z/s
---
apiVersion: v1
kind: Service
metadata: {name: alias}
spec: {type: ExternalName, externalName: shop.default.svc.cluster.local}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: private
  annotations:
    nginx.ingress.kubernetes.io/auth-type: basic
    nginx.ingress.kubernetes.io/auth-secret: users
    nginx.ingress.kubernetes.io/rewrite-target: /$2
spec:
  rules:
  - host: shop.example.com
    http:
      paths:
      - path: /private(/|$)(.*)
        pathType: ImplementationSpecific
        backend: {service: {name: alias, port: {number: 81}}}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: members
  annotations:
    nginx.ingress.kubernetes.io/auth-url: http://shop.default.svc.cluster.local:81/login/
    nginx.ingress.kubernetes.io/auth-signin: https://$host/sign-in
    nginx.ingress.kubernetes.io/rewrite-target: /
spec:
  rules:
  - host: shop.example.com
    http:
      paths:
      - {path: /members, pathType: Prefix, backend: {service: {name: shop, port: {number: 80}}}}
"#;

const FOREIGN: &str = "apiVersion: v1
kind: Namespace
metadata: {name: other}
---
apiVersion: v1
kind: Service
metadata: {name: alias, namespace: other}
spec: {type: ExternalName, externalName: shop.default.svc}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: foreign, namespace: other}
spec:
  rules:
  - host: other.example
    http:
      paths:
      - {path: /, pathType: Prefix, backend: {service: {name: alias, port: {number: 80}}}}
";

const POLICY: &str = "apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: shop}
spec: {podSelector: {}, ingress: [{from: [PEER]}]}
";
