"""Runs pods on the cluster of this machine, and notes what their containers, the node's tools and the API show.

An observation is a dictionary of texts, without whatever differs between any two runs: addresses, uids and times.
"""

import json
import os
import re
import stat
from pathlib import Path

from generate import COMMON, NODE, SCRIPT
from harness import comes_true, kubectl, succeeds, wait_for

# They fit on the node, and none waits so long for the CPU that a probe times out.
BATCH = 50
# A pod that has not settled by then is reported as it is.
SETTLE_TIMEOUT_S = 150


def run(cases):
    wait_for("the node", lambda: succeeds("kubectl", "wait", "--for=condition=Ready", f"node/{NODE}", "--timeout=0"))
    wait_for("the namespace", lambda: succeeds("kubectl", "get", "serviceaccount/default", "configmap/kube-root-ca.crt"))
    create(COMMON)
    create([item for case in cases for item in case.objects])
    wait_for("the claims", lambda: all(claim["status"]["phase"] == "Bound" for claim in listed("persistentvolumeclaims")))

    seen = {}
    for start in range(0, len(cases), BATCH):
        seen |= run_batch(cases[start : start + BATCH])
    return seen


def run_batch(cases):
    for directory in (Path(directory) for case in cases for directory in case.directories):
        directory.mkdir()
        (directory / "script").write_text(SCRIPT)
        (directory / "script").chmod(0o744)
    create([case.manifests()[-1] for case in cases])

    view = View()

    def have_settled():
        view.refresh()
        return all(view.has_settled(case) for case in cases)

    comes_true(have_settled, SETTLE_TIMEOUT_S)
    seen = {case.name: view.observation(case) for case in cases}

    kubectl("delete", "pods", "--all", "--wait=false")
    wait_for("the pods to go", lambda: not any(Path("/var/log/pods").glob("*/*/*.log")) or not listed("pods"))
    return seen


def create(objects):
    if objects:
        items = [{"apiVersion": "v1"} | item for item in objects]
        manifest = json.dumps({"apiVersion": "v1", "kind": "List", "items": items})
        kubectl("create", "--validate=false", "--filename=-", input=manifest)


def listed(resource):
    return json.loads(kubectl("get", f"--raw=/api/v1/namespaces/default/{resource}"))["items"]


class View:
    """The cluster at one moment."""

    def refresh(self):
        self.pods = {pod["metadata"]["name"]: pod for pod in listed("pods")}
        self.events = listed("events")
        self.series = self.summary = None

    def has_settled(self, case):
        pod = self.pods[case.name]
        status, reasons = pod["status"], self.reasons(pod)
        containers = status.get("initContainerStatuses", []) + status.get("containerStatuses", [])
        if case.fate == "stuck":
            is_waiting = any(each["state"].get("waiting", {}).get("reason") != "ContainerCreating" for each in containers)
            return "Warning FailedMount" in reasons and bool(containers) or "Warning Failed" in reasons and is_waiting

        # Events are written with a delay.
        if not reasons & {"Normal Started", "Warning Failed"}:
            return False
        if case.fate == "ends":
            return status["phase"] in ["Succeeded", "Failed"] and condition(status, "PodReadyToStartContainers") == "False"

        has_printed = containers and all("end" in printed(pod, each["name"])[-1:] for each in containers)
        is_probed = condition(status, "Ready") == "True" if case.is_ready else "Warning Unhealthy" in reasons
        has_started = all(each.get("started") for each in status.get("containerStatuses", []))
        return has_printed and is_probed and has_started and self.is_measured(pod)

    def reasons(self, pod):
        about = (event for event in self.events if event["involvedObject"].get("uid") == pod["metadata"]["uid"])
        return {f"{event['type']} {event['reason']}" for event in about}

    def is_measured(self, pod):
        series, summary = self.usage(pod)
        return "container_memory_working_set_bytes" in series and "containers.cpu.usageNanoCores" in summary

    def usage(self, pod):
        """The names of the series about a pod's main container, and the paths of the pod's fields in the summary."""
        if self.series is None:
            proxy = f"--raw=/api/v1/nodes/{NODE}/proxy"
            self.series = kubectl("get", f"{proxy}/metrics/cadvisor").splitlines()
            self.summary = json.loads(kubectl("get", f"{proxy}/stats/summary"))["pods"] or []
        labels = f'pod="{pod["metadata"]["name"]}"'
        own = (line for line in self.series if labels in line and ('container="main"' in line or "_network_" in line))
        series = {line.partition("{")[0] for line in own}
        entries = [entry for entry in self.summary if entry["podRef"]["uid"] == pod["metadata"]["uid"]]
        return series, set(paths_in(entries))

    def observation(self, case):
        pod = self.pods[case.name]
        seen = in_api(pod["status"]) | dict.fromkeys((f"event {reason}" for reason in self.reasons(pod)), "yes")
        for container in pod["spec"].get("initContainers", []) + pod["spec"]["containers"]:
            seen |= in_container(container["name"], printed(pod, container["name"]))
        if case.fate == "runs":
            series, summary = self.usage(pod)
            seen |= on_node(pod)
            seen |= dict.fromkeys((f"series {name}" for name in series), "yes")
            seen |= dict.fromkeys((f"summary {path}" for path in summary), "yes")
        return {general(key, pod): general(value, pod) for key, value in seen.items()}


