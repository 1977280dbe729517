"""Compares two states, and lists all that may differ.

Open upstream, and so never observed:

- Generated names, hashes, UIDs, addresses and times; the wording of messages; Events, which may be dropped or merged.
- Which of several equal pods or volumes is taken. A state only says whether each has survived the last step.

Open upstream, and so avoided by the stories:

- Ties between nodes, between victims of a preemption, and between the indexes that a Job stops.
- Races: two evictions under one budget, and two creators under one quota.

Other races show when compare.py plays a story again, and Kubernetes then does what Kontiki did.

"Deliberate" below means that docs/reference/kubernetes.md lists it under "Controllers". "1.34" means that the pinned
Kubernetes differs from the source of 1.37, which Kontiki follows.
"""

import json

# Deliberate: Kubernetes overlooks some changes of nodes and pods until these change too. Only it gets that help.
NUDGED = ["DaemonSet", "PodDisruptionBudget", "Service"]


def comparable(title, facts):
    """Leaves out the facts that may differ without consequences."""
    facts = dict(facts)

    # Open: the reason depends on whether the new pods appear before the first status is written.
    if facts.get("Progressing") in ["True NewReplicaSetCreated", "True FoundNewReplicaSet"]:
        facts["Progressing"] = "True ReplicaSetUpdated"

    # Open: a budget that cannot be computed keeps the counts of the last moment at which it could.
    if facts.get("DisruptionAllowed") == "False SyncFailed":
        for count in ["currentHealthy", "desiredHealthy", "expectedPods"]:
            facts.pop(count, None)

    # 1.34 lacks MutableSchedulingDirectivesForSuspendedJobs.
    if facts.get("Suspended") == "True JobSuspended":
        facts.pop("startTime", None)

    # 1.34 lacks ClearingNominatedNodeNameAfterBinding.
    if facts.get("node"):
        facts.pop("nominatedNodeName", None)
    return title, facts


def excuse(story, expected, states):
    """Says why the last of Kontiki's states may differ, if it may. Later steps cannot be compared."""
    theirs = expected[len(states) - 1]
    ours = states[-1]
    found = differences(theirs, ours)

    if story["theme"] == "DaemonSet" and is_rolling(ours) and not differences(*map(without_nodes, [theirs, ours])):
        return "open: the order in which a DaemonSet updates nodes"

    is_parallel = '"Parallel"' in json.dumps(story)
    has_other_pods = any(title.startswith("Pod ") and fact in ["exists", "deleting"] for title, fact, *_ in found)
    if is_parallel and has_other_pods and any(is_rolling(each) and has_unready_pod(each) for each in [theirs, ours]):
        return "1.34 lacks MaxUnavailableStatefulSet, by which a parallel rollout counts all unready pods"

    waiting = {title for title, facts in theirs if facts.get("nominatedNodeName") and not facts.get("node")}
    running = {title for title, facts in ours if facts.get("phase") == "Running"}
    if "podAntiAffinity" in json.dumps(story) and {title for title, *_ in found} <= waiting & running:
        return "1.34 does not retry a pod when the victim whose anti-affinity kept it out is gone"

    if story["theme"] == "StatefulSet" and "OnDelete" in json.dumps(story) and only_completes_update(ours, found):
        return "1.34 never makes the update the current revision under OnDelete"

    if len(states) > 1 and has_unblocked_owner(expected[len(states) - 2], theirs):
        return "deliberate: Kubernetes has cleared blockOwnerDeletion, although there is no cycle"

    said = [step["say"] for step in story["steps"][: len(states)]]
    if said[-1] == "delete the namespace" and "backoffLimitPerIndex" in json.dumps(story):
        is_gone = not any(title.startswith("Namespace") for title, _ in ours)
        if is_gone and has_held_failure(theirs):
            return "deliberate: in Kubernetes, a Job's failed pod holds up the deletion of its namespace"

    is_rolled_back = any(step.startswith("roll back") for step in said)
    if is_rolled_back and said[-1].startswith("set {'replicas'") and has_equal_replica_sets(states[-2]):
        return "deliberate: after a rollback, which of two equal ReplicaSets is scaled first"
    return None


def has_held_failure(state):
    pods = [facts for title, facts in state if title.startswith("Pod ") and facts.get("phase") == "Failed"]
    return any("batch.kubernetes.io/job-tracking" in facts.get("finalizers", []) for facts in pods)


def has_equal_replica_sets(state):
    sizes = [facts["desired"] for title, facts in state if title.startswith("ReplicaSet") and facts.get("desired")]
    return len(set(sizes)) < len(sizes)


def only_completes_update(ours, found):
    """Whether we have completed the update, and nothing differs but what follows from that."""
    sets = [facts for title, facts in ours if title.startswith("StatefulSet")]
    is_complete = all(facts.get("currentRevision") == facts.get("updateRevision") for facts in sets)
    consequences = [
        ("StatefulSet", "currentRevision"),
        ("StatefulSet", "currentReplicas"),
        ("ControllerRevision", "exists"),
    ]
    return is_complete and all((title.split()[0], fact) in consequences for title, fact, *_ in found)


def has_unblocked_owner(before, after):
    """Whether an object has lost `blockOwnerDeletion` from a reference while it was deleted."""
    blocking = {(title, owner) for title, facts in before for owner in facts.get("owners", [])}
    deleted = [(title, facts) for title, facts in after if facts.get("deleting")]
    return any(
        (title, f"{owner}, blockOwnerDeletion") in blocking
        for title, facts in deleted
        for owner in facts.get("owners", [])
    )


def is_rolling(state):
    return sum(title.startswith("ControllerRevision") for title, _ in state) > 1


def has_unready_pod(state):
    return any(title.startswith("Pod ") and facts.get("Ready") != "True" for title, facts in state)


def without_nodes(state):
    return [(title, facts | {"node": None}) for title, facts in state]


def differences(theirs, ours):
    """Returns `(title, fact, their value, our value)` for each difference between two states."""
    unmatched = [comparable(*entry) for entry in ours]
    missing = []
    for entry in (comparable(*entry) for entry in theirs):
        if entry in unmatched:
            unmatched.remove(entry)
        else:
            missing.append(entry)

    found = []
    for title, expected in missing:
        if not (twin := next((entry for entry in unmatched if entry[0] == title), None)):
            found.append((title, "exists", True, False))
            continue
        unmatched.remove(twin)
        facts = twin[1]
        found += [
            (title, fact, expected.get(fact), facts.get(fact))
            for fact in sorted(expected | facts)
            if expected.get(fact) != facts.get(fact)
        ]
    return found + [(title, "exists", False, True) for title, _ in unmatched]
