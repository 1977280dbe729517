"""MetalLB, Traefik, CoreDNS, Argo CD's engine, the Prometheus operator and CloudNativePG."""

from pathlib import Path
from urllib.parse import quote

from build import Go, Image, of_program
from cluster import TIMEOUT_S, AddOn, apply, commit, expect, expect_field, field, output
from harness import comes_true, kubectl, shell
from sources import ours, read

# These need older libraries, so each is built in its own module. The second is the engine of Argo CD 3.2.
STATE_METRICS = "k8s.io/kube-state-metrics/v2@v2.20.0"
ARGO = "github.com/argoproj/gitops-engine@v0.7.1-0.20251217140045-5baed5604d2d"
PROMETHEUS_OPERATOR = "github.com/prometheus-operator/prometheus-operator"
CLOUDNATIVE_PG = "github.com/cloudnative-pg/cloudnative-pg"
COREDNS = of_program("coredns", Go("./coredns"))


class Replacements(AddOn):
    """MetalLB gives Traefik an address, at which another machine reaches an Ingress. CoreDNS resolves names."""

    def images(self):
        return [
            COREDNS,
            of_program("metallb-controller", Go("go.universe.tf/metallb/controller")),
            of_program("metallb-speaker", Go("go.universe.tf/metallb/speaker")),
            of_program("traefik", None),
        ]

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


class Argo(AddOn):
    """It applies a commit, finds no drift, and prunes what the next commit removes."""

    def images(self):
        return [
            Image("argo", {"argo": Go("./agent", ARGO)}, packages=("git",)),
        ]

    def install(self, _):
        kubectl("create", "namespace", "gitops-agent")
        Path("repository").mkdir()
        Path("repository/kept.yaml").write_text(ours("synced").replace("NAME", "kept"))
        commit(Path("repository"))

        roles, _ = read(ARGO, "agent/manifests/install.yaml").split("apiVersion: apps/v1")
        apply(roles + ours("argo").replace("REPOSITORY", str(Path("repository").resolve())), "--namespace=gitops-agent")

    def work(self, _, name):
        file, objects = Path(f"repository/{name}.yaml"), [f"{kind}/{name}" for kind in ["service", "deployment"]]
        file.write_text(ours("synced").replace("NAME", name))
        commit(Path("repository"))

        log = ["kubectl", "logs", "--namespace=gitops-agent", "deployment/argo", "--tail=200"]
        for unchanged in [f"service/{name} unchanged", f"deployment.apps/{name} unchanged"]:
            expect(log, unchanged)

        file.unlink()
        commit(Path("repository"))
        for pruned in objects:
            expect(["kubectl", "get", "--namespace=gitops-agent", pruned], "NotFound")
        kubectl("get", "--namespace=gitops-agent", "service/kept")


class Prometheus(AddOn):
    """Through a ServiceMonitor, it learns of a new Deployment from kube-state-metrics."""

    def images(self):
        return [
            # From conda-forge. Debian's Prometheus has no discovery for Kubernetes.
            of_program("prometheus", None),
            of_program("prometheus-operator", Go(f"{PROMETHEUS_OPERATOR}/cmd/operator")),
            Image(
                "prometheus-config-reloader",
                {"prometheus-config-reloader": Go(f"{PROMETHEUS_OPERATOR}/cmd/prometheus-config-reloader")},
                links={"usr/bin/prometheus-config-reloader": "/opt/bin/prometheus-config-reloader"},
            ),
            of_program("kube-state-metrics", Go(".", STATE_METRICS)),
        ]

    def install(self, _):
        operator = read(
            PROMETHEUS_OPERATOR,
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


class CloudNativePg(AddOn):
    """The primary's node dies while a client writes, and no committed row is lost."""

    def images(self):
        return [
            Image(
                "cloudnative-pg",
                {"cloudnative-pg": Go(f"{CLOUDNATIVE_PG}/cmd/manager")},
                script="""mkdir operator
                for path in manager operator/manager_amd64 operator/manager_arm64; do
                    ln opt/bin/cloudnative-pg $path
                done""",
            ),
            Image(
                "postgresql",
                packages=("postgresql",),
                left_out=("libllvm", "libz3", "locales"),
                # Without LLVM, PostgreSQL interprets its queries.
                script="""rm usr/lib/postgresql/*/lib/llvmjit.so
                mkdir opt; ln -s /$(echo usr/lib/postgresql/*/bin) opt/postgresql""",
                entrypoint=("env",),
            ),
        ]

    def install(self, _):
        apply(
            read(CLOUDNATIVE_PG, "releases/cnpg-1.31.0.yaml"),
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
