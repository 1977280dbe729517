"""The namespace of one case: runs the real tools in it, and reads what is there."""

import json
import os
import subprocess
import time
from argparse import Namespace as Arguments
from http.client import HTTPConnection
from pathlib import Path

SETTLE_TIMEOUT_S = 120
POLL_INTERVAL_S = 0.05
COLLECTIONS = {
    "Deployment": "apis/apps/v1/namespaces/{}/deployments",
    "StatefulSet": "apis/apps/v1/namespaces/{}/statefulsets",
    "DaemonSet": "apis/apps/v1/namespaces/{}/daemonsets",
    "Job": "apis/batch/v1/namespaces/{}/jobs",
    "Service": "api/v1/namespaces/{}/services",
    "ConfigMap": "api/v1/namespaces/{}/configmaps",
    "Secret": "api/v1/namespaces/{}/secrets",
    "Widget": "apis/plan.example/v1/namespaces/{}/widgets",
}
WORKLOADS = ["Deployment", "StatefulSet", "DaemonSet"]


class Namespace:
    """`proxy` is the address of `kubectl proxy`: starting kubectl for each read would take most of the time."""

    def __init__(self, arguments: Arguments, proxy: str, name: str, home: Path) -> None:
        self.arguments, self.name, self.home = arguments, name, home
        self.directory = home / name
        self.connection = HTTPConnection(proxy)
        self.log: list[str] = []
        (self.directory / "chart/templates").mkdir(parents=True)
        (self.directory / "chart/Chart.yaml").write_text("apiVersion: v2\nname: shop\nversion: 1.0.0\n")
        self.request("POST", "api/v1/namespaces", {"metadata": {"name": name}})

    def request(self, method: str, path: str, body: dict | None = None) -> dict:
        self.connection.request(method, f"/{path}", body and json.dumps(body), {"Content-Type": "application/json"})
        return json.load(self.connection.getresponse())

    def delete(self) -> None:
        self.request("DELETE", f"api/v1/namespaces/{self.name}")
        self.connection.close()

    def run(self, program: str, *words: str, **variables: str) -> subprocess.CompletedProcess:
        paths = {"kubectl": self.arguments.kubectl, "kontiki": self.arguments.program}
        command = [paths.get(program, self.arguments.clients / program), *words, f"--namespace={self.name}"]
        variables = os.environ | variables | {"KUBECONFIG": self.arguments.kubeconfig, "HOME": str(self.home)}
        done = subprocess.run(command, cwd=self.directory, env=variables, capture_output=True, text=True, check=False)
        self.log.append(f"$ {program} {' '.join(words)}  -> {done.returncode}\n{done.stderr}".rstrip())
        return done

    def write(self, objects: list[dict]) -> None:
        text = "".join(f"---\n{json.dumps(one)}\n" for one in objects)
        self.log.append(text.rstrip())
        for file in ["manifest.yaml", "chart/templates/all.yaml"]:
            (self.directory / file).write_text(text)

    def objects(self, kinds=COLLECTIONS) -> dict[str, dict]:
        """By kind. Each object of a case is named `web`."""
        found = {kind: self.request("GET", f"{COLLECTIONS[kind].format(self.name)}/web") for kind in kinds}
        return {kind: one for kind, one in found.items() if one["kind"] == kind}

    def settled_pods(self) -> dict[str, str]:
        """Names by uid, once the controllers have nothing left to do."""
        deadline = time.monotonic() + SETTLE_TIMEOUT_S
        while time.monotonic() < deadline:
            counts = [rolled_out(workload) for workload in self.objects(WORKLOADS).values()]
            pods = [pod["metadata"] for pod in self.request("GET", f"api/v1/namespaces/{self.name}/pods")["items"]]
            if None not in counts and sum(counts) == len(pods) and not any("deletionTimestamp" in pod for pod in pods):
                return {pod["uid"]: pod["name"] for pod in pods}
            time.sleep(POLL_INTERVAL_S)
        raise AssertionError("the pods do not settle")


def rolled_out(workload: dict) -> int | None:
    """How many pods it has, if all are ready and up to date."""
    status = workload["status"]
    if workload["kind"] == "DaemonSet":
        wanted, fields = 1, ["currentNumberScheduled", "updatedNumberScheduled", "numberReady"]
    else:
        wanted, fields = workload["spec"]["replicas"], ["replicas", "updatedReplicas", "readyReplicas"]

    is_seen = status.get("observedGeneration") == workload["metadata"]["generation"]
    return wanted if is_seen and all(status.get(field, 0) == wanted for field in fields) else None
