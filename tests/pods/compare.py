"""Runs generated pods under a kubelet with containerd and runc, and under Kontiki, and compares what can be seen.

`cargo xtask suite pod-test` starts it.
"""

import argparse
import json
import os
import random
import re
import sys
from collections import Counter, defaultdict
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parent.parent / "harness"))
import fates
import generate
import machine
import observe
import scenarios
import tally
from deliberate import Difference, excuse
from isolation import isolated

SIDES = ["kubelet", "kontiki"]
# Most of the excused observations are series and fields of the summary that only one side has.
EXCUSED_SHARE_MAX = 0.3


def main():
    parser = argparse.ArgumentParser(prog="cargo xtask suite pod-test", description=__doc__.split(".")[0])
    parser.add_argument("--program", type=Path, required=True, help="test this build of kontiki")
    parser.add_argument("--count", type=int, default=300, help="how many pods")
    parser.add_argument("--scenarios", type=int, default=12, help="how many scenarios of full nodes and pressure")
    parser.add_argument("--seed", type=int, default=random.getrandbits(32))
    parser.add_argument("--keep", type=Path, help="store what was seen here, and reuse what the kubelet's pods saw")
    parser.add_argument("--inside", nargs=2, help=argparse.SUPPRESS)
    options = parser.parse_args()
    if min(options.count, options.scenarios) < 0 or options.count + options.scenarios == 0:
        parser.error("--count and --scenarios must not be negative, or both 0")

    cases = [generate.case(f"pod-{at:03}", random.Random(f"{options.seed} {at}")) for at in range(options.count)]
    stories = scenarios.generate(options.seed, options.scenarios)
    if options.inside:
        return run_inside(options.inside[0], Path(options.inside[1]), options.program, cases, stories)

    print(f"--seed {options.seed}", flush=True)
    theirs, ours = (seen_under(side, options) for side in SIDES)
    return report(cases, theirs, ours) | fates.report(stories, theirs, ours)


def seen_under(side, options):
    kept = options.keep and options.keep / f"{side}-{options.seed}-{options.count}-{options.scenarios}.json"
    if kept and kept.exists() and side == "kubelet":
        return json.loads(kept.read_text())

    print(f"==> {options.count} pods and {options.scenarios} scenarios under {side}", flush=True)
    again = [f"--seed={options.seed}", f"--count={options.count}", f"--program={options.program.resolve()}"]
    with isolated(__file__, *again, f"--scenarios={options.scenarios}", "--inside", side) as scratch:
        seen = (scratch / "seen.json").read_text()

    if kept:
        kept.parent.mkdir(parents=True, exist_ok=True)
        kept.write_text(seen)
    return json.loads(seen)


def run_inside(side, scratch, program, cases, stories):
    os.umask(0o022)
    archive = machine.build_image(scratch)
    machine.enter(scratch)
    if side == "kubelet":
        agent = machine.start_kubernetes(archive, scratch.name)
    else:
        agent = machine.start_kontiki(program, archive, scratch.name)
    (scratch / "seen.json").write_text(json.dumps(observe.run(cases) | fates.run(stories, agent)))


def report(cases, theirs, ours):
    """Prints each kind of difference once, with the pods that have it. Returns whether the comparison fails."""
    differences, compared = defaultdict(list), 0
    excused = Counter()
    for case in cases:
        expected, found = theirs[case.name], ours[case.name]
        for key in expected.keys() | found.keys():
            compared += 1
            pair = expected.get(key), found.get(key)
            if pair[0] == pair[1]:
                continue
            if name := excuse(Difference(key, *pair), case.spec, found):
                excused[name] += 1
            else:
                kind = re.sub(r"/v\d\b|-v\d\b", "/vN", re.sub(r"^(main|init|sidecar): ", "", key))
                differences[kind, *map(str, pair)].append(case.name)

    for (kind, expected, found), pods in sorted(differences.items()):
        print(f"{kind}: kubelet {expected!r}, kontiki {found!r} ({len(pods)} times, first {pods[0]})")
    different = {pod for pods in differences.values() for pod in pods}
    print(f"{len(cases) - len(different)} pods agree and {len(different)} differ, in {compared} observations")
    tally.add(len(cases) - len(different), "pods agree")
    tally.add(len(different), "pods differ")
    tally.add(compared, "observations")
    tally.add(excused.total(), "of them excused")

    for name, count in sorted(excused.items()):
        print(f"excused {count} times: {name}")
    is_excess = excused.total() > EXCUSED_SHARE_MAX * compared
    if is_excess:
        print(f"over {EXCUSED_SHARE_MAX:.0%} of the observations are excused")
    return bool(different) or is_excess


if __name__ == "__main__":
    sys.exit(main())
