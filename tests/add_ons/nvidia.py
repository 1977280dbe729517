"""NVIDIA's device plugin from its chart, and its container toolkit. nvidia-driver/ has a stand-in for the driver."""

from build import Go, Image, of_program
from cluster import AddOn, apply, expect, expect_field, output
from harness import kubectl
from separate import Machines
from sources import GO_1_36, HERE, ours, render, source

PLUGIN = "github.com/NVIDIA/k8s-device-plugin"
TOOLKIT = "github.com/NVIDIA/nvidia-container-toolkit"
COMMANDS = ["nvidia-container-runtime", "nvidia-cdi-hook", "nvidia-ctk"]
DRIVER = "999.88.77"


class Nvidia(AddOn):
    """Two pods get a GPU each, with the driver's libraries and programs. A third waits until one is free."""

    def images(self) -> list[Image]:
        plugin = of_program("nvidia-device-plugin", Go(f"{PLUGIN}/cmd/nvidia-device-plugin", GO_1_36))
        # The node takes the toolkit's programs from the directory in which they are built.
        return [plugin, Image("nvidia-toolkit", {name: Go(f"{TOOLKIT}/cmd/{name}", GO_1_36) for name in COMMANDS})]

    def install(self, cluster: Machines) -> None:
        node = cluster.nodes[0]
        node.run(f"sh '{HERE}/nvidia-driver/install.sh' {DRIVER}")
        node.run(f'for name in {" ".join(COMMANDS)}; do cp "$(command -v $name)" /usr/bin; done')
        kubectl("label", f"node/{node.name}", "nvidia.com/gpu.present=true")

        apply("apiVersion: node.k8s.io/v1\nkind: RuntimeClass\nmetadata: {name: nvidia}\nhandler: nvidia")
        chart = source(PLUGIN, GO_1_36) / "deployments/helm/nvidia-device-plugin"
        manifest = render("nvidia", chart, "kube-system", "runtimeClassName=nvidia")
        apply(manifest, nvidia_device_plugin="k8s-device-plugin")
        expect_field(f"node/{node.name}", r".status.allocatable.nvidia\.com/gpu", "2")

    def work(self, _: Machines, name: str) -> None:
        first, second, third = (f"gpu-{name}-{number}" for number in [1, 2, 3])
        for pod in [first, second]:
            apply(ours("gpu").replace("NAME", pod))
        seen = {pod: devices(pod) for pod in [first, second]}
        assert sorted(seen.values()) == [["/dev/nvidiactl", f"/dev/nvidia{index}"] for index in [0, 1]], seen

        apply(ours("gpu").replace("NAME", third))
        expect(["kubectl", "get", f"pod/{third}", "--output=yaml"], "Insufficient nvidia.com/gpu")
        kubectl("delete", f"pod/{first}")
        assert devices(third) == seen[first], "the third pod does not get the GPU that is free"
        kubectl("delete", "pods", second, third)


def devices(pod: str) -> list[str]:
    """Those that the pod's command can open. `exec` must see the same."""
    expect(["kubectl", "logs", pod], f"driver {DRIVER}:")
    listed: str = kubectl("logs", pod)
    assert output("kubectl", "exec", pod, "--", "nvidia-smi") == listed, "`exec` sees other devices"
    return listed.split(":")[1].split()
