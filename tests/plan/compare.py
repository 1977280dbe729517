"""Gives objects a generated past, plans a changed manifest, applies it with kubectl or Helm, and compares.

A case depends only on its seed. It agrees if the plan has foreseen each object, each refusal, each conflict,
which pods go and how many come.
"""

import argparse
import copy
import json
import os
import random
import re
import subprocess
import sys
import tempfile
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path

import manifests
from namespace import WORKLOADS, Namespace

sys.path.append(str(Path(__file__).parent.parent / "harness"))
import tally
from harness import development_cluster

TOOLS = {
    "client-side": ["kubectl", "apply", "--filename=manifest.yaml"],
    "server-side": ["kubectl", "apply", "--filename=manifest.yaml", "--server-side"],
    "helm3": ["helm3", "upgrade", "--install", "shop", "./chart"],
    "helm4": ["helm4", "upgrade", "--install", "shop", "./chart"],
}
OTHER_SIDE = {"client-side": "server-side", "server-side": "client-side"}
BOOKKEEPING = ["resourceVersion", "managedFields", "generation", "uid", "creationTimestamp"]
DERIVED = [
    "kubectl.kubernetes.io/last-applied-configuration",
    "deployment.kubernetes.io/revision",
    "deprecated.daemonset.template.generation",
]
EDITS = ["s/: one$/: edited/", "s/: two$/: edited/", "s/: red$/: green/", r"s/^  size: .*/  size: 7/"]


def meddle(rng: random.Random, space: Namespace) -> None:
    """One thing that people do between two applies. It may fail, as theirs do."""
    present = sorted(space.objects())
    if not present:
        return
    one = f"{rng.choice(present)}/web".lower()
    workload = next((f"{kind}/web".lower() for kind in present if kind in WORKLOADS), one)
    key = rng.choice("abx")

    commands = rng.choice([
        [["kubectl", "scale", workload, f"--replicas={rng.randint(0, 3)}"]],
        [["kubectl", "scale", workload, "--replicas=3"], ["kontiki", "undo", "--yes", workload]],
        [["kubectl", "set", "env", workload, rng.choice([f"{key.upper()}=set", f"{key.upper()}-"])]],
        [["kubectl", "set", "resources", workload, "--requests=memory=8Mi"]],
        [["kubectl", "rollout", rng.choice(["restart", "undo"]), workload]],
        [["kubectl", rng.choice(["label", "annotate"]), one, "--overwrite", rng.choice([f"{key}=set", f"{key}-"])]],
        [["kubectl", "edit", one]],
        [["kubectl", "edit", one], ["kontiki", "undo", "--yes", one]],
        [["kontiki", "undo", "--yes", one]],
        [["kubectl", "delete", one], ["kontiki", "undo", "--yes", one]],
    ])  # fmt: skip
    editor = f"sed -i '{rng.choice(EDITS)}'"
    for command in commands:
        space.run(*command, KUBE_EDITOR=editor)
        space.settled_pods()


def live_a_past(rng: random.Random, space: Namespace, tool: str) -> tuple[dict, str, bool]:
    """Returns the last manifest, the tool that will apply, and whether the objects show that."""
    choices, is_chart = manifests.fresh(rng), tool.startswith("helm")
    is_applied = is_chart or rng.random() < 0.85
    space.write(manifests.objects(choices, is_chart))
    first = TOOLS[tool] if is_applied else ["kubectl", "create", "--filename=manifest.yaml"]
    assert space.run(*first).returncode == 0, "the first manifest is refused"

    is_inferable = is_applied or tool == "client-side"
    for _ in range(rng.randint(1, 4)):
        space.settled_pods()
        if rng.random() < 0.7:
            meddle(rng, space)
            continue
        if not is_chart and rng.random() < 0.3:
            tool, is_inferable = OTHER_SIDE[tool], False
        choices = manifests.changed(rng, choices)
        space.write(manifests.objects(choices, is_chart))
        space.run(*TOOLS[tool])

    if not is_chart and rng.random() < 0.15:
        tool, is_inferable = OTHER_SIDE[tool], False
    return choices, tool, is_inferable


