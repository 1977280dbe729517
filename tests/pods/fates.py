"""Plays scenarios on the cluster of this machine, and notes after each step what has become of every pod."""

import json
import os
import re
import shutil
from pathlib import Path

import machine
import scenarios
import tally
from generate import NODE
from harness import comes_true, kubectl, wait_for
from observe import SETTLE_TIMEOUT_S, create, listed

MANIFESTS = Path("manifests")
MI = 1 << 20


def run(stories, process):
    if not stories:
        return {}

    MANIFESTS.mkdir()
    kind = {"apiVersion": "scheduling.k8s.io/v1", "kind": "PriorityClass"}
    create([kind | {"metadata": {"name": name}, "value": value} for name, value in scenarios.PRIORITIES.items()])
    node = Node(process)
    return {name: node.play(steps) for name, steps in stories.items()}


def report(stories, theirs, ours):
    """Prints the first step that differs in each scenario. Returns whether there is any."""
    different = 0
    for name in stories:
        for (step, expected), (_, found) in zip(theirs[name], ours[name], strict=True):
            if keys := [key for key in sorted(expected | found) if expected.get(key) != found.get(key)]:
                for key in keys:
                    print(f"after {step}, {key}: kubelet {expected.get(key)!r}, kontiki {found.get(key)!r}")
                different += 1
                break

    steps = sum(map(len, stories.values()))
    print(f"{len(stories) - different} scenarios agree and {different} differ, in {steps} steps")
    tally.add(len(stories) - different, "scenarios agree")
    tally.add(different, "scenarios differ")
    return bool(different)


class Node:
    """A kubelet or an agent, whose reserves leave pods the same room on any machine."""

    def __init__(self, process):
        self.process = process
        self.command = " ".join(word for word in process.args if not word.startswith("--eviction-hard"))
        self.restart()

    def restart(self, pressure=None):
        self.process.terminate()
        self.process.wait()
        self.pressure = pressure

        flags = f"--pod-manifest-path={MANIFESTS.resolve()} --max-pods={scenarios.PODS} {room_flags(pressure)}"
        self.process = machine.spawn(f"{self.command} {flags}")
        wait_for(f"the node with the pressure {pressure}", self.has_reported)

    def has_reported(self):
        status = json.loads(kubectl("get", f"--raw=/api/v1/nodes/{NODE}"))["status"]
        conditions = {each["type"] for each in status["conditions"] if each["status"] == "True"}
        return conditions == {"Ready", self.pressure} - {None} and status["allocatable"]["pods"] == str(scenarios.PODS)

    def play(self, steps):
        seen = []
        for act, subject in steps:
            if act == "press":
                self.restart(subject)
                seen.append((subject, self.settled() | {"order of evictions": eviction_order()}))
            else:
                seen.append((f"{act} {subject['metadata']['name']}", self.apply(act, subject)))

        for manifest in MANIFESTS.iterdir():
            manifest.unlink()
        kubectl("delete", "pods", "--all", "--wait=false", "--ignore-not-found")
        wait_for("the pods to go", lambda: not listed("pods"))
        if self.pressure:
            self.restart()
        return seen

    def apply(self, act, pod):
        name = pod["metadata"]["name"]
        if act == "delete by force":
            # The next pod arrives while this one still runs.
            kubectl("delete", f"--raw=/api/v1/namespaces/default/pods/{name}?gracePeriodSeconds=0")
            return {}
        if act == "static":
            return self.add_manifest(pod)

        if act == "delete":
            kubectl("delete", "pod", name)
        else:
            create([pod])
        return self.settled()

    def add_manifest(self, pod):
        name = f"{pod['metadata']['name']}-{NODE}"
        draft = Path("manifest.json")
        draft.write_text(json.dumps(pod))
        manifest = draft.rename(MANIFESTS / f"{name}.json")

        def rejections():
            reasons = {event["reason"] for event in listed("events") if event["involvedObject"]["name"] == name}
            return sorted(reason for reason in reasons if reason.startswith(("OutOf", "Unexpected", "Evicted")))

        comes_true(lambda: fates().get(name) == "Running" or rejections(), SETTLE_TIMEOUT_S)
        if not (reasons := rejections()):
            return self.settled()

        # A kubelet shows no mirror pod for it, and Kontiki would try again.
        manifest.unlink()
        wait_for("the rejected pod to go", lambda: name not in fates())
        return self.settled() | {name: reasons}

    def settled(self):
        comes_true(lambda: all(map(self.has_settled, listed("pods"))), SETTLE_TIMEOUT_S)
        return fates()

    def has_settled(self, pod):
        status = pod["status"]
        if status["phase"] == "Failed":
            return not any("running" in each["state"] for each in status.get("containerStatuses", []))

        name = pod["metadata"]["name"]
        is_critical = name.endswith(NODE) or pod["spec"].get("priorityClassName", "").startswith("system-")
        return status["phase"] == "Running" and (is_critical or not self.pressure)


def room_flags(pressure):
    """Pressure comes from a threshold that is always met, so nothing has to run short."""
    memory = os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")
    storage = shutil.disk_usage("/var/lib").total
    if pressure:
        # The cluster alone uses more than these leave, and the pods still fit.
        thresholds = {
            "MemoryPressure": f"memory.available<{memory - 200 * MI}",
            "DiskPressure": f"nodefs.available<{storage - MI}",
            "PIDPressure": "pid.available<1G",
        }
        return f"--eviction-hard={thresholds[pressure]} --minimum-image-ttl-duration=1h"

    reserved = [
        f"cpu={os.cpu_count() * 1000 - scenarios.CPU_MILLI}m",
        f"memory={memory - scenarios.MEMORY_MI * MI}",
        f"ephemeral-storage={storage - scenarios.STORAGE_MI * MI}",
    ]
    return f"--eviction-hard=pid.available<1 --system-reserved={','.join(reserved)}"


def fates():
    return {pod["metadata"]["name"]: fate(pod["status"]) for pod in listed("pods")}


def fate(status):
    conditions = [each for each in status.get("conditions", []) if each["type"] == "DisruptionTarget"]
    texts = [source.get(field) for source in [status, *conditions] for field in ["phase", "reason", "message"]]
    # Without what is measured, and without the flag that Kontiki names.
    return "; ".join(re.sub(r" Threshold quantity.*| by --allowed.*", "", text) for text in texts if text)


def eviction_order():
    pods = fates()
    events = sorted(listed("events"), key=lambda event: event.get("firstTimestamp") or "")
    evicted = [event["involvedObject"]["name"] for event in events if event["reason"] == "Evicted"]
    return [name for name in evicted if name in pods]
