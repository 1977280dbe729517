"""Runs the add-ons that people install first, each with its own RBAC, before and after a change of leader.

`cargo xtask suite add-ons` starts it. Afterwards it prints the errors in the add-ons' logs, for a reader to judge.
"""

import argparse
import os
import re
import subprocess
import sys
from collections import Counter
from collections.abc import Callable
from contextlib import AbstractContextManager
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any

sys.path += [str(Path(__file__).resolve().parent.parent / name) for name in ["harness", "pods", "conformance"]]
import build
import machine
import separate
import tally
from add_ons import Argo, CloudNativePg, Prometheus, Replacements
from cert_manager import CertManager
from cilium import Cilium
from cluster import CGROUPS, AddOn, output, started
from flux import Flux
from harness import kubectl, remove_cgroup
from isolation import isolated
from kyverno import Kyverno
from multus import Multus
from nvidia import Nvidia
from originals import LikeCoreDns, LikeNginx
from velero import Velero


@dataclass(frozen=True)
class Setup:
    """A cluster with three servers, and what runs there."""

    start: Callable[..., AbstractContextManager[Any]]
    nodes: int
    server_flags: list[str]
    kinds: list[type[AddOn]]

    def add_ons(self, wanted: list[str]) -> list[AddOn]:
        return [kind() for kind in self.kinds if kind.__name__ in wanted]

    def archive(self, cache: Path) -> Path:
        return cache / f"{self.kinds[0].__name__}.tar"


# Debug builds may be slow to renew a Lease.
PATIENT = "--node-grace=40"
SETUPS = [
    Setup(started, 1, ["--disable=load-balancer,ingress,dns", PATIENT], [Replacements]),
    Setup(started, 1, [PATIENT], [LikeCoreDns, LikeNginx, CertManager, Argo, Prometheus]),
    Setup(started, 3, ["--node-grace=15"], [CloudNativePg]),
    Setup(started, 1, [PATIENT], [Kyverno, Flux]),
    Setup(separate.started, 2, [PATIENT], [Velero, Nvidia]),
    Setup(partial(separate.started, network="cni"), 2, ["--disable=network-policy", PATIENT], [Cilium, Multus]),
]
COLOUR = re.compile(r"\x1b\[[\d;]*m")
ERROR = re.compile(r'^E\d{4} |level"?[=:]"?error|\bERR\b|\[ERROR\]', re.IGNORECASE)


def main():
    parser = argparse.ArgumentParser(prog="cargo xtask suite add-ons", description=__doc__.split(".")[0])
    parser.add_argument("--program", type=Path, required=True, help="test this build of kontiki")
    parser.add_argument("--cache", type=Path, required=True, help="keep the programs and images here")
    names = [kind.__name__ for setup in SETUPS for kind in setup.kinds]
    parser.add_argument("--only", choices=names, action="append", default=[], help="repeatable")
    parser.add_argument("--inside", type=Path, help=argparse.SUPPRESS)
    options = parser.parse_args()

    program, cache = options.program.resolve(), options.cache.resolve()
    wanted = options.only or names
    # Multus needs a network to add to.
    wanted += ["Cilium"] if "Multus" in wanted else []
    setups = [setup for setup in SETUPS if setup.add_ons(wanted)]
    os.umask(0o022)
    if options.inside:
        machine.enter(options.inside)
        os.environ["PATH"] = f"{cache / 'bin'}:{os.environ['PATH']}"
        return sum(run(program, cache, setup, wanted) for setup in setups)

    cache.mkdir(parents=True, exist_ok=True)
    (cache / CGROUPS).write_text("")
    arguments = [f"--program={program}", f"--cache={cache}", *(f"--only={name}" for name in options.only)]
    try:
        print("==> building the add-ons (half an hour on two cores the first time)", flush=True)
        for setup in setups:
            images = [image for add_on in setup.add_ons(wanted) for image in add_on.images()]
            build.archive(cache, [build.ENV, *images], setup.archive(cache))

        with isolated(__file__, *arguments, "--inside"):
            return 0
    finally:
        for setup in setups:
            setup.archive(cache).unlink(missing_ok=True)
        for name in (cache / CGROUPS).read_text().split():
            remove_cgroup(name)


def run(program: Path, cache: Path, setup: Setup, wanted: list[str]) -> int:
    """Returns the number of failures."""
    add_ons = setup.add_ons(wanted)
    with setup.start(program, setup.archive(cache), setup.nodes, setup.server_flags) as cluster:
        working = [add_on for add_on in add_ons if passes(add_on.install, cluster)]
        working = [add_on for add_on in working if passes(add_on.work, cluster, "before")]
        cluster.change_leader()
        working = [add_on for add_on in working if passes(add_on.work, cluster, "after")]
        print_errors()
        tally.add(len(working), "add-ons work")
        tally.add(len(add_ons) - len(working), "fail")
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
        log = COLOUR.sub("", output("kubectl", "logs", f"--namespace={namespace}", pod, "--all-containers"))
        errors = Counter(re.sub(r"\d+", "0", line)[:400] for line in log.splitlines() if ERROR.search(line))
        for line, count in errors.most_common():
            print(f"{pod}, {count} times: {line}", flush=True)


if __name__ == "__main__":
    sys.exit(main())