def essence(live: dict) -> dict:
    """As a plan shows an object."""
    shown = copy.deepcopy({field: value for field, value in live.items() if field != "status"})
    metadata = {field: value for field, value in shown["metadata"].items() if field not in BOOKKEEPING}
    annotations = {key: value for key, value in metadata.pop("annotations", {}).items() if key not in DERIVED}
    return shown | {"metadata": metadata | ({"annotations": annotations} if annotations else {})}


def hidden(before: dict, after: dict) -> dict:
    """A plan shows of a Secret's values only whether they change."""
    for old, new in [(before, after), (before["metadata"], after["metadata"])]:
        for field in {"data", "annotations"} & new.keys():
            was = old.get(field, {})
            new[field] = {
                key: "(hidden)" if was.get(key, value) == value else "(hidden, changed)"
                for key, value in new[field].items()
            }
    return after


def check_objects(plan: dict, before: dict, after: dict) -> None:
    planned = {one["title"].split()[0]: one for one in plan["objects"]}
    for kind in before.keys() | after.keys() | planned.keys():
        old, new = (essence(objects[kind]) if kind in objects else None for objects in [before, after])
        one = planned.get(kind, {"changes": False})
        assert one["changes"] == (old != new), f"{kind}: the plan says changes={one['changes']}\n{old}\n{new}"
        if not one["changes"]:
            continue

        assert (one["before"] is None, one["after"] is None) == (old is None, new is None), f"{kind}: existence"
        if old and new:
            real, foreseen = hidden(old, new) if kind == "Secret" else new, essence(one["after"])
            if any("may get other node ports" in note for note in plan["notes"]):
                real, foreseen = (re.sub(r"'nodePort': \d+", "", str(canonical(side))) for side in [real, foreseen])
            assert real == foreseen, f"{kind} differs\nplanned: {canonical(foreseen)}\nreal:    {canonical(real)}"


def canonical(value):
    return json.loads(json.dumps(value, sort_keys=True))


def check_pods(plan: dict, before: dict[str, str], after: dict[str, str]) -> None:
    deleted = sorted(pod["pod"] for workload in plan["workloads"] for pod in workload["deleted"])
    created = sum(len(workload["created"]) for workload in plan["workloads"])
    real = (sorted(before[uid] for uid in before.keys() - after.keys()), len(after.keys() - before.keys()))
    assert (deleted, created) == real, f"pods gone and new: planned {deleted, created}, real {real}"


def run_case(rng: random.Random, space: Namespace) -> list[str]:
    """Returns what the case has covered."""
    choices, tool, is_inferable = live_a_past(rng, space, rng.choice(sorted(TOOLS)))
    is_chart = tool.startswith("helm")
    choices = manifests.changed(rng, choices)
    space.write(manifests.objects(manifests.mistaken(rng, choices) if rng.random() < 0.1 else choices, is_chart))

    force = ["--force-conflicts"] * (tool in ["server-side", "helm4"] and rng.random() < 0.25)
    flags = force + [f"--tool={tool}"] * (not is_inferable)
    pods, objects = space.settled_pods(), space.objects()
    if is_chart:
        (space.directory / "manifest.yaml").write_text(space.run(tool, "template", "shop", "./chart").stdout)

    def make_plan(*more: str) -> dict:
        planned = space.run("kontiki", "plan", "--filename=manifest.yaml", "--output=json", *flags, *more)
        assert planned.returncode in [0, 3], "the plan has failed"
        space.log.append(planned.stdout)
        assert not re.search("b25l|dHdv|YjI1b|ZEhkd", planned.stdout), "the plan shows a Secret's value"
        return json.loads(planned.stdout)

    plan = make_plan()
    # With no object of the input in the cluster, nothing tells the release, and plan says so.
    if any("pass --release" in note for note in plan["notes"]):
        plan = make_plan("--release=shop")
    applied = space.run(*TOOLS[tool], *force)

    has_failed = applied.returncode != 0
    assert bool(plan["problems"]) == has_failed, f"problems: {plan['problems']}"
    conflicts = set(re.findall(r"Apply failed with \d+ conflict", applied.stderr))
    foreseen = set(re.findall(r"Apply failed with \d+ conflict", str(plan["problems"])))
    # Helm stops early at some refusals, as the plan says; kubectl goes on.
    is_partial = is_chart and has_failed
    assert conflicts <= foreseen if is_partial else conflicts == foreseen, f"conflicts: {foreseen} for {conflicts}"
    if not is_partial:
        check_pods(plan, pods, space.settled_pods())
        check_objects(plan, objects, space.objects())

    facts = {
        "refused": has_failed,
        "conflict": conflicts,
        "inferred": is_inferable,
        "unchanged": not has_failed and not any(one["changes"] for one in plan["objects"]),
        "pods replaced": any(workload["deleted"] and workload["created"] for workload in plan["workloads"]),
        "object deleted": any(one["after"] is None for one in plan["objects"]),
    }
    return [tool, *(fact for fact, holds in facts.items() if holds)]


