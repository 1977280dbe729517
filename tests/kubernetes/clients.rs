//! Helm 3 and 4, client-go, controller-runtime and the JavaScript client. `cargo xtask clients`
//! builds and runs them.
//!
//! xtask: slow, uses kubernetes-clients

use std::path::PathBuf;
use std::process::Command;

use crate::support::dev::{Dev, TIMEOUT};
use crate::support::{KONTIKI, free_ports, succeed, text, wait_for};

/// Where the clients are installed.
fn clients() -> PathBuf {
    std::env::var_os("KONTIKI_CLIENTS")
        .expect("KONTIKI_CLIENTS is not set; run `cargo xtask clients`")
        .into()
}

// xtask: needs go
mod go {
    #[path = "../csi.rs"]
    mod csi;
    #[path = "../identities.rs"]
    mod identities;
    #[path = "../openapi.rs"]
    mod openapi;
    #[path = "../operators.rs"]
    mod operators;
    #[path = "../pod_resources.rs"]
    mod pod_resources;

    use super::*;
    use crate::support::images::image_of;
    use crate::support::machines::{KUBECONFIG, Machine, Network};

    /// Runs Helm in the cluster's directory. Any warning fails the test.
    #[track_caller]
    fn helm(dev: &Dev, program: &str, arguments: &[&str]) -> String {
        let mut command = Command::new(clients().join(program));
        command
            .current_dir(dev.dir.path())
            .env("HOME", dev.dir.path())
            .env("KUBECONFIG", dev.kubeconfig());
        let output = succeed(command.args(arguments));
        let errors = text(&output.stderr);
        // Helm 4 cancels its own watch, and client-go complains if it was just reading an event.
        let is_quiet = errors
            .lines()
            .all(|line| line.contains("from the watch stream: context canceled"));
        assert!(is_quiet, "{program} {arguments:?}: {errors}");
        text(&output.stdout)
    }

    #[test]
    fn helm_installs_tests_upgrades_rolls_back_and_removes_its_own_chart() {
        let mut dev = Dev::start(1, 1);
        let kubectl = dev.kubectl();
        for name in ["helm3", "helm4"] {
            let run = |arguments: &[&str]| helm(&dev, name, arguments);
            run(&["create", name]);
            // The chart expects nginx, and has no value for a command.
            let template = dev.dir.path().join(name).join("templates/deployment.yaml");
            let serve = "command: [sh, -c, 'echo hi > index.html; httpd; trap exit TERM; sleep 999 & wait']\n          ports:";
            std::fs::write(
                &template,
                std::fs::read_to_string(&template)
                    .unwrap()
                    .replace("ports:", serve),
            )
            .unwrap();
            let values =
                "--set=image.repository=busybox,image.tag=latest,readinessProbe.periodSeconds=1";
            run(&["install", name, name, values, "--wait", "--timeout=60s"]);
            run(&[
                "upgrade",
                name,
                name,
                "--reuse-values",
                "--set=replicaCount=2",
                "--wait",
                "--timeout=60s",
            ]);
            let deployment = format!("deployment/{name}");
            kubectl.await_field(&deployment, ".status.readyReplicas", "2");
            assert!(run(&["test", name, "--timeout=60s"]).contains("Succeeded"));
            run(&["rollback", name]);
            assert_eq!(kubectl.field(&deployment, ".spec.replicas"), "1");
            run(&["uninstall", name, "--wait", "--timeout=60s"]);
            assert!(kubectl.refused(&["get", &deployment]).contains("NotFound"));
        }
        dev.stop();
    }

    /// `cargo xtask plan-test` has more cases.
    #[test]
    fn plans_agree_with_what_kubectl_and_helm_then_do() {
        let mut dev = Dev::start(1, 1);
        let mut script = Command::new("python3");
        script
            .args([
                "-B",
                "tests/plan/compare.py",
                "--count=12",
                "--program",
                KONTIKI,
            ])
            .arg("--clients")
            .arg(clients())
            .arg("--kubectl")
            .arg(crate::support::client("kubectl"))
            .arg("--kubeconfig")
            .arg(dev.kubeconfig());

        assert!(text(&succeed(&mut script).stdout).contains("12 of 12 cases agree"));
        dev.stop();
    }

    #[test]
    fn the_conformance_suite_of_the_gateway_api_passes() {
        const FEATURES: &str = "--supported-features=Gateway,ReferenceGrant,HTTPRoute,GRPCRoute,GatewayPort8080,\
            GatewayHTTPListenerIsolation,HTTPRouteMethodMatching,HTTPRouteQueryParamMatching,HTTPRouteHostRewrite,\
            HTTPRoutePathRewrite,HTTPRoutePathRedirect,HTTPRoutePortRedirect,HTTPRouteSchemeRedirect,\
            HTTPRouteResponseHeaderModification,HTTPRouteBackendRequestHeaderModification,HTTPRouteRequestTimeout,\
            HTTPRouteBackendTimeout,HTTPRouteBackendProtocolH2C,HTTPRouteBackendProtocolWebSocket,HTTPRouteParentRefPort";
        let dir = tempfile::tempdir().unwrap();
        let mut network = Network::enter().unwrap();
        let [server, node] =
            ["server", "node"].map(|name| Machine::boot(&mut network, dir.path(), name));
        let read = |path: PathBuf| std::fs::read_to_string(path).unwrap();

        // The echo server also stands in for the DNS server, which only the tests of UDPRoutes
        // would use.
        let manifests = read(read(clients().join("gateway-manifests")).into());
        let names = Vec::from_iter(
            manifests
                .lines()
                .filter_map(|line| line.trim().strip_prefix("image: ")),
        );
        let image = image_of(
            dir.path(),
            &names,
            &[("echo-basic", clients().join("echo"))],
        );
        node.succeed(&format!("kontiki image import {}", image.display()));
        node.spawn_agent(
            &server.create_cluster("--load-balancer-pool 10.0.0.128/26 --node-grace 60")[1],
        );
        let definitions = read(clients().join("gateway-definitions"));
        server.kubectl(&format!("create -f {definitions}"));
        server.kubectl("wait --for=condition=Established crd --all");
        server.apply(
            "apiVersion: gateway.networking.k8s.io/v1\nkind: GatewayClass\nmetadata: {name: kontiki}\n\
             spec: {controllerName: kontiki/gateway}",
        );
        let suite = format!(
            "{} --gateway-class=kontiki {FEATURES} --cleanup-base-resources=false",
            clients().join("gateway").display()
        );
        let output = server.run(&format!(
            "KUBECONFIG={KUBECONFIG} {suite} -test.v -test.parallel=16 -test.timeout=10m 2>&1"
        ));
        let log = text(&output.stdout);
        let passed = log.matches("\n    --- PASS").count();
        assert!(
            output.status.success() && passed >= 50,
            "{log}\n{passed} tests passed"
        );
    }

