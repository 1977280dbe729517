"""Generates stories: what people do to a cluster. `python3 stories.py FIRST..END` prints one per line, as JSON.

A story is `{"seed", "namespace", "theme", "steps"}`. It creates all that it needs, even its nodes, which are ready and
send no heartbeats. The names of its cluster-scoped objects contain its namespace, so stories can share a cluster.

A step is `{"say", "requests"}`. Send the requests in order, and let the cluster settle. Optional fields:

    wait_s   A timer or a backoff runs, so settling takes up to this long.
    needs    "quota", "webhook" (one that is down) or "definition" (of a custom resource).

A request is `{"method", "path", "body"}`, and may be refused. The body of a PATCH is a JSON patch if it is a list, and
a merge patch otherwise. In a body, `{uid PATH}` stands for the UID of the object at PATH, or "gone" if there is none.
With `"pods": {"labels", "node", "terminating", "count"}`, the request is sent once for each chosen pod, whose name
replaces `{pod}` in the path and the body:

    Take the pods of the namespace that have all `labels`, are on `node` unless that is null, have neither succeeded
    nor failed, and have a deletionTimestamp exactly if `terminating`. Sort them as text by first image, node, the
    annotations `fate` and `hangs`, the labels `apps.kubernetes.io/pod-index` and
    `batch.kubernetes.io/job-completion-index`, and name; what is missing is "". Keep the first `count`, or all if null.

A node treats a pod that is bound to it by the pod's annotations. It never changes a final phase.

    fate     "ready" or missing: Running and Ready. "unready": Running only. "succeeded": Succeeded, with exit code 0.
             "failed": Failed, with exit code 1.
    hangs    If missing, a pod that is being deleted becomes Failed, with exit code 143, and is then deleted without a
             grace period. If present, the node ignores the deletion.
"""

import json
import random
import sys

import others
import workloads
from script import Script

# A seed's remainder chooses the theme, so any twenty seeds in a row have them all.
THEMES = [
    *[workloads.Deployment] * 4,
    *[workloads.StatefulSet] * 4,
    *[workloads.DaemonSet] * 2,
    *[workloads.Job] * 3,
    workloads.CronJob,
    workloads.ReplicaSet,
    workloads.ReplicationController,
    others.Owners,
    others.Claims,
    others.Placement,
    others.CustomOwners,
]


def story(seed):
    script = Script(f"story-{seed}-x", random.Random(seed))
    theme = THEMES[seed % len(THEMES)]
    theme(script).tell()
    return {"seed": seed, "namespace": script.namespace, "theme": theme.__name__, "steps": script.steps}


if __name__ == "__main__":
    try:
        [(first, end)] = [map(int, argument.split("..")) for argument in sys.argv[1:]]
    except ValueError:
        sys.exit("usage: stories.py FIRST..END")

    for seed in range(first, end):
        print(json.dumps(story(seed)))
