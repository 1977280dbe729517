"""Plays a story on a cluster. A scene is what a step leaves behind: the codes of its answers, and the objects."""

import json
import re

import allowed
import nodes
import observe
from script import Script

# Kubernetes' Job controller and scheduler let work wait for a second.
QUIET_S = 3
# A state that is as expected must last this long.
STEADY_S = 1.5
RESTLESS_S = 60
# The longest backoff of a pod that the scheduler cannot place.
BACKOFF_S = 10


def record(cluster, story, patience=1):
    """Returns a scene for each step. Nothing is known about them, so it waits until nothing happens."""
    namespace = story["namespace"]
    scenes = []

    for at, step in enumerate(story["steps"]):
        codes = act(cluster, namespace, step)
        settle(cluster, namespace, step.get("wait_s", 0) * patience, STEADY_S)

        for item in cluster.seen(namespace):
            if item["kind"] in allowed.NUDGED:
                nudge = {"annotations": {"nudge": str(at)}}
                cluster.send(**Script(namespace, None).patch(item["kind"], item["metadata"]["name"], metadata=nudge))

        settle(cluster, namespace, STEADY_S, QUIET_S * patience)
        scenes.append({"codes": codes, "objects": cluster.seen(namespace)})
    return scenes


def settle(cluster, namespace, wait_s, quiet_s):
    for passed_s in cluster.clock():
        # The one worker that binds volumes falls behind the beat, and the deletion of a namespace pauses.
        objects = cluster.seen(namespace)
        phases = [item.get("status", {}).get("phase") for item in objects if item["kind"] != "Pod"]
        factor = 10 if "Terminating" in phases or has_unsettled_volume(objects) else 3 if "Pending" in phases else 1
        is_quiet = cluster.quiet_s(namespace) >= quiet_s * factor
        if (is_quiet and passed_s >= max(wait_s, STEADY_S)) or passed_s > wait_s + RESTLESS_S:
            return


def has_unsettled_volume(objects):
    """No volume stays pending, or bound to a claim that is gone."""
    uids = {item["metadata"]["uid"] for item in objects}
    for volume in (item for item in objects if item["kind"] == "PersistentVolume"):
        phase = volume.get("status", {}).get("phase")
        if phase == "Pending" or (phase == "Bound" and volume["spec"].get("claimRef", {}).get("uid") not in uids):
            return True
    return False


def follow(cluster, story, expected, timeout_s=15):
    """Awaits the expected state after each step. Returns the states, up to the first that is another one."""
    namespace = story["namespace"]
    states = []
    before = []

    for step, theirs in zip(story["steps"], expected, strict=True):
        codes = act(cluster, namespace, step)
        for passed_s in cluster.clock():
            is_late = passed_s > step.get("wait_s", 0) + timeout_s
            is_steady = min(passed_s, cluster.quiet_s(namespace)) >= STEADY_S
            if is_steady or is_late:
                objects = cluster.seen(namespace)
                ours = observe.state(codes, objects, before)
                if is_late or not allowed.differences(theirs, ours):
                    break

        if not is_steady:
            ours.append(["Writes", {"never end": True}])
        states.append(ours)
        before = objects
        if allowed.differences(theirs, ours):
            break

        # Among pods that are still in backoff, the order of their retries counts instead of their priorities.
        if sum(facts.get("PodScheduled") == "False Unschedulable" for _, facts in ours) > 1:
            next(passed_s for passed_s in cluster.clock() if passed_s > BACKOFF_S)
    return states


def act(cluster, namespace, step):
    def uid(match):
        code, answer = cluster.send("GET", match[1])
        return json.loads(answer)["metadata"]["uid"] if code == 200 else "gone"

    codes = []
    objects = cluster.seen(namespace)
    for request in step["requests"]:
        body = re.sub(r"\{uid (.*?)\}", uid, json.dumps(request["body"]))
        for pod in nodes.chosen(objects, **request["pods"]) if "pods" in request else [""]:
            path = request["path"].replace("{pod}", pod)
            code, _ = cluster.send(request["method"], path, json.loads(body.replace("{pod}", pod)))
            codes.append(code)
    return codes
