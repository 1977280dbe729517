"""Kyverno's admission and background controllers, from the manifest in its module."""

import re

from build import Go, Image, of_program
from cluster import AddOn, Cluster, apply, expect_field, field, refused, rolled_out
from harness import kubectl
from sources import GO_KYVERNO, ours, read

MODULE = "github.com/kyverno/kyverno"
COMMANDS = {"kyverno": "kyverno", "kyvernopre": "kyverno-init", "background-controller": "background-controller"}
NOT_BUILT = re.compile(r"image: .*/(cleanup|reports)-controller:")


class Kyverno(AddOn):
    """New policies mutate a pod, refuse others, and generate a ConfigMap, which comes back when it is deleted."""

    def images(self) -> list[Image]:
        return [of_program(name, Go(f"{MODULE}/cmd/{path}", GO_KYVERNO), "65532") for name, path in COMMANDS.items()]

    def install(self, _: Cluster) -> None:
        documents = read(MODULE, "config/install-latest-testing.yaml", within=GO_KYVERNO).split("\n---\n")
        manifest = "\n---\n".join(document for document in documents if not NOT_BUILT.search(document))
        # The other helpers ask clouds for credentials.
        manifest = re.sub(r"(--registryCredentialHelpers=default)\S+", r"\1", manifest)

        apply(manifest, kyverno="/kyverno", kyvernopre="kyvernopre", background_controller="background-controller")
        rolled_out("kyverno", "deployment/kyverno-admission-controller", "deployment/kyverno-background-controller")

    def work(self, _: Cluster, name: str) -> None:
        namespace = f"policed-{name}"
        inside = f"--namespace={namespace}"
        apply(ours("kyverno").replace("NAME", namespace))
        expect_field(f"clusterpolicy/{namespace}", '.status.conditions[?(@.type=="Ready")].status', "True")
        # A policy is Ready a moment before every server calls its webhook.
        refused(f"apiVersion: v1\nkind: Namespace\nmetadata: {{name: {namespace}-reserved}}", "the name is reserved")

        kubectl("create", "namespace", namespace)
        expect_field("configmap/generated", ".data.for", namespace, inside)
        kubectl("delete", "configmap/generated", inside)
        expect_field("configmap/generated", ".data.for", namespace, inside)

        pod = ours("policed").replace("NAME", namespace)
        refused(pod.replace("team: blue", "other: blue"), "a pod needs a team")
        refused(pod.replace("team: blue", "team: red"), "the team red is gone")
        apply(pod)
        assert field("pod/policed", ".spec.containers[0].env[0].value", inside) == namespace, "the pod is not mutated"
        expect_field("pod/policed", ".status.phase", "Running", inside)
