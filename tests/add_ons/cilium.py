"""Cilium from its chart, as the pod network. Kontiki's agents still route Services and serve DNS."""

from build import Go, Image
from cluster import TIMEOUT_S, AddOn, apply, expect, field, rolled_out
from harness import comes_true, kubectl, succeeds
from separate import Machines
from sources import GO_1_36, ours, render, source

MODULE = "github.com/cilium/cilium"
PACKAGES = {
    "cilium-agent": "daemon",
    "cilium-cni": "plugins/cilium-cni",
    "cilium-dbg": "cilium-dbg",
    "cilium-mount": "tools/mount",
    "cilium-sysctlfix": "tools/sysctlfix",
}
VALUES = [
    "ipam.mode=kubernetes",
    "operator.replicas=1",
    # Envoy is not built.
    "envoy.enabled=false",
    "l7Proxy=false",
    "hubble.enabled=false",
    # Or it would rename the configuration of Multus.
    "cni.exclusive=false",
]


class Cilium(AddOn):
    """Pods reach a pod on another node, also by its Service's name, until a NetworkPolicy admits only one of them."""

    def images(self) -> list[Image]:
        module = source(MODULE, GO_1_36)
        iptables = [f"{family}{action}" for family in ["iptables", "ip6tables"] for action in ["", "-save", "-restore"]]
        agent = Image(
            "cilium",
            {name: Go(f"{MODULE}/{package}", GO_1_36) for name, package in PACKAGES.items()},
            # The agent compiles its BPF programs on the node.
            packages=("clang-19", "grep", "iproute2", "ipset", "iptables", "mount", "util-linux"),
            left_out=("binutils", "libbinutils", "libc6-dev", "libclang1", "libobjc", "libstdc++-", "libgcc-1"),
            files={
                "var/lib/cilium/bpf": module / "bpf",
                "init-container.sh": module / "images/cilium/init-container.sh",
                "install-plugin.sh": module / "plugins/cilium-cni/install-plugin.sh",
                "cni-uninstall.sh": module / "plugins/cilium-cni/cni-uninstall.sh",
            },
            links={
                "usr/bin/clang": "clang-19",
                "usr/bin/cilium-mount": "/opt/bin/cilium-mount",
                "usr/bin/cilium-sysctlfix": "/opt/bin/cilium-sysctlfix",
                "opt/cni/bin/cilium-cni": "/opt/bin/cilium-cni",
                **{f"usr/sbin/{name}": "xtables-nft-multi" for name in iptables},
            },
        )
        return [agent, Image("cilium-operator", {"cilium-operator-generic": Go(f"{MODULE}/operator", GO_1_36)})]

    def install(self, cluster: Machines) -> None:
        # The built-in DNS has no endpoints, so Cilium would reject its packets. The label leaves them to the agents.
        label = "service.kubernetes.io/service-proxy-name=kontiki"
        kubectl("label", "--namespace=kube-system", "service/kube-dns", label)

        chart = source(MODULE, GO_1_36) / "install/kubernetes/cilium"
        apply(render("cilium", chart, "kube-system", *VALUES), cilium="/cilium", cilium_operator="operator-generic")
        rolled_out("kube-system", "deployment/cilium-operator")
        for node in cluster.nodes:
            kubectl("wait", f"node/{node.name}", "--for=condition=Ready", "--timeout=280s")
        rolled_out("kube-system", "daemonset/cilium")

    def work(self, _: Machines, name: str) -> None:
        namespace = f"cilium-{name}"
        inside = f"--namespace={namespace}"
        apply(ours("across-nodes").replace("NAME", namespace))
        kubectl("wait", "pods", "--all", inside, "--for=condition=Ready", "--timeout=180s")
        address = field("pod/server", ".status.podIP", inside)
        expect(["kubectl", "get", "ciliumendpoint/server", inside], address)

        def visit(client: str, host: str) -> list[str]:
            return ["kubectl", "exec", inside, client, "--", "timeout", "3", "busybox", "wget", "-qO-", f"{host}:8080"]

        for client in ["friend", "stranger"]:
            for host in [address, "server"]:
                expect(visit(client, host), f"page of {namespace}")

        apply(ours("only-friends"), inside)
        assert comes_true(lambda: not succeeds(*visit("stranger", address)), TIMEOUT_S), "the policy does not hold"
        expect(visit("friend", "server"), f"page of {namespace}")
        assert not succeeds(*visit("stranger", "server")), "the policy does not hold for the Service"

        kubectl("delete", "networkpolicy/only-friends", inside)
        expect(visit("stranger", address), f"page of {namespace}")

        # The plugin's DEL releases the address.
        kubectl("delete", "pod/server", inside)
        assert comes_true(lambda: f"{namespace}/server" not in allocations(), TIMEOUT_S), "the address is still taken"
        assert f"{namespace}/friend" in allocations()


def allocations() -> str:
    agents = kubectl("get", "pods", "--namespace=kube-system", "--selector=k8s-app=cilium", "--output=name").split()
    status = ["--container=cilium-agent", "--", "cilium-dbg", "status", "--all-addresses"]
    return "".join(kubectl("exec", "--namespace=kube-system", agent, *status) for agent in agents)
