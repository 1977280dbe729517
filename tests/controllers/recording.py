"""What Kubernetes did in the stories that a test replays. In recorded.jsonl, a line has the changes of one step."""

import json
import sys
from collections import defaultdict
from pathlib import Path

import stories

FILE = Path(__file__).with_name("recorded.jsonl")
# Stories without a tie, a race or a timer.
STORIES = [stories.story(seed) for seed in [0, 12, 29, 36, 57, 58, 75, 87, 233]]


def write(states):
    lines = []
    for story in STORIES:
        before = []
        for step, state in zip(story["steps"], states[story["namespace"]], strict=True):
            # A number stands for that entry of the state before.
            entries = [before.index(entry) if entry in before else entry for entry in state]
            lines.append(json.dumps([story["namespace"], step["say"], entries], separators=(",", ":")) + "\n")
            before = state
    FILE.write_text("".join(lines))


def read():
    lines = [json.loads(line) for line in FILE.read_text().splitlines()]
    told = [[story["namespace"], step["say"]] for story in STORIES for step in story["steps"]]
    if [line[:2] for line in lines] != told:
        sys.exit("the stories have changed; run `cargo xtask suite controller-test --record`")

    states = defaultdict(list)
    for namespace, _, entries in lines:
        earlier = states[namespace]
        earlier.append([earlier[-1][entry] if isinstance(entry, int) else entry for entry in entries])
    return states
