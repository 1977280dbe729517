"""Compares two states, without the facts that may always differ.

Open upstream, and so never observed:

- Generated names, hashes, UIDs, addresses and times; the wording of messages; Events, which may be dropped or merged.
- Which of several equal pods or volumes is taken. A state only says whether each has survived the last step.

Open upstream, and so avoided by the stories:

- Ties between nodes, between victims of a preemption, and between the indexes that a Job stops.
- Races: two evictions under one budget, and two creators under one quota.

Other races show when compare.py plays a story again, and Kubernetes then does what Kontiki did.

excuses.py has the cases in which a whole step may end differently.
"""

from typing import Any, NamedTuple

Facts = dict[str, Any]
# Titles, each with its facts.
State = list[tuple[str, Facts]]

# Deliberate: Kubernetes overlooks some changes of nodes and pods until these change too. Only it gets that help.
NUDGED = ["DaemonSet", "PodDisruptionBudget", "Service"]


class Difference(NamedTuple):
    title: str
    fact: str
    theirs: Any
    ours: Any

    def kind(self) -> str:
        return self.title.split()[0]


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

    # Missing, as docs/reference/defaults.md says.
    if title.startswith("PersistentVolumeClaim "):
        facts.pop("Unused", None)
    return title, facts


def differences(theirs, ours):
    """Returns each `Difference` between two states."""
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
            found.append(Difference(title, "exists", True, False))
            continue
        unmatched.remove(twin)
        facts = twin[1]
        found += [
            Difference(title, fact, expected.get(fact), facts.get(fact))
            for fact in sorted(expected | facts)
            if expected.get(fact) != facts.get(fact)
        ]
    return found + [Difference(title, "exists", False, True) for title, _ in unmatched]
