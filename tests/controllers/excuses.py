"""The cases in which the last state of a story may differ. Later steps cannot be compared.

An excuse returns the differences that it covers, and only if Kontiki has done what the manual says instead. The story
fails if another difference is left. "Deliberate" means that docs/reference/kubernetes.md lists the case under
"Controllers", and "1.38" that it does so under "Fixes from Kubernetes 1.38".
"""

import json
import re
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass

from allowed import Difference, Facts, State, differences

FAILURE_COUNT = "batch.kubernetes.io/job-index-failure-count"
REVISION = "deployment.kubernetes.io/revision"
# The kinds that outlast their namespace.
CLUSTER_SCOPED = {"Node", "PersistentVolume"}
# What follows from which pods exist and are ready, by kind.
POD_COUNTS = {
    "Deployment": r"(updated|ready|available|unavailable)Replicas|Available",
    "ReplicaSet": r"desired|replicas|(fullyLabeled|ready|available)Replicas",
    "StatefulSet": r"(current|updated|ready|available)Replicas",
    "PodDisruptionBudget": r"currentHealthy|disruptionsAllowed|DisruptionAllowed",
    "Endpoints": r"addresses|notReadyAddresses",
    "EndpointSlice": r"endpoints",
}


@dataclass
class Step:
    """The step of a story that has ended differently."""

    theme: str
    # This step, and those before it.
    told: list[dict]
    # Kontiki's state before the step.
    before: State
    theirs: State
    ours: State

    def found(self) -> list[Difference]:
        return differences(self.theirs, self.ours)

    def said(self) -> list[str]:
        return [step["say"] for step in self.told]


def order_of_nodes(step: Step) -> list[Difference]:
    """Kontiki has the same pods on the same nodes, but has paired them otherwise."""

    def without_nodes(state: State) -> State:
        return [(title, facts | {"node": None}) for title, facts in state]

    def nodes(state: State) -> set[str]:
        return {facts.get("node") for _, facts in of_kind(state, "Pod")}

    # If a pod has left a node without a successor, either side may have chosen any node.
    known = {title.split()[1] for title, _ in of_kind(step.theirs, "Node")} | nodes(step.theirs)
    is_spread = len(nodes(step.ours)) == len(nodes(step.theirs)) and nodes(step.ours) <= known

    is_rolling = step.theme == "DaemonSet" and len(of_kind(step.ours, "ControllerRevision")) > 1
    differs_otherwise = differences(without_nodes(step.theirs), without_nodes(step.ours))
    return step.found() if is_rolling and is_spread and not differs_otherwise else []


def unready_below_partition(step: Step) -> list[Difference]:
    """Kontiki has gone on updating the pods from the partition on, with at most one of them unready."""
    partition = parallel_partition(step)
    if partition is None:
        return []

    pods = sorted(of_kind(step.ours, "Pod"), key=ordinal)
    below, above = pods[:partition], pods[partition:]
    theirs = sorted(of_kind(step.theirs, "Pod"), key=ordinal)
    if list(map(identity, theirs)) != list(map(identity, pods)) or not unready(below) or len(unready(above)) > 1:
        return []

    (_, stateful_set), *_ = of_kind(step.ours, "StatefulSet")
    updated = {ordinal(pod) for pod in above if pod[1].get("revision") == stateful_set.get("updateRevision")}
    replaced = [it for it in step.found() if it.kind() == "Pod" and ordinal(it) in updated]
    return [it for it in step.found() if it in replaced or (replaced and counts_pods(it, step))]


def stalled_above_partition(step: Step) -> list[Difference]:
    """Kontiki has gone on updating too, but the highest outdated pod hangs, or a webhook refuses its successor."""
    partition = parallel_partition(step)
    if partition is None:
        return []

    pods = sorted(of_kind(step.theirs, "Pod"), key=ordinal)
    (_, stateful_set), *_ = of_kind(step.theirs, "StatefulSet")
    outdated = [title for title, facts in pods[partition:] if facts.get("revision") != stateful_set["updateRevision"]]
    if not outdated or not unready(pods[:partition]) or unready(pods[partition:]):
        return []

    highest = outdated[-1]
    if "pods will hang when they are deleted" in step.said():
        stall = Difference(highest, "deleting", None, True)
    elif step.said()[-2:-1] == ["a webhook refuses pods"]:
        stall = Difference(highest, "exists", True, False)
    else:
        return []

    def others(endpoints: list | None) -> list:
        return [endpoint for endpoint in endpoints or [] if endpoint[0] != highest]

    def follows(it: Difference) -> bool:
        if it.kind() in ["Endpoints", "EndpointSlice"] and re.fullmatch(POD_COUNTS[it.kind()], it.fact):
            return others(it.ours) == others(it.theirs)
        is_count = it.fact == "replicas" or re.fullmatch(POD_COUNTS.get(it.kind(), ""), it.fact)
        return bool(is_count) and isinstance(it.theirs, int) and (it.ours or 0) == it.theirs - 1

    found = step.found()
    return [it for it in found if it == stall or follows(it)] if stall in found else []


