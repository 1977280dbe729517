"""Each excuse covers its case, and no fault that is planted beside it. `cargo xtask lint` runs this."""

import unittest

from compare import AGREE, frequent_excuses
from excuses import EXCUSES, FAILURE_COUNT, REVISION, Step, excuse

READY = {"Ready": "True"}
WAITS = {"deleting": True, "finalizers": ["foregroundDeletion"]}


def step(theme, said, theirs, ours, before=None, spec=None):
    """States are dictionaries here, in which a `+` tells equal titles apart. Both have the same bound claim."""

    def state(objects):
        objects = {"PersistentVolumeClaim data": {"phase": "Bound"}} | objects
        return [(title.rstrip("+"), facts) for title, facts in objects.items() if facts is not None]

    told = [{"say": say, "requests": [spec]} for say in said]
    return lambda fault: Step(theme, told, state(before or {}), state(theirs), state(ours | fault))


def owned_by(name):
    return {"owners": [f"ConfigMap {name}, blockOwnerDeletion"]}


class Excuses(unittest.TestCase):
    def check(self, name, case, *faults):
        self.assertEqual(EXCUSES[excuse(case({}))].__name__, name)

        for fault in [{"PersistentVolumeClaim data": {"phase": "Lost"}}, *faults]:
            self.assertIsNone(excuse(case(fault)), fault)

    def test_a_daemon_set_may_choose_another_node(self):
        def state(old, new):
            revisions = {"ControllerRevision of 1": {}, "ControllerRevision of 2": {}}
            return revisions | {"Pod of 1": {"node": old}, "Pod of 2": {"node": new}}

        case = step("DaemonSet", ["edit"], state("a", "b"), state("b", "a"))
        self.check("order_of_nodes", case, {"Pod of 1": None}, state("a", "a"), state("b", "c"))

    def test_a_parallel_update_may_go_on_from_the_partition(self):
        def state(updated):
            pods = {f"Pod of 1 #{at}": {"revision": "1"} | (READY if at else {}) for at in range(3 - updated)}
            pods |= {f"Pod of 2 #{at}": {"revision": "2"} for at in range(3 - updated, 3)}
            return pods | {"StatefulSet web": {"updateRevision": "2", "updatedReplicas": updated}}

        case = step("StatefulSet", ["set {'partition': 1}"], state(0), state(1), spec="Parallel")
        all_lost = {"Pod of 1 #0": None, "Pod of 1 #1": None, "Pod of 2 #2": None}
        two_unready = {"Pod of 1 #1": None, "Pod of 2 #1": {"revision": "2"}}
        updated_below = {"Pod of 1 #0": None, "Pod of 2 #0": {"revision": "2"}}
        miscounted = {"StatefulSet web": {"updateRevision": "2", "updatedReplicas": 3}}
        orphaned = {"Pod of 2 #2": {"revision": "2", "owners": ["unseen StatefulSet"]}}
        self.check("unready_below_partition", case, all_lost, two_unready, updated_below, miscounted, orphaned)

    def test_a_parallel_update_may_remove_one_pod_whose_successor_is_refused(self):
        def state(count):
            pods = {f"Pod of 1 #{at}": {"revision": "1"} | (READY if at else {}) for at in range(count)}
            return pods | {"StatefulSet web": {"updateRevision": "2", "replicas": count}}

        said = ["set {'partition': 1}", "a webhook refuses pods", "edit"]
        case = step("StatefulSet", said, state(3), state(2), spec="Parallel")
        another_lost = {"Pod of 1 #1": None, "Pod of 1 #2": {"revision": "1"} | READY}
        miscounted = {"StatefulSet web": {"updateRevision": "2", "replicas": 1}}
        self.check("stalled_above_partition", case, {"Pod of 1 #1": None}, another_lost, miscounted)

        without_webhook = step("StatefulSet", [said[0], said[2]], state(3), state(2), spec="Parallel")
        self.assertIsNone(excuse(without_webhook({})))

    def test_a_parallel_update_may_delete_one_pod_that_hangs(self):
        def state(*deleted):
            pods = {f"Pod of 1 #{at}": {"revision": "1"} | (READY if at else {}) for at in range(3)}
            pods |= {title: pods[title] | {"deleting": True} for title in deleted}
            endpoints = [[title, "terminating" if title in deleted else "ready"] for title in pods]
            counts = {"updateRevision": "2", "currentReplicas": 3 - len(deleted)}
            return pods | {"StatefulSet web": counts, "EndpointSlice": {"endpoints": endpoints}}

        said = ["set {'partition': 1}", "pods will hang when they are deleted", "edit"]
        case = step("StatefulSet", said, state(), state("Pod of 1 #2"), spec="Parallel")
        wrong_endpoint = {"EndpointSlice": state("Pod of 1 #1")["EndpointSlice"]}
        faults = [state("Pod of 1 #1"), state("Pod of 1 #1", "Pod of 1 #2"), {"Pod of 1 #2": None}, wrong_endpoint]
        self.check("stalled_above_partition", case, *faults)

    def test_owners_may_wait_where_kubernetes_supposes_a_cycle(self):
        other = {"ConfigMap other": {}}
        before = other | {"ConfigMap a": {}, "ConfigMap b": owned_by("a"), "ConfigMap c": owned_by("b") | WAITS}
        ours = before | {"ConfigMap a": WAITS, "ConfigMap b": owned_by("a") | WAITS}
        theirs = ours | {"ConfigMap a": None, "ConfigMap b": {"owners": ["unseen ConfigMap"]} | WAITS}

        case = step("Owners", ["delete a: Foreground"], theirs, ours, before)
        self.check("supposed_cycle", case, {"ConfigMap c": None}, {"ConfigMap other": WAITS}, {"ConfigMap a": {}})

    def test_a_namespace_may_go_despite_a_held_failure(self):
        failed = {"phase": "Failed", FAILURE_COUNT: "0"}
        ours = {"Node a": {}, "PersistentVolume": {}}
        theirs = ours | {"Namespace x": {}, "Job web": {}, "Pod of 1 #0": failed}

        case = step("Job", ["delete the namespace"], theirs, ours)
        lost = [{title: None} for title in ours]
        self.check("held_failure", case, *lost, {"Namespace x": {}}, {"Service left": {}})

    def test_an_index_may_keep_the_count_of_its_failed_pod(self):
        def state(count):
            return {"Pod of 1 #0": {"phase": "Failed", FAILURE_COUNT: "0"}, "Pod of 1 #0+": {FAILURE_COUNT: count}}

        case = step("Job", ["set {'suspend': False}"], state("0"), state("1"))
        self.check("remembered_failure", case, state("2"), {"Pod of 1 #0+": None})

    def test_the_target_of_a_rollback_may_grow_first(self):
        def state(target, other):
            pods = {f"Pod of 1{'+' * at}": {} for at in range(target)}
            pods |= {f"Pod of 2{'+' * at}": READY for at in range(other)}
            return pods | {
                "ReplicaSet of 1": {REVISION: "3", "desired": target},
                "ReplicaSet of 2": {REVISION: "2", "desired": other},
            }

        case = step("Deployment", ["roll back", "set {'replicas': 2}"], state(1, 2), state(2, 1), state(1, 1))
        self.check("equal_replica_sets", case, {"Pod of 2": None}, state(3, 1), state(3, 0) | {"Pod of 2": None})

    def test_a_set_that_has_grown_and_shrunk_may_keep_either_pod(self):
        def state(second):
            sets = {"ReplicaSet of 1": {"desired": 2}, "ReplicaSet of 2": {"desired": 1}}
            return sets | {"Pod of 1": READY, "Pod of 1+": second}

        kept = state({"Ready": "False"})
        case = step("Deployment", ["set {'replicas': 3}"], state(READY | {"new": True}), kept, kept)
        self.check("reversed_scaling", case, {"Pod of 1+": None}, {"Pod of 1": {"Ready": "False"}}, state(READY))

    def test_an_excuse_must_stay_rare(self):
        self.assertEqual(frequent_excuses([AGREE] * 485 + ["tie"] * 15), [])
        self.assertEqual(frequent_excuses([AGREE] * 484 + ["tie"] * 16), ["over 3% by tie"])
        self.assertEqual(frequent_excuses([AGREE] * 460 + [*"abcd"] * 10), ["over 6% in all"])
