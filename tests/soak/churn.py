"""The load: cycles that create, use and delete an application and a custom resource definition, under watches.

Names never repeat, so that whatever is remembered by name adds up. A cycle's namespace takes its Events with it, which
would otherwise stay for an hour.
"""

import json
import subprocess
from contextlib import ExitStack
from pathlib import Path

from cluster import AGENTS, SERVERS, Cluster, Failure

HERE = Path(__file__).parent
WIDGETS = 20
# The store and the watch caches keep five minutes of changes, so a load that speeds up would look like a leak.
CYCLES_PER_MINUTE = 5


def keep_no_deleted_volumes(cluster: Cluster) -> None:
    """Nodes would keep each cycle's volume for a day, which looks like a leak."""
    cluster.kubectl("annotate", "--overwrite", "storageclass/local-path", "kontiki/keep-deleted=false")


def start_residents(cluster: Cluster) -> None:
    cluster.kubectl("apply", f"--filename={HERE}/resident.yaml")
    cluster.kubectl("rollout", "status", "daemonset/resident")
    cluster.until("the residents", lambda: len(residents(cluster)) == len(AGENTS))
    cluster.kubectl("label", "pods", "--selector=app=resident", "--overwrite", "original=true")


def check_residents(cluster: Cluster) -> None:
    """No fault is a reason to replace or restart them."""
    found = [
        (pod["metadata"]["labels"].get("original"), pod["status"]["containerStatuses"][0]["restartCount"])
        for pod in residents(cluster)
    ]
    if found != [("true", 0)] * len(AGENTS):
        raise Failure(f"a pod of the DaemonSet was replaced or restarted: {found}")


def residents(cluster: Cluster) -> list[dict]:
    return json.loads(cluster.kubectl("get", "pods", "--selector=app=resident", "--output=json"))["items"]


def run(cluster: Cluster, minute: int) -> None:
    for number in range(CYCLES_PER_MINUTE):
        cycle(cluster, f"c{minute}-{number}")


def cycle(cluster: Cluster, name: str) -> None:
    def kubectl(*arguments: str, stdin: str = "") -> str:
        return cluster.kubectl(f"--namespace={name}", *arguments, stdin=stdin)

    def apply(manifest: str) -> None:
        kubectl("apply", "--server-side", "--filename=-", stdin=manifest)

    definition = f"widgets.{name}.soak.example"
    apply((HERE / "cycle.yaml").read_text().replace("CYCLE", name))
    kubectl("wait", "--for=condition=Established", f"crd/{definition}")
    with ExitStack() as watches:
        for server in SERVERS:
            for path in [f"/apis/{name}.soak.example/v1/widgets", f"/api/v1/namespaces/{name}/pods"]:
                watch(cluster, server, path, watches)
        apply(json.dumps({"apiVersion": "v1", "kind": "List", "items": widgets(name)}))
        kubectl("rollout", "status", "deployment/web")
        kubectl("set", "env", "deployment/web", "VERSION=2")
        kubectl("rollout", "status", "deployment/web")
        address = kubectl("get", "service/web", "--output=jsonpath={.spec.clusterIP}")
        # Two steps, because a static wget cannot resolve names.
        fetch = f"nslookup -type=a web.{name}.svc.cluster.local | grep -q {address} && wget -qO- http://{address}/page"
        page = kubectl("exec", "deployment/web", "--", "sh", "-c", fetch)
        if page != name:
            raise Failure(f"the Service of {name} answered {page!r}")
        kubectl("logs", "deployment/web")
        kubectl("wait", "--for=condition=Complete", "job/batch")
        kubectl("delete", "--ignore-not-found", f"namespace/{name}", f"crd/{definition}")


def widgets(name: str) -> list[dict]:
    kind = {"apiVersion": f"{name}.soak.example/v1", "kind": "Widget"}
    return [kind | {"metadata": {"name": f"w{size}"}, "spec": {"size": size}} for size in range(WIDGETS)]


def watch(cluster: Cluster, server: str, path: str, watches: ExitStack) -> None:
    """It fails if its server is down. Otherwise its client is killed, and the server has to notice."""
    server_flag = f"--server={cluster.processes[server]['api_url']}"
    command = ["kubectl", server_flag, "get", f"--raw={path}?watch=true"]
    process = watches.enter_context(subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL))
    watches.callback(process.kill)
