"""Reads the names of Kubernetes' flags, configuration fields, feature gates and controllers from its Go source.

Nothing is compiled. A pattern that stops matching shows as verdicts without a name.
"""

import json
import re
import sys
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[1] / "conformance"))
import upstream

# Where flags are registered. A path begins with the name of a module below k8s.io.
FLAG_SOURCES = {
    "flags of several programs": [
        "apiserver/pkg/server/options/serving.go",
        "component-base/compatibility/*.go",
        "component-base/config/options/*.go",
        "component-base/logs/api/v1/*.go",
        "component-base/metrics/options.go",
    ],
    "kube-apiserver flags": [
        "apiserver/pkg/server/options/*.go",
        "kubernetes/cmd/kube-apiserver/app/options/*.go",
        "kubernetes/pkg/controlplane/apiserver/options/*.go",
        "kubernetes/pkg/kubeapiserver/options/*.go",
        "kubernetes/plugin/pkg/admission/defaulttolerationseconds/*.go",
    ],
    "kube-controller-manager flags": [
        "cloud-provider/options/kubecloudshared.go",
        "cloud-provider/options/cloudprovider.go",
        "cloud-provider/options/servicecontroller.go",
        "controller-manager/options/*.go",
        "controller-manager/pkg/leadermigration/options/*.go",
        "kubernetes/cmd/kube-controller-manager/app/options/*.go",
    ],
    "kube-scheduler flags": ["kubernetes/cmd/kube-scheduler/app/options/*.go"],
    "kubelet flags": ["kubernetes/cmd/kubelet/app/options/options.go"],
}
# The second argument of a registration: a literal, a constant, or a format for the audit backends.
REGISTRATION = re.compile(
    r'\.\w*VarP?\((?:[^,(){}]|\((?:[^()]|\([^()]*\))*\)|\{[^}]*\})+,\s*(?:fmt\.Sprintf\()?("[^"]+"|\w+),'
)
# This function ends its file. Each of its flags sets a field of KubeletConfiguration, which has the verdict.
KUBELET_FIELD_FLAGS = "func AddKubeletConfigFlags("


class Source:
    """Upstream's modules, which are downloaded on first use."""

    def __init__(self, home: Path):
        self.home = home
        self.modules = {"kubernetes": upstream.sources(home)}

    def read(self, pattern: str) -> str:
        """The text of all files that match, except tests."""
        module, _, path = pattern.partition("/")
        if module not in self.modules:
            version = "v0." + upstream.VERSION.partition(".")[2]
            answer = upstream.go(self.home, "mod", "download", "-json", f"k8s.io/{module}@{version}")
            self.modules[module] = Path(json.loads(answer)["Dir"])

        files = [file for file in sorted(self.modules[module].glob(path)) if not file.name.endswith("_test.go")]
        if not files:
            sys.exit(f"upstream has no k8s.io/{pattern}: update {__file__}")
        return "\n".join(file.read_text() for file in files)


def by_section(source: Source) -> dict[str, set[str]]:
    """The names that need a verdict, by the inventory's sections."""
    names = {}
    for section, patterns in FLAG_SOURCES.items():
        shared = names.get("flags of several programs", set())
        names[section] = {flag for pattern in patterns for flag in flags(source.read(pattern))} - shared

    kubelet = source.read("kubelet/config/v1beta1/types.go")
    proxy = source.read("kube-proxy/config/v1alpha1/types.go")
    scheduler = source.read("kube-scheduler/config/v1/types*.go")
    plugins = source.read("kubernetes/pkg/scheduler/apis/config/v1/default_plugins.go")
    controllers = source.read("kubernetes/cmd/kube-controller-manager/names/controller_names.go")
    gates = source.read("kubernetes/test/compatibility_lifecycle/reference/versioned_feature_list.yaml")

    return names | {
        "KubeletConfiguration": fields(kubelet, "KubeletConfiguration"),
        "KubeProxyConfiguration": fields(proxy, "KubeProxyConfiguration"),
        "KubeSchedulerConfiguration": fields(scheduler, "KubeSchedulerConfiguration") | plugin_arguments(scheduler),
        "scheduler plugins": set(re.findall(r"Name: names\.(\w+)", plugins)),
        "controllers": set(re.findall(r'= "([\w-]+)"', controllers)),
        "feature gates": enabled_gates(gates),
    }


def flags(go: str) -> set[str]:
    go = go.partition(KUBELET_FIELD_FLAGS)[0]
    constants = dict(re.findall(r'(\w+)\s*= ("[\w-]+")', go))
    arguments = [constants.get(argument, argument) for argument in REGISTRATION.findall(go)]
    # Wrappers around a set of flags only pass their parameter on.
    arguments = [argument for argument in arguments if argument != "name"]
    return {"--" + argument.strip('"').replace("%s", "BACKEND") for argument in arguments}


def fields(go: str, struct: str) -> set[str]:
    body = go.partition(f"\ntype {struct} struct {{")[2].partition("\n}")[0]
    return set(re.findall(r'^\t\w.*`json:"(\w+)', body, re.MULTILINE))


def plugin_arguments(go: str) -> set[str]:
    plugins = re.findall(r"^type (\w+)Args struct", go, re.MULTILINE)
    return {f"{plugin}.{field}" for plugin in plugins for field in fields(go, f"{plugin}Args")}


def enabled_gates(yaml: str) -> set[str]:
    """The gates whose latest stage is on. So a gate needs its verdict in the release that turns it on."""
    entries = yaml.split("\n- name: ")[1:]
    return {entry.split()[0] for entry in entries if re.findall(r"- default: (\w+)", entry)[-1] == "true"}
