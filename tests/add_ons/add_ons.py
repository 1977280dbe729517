"""Each add-on installs its own manifests, and then does its job. It is run twice, around a change of leader."""

import json
import subprocess
from pathlib import Path
from urllib.parse import quote, urlsplit

from build import ARGO, STATE_METRICS, source
from cluster import TIMEOUT_S, apply, expect, expect_field, field, output
from harness import comes_true, kubectl, shell

HERE = Path(__file__).resolve().parent


def ours(name):
    return (HERE / "manifests" / f"{name}.yaml").read_text()


def read(module, *patterns):
    return "\n---\n".join(file.read_text() for pattern in patterns for file in sorted(source(module).glob(pattern)))


class Replacements:
    """MetalLB gives Traefik an address, at which another machine reaches an Ingress. CoreDNS resolves names."""

    def install(self, _):
        shell("""ip netns add outside; ip link set wall netns outside
            ip -n outside address add 192.0.2.1/24 dev wall; ip -n outside link set wall up""")
        apply(
            read("go.universe.tf/metallb", "config/manifests/metallb-native.yaml"),
            metallb_controller="controller",
            metallb_speaker="speaker",
        )
        apply(ours("replacements"))

    def work(self, _, name):
        apply(ours("web").replace("NAME", name))
        expect_field(f"ingress/{name}", ".status.loadBalancer.ingress[*].ip", "192.0.2.240")
        outside = [
            "ip",
            "netns",
            "exec",
            "outside",
            "curl",
            "--max-time",
            "5",
            "--header",
            f"Host: {name}.test",
            "192.0.2.240",
        ]
        expect(outside, f"page of {name}")

        kubectl("expose", f"deployment/{name}", f"--name={name}-outside", "--type=LoadBalancer", "--port=8080")
        expect(["kubectl", "get", f"service/{name}-outside"], "192.0.2.24")
        expect(
            ["kubectl", "exec", f"deployment/{name}", "--", "dig", "+short", "+search", name],
            field(f"service/{name}", ".spec.clusterIP"),
        )


class CertManager:
    """An Ingress serves the certificate of a CA issuer, and its successor when it is renewed."""

    def install(self, _):
        chart = source("github.com/cert-manager/cert-manager") / "deploy/charts/cert-manager"
        templates = [f"--show-only=templates/{name}.yaml" for name in ["serviceaccount", "rbac"]]
        apply(
            subprocess.check_output(
                ["helm", "template", "cert-manager", chart, "--namespace=default", *templates], text=True
            )
        )
        apply(read("github.com/cert-manager/cert-manager", "deploy/crds/*.yaml"))

        shell(
            "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout ca.key -out ca.crt -subj /CN=ca 2>&1"
        )
        kubectl("create", "secret", "tls", "ca", "--cert=ca.crt", "--key=ca.key")
        apply(ours("cert-manager"))

    def work(self, cluster, name):
        apply(ours("web").replace("NAME", name))
        tls = {
            "metadata": {"annotations": {"cert-manager.io/issuer": "ca"}},
            "spec": {"tls": [{"hosts": [f"{name}.test"], "secretName": name}]},
        }
        kubectl("patch", f"ingress/{name}", "--type=merge", "--patch", json.dumps(tls))

        port = urlsplit(cluster.ready["ingress"]["https"]).port or 443
        visit = [
            "curl",
            "--silent",
            "--cacert",
            "ca.crt",
            "--resolve",
            f"{name}.test:{port}:127.0.0.1",
            f"https://{name}.test:{port}",
        ]
        expect(visit, f"page of {name}")

        def serial():
            return [
                line for line in output(*visit, "--write-out", "%{certs}").splitlines() if line.startswith("Serial")
            ]

        first = serial()
        assert first, "curl shows no serial number"
        # What `cmctl renew` does.
        renew = [
            {
                "op": "add",
                "path": "/status/conditions/-",
                "value": {"type": "Issuing", "status": "True", "reason": "ManuallyTriggered"},
            }
        ]
        expect_field(f"certificate/{name}", ".status.conditions[*].type", "Ready")
        kubectl("patch", f"certificate/{name}", "--subresource=status", "--type=json", "--patch", json.dumps(renew))
        expect_field(f"certificate/{name}", ".status.revision", "2")
        assert comes_true(lambda: serial() not in ([], first), TIMEOUT_S), "the old certificate is still served"


