"""Runs the add-ons that people install first, each with its own RBAC, before and after a change of leader.

`cargo xtask add-ons` starts it. Afterwards it prints the errors in the add-ons' logs, for a reader to judge.
"""

import argparse
import os
import re
import subprocess
import sys
from collections import Counter
from pathlib import Path

sys.path += [str(Path(__file__).resolve().parent.parent / name) for name in ["harness", "pods", "conformance"]]
import build
import machine
from add_ons import Argo, CertManager, CloudNativePg, Prometheus, Replacements
from cluster import CGROUPS, output, started
from harness import kubectl, remove_cgroup
from originals import LikeCoreDns, LikeNginx

# The number of nodes, the servers' flags, and what runs there. Debug builds may be slow to renew a Lease.
CLUSTERS = [
    (1, ["--disable=load-balancer,ingress,dns", "--node-grace=40"], [Replacements]),
    (1, ["--node-grace=40"], [LikeCoreDns, LikeNginx, CertManager, Argo, Prometheus]),
    (3, ["--node-grace=15"], [CloudNativePg]),
]
ERROR = re.compile(r'^E\d{4} |level"?[=:]"?error|\bERR\b|\[ERROR\]', re.IGNORECASE)


def main():
    parser = argparse.ArgumentParser(prog="cargo xtask add-ons", description=__doc__.split(".")[0])
    parser.add_argument("--program", type=Path, required=True, help="test this build of kontiki")
    parser.add_argument("--cache", type=Path, required=True, help="keep the programs and images here")
    names = [kind.__name__ for *_, kinds in CLUSTERS for kind in kinds]
    parser.add_argument("--only", choices=names, action="append", default=[], help="repeatable")
    parser.add_argument("--inside", type=Path, help=argparse.SUPPRESS)
    options = parser.parse_args()

    program, cache = options.program.resolve(), options.cache.resolve()
    os.umask(0o022)
    if options.inside:
        machine.enter(options.inside)
        return sum(run(program, cache / "images.tar", *cluster, options.only or names) for cluster in CLUSTERS)

    build.images(cache)
    (cache / CGROUPS).write_text("")
    arguments = [f"--program={program}", f"--cache={cache}", *(f"--only={name}" for name in options.only)]
    try:
        with machine.isolated(__file__, *arguments, "--inside"):
            return 0
    finally:
        for name in (cache / CGROUPS).read_text().split():
            remove_cgroup(name)


def run(program, archive, nodes, flags, kinds, wanted):
    """Returns the number of failures."""
    add_ons = [kind() for kind in kinds if kind.__name__ in wanted]
    if not add_ons:
        return 0

    with started(program, archive, nodes, *flags) as cluster:
        working = [add_on for add_on in add_ons if passes(add_on.install, cluster)]
        working = [add_on for add_on in working if passes(add_on.work, cluster, "before")]
        cluster.change_leader()
        working = [add_on for add_on in working if passes(add_on.work, cluster, "after")]
        print_errors()
        return len(add_ons) - len(working)


def passes(step, cluster, *arguments):
    title = " ".join([step.__qualname__, *arguments])
    try:
        step(cluster, *arguments)
    except (AssertionError, OSError, subprocess.SubprocessError) as error:
        print(f"FAILED {title}: {error}", output("kubectl", "get", "pods", "--all-namespaces"), sep="\n")
        print(output("kubectl", "get", "events", "--all-namespaces", "--field-selector=type=Warning"), flush=True)
        return False
    print(f"passed {title}", flush=True)
    return True


def print_errors():
    pods = kubectl("get", "pods", "--all-namespaces", "--no-headers")
    for namespace, pod, *_ in map(str.split, pods.splitlines()):
        log = output("kubectl", "logs", f"--namespace={namespace}", pod, "--all-containers")
        errors = Counter(re.sub(r"\d+", "0", line)[:400] for line in log.splitlines() if ERROR.search(line))
        for line, count in errors.most_common():
            print(f"{pod}, {count} times: {line}", flush=True)


if __name__ == "__main__":
    sys.exit(main())