def run_all(arguments: argparse.Namespace, home: Path, proxy: str) -> int:
    def attempt(seed: int) -> list[str]:
        space = Namespace(arguments, proxy, f"case-{seed}-{os.getpid()}", home)
        try:
            return ["agree", *run_case(random.Random(seed), space)]
        except AssertionError as difference:
            print(f"\n=== --seed={seed} --count=1", *space.log, f"DIFFERS: {difference}", sep="\n", flush=True)
            return []
        finally:
            space.delete()

    with ThreadPoolExecutor(2) as pool:
        seeds = range(arguments.seed, arguments.seed + arguments.count)
        covered = Counter(fact for facts in pool.map(attempt, seeds) for fact in facts)
    agreeing = covered.pop("agree", 0)
    print(f"{agreeing} of {arguments.count} cases agree:", ", ".join(f"{n} {fact}" for fact, n in covered.most_common()))
    tally.add(agreeing, "plans agree")
    tally.add(arguments.count - agreeing, "differ")
    return int(agreeing != arguments.count)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--program", required=True, type=os.path.abspath)
    parser.add_argument("--clients", required=True, type=Path, help="has helm3 and helm4")
    parser.add_argument("--kubectl", default="kubectl")
    parser.add_argument("--kubeconfig", help="of a cluster with one node and the image busybox; default: a new one")
    parser.add_argument("--count", type=int, default=500)
    parser.add_argument("--seed", type=int, default=0)
    arguments = parser.parse_args()

    with ExitStack() as stack:
        if not arguments.kubeconfig:
            if "PLAN_TEST_ISOLATED" not in os.environ:
                command = ["unshare", "--net", "--mount", "env", "PLAN_TEST_ISOLATED=1", sys.executable, "-B"]
                os.execvp("unshare", command + sys.argv)
            ready = stack.enter_context(development_cluster(arguments.program, agents=1, servers=1))
            arguments.kubeconfig = ready["kubeconfig"]

        home = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        kubectl = [arguments.kubectl, f"--kubeconfig={arguments.kubeconfig}", f"--cache-dir={home}"]
        subprocess.run([*kubectl, "apply", "-f-"], input=json.dumps(manifests.DEFINITION), text=True, check=True)
        subprocess.run([*kubectl, "wait", "--for=condition=Established", "crd/widgets.plan.example"], check=True)

        proxy = stack.enter_context(subprocess.Popen([*kubectl, "proxy", "--port=0"], stdout=subprocess.PIPE, text=True))
        stack.callback(proxy.terminate)
        return run_all(arguments, home, proxy.stdout.readline().split()[-1])


if __name__ == "__main__":
    sys.exit(main())