class Argo:
    """It applies a commit, finds no drift, and prunes what the next commit removes."""

    def install(self, _):
        kubectl("create", "namespace", "gitops-agent")
        Path("repository").mkdir()
        Path("repository/kept.yaml").write_text(ours("synced").replace("NAME", "kept"))
        self.commit()

        roles, _ = read(ARGO, "agent/manifests/install.yaml").split("apiVersion: apps/v1")
        apply(roles + ours("argo").replace("REPOSITORY", str(Path("repository").resolve())), "--namespace=gitops-agent")

    def commit(self):
        shell(
            "cd repository; git init -q; git add -A; git -c user.name=test -c user.email=test@example.org commit -qm change"
        )

    def work(self, _, name):
        file, objects = Path(f"repository/{name}.yaml"), [f"{kind}/{name}" for kind in ["service", "deployment"]]
        file.write_text(ours("synced").replace("NAME", name))
        self.commit()

        log = ["kubectl", "logs", "--namespace=gitops-agent", "deployment/argo", "--tail=200"]
        for unchanged in [f"service/{name} unchanged", f"deployment.apps/{name} unchanged"]:
            expect(log, unchanged)

        file.unlink()
        self.commit()
        for pruned in objects:
            expect(["kubectl", "get", "--namespace=gitops-agent", pruned], "NotFound")
        kubectl("get", "--namespace=gitops-agent", "service/kept")


class Prometheus:
    """Through a ServiceMonitor, it learns of a new Deployment from kube-state-metrics."""

    def install(self, _):
        operator = read(
            "github.com/prometheus-operator/prometheus-operator",
            "bundle.yaml",
            "example/rbac/prometheus/prometheus-*.yaml",
        )
        apply(operator, prometheus_operator="/prometheus-operator", prometheus_config_reloader="config-reloader")
        apply(
            read(STATE_METRICS, "examples/standard/[cds]*.yaml"),
            kube_state_metrics="kube-state-metrics",
        )
        apply(ours("prometheus"))

    def work(self, _, name):
        kubectl("create", "deployment", f"watched-{name}", "--image=localhost/env:15", "--replicas=0")
        query = quote(f'kube_deployment_created{{deployment="watched-{name}"}}')
        url = f"/api/v1/namespaces/default/services/prometheus-operated:9090/proxy/api/v1/query?query={query}"
        expect(["kubectl", "get", "--raw", url], f'"deployment":"watched-{name}"')


class CloudNativePg:
    """The primary's node dies while a client writes, and no committed row is lost."""

    def install(self, _):
        apply(
            read("github.com/cloudnative-pg/cloudnative-pg", "releases/cnpg-1.31.0.yaml"),
            cloudnative_pg="cloudnative-pg",
        )
        apply(ours("postgresql"))

    def work(self, cluster, name):
        expect_field("cluster/db", ".status.readyInstances", "3")
        primary = field("cluster/db", ".status.currentPrimary")
        node = field(f"pod/{primary}", ".spec.nodeName")
        other = next(agent["name"] for agent in cluster.ready["agents"] if agent["name"] != node)
        apply(ours("writer").replace("NAME", name).replace("NODE", other))

        def committed():
            return {
                line.split()[1]
                for line in output("kubectl", "logs", f"writer-{name}").splitlines()
                if line.startswith("committed ")
            }

        assert comes_true(lambda: len(committed()) > 20, TIMEOUT_S), "nothing is written"
        cluster.cut_power(node)
        before = len(committed())
        assert comes_true(lambda: len(committed()) > before + 20, TIMEOUT_S), "writes do not go on"
        assert field("cluster/db", ".status.currentPrimary") != primary

        rows = committed()
        stored = kubectl(
            "exec",
            f"writer-{name}",
            "--",
            "psql",
            "--tuples-only",
            "--no-align",
            "--command",
            f"select * from rows_{name}",
        )
        assert rows <= set(stored.split()), f"rows are lost: {rows - set(stored.split())}"

        kubectl("delete", f"pod/writer-{name}", "--now")
        cluster.restart(node)
        expect_field("cluster/db", ".status.phase", "Cluster in healthy state")
