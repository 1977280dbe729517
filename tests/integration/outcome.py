"""Runs one top-level test, and reads its outcome from its log."""

import os
import re
import shutil
import subprocess
import tempfile
from collections import Counter
from dataclasses import dataclass
from enum import Enum
from pathlib import Path

from isolation import NEW_MACHINE, dead_end
from packages import Package

TIMEOUT_S = 300
# Some tests look for an address that is not on loopback.
SET_UP_NETWORK = dead_end("192.0.2.10") + 'exec "$@"'


class Verdict(Enum):
    PASSED = "passed"
    FAILED = "FAILED"
    # No entry of the list expects this verdict, and the test is not repeated.
    PANICKED = "PANICKED"
    # It is listed as failing, but has failed in another way. No entry expects this verdict either.
    UNPINNED = "UNPINNED"
    # It passed, but a shim could not make one of its assertions.
    PARTIAL = "partial"
    NOT_RUN = "not-run"


@dataclass
class Outcome:
    verdict: Verdict
    detail: str


def run(package: Package, test: str, skipped_subtests: str, program: Path, log: Path) -> Outcome:
    if complaint := package.dropped().get(test):
        return Outcome(Verdict.NOT_RUN, f"does not compile: {complaint}")

    command = [package.program, "-test.v", f"-test.run=^{test}$", f"-test.timeout={TIMEOUT_S}s"]
    if skipped_subtests:
        command.append(f"-test.skip={test}/({skipped_subtests})")

    environment = {name: value for name, value in os.environ.items() if not name.lower().endswith("_proxy")}
    log.parent.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(prefix="kontiki-integration-") as scratch, log.open("w") as output:
        copy_test_data(package, Path(scratch))
        process = subprocess.run(
            [*NEW_MACHINE, "sh", "-ec", SET_UP_NETWORK, "sh", *command],
            cwd=scratch,
            env=environment | {"KONTIKI": str(program), "TMPDIR": scratch},
            stdin=subprocess.DEVNULL,
            stdout=output,
            stderr=output,
            check=False,
        )
    return read(log.read_text(errors="replace"), process.returncode)


def copy_test_data(package: Package, directory: Path) -> None:
    """Go's module cache keeps no modes, and some tests run a script."""
    if (package.sources / "testdata").exists():
        shutil.copytree(package.sources / "testdata", directory / "testdata")
    for script in directory.glob("testdata/exec-plugin.sh"):
        script.chmod(0o755)


def read(log: str, exit_code: int) -> Outcome:
    r"""A test passes only if it has met Kontiki, and has made all its assertions.

    >>> started = "SHIM: starting Kontiki\n"
    >>> read(started + "--- PASS: TestA (1s)", 0).verdict.value
    'passed'
    >>> read("--- PASS: TestA (1s)", 0).verdict.value
    'not-run'
    >>> read(started + "--- PASS: TestA (1s)\n  --- SKIP: TestA/b (0s)", 0).verdict.value
    'not-run'
    >>> read(started + "SHIM: unchecked: a counter\n--- PASS: TestA (1s)", 0).verdict.value
    'partial'
    >>> read(started + "thread 'main' panicked at a.rs\n--- PASS: TestA (1s)", 0).verdict.value
    'PANICKED'
    >>> read(started + "thread 'main' panicked at a.rs\n--- FAIL: TestA (1s)", 1).verdict.value
    'PANICKED'
    """
    ends = re.findall(r"^\s*--- (PASS|FAIL|SKIP): (\S+)", log, re.MULTILINE)
    parents = {name[: slash.start()] for _, name in ends for slash in re.finditer("/", name)}
    leaves = Counter(end for end, name in ends if name not in parents)
    counts = f"{leaves['PASS']} passed, {leaves['FAIL']} failed, {leaves['SKIP']} skipped"

    if " panicked at " in log:
        return Outcome(Verdict.PANICKED, "Kontiki panicked")
    if "panic: DROPPED" in log:
        return Outcome(Verdict.NOT_RUN, "takes a branch that does not compile")
    if exit_code != 0:
        return Outcome(Verdict.FAILED, counts)
    if not leaves["PASS"]:
        gates = sorted(set(re.findall(r"SHIM: needs the gate (\S+)", log)))
        return Outcome(Verdict.NOT_RUN, " ".join(["skipped", *gates]))
    if "SHIM: starting Kontiki" not in log:
        return Outcome(Verdict.NOT_RUN, "starts no server")
    if unchecked := re.search(r"SHIM: (unchecked: .*)", log):
        return Outcome(Verdict.PARTIAL, unchecked[1])
    return Outcome(Verdict.PASSED, counts)
