"""What a simulated node does with a pod, and which pods a request chooses. stories.py states both rules."""

import time
import zlib

FINAL_PHASES = ["Succeeded", "Failed"]
INDEX_LABELS = ["apps.kubernetes.io/pod-index", "batch.kubernetes.io/job-completion-index"]
EXIT_CODES = {"succeeded": 0, "failed": 1, "killed": 143}


def react(pod):
    """Returns the method, path and body of the node's next request, if it has one."""
    metadata = pod["metadata"]
    annotations = metadata.get("annotations", {})
    path = f"/api/v1/namespaces/{metadata['namespace']}/pods/{metadata['name']}"
    is_killed = "deletionTimestamp" in metadata and "hangs" not in annotations
    if not pod["spec"].get("nodeName"):
        return None

    if pod["status"]["phase"] in FINAL_PHASES:
        if is_killed and metadata.get("deletionGracePeriodSeconds"):
            return "DELETE", path, {"gracePeriodSeconds": 0, "preconditions": {"uid": metadata["uid"]}}
        return None

    fate = "killed" if is_killed else annotations.get("fate", "ready")
    if pod["status"].get("message") == fate:
        return None
    unchanged = {"resourceVersion": metadata["resourceVersion"]}
    return "PATCH", f"{path}/status", {"metadata": unchanged, "status": status(pod, fate)}


def status(pod, fate):
    now = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime())
    phase = "Running"
    state = {"running": {"startedAt": now}}
    if fate in EXIT_CODES:
        phase = "Succeeded" if fate == "succeeded" else "Failed"
        state = {"terminated": {"exitCode": EXIT_CODES[fate], "finishedAt": now}}

    is_ready = fate == "ready"
    others = [condition for condition in pod["status"].get("conditions", []) if condition["type"] != "Ready"]
    address = "10.{}.{}.{}".format(*zlib.crc32(pod["metadata"]["uid"].encode()).to_bytes(4, "big"))
    return {
        "phase": phase,
        "message": fate,
        "startTime": pod["status"].get("startTime", now),
        "podIP": address,
        "podIPs": [{"ip": address}],
        "conditions": [*others, {"type": "Ready", "status": str(is_ready), "lastTransitionTime": now}],
        "containerStatuses": [{"name": "main", "ready": is_ready, "state": state}],
    }


def chosen(objects, labels, node, terminating, count):
    pods = [
        item
        for item in objects
        if item["kind"] == "Pod"
        and labels.items() <= item["metadata"].get("labels", {}).items()
        and node in [None, item["spec"].get("nodeName")]
        and item["status"]["phase"] not in FINAL_PHASES
        and terminating == ("deletionTimestamp" in item["metadata"])
    ]
    return [pod["metadata"]["name"] for pod in sorted(pods, key=order)[:count]]


def order(pod):
    metadata = pod["metadata"]
    return [
        pod["spec"]["containers"][0]["image"],
        pod["spec"].get("nodeName", ""),
        *(metadata.get("annotations", {}).get(name, "") for name in ["fate", "hangs"]),
        *(metadata["labels"].get(name, "") for name in INDEX_LABELS),
        metadata["name"],
    ]
