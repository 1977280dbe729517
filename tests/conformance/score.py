"""Judges Ginkgo's JSON report."""

import json
from pathlib import Path

import tally

# Of the specs beyond conformance.
PASSED_SHARE_MIN = 0.98


def results(report: Path) -> dict[str, tuple[str, str]]:
    """The state and message of each selected spec, and of each failed set-up of the suite, by name."""
    found = {}
    for spec in json.loads(report.read_text())[0]["SpecReports"]:
        name = (
            " ".join([*(spec["ContainerHierarchyTexts"] or []), spec["LeafNodeText"]]).strip() or spec["LeafNodeType"]
        )
        # A spec that skips itself gives a reason. One that was not selected has none.
        if failure := spec.get("Failure"):
            found[name] = spec["State"], " ".join(failure["Message"].split())
        elif spec["State"] == "passed" and spec["LeafNodeType"] == "It":
            found[name] = "passed", ""
    return found


def listed(file: Path) -> set[str]:
    """The file has names of specs, below comments that give the reason."""
    return {line for line in file.read_text().splitlines() if line and not line.startswith("#")}


def judge(report: Path, exceptions: set[str], is_whole: bool) -> bool:
    """Prints the score. A spec that skips itself has not passed, and counts unless it is among the exceptions."""
    specs, selected = results(report), json.loads(report.read_text())[0]["PreRunStats"]["SpecsThatWillRun"]
    failed = {name: result for name, result in specs.items() if result[0] != "passed"}
    for name, (state, message) in sorted(failed.items()):
        print(f"{state}, as listed: {name}" if name in exceptions else f"{state}: {name}\n    {message[:300]}")
    for name in sorted(exceptions & (specs.keys() - failed.keys())):
        print(f"passed, although listed: {name}")
    passed = len(specs) - len(failed)
    counted = selected - sum(state == "skipped" and name in exceptions for name, (state, _) in failed.items())
    print(f"{passed} of {counted} specs pass")
    tally.add(passed, "specs pass")
    tally.add(counted - passed, "fail")
    is_enough = not is_whole or passed >= PASSED_SHARE_MIN * counted
    return selected > 0 and len(specs) >= selected and failed.keys() <= exceptions and is_enough
