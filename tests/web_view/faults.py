"""Breaks applications in each way that a diagnosis knows. The first page, an object's page and `kontiki why` have to
name the cause and the change, and the printed undo has to mend it."""

import json
import re
import subprocess
from dataclasses import dataclass, field

from browser import Kubectl
from playwright.sync_api import Page, expect

SLEEP = "exec sleep 600"


def deployment(name: str, script: str = SLEEP, pod: dict | None = None, **more) -> dict:
    container = {"name": "main", "image": "busybox", "imagePullPolicy": "Never", "command": ["sh", "-c", script]}
    spec = {"containers": [container | more], "terminationGracePeriodSeconds": 0} | (pod or {})
    template = {"metadata": {"labels": {"app": name}}, "spec": spec}
    return thing("apps/v1 Deployment", name, spec={"selector": {"matchLabels": {"app": name}}, "template": template})


def thing(kind: str, name: str, metadata: dict | None = None, **fields) -> dict:
    version, kind = kind.split()
    return {"apiVersion": version, "kind": kind, "metadata": {"name": name} | (metadata or {})} | fields


def service(name: str, app: str, target: int | str = 8080) -> dict:
    return thing("v1 Service", name, spec={"selector": {"app": app}, "ports": [{"port": 80, "targetPort": target}]})


def ingress(port: int) -> dict:
    path = {"path": "/", "pathType": "Prefix", "backend": {"service": {"name": "web", "port": {"number": port}}}}
    return thing("networking.k8s.io/v1 Ingress", "door", spec={"rules": [{"host": "a.test", "http": {"paths": [path]}}]})


def webhook(policy: str) -> dict:
    hook = {
        "name": "guard.example.com",
        "clientConfig": {"service": {"namespace": "hooked", "name": "guard"}},
        "rules": [{"operations": ["CREATE"], "apiGroups": [""], "apiVersions": ["v1"], "resources": ["pods"]}],
        "namespaceSelector": {"matchLabels": {"kubernetes.io/metadata.name": "hooked"}},
        "failurePolicy": policy,
        "admissionReviewVersions": ["v1"],
        "sideEffects": "None",
    }
    return thing("admissionregistration.k8s.io/v1 ValidatingWebhookConfiguration", "guard", webhooks=[hook])


def secret(name: str, **data: str) -> dict:
    return thing("v1 Secret", name, data=data)


def probe(command: str) -> dict:
    return {"exec": {"command": ["sh", "-c", command]}, "periodSeconds": 1, "failureThreshold": 1, "timeoutSeconds": 30}


@dataclass
class Fault:
    """`broken` is applied over `healthy`, and then the `commands` are run."""

    object: str
    sentence: str
    change: str
    healthy: list[dict]
    broken: list[dict] = field(default_factory=list)
    commands: list[str] = field(default_factory=list)
    namespace: str = "shop"
    has_undo: bool = True

    @property
    def title(self) -> str:
        return self.object.replace("/", f" {self.namespace}/")


def of_template(name: str, sentence: str, script: str = SLEEP, **more) -> Fault:
    change = f"updated Deployment shop/{name}"
    return Fault(f"Deployment/{name}", sentence, change, [deployment(name)], [deployment(name, script, **more)])


