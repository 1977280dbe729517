"""Multus as a thin plugin in front of Cilium, from the manifest in its module."""

import json

from build import Go, Image
from cluster import AddOn, apply, expect, field, rolled_out
from harness import kubectl
from separate import Machines
from sources import ours, read

# It needs older libraries, so it is built in its own module.
MODULE = "gopkg.in/k8snetworkplumbingwg/multus-cni.v4@v4.2.2"
# The programs, by their paths in its own image.
COMMANDS = {
    "install_multus": "install_multus",
    "thin_entrypoint": "thin_entrypoint",
    "usr/src/multus-cni/bin/multus": "multus",
    "usr/src/multus-cni/bin/passthru": "passthru-cni",
}
NETWORK_STATUS = r".metadata.annotations.k8s\.v1\.cni\.cncf\.io/network-status"


class Multus(AddOn):
    """Pods on two nodes get a second interface on the nodes' link, and talk over it."""

    def images(self) -> list[Image]:
        programs = {name: Go(f"./cmd/{name}", MODULE) for name in COMMANDS.values()}
        return [Image("multus", programs, links={path: f"/opt/bin/{name}" for path, name in COMMANDS.items()})]

    def install(self, cluster: Machines) -> None:
        for node in cluster.nodes:
            node.run("mkdir -p /opt/cni/bin; cp /usr/lib/cni/macvlan /usr/lib/cni/static /opt/cni/bin")

        # This release puts brackets around the API server's address. The Go that builds it here allows them only for
        # IPv6, so it gets the same address in that notation.
        address = field("service/kubernetes", ".spec.clusterIP")
        command = '        command: ["/thin_entrypoint"]\n'
        variable = f'        env: [{{name: KUBERNETES_SERVICE_HOST, value: "::ffff:{address}"}}]\n'
        manifest = read(MODULE, "deployments/multus-daemonset.yml").replace(command, command + variable)
        apply(manifest, multus="multus-cni")
        rolled_out("kube-system", "daemonset/kube-multus-ds")
        for node in cluster.nodes:
            expect(node.command("ls", "/etc/cni/net.d"), "00-multus.conf")
        apply(ours("second-network"))

    def work(self, cluster: Machines, name: str) -> None:
        addresses = {f"{name}-{node.name}": f"203.0.113.{number}" for number, node in enumerate(cluster.nodes, 1)}
        for node, (pod, address) in zip(cluster.nodes, addresses.items(), strict=True):
            apply(ours("two-interfaces").replace("NAME", pod).replace("NODE", node.name).replace("ADDRESS", address))

        for pod, address in addresses.items():
            kubectl("wait", f"pod/{pod}", "--for=condition=Ready", "--timeout=180s")
            status = json.loads(field(f"pod/{pod}", NETWORK_STATUS))
            networks = {network["interface"]: network["ips"] for network in status}
            assert networks == {"eth0": [field(f"pod/{pod}", ".status.podIP")], "net1": [address]}, networks

        client, server = addresses
        for address in [addresses[server], field(f"pod/{server}", ".status.podIP")]:
            visit = ["timeout", "3", "busybox", "wget", "-qO-", f"{address}:8080"]
            expect(["kubectl", "exec", client, "--", *visit], f"page of {server}")
        kubectl("delete", "pods", *addresses)
