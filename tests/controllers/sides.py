"""Starts Kubernetes or Kontiki, and plays many stories on it at once."""

import gzip
import hashlib
import json
import shutil
import sys
import tempfile
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from functools import partial
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
sys.path += [str(ROOT / "tests/harness"), str(ROOT / "benches/figures")]
import observe
import play
import upstream
from cluster import Cluster
from harness import Dev

STORIES_AT_ONCE = 100
# Stories leave their objects behind: a new cluster costs less than deleting them.
STORIES_PER_CLUSTER = 250
# Simulated nodes send no heartbeats.
NODE_GRACE_S = 86400
# Other stories make the scheduler retry pending pods. Their backoffs would never end, and would decide who gets room.
UNDISTURBED_THEME = "Placement"
FLAGS = {"kube-controller-manager": f"--node-monitor-grace-period={NODE_GRACE_S}s --pvclaimbinder-sync-period=3s"}


def on_kubernetes(stories, kept, patience=1):
    """Returns the states of each story by its namespace. It plays those that are not yet in the directory `kept`."""

    def file(story):
        return kept / f"{hashlib.sha256(json.dumps(story).encode()).hexdigest()}.json.gz"

    def record(cluster, story):
        file(story).write_bytes(gzip.compress(json.dumps(play.record(cluster, story, patience)).encode(), 1))

    programs = Path(shutil.which("kube-apiserver")).parent
    for batch in batches([story for story in stories if not file(story).exists()], "Kubernetes"):
        with upstream.control_plane(programs, Path(shutil.which("etcd")), 1, FLAGS) as started:
            at_once(Cluster(started.kubeconfig), batch, record)

    return {
        story["namespace"]: observe.states(json.loads(gzip.decompress(file(story).read_bytes()))) for story in stories
    }


def on_kontiki(stories, program, expected, timeout_s=15):
    """Returns the states of each story by its namespace, up to the first that differs from `expected`."""

    def follow(own_clusters, shared_cluster, story):
        cluster = own_clusters.get(story["namespace"], shared_cluster)
        return play.follow(cluster, story, expected[story["namespace"]], timeout_s)

    states = {}
    for batch in batches(stories, "Kontiki"):
        with ExitStack() as stack:
            undisturbed = [story["namespace"] for story in batch if story["theme"] == UNDISTURBED_THEME]
            own_clusters = {namespace: start_kontiki(program, stack) for namespace in undisturbed}
            states |= at_once(start_kontiki(program, stack), batch, partial(follow, own_clusters))
    return states


def start_kontiki(program: Path, stack: ExitStack) -> Cluster:
    flags = ["--servers=1", "--agents=0", "--client-port=0", "--api-port=0", f"--node-grace={NODE_GRACE_S}"]
    scratch = stack.enter_context(tempfile.TemporaryDirectory())
    dev = stack.enter_context(Dev(program, Path(scratch), *flags))
    return Cluster(dev.ready["kubeconfig"])


def batches(stories, side):
    # A kind that cannot be listed stops the deletion of every namespace, so definitions get a cluster of their own.
    apart = [story for story in stories if any(step.get("needs") == "definition" for step in story["steps"])]
    for group in [[story for story in stories if story not in apart], apart]:
        for start in range(0, len(group), STORIES_PER_CLUSTER):
            batch = group[start : start + STORIES_PER_CLUSTER]
            print(f"==> {len(batch)} stories on {side}", flush=True)
            yield batch


def at_once(cluster, stories, work):
    longest_first = sorted(stories, key=lambda story: -sum(step.get("wait_s", 0) for step in story["steps"]))
    pool = ThreadPoolExecutor(STORIES_AT_ONCE)
    try:
        # One starts at each beat, so a busy cluster gets fewer.
        started = {
            story["namespace"]: pool.submit(work, cluster, story) for story, _ in zip(longest_first, cluster.clock())
        }
        return {namespace: future.result() for namespace, future in started.items()}
    finally:
        # After Ctrl-C, the stories end with their cluster.
        pool.shutdown(wait=False, cancel_futures=True)