def supposed_cycle(step: Step) -> list[Difference]:
    """Kontiki has kept the references as they were, and the owners wait."""
    ours, before = dict(step.ours), dict(step.before)

    def waits(facts: Facts) -> bool:
        return "foregroundDeletion" in facts.get("finalizers", [])

    def newly_waiting_owners(title: str) -> set[str]:
        owners = {owner.split(",")[0] for owner in ours.get(title, {}).get("owners", [])}
        return {owner for owner in owners if waits(ours.get(owner, {})) and not waits(before.get(owner, {}))}

    # The cascade has reached the owner of an object that was waiting already.
    reached = {owner for title, facts in step.before if waits(facts) for owner in newly_waiting_owners(title)}
    waiting = set(filter(newly_waiting_owners, reached))
    while further := {owner for title in waiting for owner in newly_waiting_owners(title)} - waiting:
        waiting |= further

    def covers(it: Difference) -> bool:
        if it.fact == "owners":
            names_waiting_owner = any(owner.split(",")[0] in waiting for owner in it.ours or [])
            return names_waiting_owner and set(it.ours) <= set(before.get(it.title, {}).get("owners", []))
        return it.title in waiting and (it.fact == "finalizers" or (it.fact == "exists" and it.ours))

    return list(filter(covers, step.found()))


def held_failure(step: Step) -> list[Difference]:
    """Kontiki has removed the namespace with all that was in it."""
    pods = [facts for _, facts in of_kind(step.theirs, "Pod")]
    are_held = bool(pods) and all(FAILURE_COUNT in pod and pod.get("phase") == "Failed" for pod in pods)
    if step.said()[-1] != "delete the namespace" or not are_held or of_kind(step.ours, "Namespace"):
        return []
    return [it for it in step.found() if it.fact == "exists" and it.theirs and it.kind() not in CLUSTER_SCOPED]


def remembered_failure(step: Step) -> list[Difference]:
    """Kontiki has counted the failed pods of the index that still exist."""

    def failures(title: str) -> int:
        failed = [facts for other, facts in step.ours if other == title and facts.get("phase") == "Failed"]
        return max((int(facts.get(FAILURE_COUNT, 0)) + 1 for facts in failed), default=0)

    if not any(said.startswith(("set {'suspend': False", "set {'parallelism'")) for said in step.said()):
        return []
    counts = [it for it in step.found() if it.fact == FAILURE_COUNT and it.theirs == "0"]
    return [it for it in counts if it.ours == str(failures(it.title))]


def equal_replica_sets(step: Step) -> list[Difference]:
    """Kontiki has as many pods as Kubernetes, and the odd one in the rollback's target."""

    def sizes(state: State) -> dict[str, int]:
        return {title: facts.get("desired", 0) for title, facts in of_kind(state, "ReplicaSet")}

    said = step.said()
    if not said[-1].startswith("set {'replicas'") or not any(each.startswith("roll back") for each in said):
        return []

    before, theirs, ours = map(sizes, [step.before, step.theirs, step.ours])
    revisions = {title: int(facts[REVISION]) for title, facts in of_kind(step.ours, "ReplicaSet")}
    target = max(revisions, key=revisions.__getitem__, default="")
    tied = {title for title, size in before.items() if size and size == before.get(target)}

    has_as_many_pods = len(of_kind(step.ours, "Pod")) == len(of_kind(step.theirs, "Pod"))
    has_as_many = has_as_many_pods and sum(ours.values()) == sum(theirs.values())
    if len(tied) < 2 or not has_as_many or ours[target] != theirs.get(target, 0) + 1:
        return []

    def covers(it: Difference) -> bool:
        if it.kind() == "Pod":
            return it.title.replace("Pod", "ReplicaSet") in tied and it.fact in ["exists", "new", "node"]
        return counts_pods(it, step) and (it.kind() != "ReplicaSet" or it.title in tied)

    return list(filter(covers, step.found()))