    #[test]
    fn an_operator_with_a_webhook_runs_in_a_pod() {
        let mut dev = Dev::start(1, 1);
        let kubectl = dev.kubectl();
        let chart = std::path::absolute("tests/kubernetes/clients/chart").unwrap();
        let program = format!("--set=program={}", clients().join("operator").display());
        helm(
            &dev,
            "helm4",
            &[
                "install",
                "sites",
                chart.to_str().unwrap(),
                &program,
                "--wait",
                "--timeout=60s",
            ],
        );
        let await_page = |title: &str| {
            let get = [
                "get",
                "configmap/home",
                "--ignore-not-found",
                "-o",
                "jsonpath={.data.title}",
            ];
            wait_for(&format!("the title {title:?}"), TIMEOUT, || {
                (kubectl.run(&get) == title).then_some(())
            });
        };
        kubectl.file(
            "apply",
            "apiVersion: example.com/v1\nkind: Site\nmetadata: {name: home}",
        );
        await_page("by kubernetes-admin");
        let refused = kubectl.refused(&[
            "patch",
            "site/home",
            "--type=merge",
            "-p",
            "spec: {title: rude}",
        ]);
        assert!(refused.contains("be polite"), "{refused}");

        kubectl.run(&[
            "patch",
            "site/home",
            "--type=merge",
            "-p",
            "spec: {title: welcome}",
        ]);
        kubectl.await_field("site/home", ".status.observedGeneration", "2");
        kubectl.run(&["delete", "configmap/home"]);
        await_page("welcome");
        kubectl.run(&["delete", "site/home", "--timeout=60s"]);
        await_page("");
        dev.stop();
    }

    // xtask: guard, uses go-comparisons
    #[test]
    fn certificates_are_accepted_and_refused_as_by_go() {
        let mut dev = Dev::start(1, 1);
        let ingress = dev.ready["ingress"]["https"].as_str().unwrap();
        let port = ingress.trim_end_matches('/').rsplit(':').next().unwrap();

        let mut command = Command::new(clients().join("certificates"));
        command.arg(KONTIKI).arg(dev.kubeconfig());
        command.arg(format!("127.0.0.1:{port}")).arg(dev.dir.path());
        command.args(free_ports(2).iter().map(u16::to_string));

        // A disagreement would be a line of its own.
        expect_test::expect![[r#"
            Ingress accepted: true refused: true
            S3 accepted: true refused: true
            aggregated API accepted: true refused: true
            etcd's client accepted: true refused: true
            identity provider accepted: true refused: true
            probe accepted: true refused: false
            registry accepted: true refused: true
            store's client accepted: true refused: true
            store's peer accepted: true refused: true
            store's server accepted: true refused: true
            webhook accepted: true refused: true
        "#]]
        .assert_eq(&text(&succeed(&mut command).stdout));
        dev.stop();
    }

    /// The lines are those that etcd and kube-apiserver 1.34 give.
    #[test]
    fn envtest_runs_a_suite_with_a_definition_and_a_webhook() {
        let assets = tempfile::tempdir().unwrap();
        succeed(
            Command::new(KONTIKI)
                .args(["dev", "envtest"])
                .arg(assets.path()),
        );

        let output = succeed(
            Command::new(clients().join("envtest")).env("KUBEBUILDER_ASSETS", assets.path()),
        );
        expect_test::expect![[r#"
            pod without an account: <nil> volumes: 0
            admission webhook "widgets.example.test" denied the request: not this one
            pods is forbidden: User "ann" cannot list resource "pods" in API group "" at the cluster scope
            ReplicaSets: 0 Services: 1 ConfigMaps: 1
            stopped: <nil>
        "#]]
        .assert_eq(&text(&output.stdout));
    }

    #[test]
    fn client_go_uses_a_cluster() {
        let mut dev = Dev::start(1, 1);
        let output = succeed(Command::new(clients().join("everyday")).arg(dev.kubeconfig()));
        assert_eq!(text(&output.stdout), "finished\n");
        dev.stop();
    }
}

// xtask: needs node
mod javascript {
    use super::*;

    #[test]
    fn the_official_client_uses_a_cluster() {
        let mut dev = Dev::start(1, 1);
        // Only an evaluated script finds its modules in the working directory.
        let mut node = Command::new("timeout");
        node.args([
            "120",
            "node",
            "--input-type=module",
            "--eval",
            include_str!("clients/everyday.mjs"),
        ]);
        let output = succeed(
            node.current_dir(clients())
                .env("KUBECONFIG", dev.kubeconfig()),
        );
        assert_eq!(text(&output.stdout), "finished\n");
        dev.stop();
    }
}