def condition(status, kind):
    return next((each["status"] for each in status.get("conditions", []) if each["type"] == kind), None)


def paths_in(value, path=""):
    if isinstance(value, dict):
        for name, inner in value.items():
            yield from paths_in(inner, f"{path}.{name}".lstrip("."))
    elif isinstance(value, list):
        for inner in value:
            yield from paths_in(inner, path)
    else:
        yield path


def log_directory(pod):
    return Path("/var/log/pods/default_{name}_{uid}".format(**pod["metadata"]))


def printed(pod, container):
    log = log_directory(pod) / container / "0.log"
    lines = log.read_text().replace("\r", "").split("\n") if log.exists() else []
    return [text for line in lines if (text := "".join(line.split(" ", 3)[3:]))]


def in_container(container, lines):
    seen = {}
    for key, _, value in (line.partition(":") for line in lines):
        value = value.strip()
        if key.startswith("namespace "):
            value = "the node's" if value == os.readlink(f"/proc/self/ns/{key.split()[1]}") else "its own"
        seen[f"{container}: {key}"] = value
    return seen


def in_api(status):
    seen = {f"status {name}": str(status.get(name)) for name in ["phase", "reason", "qosClass", "hostIP"]}
    for each in status.get("conditions", []):
        seen[f"condition {each['type']}"] = " ".join(each.get(name, "") for name in ["status", "reason", "message"])
    for each in status.get("initContainerStatuses", []) + status.get("containerStatuses", []):
        ((state, details),) = each["state"].items()
        facts = {name: each.get(name) for name in ["ready", "started", "restartCount"]}
        facts |= {"state": state} | {name: details.get(name) for name in ["reason", "exitCode", "message"]}
        seen |= {f"{each['name']}: status {name}": str(value) for name, value in facts.items()}
    return seen


def on_node(pod):
    logs, volumes = log_directory(pod), Path("/var/lib/kubelet/pods", pod["metadata"]["uid"], "volumes")
    paths = [logs.parent, logs, *logs.rglob("*"), *volumes.glob("*/*")]
    return {f"node {path}": described(path) for path in paths}


def described(path):
    status = path.lstat()
    return f"{stat.filemode(status.st_mode)} {status.st_uid}:{status.st_gid}"


def general(text, pod):
    text = text.replace(pod["metadata"]["uid"], "UID").replace(pod["metadata"]["name"], "POD")
    return re.sub(r"10\.244\.\d+\.\d+", "ADDRESS", re.sub(r"kube-api-access-\w+", "TOKEN", text))