def reversed_scaling(step: Step) -> list[Difference]:
    """An old ReplicaSet has grown and shrunk. It has kept its unready pod, or its new one if that was ready in time."""
    sets = [title for title, facts in of_kind(step.before, "ReplicaSet") if facts.get("desired")]
    if not step.said()[-1].startswith("set {'replicas'") or len(sets) < 2:
        return []

    pods = of_kind(step.before, "Pod")
    mixed = {title for title, _ in unready(pods)} & {pod[0] for pod in pods if not unready([pod])}
    raced = [it for it in step.found() if it.title in mixed and it.fact in ["Ready", "new", "node"]]

    # The new pod is the ready one.
    turned = [it.ours == "True" for it in raced if it.fact == "Ready"]
    if len(turned) != 1 or turned != [bool(it.ours) for it in raced if it.fact == "new"]:
        return []
    sizes = ["desired", "replicas"]
    return [it for it in step.found() if it in raced or (counts_pods(it, step) and it.fact not in sizes)]


EXCUSES: dict[str, Callable[[Step], list[Difference]]] = {
    "open: the order in which a DaemonSet updates nodes": order_of_nodes,
    "open: which pod a ReplicaSet loses that has just grown": reversed_scaling,
    "1.38: an unready pod below the partition does not stop a parallel update": unready_below_partition,
    "1.38: the same, while the old pod hangs or the updated one is refused": stalled_above_partition,
    "deliberate: Kubernetes has cleared blockOwnerDeletion, although there is no cycle": supposed_cycle,
    "deliberate: in Kubernetes, a Job's failed pod holds up the deletion of its namespace": held_failure,
    "deliberate: Kubernetes forgets the failures of an index whose pod the Job has stopped": remembered_failure,
    "deliberate: after a rollback, which of two equal ReplicaSets is scaled first": equal_replica_sets,
}


def excuse(step: Step) -> str | None:
    """Names the excuse that covers every difference of the step."""
    found = step.found()
    return next((name for name, covered in EXCUSES.items() if found and covered(step) == found), None)


def parallel_partition(step: Step) -> int | None:
    """The partition, if the story is about a StatefulSet with parallel pod management that has one."""
    partitions = re.findall(r"'partition': (\d+)", " ".join(step.said()))
    return int(partitions[-1]) if partitions and '"Parallel"' in json.dumps(step.told) else None


def of_kind(state: State, kind: str) -> State:
    return [(title, facts) for title, facts in state if title.split()[0] == kind]


def ordinal(pod: tuple) -> int:
    """A pod that has left its StatefulSet has kept its label."""
    return int(pod[0].rpartition("#")[2])


def unready(pods: State) -> State:
    return [(title, facts) for title, facts in pods if facts.get("Ready") != "True" or facts.get("deleting")]


def identity(pod: tuple[str, Facts]) -> tuple:
    """What a StatefulSet's pod shares with its replacement."""
    return ordinal(pod), *(pod[1].get(fact) for fact in ["owners", "finalizers", "hostname", "labels"])


def counts_pods(difference: Difference, step: Step) -> bool:
    """Whether a fact follows from the pods, and differs by no more than they do."""
    if not re.fullmatch(POD_COUNTS.get(difference.kind(), ""), difference.fact):
        return False

    def tally(state: State) -> Counter:
        return Counter((title, facts.get("Ready")) for title, facts in of_kind(state, "Pod"))

    def size(value: int | list | None) -> int:
        return len(value) if isinstance(value, list) else value or 0

    other_pods = (tally(step.ours) - tally(step.theirs)).total()
    if isinstance(difference.ours, str):
        # A condition turns with the number of ready pods.
        return len(unready(of_kind(step.ours, "Pod"))) != len(unready(of_kind(step.theirs, "Pod")))
    if difference.kind() == "EndpointSlice":
        return size(difference.ours) == size(difference.theirs)
    return abs(size(difference.ours) - size(difference.theirs)) <= other_pods
