"""Generates scenarios of what a node admits, preempts and evicts.

A scenario starts with an empty node, and is a list of steps `(act, subject)`. fates.py plays them. All pods name their
node, so no scheduler protects it.
"""

import itertools
from random import Random

from generate import IMAGE, NODE

CPU_MILLI = 1000
MEMORY_MI = 2000
STORAGE_MI = 2000
PODS = 5
PRIORITIES = {"low": -10, "high": 1000}
NODE_CRITICAL = {"priorityClassName": "system-node-critical", "priority": 2_000_001_000}
CLUSTER_CRITICAL = {"priorityClassName": "system-cluster-critical"}
PRESSURES = ["MemoryPressure", "PIDPressure", "DiskPressure"]


def generate(seed, count):
    """Returns the steps by name. Every fourth scenario has pressure, of each kind in turn."""
    conditions = itertools.cycle(PRESSURES)
    scenarios = {}
    for at in range(count):
        name = f"scenario-{at}"
        random = Random(f"{seed} {name}")
        scenarios[name] = under_pressure(name, random, next(conditions)) if at % 4 == 1 else on_full_node(name, random)
    return scenarios


def on_full_node(name, random):
    steps = []
    bound = []
    # All amounts differ, so that no two victims are equally good.
    for at, percent in enumerate(random.sample(range(15, 60), 9)):
        act = random.choice(["create"] * 3 + ["static"]) if at > 2 else "create"
        # A kubelet's choice among such pods is open, so there is only one.
        is_best_effort = at == 0 and random.random() < 0.5
        new = pod(f"{name}-{at}", {} if is_best_effort else resources(random, percent))

        if act == "static":
            new["spec"] |= random.choice([{}, NODE_CRITICAL])
        else:
            new["spec"] |= random.choice([{}, {"priorityClassName": "high"}, *[CLUSTER_CRITICAL] * (at > 1)])
            add_obstacle(random, new)
            bound.append(new)
        steps.append((act, new))

        if at > 1 and bound and random.random() < 0.3:
            leaving = bound.pop(random.randrange(len(bound)))
            steps.append((random.choice(["delete by force", "delete by force", "delete"]), leaving))
    return steps


def under_pressure(name, random, condition):
    """Pods run before the pressure begins, and further ones arrive after it."""
    # It begins with a restart, at which a kubelet admits its pods again. Ordinary ones pass that only under memory
    # pressure, and only with a request.
    classes = [CLUSTER_CRITICAL]
    if condition == "MemoryPressure":
        classes += [{"priorityClassName": "low"}, {}, {"priorityClassName": "high"}]

    steps = []
    for at, priority in enumerate(random.sample(classes, len(classes))):
        # Without a request for memory, it uses more than it has asked for.
        requests = {"requests": random.choice([{"cpu": "10m"}, {"memory": "40Mi"}])}
        steps.append(("create", pod(f"{name}-{at}", requests, **priority)))
    steps += [("static", pod(f"{name}-early", {})), ("press", condition)]

    late = [
        ("create", pod(f"{name}-plain", {})),
        ("create", pod(f"{name}-burstable", {"requests": {"cpu": "10m"}})),
        ("create", pod(f"{name}-tolerant", {}, tolerations=[{"operator": "Exists"}])),
        ("create", pod(f"{name}-critical", {}, **CLUSTER_CRITICAL)),
        ("static", pod(f"{name}-late", {})),
    ]
    return steps + random.sample(late, len(late))


def resources(random, percent):
    cpu = {"cpu": f"{CPU_MILLI * percent // 100}m"}
    memory = {"memory": f"{MEMORY_MI * percent // 100}Mi"}
    little = {"cpu": f"{percent}m"}
    storage = little | {"ephemeral-storage": f"{STORAGE_MI * (percent + 30) // 100}Mi"}
    requests = [{"requests": each} for each in [cpu, cpu, memory, cpu | memory, little, storage]]
    return random.choice([*requests, *[{"limits": cpu | memory}] * 2])


def add_obstacle(random, new):
    spec = new["spec"]
    if random.random() < 0.3:
        spec["containers"][0]["ports"] = [{"containerPort": 80, "hostPort": 8080}]
    if random.random() < 0.06:
        spec["nodeSelector"] = {"disk": "tape"}
    if random.random() < 0.06:
        spec["securityContext"] = {"sysctls": [{"name": "kernel.msgmax", "value": "1000"}]}
    if random.random() < 0.1:
        new["metadata"]["labels"] = {"kubernetes.io/os": random.choice(["linux", "windows"])}


def pod(name, amounts, **fields):
    # As the first process, it ignores SIGTERM, and so needs its whole grace period.
    container = {"name": "main", "image": IMAGE, "imagePullPolicy": "Never", "resources": amounts}
    spec = {
        "nodeName": NODE,
        "containers": [container],
        "terminationGracePeriodSeconds": 2,
        "automountServiceAccountToken": False,
    }
    return {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": spec | fields}
