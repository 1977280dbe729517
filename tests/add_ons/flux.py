"""Flux's source, kustomize and Helm controllers, with the roles and NetworkPolicies of `flux install`."""

import re
import shutil
from pathlib import Path

from build import Go, Image, of_program
from cluster import (
    AddOn,
    Cluster,
    apply,
    commit,
    expect,
    expect_field,
    field,
    rolled_out,
)
from harness import kubectl
from sources import GO_1_36, ours, source

DISTRIBUTION = "github.com/fluxcd/flux2/v2@v2.9.5"
CONTROLLERS = ["source-controller", "kustomize-controller", "helm-controller"]
REPOSITORY = Path("flux-repository")
INSIDE = "--namespace=flux-system"


class Flux(AddOn):
    """It applies a commit and upgrades a release, mends what is changed by hand, and prunes."""

    def images(self) -> list[Image]:
        source(DISTRIBUTION)
        return [of_program(name, Go(f"github.com/fluxcd/{name}", GO_1_36), "65534:65534") for name in CONTROLLERS]

    def install(self, _: Cluster) -> None:
        apply(manifest(), **{name.replace("-", "_"): name for name in CONTROLLERS})
        rolled_out("flux-system", *(f"deployment/{name}" for name in CONTROLLERS))

        write("plain/kept.yaml", ours("synced").replace("NAME", "kept"))
        write("chart/Chart.yaml", "{apiVersion: v2, name: chart, version: 1.0.0}")
        write("chart/templates/all.yaml", ours("flux-chart"))
        write("chart/values.yaml", "round: none")
        commit(REPOSITORY)
        apply(ours("flux").replace("REPOSITORY", str(REPOSITORY.resolve())), INSIDE)
        expect_field("configmap/released", ".data.round", "none", INSIDE)

    def work(self, _: Cluster, name: str) -> None:
        write(f"plain/{name}.yaml", ours("flux-plain").replace("NAME", name))
        write("chart/values.yaml", f"round: {name}")
        commit(REPOSITORY)
        for configmap in [f"configmap/{name}", "configmap/released"]:
            expect_field(configmap, ".data.round", name, INSIDE)
        for applier in ["kustomization/plain", "helmrelease/chart"]:
            expect_field(applier, '.status.conditions[?(@.type=="Ready")].status', "True", INSIDE)

        untouched = field("service/kept", ".metadata.resourceVersion", INSIDE)
        for configmap in [f"configmap/{name}", "configmap/released"]:
            kubectl("patch", configmap, INSIDE, '--patch={"data": {"round": "drift"}}')
            expect_field(configmap, ".data.round", name, INSIDE)

        (REPOSITORY / f"plain/{name}.yaml").unlink()
        commit(REPOSITORY)
        expect(["kubectl", "get", f"configmap/{name}", INSIDE], "NotFound")
        assert field("service/kept", ".metadata.resourceVersion", INSIDE) == untouched, "Flux sees drift where none is"


def manifest() -> str:
    """The distribution refers to the controllers' releases by URL. Their modules have the same files."""
    root = Path("flux-manifests")
    shutil.copytree(source(DISTRIBUTION) / "manifests", root)
    for name in CONTROLLERS:
        base = root / "bases" / name
        for part in ["crd", "manager"]:
            shutil.copytree(source(f"github.com/fluxcd/{name}", GO_1_36) / "config" / part, base / part)
        substitute(base / "kustomization.yaml", r"https://\S+\.crds\.yaml", "crd")
        substitute(base / "kustomization.yaml", r"https://\S+\.deployment\.yaml", "manager")
        # No notification controller runs.
        substitute(base / "patch.yaml", r"--events-addr=\S+", "--events-addr=")

    substitute(root / "install/kustomization.yaml", rf".*\.\./bases/(?!{'|'.join(CONTROLLERS)}).*\n", "")
    return str(kubectl("kustomize", str(root / "install")))


def substitute(file: Path, pattern: str, replacement: str) -> None:
    text, count = re.subn(pattern, replacement, file.read_text())
    assert count, f"{file} lacks {pattern}"
    file.write_text(text)


def write(path: str, text: str) -> None:
    (REPOSITORY / path).parent.mkdir(parents=True, exist_ok=True)
    (REPOSITORY / path).write_text(text)
