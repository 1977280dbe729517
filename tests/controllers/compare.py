"""Plays generated stories on Kubernetes' control plane and on Kontiki, and compares the objects after each step.

`cargo xtask suite controller-test` starts it. allowed.py and excuses.py list what may differ.
"""

import argparse
import json
import random
import signal
import sys
import tempfile
from collections import Counter, defaultdict
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parent.parent / "harness"))
import allowed
import excuses
import recording
import sides
import stories
import tally

# A story that differs is played this many times more on Kubernetes.
REPEATS = 4
# A recorded state is certain to come, so only a failure waits this long.
REPLAY_TIMEOUT_S = 120
# The shares of the stories that one excuse, and all together, may end. A shorter run gets the allowance of a hundred.
EXCUSE_SHARE_MAX = 0.03
EXCUSED_SHARE_MAX = 0.06
STORIES_MIN = 100
AGREE = "agree"
DIFFER = "differ"


def main():
    parser = argparse.ArgumentParser(prog="cargo xtask suite controller-test", description=__doc__.split(".")[0])
    parser.add_argument("--program", type=Path, required=True, help="test this build of kontiki")
    parser.add_argument("--count", type=int, default=500, help="how many stories")
    parser.add_argument(
        "--seed", type=int, default=random.getrandbits(24), help="of the first story; the others follow"
    )
    parser.add_argument("--shrink", type=int, default=3, metavar="N", help="how many differing stories to shorten")
    parser.add_argument("--keep", type=Path, metavar="DIR", help="store what Kubernetes did here, and reuse it")
    mode = parser.add_mutually_exclusive_group()
    mode.add_argument("--record", action="store_true", help="only rewrite recorded.jsonl from Kubernetes")
    mode.add_argument("--replay", action="store_true", help="only compare with recorded.jsonl")
    options = parser.parse_args()
    if options.count < 1 or options.seed < 0 or options.shrink < 0:
        parser.error("--count must be at least 1, and --seed and --shrink at least 0")

    signal.signal(signal.SIGTERM, signal.default_int_handler)
    with tempfile.TemporaryDirectory() as scratch:
        options.keep = options.keep or Path(scratch)
        options.keep.mkdir(parents=True, exist_ok=True)
        if options.record:
            return recording.write(sides.on_kubernetes(recording.STORIES, options.keep, patience=2))
        return replay(options.program) if options.replay else compare(options)


class Outcome:
    """Kubernetes' states after each step of a story, and Kontiki's up to the first difference."""

    def __init__(self, story, theirs, ours):
        self.story = story
        self.states = ours[story["namespace"]]
        self.steps = story["steps"][: len(self.states)]

        *_, before, last = [[], *self.states]
        expected = theirs[story["namespace"]][len(self.states) - 1]
        self.last_step = excuses.Step(story["theme"], self.steps, before, expected, last)
        self.differences = self.last_step.found()
        self.symptoms = frozenset((title.split()[0], fact) for title, fact, *_ in self.differences)
        self.verdict = (excuses.excuse(self.last_step) or DIFFER) if self.differences else AGREE

    def show(self):
        print(f"\n--seed {self.story['seed']} --count 1")
        for number, step in enumerate(self.steps, 1):
            print(f"  {number}. {step['say']}")
        for title, fact, theirs, ours in self.differences:
            print(f"  {title}: {fact}: Kubernetes {theirs!r}, Kontiki {ours!r}", flush=True)


def replay(program):
    theirs = recording.read()
    ours = sides.on_kontiki(recording.STORIES, program, theirs, REPLAY_TIMEOUT_S)
    outcomes = [Outcome(story, theirs, ours) for story in recording.STORIES]
    report(outcomes)
    return any(outcome.differences for outcome in outcomes)


