"""Reads exceptions.txt, which gives the reason for each test that does not pass."""

from dataclasses import dataclass, field
from enum import Enum
from fnmatch import fnmatchcase
from pathlib import Path

from failures import Pin
from outcome import Verdict


class Kind(Enum):
    """The head of exceptions.txt explains them."""

    PROCESS = "process"
    GATE = "gate"
    FLAG = "flag"
    PARTIAL = "partial"
    DIFFERENCE = "difference"
    TIMING = "timing"


@dataclass(frozen=True)
class Entry:
    kind: Kind
    reason: str
    # Both may have wildcards.
    package: str
    test: str
    # A regular expression. If there is one, the exception is only for these subtests.
    subtests: str
    # The tests of one line share it.
    pin: Pin = field(compare=False)

    def matches(self, package: str, test: str) -> bool:
        return fnmatchcase(package, self.package) and fnmatchcase(test, self.test)

    def expected(self) -> Verdict:
        if self.subtests:
            return Verdict.PASSED
        return {Kind.PARTIAL: Verdict.PARTIAL, Kind.DIFFERENCE: Verdict.FAILED}.get(self.kind, Verdict.NOT_RUN)


def read() -> list[Entry]:
    entries = []
    for line in Path(__file__).with_name("exceptions.txt").read_text().splitlines():
        if not line or line.startswith("#"):
            continue

        if not line.startswith(" "):
            kind, reason = line.split(": ", 1)
        elif line.startswith("    in: "):
            entries[-1].pin.subtests = line.removeprefix("    in: ")
        elif line.startswith("    with: "):
            entries[-1].pin.messages += (line.removeprefix("    with: "),)
        else:
            package, *tests = line.split()
            pin = Pin()
            for test, _, subtests in (test.partition("/") for test in tests):
                entries.append(Entry(Kind(kind), reason, package, test, subtests, pin))
    return entries