CLAIM = {"storageClassName": "fast", "accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Mi"}}}
CLASS = {"provisioner": "example.com/fast", "volumeBindingMode": "WaitForFirstConsumer"}
KEY = {"name": "WORD", "valueFrom": {"secretKeyRef": {"name": "words", "key": "word"}}}
VOLUME = {"pod": {"volumes": [{"name": "v", "secret": {"secretName": "db"}}]}}
FAULTS = [
    Fault(
        "ConfigMap/held", "no controller removes its finalizer example.com/hold", "deleted ConfigMap shop/held",
        [thing("v1 ConfigMap", "held", {"finalizers": ["example.com/hold"]})],
        commands=["delete configmap/held --wait=false"], has_undo=False,
    ),
    Fault(
        "Deployment/mount", "The Secret db does not exist", "deleted Secret shop/db",
        [secret("db", a="YQ=="), deployment("mount", volumeMounts=[{"name": "v", "mountPath": "/v"}], **VOLUME)],
        commands=["delete secret/db", "rollout restart deployment/mount"],
    ),
    Fault(
        "Deployment/key", 'The Secret words has no key "word"', "updated Secret shop/words",
        [secret("words", word="YQ=="), deployment("key", env=[KEY])], [secret("words", wort="YQ==")],
        ["rollout restart deployment/key"],
    ),
    of_template("image", "The container main cannot get its image busybux", image="busybux"),
    of_template("exit", "exit code 42: <b>no database</b>", "echo '<b>no database</b>' >/dev/termination-log; exit 42"),
    of_template(
        "memory", "ran out of memory: its limit is 16Mi", "a=a; while a=$a$a; do :; done",
        resources={"limits": {"memory": "16Mi"}},
    ),
    of_template("ready", "readiness probe of the container main fails: cold", readinessProbe=probe("echo cold; false")),
    of_template("live", "because its liveness probe fails: stuck", livenessProbe=probe("echo stuck; false")),
    of_template("room", "Insufficient cpu", resources={"requests": {"cpu": "9999"}}),
    Fault(
        "Deployment/web", "The quota small allows no further pod", "updated Deployment limited/web",
        [thing("v1 ResourceQuota", "small", spec={"hard": {"pods": 1}}), deployment("web")],
        commands=["scale deployment/web --replicas=2"], namespace="limited",
    ),
    Fault(
        "PersistentVolumeClaim/data", "The StorageClass fast does not exist", "deleted StorageClass fast",
        [thing("storage.k8s.io/v1 StorageClass", "fast", **CLASS),
         thing("v1 PersistentVolumeClaim", "data", spec=CLAIM)],
        commands=["delete storageclass/fast"],
    ),
    Fault(
        "Service/selector", "No pod has the labels app=wep", "updated Service shop/selector",
        [deployment("web", ports=[{"name": "http", "containerPort": 8080}]), service("selector", "web")],
        [service("selector", "wep")],
    ),
    Fault(
        "Service/port", "leads to the port 8081, but its pods declare only 8080", "updated Service shop/port",
        [service("port", "web", "http")], [service("port", "web", 8081)],
    ),
    Fault(
        "Ingress/door", "The Service web has no port 81", "updated Ingress shop/door",
        [service("web", "web"), ingress(80)], [ingress(81)],
    ),
    Fault(
        "Deployment/web", "the webhook guard.example.com does not answer: its Service hooked/guard does not exist",
        "updated ValidatingWebhookConfiguration guard",
        [webhook("Ignore"), deployment("web")], [webhook("Fail")], ["scale deployment/web --replicas=2"], "hooked",
    ),
]  # fmt: skip


def apply(kubectl: Kubectl, which: str) -> None:
    for namespace in {fault.namespace for fault in FAULTS}:
        items = [item for fault in FAULTS if fault.namespace == namespace for item in getattr(fault, which)]
        if items:
            manifest = json.dumps({"apiVersion": "v1", "kind": "List", "items": items})
            kubectl(f"apply --namespace={namespace} --filename=-", manifest)


def cause_faults(page: Page, kubectl: Kubectl) -> None:
    for namespace in {fault.namespace for fault in FAULTS}:
        kubectl(f"create namespace {namespace}")
    apply(kubectl, "healthy")
    kubectl("wait --all-namespaces --all deployments --for=condition=Available --timeout=120s")
    expect(page.locator("#attention")).to_contain_text("Nothing needs attention")

    apply(kubectl, "broken")
    for fault in FAULTS:
        for command in fault.commands:
            kubectl(f"{command} --namespace={fault.namespace}")


def each_is_explained(page: Page, kontiki: list[str]) -> list[list[str]]:
    """Returns the commands that `kontiki why` has printed."""
    overview, undos = page.url, []
    # The first takes the longest to count as a fault.
    for fault in reversed(FAULTS):
        line = page.locator("#attention li", has=page.get_by_role("link", name=fault.title, exact=True))
        line.filter(has_text=fault.sentence).get_by_role("link").click()
        findings = page.locator("#findings article", has_text=fault.sentence)
        expect(findings).to_contain_text(f"Last change before: {fault.change} by kubernetes-admin")
        expect(findings.get_by_role("link", name="Undo")).to_have_count(int(fault.has_undo))
        assert findings.locator("b").count() == 0
        page.goto(overview)

        asked = [fault.object] * fault.has_undo
        said = subprocess.check_output([kontiki[0], "why", *asked, "-n", fault.namespace, kontiki[1]], text=True)
        assert fault.sentence in said and fault.change in said, said
        undos += [line.split() for line in re.findall("Undo: kontiki (.*)", said)[: len(asked)]]
    return undos


def faults_are_explained_and_undone(page: Page, kubectl: Kubectl, program: str, kubeconfig: str) -> None:
    kontiki = [program, f"--kubeconfig={kubeconfig}"]
    cause_faults(page, kubectl)
    for undo in each_is_explained(page, kontiki):
        subprocess.run([program, *undo, "--yes", kontiki[1]], stdout=subprocess.DEVNULL, check=True)

    kubectl('patch --namespace=shop configmap/held --type=merge --patch={"metadata":{"finalizers":null}}')
    # The webhook's refusals have made its ReplicaSet back off.
    kubectl("scale --namespace=hooked deployment/web --replicas=1")
    expect(page.locator("#attention")).to_contain_text("Nothing needs attention")