def compare(options):
    print(f"--seed {options.seed}", flush=True)
    outcomes = on_both([stories.story(options.seed + at) for at in range(options.count)], options)
    look_for_races(differing(outcomes), options)
    report(outcomes)

    verdicts = Counter(outcome.verdict for outcome in outcomes)
    tally.add(verdicts[AGREE], "stories agree")
    tally.add(len(outcomes) - verdicts[AGREE] - verdicts[DIFFER], "are excused")
    tally.add(verdicts[DIFFER], "differ")

    excesses = frequent_excuses([outcome.verdict for outcome in outcomes])
    for excess in excesses:
        print(f"too many stories are excused: {excess}")

    distinct = {outcome.symptoms: outcome for outcome in differing(outcomes)}
    for outcome in list(distinct.values())[: options.shrink]:
        print(f"\n==> shrinking story {outcome.story['seed']}")
        shrink(outcome, options).show()
    return bool(distinct or excesses)


def frequent_excuses(verdicts):
    """A fault that only makes an excused case more frequent would otherwise pass."""
    counts = Counter(verdict for verdict in verdicts if verdict not in [AGREE, DIFFER])
    played = max(len(verdicts), STORIES_MIN)

    frequent = [name for name, count in counts.items() if count > EXCUSE_SHARE_MAX * played]
    excesses = [f"over {EXCUSE_SHARE_MAX:.0%} by {name}" for name in frequent]
    if counts.total() > EXCUSED_SHARE_MAX * played:
        excesses.append(f"over {EXCUSED_SHARE_MAX:.0%} in all")
    return excesses


def on_both(told, options):
    theirs = sides.on_kubernetes(told, options.keep)
    ours = sides.on_kontiki(told, options.program, theirs)
    return [Outcome(story, theirs, ours) for story in told]


def differing(outcomes):
    return [outcome for outcome in outcomes if outcome.verdict == DIFFER]


def look_for_races(outcomes, options):
    """Kubernetes may have broken a tie, or not have settled. Kontiki gets no second attempt."""
    repeats = [(each, variant(each.story, f"r{at}", each.steps)) for each in outcomes for at in range(REPEATS)]
    theirs = sides.on_kubernetes([story for _, story in repeats], options.keep, patience=1.5)

    for outcome, story in repeats:
        if not any(map(allowed.differences, theirs[story["namespace"]], outcome.states)):
            outcome.verdict = "open: Kubernetes did the same as Kontiki in another run"


def shrink(outcome, options):
    """A run takes long however few stories it has, so there are two: without single steps, then without several."""

    def without(omissions):
        kept = [[step for at, step in enumerate(outcome.steps) if at not in omitted] for omitted in omissions]
        tried = on_both([variant(outcome.story, f"s{at}", steps) for at, steps in enumerate(kept)], options)
        return {
            omitted: each
            for omitted, each in zip(omissions, tried, strict=True)
            if each.verdict == DIFFER and each.symptoms & outcome.symptoms
        }

    # Many steps come in pairs, such as a deletion and a creation. The first step and the last are needed.
    last = len(outcome.steps) - 1
    small = without([tuple(range(at, at + size)) for size in [1, 2] for at in range(1, last - size + 1)])
    large = without(sorted({tuple(sorted(set().union(*list(small)[: end + 1]))) for end in range(1, len(small))}))
    return min([outcome, *small.values(), *large.values()], key=lambda each: len(each.steps))


def variant(story, suffix, steps):
    text = json.dumps(story | {"steps": steps})
    return json.loads(text.replace(story["namespace"], f"story-{story['seed']}{suffix}-x"))


def report(outcomes):
    seeds = defaultdict(list)
    for outcome in outcomes:
        seeds[outcome.verdict].append(outcome.story["seed"])
    for outcome in differing(outcomes):
        outcome.show()

    steps = sum(len(outcome.steps) for outcome in outcomes)
    told = sum(len(outcome.story["steps"]) for outcome in outcomes)
    agreed = len(seeds.pop(AGREE, []))
    print(f"\n{agreed} of {len(outcomes)} stories agree; {steps} of {told} steps were compared", flush=True)
    for verdict, some in sorted(seeds.items()):
        print(f"{verdict}: {len(some)} {some}", flush=True)


if __name__ == "__main__":
    sys.exit(main())
