"""Compares what webhooks and policies see and do on Kubernetes and on Kontiki.

`cargo xtask suite admission-test` starts it. known_differences.txt lists what may differ.
"""

import argparse
import json
import re
import signal
import sys
import tempfile
from collections import Counter
from pathlib import Path

sys.path += [str(Path(__file__).resolve().parents[2] / each) for each in ["tests/harness", "benches/figures"]]
import answers
import cel
import policies
import reviews
import server
import tally

PARTS = {part.__name__: part for part in [reviews, answers, policies, cel]}
ABSENT = "(absent)"
KNOWN_SHARE_MAX = 0.22
# What differs from run to run.
VOLATILE = {
    r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}": "UID",
    r"\d{4}-\d\d-\d\dT[\d:.]+Z": "TIME",
    r"(generated-|kube-api-access-)\w{5}": r"\1RANDOM",
    r'(resourceVersion\\*": ?\\*")\d+': r"\1N",
}


def main():
    parser = argparse.ArgumentParser(prog="cargo xtask suite admission-test", description=__doc__.split(".")[0])
    parser.add_argument("--program", type=Path, required=True, help="test this build of kontiki")
    parser.add_argument("--part", choices=PARTS, action="append", help="run only this part; repeatable")
    parser.add_argument("--keep", type=Path, help="keep the observations here, and reuse those of Kubernetes")
    options = parser.parse_args()
    signal.signal(signal.SIGTERM, signal.default_int_handler)

    with tempfile.TemporaryDirectory() as scratch:
        kept = options.keep or Path(scratch)
        kept.mkdir(parents=True, exist_ok=True)
        agreed = [compare(part, options.program.resolve(), kept) for part in options.part or PARTS]
    return 0 if all(agreed) else 1


def compare(part, program, kept):
    theirs = kept / f"{part}.kubernetes.json"
    ours = kept / f"{part}.kontiki.json"
    if not theirs.exists():
        record(part, None, theirs)
    record(part, program, ours)
    return report(part, read(theirs), read(ours))


def record(part, program, file):
    print(f"==> {part} on {'Kontiki' if program else 'Kubernetes'}", flush=True)
    with server.started(program) as started:
        file.write_text(json.dumps(PARTS[part].observe(started)))


def read(file):
    text = file.read_text()
    for pattern, replacement in VOLATILE.items():
        text = re.sub(pattern, replacement, text)
    return json.loads(text, object_hook=with_named_managers)


def with_named_managers(item):
    """Their order depends on the second in which each has written."""
    if isinstance(entries := item.get("managedFields"), list):
        item["managedFields"] = {f"{each.get('manager')}/{each.get('subresource', '')}": each for each in entries}
    return item


def report(part, theirs, ours):
    """Returns whether the part has passed."""
    lines = Path(__file__).with_name("known_differences.txt").read_text().splitlines()
    known = [re.compile(line) for line in lines if line.startswith(f"{part} ")]

    verdicts = Counter()
    uses = Counter()
    for case in theirs | ours:
        found = differences("", theirs.get(case, ABSENT), ours.get(case, ABSENT))
        excuses = {line: excuses_of(line, known) for line in (f"{part} {case} {each}" for each in found)}
        unknown = [line for line, patterns in excuses.items() if not patterns]

        for line in unknown:
            print(line)
        uses.update(set().union(*excuses.values()))
        verdicts["differ" if unknown else "known" if excuses else "agree"] += 1

    for pattern in known:
        print(f"{f'{uses[pattern]} cases' if uses[pattern] else 'no longer differs'}: {pattern.pattern}")
    print(f"{part}: {verdicts['agree']} cases agree, {verdicts['known']} differ as listed, {verdicts['differ']} differ")
    tally.add(verdicts["agree"], "cases agree")
    tally.add(verdicts["known"], "differ as listed")
    tally.add(verdicts["differ"], "differ")

    is_excess = verdicts["known"] > KNOWN_SHARE_MAX * verdicts.total()
    if is_excess:
        print(f"{part}: over {KNOWN_SHARE_MAX:.0%} of the cases are excused")
    return verdicts["agree"] and not verdicts["differ"] and len(uses) == len(known) and not is_excess


def excuses_of(line, known):
    r"""Returns the patterns that excuse a difference.

    >>> known = [re.compile(r"answers a \.(code: 422 => 400|body)"), re.compile("answers b")]
    >>> lines = ["a .code: 422 => 400", "a .code: 422 => 200", "a .audit: x => y"]
    >>> lines += ["b .body: x => y", "b .code: 403 => 200"]
    >>> [len(excuses_of(f"answers {line}", known)) for line in lines]
    [1, 0, 0, 1, 0]
    """
    matches = filter(None, (pattern.match(line) for pattern in known))
    return {match.re for match in matches if " .code: " not in line or match.end() == len(line)}


def differences(path, theirs, ours):
    if isinstance(theirs, list) and isinstance(ours, list) and len(theirs) == len(ours):
        theirs = dict(enumerate(theirs))
        ours = dict(enumerate(ours))

    if isinstance(theirs, dict) and isinstance(ours, dict):
        for key in theirs | ours:
            yield from differences(f"{path}.{key}", theirs.get(key, ABSENT), ours.get(key, ABSENT))
    elif theirs != ours or isinstance(theirs, bool) != isinstance(ours, bool):
        yield f"{path}: {shown(theirs)} => {shown(ours)}"


def shown(value):
    return value if isinstance(value, str) else json.dumps(value)


if __name__ == "__main__":
    sys.exit(main())
